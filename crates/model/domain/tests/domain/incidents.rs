//! Incidents: when they open and close, what is one cause, and which channel hears of them.

use crate::sim_cluster::{SimCluster, manifest, name};
use holdfast_domain::{
    Command, Event, NodeCommand, NodeHealth, Rejection, Subject,
    incidents::{
        APP_OPENINGS_MAX, CLOSED_KEPT, Ending, EnvPart, Finding, Incident, IncidentCause, IncidentChange,
        IncidentCommand, IncidentEvent, LASTING, OPENINGS_MAX, Problem, Report, Survey, Watch,
    },
    webhooks::{Channel, ChannelKind, WebhookCommand},
};
use holdfast_types::{
    AlertKind, DurationMs, EnvId, RoleScope, Timestamp, WebhookId,
    plan::{Change, Reason},
};
use std::collections::BTreeSet;

const SURVEY_INTERVAL_SECS: u64 = 2;

/// A cluster with the apps `shop` and `blog` on the host `one`, and a channel that hears everything.
struct Fixture {
    sim: SimCluster,
    watch: Watch,
    shop: EnvId,
    blog: EnvId,
    ops: WebhookId,
    /// The requests of `shop` that fail between two surveys.
    failing_requests: u64,
}

impl Fixture {
    fn new() -> Self {
        let mut sim = SimCluster::new();
        sim.add_agent("one", 512);
        for app in ["shop", "blog"] {
            sim.apply(manifest(app, "1.5", &[("web", 1, 64)], None)).expect("applied");
        }
        sim.lease_all();
        sim.plan();

        let ops = create_channel(&mut sim, "ops", &AlertKind::ALL, None);
        let shop = sim.env("shop", "prod");
        let blog = sim.env("blog", "prod");
        Self { watch: Watch::new(sim.now), sim, shop, blog, ops, failing_requests: 0 }
    }

    /// Lets time pass while the list has these problems.
    fn run(&mut self, seconds: u64, findings: &[&Finding]) {
        for _ in 0..seconds / SURVEY_INTERVAL_SECS {
            let mut survey = Survey::default();
            for finding in findings {
                survey.add((*finding).clone());
            }
            if self.failing_requests > 0 {
                survey.failed_requests.insert(self.shop, self.failing_requests);
            }
            self.survey(&survey);
        }
    }

    fn survey(&mut self, survey: &Survey) {
        self.sim.wait(DurationMs::from_secs(SURVEY_INTERVAL_SECS));
        for command in self.watch.step(&self.sim.state, survey, self.sim.now, self.sim.now) {
            self.sim.ok(Command::Incident(command));
        }
    }

    fn of_env(&self, env: EnvId, part: EnvPart, alerts: &[AlertKind]) -> Finding {
        let scope = self.sim.state.env_scope(env).expect("it exists");
        finding(IncidentCause::Env(env, part), scope, &self.sim.state.env_label(env), alerts)
    }

    fn down(&self, env: EnvId) -> Finding {
        self.of_env(env, EnvPart::Serving, &[AlertKind::AppDown, AlertKind::AppDegraded])
    }

    fn degraded(&self, env: EnvId) -> Finding {
        self.of_env(env, EnvPart::Serving, &[AlertKind::AppDegraded])
    }

    fn volume(&self, alert: AlertKind) -> Finding {
        self.of_env(self.shop, EnvPart::Volume("data".to_owned()), &[alert])
    }

    fn lost_host(&self, host: &str) -> Finding {
        let cause = IncidentCause::Machine(name(host));
        let mut host = finding(cause, RoleScope::Cluster, &format!("Host {host}"), &[AlertKind::NodeOffline]);
        host.problem.affects = BTreeSet::from([self.shop, self.blog]);
        host
    }

    /// The messages that wait for a channel, as `opened 1`.
    fn messages(&self, channel: WebhookId) -> Vec<String> {
        let mut messages = Vec::new();
        for id in &self.sim.state.webhooks.all[&channel].waiting {
            let event = &self.sim.log[id.get() as usize - 1].event;
            messages.push(match event {
                Event::Incident(change) => {
                    format!("{} {}", &event.kind()["incident.".len()..], change.number)
                }
                _ => event.kind().to_owned(),
            });
        }
        messages
    }

