//! Turns successive lists of problems into incidents. It remembers only since when it has seen each problem.
//!
//! ```text
//!   seen ── lasts ──▶ in an open incident ── quiet for a while ──▶ over
//!     └── gone for a minute: forgotten
//! ```
//! Its timers run on a steady clock, so a correction of the time neither opens nor closes anything.

use super::{
    allowance::Allowance,
    cause::{EnvPart, IncidentCause, Problem},
    decide::{IncidentCommand, PROBLEMS_MAX, REPORTED_PROBLEMS_MAX},
    state::{Ending, Incident, LOOK_BACK, Report},
};
use crate::state::State;
use holdfast_types::{DurationMs, EnvId, Name, Timestamp};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How long a failure lasts before it is an incident. A restart of a server or an agent takes less.
pub const LASTING: DurationMs = DurationMs::from_secs(20);
/// How long a problem must stay away before it is over. Each reopening doubles that, up to [`QUIET_MAX`].
pub const QUIET_MIN: DurationMs = DurationMs::from_secs(60);
const QUIET_MAX: DurationMs = DurationMs::from_secs(16 * 60);
/// A related problem that begins within this time of an incident has the same cause. What gets worse later is news.
const JOIN_WINDOW: DurationMs = DurationMs::from_secs(120);
/// How long before a machine is seen to be silent its apps can begin to fail.
const MACHINE_LAG: DurationMs = DurationMs::from_secs(15);
/// A longer gap between two surveys counts only as this, because the problem was not watched meanwhile.
const GAP_MAX: DurationMs = DurationMs::from_secs(10);
/// The least time between two events that only bring figures or advice. It grows to a tenth of the incident's age.
const REFRESH_INTERVAL_MIN: DurationMs = DurationMs::from_secs(30);
/// How long the failed requests of an environment are remembered for an incident that has yet to open.
const FAILURES_KEPT: DurationMs = DurationMs::from_secs(300);
/// The sentences of one problem.
const LINES_MAX: usize = 4;
/// The environments that one problem names as affected.
const AFFECTED_MAX: usize = 1000;

/// A problem of the present list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Its `since` is set by the watch.
    pub problem: Problem,
    /// How long it must last to be an incident.
    pub delay: DurationMs,
    /// Whether it belongs to a deploy, whose result reports it. It then keeps an incident open, but opens none.
    pub is_of_deploy: bool,
    /// Whether the environment itself is well, and only cannot be reached.
    pub is_indirect: bool,
}

/// What the leader has found at one time.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    findings: BTreeMap<IncidentCause, Finding>,
    /// Environments of which the leader cannot tell whether they are well. Their incidents stay open.
    pub unknown_envs: BTreeSet<EnvId>,
    /// The environments of open incidents that are asleep.
    pub asleep_envs: BTreeSet<EnvId>,
    /// The requests that have failed since the last survey, by environment.
    pub failed_requests: BTreeMap<EnvId, u64>,
}

/// The memory of one leader between its surveys.
#[derive(Clone, Debug)]
pub struct Watch {
    /// When this leader began to watch, on the steady clock, like all times here.
    began: Timestamp,
    last_survey: Timestamp,
    sightings: BTreeMap<IncidentCause, Sighting>,
    recent_failures: BTreeMap<EnvId, VecDeque<(Timestamp, u64)>>,
    /// The failed requests of each open incident that the log does not have yet.
    unrecorded: BTreeMap<u64, BTreeMap<EnvId, u64>>,
}

#[derive(Clone, Copy, Debug)]
struct Sighting {
    first: Timestamp,
    last: Timestamp,
    /// The time for which it was there, without the gaps. So a problem that comes and goes adds up.
    present_ms: u64,
    /// Since when it is worse than its incident says.
    worse_since: Option<Timestamp>,
}

/// The inputs of one step.
#[derive(Clone, Copy)]
struct Pass<'a> {
    state: &'a State,
    survey: &'a Survey,
    now: Timestamp,
    steady: Timestamp,
}

