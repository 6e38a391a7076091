//! Runbooks about backups, restores, and nodes with plans from before a restore.

use crate::runbooks::{hosts::Site, page::Page};
use crate::support::{eventually, wait_until};
use holdfast_testkit::{Role, cluster::TIMEOUT, wait_for};
use serde_json::Value;
use std::fs;

pub fn status(site: &Site) -> Option<Value> {
    site.cli(&["cluster", "status", "--json"]).json().ok()
}

/// Waits until agent and edge await adoption, and the agent has reported its instances.
fn wait_until_apart(site: &Site) {
    wait_for("two nodes to await adoption", TIMEOUT, || {
        let rows = status(site)?["apart"].as_array()?.clone();
        let has_reported =
            |row: &Value| row["role"] == "edge" || !row["keeps"].as_array().is_none_or(Vec::is_empty);
        (rows.len() == 2 && rows.iter().all(has_reported)).then_some(())
    })
    .unwrap_or_else(|error| panic!("{error}: {:?}", status(site)));
}

/// Waits until agent and edge await adoption, and the agent has reported an instance that this log does not want.
pub fn wait_until_adoption_would_stop(site: &Site) {
    eventually("the list of instances to stop", || {
        let rows = status(site)?["apart"].as_array()?.clone();
        let stops = |row: &Value| row["stops"].as_array().is_some_and(|stops| !stops.is_empty());
        (rows.len() == 2 && rows.iter().any(stops)).then_some(())
    });
}

pub fn wait_until_adopted(site: &Site) {
    eventually("the nodes to be adopted", || {
        let apart = status(site)?["apart"].as_array().map_or(0, Vec::len);
        (apart == 0).then_some(())
    });
}

#[test]
fn runbooks_backups_and_restores() {
    let mut site = Site::new();
    let mut page = Page::read("restore");
    let mut failing = Page::read("backup-failing");
    let store = site.platform.dir().join("backups");
    fs::create_dir(&store).expect("made");
    let store = store.display().to_string();
    let data = site.data(Role::Server);
    let words = [("PLACE", store.as_str()), ("DATA", &data), ("KEY", "backup.key"), ("OTHER", "elsewhere")];
    page.run("prepare", &site, &words);
    let flags = ["--backup-to", &store, "--backup-key-file", "backup.key", "--backup-archive", "1s"];
    site.platform.serve_with(&flags);
    site.serve();
    eventually("the first backup", || status(&site)?["backup"]["last"]["event"].as_u64());
    page.run("by-hand", &site, &words);
    the_store_goes_away(&site, &mut failing, &words);
    another_cluster_takes_the_store(&site, &mut failing, &words);

    // Version 2 plays the mistake. Record the event and the time before it.
    let before = status(&site).and_then(|status| status["head"].as_u64()).expect("an event").to_string();
    let time = humantime::format_rfc3339_seconds(std::time::SystemTime::now()).to_string();
    std::thread::sleep(std::time::Duration::from_millis(1100));
    site.deploy("v2");
    eventually("all events to be archived", || {
        (status(&site)?["backup"]["archive"]["behind_events"] == 0).then_some(())
    });

    page.run("there", &site, &words);
    site.platform.kill_hard(Role::Server);
    page.run("keep", &site, &words);
    let mut walk = |site: &Site, step: &str, new: &str| {
        let more = [("NEW", new), ("MASTER", "lost/master.key"), ("EVENT", &before), ("TIME", &time)];
        page.output(step, site, &[&words[..], &more[..]].concat())
    };
    walk(&site, "time", "by-time");
    walk(&site, "before", "by-event");
    // A full restore replaces the lost data directory.
    fs::rename(&data, site.platform.dir().join("lost")).expect("the disk is lost");
    walk(&site, "restore", &data);
    walk(&site, "key", &data);
    walk(&site, "start", &data);
    site.platform.serve_with(&[]);
    site.platform.start_server().expect("the restored server");
    wait_until_apart(&site);
    assert!(walk(&site, "explain", &data).contains("adopt"));
    walk(&site, "adopt", &data);
    wait_until_adopted(&site);
    site.wait_for_version("v2");
    another_log(&mut site, &data);
    site.wait_for_version("v1");
    site.platform.stop().expect("a clean shutdown");
}

fn the_store_goes_away(site: &Site, page: &mut Page, words: &[(&str, &str)]) {
    let store = site.platform.dir().join("backups");
    let away = site.platform.dir().join("away");
    fs::rename(&store, &away).expect("not mounted");
    wait_until("the failure to be reported", || page.output("look", site, words).contains("No such file"));
    fs::rename(&away, &store).expect("mounted again");
    page.run("make", site, words);
    page.run("verify", site, words);
    fs::create_dir(site.platform.dir().join("elsewhere")).expect("made");
    page.run("aside", site, words);
    eventually("all to work again", || {
        page.run("over", site, words);
        let failures = status(site)?["backup"]["failures"].as_array().cloned().unwrap_or_default();
        failures.iter().all(|failure| failure["goes_on"] == false).then_some(())
    });
}

/// Another cluster overwrites the owner marker, as old releases did that relied on conditional writes.
fn another_cluster_takes_the_store(site: &Site, page: &mut Page, words: &[(&str, &str)]) {
    let mark = site.platform.dir().join("backups/cluster");
    let own = fs::read_to_string(&mark).expect("marked");
    fs::write(&mark, "holdfast log backup\nversion 1\ncluster another\n").expect("written");
    let failing = |site: &Site| {
        let failures = status(site)?["backup"]["failures"].as_array()?.clone();
        failures.into_iter().find(|failure| failure["goes_on"] == true)
    };
    eventually("the takeover to be reported", || {
        failing(site)?["why"].as_str()?.contains("another cluster has taken").then_some(())
    });
    assert!(page.output("shared", site, words).contains("now it belongs to cluster another"));
    page.run("repair", site, words);
    assert_eq!(fs::read_to_string(&mark).expect("marked"), own);
    wait_until("backups to resume", || failing(site).is_none());
}

/// Restarts the server from before the mistake, so its nodes need adoption again.
fn another_log(site: &mut Site, data: &str) {
    let mut page = Page::read("nodes-apart");
    site.platform.kill_hard(Role::Server);
    fs::rename(data, site.platform.dir().join("lost-too")).expect("taken away");
    fs::rename(site.platform.dir().join("by-event"), data).expect("the one before the mistake");
    site.platform.start_server().expect("the restored server");
    wait_until_adoption_would_stop(site);
    assert!(page.output("look", site, &[]).contains("APART"));
    page.run("explain", site, &[]);
    page.run("adopt", site, &[]);
    wait_until_adopted(site);
    page.run("over", site, &[]);
}
