//! The servers of the cluster: leader, lag and backups.

use crate::{
    actions::Action,
    components::{Tone, badge, card, head, or_dash, size, span, table, time},
    form_fields::{Field, Kind, REASON},
    forms::Forms,
    layout::Refresh,
    page_context::PageContext,
};
use axum::response::Response;
use holdfast_api::{
    BackupRow, BackupStatus, ClusterStatus, Failover, MemberRow, routes,
    upgrades::{HostVersion, UpgradeState, UpgradeStatus},
};
use holdfast_types::{NodeId, Timestamp, upgrade::ProgramVersion};
use maud::{Html, html};
use std::time::Duration;

/// Only a leader knows the versions, and the rest of the page matters most when there is none.
const VERSIONS_TIMEOUT: Duration = Duration::from_secs(2);
const MEMBER: Field = Field::new("node", "Server", Kind::Choice(&[]));

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("backup", "Create a backup", &routes::CLUSTER_BACKUP)
        .command("cluster backup")
        .note("The leader sends it to its backup storage. This page shows when it is complete."),
    Action::new("member-token", "Add a server", &routes::CLUSTER_JOIN_TOKENS)
        .command("cluster join-token --expires-in {expires_in}")
        .note("Creates a token with which one server can join the cluster. It is shown only once.")
        .fields(&[Field::new("expires_in", "Expires after", Kind::Text).initial("1h")]),
    Action::new("promote", "Promote a server", &routes::CLUSTER_PROMOTE)
        .command("cluster promote {node} --reason {reason}")
        .note("Makes it the leader, if the previous leader is lost.")
        .fields(&[MEMBER, REASON]),
    Action::new("handover", "Transfer leadership", &routes::CLUSTER_HANDOVER)
        .command("cluster handover {node} --reason {reason}")
        .note("Moves it from the running leader to another server.")
        .fields(&[MEMBER, REASON]),
    Action::new("fence", "Fence a server", &routes::CLUSTER_FENCE)
        .command("cluster fence {node} --reason {reason}")
        .note("It accepts no writes until it learns of a newer epoch.")
        .fields(&[MEMBER, REASON]),
    Action::new("remove", "Remove a server", &routes::CLUSTER_REMOVE)
        .command("cluster remove {node} --reason {reason}")
        .note("It cannot come back: the machine has to join as a new server.")
        .fields(&[MEMBER, REASON])
        .confirm("{node}"),
    Action::new("restore-tail", "Restore the end of the log", &routes::CLUSTER_RESTORE_TAIL)
        .command("cluster restore-tail {node} --reason {reason}")
        .note("Gives a PostgreSQL database that went back the entries of this server's copy.")
        .fields(&[MEMBER, REASON]),
    Action::new("adopt", "Adopt hosts of another cluster", &routes::CLUSTER_ADOPT)
        .command("cluster adopt --reason {reason}")
        .note("Takes over hosts that have plans of another log, after a restore or a recovery.")
        .fields(&[REASON]),
    Action::new("snapshot", "Create a snapshot", &routes::CLUSTER_SNAPSHOT)
        .command("cluster snapshot")
        .note("Saves the state on the disk of this server."),
];

/// `GET /cluster`
pub(crate) async fn show(page: PageContext) -> Response {
    let (status, upgrade) = tokio::join!(page.get(&routes::CLUSTER, &[], ""), read_versions(&page));
    let content = status.map(|status| {
        let members = status.members.iter().map(|member| (&member.name, &member.name));
        let forms = Forms::default().choices("node", members);
        html! {
            (head("Servers", &forms.collapsed(&page, &ACTIONS[..2])))
            (render(&status, page.now))
            div #versions data-renewed { @if let Some(upgrade) = &upgrade { (versions(upgrade)) } }
            (forms.show(&page, &ACTIONS[2..]))
        }
    });
    page.render("Servers", Refresh::OnEventsAndTimer, content)
}

/// Reads the versions of all hosts; none if the user may not, or if the leader does not answer in time.
async fn read_versions(page: &PageContext) -> Option<UpgradeStatus> {
    if !page.may(&routes::UPGRADE) {
        return None;
    }
    let result = tokio::time::timeout(VERSIONS_TIMEOUT, page.get(&routes::UPGRADE, &[], "")).await.ok()?;
    result.ok()
}

/// The servers in one line, for the map of hosts.
pub(super) fn servers(status: &ClusterStatus) -> Html {
    html! {
        div .card.servers #servers {
            h2 { a href="/cluster" { "Servers" } " " span .quiet { "control plane" } }
            @if status.leader.is_none() { p { (badge(Tone::Bad, "no leader")) " Writes are refused." } }
            @for row in &status.members {
                p {
                    strong { @if status.members.len() == 1 { "One server" } @else { (row.name) } } " " (role(row))
                    @if let (Some(lag), false) = (row.lag_events, row.leads) {
                        span .quiet { @if lag == 0 { " up to date" } @else { " " (lag) " events behind" } }
                    }
                    @for problem in problems(row) { " · " (problem) }
                }
            }
        }
    }
}

