//! Master key rotation on three members: each has its own key file, and the leader rewraps the data keys.

use crate::cluster::{ALL, others, run_confirmed};
use crate::support::{CliExt as _, wait_until};
use holdfast_testkit::cluster::http_client::{self, ApiResponse, Call, TransportError};
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{
    Cluster, ClusterOptions, NAMES, REQUEST_TIMEOUT, STABLE_LEADER, TIMEOUT, wait_some,
};
use holdfast_testkit::wait_for;
use serde_json::{Value, json};
use std::fs;

const NEW: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n";
const SECRET: &str = "hunter2";

/// Waits until each member reports (if `is_closed`) or does not report that it cannot decrypt secrets.
fn wait_reported(cluster: &Cluster, members: &[usize], is_closed: bool) {
    let answers = || members.iter().map(|at| cluster.get(*at, "/health/ready"));
    // A member that has just started may know no leader yet, and then reports only that.
    let matches = |answer: Result<ApiResponse, TransportError>| {
        let body = answer.ok().filter(|answer| answer.status == 200).map(|answer| answer.body.to_string());
        body.is_some_and(|body| body.contains("no secret opens here") == is_closed)
    };
    wait_for("members to report their keys", TIMEOUT, || answers().all(matches).then_some(()))
        .unwrap_or_else(|error| panic!("{error}: closed {is_closed}: {:?}", answers().collect::<Vec<_>>()));
}

#[test]
fn master_key_rotates_online_and_any_leader_can_decrypt() {
    let mut cluster = Cluster::of_three();
    let value = cluster.dir().join("value");
    fs::write(&value, SECRET).expect("written");
    let from = format!("db/password={}", value.display());
    cluster.run(0, &["config", "namespaces", "create", "shop", "--direct", "yes"]);
    cluster.run(0, &["config", "set", "shop", "--from-file", &from, "--type", "secret"]);
    let create = ["tokens", "create", "rescue", "--role", "developer", "--scope", "secrets:reveal", "--json"];
    let made = cluster.run_json(0, &create);
    let token = made["result"]["secret"].as_str().expect("shown once").to_owned();
    let opens = |cluster: &Cluster, at: usize| {
        let reveal = ["config", "get", "shop", "db/password", "--reveal", "--token", &token];
        assert_eq!(cluster.run(at, &reveal).stdout.trim_end(), SECRET);
    };

    // Prepend the new key on every member, then request the rotation at a follower.
    let files = ALL.map(|at| cluster.data(at).join("master.key"));
    let old = fs::read_to_string(&files[0]).expect("made by the founder");
    files.iter().for_each(|file| fs::write(file, format!("{NEW}{old}")).expect("written"));
    let leader = cluster.wait_leader(&ALL);
    let follower = (leader + 1) % ALL.len();
    let done = cluster.run_json(follower, &["secrets", "rotate-key", "--json"]);
    assert_eq!((&done["keys"], &done["anew"]), (&json!(1), &json!(1)), "{done}");
    assert!(done["lacking"].is_null(), "{done}");
    // The other members pick up the new key without having decrypted anything.
    cluster.caught_up(&ALL);
    wait_reported(&cluster, &ALL, false);
    opens(&cluster, follower);

    // Remove the old key and restart each member.
    for at in ALL {
        fs::write(&files[at], NEW).expect("written");
        cluster.restart(at);
        cluster.wait_voters(ALL.len());
    }
    wait_reported(&cluster, &ALL, false);
    let leader = cluster.wait_leader(&ALL);
    let rest = others(leader);
    opens(&cluster, rest[0]);
    cluster.kill(leader);
    opens(&cluster, cluster.wait_leader(&rest));
    cluster.start(leader);
    cluster.wait_voters(ALL.len());

    // A member without the new key reports that until it gets it, and hands over if it becomes leader.
    fs::write(&files[2], &old).expect("written");
    cluster.restart(2);
    cluster.wait_voters(ALL.len());
    wait_reported(&cluster, &[2], true);
    if cluster.wait_leader(&ALL) != 2 {
        let act = ["cluster", "handover", NAMES[2], "--reason", "it is its turn"];
        run_confirmed(&cluster, 0, &act);
    }
    cluster.wait_leader(&[0, 1]);
    let done = cluster.run_json(0, &["secrets", "rotate-key", "--json"]);
    let lacking = done["lacking"].as_array().expect("one");
    assert!(lacking.len() == 1 && lacking[0].to_string().contains(NAMES[2]), "{done}");
    an_instance_is_given_its_secrets(&cluster, 2);
    fs::write(&files[2], NEW).expect("written");
    wait_reported(&cluster, &ALL, false);
}

