//! A client with a skewed clock and a server with a correct one: errors name the clock as the cause.

use crate::cluster::{assert_contains, saved_fingerprint};
use crate::support::line_with;
use holdfast_golden::assert_wording;
use holdfast_testkit::cluster::{Cluster, NAMES};

#[test]
fn clock_skew_errors_mention_clock() {
    let mut cluster = Cluster::machines(2);
    cluster.listen_externally();
    cluster.bootstrap(&[]);
    let server = format!("{}#{}", cluster.api(0), saved_fingerprint(&cluster));
    let cli = |words: &[&str]| cluster.cli(1, &[words, &["--server", &server]].concat());
    let create = ["config", "namespaces", "create", "shop"];

    cluster.set_clock(1, "+3h");
    let ahead = cli(&create);
    assert_eq!(ahead.code, 5, "{ahead:?}");
    assert_contains(
        &ahead.stderr,
        &["this machine's clock is 3h ahead of the server's", "holdfast doctor", "help request_ahead"],
    );
    let doctor = cli(&["doctor"]).stdout;
    assert_wording!("doctor on a machine that is ahead", line_with(&doctor, " 3h "));
    // Relative times use the server's clock.
    cluster.run(0, &["tokens", "create", "ci", "--role", "viewer"]);
    let since = cli(&["audit", "--since", "1h"]).executed().expect("answered").stdout;
    assert!(since.contains("executed"), "{since}");

    cluster.set_clock(1, "-90d");
    let behind = cli(&create);
    assert_eq!(behind.code, 6, "{behind:?}");
    assert_contains(
        &behind.stderr,
        &["the certificate is not valid before", "this machine's clock says", "timedatectl"],
    );

    // A join fails too, and succeeds once the clock is corrected.
    let secret = cluster.join_token(0);
    let join = || cluster.try_join(1, NAMES[1], 0, &secret);
    let refused = join();
    assert_eq!(refused.code, 5, "{refused:?}");
    assert_contains(&refused.stderr, &["a clock is wrong", "timedatectl"]);
    cluster.set_clock(1, "+0");
    join().executed().expect("joined");
}
