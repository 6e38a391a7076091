//! Authors and reviewers, each with their own token, and a namespace that requires review.

use super::{key, main_org, namespace_command, path};
use crate::http_api::test_server::*;
use holdfast_api::{
    ApproveRequest, ChangeView, Client, ClientError, DraftRequest, EditBody, Receipt, operation::Write,
    routes,
};
use holdfast_domain::{
    Command, NewToken, Role, TokenCommand, UserCommand,
    config::{ConfigCommand, NamespaceChange, Reviewers, Settings},
    state::{Holder, Scope},
};
use holdfast_server::Secret;
use holdfast_types::{ChangeId, PersonId};
use serde::Serialize;
use std::sync::Arc;

/// A server with users: ann and bob are operators, cid is a developer, vic is a viewer.
pub struct ReviewFixture {
    pub api: TestServer,
}

impl ReviewFixture {
    /// A server with an audit log, whose namespace `shop/prod` requires review by another user.
    pub async fn new() -> Self {
        let fixture = Self { api: TestServer::audited().await };
        for (called, role) in [
            ("ann", Role::Operator),
            ("bob", Role::Operator),
            ("cid", Role::Developer),
            ("vic", Role::Viewer),
        ] {
            let add = UserCommand::Add { org: ORG, name: name(called), role, hash: "none".into() };
            fixture.api.submit(Command::User(add)).await;
            fixture.token(called, role, Holder::Person(fixture.person(called))).await;
        }
        fixture.namespace("shop", Settings::default()).await;
        fixture.namespace("shop/prod", reviewed()).await;
        fixture
    }

    async fn token(&self, called: &str, role: Role, holder: Holder) {
        let hash = Secret::from_text(format!("hf_{called}")).hash();
        let token = NewToken { name: name(called), hash, expires: None };
        self.api.submit(Command::Token(TokenCommand::Issue { org: ORG, role, holder, token })).await;
    }

    /// Creates a service principal with these scopes.
    pub async fn service(&self, called: &str, scopes: &[&str]) {
        let scopes = scopes.iter().map(|scope| scope.parse::<Scope>().expect("a scope")).collect();
        self.token(called, Role::Operator, Holder::Service(scopes)).await;
    }

    pub fn person(&self, called: &str) -> PersonId {
        self.api.core.state().person_names[&name(called)]
    }

    pub fn client(&self, called: &str) -> Client {
        self.api.client(&format!("hf_{called}"))
    }

    pub async fn namespace(&self, at: &str, settings: Settings) {
        self.api.submit(namespace_command(ORG, at, settings)).await;
    }

    pub async fn settings(&self, at: &str, settings: Settings) {
        let state = self.api.core.state();
        let (namespace, _) = state.config.at(ORG, &path(at)).expect("a namespace");
        let change = NamespaceChange { settings: Some(Arc::new(settings)), ..NamespaceChange::default() };
        let set = ConfigCommand::SetNamespace { namespace, change };
        self.api.submit(Command::Config(set)).await;
    }

    pub async fn try_draft(&self, by: &str, at: &str, edits: Vec<EditBody>) -> Result<Receipt, ClientError> {
        let request = DraftRequest { title: "a change".into(), edits };
        self.client(by).write(routes::DRAFT, &[&"main", &path(at)], self.api.id(), &request).await
    }

    /// Drafts a change of `shop/prod`.
    pub async fn draft(&self, by: &str, edits: Vec<EditBody>) -> ChangeId {
        drafted(&self.try_draft(by, "shop/prod", edits).await.expect("drafted"))
    }

    /// Sends a write on a change as this user.
    pub async fn write<I: Serialize>(
        &self,
        by: &str,
        operation: Write<I>,
        change: ChangeId,
        body: &I,
    ) -> Result<Receipt, ClientError> {
        self.client(by).write(operation, &[&"main", &change], self.api.id(), body).await
    }

    pub async fn submit(&self, by: &str, change: ChangeId) -> Result<Receipt, ClientError> {
        self.write(by, routes::CHANGE_SUBMIT, change, &()).await
    }

    pub async fn view(&self, change: ChangeId) -> ChangeView {
        self.client("vic").change(&main_org(), change).await.expect("a change")
    }

    /// Drafts a change and submits it for review.
    pub async fn submitted(&self, by: &str, edits: Vec<EditBody>) -> ChangeId {
        let change = self.draft(by, edits).await;
        self.submit(by, change).await.expect("submitted");
        change
    }

    /// An approval request for the current revision of a change.
    pub async fn seen(&self, change: ChangeId) -> ApproveRequest {
        let row = self.view(change).await.change;
        ApproveRequest { revision: row.revision, hash: row.hash.expect("submitted before") }
    }

    pub async fn approve(&self, by: &str, change: ChangeId) -> Result<Receipt, ClientError> {
        let seen = self.seen(change).await;
        self.write(by, routes::CHANGE_APPROVE, change, &seen).await
    }

    pub async fn publish(&self, by: &str, change: ChangeId) -> Result<Receipt, ClientError> {
        self.write(by, routes::CHANGE_PUBLISH, change, &()).await
    }

    /// Bob approves and publishes a change.
    pub async fn release(&self, change: ChangeId) -> Receipt {
        self.approve("bob", change).await.expect("approved");
        self.publish("bob", change).await.expect("published")
    }

    /// The text of the effective value in `shop/prod`.
    pub fn effective(&self, at: &str) -> Option<String> {
        let state = self.api.core.state();
        let (namespace, _) = state.config.at(ORG, &path("shop/prod")).expect("a namespace");
        let (_, entry) = state.config.effective(namespace, &key(at))?;
        Some(String::from_utf8_lossy(entry.value()?.bytes.as_bytes()).into_owned())
    }
}

/// The id of the change that a draft request created.
pub fn drafted(receipt: &Receipt) -> ChangeId {
    let event = receipt.events.iter().find(|event| event.kind == "change.drafted").expect("a draft");
    event.subject.parse().expect("the id of a change")
}

/// One approval by another user with a permitted role.
pub fn reviewed() -> Settings {
    let reviewers = Some(Reviewers::by_role());
    let direct = Some(false);
    let approvals = Some(1);
    let four_eyes = Some(true);
    Settings { direct, approvals, four_eyes, reviewers, ..Settings::default() }
}

/// One approval by one of these users, regardless of role.
pub fn reviewed_by(people: &[PersonId]) -> Settings {
    let reviewers = Reviewers { roles: [].into(), people: people.iter().copied().collect() };
    Settings { reviewers: Some(reviewers), ..reviewed() }
}