impl Survey {
    /// Adds a finding. Several findings of one cause become one, which begins with the worst.
    pub fn add(&mut self, mut finding: Finding) {
        if let Some(mut earlier) = self.findings.remove(&finding.problem.cause) {
            let is_worse = finding.problem.is_critical && !earlier.problem.is_critical;
            if !is_worse {
                std::mem::swap(&mut finding, &mut earlier);
            }

            finding.problem = merged(finding.problem, &earlier.problem);
            finding.delay = finding.delay.min(earlier.delay);
            finding.is_of_deploy &= earlier.is_of_deploy;
            finding.is_indirect &= earlier.is_indirect;
        }

        while finding.problem.affects.len() > AFFECTED_MAX {
            finding.problem.affects.pop_last();
        }
        self.findings.insert(finding.problem.cause.clone(), finding);
    }

    /// The findings, causes before their effects.
    pub fn findings(&self) -> impl Iterator<Item = &Finding> {
        self.findings.values()
    }
}

impl Pass<'_> {
    /// The time of day of a moment on the steady clock.
    fn time_of(&self, moment: Timestamp) -> Timestamp {
        self.now.minus(self.steady.since(moment))
    }
}

impl Watch {
    /// The watch of a server that has just begun to lead.
    pub const fn new(steady: Timestamp) -> Self {
        Self {
            began: steady,
            last_survey: steady,
            sightings: BTreeMap::new(),
            recent_failures: BTreeMap::new(),
            unrecorded: BTreeMap::new(),
        }
    }

    /// Takes a survey, and returns what the log has to record. `now` is the log's time, and `steady` that of a clock that
    /// is never set. The commands must be decided before the next step.
    pub fn step(
        &mut self,
        state: &State,
        survey: &Survey,
        now: Timestamp,
        steady: Timestamp,
    ) -> Vec<IncidentCommand> {
        let pass = Pass { state, survey, now, steady };
        let mut covered = BTreeSet::new();
        for (_, incident) in state.incidents.open_incidents() {
            covered.extend(incident.active.iter().cloned());
        }

        self.note_sightings(pass, &covered);
        self.note_failures(pass);
        self.last_survey = steady;

        let newcomers = self.newcomers(pass, &covered);
        let mut commands = Vec::new();
        for (number, incident) in state.incidents.open_incidents() {
            commands.extend(self.follow(pass, number, incident, &newcomers, &mut covered));
        }
        commands.extend(self.open_lasting(pass, &mut covered));

        for number in &state.incidents.silenced {
            let until = state.incidents.all.get(number).and_then(|incident| incident.silenced_until);
            if until.is_some_and(|until| until <= now) {
                commands.push(IncidentCommand::ExpireSilence { number: *number });
            }
        }
        commands
    }

    /// Whether a failure was seen that is no incident yet, so that the next survey should be soon and complete.
    pub fn has_pending_failure(&self, survey: &Survey) -> bool {
        survey.findings().any(|finding| {
            let is_urgent = finding.delay <= LASTING && !finding.is_of_deploy;
            is_urgent && !self.has_lasted(finding)
        })
    }

    fn note_sightings(&mut self, pass: Pass<'_>, covered: &BTreeSet<IncidentCause>) {
        let steady = pass.steady;
        self.sightings
            .retain(|cause, sighting| covered.contains(cause) || steady.since(sighting.last) < QUIET_MIN);

        let gap = steady.since(self.last_survey).min(GAP_MAX);
        for (cause, finding) in &pass.survey.findings {
            if finding.is_of_deploy && !covered.contains(cause) {
                self.sightings.remove(cause);
                continue;
            }

            let Some(sighting) = self.sightings.get_mut(cause) else {
                self.sightings.insert(cause.clone(), Sighting::first(steady));
                continue;
            };
            if sighting.last == self.last_survey {
                sighting.present_ms += gap.as_ms();
            }
            sighting.last = steady;
        }

        // A problem that cannot be checked is not known to be over.
        for cause in covered {
            if cause.env().is_some_and(|env| pass.survey.unknown_envs.contains(&env)) {
                self.sightings.entry(cause.clone()).or_insert(Sighting::first(steady)).last = steady;
            }
        }
    }