fn role(row: &MemberRow) -> Html {
    let (tone, word) = match (row.leads, row.votes) {
        (true, _) => (Tone::Ok, "leader"),
        (false, true) => (Tone::Idle, "follower"),
        (false, false) => (Tone::Idle, "learner"),
    };
    let is_unhealthy = row.trouble.is_some() || row.fenced || row.short_of_space;
    html! { (badge(tone, word)) @if is_unhealthy { " " (badge(Tone::Bad, "unhealthy")) } }
}

fn render(status: &ClusterStatus, now: Timestamp) -> Html {
    let backups = match &status.backup {
        Some(backup_status) => backups(backup_status, now),
        None => html! {
            p .none { "None, and none are scheduled. Turn them on with " code { "holdfast backups enable URL" } "." }
        },
    };

    html! {
        (members(&status.members))
        div #apart data-renewed {
            @if !status.apart.is_empty() {
                (table("", "Hosts with a plan of another log", "", &status.apart, &[
                    ("Host", &|node| html! { (node.name) }),
                    ("Reason", &|node| html! { (node.why) }),
                    ("Adopting stops", &|node| html! { (node.stops.len()) }),
                    ("Starts", &|node| html! { (node.starts.len()) }),
                    ("Keeps", &|node| html! { (node.keeps.len()) }),
                ]))
            }
        }
        div .columns {
            (card("authority", "Status", &facts(status, now)))
            (card("backups", "Backups", &backups))
        }
    }
}

/// Renders the details of the cluster: its leader, its quorum and the position of its log.
fn facts(status: &ClusterStatus, now: Timestamp) -> Html {
    let leader = match status.leader {
        Some(node) => member_name(status, node),
        None => "none: writes are refused".to_owned(),
    };
    let quorum = if status.quorum { badge(Tone::Ok, "yes") } else { badge(Tone::Bad, "no") };
    let failover = if status.members.len() == 1 {
        "none: there is only one server"
    } else {
        match status.failover {
            Failover::Automatic => "automatic: servers elect a new leader",
            Failover::Operator => "manual: an operator promotes a new leader",
        }
    };

    html! {
        dl {
            @if let Some(database) = &status.database {
                @let condition = database.error.as_deref().unwrap_or(database.durability.describe());
                dt { "Database" } dd { code { (database.url) } ": " (condition) }
            }
            dt { "Leader" } dd { (leader) }
            @if status.database.is_none() { dt { "Quorum" } dd { (quorum) } }

            dt { "Epoch" } dd { (status.epoch) ", term " (status.term) }
            dt { "Last event" } dd { (status.head) }
            dt { "Failover" } dd { (failover) }
            dt { "This server" } dd { (member_name(status, status.own)) }

            @if let Some(refused) = &status.refused {
                dt { "Last connection refused" }
                dd { (refused.from) ": " (refused.why) ", " (time(refused.at, now)) }
            }
        }
    }
}

fn member_name(status: &ClusterStatus, node: NodeId) -> String {
    match status.members.iter().find(|member| member.node == node) {
        Some(member) => member.name.to_string(),
        None => node.to_string(),
    }
}

fn members(rows: &[MemberRow]) -> Html {
    table(
        "members",
        "Servers",
        "none",
        rows,
        &[
            ("Server", &|row: &MemberRow| html! { span title=(row.node) { (row.name) } }),
            ("Role", &|row| html! { (role(row)) @for problem in problems(row) { div { (problem) } } }),
            ("Events behind", &|row| or_dash(row.lag_events)),
            ("Last contact", &|row| match row.heard_ms {
                Some(ms) => html! { (span(ms)) " ago" },
                None => html! { "never" },
            }),
            ("Disk free", &|row| or_dash(row.disk_free.map(size))),
            ("Snapshot", &|row| match (row.snapshot_event, row.snapshot_age_ms) {
                (Some(event), Some(age)) => html! { "event " (event) ", " (span(age)) " old" },
                _ => html! { "none" },
            }),
            ("Epoch", &|row| or_dash(row.epoch)),
            ("Last entry", &|row| or_dash(row.index)),
            ("Applied event", &|row| or_dash(row.applied_event)),
        ],
    )
}

fn versions(status: &UpgradeStatus) -> Html {
    html! {
        (table("", "Versions of Holdfast", "none", &status.hosts, &[
            ("Host", &|host| html! { (host.name) }),
            ("Version", &|host| version_cell(host, status.newest)),
        ]))
        @if let Some(upgrade) = &status.upgrade {
            @match &upgrade.state {
                UpgradeState::Running { waits_for } => p { "The upgrade to " (upgrade.to) " is waiting for " (waits_for) "." },
                UpgradeState::Stopped { why } => p { "The last upgrade, to " (upgrade.to) ", has stopped. " (why) },
                UpgradeState::Finished => {},
            }
        }
    }
}

