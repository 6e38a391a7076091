//! Files outside of volumes, as a user meets them: in `status`, after failed starts, and in the layers that are kept.

use crate::{
    microvm::in_microvm,
    volumes::volume_cluster::{VolumeCluster, assert_contains, text},
};
use holdfast_testkit::{Outcome, build_busybox};
use std::fs;

const APP: &str = "shop";
/// It does not start while its pid file exists, and exits when `/crash` does.
const SERVER: &str = "test ! -e /srv/server.pid || exit 1; httpd -p 8080; trap exit TERM; \
    until rm /crash 2>/dev/null; do sleep 0.1; done; exit 1";

fn manifest(cluster: &VolumeCluster, release: u32) -> Outcome<String> {
    let image = build_busybox(&cluster.layout())?;
    Ok(format!(
        "app = '{APP}'
image = '{image}'
deploy.stable = '100ms'

[processes.web]
memory = '64Mi'
ports = [8080]
env.RELEASE = '{release}'
command = ['sh', '-c', '{SERVER}']
"
    ))
}

/// Repeats a script in an instance until it succeeds, and returns its output.
fn sh(cluster: &VolumeCluster, script: &str) -> Outcome<String> {
    cluster.hosts.wait(script, || cluster.run(&["exec", "web", "--app", APP, "--", "sh", "-c", script]).ok())
}

fn first_instance(cluster: &VolumeCluster) -> Outcome<String> {
    Ok(text(&cluster.hosts.instances(APP)?[0], "id").to_owned())
}

fn wait_status(cluster: &VolumeCluster, part: &str) -> Outcome {
    cluster
        .hosts
        .wait(part, || cluster.hosts.cli(&["status", "--app", APP]).ok()?.stdout.contains(part).then_some(()))
}

/// Runs `holdfast layers` as soon as the layer of an instance is listed.
fn layers(cluster: &VolumeCluster, instance: &str, arguments: &[&str]) -> Outcome<String> {
    let is_listed =
        || cluster.hosts.json(&["layers", "--app", APP]).ok()?.to_string().contains(instance).then_some(());
    cluster.hosts.wait("its layer to be kept", is_listed)?;
    cluster.run(&[&["layers"], arguments, &["--app", APP]].concat())
}

#[test]
fn uploads_outlive_a_reset_and_are_adopted_shared_and_detached() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    cluster.hosts.deploy(&manifest(&cluster, 1)?)?;
    let first = first_instance(&cluster)?;
    sh(
        &cluster,
        "mkdir -p /srv/files && echo signed > /srv/files/contract && echo 1 | tee /srv/app.log /tmp/part",
    )?;
    wait_status(&cluster, "holdfast volumes adopt web")?;

    sh(&cluster, "touch /crash")?;
    assert_eq!(sh(&cluster, "test ! -e /tmp/part && cat /srv/files/contract /srv/app.log")?, "signed\n1\n");
    sh(&cluster, "echo 1 > /srv/server.pid; touch /crash")?;
    assert_eq!(sh(&cluster, "test ! -e /srv/server.pid && cat /srv/files/contract")?, "signed\n");
    let before_reset =
        cluster.run(&["layers", "ls", &format!("{first}:/srv"), "--before-reset", "--app", APP])?;
    assert_contains(&before_reset, &["app.log", "server.pid"]);

    sh(&cluster, "echo 2 > /srv/app.log")?;
    cluster.run(&["volumes", "adopt", "web", "--app", APP])?;
    cluster.run(&["scale", "web=2", "--app", APP])?;
    cluster.hosts.deploy(&manifest(&cluster, 2)?)?;
    assert_eq!(
        sh(&cluster, "test $RELEASE = 2 && ls /srv /srv/files")?,
        "/srv:\nfiles\n\n/srv/files:\ncontract\n"
    );

    let copy = cluster.hosts.dir().join("copy");
    layers(&cluster, &first, &["copy-out", &format!("{first}:/srv"), &copy.to_string_lossy()])?;
    assert_eq!(fs::read_to_string(copy.join("app.log")).expect("it was copied"), "2\n");

    cluster.run(&["volumes", "detach", "web-files", "--app", APP])?;
    sh(&cluster, "test ! -e /srv/files/contract")?;
    assert_contains(&cluster.run(&["volumes", "copy-out", "web-files", "-", "--app", APP])?, &["signed"]);
    Ok(())
}

#[test]
fn microvm_keeps_its_files_through_a_power_cut_and_a_deploy() -> Outcome {
    let mut cluster = VolumeCluster::with_microvms()?;
    cluster.hosts.deploy(&in_microvm(&manifest(&cluster, 1)?))?;
    let first = first_instance(&cluster)?;
    sh(
        &cluster,
        "mkdir -p /srv/files && echo signed > /srv/files/contract && echo 1 > /srv/app.log && sync",
    )?;

    cluster.hosts.kill(0)?;
    cluster.hosts.start(0)?;
    assert_eq!(sh(&cluster, "cat /srv/files/contract /srv/app.log")?, "signed\n1\n");
    wait_status(&cluster, "holdfast volumes adopt web")?;

    cluster.hosts.deploy(&in_microvm(&manifest(&cluster, 2)?))?;
    assert_eq!(sh(&cluster, "test $RELEASE = 2 && cat /srv/*/contract")?, "signed\n");
    assert_contains(&layers(&cluster, &first, &["ls", &format!("{first}:/srv")])?, &["app.log"]);
    Ok(())
}
