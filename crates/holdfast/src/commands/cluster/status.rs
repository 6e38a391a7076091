//! `holdfast cluster status`: all servers, as one of them sees them.

use super::server_backups::{self, ago};
use crate::{
    context::Context,
    failure::Failure,
    output::{self, or_dash},
};
use holdfast_api::{ApartRow, ClusterStatus, Failover, MemberRow, routes};
use holdfast_types::{InstanceId, plan::NodeRole};

/// Prints the status of the cluster.
pub async fn run(context: &Context) -> Result<(), Failure> {
    let status = context.read(routes::CLUSTER, &[]).await?;
    context.form.print(&status, || {
        output::raw(text(&status).as_bytes());
        notes(&status).iter().for_each(|line| output::note(line));
    });
    Ok(())
}

fn name_of(status: &ClusterStatus, node: holdfast_types::NodeId) -> String {
    match status.members.iter().find(|row| row.node == node) {
        Some(member) => member.name.to_string(),
        None => node.to_string(),
    }
}

/// Formats the status of the cluster: its leader, a table of its members, and its backups.
fn text(status: &ClusterStatus) -> String {
    let failover = match status.failover {
        Failover::Automatic => "automatic",
        Failover::Operator => "operator",
    };
    let leader = match status.leader {
        Some(node) => name_of(status, node),
        None => "no server".to_owned(),
    };
    // If the log is on PostgreSQL, `quorum` says whether the database can be used.
    let has_database = status.database.is_some();
    let availability = match (has_database, status.quorum) {
        (false, true) => "quorum",
        (false, false) => "no quorum",
        (true, true) => "log on PostgreSQL",
        (true, false) => "the database cannot be used",
    };
    let mut text = format!(
        "cluster {}, as {} sees it: {leader} leads, {availability}\nepoch {}, term {}, event {}, failover {failover}\n",
        status.cluster,
        name_of(status, status.own),
        status.epoch,
        status.term,
        status.head
    );

    let rows: Vec<Vec<String>> = status.members.iter().map(|row| cells(status, row)).collect();
    let headings =
        ["MEMBER", "ROLE", "EPOCH", "EVENT", "BEHIND", "HEARD", "FREE", "SNAPSHOT", "PEER", "STATE"];
    text.push_str(&output::columns(&headings, &rows));

    if let Some(database) = &status.database {
        text.push_str(&format!("database: {}; {}\n", database.url, database.durability.describe()));
    }
    if let Some(fingerprint) = &status.fingerprint {
        text.push_str(&format!("TLS fingerprint: {fingerprint}\n"));
    }
    if let Some(backup) = &status.backup {
        text.push_str(&server_backups::lines(backup));
    }

    // List the nodes that run a plan from another log, and get no new plans until they are adopted.
    if !status.apart.is_empty() {
        let rows: Vec<Vec<String>> = status.apart.iter().map(apart_cells).collect();
        let headings = ["APART", "ROLE", "HOLDS", "HERE", "STOPS", "STARTS", "KEEPS"];
        text.push_str(&output::columns(&headings, &rows));
    }
    text
}

/// A node that holds a plan of another log.
fn apart_cells(row: &ApartRow) -> Vec<String> {
    let role = match row.role {
        NodeRole::Agent => "agent",
        NodeRole::Edge => "edge",
    };
    vec![
        row.name.to_string(),
        role.to_owned(),
        row.holds.to_string(),
        row.here.to_string(),
        instance_count(row.role, &row.stops),
        instance_count(row.role, &row.starts),
        instance_count(row.role, &row.keeps),
    ]
}

fn instance_count(role: NodeRole, instances: &[InstanceId]) -> String {
    match role {
        NodeRole::Agent => instances.len().to_string(),
        NodeRole::Edge => "-".to_owned(),
    }
}

/// Formats a member as a row of the table of members.
fn cells(status: &ClusterStatus, row: &MemberRow) -> Vec<String> {
    let role = if row.leads {
        "leader"
    } else if row.votes {
        "voter"
    } else {
        "learner"
    };
    let last_contact = if row.node == status.own {
        "here".to_owned()
    } else if let Some(age_ms) = row.heard_ms {
        ago(age_ms)
    } else {
        "never".to_owned()
    };
    let snapshot = match (row.snapshot_event, row.snapshot_age_ms) {
        (Some(event), Some(age)) => format!("{event}, {}", ago(age)),
        (event, _) => or_dash(event),
    };

    vec![
        row.name.to_string(),
        role.to_owned(),
        or_dash(row.epoch),
        or_dash(row.applied_event),
        or_dash(row.lag_events),
        last_contact,
        or_dash(row.disk_free),
        snapshot,
        row.peer.clone(),
        member_state(row),
    ]
}

/// What is unusual about a member, or a dash.
fn member_state(row: &MemberRow) -> String {
    let mut remarks = Vec::new();
    if row.fenced {
        remarks.push("fenced".to_owned());
    }
    if row.short_of_space {
        remarks.push("short of space".to_owned());
    }
    if !row.aside.is_empty() {
        remarks.push(format!("{} aside", row.aside.len()));
    }
    if let Some(trouble) = &row.trouble {
        remarks.push(trouble.clone());
    }
    if row.standby {
        remarks.push(MemberRow::STANDBY.to_owned());
    }
    if remarks.is_empty() { "-".to_owned() } else { remarks.join("; ") }
}