    fn note_failures(&mut self, pass: Pass<'_>) {
        // The page of a stopped app has a status of 503, as its user has asked for.
        let mut failed_requests = pass.survey.failed_requests.clone();
        failed_requests.retain(|env, _| !is_switched_off(pass.state, *env));

        for (env, count) in &failed_requests {
            self.recent_failures.entry(*env).or_default().push_back((pass.steady, *count));
        }
        self.recent_failures.retain(|_, failures| {
            failures.retain(|(time, _)| pass.steady.since(*time) < FAILURES_KEPT);
            !failures.is_empty()
        });

        self.unrecorded.retain(|number, _| pass.state.incidents.open.contains(number));
        if failed_requests.is_empty() {
            return;
        }
        for (number, incident) in pass.state.incidents.open_incidents() {
            for env in incident.watched_envs() {
                if let Some(count) = failed_requests.get(&env) {
                    let total = self.unrecorded.entry(number).or_default().entry(env).or_default();
                    *total = total.saturating_add(*count);
                }
            }
        }
    }

    fn has_lasted(&self, finding: &Finding) -> bool {
        let sighting = self.sightings.get(&finding.problem.cause);
        sighting.is_some_and(|sighting| sighting.present_ms >= finding.delay.as_ms())
    }

    /// When a cause was last there. A new leader assumes that it was there until it began to watch.
    fn last_seen(&self, cause: &IncidentCause) -> Timestamp {
        self.sightings.get(cause).map_or(self.began, |sighting| sighting.last)
    }

    /// The problem of a finding, with the time at which it was first seen.
    fn dated(&self, pass: Pass<'_>, finding: &Finding) -> Problem {
        Problem { since: self.first_seen(pass, finding), ..finding.problem.clone() }
    }

    fn first_seen(&self, pass: Pass<'_>, finding: &Finding) -> Timestamp {
        let first = self.sightings.get(&finding.problem.cause).map_or(pass.steady, |sighting| sighting.first);
        pass.time_of(first)
    }

    /// Closes an open incident if it is over, or reports what has changed.
    fn follow(
        &mut self,
        pass: Pass<'_>,
        number: u64,
        incident: &Incident,
        newcomers: &[&Finding],
        covered: &mut BTreeSet<IncidentCause>,
    ) -> Option<IncidentCommand> {
        let root = &incident.root().cause;
        let quiet = quiet_time(incident);

        let mut report = Report::default();
        let mut last_seen = self.began;
        for cause in &incident.active {
            if root.is_peer_of(cause) {
                last_seen = last_seen.max(self.last_seen(cause));
            }
            if pass.steady.since(self.last_seen(cause)) >= quiet {
                report.gone.push(cause.clone());
            }
        }
        if pass.steady.since(last_seen) >= quiet {
            return Some(self.close(pass, number, incident, last_seen));
        }

        let has_worsened = self.report_changes(pass, incident, &mut report);
        self.report_newcomers(pass, incident, newcomers, covered, &mut report);

        let age = pass.now.since(incident.began);
        let refresh_interval = REFRESH_INTERVAL_MIN.max(DurationMs::from_ms(age.as_ms() / 10));
        let may_refresh = pass.now.since(incident.reported) >= refresh_interval;
        if may_refresh {
            self.report_advice(pass, incident, &mut report);
        }

        let are_figures_due = may_refresh && self.unrecorded.contains_key(&number);
        if report == Report::default() && !are_figures_due {
            return None;
        }

        report.failed_requests = self.earlier_failures(pass, &report.problems, incident.watched_envs());
        report.failed_requests.extend(self.unrecorded.remove(&number).unwrap_or_default());
        let is_worse = has_worsened && pass.now.since(incident.turned) >= JOIN_WINDOW;
        Some(IncidentCommand::Update { number, report, is_worse })
    }