    fn incident(&self, number: u64) -> &Incident {
        &self.sim.state.incidents.all[&number]
    }

    fn silence(&mut self, number: u64, seconds: u64) {
        let duration = DurationMs::from_secs(seconds);
        self.sim.ok(Command::Incident(IncidentCommand::Silence { number, duration }));
    }
}

fn finding(cause: IncidentCause, scope: RoleScope, subject: &str, alerts: &[AlertKind]) -> Finding {
    let problem = Problem {
        cause,
        scope,
        since: Timestamp::ZERO,
        alerts: alerts.iter().copied().collect(),
        is_critical: matches!(alerts[0], AlertKind::AppDown | AlertKind::NodeOffline),
        subject: subject.to_owned(),
        status: "broken".to_owned(),
        lines: vec![format!("{subject}: {}", alerts[0])],
        next: None,
        affects: BTreeSet::new(),
    };
    Finding { problem, delay: LASTING, is_of_deploy: false, is_indirect: false }
}

fn create_channel(
    sim: &mut SimCluster,
    channel_name: &str,
    kinds: &[AlertKind],
    app: Option<&str>,
) -> WebhookId {
    sim.ok(Command::Webhook(WebhookCommand::CreateChannel {
        org: sim.org,
        name: name(channel_name),
        url: "https://chat.example/…".into(),
        alerts: kinds.iter().map(|kind| kind.as_str().into()).collect(),
        channel: Channel { kind: ChannelKind::Slack, target: vec![1].into() },
        app: app.map(name),
    }));
    sim.state.webhooks.channels[&(sim.org, name(channel_name))]
}

#[test]
fn lasting_problem_is_one_message_and_one_when_it_is_over() {
    let mut fixture = Fixture::new();
    let down = fixture.down(fixture.shop);
    let start = fixture.sim.now;

    fixture.run(20, &[&down]);
    assert!(fixture.messages(fixture.ops).is_empty(), "it has been seen for 18 s");
    fixture.run(3580, &[&down]);
    fixture.run(58, &[]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1"]);

    fixture.run(2, &[]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "closed 1"]);
    assert_eq!(fixture.incident(1).began, start.plus(DurationMs::from_secs(2)));
    assert_eq!(fixture.incident(1).ended, Some((start.plus(DurationMs::from_secs(3600)), Ending::Recovered)));
}

#[test]
fn short_problems_that_are_far_apart_are_no_incident() {
    let mut fixture = Fixture::new();
    let down = fixture.down(fixture.shop);
    for _ in 0..20 {
        fixture.run(16, &[&down]);
        fixture.run(62, &[]);
    }
    assert!(fixture.sim.state.incidents.all.is_empty());
}

#[test]
fn fast_flapping_is_one_incident() {
    let mut fixture = Fixture::new();
    let down = fixture.down(fixture.shop);
    for _ in 0..50 {
        fixture.run(10, &[&down]);
        fixture.run(30, &[]);
    }
    fixture.run(60, &[]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "closed 1"]);
}

#[test]
fn slow_flapping_is_one_incident_that_stops_sending() {
    let mut fixture = Fixture::new();
    let down = fixture.down(fixture.shop);
    for _ in 0..50 {
        fixture.run(40, &[&down]);
        fixture.run(100, &[]);
    }
    fixture.run(60, &[]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "closed 1", "reopened 1", "closed 1"]);

    fixture.run(600, &[]);
    fixture.run(40, &[&down]);
    assert_eq!(fixture.messages(fixture.ops)[4..], ["opened 2"]);
}

#[test]
fn new_leader_neither_loses_nor_reopens_an_incident() {
    let mut fixture = Fixture::new();
    let down = fixture.down(fixture.shop);
    fixture.run(600, &[&down]);

    // A new leader has no reports at first.
    fixture.watch = Watch::new(fixture.sim.now);
    fixture.run(30, &[]);
    fixture.run(600, &[&down]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1"]);

    fixture.watch = Watch::new(fixture.sim.now);
    fixture.run(60, &[]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "closed 1"]);
}