fn version_cell(host: &HostVersion, newest: Option<ProgramVersion>) -> Html {
    let update = match (host.version, newest) {
        (Some(version), Some(newest)) if version < newest => Some(newest),
        _ => None,
    };

    html! {
        @match host.version { Some(version) => (version), None => "no answer" }
        @if host.is_installing {
            " " (badge(Tone::Idle, "installing"))
        } @else if let Some(update) = update {
            " " span .quiet { "(" (update) " is available)" }
        }
    }
}

fn problems(row: &MemberRow) -> Vec<String> {
    let mut problems = Vec::from_iter(row.trouble.clone());
    if row.standby {
        problems.push(MemberRow::STANDBY.to_owned());
    }
    if row.fenced {
        problems.push("fenced: accepts no writes until it learns of a newer epoch".to_owned());
    }
    if row.short_of_space {
        problems.push("disk almost full: refuses writes".to_owned());
    }
    for file in &row.aside {
        problems.push(format!("uncommitted entries moved to {file}"));
    }
    problems
}

fn backup_summary(backup: Option<&BackupRow>, now: Timestamp) -> Html {
    match backup {
        Some(row) => html! { (time(row.at, now)) ", event " (row.event) " " span .id { (row.id) } },
        None => html! { "none yet" },
    }
}

fn backups(status: &BackupStatus, now: Timestamp) -> Html {
    html! {
        dl {
            dt { "Storage" } dd { (status.place.as_deref().unwrap_or("none: no backups are scheduled")) }
            dt { "Last backup" } dd { (backup_summary(status.last.as_ref(), now)) }
            dt { "Last restore test" } dd { (backup_summary(status.drill.as_ref(), now)) }
            dt { "Archive" }
            dd { @match &status.archive {
                Some(archive) => {
                    "up to event " (archive.event) ", " (archive.behind_events) " behind, complete "
                    (span(archive.age_ms)) " ago"
                }
                None => "none yet",
            } }

            @if let Some(busy) = &status.busy { dt { "In progress" } dd { (busy) } }
            @for failure in &status.failures {
                dt { (badge(Tone::Bad, "failed")) " " (failure.step) }
                dd { (failure.why) ", " (time(failure.at, now)) @if failure.goes_on { ", still failing" } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::{assert_wording, element_text};
    use serde_json::json;

    #[test]
    fn versions_show_hosts_and_running_upgrade() {
        let host = |name, version: Option<&str>, is_installing| json!({ "name": name, "version": version, "leads": false, "is_installing": is_installing });
        let status = json!({
            "hosts": [host("a", Some("1.1.0"), false), host("b", None, true), host("c", Some("1.0.0"), false)],
            "newest": "1.1.0",
            "upgrade": { "to": "1.1.0", "release_url": "", "upgraded": ["a"], "state": { "kind": "running", "waits_for": "b" } }
        });
        let page = versions(&serde_json::from_value(status).expect("a status")).into_string();
        assert_wording!("versions of hosts", element_text(&page, &["<tbody"]));
        assert_wording!("running upgrade", element_text(&page, &["</table>", "<p>"]));
    }

    #[test]
    fn unreachable_member_shows_error() {
        let status: ClusterStatus = serde_json::from_value(json!({
            "cluster": "c", "own": holdfast_types::NodeId::from_u128(1), "failover": "operator", "leader": null, "epoch": 3,
            "term": 5, "quorum": false, "head": 9, "members": [
                { "node": holdfast_types::NodeId::from_u128(1), "name": "one", "peer": "p", "api": "", "votes": true, "leads": false,
                  "heard_ms": 0, "lag_events": 0, "fenced": true },
                { "node": holdfast_types::NodeId::from_u128(2), "name": "two", "peer": "p", "api": "", "votes": true, "leads": false,
                  "heard_ms": 130_000, "trouble": "cannot be reached: <b>" }]
        }))
        .expect("a status");
        let line = servers(&status).into_string();
        assert!(line.contains(">no leader<") && line.matches(">unhealthy<").count() == 2, "{line}");
        let text = render(&status, Timestamp::from_ms(1)).into_string();
        for part in
            ["<dt>Quorum</dt><dd><span class=\"badge bad\">no<", "cannot be reached: &lt;b&gt;", "2 min"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert_wording!("no leader", element_text(&text, &["<dt>Leader", "<dd>"]));
        assert_wording!("manual failover", element_text(&text, &["<dt>Failover", "<dd>"]));
        let fenced = problems(&status.members[0]).join("\n");
        assert_wording!("fenced server", fenced);
        assert!(text.contains(&fenced), "{text}");
        assert!(text.contains("holdfast backups enable URL"), "{text}");
    }
}
