//! Joining a cluster: each rejection names the mismatch, and the command is safe to repeat.

use crate::cluster::{ALL, assert_contains, others, reviews::Review, run_confirmed};
use crate::support::CliExt;
use holdfast_golden::assert_wording;
use holdfast_os::Failpoint;
use holdfast_testkit::Cli;
use holdfast_testkit::cluster::ledger::{assert_writable, wait_writable};
use holdfast_testkit::cluster::{
    Cluster, ClusterOptions, NAMES, STABLE_LEADER, retry, wait_some, wait_until,
};

/// The message of a command that must have been refused.
#[track_caller]
fn refusal(output: &Cli) -> String {
    assert!([1, 5].contains(&output.code), "{output:?}");
    output.error()
}

#[track_caller]
fn assert_refused(output: &Cli, reason: &str) {
    assert!([1, 5].contains(&output.code), "{output:?}");
    assert_contains(&output.stderr, &[reason]);
}

#[test]
fn fm_cfg8_rejected_join_reports_mismatch() {
    let mut cluster = Cluster::of(ClusterOptions { members: 2, spare: 2, ..ClusterOptions::default() });
    let review = Review::begin(&cluster, 0, "shop");
    let secret = cluster.join_token(0);

    // Repeating the command, before or after the start, yields the same member.
    let first = cluster.try_join(2, NAMES[2], 0, &secret).executed().expect("joined");
    let again = cluster.try_join(2, NAMES[2], 0, &secret).executed().expect("idempotent");
    assert_eq!(first.stdout, again.stdout);
    // `up` would start a voter, and stop it when the enrolment of its node fails.
    let data = cluster.data(2).display().to_string();
    let up = cluster.cli(2, &["up", "--without-agent", "--data-dir", &data]);
    assert_wording!("up on a server that joined", refusal(&up));
    cluster.start(2);
    let after = cluster.try_join(2, NAMES[2], 1, &secret).executed().expect("idempotent");
    assert_eq!(first.stdout, after.stdout);
    cluster.wait_voters(3);

    // A secret works only once.
    assert_refused(&cluster.try_join(3, NAMES[3], 0, &secret), "used");
    // A name that is taken.
    let secret = cluster.join_token(1);
    assert_wording!("name taken", refusal(&cluster.try_join(3, NAMES[0], 0, &secret)));
    // The rejection did not consume the secret: it works with another name, through a follower.
    let follower = others(cluster.wait_leader(&ALL))[0];
    cluster.try_join(3, NAMES[3], follower, &secret).executed().expect("joined");
    cluster.start(3);
    cluster.wait_voters(4);
    // A malformed secret is rejected locally.
    let nonsense = cluster.try_join(3, NAMES[3], 0, "words");
    assert_eq!(nonsense.code, 2, "{nonsense:?}");
    assert_writable(&cluster, 3);
    // Members that joined later have the change that was already in review.
    review.finish(&cluster, &[0, 1, 2, 3]);
}

#[test]
fn fm_cfg8_rejects_member_of_another_cluster_with_reason() {
    let mut cluster = Cluster::machines(3);
    cluster.bootstrap(&[]);
    let own = cluster.join_token(0);
    // The second machine creates its own cluster.
    let other = cluster.init(1, &["--failover", "operator"]).executed().expect("another founder");
    let token =
        other.stdout.split_whitespace().find(|word| word.starts_with("hf_")).expect("a token").to_owned();
    cluster.start(1);
    let foreign = wait_some("a secret of the other cluster", || {
        cluster.cli(1, &["cluster", "join-token", "--token", &token]).executed().ok()
    });
    let foreign = foreign.stdout.trim().to_owned();
    // A secret is never sent to a server of another cluster.
    let reason = "does not belong to the cluster of the join token";
    assert_refused(&cluster.try_join(2, NAMES[2], 0, &foreign), reason);
    assert_refused(&cluster.try_join(2, NAMES[2], 1, &own), reason);
    // A data directory that already has a log cannot join.
    assert_wording!("directory with a log", refusal(&cluster.try_join(1, NAMES[1], 0, &own)));
    // Nothing listens at that address.
    let secret = cluster.join_token(0);
    let unreachable = cluster.try_join(2, NAMES[2], 2, &secret);
    assert!(unreachable.code == 6 && unreachable.stderr.contains("10.77.0.3:7071"), "{unreachable:?}");
    // A joining member takes the cluster's failover and election settings.
    cluster.try_join(2, NAMES[2], 0, &secret).executed().expect("joined");
    cluster.start(2);
    cluster.wait_voters_on(&[0, 2], 2);

    // A member whose file names another failover mode is rejected for that reason; nothing is lost.
    cluster.stop(2);
    let file = cluster.data(2).join("member.toml");
    let text = std::fs::read_to_string(&file).expect("settings");
    assert!(text.contains("automatic"), "{text}");
    std::fs::write(&file, text.replace("automatic", "operator")).expect("written");
    cluster.start(2);
    wait_some("the refusal to be reported", || {
        cluster.status(0)?.to_string().contains("set the same value in member.toml").then_some(())
    });
    cluster.stop(2);
    std::fs::write(&file, text).expect("written");
    cluster.start(2);
    cluster.wait_voters_on(&[0, 2], 2);
    assert_writable(&cluster, 2);
}

