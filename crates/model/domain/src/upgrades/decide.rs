//! Decisions about upgrades. What depends on the reports of hosts is checked before, by [`super::Survey`].

use super::{
    state::{End, Plan, Step, UpgradeEvent},
    survey::Obstacle,
};
use crate::{
    confirmation::Confirmed,
    decide::{Context, Decision, Rejection, conflict, done},
    event::{Actor, Event},
    state::State,
};
use holdfast_types::{EventId, upgrade::ProgramVersion};
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpgradeCommand {
    Start {
        plan: Plan,
        confirmed: Confirmed,
    },
    /// Answers a request for the version that the hosts run already.
    Keep {
        version: ProgramVersion,
    },
    /// From the leader. The step is dropped unless `after` is still the newest event of the upgrade.
    Progress {
        after: EventId,
        step: Step,
    },
    /// Gives no further host its turn.
    Stop,
    /// Every host runs `version`, and every server reads events of `format`.
    Finalise {
        version: ProgramVersion,
        format: u32,
        confirmed: Confirmed,
    },
}

/// Decides a command that starts, advances, stops or finalises an upgrade of the cluster.
pub(crate) fn decide(
    state: &State,
    command: &UpgradeCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    let running = state.upgrades.running();
    match command {
        UpgradeCommand::Start { plan, confirmed } => {
            check_may_change_version(state, plan.to, confirmed)?;
            let event = UpgradeEvent::Started { plan: Arc::new(plan.clone()), confirmed: confirmed.clone() };
            Ok(done(vec![Event::Upgrade(event)], format!("started to install Holdfast {}", plan.to)))
        }
        UpgradeCommand::Keep { version } => Ok(done(Vec::new(), Obstacle::UpToDate(*version).to_string())),
        UpgradeCommand::Progress { after: last_seen_event, step } => {
            // Accept the step only from the system, and only if the upgrade has not changed since it was chosen.
            let is_up_to_date = running.is_some_and(|upgrade| upgrade.changed == *last_seen_event);
            if context.actor != Actor::System || !is_up_to_date {
                return Ok(Decision::default());
            }

            let event = UpgradeEvent::Progressed(step.clone());
            Ok(done(vec![Event::Upgrade(event)], "recorded a step of the upgrade"))
        }
        UpgradeCommand::Stop => {
            let Some(upgrade) = running else { return Ok(done(Vec::new(), "no upgrade is running")) };
            let current_host = upgrade.turn.and_then(|index| upgrade.plan.hosts.get(index));
            let summary = match current_host {
                Some(host) => {
                    format!("stopped the upgrade; if {} has begun to install, it finishes", host.name)
                }
                None => "stopped the upgrade".to_owned(),
            };

            let end = End::Stopped { why: "An operator has stopped it.".to_owned() };
            Ok(done(vec![Event::Upgrade(UpgradeEvent::Progressed(Step::Ended(end)))], summary))
        }
        UpgradeCommand::Finalise { version, format, confirmed } => {
            check_may_change_version(state, *version, confirmed)?;

            let finalised = UpgradeEvent::Finalised { version: *version, confirmed: confirmed.clone() };
            let mut events = vec![Event::Upgrade(finalised)];
            if *format > state.format {
                events.push(Event::FormatRaised { format: *format });
            }
            Ok(done(events, format!("finalised Holdfast {version}")))
        }
    }
}

fn check_may_change_version(
    state: &State,
    version: ProgramVersion,
    confirmed: &Confirmed,
) -> Result<(), Rejection> {
    if let Some(upgrade) = state.upgrades.running() {
        return Err(conflict(
            format!("the upgrade to {}", upgrade.plan.to),
            "running",
            "be replaced or finalised",
        ));
    }
    if let Some(finalised) = state.upgrades.finalised.filter(|finalised| version < *finalised) {
        return Err(conflict(
            format!("Holdfast {version}"),
            format!("older than the finalised {finalised}"),
            "be used",
        ));
    }
    confirmed.check()
}
