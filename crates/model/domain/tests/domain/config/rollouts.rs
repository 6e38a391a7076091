//! Staged rollouts: a reader gets all of a release or none of it.

use super::{Fixture, Outcome, key, people, refusal, reviewed, set};
use crate::sim_cluster::{confirmed, crashed, kinds, manifest};
use holdfast_domain::{
    Actor, Command, Content,
    config::{ChangeStep, ConfigCommand, ConfigRefusal, Edit, Put, RolloutStep, Settings, Value},
    plan::{ClientReport, ClientReports, staging},
    state::{Reader, bucket},
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    ClientId, DurationMs, EventId, InstanceId, NamespaceId, NodeId, PersonId, Stages, ValueKind,
    plan::{Change, Reason},
};
use proptest::prelude::*;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

fn stages(text: &str) -> Stages {
    text.parse().expect("stages")
}

impl Fixture {
    fn write_in(&mut self, namespace: NamespaceId, edits: &[Edit], plan: &str) -> Outcome {
        let by = self.cid;
        let edits = edits.to_vec();
        let stages = stages(plan);
        self.send(by, ConfigCommand::WriteInStages { namespace, edits, note: "".into(), stages })
    }

    /// Applies a step to the rollout of the current release.
    fn rollout(&mut self, by: PersonId, namespace: NamespaceId, step: RolloutStep) -> Outcome {
        let release = self.sim.state.config.namespaces[&namespace].release;
        self.send(by, ConfigCommand::Rollout { namespace, release, step })
    }

    fn stage(&self, namespace: NamespaceId) -> Option<u8> {
        Some(self.sim.state.config.rollout(namespace)?.stage)
    }

    fn client(&self, client: &str, namespace: NamespaceId, at: &str) -> Option<String> {
        self.read_as(Reader::Client(client), namespace, at)
    }
}

#[test]
fn percentage_buckets_match_documentation() {
    let namespace = NamespaceId::from_u128(1);
    assert_eq!(namespace.to_string(), "ns_00000000000000000000000001");
    let buckets = ["web-1", "web-2", "web-3"].map(|client| bucket(namespace, 7, client));
    assert_eq!(buckets, [37, 19, 29]);
}

#[test]
fn rolls_out_to_named_clients_then_percentage_then_all() {
    let (mut fixture, [shop, child]) = Fixture::with_namespaces(["shop", "shop/eu"]);
    fixture.write(shop, &[set("a", "old"), set("b", "old")]).expect("written");
    fixture.write_in(shop, &[set("a", "new"), set("c", "new")], "canary;100%").expect("begun");
    let all = |fixture: &Fixture, reader: Reader<'_>, at| {
        ["a", "b", "c"].map(|key| fixture.read_as(reader, at, key))
    };
    let [old, new] = ["old", "new"].map(|text| Some(text.to_owned()));
    for at in [shop, child] {
        assert_eq!(all(&fixture, Reader::Anonymous, at), [old.clone(), old.clone(), None]);
        assert_eq!(all(&fixture, Reader::Client("web"), at), [old.clone(), old.clone(), None]);
        assert_eq!(all(&fixture, Reader::Client("canary"), at), [new.clone(), old.clone(), new.clone()]);
    }
    let ann = fixture.ann;
    let seen = RolloutStep::Promote { stage: 0 };
    fixture.rollout(ann, shop, seen.clone()).expect("promoted");
    assert_eq!(fixture.client("web", child, "a"), new);
    assert_eq!(fixture.read(child, "a"), old, "an anonymous reader gets it last");
    assert!(
        matches!(refusal(fixture.rollout(ann, shop, seen)), ConfigRefusal::OtherStage { .. }),
        "looked at before"
    );
    let busy = refusal(fixture.write(shop, &[set("b", "newer")]));
    assert!(matches!(busy, ConfigRefusal::GoesOut { release: 2, .. }), "{busy}");
    fixture.rollout(ann, shop, RolloutStep::Promote { stage: 1 }).expect("finished");
    assert_eq!(fixture.read(child, "a"), new);
    fixture.write(shop, &[set("b", "newer")]).expect("free again");
}

