//! `published_as_approved`: under any sequence of writes, reviews, schedules, rollbacks, rule changes and
//! user changes, only content approved as it stands is published, except by a recorded break-glass.

use super::{Fixture, key, set, value};
use crate::sim_cluster::{confirmed, set_role};
use holdfast_domain::{
    Command, Content as Shown, Event, Role, State, UserCommand,
    config::{
        Author, ChangeStep, ConfigCommand, ConfigEvent, Edit, NamespaceChange, Put, Reviewers, Setting,
        Settings, Stage, VersionedEdit,
    },
    plan,
};
use holdfast_types::{ChangeId, ConfigKey, DurationMs, NamespaceId, PersonId, ValueKind};
use proptest::{prelude::*, strategy::ValueTree, test_runner::TestRunner};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

#[derive(Clone, Copy, Debug)]
enum Act {
    Draft { who: u8, key: u8, text: u8 },
    Edit { who: u8, nth: u8, key: u8, text: u8, rebase: bool },
    Drop { who: u8, nth: u8, key: u8 },
    Submit { nth: u8 },
    Approve { who: u8, nth: u8 },
    // Approves the revision seen earlier, which may be stale.
    ApproveSeen { who: u8, nth: u8 },
    Look { nth: u8 },
    Reject { who: u8, nth: u8 },
    Withdraw { who: u8, nth: u8 },
    Schedule { who: u8, nth: u8, seconds: u8 },
    Publish { who: u8, nth: u8 },
    // Submits, approves and publishes, as far as allowed.
    Through { nth: u8 },
    Direct { key: u8, text: u8 },
    RollBack { who: u8, key: u8 },
    // Other settings, of the namespace or of its parent. `named` has a bit for each reviewer; none if by
    // role.
    Rules { approvals: u8, four_eyes: bool, named: Option<u8>, above: bool },
    Demote { who: u8, back: bool },
    // A user is removed and replaced by another.
    Replace { who: u8 },
    // Confirms the current content, or the content seen earlier.
    BreakGlass { who: u8, nth: u8, seen: bool },
    Wait { seconds: u8 },
}

fn act() -> impl Strategy<Value = Act> {
    let who = 0..3u8;
    let key = 0..3u8;
    let text = 0..3u8;
    // Mostly picks the oldest open change, so that it makes progress.
    let nth = prop_oneof![4 => Just(0u8), 1 => 1..3u8].boxed();
    let back = prop::bool::weighted(0.8);
    prop_oneof![
        3 => (who.clone(), key.clone(), text.clone()).prop_map(|(who, key, text)| Act::Draft { who, key, text }),
        3 => (who.clone(), nth.clone(), key.clone(), text.clone(), any::<bool>())
            .prop_map(|(who, nth, key, text, rebase)| Act::Edit { who, nth, key, text, rebase }),
        1 => (who.clone(), nth.clone(), key.clone()).prop_map(|(who, nth, key)| Act::Drop { who, nth, key }),
        5 => nth.clone().prop_map(|nth| Act::Submit { nth }),
        6 => (who.clone(), nth.clone()).prop_map(|(who, nth)| Act::Approve { who, nth }),
        2 => (who.clone(), nth.clone()).prop_map(|(who, nth)| Act::ApproveSeen { who, nth }),
        2 => nth.clone().prop_map(|nth| Act::Look { nth }),
        1 => (who.clone(), nth.clone()).prop_map(|(who, nth)| Act::Reject { who, nth }),
        1 => (who.clone(), nth.clone()).prop_map(|(who, nth)| Act::Withdraw { who, nth }),
        2 => (who.clone(), nth.clone(), 1..9u8).prop_map(|(who, nth, seconds)| Act::Schedule { who, nth, seconds }),
        5 => (who.clone(), nth.clone()).prop_map(|(who, nth)| Act::Publish { who, nth }),
        3 => nth.clone().prop_map(|nth| Act::Through { nth }),
        1 => (key.clone(), text).prop_map(|(key, text)| Act::Direct { key, text }),
        1 => (who.clone(), key).prop_map(|(who, key)| Act::RollBack { who, key }),
        1 => (0..3u8, prop::bool::weighted(0.7), prop::option::weighted(0.3, 1..8u8), any::<bool>())
            .prop_map(|(approvals, four_eyes, named, above)| Act::Rules { approvals, four_eyes, named, above }),
        1 => (who.clone(), back).prop_map(|(who, back)| Act::Demote { who, back }),
        1 => who.clone().prop_map(|who| Act::Replace { who }),
        1 => (who, nth, any::<bool>()).prop_map(|(who, nth, seen)| Act::BreakGlass { who, nth, seen }),
        2 => (1..9u8).prop_map(|seconds| Act::Wait { seconds }),
    ]
}

