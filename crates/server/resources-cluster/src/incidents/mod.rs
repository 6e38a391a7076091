//! The leader reads the list of problems at intervals, and records those that last as incidents
//! (docs/internals/incidents.md).
//!
//! It reads the same list as `holdfast doctor`, so alerts and `status` cannot disagree.

pub mod findings;

use crate::problems;
use holdfast_api::{PageQuery, ProblemList, ProblemRow};
use holdfast_domain::{
    Actor, Command, Feature,
    incidents::{IncidentCommand, Survey, Watch},
};
use holdfast_resources_apps::problems as org_problems;
use holdfast_server_http::{Caller, Http, PathParams, Read, Result, status_cache::Freshness};
use holdfast_types::{DurationMs, OrgId, Timestamp};
use std::{collections::BTreeMap, time::Duration};
use tokio_util::sync::CancellationToken;

/// The time between two surveys.
const INTERVAL: Duration = Duration::from_secs(5);
/// The same while a failure is about to become an incident. Hosts report no more often.
const PENDING_INTERVAL: Duration = Duration::from_secs(2);
/// How long the results of checks that ask other servers, or read a disk, are used while nothing has failed.
const SLOW_CHECKS_TTL: DurationMs = DurationMs::from_secs(20);
/// How long those checks may take. A backup store that hangs must not keep the outage of an app from being reported.
const SLOW_CHECKS_TIMEOUT: Duration = Duration::from_secs(6);

/// The results of the checks that take time.
#[derive(Default)]
struct SlowChecks {
    /// When they were made, on the steady clock.
    made: Option<Timestamp>,
    of_cluster: Vec<ProblemRow>,
    of_orgs: BTreeMap<OrgId, Vec<ProblemRow>>,
}

/// Watches for incidents while this server leads, until shutdown.
pub async fn watch(http: Http, shutdown: CancellationToken) {
    let leading = http.core.while_leading(|| lead(&http), || {});
    let _stopped = shutdown.run_until_cancelled(leading).await;

    // A closed log is not a failure of this task.
    shutdown.cancelled().await;
}

async fn lead(http: &Http) {
    let core = &http.core;
    core.wait_for_clocks().await;

    // Until an upgrade is finalised, the log cannot take incidents.
    while !core.state().supports(Feature::V1_1) {
        tokio::time::sleep(INTERVAL).await;
    }

    // These requests failed before this server began to watch.
    http.failed_requests.take();

    let mut watch = Watch::new(core.steady());
    let mut slow_checks = SlowChecks::default();
    let mut has_pending_failure = false;
    loop {
        tokio::time::sleep(if has_pending_failure { PENDING_INTERVAL } else { INTERVAL }).await;

        // A failure of a server must be seen anew each time, or a short one would seem to last.
        let is_outdated = slow_checks.made.is_none_or(|made| core.steady().since(made) >= SLOW_CHECKS_TTL);
        if is_outdated || has_pending_failure {
            slow_checks.renew(http).await;
        }

        let survey = match survey(http, &slow_checks).await {
            Ok(survey) => survey,
            Err(error) => {
                tracing::warn!(why = error.problem.detail, "the list of problems could not be made");
                continue;
            }
        };

        let commands = watch.step(&core.state(), &survey, core.now(), core.steady());
        has_pending_failure = watch.has_pending_failure(&survey);
        for command in commands {
            submit(http, command).await;
        }
    }
}

impl SlowChecks {
    /// Makes the checks again. A check that takes too long keeps its last result.
    async fn renew(&mut self, http: &Http) {
        let read = read_as_platform(http);
        self.of_orgs.retain(|org, _| read.state.orgs.contains_key(org));

        let checks = async {
            let mut list = ProblemList::default();
            problems::add_servers(&read, &mut list).await;
            problems::add_recovery(&read, &mut list).await;
            self.of_cluster = list.problems;

            for org in read.state.orgs.keys() {
                let mut list = ProblemList::default();
                org_problems::add_backup_store(&read, *org, &mut list).await;
                self.of_orgs.insert(*org, list.problems);
            }
        };
        if tokio::time::timeout(SLOW_CHECKS_TIMEOUT, checks).await.is_err() {
            tracing::warn!("the checks of servers and backups have not finished in time");
        }
        self.made = Some(http.core.steady());
    }
}

/// Lists the problems of the cluster and of all orgs.
async fn survey(http: &Http, slow_checks: &SlowChecks) -> Result<Survey> {
    let read = read_as_platform(http);
    let mut of_cluster = ProblemList { problems: slow_checks.of_cluster.clone(), ..ProblemList::default() };
    problems::hosts::add(&read, &mut of_cluster);

    // The list of each org has the problems of the cluster, with those of its environments that they affect.
    let mut survey = Survey::default();
    for org in read.state.orgs.keys() {
        let mut list = of_cluster.clone();
        org_problems::add_apps(&read, *org, Freshness::Recent, &mut list).await?;
        list.problems.extend(slow_checks.of_orgs.get(org).into_iter().flatten().cloned());

        for row in &list.problems {
            findings::add(&read.state, *org, row, &mut survey);
        }
    }

    for (_, incident) in read.state.incidents.open_incidents() {
        if let Some(env) = incident.root().cause.env()
            && http.core.heartbeats().with_leases(|observed| observed.is_asleep(&read.state, env))
        {
            survey.asleep_envs.insert(env);
        }
    }

    survey.failed_requests = http.failed_requests.take();
    Ok(survey)
}

fn read_as_platform(http: &Http) -> Read {
    let state = http.core.state();
    let caller = Caller::platform(&state);
    Read { http: http.clone(), caller, state, path: PathParams::default(), query: PageQuery::default() }
}

/// A command that is not written is not repeated. The next survey finds the same, if it is still so.
async fn submit(http: &Http, command: IncidentCommand) {
    let result = http.core.submit(Command::Incident(command), Actor::System, None).await;
    if let Some(why) = result.failure() {
        tracing::warn!(why, "a change of an incident was not written");
    }
}