    fn close(
        &mut self,
        pass: Pass<'_>,
        number: u64,
        incident: &Incident,
        last: Timestamp,
    ) -> IncidentCommand {
        // An effect that has outlived its cause must last again, and then gets an incident of its own.
        for cause in &incident.active {
            if pass.survey.findings.contains_key(cause) {
                self.sightings.insert(cause.clone(), Sighting::first(pass.steady));
            }
        }

        IncidentCommand::Close {
            number,
            ended: pass.time_of(last),
            ending: ending(pass, &incident.root().cause),
            failed_requests: self.unrecorded.remove(&number).unwrap_or_default().into_iter().collect(),
        }
    }

    /// Reports the problems that affect more environments, or have been worse for a while. Returns whether one that was
    /// not critical before has become worse.
    fn report_changes(&mut self, pass: Pass<'_>, incident: &Incident, report: &mut Report) -> bool {
        let mut has_worsened = false;
        for recorded in incident.active_problems() {
            let Some(sighting) = self.sightings.get_mut(&recorded.cause) else { continue };
            let finding = pass.survey.findings.get(&recorded.cause);

            let is_worse = finding.is_some_and(|finding| finding.problem.is_worse_than(recorded));
            sighting.worse_since = if is_worse { sighting.worse_since.or(Some(pass.steady)) } else { None };
            let stays_worse = sighting.worse_since.is_some_and(|since| pass.steady.since(since) >= LASTING);

            let Some(Finding { problem, .. }) = finding else { continue };
            if report.problems.len() == REPORTED_PROBLEMS_MAX {
                continue;
            }
            if stays_worse {
                has_worsened |= !recorded.is_critical;

                // The first words stay in front, unless the problem has become an outage.
                let worse = if problem.is_critical && !recorded.is_critical {
                    merged(problem.clone(), recorded)
                } else {
                    merged(recorded.clone(), problem)
                };
                report.problems.push(Problem { since: recorded.since, ..worse });
            } else if !problem.affects.is_subset(&recorded.affects) && recorded.affects.len() < AFFECTED_MAX {
                let affects = recorded.affects.union(&problem.affects).copied().collect();
                report.problems.push(Problem { affects, ..recorded.clone() });
            }
        }
        has_worsened
    }

    /// Reports the problems whose next step has changed. One that has not been seen for a while has none.
    fn report_advice(&self, pass: Pass<'_>, incident: &Incident, report: &mut Report) {
        for recorded in incident.active_problems() {
            let cause = &recorded.cause;
            let is_reported =
                report.gone.contains(cause) || report.problems.iter().any(|problem| problem.cause == *cause);
            if is_reported || report.problems.len() == REPORTED_PROBLEMS_MAX {
                continue;
            }

            if let Some(Finding { problem, .. }) = pass.survey.findings.get(cause) {
                if problem.next != recorded.next {
                    report.problems.push(with_advice_of(recorded.clone(), problem));
                }
            } else if recorded.next.is_some() && pass.steady.since(self.last_seen(cause)) >= LASTING {
                report.problems.push(Problem { next: None, ..recorded.clone() });
            }
        }
    }