type Content = BTreeMap<ConfigKey, VersionedEdit>;

/// A model of each change, derived from events independently of the state.
#[derive(Default)]
struct Oracle {
    changes: BTreeMap<ChangeId, ChangeModel>,
    versions: BTreeMap<ConfigKey, u32>,
    rules: Rules,
    /// Published after a review.
    reviewed: usize,
    /// Published without one.
    unreviewed: usize,
}

/// The current review requirements.
#[derive(Clone, Debug, Default)]
struct Rules {
    approvals: u8,
    four_eyes: bool,
    named: Option<u8>,
    above: bool,
}

impl Rules {
    fn settings(&self, people: &[PersonId; 3]) -> Settings {
        let is_named = |mask: u8, nth: usize| mask & (1 << nth) != 0;
        let named = |mask| (0..3).filter(|nth| is_named(mask, *nth)).map(|nth| people[nth]).collect();
        Settings {
            direct: Some(false),
            approvals: Some(self.approvals),
            four_eyes: Some(self.four_eyes),
            reviewers: Some(match self.named {
                Some(mask) => Reviewers { roles: [].into(), people: named(mask) },
                None => Reviewers::by_role(),
            }),
            ..Settings::default()
        }
    }
}

#[derive(Default)]
struct ChangeModel {
    content: Content,
    writers: BTreeSet<Author>,
    approvals: Vec<(Author, Content)>,
}

impl Oracle {
    fn observe(&mut self, event: &Event, reviewers: &BTreeSet<PersonId>) {
        let Event::Config(event) = event else { return };
        match event {
            ConfigEvent::Drafted { change, by, edits, .. } => {
                let record = self.changes.entry(*change).or_default();
                record.writers.insert(*by);
                record.content.extend(edits.iter().map(|edit| (edit.key.clone(), edit.clone())));
            }
            ConfigEvent::Edited { change, by, edits, dropped, rebased, .. } => {
                let record = self.changes.get_mut(change).expect("drafted before");
                record.writers.insert(*by);
                dropped.iter().for_each(|key| drop(record.content.remove(key)));
                record.content.extend(edits.iter().map(|edit| (edit.key.clone(), edit.clone())));
                for (key, base) in rebased {
                    record.content.get_mut(key).expect("it is there").base = *base;
                }
            }
            ConfigEvent::Approved { change, by, .. } => {
                let record = self.changes.get_mut(change).expect("drafted before");
                assert!(!self.rules.four_eyes || !record.writers.contains(by), "four eyes");
                assert!(matches!(by, Author::Person(id) if reviewers.contains(id)), "only reviewers");
                let content = record.content.clone();
                record.approvals.push((*by, content));
            }
            ConfigEvent::Rejected { change, .. } => {
                self.changes.get_mut(change).expect("drafted before").approvals.clear();
            }
            ConfigEvent::Written { edits, .. } => edits.iter().for_each(|edit| self.publish(edit)),
            ConfigEvent::Published { change, break_glass: Some(confirmed), .. } => {
                assert!(!confirmed.reason.is_empty(), "it says why");
                let record = self.changes.remove(change).expect("drafted before");
                self.unreviewed += 1;
                record.content.values().for_each(|edit| self.publish(edit));
            }
            ConfigEvent::Published { change, by, break_glass: None, .. } => {
                let is_reviewer = |by: &Author| matches!(by, Author::Person(id) if reviewers.contains(id));
                assert!(is_reviewer(by), "only reviewers publish, also when it was scheduled");
                let record = self.changes.remove(change).expect("drafted before");
                let counts =
                    |by: &Author| is_reviewer(by) && (!self.rules.four_eyes || !record.writers.contains(by));
                let yes: BTreeSet<Author> = (record.approvals.iter())
                    .filter(|(by, content)| *content == record.content && counts(by))
                    .map(|(by, _)| *by)
                    .collect();
                let needed = usize::from(self.rules.approvals.max(u8::from(self.rules.four_eyes)));
                assert!(yes.len() >= needed, "published without approval as it stands");
                self.reviewed += 1;
                record.content.values().for_each(|edit| self.publish(edit));
            }
            _ => {}
        }
    }