#[test]
fn incident_stays_open_while_health_is_unknown() {
    let mut fixture = Fixture::new();
    fixture.run(30, &[&fixture.down(fixture.shop)]);

    let mut blind = Survey::default();
    blind.unknown_envs.insert(fixture.shop);
    for _ in 0..100 {
        fixture.survey(&blind);
    }
    assert_eq!(fixture.messages(fixture.ops), ["opened 1"]);
}

#[test]
fn lost_host_is_one_message_for_each_channel_that_it_concerns() {
    let mut fixture = Fixture::new();
    let of_volumes = create_channel(&mut fixture.sim, "volumes", &[AlertKind::VolumeNodeLost], None);
    let of_blog = create_channel(&mut fixture.sim, "blog", &[AlertKind::AppDegraded], Some("blog"));
    let of_tasks = create_channel(&mut fixture.sim, "tasks", &[AlertKind::TaskFailed], None);
    let host = fixture.lost_host("one");
    let down = fixture.down(fixture.shop);
    let volume = fixture.volume(AlertKind::VolumeNodeLost);

    // Visitors notice it before the lease ends.
    fixture.run(10, &[&down]);
    let node = fixture.sim.node_named("one");
    fixture.sim.ok(Command::Node(NodeCommand::SetHealth { node, health: NodeHealth::Offline }));
    fixture.run(600, &[&host, &down, &volume]);
    fixture.run(40, &[&down]);
    fixture.run(200, &[]);

    for channel in [fixture.ops, of_volumes, of_blog] {
        assert_eq!(fixture.messages(channel), ["opened 1", "closed 1"]);
    }
    assert!(fixture.messages(of_tasks).is_empty());

    let state = &fixture.sim.state;
    let seen = state.problems_for_channel(&state.webhooks.all[&of_blog], &fixture.incident(1).problems);
    let lines: Vec<&String> = seen.iter().flat_map(|problem| &problem.lines).collect();
    assert_eq!(lines, ["blog/prod has a problem outside the app: Host one (broken)"]);
}

#[test]
fn hosts_that_fail_together_are_one_incident_and_a_later_one_is_news() {
    let mut fixture = Fixture::new();
    let [one, two, three] = ["one", "two", "three"].map(|host| fixture.lost_host(host));
    fixture.run(4, &[&two]);
    fixture.run(30, &[&one, &two]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1"]);

    fixture.run(30, &[&one, &two, &three]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "opened 2"]);
}

#[test]
fn app_that_stays_down_after_its_host_is_back_gets_its_own_incident() {
    let mut fixture = Fixture::new();
    let down = fixture.down(fixture.shop);
    fixture.run(100, &[&fixture.lost_host("one"), &down]);
    fixture.run(100, &[&down]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "closed 1", "opened 2"]);
}

#[test]
fn app_that_was_down_before_is_not_blamed_on_a_lost_host() {
    let mut fixture = Fixture::new();
    let down = fixture.down(fixture.shop);
    fixture.run(18, &[&down]);
    fixture.run(100, &[&fixture.lost_host("one"), &down]);
    fixture.run(100, &[&down]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "opened 2", "closed 2"]);
}

#[test]
fn incident_that_comes_back_keeps_what_it_was() {
    let mut fixture = Fixture::new();
    fixture.run(30, &[&fixture.down(fixture.shop)]);
    fixture.run(70, &[]);
    fixture.run(30, &[&fixture.degraded(fixture.shop)]);
    assert_eq!(
        fixture.incident(1).root().lines,
        ["shop/prod: app.degraded", "The time before: shop/prod: app.down"]
    );
}

#[test]
fn old_incident_hides_no_new_failure() {
    let mut fixture = Fixture::new();
    let host = fixture.lost_host("one");
    let full = fixture.volume(AlertKind::VolumeNearlyFull);
    fixture.run(300, &[&full]);
    fixture.run(300, &[&full, &host]);
    fixture.run(30, &[&full, &host, &fixture.down(fixture.shop)]);
    fixture.run(60, &[&full, &host]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "opened 2", "opened 3", "closed 3"]);
}

