//! Incidents: list, show, silence. The leader opens and closes them in `holdfast_resources_cluster::incidents`.
//!
//! Invariant: a caller sees of an incident only the problems, environments and figures that it has a role for.

use crate::activity;
use holdfast_api::{
    ActivityQuery, ActivityRow, IncidentDetail, IncidentRow, IncidentState, IncidentsQuery, Page, PageQuery,
    SilenceRequest,
};
use holdfast_domain::{
    Command, State,
    incidents::{Ending, Incident, IncidentCommand, Seen, visible_problems},
};
use holdfast_server_http::{
    Caller, FromPath, Order, PathParams, Permission, Read, Result, Write, missing, page,
};
use holdfast_types::{DurationMs, EventId, EventKind, OrgId, RoleScope, manifest::EnvLabel};
use std::{collections::BTreeMap, sync::Arc};

/// How long before an incident a change may have caused it.
const CHANGES_WITHIN: DurationMs = DurationMs::from_secs(24 * 3600);
/// The changes that are shown from before an incident, and again from its own time.
const CHANGES_MAX: usize = 5;
/// The entries of the activity that are searched for them.
const ACTIVITY_SEARCHED: usize = 50;

/// `{incident}` of `{org}`. An incident of which the caller may see nothing does not exist for it.
pub(crate) struct IncidentRef {
    org: OrgId,
    number: u64,
    incident: Arc<Incident>,
    seen: Vec<Seen>,
}

impl FromPath for IncidentRef {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let org = caller.org(state, &path["org"])?;
        let text = &path["incident"];

        if let Ok(number) = text.parse::<u64>()
            && let Some(incident) = state.incidents.all.get(&number)
        {
            let seen =
                visible_problems(state, &incident.problems, |scope| may_read(state, caller, org, scope));
            if !seen.is_empty() {
                return Ok(Self { org, number, incident: Arc::clone(incident), seen });
            }
        }
        Err(missing(format_args!("incident {text}")).with_hint("holdfast incidents"))
    }
}

/// `GET …/incidents`, newest first.
pub(crate) async fn list(read: Read<IncidentsQuery>, org: OrgId) -> Result<Page<IncidentRow>> {
    let Read { state, caller, query, .. } = &read;
    let is_narrowed = query.app.is_some() || query.env.is_some();

    let mut rows = Vec::new();
    for (number, incident) in &state.incidents.all {
        if incident.ended.zip(query.since).is_some_and(|((ended, _), since)| ended < since) {
            continue;
        }

        let mut seen =
            visible_problems(state, &incident.problems, |scope| may_read(state, caller, org, scope));
        if is_narrowed {
            for problem in &mut seen {
                problem.envs.retain(|(_, scope)| is_selected(query, scope));
            }
            seen.retain(|problem| !problem.envs.is_empty());
        }
        if let Some(row) = row(*number, incident, &seen) {
            rows.push((format!("{number:020}"), row));
        }
    }

    let paging = PageQuery { cursor: query.cursor.clone(), limit: query.limit, at_least: None };
    Ok(page(rows, &paging, Order::Descending))
}

/// `GET …/incidents/{incident}`
pub(crate) async fn show(read: Read, reference: IncidentRef) -> Result<IncidentDetail> {
    let IncidentRef { org, number, incident, seen } = reference;
    let row = row(number, &incident, &seen).ok_or_else(|| missing(format_args!("incident {number}")))?;

    let lines = seen.iter().flat_map(|problem| &problem.lines);
    let details = lines.skip(1).cloned().collect();

    // The problem of one environment has its reason there. That of a host or an org may have it anywhere.
    let env = incident.root().cause.env().and(row.envs.first());
    let mut changes = changes_until(&read, org, env, incident.opened_by).await?;
    changes.retain(|change| row.began.since(change.at) <= CHANGES_WITHIN);

    let last_event = if row.ended.is_some() { incident.changed_by } else { read.state.head.next() };
    let later_changes = changes_until(&read, org, env, last_event).await?;
    for change in later_changes {
        if change.event > incident.opened_by && row.period_end().is_none_or(|end| change.at <= end) {
            changes.push(change);
        }
    }

    Ok(IncidentDetail { row, details, next: seen[0].next.clone(), changes })
}