    fn publish(&mut self, edit: &VersionedEdit) {
        let version = self.versions.entry(edit.key.clone()).or_default();
        assert_eq!(edit.base, *version, "it rests on what was there");
        *version += 1;
    }
}

/// A deliberately injected bug, which the oracle must detect.
#[derive(Clone, Copy, Debug)]
enum Mistake {
    /// An edit keeps the approvals.
    ApprovalsKept,
    /// A conflicting release silently rebases the change and keeps its approvals.
    BasesFollow,
    /// Editors of a change are not counted as its authors.
    WritersForgotten,
}

struct Run {
    mistake: Option<Mistake>,
    fixture: Fixture,
    /// The namespace that `shop` inherits from.
    above: NamespaceId,
    shop: NamespaceId,
    people: [PersonId; 3],
    oracle: Oracle,
    observed: usize,
    seen: BTreeMap<ChangeId, ((u32, [u8; 32]), Shown)>,
}

fn at(nth: u8) -> &'static str {
    ["a", "b", "c"][usize::from(nth)]
}

impl Run {
    fn new() -> Self {
        let mut fixture = Fixture::new();
        fixture.sim.ok(set_role(fixture.cid, Role::Operator));
        let above = fixture.namespace("all", Settings::default());
        let shop = fixture.namespace("all/shop", Settings::default());
        let people = [fixture.ann, fixture.bob, fixture.cid];
        let oracle = Oracle::default();
        let observed = fixture.sim.log.len();
        let seen = BTreeMap::new();
        let mut run = Self { mistake: None, observed, fixture, above, shop, people, oracle, seen };
        run.rule(Rules { approvals: 1, four_eyes: true, ..Rules::default() });
        run
    }

    fn who(&self, nth: u8) -> PersonId {
        self.people[usize::from(nth)]
    }

    fn step(&mut self, who: u8, nth: u8, step: ChangeStep) {
        let found = self.fixture.sim.state.config.changes.keys().nth(usize::from(nth)).copied();
        if let Some(change) = found {
            // The step may be refused.
            let _ = self.fixture.step(self.who(who), change, step);
        }
    }

    fn nth(&self, nth: u8) -> Option<(ChangeId, (u32, [u8; 32]))> {
        let (id, change) = self.fixture.sim.state.config.changes.iter().nth(usize::from(nth))?;
        Some((*id, (change.revision, change.hash)))
    }

    /// Sets the rules on the parent, with `shop` inheriting them, or on `shop`, with a permissive parent.
    fn rule(&mut self, rules: Rules) {
        let settings = rules.settings(&self.people);
        if rules.above {
            self.fixture.set_namespace(self.above, settings);
            let inherit = [Setting::Direct, Setting::Approvals, Setting::FourEyes, Setting::Reviewers].into();
            self.fixture
                .change_namespace(self.shop, NamespaceChange { inherit, ..NamespaceChange::default() });
        } else {
            let direct = Some(true);
            let approvals = Some(0);
            let four_eyes = Some(false);
            let lax = Settings { direct, approvals, four_eyes, ..Settings::default() };
            self.fixture.set_namespace(self.above, lax);
            self.fixture.set_namespace(self.shop, settings);
        }
        self.oracle.rules = rules;
    }

    fn act(&mut self, act: Act) {
        let before = self.mistake.map(|mistake| (mistake, self.fixture.sim.state.clone()));
        self.perform(act);
        if let Some((mistake, before)) = before {
            self.err(mistake, &before);
        }
    }

    /// Alters the state as this bug would have.
    fn err(&mut self, mistake: Mistake, before: &State) {
        let config = &mut self.fixture.sim.state.config;
        let shop = config.namespaces[&self.shop].clone();
        for (id, old) in &before.config.changes {
            let Some(change) = config.changes.get_mut(id).map(Arc::make_mut) else { continue };
            let was_reopened = change.moved.is_some() && old.moved.is_none();
            match mistake {
                Mistake::WritersForgotten => change.writers = old.writers.clone(),
                Mistake::ApprovalsKept if change.steps > old.steps => {
                    change.stage = old.stage;
                    change.approvals = old.approvals.clone();
                }
                Mistake::BasesFollow if was_reopened => {
                    change.stage = old.stage;
                    change.approvals = old.approvals.clone();
                    for key in old.edits.keys() {
                        let version = shop.entries.get(key).map_or(0, |entry| entry.version);
                        change.edits.get_mut(key).expect("it was there before").edit.base = version;
                    }
                }
                Mistake::ApprovalsKept | Mistake::BasesFollow => {}
            }
        }
    }