#[test]
fn abort_restores_values_and_moves_review_base() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let ann = fixture.ann;
    let bob = fixture.bob;
    let cid = fixture.cid;
    let publish = |fixture: &mut Fixture, edits: &[Edit], plan: &str| {
        let change = fixture.propose(cid, shop, edits);
        fixture.approve(bob, change).expect("approved");
        let stages = stages(plan);
        fixture.step(ann, change, ChangeStep::PublishInStages { stages }).expect("published")
    };
    publish(&mut fixture, &[set("a", "old")], "");
    publish(&mut fixture, &[set("a", "new"), set("b", "new")], "canary");
    fixture.propose(cid, shop, &[set("a", "other")]);
    let no = fixture.rollout(cid, shop, RolloutStep::Abort { why: "".into() });
    assert!(matches!(refusal(no), ConfigRefusal::NotAReviewer { .. }), "a developer publishes nothing here");
    let aborted = fixture.rollout(bob, shop, RolloutStep::Abort { why: "errors".into() }).expect("aborted");
    assert_eq!(kinds(&aborted), ["rollout.aborted", "change.reopened"]);
    for reader in [Reader::Anonymous, Reader::Client("canary"), Reader::Newest] {
        assert_eq!(fixture.read_as(reader, shop, "a").as_deref(), Some("old"));
        assert_eq!(fixture.read_as(reader, shop, "b"), None);
    }
    assert_eq!((fixture.version(shop, "a"), fixture.version(shop, "b")), (3, 2));
    let row = &fixture.sim.views.config().namespaces[&shop];
    let [first, last] = [1, 3].map(|release| row.version_at(&key("a"), release).expect("a version"));
    assert_eq!((first.became, first.held), (last.became, last.held), "the log holds the value once");
    assert_eq!(row.releases.len(), 3);
}

#[test]
fn secret_restored_by_abort_stays_secret_after_removal() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    let ann = fixture.ann;
    let open = Value::new(ValueKind::Secret, b"hunter2", "", &[]).expect("a secret");
    let sealed = Put::Set(Arc::new(open.sealed(&vec![7; 40].into())));
    fixture.write(shop, &[Edit { put: sealed, ..set("a", "") }]).expect("written");
    fixture.write_in(shop, &[set("a", "for all to read")], "canary").expect("begun");
    fixture.rollout(ann, shop, RolloutStep::Abort { why: "".into() }).expect("aborted");
    fixture.write(shop, &[Edit { put: Put::Delete, ..set("a", "") }]).expect("taken away");
    assert!(fixture.sim.state.config.is_secret(shop, &key("a")));
}

#[test]
fn operator_reverts_release_with_break_glass() {
    let mut fixture = Fixture::new();
    let ann = fixture.ann;
    let bob = fixture.bob;
    let cid = fixture.cid;
    let reviewers = Some(people(&[bob]));
    let shop = fixture.namespace("shop", Settings { reviewers, ..reviewed() });
    let change = fixture.propose(cid, shop, &[set("a", "bad")]);
    fixture.approve(bob, change).expect("approved");
    fixture.step(bob, change, ChangeStep::PublishInStages { stages: stages("canary") }).expect("begun");
    let glass = |fixture: &Fixture, change| ChangeStep::BreakGlass {
        shown: Content::of_change(&fixture.sim.state, change),
        confirmed: confirmed("orders fail"),
    };
    let cure = fixture.draft(cid, shop, &[set("b", "good")]);
    let step = glass(&fixture, cure);
    assert!(matches!(refusal(fixture.step(ann, cure, step)), ConfigRefusal::GoesOut { release: 1, .. }));
    for (who, step) in [
        (ann, RolloutStep::Promote { stage: 0 }),
        (ann, RolloutStep::Finish),
        (cid, RolloutStep::Abort { why: "".into() }),
    ] {
        let no = refusal(fixture.rollout(who, shop, step));
        assert!(matches!(no, ConfigRefusal::NotAReviewer { .. }), "{no}");
    }
    fixture.rollout(ann, shop, RolloutStep::Pause { why: "errors".into() }).expect("paused");
    fixture.rollout(ann, shop, RolloutStep::Abort { why: "errors".into() }).expect("aborted");
    let step = glass(&fixture, cure);
    fixture.step(ann, cure, step).expect("nothing is in its way");
    assert_eq!((fixture.read(shop, "a"), fixture.read(shop, "b").as_deref()), (None, Some("good")));
}

