//! One cause is one incident: from its first message to its last, through relapses and changes of leader.

use super::{
    apps,
    installation::{Installation, text},
};
use holdfast_testkit::{Hosts, Outcome, build_busybox, pause};
use std::time::Duration;

const SHOP: &str = "shop/prod";
/// How often a flapping app breaks again.
const RELAPSES: usize = 2;
/// Longer than a new leader would need to end an incident by mistake, and to open another one.
const NEW_LEADER_WATCHED: Duration = Duration::from_secs(100);

/// A web server that exits at each start while `/data/broken` exists.
const CRASHES: &str = "command = ['sh', '-c', '[ -e /data/broken ] || httpd -p 8000 -h /; \
                       until [ -e /data/broken ]; do sleep 1; done; echo $((6 * 7))-secret-output; exit 1']";

#[test]
fn fm_o_crash_loop_is_one_message_and_a_stop_is_none() -> Outcome {
    let installation = Installation::start(1)?;
    let image = build_busybox(&installation.hosts.dir().join("image"))?;
    for app in ["blog", "shop"] {
        let manifest = apps::manifest(app, &image, &format!("{CRASHES}{}", apps::VOLUME));
        installation.hosts.deploy(&apps::with_fast_deploy(&manifest))?;
    }

    // The stop comes first, so a message about it would arrive before the one that the test waits for.
    installation.run("stop --app blog")?;
    // The instance may end before the command does.
    installation.shell("shop", "web", "touch /data/broken")?;
    let message = installation.wait_message(SHOP, "firing")?;
    assert!(
        text(&message).starts_with("shop/prod is down: ") && text(&message).contains("exited"),
        "{message}"
    );
    assert!(!message.to_string().contains("42-secret-output"), "the app's output is private: {message}");

    let incidents = installation.incidents()?;
    let [incident] = incidents.as_slice() else { panic!("not one incident: {incidents:#?}") };
    assert_eq!(incident["number"], message["incident"]);
    assert!(incident["began"].is_u64() && incident["ended"].is_null(), "{incident}");
    assert!(incident["exits"].as_u64().is_some_and(|exits| exits > 0), "{incident}");

    let shown = installation.run(&format!("incidents show {}", incident["number"]))?.stdout;
    assert!(shown.contains(SHOP) && shown.contains("exited"), "{shown}");
    assert_eq!(installation.messages(), [message]);
    Ok(())
}

#[test]
fn flapping_app_is_one_incident() -> Outcome {
    let mut installation = Installation::start(1)?;
    deploy_shop(&mut installation)?;
    hide_table(&installation)?;
    installation.wait_message(SHOP, "firing")?;

    for _ in 0..RELAPSES {
        return_table(&installation)?;
        installation.wait("shop to be healthy", || (health(&installation)? == "healthy").then_some(()))?;
        hide_table(&installation)?;
        installation.wait("shop to fail again", || (health(&installation)? != "healthy").then_some(()))?;
    }
    assert_eq!(installation.states(SHOP), ["firing"], "{}", installation.report());

    return_table(&installation)?;
    assert_one_incident_ends(&installation)
}

#[test]
fn change_of_leader_neither_loses_nor_reopens_an_incident() -> Outcome {
    let mut installation = Installation::start(3)?;
    installation.add_servers()?;
    deploy_shop(&mut installation)?;
    if installation.leader() != Some(Hosts::name(1)) {
        installation.confirm("cluster handover h1")?;
    }
    hide_table(&installation)?;
    installation.wait_message(SHOP, "firing")?;

    // A leader that dies before it has recorded a delivery leaves the message to be sent again.
    installation.wait_quiet_time()?;
    installation.kill_server(1);
    installation
        .wait("another leader", || installation.leader().filter(|leader| *leader != Hosts::name(1)))?;
    installation.start_server(1)?;
    installation.wait_three_servers()?;

    pause("the new leader to judge the incident", NEW_LEADER_WATCHED)?;
    assert_eq!(installation.states(SHOP), ["firing"], "{}", installation.report());

    return_table(&installation)?;
    assert_one_incident_ends(&installation)
}

fn deploy_shop(installation: &mut Installation) -> Outcome {
    let image = apps::build_image(&installation.hosts.dir().join("image"))?;
    installation.hosts.deploy(&apps::with_fast_deploy(&apps::manifest("shop", &image, "")))?;
    installation.wait_serving("shop")?;
    installation.add_visitor("shop")
}

fn hide_table(installation: &Installation) -> Outcome {
    run_sql(installation, "alter table visits rename to hidden")
}

fn return_table(installation: &Installation) -> Outcome {
    run_sql(installation, "alter table hidden rename to visits")
}

fn run_sql(installation: &Installation, statement: &str) -> Outcome {
    let script = format!("sqlite3 -cmd '.timeout 5000' /tmp/visits.db '{statement}'");
    installation.shell("shop", "web", &script)?.executed().map(drop)
}

fn health(installation: &Installation) -> Option<String> {
    let status = installation.run("status --app shop --json").ok()?.json().ok()?;
    status["verdict"]["health"].as_str().map(str::to_owned)
}

fn assert_one_incident_ends(installation: &Installation) -> Outcome {
    installation.wait_message(SHOP, "resolved")?;
    installation.wait_quiet_time()?;
    assert_eq!(installation.states(SHOP), ["firing", "resolved"], "{}", installation.report());

    let mut incidents = installation.incidents()?;
    incidents.retain(|incident| incident["subject"].to_string().contains("shop"));
    let [incident] = incidents.as_slice() else { panic!("not one incident: {incidents:#?}") };
    assert!(incident["ended"].is_u64(), "{incident}");
    assert!(incident["failed_requests"].as_u64().is_some_and(|count| count > 0), "{incident}");
    Ok(())
}