    fn perform(&mut self, act: Act) {
        let draft =
            |edit: Edit| ConfigCommand::Draft { namespace: self.shop, title: "t".into(), edits: vec![edit] };
        match act {
            Act::Draft { who, key, text } => {
                let command = draft(set(at(key), &text.to_string()));
                let _ = self.fixture.send(self.who(who), command);
            }
            Act::Edit { who, nth, key, text, rebase } => {
                let edits = vec![set(at(key), &text.to_string())];
                self.step(who, nth, ChangeStep::Edit { title: None, edits, drop: vec![], rebase });
            }
            Act::Drop { who, nth, key: dropped } => {
                let drop = vec![key(at(dropped))];
                self.step(who, nth, ChangeStep::Edit { title: None, edits: vec![], drop, rebase: true });
            }
            Act::Submit { nth } => self.step(0, nth, ChangeStep::Submit),
            Act::Through { nth } => {
                self.act(Act::Submit { nth });
                (0..3).for_each(|who| self.act(Act::Approve { who, nth }));
                self.act(Act::Publish { who: 0, nth });
            }
            Act::Look { nth } => {
                let state = &self.fixture.sim.state;
                let found = self.nth(nth).map(|(id, seen)| (id, (seen, Shown::of_change(state, id))));
                self.seen.extend(found);
            }
            Act::Approve { who, nth } => {
                if let Some((_, (revision, hash))) = self.nth(nth) {
                    self.step(who, nth, ChangeStep::Approve { revision, hash });
                }
            }
            Act::ApproveSeen { who, nth } => {
                let seen = self.nth(nth).and_then(|(id, _)| self.seen.get(&id).cloned());
                if let Some(((revision, hash), _)) = seen {
                    self.step(who, nth, ChangeStep::Approve { revision, hash });
                }
            }
            Act::Reject { who, nth } => {
                if let Some((_, (revision, _))) = self.nth(nth) {
                    self.step(who, nth, ChangeStep::Reject { revision, reason: "no".into() });
                }
            }
            Act::Withdraw { who, nth } => self.step(who, nth, ChangeStep::Withdraw { reason: "".into() }),
            Act::Schedule { who, nth, seconds } => {
                let at = Some(self.fixture.sim.now.plus(DurationMs::from_secs(seconds.into())));
                self.step(who, nth, ChangeStep::Schedule { at });
            }
            Act::Publish { who, nth } => self.step(who, nth, ChangeStep::Publish),
            Act::Direct { key, text } => self.write_directly(key, text),
            Act::RollBack { who, key: back } => {
                let put = if back == 0 { Put::Delete } else { value(ValueKind::String, "0") };
                let command = draft(Edit { put, ..set(at(back), "") });
                let _ = self.fixture.send(self.who(who), command);
            }
            Act::Rules { approvals, four_eyes, named, above } => {
                self.rule(Rules { approvals, four_eyes, named, above });
            }
            Act::Demote { who, back } => {
                let role = if back { Role::Operator } else { Role::Viewer };
                self.fixture.sim.ok(set_role(self.who(who), role));
            }
            Act::Replace { who } => self.replace(who),
            Act::BreakGlass { who, nth, seen } => self.break_glass(who, nth, seen),
            Act::Wait { seconds } => self.wait(seconds),
        }
        self.observe();
    }

    /// Temporarily allows direct writes, and writes.
    fn write_directly(&mut self, key: u8, text: u8) {
        let rules = self.oracle.rules.clone();
        let open = Settings { direct: Some(true), ..rules.settings(&self.people) };
        self.fixture.set_namespace(self.shop, open);
        let _ = self.fixture.write(self.shop, &[set(at(key), &text.to_string())]);
        self.rule(rules);
    }

    fn break_glass(&mut self, who: u8, nth: u8, seen: bool) {
        let Some((id, _)) = self.nth(nth) else { return };
        let before = self.seen.get(&id).filter(|_| seen).map(|(_, shown)| shown.clone());
        let shown = before.unwrap_or_else(|| Shown::of_change(&self.fixture.sim.state, id));
        self.step(who, nth, ChangeStep::BreakGlass { shown, confirmed: confirmed("fire") });
    }

    fn replace(&mut self, who: u8) {
        self.fixture
            .sim
            .ok(Command::User(UserCommand::Remove { person: self.who(who), hand_over: Default::default() }));
        let user = format!("p{}", self.fixture.sim.log.len());
        self.people[usize::from(who)] = self.fixture.sim.add_user(&user, Role::Operator);
        // Names in the rules resolve to the current users.
        self.rule(self.oracle.rules.clone());
    }