#[test]
fn full_volume_and_the_failure_that_it_causes_are_one_incident() {
    let mut fixture = Fixture::new();
    let full = fixture.volume(AlertKind::VolumeNearlyFull);
    let down = fixture.down(fixture.shop);
    fixture.run(30, &[&down]);
    fixture.run(300, &[&down, &full]);
    fixture.run(300, &[&full]);
    fixture.run(60, &[]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "closed 1"]);
}

#[test]
fn degraded_app_that_goes_down_later_is_reported_once_more() {
    let mut fixture = Fixture::new();
    let pager = create_channel(&mut fixture.sim, "pager", &[AlertKind::AppDown], None);
    let degraded = fixture.degraded(fixture.shop);
    let down = fixture.down(fixture.shop);

    fixture.run(600, &[&degraded]);
    fixture.run(10, &[&down]);
    fixture.run(10, &[&degraded]);
    assert!(fixture.messages(pager).is_empty(), "a moment is not enough");

    for _ in 0..3 {
        fixture.run(60, &[&down]);
        fixture.run(60, &[&degraded]);
    }
    fixture.run(60, &[]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "updated 1", "closed 1"]);
    assert_eq!(fixture.messages(pager), ["updated 1", "closed 1"]);
}

#[test]
fn fault_of_a_deploy_opens_no_incident_and_ends_none() {
    let mut fixture = Fixture::new();
    let of_deploy = Finding { is_of_deploy: true, ..fixture.degraded(fixture.shop) };
    fixture.run(300, &[&of_deploy]);
    assert!(fixture.messages(fixture.ops).is_empty());

    fixture.run(30, &[&fixture.down(fixture.shop)]);
    fixture.run(300, &[&of_deploy]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1"]);
}

#[test]
fn deleted_app_has_not_recovered() {
    let mut fixture = Fixture::new();
    fixture.run(30, &[&fixture.down(fixture.shop)]);
    fixture.sim.delete_env(fixture.shop).expect("deleted");
    fixture.run(60, &[]);
    assert_eq!(fixture.incident(1).ended.map(|(_, ending)| ending), Some(Ending::Deleted));
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "closed 1"]);
}

#[test]
fn app_that_has_fallen_asleep_has_not_recovered() {
    let mut fixture = Fixture::new();
    fixture.run(30, &[&fixture.down(fixture.shop)]);

    let mut asleep = Survey::default();
    asleep.asleep_envs.insert(fixture.shop);
    for _ in 0..30 {
        fixture.survey(&asleep);
    }
    assert_eq!(fixture.incident(1).ended.map(|(_, ending)| ending), Some(Ending::Asleep));
}

#[test]
fn figures_count_each_request_and_exit_once() {
    let mut fixture = Fixture::new();
    let down = fixture.down(fixture.shop);
    fixture.sim.agents(&mut |_, _| Change::Ready);
    let (instance, _) = fixture.sim.state.replicas_of(fixture.shop).next().expect("an instance");
    let crash = |reason, restarts| Change::Crashed { reason, detail: String::new(), restarts };

    // What happened long before does not count.
    fixture.sim.report(instance, crash(Reason::Exited, 1));
    fixture.failing_requests = 7;
    fixture.run(2, &[]);
    fixture.failing_requests = 0;
    fixture.run(100, &[]);

    // Requests fail for a while before the verdict says so.
    fixture.failing_requests = 3;
    fixture.sim.report(instance, crash(Reason::OomKilled, 2));
    fixture.run(10, &[]);
    fixture.run(190, &[&down]);
    fixture.sim.report(instance, crash(Reason::Exited, 3));
    fixture.failing_requests = 0;
    fixture.run(60, &[]);

    let figures = fixture.incident(1).figures_of([fixture.shop]);
    assert_eq!((figures.failed_requests, figures.exits, figures.memory_kills), (300, 2, 1));
}

