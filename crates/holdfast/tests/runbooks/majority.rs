//! The runbook for lost quorum, both temporary and permanent.

use crate::runbooks::{ALL, At, page::Page};
use crate::support::wait_until;
use holdfast_testkit::cluster::Cluster;
use holdfast_testkit::cluster::ledger::{Reported, write};

#[test]
fn runbook_lost_quorum() {
    let mut cluster = Cluster::of_three();
    let mut page = Page::read("majority-lost");
    let line = write(&cluster, 0);
    let Reported::Executed(event) = line.reported else { panic!("{line:?}") };
    cluster.caught_up(&ALL);
    let leader = cluster.wait_leader(&ALL);
    let left = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    cluster.kill(leader);
    cluster.kill(other);
    wait_until("the loss to be noticed", || {
        page.output("look", &At(&cluster, left), &[]).contains("no quorum")
    });
    let output = page.output("fence", &At(&cluster, left), &[]);
    assert!(output.contains("fence"), "{output}");
    // The other members return, and the fenced one becomes a follower.
    cluster.start(leader);
    cluster.start(other);
    let next = cluster.wait_leader(&[leader, other]);
    page.run("over", &At(&cluster, left), &[]);
    let line = write(&cluster, left);
    assert!(matches!(line.reported, Reported::Executed(_)), "{line:?}");

    // Permanent loss: one member is recovered as a new cluster.
    cluster.caught_up(&ALL);
    ALL.iter().for_each(|at| cluster.kill(*at));
    let data = cluster.data(next).display().to_string();
    let words = [("DATA", data.as_str())];
    let explained = page.output("explain", &At(&cluster, next), &words);
    assert!(explained.contains("acked_is_durable") && explained.contains("one_authority"), "{explained}");
    page.run("recover", &At(&cluster, next), &words);
    page.run("start", &At(&cluster, next), &words);
    cluster.start(next);
    assert_eq!(cluster.wait_leader(&[next]), next);
    wait_until("the lost members to be removed", || {
        let events = cluster.cli(next, &["events", "--json"]).stdout;
        events.matches("member.removed").count() >= 2
    });
    page.run("after", &At(&cluster, next), &words);
    assert!(cluster.head(next) >= Some(event), "nothing that was acknowledged is missing");
    let line = write(&cluster, next);
    assert!(matches!(line.reported, Reported::Executed(_)), "{line:?}");
}