#[test]
fn scheduled_change_waits_for_rollout_and_holds_on_abort() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    let ann = fixture.ann;
    let cid = fixture.cid;
    let minute = DurationMs::from_secs(60);
    let later = |fixture: &mut Fixture, at: &str| {
        let soon = Some(fixture.sim.now.plus(minute));
        let change = fixture.propose(cid, shop, &[set(at, "later")]);
        fixture.step(cid, change, ChangeStep::Schedule { at: soon }).expect("scheduled");
        change
    };
    fixture.write(shop, &[set("a", "old")]).expect("written");
    let one = later(&mut fixture, "b");
    fixture.write_in(shop, &[set("a", "new")], "canary").expect("begun");
    fixture.sim.wait(minute);
    assert!(fixture.publish_due().is_empty(), "it waits for the rollout");
    // The publish step was planned before the rollout started.
    let due = Command::Config(ConfigCommand::Change { change: one, step: ChangeStep::PublishDue });
    assert!(fixture.sim.ok(due).is_empty(), "it is late, and not suspended");
    fixture.rollout(ann, shop, RolloutStep::Finish).expect("finished");
    assert_eq!(fixture.publish_due(), ["change.published"]);
    let two = later(&mut fixture, "c");
    fixture.write_in(shop, &[set("a", "newer")], "canary").expect("begun");
    fixture.sim.wait(minute);
    let aborted = fixture.rollout(ann, shop, RolloutStep::Abort { why: "errors".into() }).expect("aborted");
    assert_eq!(kinds(&aborted), ["rollout.aborted", "change.suspended"]);
    assert!(fixture.publish_due().is_empty());
    let why = fixture.change(two).suspended.clone().expect("a reason");
    assert_wording!("change behind an aborted rollout", why);
    fixture.step(cid, two, ChangeStep::Publish).expect("nothing else is missing");
}

#[test]
fn finds_next_stage_after_any_event_among_many_releases() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    let ann = fixture.ann;
    for nth in 0..40 {
        fixture.write_in(shop, &[set("a", &nth.to_string())], "canary;50%").expect("begun");
        if nth % 3 > 0 {
            fixture.rollout(ann, shop, RolloutStep::Promote { stage: 0 }).expect("promoted");
        }
        let end = if nth % 4 > 0 { RolloutStep::Finish } else { RolloutStep::Abort { why: "".into() } };
        fixture.rollout(ann, shop, end).expect("ended");
    }
    let row = &fixture.sim.views.config().namespaces[&shop];
    let moves =
        row.outgoing.iter().flat_map(|out| out.moves.iter().map(|(event, _)| *event).chain(out.ended));
    let moves: BTreeSet<EventId> = moves.collect();
    for at in 0..=fixture.sim.state.head.get() {
        let next = moves.range(EventId::new(at + 1)..).next().copied();
        assert_eq!(row.goes_further_after(EventId::new(at)), next, "after {at}");
    }
}

