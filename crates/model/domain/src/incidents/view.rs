//! What a user or a channel may see of an incident. The incident of a lost host has problems of several orgs.

use super::cause::Problem;
use crate::state::State;
use holdfast_types::{AlertKind, EnvId, RoleScope};
use std::{cmp::Reverse, collections::BTreeSet};

/// One problem, as a reader may see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The environment, org or cluster that the problem is about.
    pub scope: RoleScope,
    pub subject: String,
    pub alerts: BTreeSet<AlertKind>,
    pub is_critical: bool,
    /// The first line is the summary.
    pub lines: Vec<String>,
    pub next: Option<String>,
    /// The environments with this problem that the reader may see, with their scopes.
    pub envs: Vec<(EnvId, RoleScope)>,
}

/// The problems that a reader with `may_read` sees: those of hosts and orgs first, then the worst.
///
/// A reader who may not see a problem, but an environment that it affects, learns only its subject and its status.
pub fn visible_problems<'a>(
    state: &State,
    problems: impl IntoIterator<Item = &'a Problem>,
    may_read: impl Fn(&RoleScope) -> bool,
) -> Vec<Seen> {
    let mut shared = Vec::new();
    let mut own = Vec::new();
    let mut effects = Vec::new();
    for problem in problems {
        let mut envs = Vec::new();
        for env in &problem.affects {
            if let Some(scope) = state.env_scope(*env)
                && may_read(&scope)
            {
                envs.push((*env, scope));
            }
        }

        if !may_read(&problem.scope) {
            for (env, scope) in envs {
                effects.push(effect_on(state, problem, env, scope));
            }
        } else if let Some(env) = problem.cause.env() {
            own.push(whole(problem, vec![(env, problem.scope.clone())]));
        } else {
            shared.push(whole(problem, envs));
        }
    }

    own.sort_by_key(|seen| Reverse((seen.alerts.contains(&AlertKind::AppDown), seen.is_critical)));
    [shared, own, effects].concat()
}

fn whole(problem: &Problem, envs: Vec<(EnvId, RoleScope)>) -> Seen {
    Seen {
        scope: problem.scope.clone(),
        subject: problem.subject.clone(),
        alerts: problem.alerts.clone(),
        is_critical: problem.is_critical,
        lines: problem.lines.clone(),
        next: problem.next.clone(),
        envs,
    }
}

fn effect_on(state: &State, problem: &Problem, env: EnvId, scope: RoleScope) -> Seen {
    let subject = state.env_label(env);
    let line = format!("{subject} has a problem outside the app: {} ({})", problem.subject, problem.status);

    let mut alerts = problem.alerts.clone();
    alerts.retain(|kind| !kind.is_of_cluster());
    if alerts.is_empty() {
        alerts.insert(AlertKind::AppDegraded);
    }

    Seen {
        scope: scope.clone(),
        subject,
        alerts,
        is_critical: false,
        lines: vec![line],
        next: None,
        envs: vec![(env, scope)],
    }
}
