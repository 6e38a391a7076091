//! Views fail independently, and are identical when rebuilt.

use crate::sim_cluster::{SimCluster, manifest};
use holdfast_domain::{
    Envelope, Event,
    view::{self, Checkpointed, Fault, View, Views},
};
use holdfast_types::{
    DeployId, DurationMs, EventId, OrgId, ReleaseId,
    plan::{Change, Reason},
};

fn log() -> Vec<Envelope> {
    let mut sim = SimCluster::new();
    sim.add_host("n1", 512);
    sim.apply(manifest("shop", "1", &[("web", 2, 32)], Some("shop.example"))).expect("accepted");
    sim.run(8);
    sim.log.clone()
}

fn folded(log: &[Envelope]) -> Views {
    let mut views = Views::new();
    log.iter().for_each(|envelope| views.apply(envelope));
    views
}

/// Counts events, and fails at one of them.
#[derive(Clone, Default, serde::Serialize)]
struct Fragile {
    count: u64,
    poison: u64,
}

impl View for Fragile {
    const NAME: &'static str = "fragile";

    fn apply(&mut self, envelope: &Envelope) -> Result<(), Fault> {
        if envelope.id.get() == self.poison {
            return Err(Fault::Missing { event: envelope.id, what: "a row".into() });
        }
        self.count += 1;
        Ok(())
    }
}

#[test]
fn failed_view_stays_at_checkpoint() {
    let log = log();
    let mut held =
        Checkpointed { view: Fragile { poison: 5, count: 0 }, checkpoint: EventId::ZERO, quarantine: None };
    log.iter().for_each(|envelope| held.apply(envelope));
    assert_eq!(held.checkpoint, EventId::new(4));
    assert_eq!(held.view.count, 4);
    let quarantine = held.quarantine.expect("the view is quarantined");
    assert_eq!(quarantine.event, EventId::new(5));
    assert_eq!(quarantine.fault.to_string(), "event 5 is about a row, which is not in the view");
}

/// Counts events, panics after it has counted the fifth, and panics when it is serialized.
#[derive(Clone, Default)]
struct Panicking(u64);

impl View for Panicking {
    const NAME: &'static str = "panicking";

    fn apply(&mut self, _: &Envelope) -> Result<(), Fault> {
        self.0 += 1;
        assert!(self.0 < 5, "a bug in a view");
        Ok(())
    }
}

impl serde::Serialize for Panicking {
    fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        panic!("a bug in a row")
    }
}

#[test]
fn panicked_view_keeps_no_half_applied_event() {
    let log = log();
    let event = EventId::new(5);
    let expected = Some(view::Quarantine { event, fault: Fault::Panic { event } });
    for batch in [1, 3, log.len()] {
        let mut held = Checkpointed::<Panicking>::default();
        log.chunks(batch).for_each(|envelopes| held.apply_all(envelopes));
        assert_eq!((held.view.0, held.checkpoint.get()), (4, 4), "batches of {batch}");
        assert_eq!(held.quarantine, expected);
    }
    let mut held = Checkpointed::<Panicking>::default();
    log.iter().for_each(|envelope| held.apply(envelope));
    assert_eq!((held.view.0, held.checkpoint.get()), (0, 0), "without a copy it is emptied");
    assert_eq!(held.quarantine, expected);
    assert_eq!(held.fingerprint(), None);
}

#[test]
fn quarantined_view_blocks_no_others_and_is_rebuilt() {
    let mut log = log();
    let mut views = folded(&log);
    // An event that is not in the real log, to simulate a bug in a view.
    let mut foreign = log.last().expect("a log").clone();
    foreign.id = foreign.id.next();
    foreign.event = Event::DeployRolling { deploy: DeployId::from_u128(1) };
    views.apply(&foreign);
    log.push(foreign.clone());
    let stuck = views.quarantined("apps").expect("it has no such row");
    assert_eq!(stuck.event, foreign.id);
    assert_eq!(views.checkpoint("apps").map(EventId::next), Some(foreign.id));
    assert_eq!(views.quarantined("config"), None);
    assert_eq!(views.checkpoint("config"), Some(foreign.id));
    log.pop();
    let before = views.fingerprint("apps");
    views.replace("apps", folded(&log));
    assert_eq!(views.quarantined("apps"), None);
    assert_eq!(views.fingerprint("apps"), before, "it stood at the last event that fitted");
    assert_eq!(views.checkpoint("nonsense"), None);
}

#[test]
fn a_gap_quarantines_every_view_instead_of_being_skipped() {
    let log = log();
    let mut views = folded(&log[..3]);
    views.apply(&log[4]);
    for name in view::NAMES {
        let quarantine = views.quarantined(name).expect("an event is missing");
        assert_eq!(quarantine.fault, Fault::Gap { checkpoint: EventId::new(3), given: EventId::new(5) });
    }
}

#[test]
fn only_the_newest_deploys_keep_their_timelines() {
    let log = log();
    let mut history = view::DeployHistory::default();
    log.iter().for_each(|envelope| history.apply(envelope).expect("it fits"));
    let first = *history.deploys.keys().next().expect("a deploy");
    let mut again =
        log.iter().find(|it| matches!(it.event, Event::DeployStarted { .. })).expect("its start").clone();
    for later in 1..=view::TIMELINES_KEPT as u128 {
        assert!(!history.deploys[&first].timeline.bars.is_empty(), "{later}");
        if let Event::DeployStarted { deploy, .. } = &mut again.event {
            *deploy = DeployId::from_u128(u128::MAX - later);
        }
        history.apply(&again).expect("it fits");
    }
    assert_eq!(history.deploys[&first].timeline, view::Timeline { bars: Vec::new(), is_partial: true });
}