#[test]
fn default_stages_apply_and_are_inherited() {
    let (mut fixture, [shop, child]) = Fixture::with_namespaces(["shop", "shop/eu"]);
    let set_stages = |stages| ConfigCommand::SetStages { namespace: shop, stages, expect: None };
    fixture.send(fixture.ann, set_stages(Some(stages("canary:1m")))).expect("set");
    fixture.write(child, &[set("a", "1")]).expect("written");
    assert_eq!((fixture.stage(child), fixture.read(child, "a")), (Some(0), None));
    fixture.write_in(shop, &[set("a", "1")], "").expect("at once, as it says itself");
    assert_eq!((fixture.stage(shop), fixture.read(shop, "a").as_deref()), (None, Some("1")));
    fixture.send(fixture.ann, set_stages(None)).expect("set");
    fixture.delete_namespace(child, Some(confirmed("not needed"))).expect("deleted mid-rollout");
    assert!(fixture.sim.state.config.staged.is_empty());
}

struct Watcher {
    fixture: Fixture,
    shop: NamespaceId,
    fleet: ClientReports,
}

impl Watcher {
    fn new(plan: &str) -> Self {
        let (mut fixture, shop) = Fixture::with_shop(Settings::default());
        let fleet = ClientReports { since: fixture.sim.now, ..ClientReports::default() };
        fixture.write_in(shop, &[set("a", "new")], plan).expect("begun");
        Self { fixture, shop, fleet }
    }

    fn report(&mut self, client: &str, trouble: Option<&str>) {
        self.report_by(Actor::Person(self.fixture.ann), client, trouble);
    }

    fn report_by(&mut self, by: Actor, client: &str, trouble: Option<&str>) {
        let at = self.fixture.sim.now;
        let event = self.fixture.sim.state.head;
        let trouble = trouble.map(str::to_owned);
        let report = ClientReport { by, since: at, at, event, release: 1, trouble, stays: true };
        let client: ClientId = client.parse().expect("an id");
        self.fleet.reports.entry(self.shop).or_default().insert(client, report);
    }

    /// Time passes, and the planner runs.
    fn wait(&mut self, seconds: u64) -> Option<u8> {
        self.fixture.sim.wait(DurationMs::from_secs(seconds));
        for step in staging(&self.fixture.sim.state, &self.fleet, self.fixture.sim.now) {
            self.fixture.sim.ok(step.command);
        }
        self.fixture.stage(self.shop)
    }

    /// A node with an instance that reads the namespace, and is ready.
    fn node(&mut self, node_name: &str) -> (NodeId, InstanceId) {
        let sim = &mut self.fixture.sim;
        let node = sim.add_agent(node_name, 1024);
        sim.lease_all();
        let mut manifest = manifest("shop", "1", &[("web", 1, 64)], None);
        manifest.config.namespaces = vec!["shop".parse().expect("a path")];
        sim.apply(manifest).expect("applied");
        for _ in 0..9 {
            while sim.plan() > 0 {}
            sim.agents(&mut |_, _| Change::Ready);
        }
        let (instance, found) = sim.state.instances_on(node).next().expect("it is placed there");
        assert!(found.was_ready, "{found:?}");
        (node, instance)
    }

    #[track_caller]
    fn step(&mut self, step: RolloutStep) {
        self.fixture.rollout(self.fixture.ann, self.shop, step).expect("accepted");
    }

    fn paused(&self) -> Option<String> {
        self.fixture.sim.state.config.rollout(self.shop)?.paused.as_ref().map(ToString::to_string)
    }
}

#[test]
fn rollout_advances_when_due_and_healthy() {
    let mut watcher = Watcher::new("canary:10s;50%:20s;100%");
    assert_eq!(watcher.wait(9), Some(0));
    watcher.report("canary", None);
    assert_eq!(watcher.wait(1), Some(1));
    assert_eq!(watcher.wait(19), Some(1));
    // A new leader has to collect client reports first.
    watcher.fleet = ClientReports { since: watcher.fixture.sim.now, ..ClientReports::default() };
    assert_eq!(watcher.wait(19), Some(1));
    assert_eq!(watcher.wait(1), Some(2));
    assert_eq!(watcher.wait(100_000), Some(2), "a stage without a time is promoted by hand");
}