#[test]
fn advice_follows_the_problem_without_a_message() {
    let mut fixture = Fixture::new();
    let advising = |line: &str, next: &str| {
        let mut finding = fixture.down(fixture.shop);
        finding.problem.lines = vec![line.to_owned()];
        finding.problem.next = Some(next.to_owned());
        finding
    };
    let restore = advising("both hosts are lost", "restore it");
    let promote = advising("the standby is back", "promote it");

    fixture.run(30, &[&restore]);
    fixture.run(30, &[&promote]);
    let problem = fixture.incident(1).root();
    assert_eq!(problem.next.as_deref(), Some("promote it"));
    assert_eq!(problem.lines, ["both hosts are lost", "Later: the standby is back"]);

    let events_before = fixture.sim.log.len();
    for _ in 0..900 {
        fixture.run(2, &[&restore]);
        fixture.run(2, &[&promote]);
    }
    assert!(fixture.sim.log.len() - events_before < 50, "{}", fixture.sim.log.len() - events_before);
    assert!(fixture.incident(1).root().lines.len() <= 2);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1"]);
}

#[test]
fn problem_that_is_no_longer_seen_advises_nothing() {
    let mut fixture = Fixture::new();
    let mut down = fixture.down(fixture.shop);
    down.problem.next = Some("restore it".to_owned());

    fixture.run(60, &[&down]);
    fixture.run(10, &[]);
    assert!(fixture.incident(1).root().next.is_some(), "a crash loop has such gaps");
    fixture.run(20, &[]);
    assert_eq!((fixture.incident(1).ended, fixture.incident(1).root().next.as_deref()), (None, None));
}

#[test]
fn long_incident_writes_few_events() {
    let mut fixture = Fixture::new();
    fixture.failing_requests = 1;
    let events_before = fixture.sim.log.len();
    fixture.run(86_400, &[&fixture.down(fixture.shop)]);
    assert!(fixture.sim.log.len() - events_before < 100, "{}", fixture.sim.log.len() - events_before);
}

#[test]
fn silence_holds_back_messages_and_then_says_how_it_stands() {
    let mut fixture = Fixture::new();
    let down = fixture.down(fixture.shop);
    fixture.run(30, &[&down]);

    // It ends and comes back while it is silenced, also after the usual time for a reopening.
    fixture.silence(1, 3600);
    fixture.run(900, &[]);
    fixture.run(2600, &[&down]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1"]);
    fixture.run(200, &[&down]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "silence_ended 1"]);

    fixture.silence(1, 600);
    fixture.run(700, &[]);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "silence_ended 1", "silence_ended 1"]);
    assert!(fixture.incident(1).ended.is_some());

    let too_long = IncidentCommand::Silence { number: 1, duration: DurationMs::from_secs(31 * 86_400) };
    assert!(matches!(fixture.sim.submit(Command::Incident(too_long)), Err(Rejection::Invalid { .. })));
}

#[test]
fn turning_a_silence_on_and_off_repeats_nothing_and_loses_nothing() {
    let mut fixture = Fixture::new();
    fixture.run(200, &[&fixture.degraded(fixture.shop)]);
    for _ in 0..50 {
        fixture.silence(1, 3600);
        fixture.silence(1, 0);
    }
    assert_eq!(fixture.messages(fixture.ops), ["opened 1"]);

    fixture.silence(1, 3600);
    fixture.run(30, &[&fixture.down(fixture.shop)]);
    fixture.silence(1, 0);
    assert_eq!(fixture.messages(fixture.ops), ["opened 1", "silence_ended 1"]);
}

#[test]
fn incident_that_is_long_over_cannot_silence_the_next_outage() {
    let mut fixture = Fixture::new();
    fixture.run(30, &[&fixture.down(fixture.shop)]);
    fixture.run(400, &[]);

    let silence = IncidentCommand::Silence { number: 1, duration: DurationMs::from_secs(3600) };
    assert!(matches!(fixture.sim.submit(Command::Incident(silence)), Err(Rejection::LifeCycle { .. })));
}

/// Failed tasks of an app, which need not exist.
fn failed_tasks(fixture: &Fixture, app: &str, count: usize) -> Vec<Finding> {
    let org = &fixture.sim.state.orgs[&fixture.sim.org].name;
    let mut tasks = Vec::new();
    for index in 0..count {
        let cause = IncidentCause::Env(fixture.blog, EnvPart::Task(name(&format!("{app}-{index}"))));
        let scope = RoleScope::Env(org.clone(), name(app), name("prod"));
        tasks.push(finding(cause, scope, app, &[AlertKind::TaskFailed]));
    }
    tasks
}