    /// The lasting problems that are in no incident, and could join one.
    fn newcomers<'a>(&self, pass: Pass<'a>, covered: &BTreeSet<IncidentCause>) -> Vec<&'a Finding> {
        let mut newcomers = Vec::new();
        for finding in pass.survey.findings() {
            // A further machine that fails is news, whenever that happens.
            let cause = &finding.problem.cause;
            let is_machine = matches!(cause, IncidentCause::Machine(_));
            if !is_machine && !covered.contains(cause) && self.has_lasted(finding) {
                newcomers.push(finding);
            }
        }
        newcomers
    }

    /// Adds the newcomers that an open incident explains to its report.
    fn report_newcomers(
        &self,
        pass: Pass<'_>,
        incident: &Incident,
        newcomers: &[&Finding],
        covered: &mut BTreeSet<IncidentCause>,
        report: &mut Report,
    ) {
        // Only a problem that is there now explains another, with the environments that it affects now.
        let present: Vec<&Finding> =
            incident.active.iter().filter_map(|active| pass.survey.findings.get(active)).collect();

        let room = REPORTED_PROBLEMS_MAX.min(PROBLEMS_MAX - incident.problems.len());
        for finding in newcomers {
            let cause = &finding.problem.cause;
            let is_explained = present.iter().any(|root| explains(pass.state, &root.problem, finding));
            if !is_explained || covered.contains(cause) {
                continue;
            }

            let began_with_it = self.first_seen(pass, finding).since(incident.turned) < JOIN_WINDOW;
            if !began_with_it && !finding.is_indirect {
                continue;
            }

            // If only this event is full, the problem joins with the next one.
            if report.problems.len() < room {
                report.problems.push(self.dated(pass, finding));
                covered.insert(cause.clone());
            } else if room == REPORTED_PROBLEMS_MAX {
                covered.insert(cause.clone());
            }
        }
    }

    /// Opens an incident for each problem that has lasted, together with the problems that it explains.
    fn open_lasting(&self, pass: Pass<'_>, covered: &mut BTreeSet<IncidentCause>) -> Vec<IncidentCommand> {
        let mut commands = Vec::new();
        let mut allowance = Allowance::of(pass.state, pass.now);
        for finding in pass.survey.findings() {
            if covered.contains(&finding.problem.cause) || !self.has_lasted(finding) {
                continue;
            }

            // An effect waits until its cause has lasted too, or has gone.
            let mut root = find_root(pass, finding, covered);
            if self.precedes_machine(finding, root) {
                root = finding;
            }
            if !root.problem.cause.is_peer_of(&finding.problem.cause) {
                continue;
            }

            if !allowance.permits(&root.problem) {
                continue;
            }
            allowance.spend(&root.problem);

            let mut group = vec![root];
            covered.insert(root.problem.cause.clone());
            for other in pass.survey.findings() {
                let is_free = !covered.contains(&other.problem.cause) && !other.is_of_deploy;
                if is_free
                    && !self.precedes_machine(other, root)
                    && is_explained_by_group(pass.state, &group, other)
                {
                    covered.insert(other.problem.cause.clone());
                    group.push(other);
                }
            }

            // Those that do not fit into the first event join with the next.
            group.truncate(REPORTED_PROBLEMS_MAX);
            let problems: Vec<Problem> = group.into_iter().map(|member| self.dated(pass, member)).collect();
            let failed_requests = self.earlier_failures(pass, &problems, BTreeSet::new());
            commands.push(IncidentCommand::Open(Report { problems, gone: Vec::new(), failed_requests }));
        }
        commands
    }

    /// Whether the problem of an app began too early to be an effect of the failed machine that `root` is about.
    fn precedes_machine(&self, finding: &Finding, root: &Finding) -> bool {
        let (IncidentCause::Machine(_), IncidentCause::Env(..)) =
            (&root.problem.cause, &finding.problem.cause)
        else {
            return false;
        };
        let Some(of_machine) = self.sightings.get(&root.problem.cause) else { return false };
        let Some(of_app) = self.sightings.get(&finding.problem.cause) else { return false };
        of_machine.first.since(of_app.first) > MACHINE_LAG
    }

    /// The requests that have failed since these problems began, in the environments that are not `counted` already.
    fn earlier_failures(
        &self,
        pass: Pass<'_>,
        problems: &[Problem],
        mut counted: BTreeSet<EnvId>,
    ) -> Vec<(EnvId, u64)> {
        let mut totals = Vec::new();
        for problem in problems {
            let start = problem.since.minus(LOOK_BACK);
            for env in problem.envs() {
                let mut total = 0_u64;
                for (time, count) in self.recent_failures.get(&env).into_iter().flatten() {
                    if pass.time_of(*time) >= start {
                        total = total.saturating_add(*count);
                    }
                }

                if counted.insert(env) && total > 0 {
                    totals.push((env, total));
                }
            }
        }
        totals
    }
}

impl Sighting {
    const fn first(now: Timestamp) -> Self {
        Self { first: now, last: now, present_ms: 0, worse_since: None }
    }
}

fn quiet_time(incident: &Incident) -> DurationMs {
    let factor = 2_u64.saturating_pow(incident.reopenings);
    DurationMs::from_ms(QUIET_MIN.as_ms().saturating_mul(factor)).min(QUIET_MAX)
}

