//! The commands of incidents.

use super::{
    allowance::{Allowance, OPENINGS_MAX},
    cause::{IncidentCause, Problem},
    state::{Ending, Incident, IncidentChange, IncidentEvent, Report},
};
use crate::{
    decide::{Context, Decision, Rejection, at_most, conflict, done, missing},
    event::Event,
    state::State,
};
use holdfast_types::{DurationMs, EnvId, Timestamp};

/// A problem that comes back within this time after its incident was closed reopens that incident.
const REOPEN_WINDOW: DurationMs = DurationMs::from_secs(300);
/// The longest silence.
pub const SILENCE_MAX: DurationMs = DurationMs::from_secs(30 * 86_400);
/// The problems of one incident.
pub(super) const PROBLEMS_MAX: usize = 256;
/// The problems of one event.
pub(super) const REPORTED_PROBLEMS_MAX: usize = 64;

/// Commands about incidents. Only a silence comes from users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IncidentCommand {
    /// Opens an incident, or reopens the recent one of the same root. The root is the first problem of the report.
    Open(Report),
    Update {
        number: u64,
        report: Report,
        is_worse: bool,
    },
    Close {
        number: u64,
        ended: Timestamp,
        ending: Ending,
        failed_requests: Vec<(EnvId, u64)>,
    },
    /// Sends no message about an incident for this long. Zero ends a silence.
    Silence {
        number: u64,
        duration: DurationMs,
    },
    /// Ends a silence whose time is over.
    ExpireSilence {
        number: u64,
    },
}

/// Decides a command about incidents.
pub(crate) fn decide(
    state: &State,
    command: &IncidentCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    match command {
        IncidentCommand::Open(report) => open(state, report, context.now),
        IncidentCommand::Update { number, report, is_worse } => {
            let incident = find_open(state, *number)?;
            check_report(state, *number, report)?;

            let new = report.problems.iter().filter(|problem| incident.problem(&problem.cause).is_none());
            at_most("problems of an incident", incident.problems.len() + new.count(), PROBLEMS_MAX)?;

            let change = IncidentChange::Updated { report: report.clone(), is_worse: *is_worse };
            Ok(one_event(*number, incident.root(), change, "noted".to_owned()))
        }
        IncidentCommand::Close { number, ended, ending, failed_requests } => {
            let incident = find_open(state, *number)?;
            let change = IncidentChange::Closed {
                ended: incident.began.max(*ended),
                ending: *ending,
                failed_requests: failed_requests.clone(),
            };
            Ok(one_event(*number, incident.root(), change, format!("closed incident {number}")))
        }
        IncidentCommand::Silence { number, duration } => silence(state, *number, *duration, context.now),
        IncidentCommand::ExpireSilence { number } => {
            // A user may have extended the silence since this was planned.
            if find(state, *number)?.silenced_until.is_some_and(|until| until > context.now) {
                return Ok(Decision::default());
            }
            silence(state, *number, DurationMs::from_ms(0), context.now)
        }
    }
}

fn open(state: &State, report: &Report, now: Timestamp) -> Result<Decision, Rejection> {
    let root = report.problems.first().ok_or_else(|| missing("the problem of the incident"))?;
    let new_number = state.incidents.last_number + 1;
    check_report(state, new_number, report)?;
    if !Allowance::of(state, now).permits(root) {
        return Err(Rejection::TooMany { what: "new incidents".to_owned(), limit: OPENINGS_MAX as u64 });
    }

    if let Some((number, incident)) = recent_incident(state, &root.cause, now)
        && incident.problems.len() + report.problems.len() <= PROBLEMS_MAX
    {
        let change = IncidentChange::Reopened(report.clone());
        return Ok(one_event(number, incident.root(), change, format!("reopened incident {number}")));
    }

    let change = IncidentChange::Opened(report.clone());
    Ok(one_event(new_number, root, change, format!("opened incident {new_number}")))
}

/// The closed incident that goes on if this cause comes back now.
fn recent_incident<'a>(
    state: &'a State,
    cause: &IncidentCause,
    now: Timestamp,
) -> Option<(u64, &'a Incident)> {
    for (number, incident) in state.incidents.all.iter().rev() {
        if incident.ended.is_some() && may_go_on(incident, now) && incident.root().cause == *cause {
            return Some((*number, incident));
        }
    }
    None
}

/// Whether an incident is open, or would be reopened by its problem.
fn may_go_on(incident: &Incident, now: Timestamp) -> bool {
    incident.ended.is_none()
        || now.since(incident.turned) < REOPEN_WINDOW
        || incident.silenced_until.is_some()
}

/// Rejects a report that is too large, or that has a cause of another open incident: `one_cause_one_incident`.
fn check_report(state: &State, number: u64, report: &Report) -> Result<(), Rejection> {
    at_most("problems of one report", report.problems.len(), REPORTED_PROBLEMS_MAX)?;

    for (other_number, other) in state.incidents.open_incidents() {
        let shares_cause = report.problems.iter().any(|problem| other.active.contains(&problem.cause));
        if shares_cause && other_number != number {
            return Err(conflict(format!("incident {other_number}"), "open", "give up its problem"));
        }
    }
    Ok(())
}

fn silence(state: &State, number: u64, duration: DurationMs, now: Timestamp) -> Result<Decision, Rejection> {
    let incident = find(state, number)?;
    if duration > SILENCE_MAX {
        return Err(Rejection::Invalid { what: "the silence".to_owned(), why: "must be at most 30d" });
    }

    if duration.as_ms() > 0 {
        // Such a silence would hide the next outage, which has not begun yet.
        if !may_go_on(incident, now) {
            return Err(conflict(format!("incident {number}"), "over", "be silenced"));
        }

        let change = IncidentChange::Silenced { until: now.plus(duration) };
        let summary = format!("silenced incident {number} for {duration}");
        return Ok(one_event(number, incident.root(), change, summary));
    }

    if incident.silenced_until.is_none() {
        return Ok(done(Vec::new(), format!("incident {number} is not silenced")));
    }
    let change = IncidentChange::SilenceEnded { is_open: incident.ended.is_none() };
    Ok(one_event(number, incident.root(), change, format!("ended the silence of incident {number}")))
}

fn one_event(number: u64, root: &Problem, change: IncidentChange, summary: String) -> Decision {
    let event = IncidentEvent { number, subject: root.cause.subject(), change };
    done(vec![Event::Incident(event)], summary)
}

fn find(state: &State, number: u64) -> Result<&Incident, Rejection> {
    let incident = state.incidents.all.get(&number).ok_or_else(|| missing(format!("incident {number}")))?;
    Ok(incident)
}

fn find_open(state: &State, number: u64) -> Result<&Incident, Rejection> {
    let incident = find(state, number)?;
    if incident.ended.is_some() {
        return Err(conflict(format!("incident {number}"), "closed", "change"));
    }
    Ok(incident)
}