    /// Advances time and publishes due changes, as the platform does.
    fn wait(&mut self, seconds: u8) {
        self.fixture.sim.wait(DurationMs::from_secs(seconds.into()));
        for step in plan::publishing(&self.fixture.sim.state, self.fixture.sim.now) {
            self.fixture.sim.ok(step.command);
            self.observe();
        }
        let left = plan::publishing(&self.fixture.sim.state, self.fixture.sim.now);
        assert!(left.is_empty(), "published or suspended, and nothing is due twice: {left:?}");
    }

    fn observe(&mut self) {
        let state = &self.fixture.sim.state;
        let rules = &self.oracle.rules;
        let is_reviewer = |id: &PersonId| match (rules.named, self.people.iter().position(|own| own == id)) {
            (_, None) => false,
            (Some(mask), Some(nth)) => mask & (1 << nth) != 0,
            (None, Some(_)) => state.people[id].role == Role::Operator,
        };
        let reviewers: BTreeSet<PersonId> = self.people.iter().copied().filter(is_reviewer).collect();
        for envelope in &self.fixture.sim.log[self.observed..] {
            self.oracle.observe(&envelope.event, &reviewers);
        }
        self.observed = self.fixture.sim.log.len();
    }

    /// Checks that the state, the oracle and the views agree.
    fn check(&self) {
        let config = &self.fixture.sim.state.config;
        let shop = &config.namespaces[&self.shop];
        let versions: BTreeMap<ConfigKey, u32> =
            shop.entries.iter().map(|(key, entry)| (key.clone(), entry.version)).collect();
        assert_eq!(versions, self.oracle.versions);
        let bytes: u64 =
            shop.entries.values().filter_map(|entry| entry.value()).map(|value| value.size()).sum();
        let proposed: u64 = config.changes.values().map(|change| change.bytes).sum();
        assert_eq!(shop.bytes, bytes);
        assert_eq!(config.usage[&self.fixture.sim.org].bytes, bytes + proposed);
        let touched: usize = config.changes.values().map(|change| change.edits.len()).sum();
        assert_eq!((config.touched.len(), config.open.len()), (touched, config.changes.len()));
        for (id, change) in &config.changes {
            let row = &self.fixture.sim.views.config().changes[id];
            assert_eq!(
                (row.stage, row.revision, row.edits.len()),
                (change.stage, change.revision, change.edits.len())
            );
            assert!(change.stage != Stage::Draft || change.approvals.is_empty());
            assert_eq!((row.hash, row.approvals as usize), (change.hash, change.approvals.len()));
        }
        let unreviewed = self.fixture.sim.views.config().unreviewed;
        assert_eq!(unreviewed.count as usize, self.oracle.unreviewed);
        self.fixture.sim.assert_replays();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(192))]

    #[test]
    fn publishes_only_approved_revisions(acts in prop::collection::vec(act(), 1..60)) {
        let mut run = Run::new();
        acts.into_iter().for_each(|act| run.act(act));
        run.check();
    }
}

/// The number of changes published with and without review in `runs` runs.
fn published(runs: usize, mistake: Option<Mistake>) -> (usize, usize) {
    let mut runner = TestRunner::deterministic();
    let mut reviewed = 0;
    let mut unreviewed = 0;
    for _ in 0..runs {
        let acts = prop::collection::vec(act(), 60).new_tree(&mut runner).expect("acts").current();
        let mut run = Run { mistake, ..Run::new() };
        acts.into_iter().for_each(|act| run.act(act));
        reviewed += run.oracle.reviewed;
        unreviewed += run.oracle.unreviewed;
    }
    (reviewed, unreviewed)
}

/// The property is only meaningful if enough generated changes get published.
#[test]
fn generated_actions_produce_releases() {
    let (reviewed, unreviewed) = published(48, None);
    assert!(reviewed > 24, "only {reviewed} changes were published");
    assert!(unreviewed > 8, "only {unreviewed} were published by break-glass");
}

#[test]
#[should_panic(expected = "published without approval as it stands")]
fn detects_approvals_kept_after_edit() {
    published(200, Some(Mistake::ApprovalsKept));
}

#[test]
#[should_panic(expected = "it rests on what was there")]
fn detects_base_following_release() {
    published(200, Some(Mistake::BasesFollow));
}

#[test]
#[should_panic(expected = "four eyes")]
fn detects_self_approval_by_editor() {
    published(200, Some(Mistake::WritersForgotten));
}
