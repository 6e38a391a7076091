//! Sizes as people read them.

use holdfast_types::ByteSize;

/// A size in its largest fitting unit, with one decimal: `1.2 GiB`.
pub fn rounded_size(size: ByteSize) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let Some((shift, unit)) = units.into_iter().find(|(shift, _)| size.bytes() >> shift > 0) else {
        return format!("{} B", size.bytes());
    };
    let tenths = (u128::from(size.bytes()) * 10) >> shift;
    format!("{}.{} {unit}", tenths / 10, tenths % 10)
}