/// `POST …/incidents/{incident}/silence`
pub(crate) async fn silence(write: Write<SilenceRequest>, reference: IncidentRef) -> Result<Command> {
    // A silence holds for every channel, so a user of one affected app cannot silence the incident of a host.
    let scope = &reference.incident.root().scope;
    let permission = if *scope == RoleScope::Cluster { Permission::Operate } else { Permission::Deploy };
    write.caller.must(&write.state, permission, scope)?;

    let number = reference.number;
    Ok(Command::Incident(IncidentCommand::Silence { number, duration: write.body.duration }))
}

/// Whether the caller sees a problem of this scope in the list of an org.
fn may_read(state: &State, caller: &Caller, org: OrgId, scope: &RoleScope) -> bool {
    if *scope == RoleScope::Cluster {
        return caller.may(state, Permission::ReadServer, scope);
    }
    let is_in_org = state.org_scope(org).is_some_and(|org_scope| org_scope.contains(scope));
    is_in_org && caller.may(state, Permission::Read, scope)
}

fn is_selected(query: &IncidentsQuery, scope: &RoleScope) -> bool {
    let Some(label) = EnvLabel::of_scope(scope) else { return false };
    query.app.as_ref().is_none_or(|app| *app == label.app)
        && query.env.as_ref().is_none_or(|env| *env == label.env)
}

/// The row of an incident; none if the caller sees none of its problems.
fn row(number: u64, incident: &Incident, seen: &[Seen]) -> Option<IncidentRow> {
    let first = seen.first()?;
    let envs: BTreeMap<_, _> = seen.iter().flat_map(|problem| &problem.envs).cloned().collect();
    let figures = incident.figures_of(envs.keys().copied());

    let mut labels: Vec<EnvLabel> = envs.values().filter_map(EnvLabel::of_scope).collect();
    labels.sort();
    labels.dedup();

    let state = match incident.ended {
        None => IncidentState::Open,
        Some((_, Ending::Recovered)) => IncidentState::Resolved,
        Some((_, Ending::Stopped)) => IncidentState::Stopped,
        Some((_, Ending::Deleted)) => IncidentState::Deleted,
        Some((_, Ending::Asleep)) => IncidentState::Asleep,
    };
    Some(IncidentRow {
        number,
        state,
        subject: first.subject.clone(),
        alert: *first.alerts.first()?,
        summary: first.lines.first()?.clone(),
        began: incident.began,
        ended: incident.ended.map(|(ended, _)| ended),
        reopenings: incident.reopenings,
        failed_requests: figures.failed_requests,
        exits: figures.exits,
        memory_kills: figures.memory_kills,
        envs: labels,
        silenced_until: incident.silenced_until,
    })
}

/// The last changes before an event that the caller may see, oldest first.
async fn changes_until(
    read: &Read,
    org: OrgId,
    env: Option<&EnvLabel>,
    event: EventId,
) -> Result<Vec<ActivityRow>> {
    let query = ActivityQuery {
        cursor: Some(event),
        limit: Some(ACTIVITY_SEARCHED),
        app: env.map(|label| label.app.clone()),
        env: env.map(|label| label.env.clone()),
    };
    let http = read.http.clone();
    let state = Arc::clone(&read.state);
    let activity =
        activity::list(Read { http, caller: read.caller, state, path: PathParams::default(), query }, org);

    // Holdfast itself starts the deploy of a Git push, and that is a change too.
    let mut changes = activity.await?.rows;
    changes.retain(|entry| entry.actor.is_some() || entry.kind == EventKind::DeployStarted.as_str());
    changes.truncate(CHANGES_MAX);
    changes.reverse();
    Ok(changes)
}
