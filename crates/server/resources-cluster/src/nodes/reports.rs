//! Reports of agents about the state changes of their instances.

use axum::extract::State;
use holdfast_api::{Code, ReportAnswer, ReportRequest};
use holdfast_domain::{Command, InstanceCommand};
use holdfast_server_http::{
    Caller, Http, RawRequest, Result, Versioned, node_roles::check_agent, refused, submission,
};
use holdfast_types::{
    InstanceId, limits,
    plan::{Change, Transition},
    run::RunEnd,
};
use std::collections::BTreeMap;

/// `POST /v1/node/report`: what is accepted is durable or outdated.
pub(crate) async fn report(
    State(http): State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<Versioned<ReportAnswer>> {
    let node = caller.node()?;
    let ReportRequest { mut transitions } = request.json()?;
    if transitions.len() > limits::REPORT_BATCH {
        let detail = format!(
            "too many transitions in one report: {} (maximum {})",
            transitions.len(),
            limits::REPORT_BATCH
        );
        return Err(refused(Code::TooMany, detail));
    }
    check_agent(&http, node)?;

    transitions.iter_mut().for_each(shorten);
    let accepted = highest(&transitions);
    http.graphs.record_kills(&http.core, &http.core.state(), node, &transitions);
    let command = Command::Instance(InstanceCommand::Report { node, transitions });
    let event = submission::decide(&http, caller.actor(), None, command).await?;
    Ok(Versioned::new(event, ReportAnswer { accepted }))
}

fn highest(transitions: &[Transition]) -> BTreeMap<InstanceId, u64> {
    let mut highest = BTreeMap::new();
    for transition in transitions {
        let sequence: &mut u64 = highest.entry(transition.instance).or_default();
        *sequence = (*sequence).max(transition.sequence);
    }
    highest
}

/// Limits the length of a detail, since it stays in the log.
fn shorten(transition: &mut Transition) {
    let is_end = matches!(transition.change, Change::Ended(_));
    let chars_max = if is_end { limits::RUN_END_CHARS } else { limits::DETAIL_CHARS };
    match &mut transition.change {
        Change::Waiting { detail, .. }
        | Change::Unready { detail }
        | Change::Crashed { detail, .. }
        | Change::Failed { detail, .. }
        | Change::Ended(RunEnd { detail, .. }) => {
            if let Some((end, _)) = detail.char_indices().nth(chars_max) {
                detail.truncate(end);
            }
        }
        Change::Preparing | Change::Booting | Change::Ready | Change::Stopped | Change::Collected => {}
        Change::Restarting | Change::Finished | Change::Wrote(_) => {}
    }
}
