//! Configuration: namespaces, values, schemas, and changes from their draft to their release.

mod deploys;
mod properties;
mod reviews;
mod rollouts;
mod schemas;
mod values;
mod write_permissions;

use crate::sim_cluster::{SimCluster, confirmed, kinds};
use holdfast_domain::{
    Actor, Command, Confirmed, Content, Event, Rejection, Role,
    config::{
        ChangeStep, ConfigCommand, ConfigEvent, ConfigRefusal, Edit, Inherits, NamespaceChange, Put,
        Reviewers, Schema, Settings, Value,
    },
    plan,
    state::{Change, Reader},
};
use holdfast_types::{ChangeId, ConfigKey, NamespaceId, NamespacePath, PersonId, ValueKind};
use std::sync::Arc;

type Outcome = Result<Vec<Event>, Rejection>;

pub fn key(text: &str) -> ConfigKey {
    text.parse().expect("a key")
}

pub fn path(text: &str) -> NamespacePath {
    text.parse().expect("a path")
}

/// Asserts that the schema of the namespace `owner` forbids the value of `key`.
#[track_caller]
pub fn assert_violates(refused: &ConfigRefusal, owner: &str, key: &str) {
    let ConfigRefusal::Violates { path: found, violations } = refused else { panic!("{refused:?}") };
    assert!(*found == path(owner) && violations.starts_with(&format!("{key}: ")), "{refused:?}");
}

pub fn value(kind: ValueKind, text: &str) -> Put {
    Put::Set(Arc::new(Value::new(kind, text.as_bytes(), "", &[]).expect("a value")))
}

pub fn set(at: &str, text: &str) -> Edit {
    set_typed(at, ValueKind::String, text)
}

pub fn set_typed(at: &str, kind: ValueKind, text: &str) -> Edit {
    Edit { key: key(at), put: value(kind, text), expect: None }
}

/// The step that edits one key of a change.
pub fn edit(at: &str, text: &str) -> ChangeStep {
    ChangeStep::Edit { title: None, edits: vec![set(at, text)], drop: vec![], rebase: false }
}

pub fn people(people: &[PersonId]) -> Reviewers {
    Reviewers { roles: [].into(), people: people.iter().copied().collect() }
}

/// A cluster with users who write and review.
pub struct Fixture {
    pub sim: SimCluster,
    pub ann: PersonId,
    pub bob: PersonId,
    pub cid: PersonId,
}

impl Fixture {
    /// Ann and Bob are operators, Cid is a developer.
    pub fn new() -> Self {
        let mut sim = SimCluster::new();
        let [ann, bob] = ["ann", "bob"].map(|user| sim.add_user(user, Role::Operator));
        let cid = sim.add_user("cid", Role::Developer);
        Self { sim, ann, bob, cid }
    }

    /// With these namespaces, each with default settings.
    pub fn with_namespaces<const N: usize>(paths: [&str; N]) -> (Self, [NamespaceId; N]) {
        let mut fixture = Self::new();
        let namespaces = paths.map(|path| fixture.namespace(path, Settings::default()));
        (fixture, namespaces)
    }

    pub fn with_shop(settings: Settings) -> (Self, NamespaceId) {
        let mut fixture = Self::new();
        let shop = fixture.namespace("shop", settings);
        (fixture, shop)
    }

    pub fn send(&mut self, by: PersonId, command: ConfigCommand) -> Outcome {
        self.sim.submit_by(Actor::Person(by), Command::Config(command))
    }

    pub fn namespace(&mut self, path: &str, settings: Settings) -> NamespaceId {
        self.namespace_from(path, Inherits::Front, settings).expect("a namespace")
    }

    pub fn namespace_from(
        &mut self,
        path: &str,
        inherits: Inherits,
        settings: Settings,
    ) -> Result<NamespaceId, Rejection> {
        let command = ConfigCommand::CreateNamespace {
            org: self.sim.org,
            path: path.parse().expect("a path"),
            inherits,
            description: "".into(),
            settings: Arc::new(settings),
            writers: None,
        };
        self.send(self.ann, command).map(|events| match &events[0] {
            Event::Config(ConfigEvent::NamespaceCreated { namespace, .. }) => *namespace,
            other => panic!("{other:?}"),
        })
    }

    /// Updates a namespace's settings; unset fields keep their values.
    pub fn set_namespace(&mut self, namespace: NamespaceId, settings: Settings) {
        let settings = Some(Arc::new(settings));
        self.change_namespace(namespace, NamespaceChange { settings, ..NamespaceChange::default() });
    }