#[test]
fn rejects_removed_member_and_member_with_stale_disk() {
    let mut cluster = Cluster::of_three();
    // Copy a member's data directory, to restore it later as a stale disk.
    assert_writable(&cluster, 2);
    cluster.caught_up(&ALL);
    cluster.stop(2);
    let copy = cluster.dir().join("copy");
    let copied = std::process::Command::new("cp").arg("-a").arg(cluster.data(2)).arg(&copy).status();
    assert!(copied.expect("cp runs").success());
    cluster.start(2);
    cluster.wait_voters(3);
    for at in ALL {
        assert_writable(&cluster, at);
    }
    cluster.caught_up(&ALL);
    cluster.kill(2);
    let original = cluster.dir().join("original");
    std::fs::rename(cluster.data(2), &original).expect("put aside");
    std::fs::rename(&copy, cluster.data(2)).expect("put back");
    cluster.launch(2).expect("a process");
    wait_until("the member with the stale disk to be rejected", || {
        cluster.log_tail(2).contains("copy of its directory")
    });
    // The member exits and refuses to start from that directory again.
    wait_until("it to exit", || !cluster.runs(2));
    cluster.launch(2).expect("a process");
    wait_until("it to refuse its directory", || cluster.log_tail(2).contains("must not be started again"));
    wait_until("it to exit", || !cluster.runs(2));

    // Remove the member while it is down; its original directory is then rejected too.
    std::fs::remove_dir_all(cluster.data(2)).expect("wiped");
    std::fs::rename(&original, cluster.data(2)).expect("put back");
    let leader = cluster.wait_leader(&[0, 1]);
    let act = ["cluster", "remove", NAMES[2], "--reason", "its disk is from before"];
    let done = run_confirmed(&cluster, leader, &act);
    assert!(done.stdout.contains("no longer a member"), "{done:?}");
    cluster.wait_voters_on(&[0, 1], 2);
    cluster.launch(2).expect("a process");
    wait_until("the removed member to be rejected", || {
        let diagnostics = format!("{:?} {:?} {}", cluster.status(0), cluster.status(1), cluster.log_tail(2));
        diagnostics.contains("not a member")
    });
    cluster.kill(2);
    // After a wipe it joins as a new member under the old name, and gets the whole log.
    std::fs::remove_dir_all(cluster.data(2)).expect("wiped");
    let before = cluster.status(leader).expect("a status").to_string();
    let secret = cluster.join_token(leader);
    let joined = cluster.try_join(2, NAMES[2], leader, &secret).executed().expect("joined");
    assert!(!before.contains(joined.stdout.trim()), "an id is never used twice: {joined:?}");
    cluster.start(2);
    cluster.wait_voters(3);
    for at in ALL {
        assert_writable(&cluster, at);
    }
    cluster.assert_consistent(&ALL);
}

