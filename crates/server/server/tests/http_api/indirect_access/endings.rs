//! Steps after which rights or work must have ended: a user is deleted, a name is reused, or a copy is made.

use super::{
    actors::{CAST, Profile, Wishes},
    world::{Member, World},
};
use crate::http_api::test_server::*;
use holdfast_api::{Client, Problem, routes};
use holdfast_domain::{Command, NewToken, Role, TokenCommand, UserCommand, state::Holder};
use holdfast_server_core::Secret;
use holdfast_types::Name;
use serde_json::json;

impl World {
    /// Adds an owner, and returns the name with a client for a personal token.
    pub async fn new_maker(&self) -> (Name, Client) {
        let user = name(&format!("maker-{}", self.members.len()));
        let org = self.api.core.state().org_names[&name("main")];
        let role = Role::Owner;
        let add = UserCommand::Add { org, name: user.clone(), role, hash: "no password".into() };
        self.api.submit(Command::User(add)).await;

        let state = self.api.core.state();
        let (person, _) = state.people.iter().find(|(_, person)| person.name == user).expect("added");
        let secret = Secret::make(self.api.core.random());
        let token = NewToken { name: name("laptop"), hash: secret.hash(), expires: None };
        self.api
            .submit(Command::Token(TokenCommand::Issue { org, role, holder: Holder::Person(*person), token }))
            .await;
        (user, self.api.client(secret.reveal()))
    }

    /// The owner deletes the user who has made the token of a member. Unless it is handed over, the member gets a successor.
    pub async fn delete_maker_of(&mut self, profile: Profile, hands_over: bool) -> Result<(), Problem> {
        let Member { token, maker, .. } = self.member(profile.name);
        let hand_over = Vec::from_iter(hands_over.then_some(token));
        let path = routes::MEMBER_REMOVAL.filled(&[&maker]);
        let body = json!({ "hand_over": hand_over });
        self.send(&self.member("owner"), &routes::MEMBER_REMOVAL.declared(), &path, body).await?;

        if !hands_over {
            self.oracle.expect_ended(token, super::oracle::TOKEN_OF_DELETED_USER);
            self.hire(profile).await;
        }
        Ok(())
    }

    /// The owner deletes `books`, and deploys another app of that name. Its developer has no role on the new one.
    pub async fn reuse_name_of_books(&mut self) -> Result<(), Problem> {
        let owner = self.member("owner");
        let path = routes::APP_DELETE.filled(&["main", "books"]);
        self.send(&owner, &routes::APP_DELETE.declared(), &path, json!({})).await?;
        self.apply(&owner, "books/prod", Wishes::MODEST).await.expect("the name is free");

        let old = self.member("neighbour");
        self.oracle.expect_ended(old.token, super::oracle::REUSED_NAME);
        self.apply(&old, "books/prod", Wishes::MODEST).await.expect_err("its role has ended");
        self.hire(CAST.into_iter().find(|profile| profile.name == old.name).expect("one of the cast")).await;
        Ok(())
    }

    /// Deletes an environment, and brings it back under another name.
    pub async fn copy_by_undelete(&mut self, member: &Member, label: &str) -> Result<(), Problem> {
        let (app, env) = label.split_once('/').expect("a label");
        let path = routes::ENV_DELETE.filled(&["main", app, env]);
        self.send(&self.member("owner"), &routes::ENV_DELETE.declared(), &path, json!({})).await?;

        let body = json!({ "target": label, "name": "staging" });
        self.send(member, &routes::UNDELETE.declared(), &routes::UNDELETE.filled(&["main"]), body).await
    }
}
