//! Guarded actions in a three-server cluster with manual failover: previewed, confirmed, stale, and abandoned
//! at each step.

use crate::browser::driver::{Browser, Launcher};
use holdfast_testkit::cluster::{Cluster, NAMES};
use std::time::Duration;

const URL: &str = "http://127.0.0.1:7070";

/// A browser on the machine of the second member, logged in as the owner.
fn log_in(cluster: &Cluster) -> Browser {
    let browser = Browser::start(&Launcher::on(cluster.host(1)));
    browser.log_in(URL, cluster.token());
    browser
}

/// The epoch according to the second member.
fn epoch(cluster: &Cluster) -> u64 {
    cluster.status(1).expect("a status")["epoch"].as_u64().expect("a number")
}

/// Submits the form of an action, which opens its preview.
fn explain(browser: &Browser, act: &str, member: &str, reason: &str) {
    browser.go(&format!("{URL}/cluster"));
    browser.unfold(act);
    browser.choose(&format!("#{act}-node"), member);
    browser.type_in(&format!("#{act}-reason"), reason);
    browser.send(act);
}

#[test]
fn promotion_explain_cancel_confirm_and_stale_rejection() {
    let mut cluster = Cluster::with_manual_failover();
    let before = epoch(&cluster);
    let browser = log_in(&cluster);
    explain(&browser, "promote", NAMES[1], "the primary is gone");
    browser.wait_text("Invariant violation");
    browser.assert_accessible("a denial");
    cluster.kill(0);
    browser.go(&format!("{URL}/cluster"));
    browser.wait_text("none: writes are refused");
    browser.assert_accessible("a cluster without a leader");
    abandon(&cluster, browser, before);
    let browser = log_in(&cluster);
    explain_promotion(&browser);
    browser.assert_accessible("an explanation");
    browser.screenshot("promotion-light.png");
    let promotion = browser.open_window();
    explain(&browser, "fence", NAMES[1], "to be sure");
    browser.wait_text("Nothing has been done yet.");
    browser.wait_text("holdfast cluster fence two --reason 'to be sure'");
    let fence = browser.window(&promotion);
    browser.send("promote");
    browser.wait_text("Promote a server: executed");
    browser.wait_text("epoch");
    browser.wait_text("This is not recorded as a request.");
    assert_eq!(epoch(&cluster), before + 1);
    browser.window(&fence);
    browser.send("fence");
    browser.wait_text("The preview is out of date");
    browser.wait_text(&format!("epoch was {before} and is {}", before + 1));
    browser.wait_text("not executed");
    browser.assert_accessible("a stale preview");
    browser.wait_until("the new leader on the page", || {
        browser.go(&format!("{URL}/cluster"));
        browser.page_text().contains("Leader\ntwo")
    });
    assert!(!cluster.status(1).expect("a status").to_string().contains("\"fenced\":true"));
    for scheme in ["light", "dark"] {
        browser.set_color_scheme(scheme);
        browser.go(&format!("{URL}/cluster"));
        browser.assert_accessible(&format!("the cluster ({scheme})"));
        browser.screenshot(&format!("cluster-{scheme}.png"));
    }
}

/// Retries the preview until it succeeds: promotion is denied shortly after the leader's last contact.
fn explain_promotion(browser: &Browser) {
    browser.wait_until("a promotion that is not denied", || {
        explain(browser, "promote", NAMES[1], "the primary is gone");
        browser.page_text().contains("Nothing has been done yet.")
    });
}

/// Closes the browser at the filled-in form, then at the preview. Neither changes anything.
fn abandon(cluster: &Cluster, browser: Browser, before: u64) {
    browser.go(&format!("{URL}/cluster"));
    browser.unfold("promote");
    browser.type_in("#promote-reason", "never sent");
    drop(browser);
    assert_eq!(epoch(cluster), before);
    let browser = log_in(cluster);
    explain_promotion(&browser);
    drop(browser);
    // Longer than an election would take.
    let since = std::time::Instant::now();
    while since.elapsed() < Duration::from_secs(2) {
        assert_eq!(cluster.leader_of(&[1, 2]), None, "it was not confirmed");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(epoch(cluster), before);
}
