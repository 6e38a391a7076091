//! A machine whose clock is wrong, at servers whose clocks are right: what is refused for that says so, and names the
//! clock that differs.

use holdfast_testkit::cluster::{Cluster, NAMES};

#[test]
fn clock_skew_errors_mention_clock() {
    let mut cluster = Cluster::machines(2);
    cluster.listen_externally();
    cluster.bootstrap(&[]);
    let saved = std::fs::read_to_string(cluster.dir().join(format!("{}.toml", NAMES[0]))).expect("saved");
    let pin = saved.split('#').nth(1).and_then(|rest| rest.split('"').next()).expect("a fingerprint");
    let server = format!("{}#{pin}", cluster.api(0));
    let cli = |words: &[&str]| cluster.cli(1, &[words, &["--server", &server]].concat());
    let create = ["config", "namespaces", "create", "shop"];

    cluster.set_clock(1, "+3h");
    let ahead = cli(&create);
    assert_eq!(ahead.code, 5, "{ahead:?}");
    for part in ["this machine's clock is 3h ahead of the server's", "holdfast doctor", "help request_ahead"]
    {
        assert!(ahead.stderr.contains(part), "{part}: {}", ahead.stderr);
    }
    let doctor = cli(&["doctor"]).stdout;
    assert!(doctor.contains("this machine's clock is 3h ahead of the server's"), "{doctor}");
    // What is told from now on is counted by the server.
    cluster.cli(0, &["tokens", "create", "ci", "--role", "viewer"]).executed().expect("made");
    let since = cli(&["audit", "--since", "1h"]).executed().expect("answered").stdout;
    assert!(since.contains("executed"), "{since}");

    cluster.set_clock(1, "-90d");
    let behind = cli(&create);
    assert_eq!(behind.code, 6, "{behind:?}");
    for part in ["the certificate is not valid before", "this machine's clock says", "timedatectl"] {
        assert!(behind.stderr.contains(part), "{part}: {}", behind.stderr);
    }

    // A machine that is to join has the same trouble, and none is left of it once its clock is right.
    let secret = cluster.join_token(0);
    let join = || cluster.try_join(1, NAMES[1], 0, &secret);
    let refused = join();
    for part in ["a clock is wrong", "timedatectl"] {
        assert!(refused.code == 5 && refused.stderr.contains(part), "{part}: {refused:?}");
    }
    cluster.set_clock(1, "+0");
    join().executed().expect("let in");
}