    pub fn change_namespace(&mut self, namespace: NamespaceId, change: NamespaceChange) {
        self.sim.ok(Command::Config(ConfigCommand::SetNamespace { namespace, change }));
    }

    pub fn reparent(&mut self, namespace: NamespaceId, parent: NamespaceId) -> Outcome {
        let change = NamespaceChange { inherits: Some(Inherits::From(parent)), ..NamespaceChange::default() };
        self.send(self.ann, ConfigCommand::SetNamespace { namespace, change })
    }

    /// Deletes a namespace, confirming its current content.
    pub fn delete_namespace(&mut self, namespace: NamespaceId, confirmed: Option<Confirmed>) -> Outcome {
        let shown = Content::of_namespace(&self.sim.state, namespace);
        self.send(self.ann, ConfigCommand::DeleteNamespace { namespace, shown, confirmed })
    }

    /// Sets a schema that existing values may violate.
    pub fn force_schema(&mut self, namespace: NamespaceId, text: &str) {
        let text: Arc<str> = text.into();
        let shown = Content::of_schema(&self.sim.state, namespace, &Schema::parse(&text).expect("a schema"));
        let schema = Some(text);
        let forced = Some((shown, confirmed("soon")));
        self.send(self.ann, ConfigCommand::SetSchema { namespace, schema, expect: None, forced })
            .expect("set");
    }

    /// Publishes scheduled changes as the platform does; returns the kinds of the events.
    pub fn publish_due(&mut self) -> Vec<&'static str> {
        let steps = plan::publishing(&self.sim.state, self.sim.now);
        steps.into_iter().flat_map(|step| kinds(&self.sim.ok(step.command))).collect()
    }

    pub fn write(&mut self, namespace: NamespaceId, edits: &[Edit]) -> Outcome {
        self.send(self.cid, ConfigCommand::Write { namespace, edits: edits.to_vec(), note: "".into() })
    }

    pub fn draft(&mut self, by: PersonId, namespace: NamespaceId, edits: &[Edit]) -> ChangeId {
        let drafted = ConfigCommand::Draft { namespace, title: "a change".into(), edits: edits.to_vec() };
        match &self.send(by, drafted).expect("a draft")[0] {
            Event::Config(ConfigEvent::Drafted { change, .. }) => *change,
            other => panic!("{other:?}"),
        }
    }

    /// Drafts a change and submits it.
    #[track_caller]
    pub fn propose(&mut self, by: PersonId, namespace: NamespaceId, edits: &[Edit]) -> ChangeId {
        let change = self.draft(by, namespace, edits);
        self.step(by, change, ChangeStep::Submit).expect("submitted");
        change
    }

    pub fn step(&mut self, by: PersonId, change: ChangeId, step: ChangeStep) -> Outcome {
        self.send(by, ConfigCommand::Change { change, step })
    }

    pub fn change(&self, id: ChangeId) -> &Change {
        &self.sim.state.config.changes[&id]
    }

    /// Approves the current revision.
    pub fn approve(&mut self, by: PersonId, change: ChangeId) -> Outcome {
        let revision = self.change(change).revision;
        let hash = self.change(change).hash;
        self.step(by, change, ChangeStep::Approve { revision, hash })
    }

    /// The text of the value that an anonymous reader gets.
    pub fn read(&self, namespace: NamespaceId, at: &str) -> Option<String> {
        self.read_as(Reader::Anonymous, namespace, at)
    }

    pub fn read_as(&self, reader: Reader<'_>, namespace: NamespaceId, at: &str) -> Option<String> {
        let (_, entry) = self.sim.state.config.seen(namespace, reader).effective(&key(at))?;
        let bytes = entry.value()?.bytes.as_bytes();
        Some(String::from_utf8_lossy(bytes).into_owned())
    }

    pub fn version(&self, namespace: NamespaceId, at: &str) -> u32 {
        self.sim.state.config.namespaces[&namespace].entries.get(&key(at)).map_or(0, |entry| entry.version)
    }
}

/// The configuration error of a result that must have one.
pub fn refusal<T: std::fmt::Debug>(answer: Result<T, Rejection>) -> ConfigRefusal {
    match answer {
        Err(Rejection::Config(refusal)) => refusal,
        other => panic!("{other:?}"),
    }
}

pub fn schema(fixture: &mut Fixture, namespace: NamespaceId, text: &str) -> Result<(), Rejection> {
    let schema = Some(Arc::from(text));
    let command = ConfigCommand::SetSchema { namespace, schema, expect: None, forced: None };
    fixture.send(fixture.ann, command).map(drop)
}

pub fn reviewed() -> Settings {
    Settings { direct: Some(false), approvals: Some(1), four_eyes: Some(true), ..Settings::default() }
}
