//! A long run: what happens every day gives no message, and fails no deploy.

use super::{apps, installation::Installation};
use holdfast_testkit::{Outcome, pause};
use std::time::{Duration, Instant};

/// The length of the run unless `HOLDFAST_LIFE_SECONDS` gives one. It has room for a restart of each server.
const LIFE_SECONDS_DEFAULT: u64 = 420;
/// How long an app is left stopped. A fault of that length would open an incident.
const STOP_TIME: Duration = Duration::from_secs(30);
/// `/bug` always answers 500, and the other pages do not exist.
const SCANNED_URLS: &str = "http://shop.localhost/{bug,wp-login.php,.env}?[1-200]";
const SHOP_VISITORS: usize = 4;

/// The manifest of `shop`, whose releases overlap. One request in a hundred fails in each release.
fn shop(image: &str, release: usize) -> String {
    apps::manifest(
        "shop",
        image,
        &format!("replicas = 2\nenv = {{ ERROR_SHARE = '0.01', RELEASE = '{release}' }}"),
    )
}

/// The manifest of `notes`, whose volume makes each deploy a short outage.
fn notes(image: &str, release: usize) -> String {
    apps::manifest("notes", image, &format!("env.RELEASE = '{release}'{}", apps::VOLUME))
}

#[test]
#[ignore = "a long run"]
fn ordinary_life_gives_no_message_and_fails_no_deploy() -> Outcome {
    let seconds = std::env::var("HOLDFAST_LIFE_SECONDS")
        .map_or(LIFE_SECONDS_DEFAULT, |text| text.parse().expect("a number"));
    let mut installation = Installation::start(3)?;
    installation.add_servers()?;

    let image = apps::build_image(&installation.hosts.dir().join("image"))?;
    installation.hosts.deploy(&shop(&image, 0))?;
    installation.hosts.deploy(&notes(&image, 0))?;
    installation.hosts.deploy(&format!("sleep_after = '10s'\n{}", apps::manifest("wiki", &image, "")))?;
    for _ in 0..SHOP_VISITORS {
        installation.add_visitor("shop")?;
    }
    installation.add_visitor("notes")?;

    let end = Instant::now() + Duration::from_secs(seconds);
    let mut rounds = 0;
    while Instant::now() < end {
        rounds += 1;
        live_one_round(&mut installation, &image, rounds)?;
        assert!(installation.messages().is_empty(), "round {rounds}: {}", installation.report());
    }

    installation.wait_quiet_time()?;
    assert!(installation.messages().is_empty(), "{}", installation.report());
    assert!(installation.incidents()?.is_empty(), "{}", installation.report());

    let served = installation.answers_to_visitors(200);
    let failed = installation.answers_to_visitors(500);
    println!("{rounds} rounds; visitors got 200 {served} times, and 500 {failed} times");
    assert!(served > 0, "the visitors have not reached the apps");
    Ok(())
}

/// Two deploys, a scan, a wake, a stop and a restart of one server.
fn live_one_round(installation: &mut Installation, image: &str, round: usize) -> Outcome {
    // The scanner sends more requests than all visitors, and meets both releases.
    let mut scanner = installation.start_client(SCANNED_URLS, "10/s")?;
    installation.hosts.deploy(&shop(image, round))?;
    installation.hosts.deploy(&notes(image, round))?;

    installation.wait("wiki to sleep", || {
        let status = installation.run("status --app wiki --json").ok()?.json().ok()?;
        (status["verdict"]["health"] == "asleep").then_some(())
    })?;
    installation.wait_serving("wiki")?;

    // The visitor of `notes` keeps asking, and gets errors from the edge.
    installation.run("stop --app notes")?;
    pause("notes to be stopped for a while", STOP_TIME)?;
    installation.run("start --app notes")?;

    installation.wait("the scan to end", || scanner.ended())?;
    installation.restart_server(round % 3)
}
