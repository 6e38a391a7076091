//! Images that `skopeo` pushes to one of three servers.

use crate::{
    cluster::{ALL, others},
    support::{CliExt as _, run, wait_until},
};
use holdfast_testkit::{
    cluster::{Cluster, ClusterOptions, NAMES, STABLE_LEADER},
    oci::{Layer, Layout, architecture},
};
use std::fs;

#[test]
fn fm_k2_pushed_image_outlives_the_server_that_took_it() {
    let mut cluster = Cluster::of(ClusterOptions { members: 3, spare: 0, flags: STABLE_LEADER });
    let mut layout = Layout::new(cluster.dir().join("image"));
    let image = layout.image("one", &[Layer::files(&[("a", "1")]), Layer::files(&[("b", "2")])]);
    layout.index("1", &[(architecture(), &image)]);
    let create = ["tokens", "create", "ci", "--role", "developer", "--app", "shop", "--json"];
    let token = cluster.run_json(0, &create)["result"]["secret"].as_str().expect("a secret").to_owned();
    cluster.caught_up(&ALL);
    let copy = |cluster: &Cluster, at: usize, side: &str, from: &str, to: &str| {
        let mut skopeo = cluster.program(at, "skopeo");
        skopeo.args(["--insecure-policy", "copy", "--all", from, to]);
        run(skopeo.args([format!("--{side}-tls-verify=false"), format!("--{side}-creds=ci:{token}")]))
    };
    let remote = |app: &str| format!("docker://127.0.0.1:7070/main/{app}:1");
    let files = |cluster: &Cluster, at: usize| {
        let names = fs::read_dir(cluster.data(at).join("registry/main/shop")).into_iter().flatten().flatten();
        names.filter(|entry| entry.file_name().len() == 64).count()
    };

    let leader = cluster.wait_leader(&ALL);
    let [taker, absent] = others(leader)[..] else { unreachable!("three members") };
    // A server that has only just joined takes no push until the leader has confirmed how current its data is.
    wait_until("the data of a follower to have an age", || {
        let answer = cluster.get(taker, "/v1/nodes?consistency=stale").expect("an answer");
        answer.header("holdfast-age").is_some_and(|age| age != "unknown")
    });

    cluster.kill(absent);
    copy(&cluster, taker, "dest", &layout.reference("1"), &remote("blog")).exits(1);
    copy(&cluster, taker, "dest", &layout.reference("1"), &remote("shop")).success();
    assert_eq!(files(&cluster, leader), 5, "an index, a manifest, a configuration and two layers");
    cluster.kill(taker);
    fs::remove_dir_all(cluster.data(taker).join("registry")).expect("removed");

    cluster.start(absent);
    wait_until("the copy of the server that was down", || files(&cluster, absent) == 5);
    cluster.wait_leader(&[leader, absent]);
    let back = format!("oci:{}:1", cluster.dir().join("back").display());
    copy(&cluster, absent, "src", &remote("shop"), &back).success();
    assert!(cluster.dir().join("back/blobs/sha256").join(image.hex()).exists());
    let deploy =
        ["deploy", "--app", "shop", "--image", "127.0.0.1:7070/main/shop:1", "--yes", "--no-wait", "--json"];
    assert_eq!(cluster.run_json(absent, &deploy)["result"]["image"]["digest"], image.as_str());

    // The others cannot store it, so this server must stay.
    for at in [taker, absent] {
        let registry = cluster.data(at).join("registry");
        fs::create_dir_all(&registry).expect("created");
        let _none = fs::rename(registry.join("main"), cluster.data(at).join("away"));
        fs::write(registry.join("main"), "").expect("in the way");
    }
    cluster.start(taker);
    cluster.caught_up(&ALL);
    let remove = ["cluster", "remove", NAMES[leader], "--reason", "it is old", "--explain"];
    cluster
        .cli(absent, &remove)
        .fails(5, &[&format!("only {}", NAMES[leader]), "has holdfast.internal/main/shop@"]);
}
