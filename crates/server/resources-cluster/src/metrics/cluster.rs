//! Authority, members and disk: the metrics behind `holdfast cluster status`.

use super::{Page, or_infinity};
use holdfast_server_cluster::{Cluster, log_sizes::PARTS, peer::MEMBER_LIST_TTL};
use holdfast_server_http::ApiState;
use holdfast_types::{MemberRole, NodeId};
use std::{sync::atomic::Ordering::Relaxed, time::Duration};

/// Writes the metrics of leadership: this member's role, the epoch, and whether there is a quorum for writes.
pub(crate) fn authority(http: &ApiState, page: &mut Page) {
    let head = http.core.head();
    let leads = http.core.leads();
    let status = http.cluster.as_ref().map(|cluster| cluster.log().status());

    // A server without a cluster is its own leader.
    let own_role = match &status {
        Some(status) => status.state,
        None => MemberRole::Leader,
    };
    let roles = MemberRole::ALL.map(|role| (role.as_str(), u8::from(role == own_role)));
    page.by("role", "gauge", "1 for the current role of this member.", "role", roles);
    page.gauge("leads", "1 if this member is the leader.", u8::from(leads));

    let term = match &status {
        Some(status) => status.term,
        None => head.term,
    };
    page.gauge("log_epoch", "The current epoch.", head.epoch);
    page.gauge("log_term", "The latest election term known to this member.", term);
    let help = "Epochs opened in this log, one per leader change.";
    page.counter("leader_changes_total", help, head.epoch);
    let begun = http.core.metrics().leads_begun.load(Relaxed);
    page.counter("leads_begun_total", "Times this process became the leader.", begun);

    // There is a quorum if this member was recently in contact with a majority, or if its data is recent. Both tests
    // are needed, because while the leader's disk hangs, the data gets old although a majority still answers.
    let contact_age = status.as_ref().and_then(|status| status.last_contact);
    let has_recent_contact = contact_age.is_some_and(|age| age < Duration::from(MEMBER_LIST_TTL));
    let has_quorum = match &http.cluster {
        Some(cluster) => has_recent_contact || has_recent_data(http, cluster),
        None => true,
    };
    page.gauge("quorum", "1 if a leader with a quorum was recently in contact.", u8::from(has_quorum));

    let mut is_cluster_ready = true;
    let mut leader_hangs = false;
    if let Some(cluster) = &http.cluster {
        is_cluster_ready = cluster.why_not_ready(leads).is_none();
        leader_hangs = cluster.hanging_leader().is_some();
    }
    let is_writer_ready = is_cluster_ready && http.core.is_open() && !http.core.is_full();
    let writable = is_writer_ready && !leader_hangs;
    let help = "1 if this member expects writes through it to succeed.";
    page.gauge("writable", help, u8::from(writable));
}

fn has_recent_data(http: &ApiState, cluster: &Cluster) -> bool {
    cluster.age(&http.core).is_some_and(|age| age < Duration::from(MEMBER_LIST_TTL))
}