#[test]
fn rollout_pauses_when_unhealthy_and_resumes_on_request() {
    let mut watcher = Watcher::new("c1,c2,c3,c4,c5,c6,c7,c8,c9,c10,c11:10s;50%:10s");
    watcher.report("other", Some("has not got it"));
    (1..=11).for_each(|nth| watcher.report(&format!("c{nth}"), None));
    watcher.report("c1", Some("slow"));
    assert_eq!((watcher.wait(1), watcher.paused()), (Some(0), None), "one of eleven is not too many");
    watcher.report("c2", Some("slow"));
    assert_eq!(watcher.wait(1), Some(0));
    let why = watcher.paused().expect("it is paused");
    assert_eq!(why, "2 of 11 clients that have it are unhealthy, for example c1: slow");
    assert_eq!(watcher.wait(100), Some(0));
    watcher.step(RolloutStep::Resume);
    assert_eq!((watcher.wait(11), watcher.paused()), (Some(0), None), "it waits for new reports");
    (1..=11).for_each(|nth| watcher.report(&format!("c{nth}"), None));
    assert_eq!(watcher.wait(1), Some(1));
}

#[test]
fn child_namespace_report_does_not_override_client_health() {
    let mut watcher = Watcher::new("canary:10s;100%");
    let child = watcher.fixture.namespace("shop/eu", Settings::default());
    watcher.report("canary", None);
    assert_eq!(watcher.wait(1), Some(0));
    let at = watcher.fixture.sim.now;
    let event = watcher.fixture.sim.state.head;
    let by = Actor::Person(watcher.fixture.cid);
    let trouble = Some("nothing is well".to_owned());
    let bad = ClientReport { by, since: at, at, event, release: 0, trouble, stays: true };
    watcher.fleet.reports.entry(child).or_default().insert("canary".parse().expect("an id"), bad.clone());
    assert_eq!((watcher.wait(9), watcher.paused()), (Some(1), None));
    watcher.fleet.reports.remove(&watcher.shop);
    let lately = ClientReport { at: watcher.fixture.sim.now, ..bad };
    watcher.fleet.reports.entry(child).or_default().insert("canary".parse().expect("an id"), lately);
    watcher.wait(1);
    assert!(watcher.paused().is_some(), "it is the only report of that client");
}

#[test]
fn node_is_unhealthy_when_consuming_instance_fails() {
    let mut watcher = Watcher::new("one:10s;100%:10s");
    let (node, instance) = watcher.node("one");
    watcher.report_by(Actor::Node(node), "one", None);
    assert_eq!((watcher.wait(1), watcher.paused()), (Some(0), None));
    watcher.fixture.sim.report(instance, crashed(Reason::Exited));
    watcher.wait(1);
    let why = watcher.paused().expect("it is paused");
    let down = "one: web of shop/prod was ready and is down: exited";
    assert_eq!(why, format!("1 of 1 clients that have it are unhealthy, for example {down}"));
    // After a manual step, earlier failures do not count against the rollout.
    watcher.wait(1);
    watcher.step(RolloutStep::Resume);
    watcher.report_by(Actor::Node(node), "one", None);
    assert_eq!((watcher.wait(10), watcher.paused()), (Some(1), None));
    watcher.fixture.sim.report(instance, Change::Ready);
    watcher.report_by(Actor::Node(node), "one", None);
    watcher.wait(1);
    watcher.fixture.sim.report(instance, Change::Unready { detail: String::new() });
    watcher.wait(1);
    assert_wording!("instance is down", watcher.paused().expect("a reason"));
}

#[test]
fn silent_client_is_unhealthy_unless_it_exited() {
    let mut watcher = Watcher::new("canary:1h;100%");
    let shop = watcher.shop;
    let edit_reports = |watcher: &mut Watcher, change: fn(&mut ClientReport)| {
        watcher.fleet.reports.get_mut(&shop).into_iter().flatten().for_each(|(_, report)| change(report));
    };
    watcher.report("canary", None);
    // The client died before it could report the release.
    edit_reports(&mut watcher, |report| report.event = EventId::ZERO);
    assert_eq!((watcher.wait(89), watcher.paused()), (Some(0), None), "a report may be lost");
    watcher.wait(1);
    let why = watcher.paused().expect("it is paused");
    assert_eq!(why, "1 of 1 clients that have it are unhealthy, for example canary: it stopped reporting");
    watcher.wait(1);
    watcher.step(RolloutStep::Resume);
    assert_eq!((watcher.wait(1), watcher.paused()), (Some(0), None), "it goes on without that client");
    watcher.report("canary", None);
    edit_reports(&mut watcher, |report| report.stays = false);
    assert_eq!((watcher.wait(300), watcher.paused()), (Some(0), None), "it has ended");
}

