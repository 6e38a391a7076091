//! When a volume will be full.

use holdfast_resources_apps::volumes::to_api::full_at;
use holdfast_types::{ByteSize, Timestamp, volume::Usage};

#[test]
fn only_growing_volume_has_projected_full_date() {
    let at = |free: u64, growth: Option<u64>| {
        let free = ByteSize::from_bytes(free);
        let growth_per_day = growth.map(ByteSize::from_bytes);
        full_at(&Usage { free, growth_per_day, ..Usage::default() }, Timestamp::from_ms(0))
    };
    assert_eq!(at(300, Some(200)), Some(Timestamp::from_ms(36 * 3600 * 1000)));
    assert_eq!([at(300, None), at(300, Some(0)), at(u64::MAX, Some(1))], [None; 3]);
}
