//! Every server has the graphs, whichever of them led or lost its files.

use crate::cluster::ALL;
use holdfast_api::graphs::GraphSet;
use holdfast_testkit::cluster::{Cluster, STABLE_LEADER, retry};
use holdfast_testkit::{Process, clear_host, now_ms};
use std::collections::BTreeMap;

/// The agent's machine, which has no server.
const HOST: usize = 3;
/// The points that all servers must have before the leader is killed.
const FIRST_POINTS: usize = 2;

/// The start of each measured step, oldest first, with the values of all lines.
type Points = Vec<(u64, Vec<f64>)>;

#[test]
#[ignore = "a long run"]
fn graphs_outlive_the_leader_with_raft() {
    graphs_outlive_the_leader(&mut Cluster::machines(HOST + 1), &ALL, &[]);
}

/// Forms a cluster of `servers` on the first machines, and runs an agent. `flags` are for `cluster init`.
pub fn graphs_outlive_the_leader(cluster: &mut Cluster, servers: &[usize], flags: &[&str]) {
    cluster.listen_externally();
    cluster.form(servers.len(), &[STABLE_LEADER, flags].concat());
    let created = cluster.run_json(0, &["nodes", "join-token", "--json"]);
    let secret = created["result"]["secret"].as_str().expect("a secret");
    let mut command = cluster.command(HOST, &["agent", "--name", "host", "--data-dir"]);
    command.arg(cluster.dir().join("agent")).args(["--join-token", secret, "--server", &cluster.api(0)]);
    let agent = Process::start(cluster.dir(), "agent", &mut command).expect("an agent");

    let leader = cluster.wait_leader(servers);
    let first = wait_points(cluster, leader, "the first points", |own| own.len() >= FIRST_POINTS);
    for server in servers {
        wait_points(cluster, *server, &format!("a copy of {first:?}"), |own| own.starts_with(&first));
    }
    let events = cluster.assert_consistent(servers);

    let killed = cluster.wait_leader(servers);
    cluster.kill(killed);
    // A step that begins later cannot be a copy from the killed server.
    let killed_at = now_ms();
    let leader = cluster.wait_leader(&cluster.running());
    let all = wait_points(cluster, leader, "a new point", |own| own.iter().any(|(at, _)| *at > killed_at));
    assert!(all.starts_with(&first), "{all:?} does not begin with {first:?}");

    std::fs::remove_dir_all(cluster.data(killed).join("graphs")).expect("it had graphs");
    cluster.start(killed);
    wait_points(cluster, killed, &format!("a copy of {all:?}"), |own| own.starts_with(&all));
    assert!(cluster.assert_consistent(servers).starts_with(&events), "earlier events have changed");

    agent.kill_hard();
    clear_host(cluster.dir()).expect("cleared");
}

/// Waits until the host's points on this server's own disk are as wanted, and returns them.
#[track_caller]
fn wait_points(cluster: &Cluster, server: usize, what: &str, is_wanted: impl Fn(&Points) -> bool) -> Points {
    retry(&format!("{what} on server {server}"), || {
        let set: GraphSet = match cluster.get(server, "/v1/nodes/host/graphs?consistency=stale") {
            Ok(answer) if answer.status == 200 => serde_json::from_value(answer.body).expect("graphs"),
            other => return Err(format!("{other:?}")),
        };
        let mut steps = BTreeMap::<u64, Vec<f64>>::new();
        for line in set.graphs.iter().flat_map(|graph| &graph.lines) {
            for (step, value) in (0_u64..).zip(&line.values) {
                if let Some(value) = value {
                    steps.entry(set.start.as_ms() + step * set.step_ms).or_default().push(*value);
                }
            }
        }
        let points: Points = steps.into_iter().collect();
        if is_wanted(&points) { Ok(points) } else { Err(format!("{points:?}")) }
    })
}
