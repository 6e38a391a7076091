//! The next step of a running upgrade.

use super::{
    state::{End, Process, Step, Upgrade},
    survey::Survey,
};
use holdfast_types::{DurationMs, Timestamp, upgrade::AttemptState};
use std::fmt;

/// An upgrade stops when it has made no progress for this long.
pub const STEP_TIMEOUT: DurationMs = DurationMs::from_secs(45 * 60);

/// What the leader does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    BackUp,
    Record(Step),
    Wait(Wait),
}

/// What an upgrade waits for. A text is the name of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    Installer(String),
    Silent(String),
    Handover(String),
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Installer(host) => write!(f, "{host} to install the packages and become ready"),
            Self::Silent(host) => write!(f, "{host} to answer"),
            Self::Handover(host) => {
                write!(f, "you to move the lead away from {host}: holdfast cluster handover NODE")
            }
        }
    }
}

/// Decides what to do about an upgrade that has not ended.
pub fn next(upgrade: &Upgrade, survey: &Survey, now: Timestamp) -> Next {
    if upgrade.plan.cluster != survey.cluster {
        return stop("The cluster was restored or recovered in the meantime.".to_owned());
    }
    let next = match upgrade.turn {
        _ if upgrade.backup.is_none() => Next::BackUp,
        Some(host) => during_turn(upgrade, host, survey),
        None => between_turns(upgrade, survey),
    };
    match next {
        Next::Wait(wait) if now.since(upgrade.changed_at) > STEP_TIMEOUT => {
            stop(format!("It has waited {STEP_TIMEOUT} for {wait}."))
        }
        next => next,
    }
}

fn during_turn(upgrade: &Upgrade, index: usize, survey: &Survey) -> Next {
    let host = &upgrade.plan.hosts[index];
    let order = upgrade.order_id();
    let attempts = survey.installers(&host.processes).flat_map(|installer| &installer.attempt);
    let mut states = attempts.filter(|attempt| attempt.order == order).map(|attempt| &attempt.state);
    match states.find(|state| **state != AttemptState::Running) {
        // Each process reports by itself, and a late report would refuse the next command.
        _ if survey.is_installing(host) => Next::Wait(Wait::Installer(host.name.clone())),
        Some(AttemptState::Failed(why)) => stop(format!("{}: {why}", host.name)),
        Some(_) if survey.runs(host, upgrade.plan.to) => Next::Record(Step::HostUpgraded { host: index }),
        _ => Next::Wait(Wait::Installer(host.name.clone())),
    }
}

fn between_turns(upgrade: &Upgrade, survey: &Survey) -> Next {
    let hosts = &upgrade.plan.hosts;
    let left = hosts.iter().enumerate().filter(|(index, _)| !upgrade.upgraded.contains(index));
    // The lead may have moved since the plan was made.
    let Some((index, host)) = left.min_by_key(|(_, host)| survey.leads(host)) else {
        return Next::Record(Step::Ended(End::Finished));
    };
    // A restart beside a silent server could cost the majority, and an upgraded host may be silent because of the upgrade.
    let silent_server =
        survey.servers.iter().find(|(id, _)| !survey.reports.contains_key(&Process::Server(**id)));
    let mut upgraded = upgrade.upgraded.iter().map(|index| &hosts[*index]);
    let silent_host = upgraded.find(|host| !survey.runs(host, upgrade.plan.to));
    let silent_host =
        silent_host.or(survey.version(&host.processes).is_none().then_some(host)).map(|host| &host.name);
    if let Some(name) = silent_host.or(silent_server.map(|(_, name)| name)) {
        return Next::Wait(Wait::Silent(name.clone()));
    }
    if survey.leads(host) && survey.needs_handover {
        return Next::Wait(Wait::Handover(host.name.clone()));
    }
    Next::Record(Step::HostStarted { host: index })
}

fn stop(why: String) -> Next {
    Next::Record(Step::Ended(End::Stopped { why }))
}