/// A problem with the words of `first`, and with all that either says.
fn merged(mut first: Problem, second: &Problem) -> Problem {
    for line in &second.lines {
        if first.lines.len() < LINES_MAX && !first.lines.contains(line) {
            first.lines.push(line.clone());
        }
    }

    first.is_critical |= second.is_critical;
    first.alerts.extend(&second.alerts);
    first.affects.extend(&second.affects);
    first
}

/// A recorded problem with the next step of the `present` one, and with the sentence that explains that step.
fn with_advice_of(mut recorded: Problem, present: &Problem) -> Problem {
    const LATER: &str = "Later: ";

    recorded.lines.retain(|line| !line.starts_with(LATER));
    if let Some(line) = present.lines.first()
        && !recorded.lines.contains(line)
    {
        recorded.lines.push(format!("{LATER}{line}"));
    }
    Problem { next: present.next.clone(), ..recorded }
}

/// The first failure without an incident that explains a finding, or else the finding itself.
fn find_root<'a>(pass: Pass<'a>, finding: &'a Finding, covered: &BTreeSet<IncidentCause>) -> &'a Finding {
    for (cause, candidate) in pass.survey.findings.range(..&finding.problem.cause) {
        let may_open_soon = candidate.delay <= LASTING && !candidate.is_of_deploy && !covered.contains(cause);
        if may_open_soon && explains(pass.state, &candidate.problem, finding) {
            return candidate;
        }
    }
    finding
}

/// Whether the root of a new incident, or one of its peers, explains a finding.
fn is_explained_by_group(state: &State, group: &[&Finding], finding: &Finding) -> bool {
    let root = &group[0].problem.cause;
    let mut peers = group.iter().filter(|member| root.is_peer_of(&member.problem.cause));
    finding.delay <= LASTING && peers.any(|peer| explains(state, &peer.problem, finding))
}

/// Whether one problem is the likely reason for another that begins at about the same time.
fn explains(state: &State, root: &Problem, finding: &Finding) -> bool {
    let effect = &finding.problem.cause;
    if root.cause.is_peer_of(effect) {
        return true;
    }

    let IncidentCause::Env(env, part) = effect else { return false };
    if *part == EnvPart::Waiting {
        return false;
    }
    match &root.cause {
        IncidentCause::Machine(name) => {
            root.affects.contains(env) && (finding.is_indirect || runs_on(state, *env, name))
        }
        IncidentCause::Shared { .. } => root.affects.contains(env) && finding.is_indirect,
        IncidentCause::Env(root_env, _) => root_env == env && root.cause.is_about_service(),
    }
}

/// Whether an environment has an instance or a volume on a host.
fn runs_on(state: &State, env: EnvId, host: &Name) -> bool {
    let Some(node) = state.node_names.get(host) else { return false };
    state.instances_of(env).any(|(_, instance)| instance.node == *node && instance.holds_memory())
        || state.volumes.of_env(env).any(|(_, volume)| volume.node == *node && volume.is_current())
}

/// Why a cause is gone. The message must not say that something has recovered when a user has taken it away.
fn ending(pass: Pass<'_>, cause: &IncidentCause) -> Ending {
    let state = pass.state;
    match cause {
        IncidentCause::Env(env, _) if state.is_deleted(*env) => Ending::Deleted,
        IncidentCause::Env(env, EnvPart::Serving) if is_switched_off(state, *env) => Ending::Stopped,
        IncidentCause::Env(env, EnvPart::Serving) if pass.survey.asleep_envs.contains(env) => Ending::Asleep,
        IncidentCause::Machine(name) => {
            let is_server =
                state.members.values().any(|member| member.name == *name && member.removed.is_none());
            if is_server || state.node_names.contains_key(name) { Ending::Recovered } else { Ending::Deleted }
        }
        IncidentCause::Env(..) | IncidentCause::Shared { .. } => Ending::Recovered,
    }
}

fn is_switched_off(state: &State, env: EnvId) -> bool {
    state.envs.get(&env).is_some_and(|env| state.wanted(env).values().all(|count| *count == 0))
}