#[test]
fn flood_of_one_app_delays_no_other_app() {
    let mut fixture = Fixture::new();
    let flood = failed_tasks(&fixture, "blog", 50);
    let other = failed_tasks(&fixture, "shop", 1);
    let mut findings: Vec<&Finding> = flood.iter().collect();

    fixture.run(100, &findings);
    findings.push(&other[0]);
    fixture.run(24, &findings);
    assert_eq!(fixture.sim.state.incidents.open.len(), APP_OPENINGS_MAX + 1);
}

#[test]
fn flood_of_problems_is_bounded_and_delays_no_outage() {
    let mut fixture = Fixture::new();
    let mut tasks = Vec::new();
    for app in ["one", "two", "three", "four"] {
        tasks.extend(failed_tasks(&fixture, app, CLOSED_KEPT / 4 + 2));
    }
    let mut findings: Vec<&Finding> = tasks.iter().collect();

    fixture.run(100, &findings);
    assert_eq!(fixture.sim.state.incidents.open.len(), OPENINGS_MAX);

    // The volume is the root of this outage.
    let full = fixture.volume(AlertKind::VolumeNearlyFull);
    let down = fixture.down(fixture.shop);
    findings.extend([&full, &down]);
    fixture.run(24, &findings);
    assert_eq!(fixture.sim.state.incidents.open.len(), OPENINGS_MAX + 1);

    // Those that had to wait are not lost.
    fixture.run(7000, &findings);
    assert_eq!(fixture.sim.state.incidents.open.len(), tasks.len() + 1);
    fixture.run(60, &[]);
    assert_eq!(fixture.sim.state.incidents.all.len(), CLOSED_KEPT + 1);
}

#[test]
fn channel_with_all_alerts_of_version_1_0_hears_the_new_ones() {
    let mut fixture = Fixture::new();
    let old_kinds: Vec<AlertKind> = AlertKind::ALL.into_iter().filter(|kind| !kind.is_new_in_1_1()).collect();
    assert_eq!(old_kinds.len(), 22);
    let all = create_channel(&mut fixture.sim, "all", &old_kinds, None);
    let some = create_channel(&mut fixture.sim, "some", &old_kinds[1..], None);

    fixture.run(30, &[&fixture.down(fixture.shop)]);
    assert_eq!(fixture.messages(all), ["opened 1"]);
    assert!(fixture.messages(some).is_empty());
}

/// The events of incidents.
pub fn events() -> Vec<Event> {
    let env = EnvId::from_u128(4);
    let scope = RoleScope::Env(name("acme"), name("shop"), name("prod"));
    let causes = [
        IncidentCause::Machine(name("one")),
        IncidentCause::Shared { org: None, key: "links".to_owned() },
        IncidentCause::Env(env, EnvPart::Volume("data".to_owned())),
        IncidentCause::Env(env, EnvPart::Backups("data".to_owned())),
        IncidentCause::Env(env, EnvPart::Memory(name("web"))),
        IncidentCause::Env(env, EnvPart::Task(name("report"))),
        IncidentCause::Env(env, EnvPart::Waiting),
    ];
    let problem =
        finding(IncidentCause::Env(env, EnvPart::Serving), scope, "shop/prod", &AlertKind::ALL).problem;
    let report = Report { problems: vec![problem], gone: causes.to_vec(), failed_requests: vec![(env, 75)] };
    let time = Timestamp::from_ms(1_800_000_000_000);

    let changes = [
        IncidentChange::Opened(report),
        IncidentChange::Updated { report: Report::default(), is_worse: true },
        IncidentChange::Closed { ended: time, ending: Ending::Deleted, failed_requests: Vec::new() },
        IncidentChange::Reopened(Report::default()),
        IncidentChange::Silenced { until: time },
        IncidentChange::SilenceEnded { is_open: true },
    ];
    let subject = Subject::Environment(env);
    changes.into_iter().map(|change| Event::Incident(IncidentEvent { number: 1, subject, change })).collect()
}