#[test]
fn client_silent_before_release_is_not_counted_as_failed() {
    let mut watcher = Watcher::new("one:1m;two:1h;100%");
    watcher.report("two", None);
    assert_eq!(watcher.wait(60), Some(1));
    assert_eq!((watcher.wait(60), watcher.paused()), (Some(1), None), "the release may be the cure");
    // A client that got the release in the previous stage goes silent in this one.
    let mut watcher = Watcher::new("one:1m;two:1h;100%");
    watcher.report("one", None);
    assert_eq!(watcher.wait(60), Some(1));
    watcher.wait(30);
    assert_wording!("silent client", watcher.paused().expect("a reason"));
}

#[test]
fn instance_down_before_release_is_not_counted_as_failed() {
    let mut watcher = Watcher::new("one:10s;other:1h;100%");
    let (node, instance) = watcher.node("one");
    watcher.fixture.sim.report(instance, crashed(Reason::Exited));
    watcher.fixture.sim.wait(DurationMs::from_secs(1));
    watcher.step(RolloutStep::Promote { stage: 0 });
    watcher.fixture.sim.wait(DurationMs::from_secs(1));
    let given_up = Change::Failed { reason: Reason::CommandInvalid, detail: String::new() };
    watcher.fixture.sim.report(instance, given_up);
    watcher.report_by(Actor::Node(node), "one", None);
    assert_eq!((watcher.wait(1), watcher.paused()), (Some(1), None));
}

#[derive(Clone, Debug)]
enum Act {
    Write { keys: Vec<(u8, Option<u8>)>, plan: u8, other: bool },
    Step { step: u8, other: bool },
}

const PLANS: [&str; 5] = ["", "c1,c2;10%;50%", "30%;60%;100%", "c3", "1%;c4;2%"];

fn act() -> impl Strategy<Value = Act> {
    let edit = (0..4u8, prop::option::weighted(0.7, any::<u8>()));
    let keys = prop::collection::vec(edit, 1..4);
    prop_oneof![
        2 => (keys, 0..5u8, any::<bool>()).prop_map(|(keys, plan, other)| Act::Write { keys, plan, other }),
        3 => (0..9u8, any::<bool>()).prop_map(|(step, other)| Act::Step { step, other }),
    ]
}

type Values = BTreeMap<String, Option<String>>;

/// The values of each release of one namespace, and the clients that have the newest.
#[derive(Default)]
struct Model {
    releases: Vec<Values>,
    reached: BTreeSet<usize>,
}

struct Run {
    fixture: Fixture,
    namespaces: [NamespaceId; 2],
    models: [Model; 2],
    clients: Vec<String>,
}

impl Run {
    fn new() -> Self {
        let (fixture, namespaces) = Fixture::with_namespaces(["shop", "other"]);
        let models = namespaces.map(|_| Model { releases: vec![Values::default()], ..Model::default() });
        Self { fixture, namespaces, models, clients: (0..40).map(|nth| format!("c{nth}")).collect() }
    }

    /// A namespace's own values, as a reader sees them.
    fn values(&self, nth: usize, reader: Reader<'_>) -> Values {
        let seen = self.fixture.sim.state.config.seen(self.namespaces[nth], reader);
        let mut values = Values::new();
        seen.effective_after("", None, |key, _, entry| {
            let text =
                entry.value().map(|value| String::from_utf8_lossy(value.bytes.as_bytes()).into_owned());
            values.insert(key.to_string(), text);
            true
        });
        values
    }