/// Writes the metrics of the cluster's members: their number, and the lag, last contact and clock of each.
pub(crate) fn members(http: &ApiState, page: &mut Page) {
    let Some(cluster) = &http.cluster else { return };
    let status = cluster.log().status();

    page.gauge("members", "Members of the cluster.", status.members.len());
    page.gauge("voters", "Voting members.", status.voters.len());
    let help = "1 if this member is fenced until it learns a higher epoch.";
    page.gauge("fenced", help, u8::from(status.fenced.is_some()));
    page.gauge("aside_files", "Files of uncommitted entries kept on this member.", status.aside.len());
    let help = "1 if damaged files of the log are kept here.";
    page.gauge("log_damaged", help, u8::from(cluster.damage_warning().is_some()));

    if let Some(database) = cluster.database() {
        let help = "1 if this member can use the database of the log.";
        page.gauge("database_up", help, u8::from(database.error.is_none()));

        let is_unprotected = database.durability == holdfast_api::Durability::Unprotected;
        let help =
            "1 if a failover of the database may lose acknowledged writes, and no operator has declared why.";
        page.gauge("database_unprotected", help, u8::from(is_unprotected));
    }

    let read_age = cluster.age(&http.core).map(|age| age.as_secs_f64());
    let help = "Maximum staleness of reads on this member; +Inf if unknown.";
    page.gauge("read_age_seconds", help, or_infinity(read_age));

    let help = "Entries that a member has not stored yet, as seen by the leader.";
    page.head("member_behind_entries", "gauge", help);
    for (node, last_stored_index) in &status.matched {
        let Some(member) = status.members.get(node) else { continue };
        let behind = status.committed.get().saturating_sub(last_stored_index.get());
        member_line(page, "member_behind_entries", *node, &member.name, behind);
    }

    let contacts = cluster.contacts().all();
    let health = cluster.transport().health();
    let now = http.core.steady();
    page.head("member_contact_age_seconds", "gauge", "Seconds since the last contact with another member.");
    for (node, member) in &status.members {
        // Both a call from the member and its answer to one of our calls count as contact.
        let last_contact = contacts.get(node).map(|contact| contact.last_heard);
        let last_answer = health.get(node).and_then(|health| health.last_heard);
        if *node != status.own
            && let Some(last_heard) = Option::max(last_contact, last_answer)
        {
            let age = now.since(last_heard).as_ms() as f64 / 1000.0;
            member_line(page, "member_contact_age_seconds", *node, &member.name, age);
        }
    }

    let help = "Offset of a member's clock from the majority; negative if it is behind.";
    page.head("member_clock_offset_seconds", "gauge", help);
    for (node, ahead_ms) in http.core.clocks().all.members {
        let name = status.members.get(&node).map_or("", |member| member.name.as_str());
        member_line(page, "member_clock_offset_seconds", node, name, ahead_ms as f64 / 1000.0);
    }
}

fn member_line(page: &mut Page, metric: &str, node: NodeId, name: &str, value: impl std::fmt::Display) {
    page.line(metric, &[("member", &node.to_string()), ("name", name)], value);
}

/// Writes the metrics of the disk that has the log: its space, whether it responds, and the newest snapshot.
pub(crate) fn disk(http: &ApiState, page: &mut Page) {
    let Some(cluster) = &http.cluster else { return };
    let dir = cluster.data_dir().join("log");

    // The time of a snapshot comes from its file, so its age must be measured with this machine's own clock.
    let now = http.core.clocks().all.own;
    let report = cluster.report();

    if let Some(free) = report.disk_free {
        page.gauge("disk_free_bytes", "Free space of the log's file system.", free);
    }
    if let Ok(size) = holdfast_os::RealDisk.usable_space(&dir) {
        page.gauge("disk_size_bytes", "Usable size of the log's file system.", size);
    }

    let help = "1 while writes are refused because the disk is full.";
    page.gauge("disk_short", help, u8::from(report.short_of_space));
    let silent_secs = cluster.disk_hangs().unwrap_or_default().as_secs_f64();
    page.gauge(
        "disk_silent_seconds",
        "How long the log's disk has been unresponsive; 0 if it responds.",
        silent_secs,
    );

    if let Some((event, made_at)) = report.snapshot {
        let age = now.since(made_at).as_ms() as f64 / 1000.0;
        page.gauge("snapshot_event", "The event that the newest snapshot reflects.", event);
        page.gauge("snapshot_age_seconds", "Age of the newest snapshot.", age);
    }

    // The sizes come in the same order as the names in `PARTS`.
    let part_sizes = http.log_sizes.of(&dir);
    let parts = PARTS.iter().copied().zip(part_sizes);
    page.by("log_bytes", "gauge", "Size of the log on disk in bytes.", "part", parts);
}