#[test]
fn join_with_lost_response_is_unknown_and_retry_completes() {
    let mut cluster =
        Cluster::of(ClusterOptions { members: 2, spare: 1, flags: &["--failover", "operator"] });
    let secret = cluster.join_token(0);
    // A member that has only just started knows no leader to forward the join to.
    cluster.caught_up(&[1, 0]);

    // The leader dies after recording the join but before responding to the member that forwarded it.
    cluster.arm(0, Failpoint::MemberAdmitted, 1);
    let lost = cluster.try_join(2, NAMES[2], 1, &secret);
    cluster.wait_killed(0, Failpoint::MemberAdmitted);
    assert_eq!(lost.code, 7, "{lost:?}");
    assert!(lost.stderr.contains("run the same command again"), "{lost:?}");
    cluster.start(0);
    cluster.wait_leader(&[0, 1]);
    // The token and the request id, which the log shows, are not enough to get the answer.
    let file = cluster.data(2).join("joining.toml");
    let pending = std::fs::read_to_string(&file).expect("an unfinished join");
    let (public, _) = pending.split_once("nonce").expect("a nonce");
    std::fs::write(&file, format!("{public}nonce = \"1\"\n")).expect("written");
    wait_until("a repeated request without the nonce to be refused", || {
        let stolen = cluster.try_join(2, NAMES[2], 1, &secret);
        assert_ne!(stolen.code, 0, "{stolen:?}");
        stolen.stderr.contains("was used before")
    });
    std::fs::write(&file, pending).expect("written");
    retry("the same command to finish it", || cluster.try_join(2, NAMES[2], 1, &secret).executed());
    let key = |index: usize| std::fs::read(cluster.data(index).join("master.key")).expect("a master key");
    assert!(key(2) == key(0), "the master key is part of the answer");
    cluster.start(2);
    cluster.wait_voters(3);
    let events = cluster.assert_consistent(&ALL);
    let admitted = events.iter().filter(|event| event["kind"] == "member.admitted").count();
    assert_eq!(admitted, 3, "the founder and the two that joined, each once");
}

#[test]
fn follower_name_is_reserved_until_renamed() {
    let mut cluster = Cluster::with_manual_failover();
    let image = cluster.dir().join("image");
    let manifest = cluster.dir().join("app.toml");
    holdfast_testkit::Programs { programs: &["/bin/true"], ..Default::default() }
        .build(&image, "1")
        .expect("an image");
    let text = format!(
        r#"schema = 1
        app = "shop"
        image.ref = "oci:{}:1"
        processes.web = {{ memory = "32Mi", command = ["true"], ports = [{{ name = "tls", port = 443 }}] }}
        routes = [{{ host = "two.corp.test", process = "web", port = "tls", mode = "tls" }}]"#,
        image.display()
    );
    std::fs::write(&manifest, text).expect("written");
    let file = cluster.data(1).join("member.toml");
    let manifest = manifest.display().to_string();
    let settings = std::fs::read_to_string(&file).expect("settings");
    for (api, is_reserved) in [("https://Two.corp.test:7070", true), ("https://other.corp.test:7070", false)]
    {
        cluster.stop(1);
        std::fs::write(&file, settings.replace(&cluster.api(1), api)).expect("written");
        cluster.start(1);
        wait_until(api, || {
            let plan = cluster.cli(0, &["apply", "--plan", "-f", &manifest]);
            let is_refused = plan.code == 2 && plan.stderr.contains("host: two.corp.test ");
            if is_reserved { is_refused } else { plan.code == 0 }
        });
    }
}

#[test]
fn moved_member_is_found_and_read_only_member_has_no_ca_key() {
    let mut cluster =
        Cluster::of(ClusterOptions { members: 3, spare: 1, flags: &["--failover", "operator"] });
    // `cluster init` does not change the settings of a running member.
    let file = cluster.data(0).join("member.toml");
    let before = std::fs::read_to_string(&file).expect("settings");
    let refused = cluster.init(0, STABLE_LEADER);
    assert_ne!(refused.code, 0, "{refused:?}");
    assert_eq!(std::fs::read_to_string(&file).expect("settings"), before, "its log is locked");

    let secret = cluster.join_token(0);
    let reader = cluster.try_join_with(3, NAMES[3], 0, &secret, &["--read-only"]);
    reader.executed().expect("joined");
    cluster.start(3);
    assert!(cluster.data(1).join("peer/ca.key").exists(), "a voter may have to admit members");
    assert!(!cluster.data(3).join("peer/ca.key").exists(), "a read-only member admits none");
    let head = cluster.head(0).expect("a head");
    cluster.caught_up_to(3, head);

    // Two members change address at once, so the leader can reach neither.
    for at in [1, 2] {
        cluster.stop(at);
        let file = cluster.data(at).join("member.toml");
        let text = std::fs::read_to_string(&file).expect("settings").replace(":7071", ":7072");
        std::fs::write(&file, text).expect("written");
    }
    cluster.start(1);
    cluster.start(2);
    for at in [1, 2] {
        wait_some("a member to be found at its new address", || {
            cluster.member_status(0, at)?["peer"].as_str()?.ends_with(":7072").then_some(())
        });
    }
    wait_writable(&cluster, &ALL);
    cluster.assert_consistent(&[0, 1, 2, 3]);
}
