//! A node whose own server is gone for good: another member of the cluster tells it what is new.

use holdfast_testkit::cluster::{Cluster, TIMEOUT};
use holdfast_testkit::{Process, wait_for};

/// The machine of the node; members are on the others.
const OUTPOST: usize = 3;

/// The newest plan that the node's edge said it acts on, as this member answers.
fn acts_on(cluster: &Cluster, at: usize) -> Option<u64> {
    let page = cluster.get(at, "/v1/nodes").ok()?.body;
    let row = page["rows"].as_array()?.iter().find(|row| row["name"] == "outpost")?.clone();
    row["edge_acknowledged"].as_u64()
}

/// Starts the edge, with what only its first start needs.
fn edge(cluster: &Cluster, first: &[&str]) -> Process {
    let mut command = cluster.program(OUTPOST, env!("CARGO_BIN_EXE_holdfast"));
    command.args(["edge", "--data-dir", "outpost", "--name", "outpost"]);
    command.args(["--tls-listen", "127.0.0.1:0", "--edge-metrics", "127.0.0.1:0"]).args(first);
    Process::start(cluster.dir(), "outpost", &mut command).expect("an edge")
}

#[test]
fn fm_h1_node_gets_updates_from_another_server_after_loss() {
    let mut cluster = Cluster::machines(OUTPOST + 1);
    cluster.listen_externally();
    cluster.bootstrap(&[]);
    [1, 2].into_iter().for_each(|at| cluster.join(at));
    cluster.wait_voters(OUTPOST);

    // It is given one address, and the secret says what the cluster is known by.
    let made = cluster.cli(0, &["nodes", "join-token", "--json"]).executed().expect("a secret");
    let secret = made.json().expect("JSON")["result"]["secret"].as_str().expect("a secret").to_owned();
    let pin = secret.rsplit_once('.').expect("a fingerprint").1.to_owned();
    let api = cluster.api(0);
    let mut process = edge(&cluster, &["--join-token", &secret, "--server", &api]);
    let known = cluster.dir().join("outpost/servers");
    let heard = || {
        let leader = cluster.leader_of(&[0, 1, 2])?;
        acts_on(&cluster, leader).filter(|_| known.exists())
    };
    let before = process.wait_until("its lease to be renewed", TIMEOUT, heard).expect("it is heard");

    cluster.kill(0);
    let leader = cluster.wait_leader(&[1, 2]);
    let server = format!("{}#{pin}", cluster.api(leader));
    let ask = |words: &[&str]| {
        let output = cluster.cli(leader, &[words, &["--server", &server, "--json"]].concat());
        output.executed().unwrap_or_else(|error| panic!("{words:?}: {error}")).json().expect("JSON")
    };
    let disable = ["nodes", "disable", "outpost"];
    let token = ask(&[&disable[..], &["--explain"]].concat())["token"].as_str().expect("a token").to_owned();
    ask(&[&disable[..], &["--confirm", &token]].concat());
    let newer = |than: u64| acts_on(&cluster, leader).filter(|plan| *plan > than);
    let disabled = process.wait_until("the next plan", TIMEOUT, || newer(before)).expect("it went over");

    // One that starts while its server is gone finds the others on its disk.
    process.kill_hard();
    ask(&["nodes", "activate", "outpost"]);
    let _process = edge(&cluster, &[]);
    wait_for("a plan after a restart", TIMEOUT, || newer(disabled)).expect("it went over again");

    // A follower gets no leases. It asks the leader, and says what it does not know when there is none.
    let follower = if leader == 1 { 2 } else { 1 };
    wait_for("the lease at a follower", TIMEOUT, || acts_on(&cluster, follower)).expect("the leader answers");
    cluster.kill(leader);
    let server = format!("{}#{pin}", cluster.api(follower));
    let output =
        cluster.cli(follower, &["nodes", "--stale", "--server", &server]).executed().expect("an answer");
    assert!(
        output.stdout.contains("unknown") && output.stderr.contains("only the leader knows"),
        "{output:?}"
    );
    // A plain read is answered until the data is too old for any read.
    let plain = cluster.get(follower, "/v1/nodes").expect("an answer");
    assert!(plain.body["rows"][0]["unknown"].is_string() || plain.code() == "no_quorum", "{plain:?}");
}
