//! The verification of views.

use holdfast_api::ViewVerdict;
use holdfast_resources_cluster::system::verified;
use holdfast_server_core::RebuildResult;

#[test]
fn view_is_equal_only_with_two_equal_fingerprints() {
    let one = Some([1; 32]);
    let other = Some([2; 32]);
    for (before, after, fault, verdict) in [
        (one, one, None, ViewVerdict::Equal),
        (one, other, None, ViewVerdict::Different),
        (None, None, None, ViewVerdict::Different),
        (one, one, Some("a bug".to_owned()), ViewVerdict::Quarantined),
    ] {
        let name = "apps".to_owned();
        let result = RebuildResult { name, before, after, events: 1, live_fault: None, rebuilt_fault: fault };
        assert_eq!(verified("one", result).verdict, verdict);
    }
}
