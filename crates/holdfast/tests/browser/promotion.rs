//! Guarded acts in a cluster of three real servers that wait for an operator: explained, confirmed,
//! gone stale, and abandoned at each step.

use crate::browser::{
    driver::{Browser, Launcher, TIMEOUT},
    navigation::{accessible, picture},
};
use holdfast_testkit::cluster::{Cluster, NAMES};
use holdfast_testkit::wait_for;
use std::{net::TcpStream, sync::Arc, time::Duration};

const URL: &str = "http://127.0.0.1:7070";

/// A browser on the machine of a member.
fn beside(cluster: &Cluster, at: usize) -> Launcher {
    let (host, other) = (cluster.host(at).clone(), cluster.host(at).clone());
    Launcher {
        configure: Box::new(move |command| host.run_here(command)),
        connect: Arc::new(move |port| other.inside(|| TcpStream::connect(("127.0.0.1", port)))),
    }
}

fn epoch(cluster: &Cluster, at: usize) -> u64 {
    cluster.status(at).expect("a status")["epoch"].as_u64().expect("a number")
}

/// Has an act explained: the page that could be confirmed.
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
    let before = epoch(&cluster, 1);
    let browser = Browser::start(&beside(&cluster, 1));
    browser.log_in(URL, cluster.token());
    explain(&browser, "promote", NAMES[1], "the primary is gone");
    browser.wait_text("Invariant violation");
    accessible(&browser, "a denial");
    cluster.kill(0);
    browser.go(&format!("{URL}/cluster"));
    wait_for("the loss of the primary to be on the page", TIMEOUT, || {
        browser.page_text().contains("none: writes are refused").then_some(())
    })
    .unwrap_or_else(|error| panic!("{error}: {}", browser.page_text()));
    accessible(&browser, "a cluster without a leader");
    abandoned(&cluster, browser, before);
    let browser = Browser::start(&beside(&cluster, 1));
    browser.log_in(URL, cluster.token());
    explained(&browser);
    accessible(&browser, "an explanation");
    browser.screenshot(&picture("promotion-light.png"));
    let promotion = browser.open_window();
    explain(&browser, "fence", NAMES[1], "to be sure");
    browser.wait_text("Nothing has been done yet.");
    browser.wait_text("holdfast cluster fence two --reason 'to be sure'");
    let fence = browser.window(&promotion);
    browser.send("promote");
    browser.wait_text("Promote a member: executed");
    browser.wait_text("epoch");
    browser.wait_text("This is not recorded as a request.");
    assert_eq!(epoch(&cluster, 1), before + 1);
    browser.window(&fence);
    browser.send("fence");
    browser.wait_text("The preview is out of date");
    browser.wait_text(&format!("epoch was {before} and is {}", before + 1));
    browser.wait_text("not executed");
    accessible(&browser, "an act that went stale");
    wait_for("the new authority on the page", TIMEOUT, || {
        browser.go(&format!("{URL}/cluster"));
        browser.page_text().contains("Leader\ntwo").then_some(())
    })
    .unwrap_or_else(|error| panic!("{error}: {}", browser.page_text()));
    assert!(!cluster.status(1).expect("a status").to_string().contains("\"fenced\":true"));
    for scheme in ["light", "dark"] {
        browser.set_color_scheme(scheme);
        browser.go(&format!("{URL}/cluster"));
        accessible(&browser, &format!("the cluster ({scheme})"));
        browser.screenshot(&picture(&format!("cluster-{scheme}.png")));
    }
}

/// Asks until the promotion is not denied any more: the primary was heard a moment ago.
fn explained(browser: &Browser) {
    wait_for("a promotion that is not denied", TIMEOUT, || {
        explain(browser, "promote", NAMES[1], "the primary is gone");
        browser.page_text().contains("Nothing has been done yet.").then_some(())
    })
    .unwrap_or_else(|error| panic!("{error}: {}", browser.page_text()));
}

/// The browser is closed with the form filled in, and with the explanation on the page: nothing happens.
fn abandoned(cluster: &Cluster, browser: Browser, before: u64) {
    browser.go(&format!("{URL}/cluster"));
    browser.unfold("promote");
    browser.type_in("#promote-reason", "never sent");
    drop(browser);
    assert_eq!(epoch(cluster, 1), before);
    let browser = Browser::start(&beside(cluster, 1));
    browser.log_in(URL, cluster.token());
    explained(&browser);
    drop(browser);
    // Longer than an election would take.
    let since = std::time::Instant::now();
    while since.elapsed() < Duration::from_secs(2) {
        assert_eq!(cluster.leader_of(&[1, 2]), None, "nobody confirmed it");
    }
    assert_eq!(epoch(cluster, 1), before);
}