#[test]
fn leader_with_the_only_master_key_is_not_removed() {
    let mut cluster = Cluster::of(ClusterOptions { members: 2, spare: 0, flags: STABLE_LEADER });
    let store = cluster.dir().join("store");
    fs::create_dir(&store).expect("created");
    cluster.run(0, &["backups", "enable", &store.display().to_string()]);
    cluster.caught_up(&[0, 1]);

    let key_file = cluster.data(1).join("master.key");
    let key = fs::read_to_string(&key_file).expect("sent by the founder");
    fs::write(&key_file, NEW).expect("written");
    cluster.restart(1);
    wait_reported(&cluster, &[1], true);
    wait_until("the server with the key to lead", || cluster.leads(0));
    let remove = ["cluster", "remove", NAMES[0], "--reason", "it is old", "--explain"];
    cluster.cli(0, &remove).fails(5, &[&format!("only {}", NAMES[0]), "master key"]);

    // The removal destroys no backups, so it only warns of them.
    fs::write(&key_file, key).expect("written");
    wait_reported(&cluster, &[1], false);
    cluster.run(0, &remove).stdout_has(&[&store.display().to_string()]);
}

/// An image without layers; it is never run.
fn image(cluster: &Cluster) -> String {
    let path = cluster.dir().join("layout");
    holdfast_testkit::oci::Layout::new(path.clone()).image("1", &[]);
    format!("oci:{}:1", path.display())
}

/// If a node's server lacks the master key, the leader decrypts the secrets for it.
fn an_instance_is_given_its_secrets(cluster: &Cluster, at: usize) {
    let call = |method: &str, path: &str, headers: &[(&str, &str)], body: Option<&Value>| {
        let answer =
            http_client::call(cluster.host(at), &Call { method, path, headers, body }, REQUEST_TIMEOUT);
        answer.ok().filter(|answer| answer.status == 200).map(|answer| answer.body)
    };
    let made = cluster.run_json(at, &["nodes", "join-token", "--json"]);
    let secret = made["result"]["secret"].as_str().expect("a secret").split('.').next();
    let node = json!({ "join_token": secret, "name": "outpost", "roles": ["agent"],
        "capacity": { "memory": "1Gi", "cpu": 1.0 } });
    let id = new_request_id().to_string();
    let node = call("POST", "/v1/enrol", &[("idempotency-key", id.as_str())], Some(&node)).expect("a node");
    let bearer = format!("Bearer {}", node["credential"].as_str().expect("a credential"));
    let own = [("authorization", bearer.as_str())];

    let manifest = cluster.dir().join("holdfast.toml");
    let text = format!(
        "schema = 1\napp = \"shop\"\n[image]\nref = \"{}\"\n[processes.web]\ncommand = [\"/web\"]\nmemory = \"64Mi\"\n\
         [secrets]\nrequired = [\"API_KEY\"]\n",
        image(cluster)
    );
    fs::write(&manifest, text).expect("written");
    cluster.run(at, &["apply", "-f", &manifest.display().to_string(), "--yes", "--no-wait"]);
    cluster.caught_up(&ALL);
    cluster.run(at, &["secrets", "set", &format!("API_KEY={SECRET}"), "--app", "shop", "--no-wait"]);
    let lease = json!({ "role": "agent", "generation": 0, "pressure": null, "running": [] });
    let stream =
        format!("/v1/node/agent-stream?poll=true&cluster={}", node["cluster"].as_str().expect("one"));
    let spec = wait_some("an instance to be placed", || {
        call("POST", "/v1/node/lease", &own, Some(&lease))?;
        let plan = call("GET", &stream, &own, None)?;
        Some(plan["instances"].as_object()?.values().next()?["spec"].clone())
    });
    let env = spec["env_id"].as_str().expect("an id");
    let version = &spec["secrets"];
    let given = call("GET", &format!("/v1/node/secrets?env={env}&version={version}"), &own, None);
    assert_eq!(given, Some(json!({ "secrets": { "API_KEY": SECRET } })));
}