/// Lists the warnings that are printed below the status.
fn notes(status: &ClusterStatus) -> Vec<String> {
    let mut notes = Vec::new();
    if status.leader.is_none() || !status.quorum {
        let code = if status.quorum { "unavailable" } else { "no_quorum" };
        notes.push(format!("note: writes are refused here; see `holdfast help {code}`"));
    }

    let has_nodes_of_other_log = !status.apart.is_empty();
    if has_nodes_of_other_log {
        let command = "holdfast cluster adopt --reason \"…\" --explain";
        notes.push(format!(
            "note: nodes with plans of another log get no new plans; to see what adopting them would change: {command}"
        ));
    }

    // A member that had to truncate its log keeps the removed entries in files.
    for row in &status.members {
        let set_aside_files = &row.aside;
        if !set_aside_files.is_empty() {
            let files = set_aside_files.join(", ");
            notes.push(format!("note: {} has kept entries that were never committed: {files}", row.name));
        }
    }

    if let Some(refused) = &status.refused {
        let from = &refused.from;
        let why = &refused.why;
        let time = output::time(refused.at);
        notes.push(format!("note: a connection of {from} was refused at {time}: {why}"));
    }

    if let Some(backup) = &status.backup {
        notes.extend(server_backups::notes(backup));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::PeerRefused;
    use holdfast_types::{
        ByteSize, Epoch, EventId, Generation, NodeId, Term, Timestamp, plan_lineage::PlanVersion,
    };

    fn row(id: u128, name: &str) -> MemberRow {
        MemberRow {
            node: NodeId::from_u128(id),
            name: name.parse().expect("a name"),
            peer: format!("10.0.0.{id}:7071"),
            api: String::new(),
            votes: true,
            leads: false,
            epoch: None,
            applied_event: None,
            index: None,
            lag_events: None,
            heard_ms: None,
            disk_free: None,
            snapshot_event: None,
            snapshot_age_ms: None,
            clock_ahead_ms: None,
            fenced: false,
            short_of_space: false,
            aside: Vec::new(),
            trouble: None,
            standby: false,
        }
    }

    fn held(cluster: &str, epoch: u64, event: u64) -> PlanVersion {
        let epoch = Epoch::new(epoch);
        let generation = Generation::new(event);
        PlanVersion { cluster: cluster.into(), epoch, event: EventId::new(event), generation }
    }

    #[test]
    fn formats_one_status_line_per_member() {
        let one = MemberRow {
            leads: true,
            epoch: Some(Epoch::new(3)),
            applied_event: Some(EventId::new(42)),
            lag_events: Some(0),
            disk_free: Some(ByteSize::from_mib(2048)),
            snapshot_event: Some(EventId::new(40)),
            snapshot_age_ms: Some(90_000),
            ..row(1, "one")
        };
        let two = MemberRow {
            heard_ms: Some(1500),
            fenced: true,
            aside: vec!["aside/8-9-1.seg".into()],
            trouble: Some("its clock is behind".into()),
            ..row(2, "two")
        };
        let three = MemberRow { votes: false, ..row(3, "three") };
        let refused =
            PeerRefused { from: "10.0.0.9".into(), why: "another cluster".into(), at: Timestamp::ZERO };
        let status = ClusterStatus {
            cluster: "c1".into(),
            fingerprint: Some("sha256=ab".into()),
            own: NodeId::from_u128(1),
            failover: Failover::Operator,
            leader: Some(NodeId::from_u128(1)),
            epoch: Epoch::new(3),
            term: Term::new(5),
            quorum: true,
            head: EventId::new(42),
            members: vec![one, two, three],
            refused: Some(refused),
            backup: None,
            database: None,
            apart: vec![ApartRow {
                node: NodeId::from_u128(7),
                name: "eu-1".parse().expect("a name"),
                role: NodeRole::Agent,
                holds: held("c0", 9, 150),
                here: held("c1", 3, 42),
                why: "another log".into(),
                stops: vec![holdfast_types::InstanceId::from_u128(1)],
                starts: Vec::new(),
                keeps: Vec::new(),
            }],
        };
        let expected = "\
cluster c1, as one sees it: one leads, quorum
epoch 3, term 5, event 42, failover operator
MEMBER  ROLE     EPOCH  EVENT  BEHIND  HEARD     FREE  SNAPSHOT        PEER           STATE
one     leader   3      42     0       here      2Gi   40, 1m 30s ago  10.0.0.1:7071  -
two     voter    -      -      -       1.5s ago  -     -               10.0.0.2:7071  fenced; 1 aside; its clock is behind
three   learner  -      -      -       never     -     -               10.0.0.3:7071  -
TLS fingerprint: sha256=ab
APART  ROLE   HOLDS                                      HERE                                     STOPS  STARTS  KEEPS
eu-1   agent  plan 150 of log c0 (event 150 in epoch 9)  plan 42 of log c1 (event 42 in epoch 3)  1      0       0
";
        assert_eq!(text(&status), expected);
        assert_eq!(notes(&status).len(), 3, "{:?}", notes(&status));
        let alone = ClusterStatus { leader: None, quorum: false, refused: None, ..status };
        assert!(notes(&alone)[0].contains("holdfast help no_quorum"), "{:?}", notes(&alone));
    }
}