/// Applies a release and the start of its deploy to a scope. Ids are made from `number`.
fn deploy_again(history: &mut view::DeployHistory, log: &[Envelope], number: u128, scope: &str) {
    for original in log {
        let mut event = original.event.clone();
        match &mut event {
            Event::ReleaseCreated { release, .. } => *release = ReleaseId::from_u128(number),
            Event::DeployStarted { deploy, release, .. } => {
                *deploy = DeployId::from_u128(number);
                *release = ReleaseId::from_u128(number);
            }
            _ => continue,
        }
        history.apply(&numbered(original, event, number, scope)).expect("it fits");
    }
}

/// Like `original`, with an id that is made from `number`.
fn numbered(original: &Envelope, event: Event, number: u128, scope: &str) -> Envelope {
    let id = EventId::new(number as u64 * 100 + original.id.get());
    Envelope { id, scope: Some(scope.parse().expect("a scope")), event, ..original.clone() }
}

fn stored_bytes(history: &view::DeployHistory) -> usize {
    postcard::to_vec(history).expect("encoded").len()
}

/// Numbers from here on are stored in the same number of bytes.
const FIRST_NUMBER: u128 = 1000;

#[test]
fn views_stop_growing_with_deploys() {
    let log = log();
    let mut history = folded(&log).deploys().clone();
    let serving = *history.deploys.keys().next().expect("a deploy");
    let mut numbers = FIRST_NUMBER..;
    let mut sizes = Vec::new();
    for _ in 0..2 {
        for number in numbers.by_ref().take(view::ACTIVITY_KEPT + 1) {
            deploy_again(&mut history, &log, number, "env:main/shop/prod");
        }
        sizes.push(stored_bytes(&history));
    }
    assert_eq!(sizes[0], sizes[1]);
    assert_eq!(history.deploys.len(), view::DEPLOYS_KEPT + 1);
    assert!(history.deploys.contains_key(&serving), "the last deploy that succeeded stays");
}

#[test]
fn crashes_are_folded_and_push_no_deploy_out() {
    let log = log();
    let mut history = folded(&log).deploys().clone();
    let ready = log.iter().rfind(|envelope| envelope.event.kind() == "instance.ready").expect("an instance");
    let Event::InstanceChanged { instance, seen, .. } = ready.event else { unreachable!("it is a change") };
    let mut last = log.last().expect("a log").clone();
    let entries_before = history.activity.newest(last.id, usize::MAX, |_, _| true).len();

    // First come lone crashes, and then a loop in which two reasons alternate.
    let mut crashes = vec![(Reason::Killed, 2 * 3600); view::ACTIVITY_KEPT];
    crashes.extend([(Reason::Exited, 30), (Reason::OomKilled, 30)].repeat(view::ACTIVITY_KEPT));
    for (reason, seconds) in crashes {
        let change = Change::Crashed { reason, detail: String::new(), restarts: 1 };
        let event = Event::InstanceChanged { instance, report: 9, seen, change };
        let at = last.at.plus(DurationMs::from_secs(seconds));
        last = Envelope { id: last.id.next(), at, event, ..ready.clone() };
        history.apply(&last).expect("it fits");
    }

    let entries = history.activity.newest(last.id, usize::MAX, |_, _| true);
    assert_eq!(entries.len(), entries_before + view::CRASH_SERIES_KEPT);
    let mut newest = Vec::new();
    for (event, topic) in history.activity.newest(last.id, 3, |_, _| true) {
        let series = history.activity.crash_series(topic, event).expect("a crash");
        newest.push((series.reason, series.count));
    }
    assert_eq!(newest, [(Reason::OomKilled, 100), (Reason::Exited, 100), (Reason::Killed, 1)]);
    assert!(history.activity.newest(last.id, 3, |_, _| false).is_empty());
}

#[test]
fn views_stop_growing_with_deleted_previews() {
    let log = log();
    let last = log.last().expect("a log");
    let mut history = folded(&log).deploys().clone();
    let env = *history.envs.keys().next().expect("an environment");
    let mut numbers = FIRST_NUMBER..;
    let mut sizes = Vec::new();
    for _ in 0..2 {
        for number in numbers.by_ref().take(view::DELETED_TOPICS_KEPT) {
            let scope = format!("preview:main/shop/pr-{number}");
            deploy_again(&mut history, &log, number, &scope);
            let deleted = Event::EnvironmentDeleted { env, org: OrgId::from_u128(1), confirmed: None };
            history.apply(&numbered(last, deleted, number, &scope)).expect("it fits");
        }
        sizes.push(stored_bytes(&history));
    }
    assert_eq!(sizes[0], sizes[1]);
}

#[test]
fn fingerprints_differ_by_rows_and_checkpoint() {
    let log = log();
    for name in view::NAMES {
        let mut seen: Vec<[u8; 32]> =
            (0..=log.len()).map(|count| folded(&log[..count]).fingerprint(name).expect("known")).collect();
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen.len(), log.len() + 1, "{name}");
    }
}

#[test]
fn deploys_keep_their_whole_history() {
    let log = log();
    let views = folded(&log);
    let deploy = views.deploys().deploys.values().next().expect("there was one");
    let steps: Vec<String> = deploy.steps.iter().map(|step| format!("{:?}", step.state)).collect();
    assert_eq!(steps, ["Started", "Rolling", "Cutover", "Succeeded"]);
    for step in &deploy.steps {
        let event = &log[step.mark.event.get() as usize - 1];
        assert_eq!(event.at, step.mark.at);
        assert!(event.event.kind().starts_with("deploy."));
    }
}