    fn act(&mut self, act: Act) {
        let nth = match &act {
            Act::Write { other, .. } | Act::Step { other, .. } => usize::from(*other),
        };
        let ann = self.fixture.ann;
        let before = self.release(nth);
        match act {
            Act::Write { keys, plan, .. } => {
                let keys: BTreeMap<u8, Option<u8>> = keys.into_iter().collect();
                let edit = |(at, text): (&u8, &Option<u8>)| {
                    let edit = set(&format!("k{at}"), &text.unwrap_or(0).to_string());
                    if text.is_some() { edit } else { Edit { put: Put::Inherit, ..edit } }
                };
                let edits: Vec<Edit> = keys.iter().map(edit).collect();
                // May be rejected: a rollout is in progress, or the key does not exist.
                let _ = self.fixture.write_in(self.namespaces[nth], &edits, PLANS[usize::from(plan)]);
            }
            Act::Step { step, .. } => {
                let stage = self.fixture.stage(self.namespaces[nth]).unwrap_or(0);
                let step = match step {
                    0 => RolloutStep::Finish,
                    1 => RolloutStep::Pause { why: "look".into() },
                    2 => RolloutStep::Resume,
                    3 => RolloutStep::Abort { why: "no".into() },
                    _ => RolloutStep::Promote { stage },
                };
                let aborts = matches!(step, RolloutStep::Abort { .. });
                let older = self.models[nth].releases.iter().rev().nth(1).cloned();
                if self.fixture.rollout(ann, self.namespaces[nth], step).is_ok() && aborts {
                    assert_eq!(
                        Some(self.values(nth, Reader::Newest)),
                        older,
                        "an abort restores what was there"
                    );
                }
            }
        }
        if self.release(nth) > before {
            let values = self.values(nth, Reader::Newest);
            self.models[nth].releases.push(values);
            self.models[nth].reached.clear();
        }
        (0..2).for_each(|nth| self.check(nth));
    }

    fn release(&self, nth: usize) -> u32 {
        self.fixture.sim.state.config.namespaces[&self.namespaces[nth]].release
    }

    /// Every client reads one whole release and never goes back.
    fn check(&mut self, nth: usize) {
        let goes_out = self.fixture.sim.state.config.rollout(self.namespaces[nth]).is_some();
        let [.., newest] = &self.models[nth].releases[..] else { unreachable!("there is one") };
        let older = self.models[nth].releases.iter().rev().nth(1).filter(|_| goes_out).unwrap_or(newest);
        assert_eq!(self.values(nth, Reader::Anonymous), *older);
        let number = self.release(nth);
        let mut reached = BTreeSet::new();
        for (at, client) in self.clients.iter().enumerate() {
            let reader = Reader::Client(client);
            let (release, _) = self.fixture.sim.state.config.seen(self.namespaces[nth], reader).release();
            let has_it = release == number;
            assert!(has_it || goes_out && release + 1 == number);
            assert_eq!(self.values(nth, reader), if has_it { newest.clone() } else { older.clone() });
            reached.extend(has_it.then_some(at));
        }
        assert!(self.models[nth].reached.is_subset(&reached), "who has it keeps it");
        self.models[nth].reached = reached;
    }

    /// Usage is accounted for, and the log and a snapshot give the same state.
    fn end(&self) {
        let state = &self.fixture.sim.state;
        let kept = |id| state.config.rollout(id).map_or(0, |rollout| rollout.bytes);
        let bytes: u64 = self.namespaces.iter().map(|id| state.config.namespaces[id].bytes + kept(*id)).sum();
        assert_eq!(state.config.usage[&self.fixture.sim.org].bytes, bytes);
        self.fixture.sim.assert_replays();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn release_reads_are_atomic_and_monotonic(
        acts in prop::collection::vec(act(), 1..40),
    ) {
        let mut run = Run::new();
        acts.into_iter().for_each(|act| run.act(act));
        run.end();
    }
}
