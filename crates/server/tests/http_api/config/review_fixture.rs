//! People who write and review, each with a token of their own, and a namespace that asks for both.

use crate::http_api::test_server::{ORG, TestServer, name};
use holdfast_api::{
    ApproveRequest, Client, ClientError, DraftRequest, EditBody, Problem, PutBody, Receipt, ValueBody, routes,
};
use holdfast_domain::{
    Actor, Command, NewToken, Role, TokenCommand, UserCommand,
    config::{ConfigCommand, Inherits, NamespaceChange, Reviewers, Settings},
    state::{Holder, Scope},
};
use holdfast_server::{Answer, Secret};
use holdfast_types::{ChangeId, ConfigKey, Name, NamespacePath, PersonId};
use serde_json::Value;
use std::sync::Arc;

pub const MAIN: &str = "main";

pub fn path(text: &str) -> NamespacePath {
    text.parse().expect("a path")
}

pub fn key(text: &str) -> ConfigKey {
    text.parse().expect("a key")
}

pub fn org() -> Name {
    name(MAIN)
}

pub fn set(at: &str, value: impl Into<Value>) -> EditBody {
    let body = ValueBody { kind: None, value: value.into(), description: None, tags: None };
    EditBody { key: key(at), put: PutBody::Set(body), expect: None }
}

/// What went wrong, of a call that must fail.
pub fn problem<T: std::fmt::Debug>(answer: Result<T, ClientError>) -> Problem {
    match answer {
        Err(ClientError::Problem(problem)) => *problem,
        other => panic!("{other:?}"),
    }
}

/// A server with members: ann and bob are operators, cid is a developer, vic only looks.
pub struct Desk {
    pub api: TestServer,
    people: Vec<(&'static str, PersonId)>,
}

impl Desk {
    pub async fn over(api: TestServer) -> Self {
        let mut desk = Self { api, people: Vec::new() };
        for (called, role) in [
            ("ann", Role::Operator),
            ("bob", Role::Operator),
            ("cid", Role::Developer),
            ("vic", Role::Viewer),
        ] {
            desk.submit(Command::User(UserCommand::Add {
                org: ORG,
                name: name(called),
                role,
                hash: "none".into(),
            }))
            .await;
            let person = desk.api.core.state().person_names[&name(called)];
            desk.people.push((called, person));
            desk.token(called, role, Holder::Person(person)).await;
        }
        desk
    }

    /// A server with an audit log, whose namespace `shop/prod` requires review by another user.
    pub async fn new() -> Self {
        let desk = Self::over(TestServer::audited(&holdfast_rt::SimDisk::new(1)).await).await;
        desk.namespace("shop", Settings::default()).await;
        desk.namespace("shop/prod", reviewed()).await;
        desk
    }

    pub async fn submit(&self, command: Command) {
        let answer = self.api.core.submit(command, Actor::System, None).await;
        assert!(matches!(answer, Answer::Executed { .. }), "{answer:?}");
    }

    async fn token(&self, called: &str, role: Role, holder: Holder) {
        let hash = Secret::from_text(format!("hf_{called}")).hash();
        let token = NewToken { name: name(called), hash, expires: None };
        self.submit(Command::Token(TokenCommand::Issue { org: ORG, role, holder, token })).await;
    }

    /// A program that may confirm acts of these scopes.
    pub async fn service(&self, called: &str, scopes: &[&str]) {
        let scopes = scopes.iter().map(|scope| scope.parse::<Scope>().expect("a scope")).collect();
        self.token(called, Role::Operator, Holder::Service(scopes)).await;
    }

    pub fn person(&self, called: &str) -> PersonId {
        self.people.iter().find(|(name, _)| *name == called).expect("a member").1
    }

    pub fn as_(&self, called: &str) -> Client {
        self.api.client(&format!("hf_{called}"))
    }

    pub async fn namespace(&self, at: &str, settings: Settings) {
        let made = ConfigCommand::CreateNamespace {
            org: ORG,
            path: path(at),
            inherits: Inherits::Front,
            description: "".into(),
            settings: Arc::new(settings),
            writers: None,
        };
        self.submit(Command::Config(made)).await;
    }

    pub async fn settings(&self, at: &str, settings: Settings) {
        let state = self.api.core.state();
        let (namespace, _) = state.config.at(ORG, &path(at)).expect("a namespace");
        let change = NamespaceChange { settings: Some(Arc::new(settings)), ..NamespaceChange::default() };
        let set = ConfigCommand::SetNamespace { namespace, change };
        self.submit(Command::Config(set)).await;
    }

    /// Drafts a change of `shop/prod`.
    pub async fn draft(&self, by: &str, edits: Vec<EditBody>) -> ChangeId {
        let request = DraftRequest { title: "a change".into(), edits };
        let at = path("shop/prod");
        let receipt = self
            .as_(by)
            .write(routes::DRAFT, &[&org(), &at], self.api.id(), &request)
            .await
            .expect("drafted");
        drafted(&receipt)
    }

    /// The same, in review.
    pub async fn submitted(&self, by: &str, edits: Vec<EditBody>) -> ChangeId {
        let change = self.draft(by, edits).await;
        self.as_(by)
            .order(routes::CHANGE_SUBMIT, &[&org(), &change], self.api.id())
            .await
            .expect("submitted");
        change
    }

    /// What there is to approve now.
    pub async fn seen(&self, change: ChangeId) -> ApproveRequest {
        let row = self.as_("vic").change(&org(), change).await.expect("a change").change;
        ApproveRequest { revision: row.revision, hash: row.hash.expect("submitted before") }
    }

    pub async fn approve(&self, by: &str, change: ChangeId) -> Result<Receipt, ClientError> {
        let seen = self.seen(change).await;
        self.as_(by).write(routes::CHANGE_APPROVE, &[&org(), &change], self.api.id(), &seen).await
    }

    pub async fn publish(&self, by: &str, change: ChangeId) -> Result<Receipt, ClientError> {
        self.as_(by).order(routes::CHANGE_PUBLISH, &[&org(), &change], self.api.id()).await
    }

    /// The text of a value that holds in `shop/prod`.
    pub fn holds(&self, at: &str) -> Option<String> {
        let state = self.api.core.state();
        let (namespace, _) = state.config.at(ORG, &path("shop/prod")).expect("a namespace");
        let (_, entry) = state.config.effective(namespace, &key(at))?;
        Some(String::from_utf8_lossy(entry.value()?.bytes.as_bytes()).into_owned())
    }
}

/// The change that a draft made: what its event is about.
pub fn drafted(receipt: &Receipt) -> ChangeId {
    let event = receipt.events.iter().find(|event| event.kind == "change.drafted").expect("a draft");
    event.subject.parse().expect("the id of a change")
}

/// One approval by another user with a permitted role.
pub fn reviewed() -> Settings {
    let reviewers = Some(Reviewers::by_role());
    let (direct, approvals, four_eyes) = (Some(false), Some(1), Some(true));
    Settings { direct, approvals, four_eyes, reviewers, ..Settings::default() }
}

/// The same by these people, whatever their role is.
pub fn reviewed_by(people: &[PersonId]) -> Settings {
    let reviewers = Reviewers { roles: [].into(), people: people.iter().copied().collect() };
    Settings { reviewers: Some(reviewers), ..reviewed() }
}
