//! Amounts of memory and processor time.

use crate::ParseError;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{fmt, str::FromStr};

/// A number of bytes. Text form is a whole number and one of `B`, `Ki`, `Mi`, `Gi`, `Ti`. Also read are `1.5Gi`, and
/// `512MB`, `512M` or `1g`, which are powers of 1024 as in Docker.
///
/// The unit is never left out: `256` could mean bytes or mebibytes, and a wrong guess is an outage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ByteSize(u64);

const UNITS: [(&str, u32); 5] = [("Ti", 40), ("Gi", 30), ("Mi", 20), ("Ki", 10), ("B", 0)];

impl ByteSize {
    pub const fn from_bytes(bytes: u64) -> Self {
        Self(bytes)
    }
    pub const fn from_mib(mib: u64) -> Self {
        Self(mib << 20)
    }
    /// The number of bytes.
    pub const fn bytes(self) -> u64 {
        self.0
    }
}

impl FromStr for ByteSize {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse_bytes(text).map(Self).map_err(|why| ParseError::new("size", text, why))
    }
}

/// Parses a size such as `256Mi` or `1.5Gi` into a number of bytes.
fn parse_bytes(text: &str) -> Result<u64, &'static str> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = &text[number.len()..];
    if unit.is_empty() {
        return Err("expected a unit: B, Ki, Mi, Gi or Ti, as in \"256Mi\"");
    }
    // One unit is `1 << shift` bytes.
    let Some((_, shift)) = UNITS.into_iter().find(|(name, _)| is_spelling_of(unit, name)) else {
        return Err("unknown unit; the units are B, Ki, Mi, Gi and Ti, as in \"256Mi\"");
    };

    // Only units larger than a byte allow a fraction. For bytes, the dot stays in `whole` and fails to parse.
    let number = number.trim_end();
    let (whole, fraction) = match number.split_once('.') {
        Some(parts) if shift > 0 => parts,
        _ => (number, "0"),
    };
    let is_fraction_valid = fraction.len() <= 9 && fraction.bytes().all(|byte| byte.is_ascii_digit());
    let (whole, numerator) = match (whole.parse::<u64>(), fraction.parse::<u64>()) {
        (Ok(whole), Ok(numerator)) if is_fraction_valid => (whole, numerator),
        _ => return Err("expected a number before the unit, as in \"256Mi\" or \"1.5Gi\""),
    };

    // Round the fraction up to a whole number of the next smaller unit. For example, 0.1Gi becomes 103Mi.
    let denominator = 10_u64.pow(fraction.len() as u32);
    let smaller_units = (numerator * 1024).div_ceil(denominator);
    let bytes_per_smaller_unit = (1_u64 << shift) / 1024;
    let fraction_bytes = smaller_units * bytes_per_smaller_unit;

    whole.checked_mul(1 << shift).and_then(|bytes| bytes.checked_add(fraction_bytes)).ok_or("is too large")
}

/// Whether a text means a unit. `Mi` may also be written as `M`, `MB` or `MiB`, in any case.
fn is_spelling_of(text: &str, unit: &str) -> bool {
    let endings: &[&str] = if unit == "B" { &[""] } else { &["", "i", "b", "ib"] };
    endings.iter().any(|ending| text.eq_ignore_ascii_case(&format!("{}{ending}", &unit[..1])))
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, shift) = UNITS
            .iter()
            .find(|(_, shift)| self.0 != 0 && self.0.trailing_zeros() >= *shift)
            .unwrap_or(&("B", 0));
        write!(f, "{}{unit}", self.0 >> shift)
    }
}

crate::text_values::plain_schema!(ByteSize, "size", "string");

impl Serialize for ByteSize {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { to.collect_str(self) } else { self.0.serialize(to) }
    }
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
        } else {
            u64::deserialize(from).map(Self)
        }
    }
}

/// Processor time in thousandths of one core. In readable formats it is a number of cores: `0.5`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MilliCpu(u32);

impl MilliCpu {
    /// This many thousandths of a core.
    pub const fn new(milli: u32) -> Self {
        Self(milli)
    }
    pub const fn get(self) -> u32 {
        self.0
    }
    /// From a number of cores, rounded to a thousandth; `None` unless finite and within 0..=1024.
    pub fn from_cores(cores: f64) -> Option<Self> {
        (cores.is_finite() && (0.0..=1024.0).contains(&cores)).then(|| Self((cores * 1000.0).round() as u32))
    }
}

impl fmt::Display for MilliCpu {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", f64::from(self.0) / 1000.0)
    }
}

crate::text_values::plain_schema!(MilliCpu, "cores", "number");

impl Serialize for MilliCpu {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { (f64::from(self.0) / 1000.0).serialize(to) } else { self.0.serialize(to) }
    }
}

impl<'de> Deserialize<'de> for MilliCpu {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            Self::from_cores(f64::deserialize(from)?)
                .ok_or_else(|| serde::de::Error::custom("cpu must be a number of cores from 0 to 1024"))
        } else {
            u32::deserialize(from).map(Self)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_needs_its_unit() {
        assert_eq!("256Mi".parse(), Ok(ByteSize::from_mib(256)));
        assert_eq!("1Gi".parse::<ByteSize>().map(|size| size.to_string()), Ok("1Gi".into()));
        assert!("256".parse::<ByteSize>().expect_err("no unit").why.contains("unit"));
        assert!("99999999999Ti".parse::<ByteSize>().is_err());
        assert!("-1Mi".parse::<ByteSize>().is_err());
    }

    #[test]
    fn reads_sizes_as_docker_writes_them() {
        let shown = |text: &str| text.parse::<ByteSize>().map(|size| size.to_string()).ok();
        let texts = ["512MB", "512M", "512 MiB", "1g", "1.5Gi", "0.1G", "64kb", "7b"];
        let sizes = ["512Mi", "512Mi", "512Mi", "1Gi", "1536Mi", "103Mi", "64Ki", "7B"];
        assert_eq!(texts.map(shown), sizes.map(|size| Some(size.to_owned())));
        for bad in ["1.5B", "1.Gi", ".5Gi", "1.-5Gi", "1.+5Gi", "1,5Gi", "1Bi", "1Pi", "1e3Mi", "Mi"] {
            assert_eq!(shown(bad), None, "{bad}");
        }
    }
}
