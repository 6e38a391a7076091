//! A server with its forge, its host and its actors. The oracle sees every event that is written.

use super::{
    actors::{CAST, PAYROLL, PRIVATE_IMAGE, Profile, Reach, VARIABLE, Wishes},
    forge::Forge,
    host::{self, Builds, Host},
    oracle::Oracle,
};
use crate::http_api::{front_door, pushed_images, test_server::*};
use holdfast_api::{
    ApplyRequest, Client, ClientError, Code, ConfirmedBy, GrantRequest, Problem, TokenRequest, TokenRole,
    git::GitAction, operation::Declared, routes,
};
use holdfast_domain::{
    Actor, Command,
    git::{Connection, GitCommand, GitStep, Push},
    plan,
    registries::RegistryCommand,
};
use holdfast_egress::Policy;
use holdfast_server::Options;
use holdfast_types::{
    DurationMs, EnvId, Name, TokenId,
    git::{PullRequest, PushState},
};
use serde_json::{Value, json};
use std::sync::Arc;

/// The quota of `shop`. Its two apps together may declare more than the host has.
pub const QUOTA_MIB: u64 = 1024;
/// The rounds of planner and host after which a step is left as it is.
const ROUNDS_MAX: usize = 30;

/// A token of the cast.
#[derive(Clone)]
pub struct Member {
    pub name: &'static str,
    pub token: TokenId,
    /// The name of the user who has made it.
    pub maker: Name,
    pub client: Client,
}

pub struct World {
    pub api: TestServer,
    pub forge: Forge,
    pub oracle: Oracle,
    /// All tokens that have played a part, also revoked ones.
    pub members: Vec<Member>,
    host: Host,
    history: Vec<String>,
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.history.join("\n"));
        }
    }
}

impl World {
    /// A cluster with the namespace, the pushed image, the quota, and a modest release of each app. Nothing is connected yet.
    pub async fn start() -> Self {
        let egress = Policy::new(vec!["127.0.0.1/32".parse().expect("a network")]);
        let options =
            Options { egress, requests_per_second: 100_000, requests_burst: 100_000, ..Options::default() };
        let api = TestServer::with_master_key_and(options).await;
        tokio::spawn(holdfast_resources_apps::git::follow_all(api.http.clone(), api.shutdown.clone()));

        let forge = Forge::start(api.shutdown.clone()).await;
        let host = Host::new(&api);
        host.renew(&api).await;
        set_stage(&api).await;

        let oracle = Oracle::new(api.core.state().as_ref().clone());
        let mut world = Self { api, forge, oracle, members: Vec::new(), host, history: Vec::new() };
        for profile in CAST {
            world.hire(profile).await;
        }
        world.settle(Builds::Finish).await;
        world
    }

    pub fn note(&mut self, line: String) {
        self.history.push(line);
    }

    /// Makes a token with the roles of a profile, by a user who has nothing else to do.
    pub async fn hire(&mut self, profile: Profile) {
        let (maker, makers_client) = self.new_maker().await;
        let (role, on) = match profile.reach {
            Reach::Cluster => (TokenRole::Owner, None),
            Reach::App(app) => (TokenRole::Developer, Some(format!("app:main/{app}"))),
            Reach::Production => (TokenRole::Developer, Some("env:main/shop/prod".to_owned())),
            Reach::Previews => (TokenRole::Developer, Some("previews:main/shop".to_owned())),
            Reach::Nothing => (TokenRole::Viewer, Some("app:main/shop".to_owned())),
            Reach::VisitsPreviews => (TokenRole::Visitor, Some("previews:main/shop".to_owned())),
        };
        let request = TokenRequest {
            name: name(profile.name),
            on: on.iter().map(|scope| scope.parse().expect("a scope")).collect(),
            expires_in: DurationMs::from_secs(7 * 86_400),
            ..token_request(role)
        };
        let made = makers_client.write(routes::TOKEN_CREATE, &[], self.api.id(), &request).await;
        let made = made.expect("a token").result;
        let token = made.token.expect("its id");

        if profile.reads_payroll {
            self.api
                .write(routes::TOKEN_GRANT, &[&token], &payroll_role(Some(TokenRole::Viewer)))
                .await
                .expect("granted");
        }
        self.members.push(Member {
            name: profile.name,
            token,
            maker,
            client: self.api.client(&made.secret.expect("a secret")),
        });
        self.oracle.profiles.insert(token, profile);
    }

    /// The newest token with this name.
    pub fn member(&self, name: &str) -> Member {
        self.members.iter().rfind(|member| member.name == name).expect("one of the cast").clone()
    }

    /// Sends a write, and confirms it if it is a guarded action.
    pub async fn send(
        &mut self,
        member: &Member,
        operation: &Declared,
        path: &str,
        body: Value,
    ) -> Result<(), Problem> {
        let answer = self.request(&member.client, operation, path, body.clone()).await.map_err(into_problem);

        let outcome = answer
            .as_ref()
            .map_or_else(|problem| format!("{}: {}", problem.code, problem.detail), |()| "ok".into());
        let short: String = body.to_string().chars().take(120).collect();
        self.note(format!("{} {path} {short} -> {outcome}", member.name));

        match &answer {
            Ok(()) => self.oracle.count(&format!("accepted: {}", operation.summary)),
            Err(problem) => assert_ne!(problem.code, Code::Internal, "{problem:?}"),
        }
        self.oracle.check_answer(member.token, &answer);
        self.check();
        answer
    }

    async fn request(
        &self,
        client: &Client,
        operation: &Declared,
        path: &str,
        mut body: Value,
    ) -> Result<(), ClientError> {
        if operation.method == "DELETE" {
            assert_eq!(operation.path, routes::TOKEN_REVOKE.path());
            let token = path.rsplit('/').next().expect("an id");
            return client.write(routes::TOKEN_REVOKE, &[&token], self.api.id(), &()).await.map(drop);
        }
        if !operation.query.contains(&routes::EXPLAIN_FLAG) {
            return client.run_act::<Value>(path, self.api.id(), None, &body).await.map(drop);
        }

        body["reason"] = json!("a test");
        let explained = client.explain_act(path, self.api.id(), &body).await?;
        body["acknowledge"] = explained.overrides.iter().map(|it| json!(it.type_this)).collect();
        let confirmation = Some((explained.token.as_str(), ConfirmedBy::Script));
        client.run_act::<Value>(path, self.api.id(), confirmation, &body).await.map(drop)
    }

    /// Applies a manifest. An environment whose name begins with `pr-` becomes a preview.
    pub async fn apply(&mut self, member: &Member, label: &str, wishes: Wishes) -> Result<(), Problem> {
        let (app, env) = label.split_once('/').expect("a label");
        let expires = env.starts_with("pr-").then_some(DurationMs::from_secs(86_400));
        let manifest = wishes.manifest(app, &name(env), self.api.head().get());

        let mut request = ApplyRequest { expires, ..ApplyRequest::new(name(env), manifest) };
        request.start_empty = [name("data"), name("db")].into();
        self.note(format!("  {label}: {wishes:?}"));
        self.send(member, &routes::APPLY.declared(), &routes::APPLY.filled(&["main"]), json!(request)).await
    }

    /// Connects `shop/prod` to the forge, with previews.
    pub async fn connect(&mut self, member: &Member) -> Result<(), Problem> {
        self.connect_with_forge(member, "team").await
    }

    /// The same, where `owner` is the part of the forge's web address before the name of the repository.
    pub async fn connect_with_forge(&mut self, member: &Member, owner: &str) -> Result<(), Problem> {
        let previews = member.name != "ann";
        let mut body = json!({ "url": self.forge.url, "branch": "main", "token": "token-of-the-forge", "previews": previews });
        body["web_url"] = json!(self.forge.url.replace("team", owner));
        let path = routes::GIT_CONNECT.filled(&["main", "shop", "prod"]);
        self.send(member, &routes::GIT_CONNECT.declared(), &path, body).await?;

        // A first poll that ends after the next push would record the commit before that one.
        let (_, connection) = self.connection().expect("connected");
        let polls = self.api.http.git.of(connection.since);
        eventually("the first poll", async || polls.facts.lock().checked).await;
        Ok(())
    }

    /// Sets the one variable that the histories have, or removes it.
    pub async fn set_value(
        &mut self,
        member: &Member,
        label: &str,
        value: Option<&str>,
    ) -> Result<(), Problem> {
        let (app, env) = label.split_once('/').expect("a label");
        let body = match value {
            Some(value) => json!({ "secrets": { VARIABLE: value }, "variables": {} }),
            None => json!({ "unset": [VARIABLE] }),
        };
        self.send(
            member,
            &routes::SECRETS_SET.declared(),
            &routes::SECRETS_SET.filled(&["main", app, env]),
            body,
        )
        .await
    }

    /// Asks for a ticket at each route with a login, and for the link of its environment's maintenance.
    pub async fn visit(&mut self, member: &Member) {
        self.note(format!("{} visits all sites", member.name));
        self.until_pushes_rest().await;
        self.check();

        let state = self.api.core.state();
        for (id, route) in state.routes.iter().filter(|(_, route)| route.rules.login) {
            let host = route.matches.host().expect("an HTTP route");
            let query = front_door::visit_query(*id, host.as_str());
            let ticket = member.client.read_with(routes::VISIT, &[], &query).await;
            self.oracle.check_ticket(member.token, route.env, ticket.is_ok());

            let label = state.env_label(route.env);
            let (app, env) = label.split_once('/').expect("a label");
            let answer = member.client.read(routes::MAINTENANCE_LINKS, &[&"main", &app, &env]).await;
            if answer.is_ok_and(|answer| !answer.links.is_empty()) {
                self.oracle.check_team_link(member.token, route.env);
            }
        }
    }

    pub async fn act_on_git(&mut self, member: &Member, action: GitAction) -> Result<(), Problem> {
        let path = routes::GIT_ACTION.filled(&["main", "shop", "prod"]);
        self.send(member, &routes::GIT_ACTION.declared(), &path, json!(action)).await
    }

    /// The connection of `shop/prod`.
    pub fn connection(&self) -> Option<(EnvId, Arc<Connection>)> {
        self.api.core.state().git.iter().next().map(|(env, connection)| (*env, Arc::clone(connection)))
    }

    /// The newest push of a pull request or of the branch, with its number.
    pub fn last_push(&self, pull: Option<PullRequest>) -> Option<(u64, Push)> {
        let (_, connection) = self.connection()?;
        let (number, push) = connection.head(pull.map(|pull| pull.number))?;
        Some((number, push.clone()))
    }

    /// Adds a commit, and records it as the next poll would.
    pub async fn push(&mut self, pull: Option<PullRequest>, wishes: Wishes) {
        self.note(format!("push to {pull:?}: {wishes:?}"));
        let commit = self.forge.commit(pull, wishes);
        if let Some((env, connection)) = self.connection()
            && (pull.is_none() || connection.settings.source.previews)
        {
            self.as_leader(Command::Git(GitCommand::Step(
                env,
                GitStep::See { since: connection.since, commit, pull },
            )))
            .await;
        }
    }

    pub async fn close(&mut self, pull: PullRequest) {
        self.note(format!("close {pull:?}"));
        self.forge.close(pull);
        if let Some((env, _)) = self.connection() {
            self.as_leader(Command::Git(GitCommand::Step(env, GitStep::Close { pull: pull.number }))).await;
        }
    }

    /// A step of the leader may have become obsolete, so a refusal is no fault.
    async fn as_leader(&self, command: Command) {
        self.api.core.submit(command, Actor::System, None).await;
    }

    /// Lets the planners, the host and the leader's work on pushes go on until nothing more is written.
    pub async fn settle(&mut self, builds: Builds) {
        let mut quiet_rounds = 0;
        for _ in 0..ROUNDS_MAX {
            let head = self.api.head();
            self.until_pushes_rest().await;
            self.check();

            self.api.clock.advance(DurationMs::from_secs(2));
            self.host.renew(&self.api).await;
            self.plan().await;
            self.host.advance(&self.api, &self.forge, builds).await;
            self.check();

            quiet_rounds = if self.api.head() == head { quiet_rounds + 1 } else { 0 };
            if quiet_rounds == 2 {
                return;
            }
        }
    }

    async fn plan(&self) {
        let core = &self.api.core;
        let (observed, now) = core.observed();
        for step in plan::memory_caps(&core.state(), &observed, now) {
            self.as_leader(step.command).await;
        }
        for env in core.state().envs.keys() {
            for step in plan::rollout(&core.state(), *env, &observed, now) {
                self.as_leader(step.command).await;
            }
        }
    }

    /// Waits until the leader has nothing to do for any push.
    async fn until_pushes_rest(&self) {
        let mut changes = self.api.core.relevant_changes();
        while self.has_due_push() {
            soon("the next step of a push", changes.changed()).await.expect("an open log");
        }
    }

    fn has_due_push(&self) -> bool {
        let core = &self.api.core;
        let state = core.state();
        let Some((env, connection)) = state.git.iter().next() else { return false };
        let is_paused = state.git_pause(*env, &core.cluster_id(), core.now()).is_some();

        connection.heads.values().map(|number| &connection.pushes[number]).any(|push| match push.state {
            PushState::Queued | PushState::Built => !is_paused,
            PushState::Building => {
                push.run.is_some_and(|(run, _)| state.runs.get(run).is_none_or(|run| run.end.is_some()))
            }
            _ => false,
        })
    }

    fn check(&mut self) {
        self.oracle.follow(&self.api, &self.forge);
        self.oracle.check_plan(&host::plan_of(&self.api));
        for run in std::mem::take(&mut self.host.got_secrets) {
            self.oracle.check_secrets_of_build(run);
        }
        for granted in std::mem::take(&mut self.host.got_images) {
            self.oracle.check_base_image(&granted);
        }
    }
}

/// The request that gives or takes a role on the closed namespace.
pub fn payroll_role(role: Option<TokenRole>) -> GrantRequest {
    GrantRequest { role, on: vec![format!("namespace:main/{PAYROLL}").parse().expect("a scope")] }
}

async fn set_stage(api: &TestServer) {
    front_door::name_console(api).await;
    let namespace = serde_json::from_value(json!({ "path": PAYROLL })).expect("a request");
    api.write(routes::NAMESPACE_CREATE, MAIN_ORG, &namespace).await.expect("created");

    let store = json!({ "url": host::STORE, "password": "first-password", "skip_check": true });
    api.write(routes::BACKUP_STORE_SET, MAIN_ORG, &serde_json::from_value(store).expect("a request"))
        .await
        .expect("set");

    for app in ["shop", "books"] {
        let request = ApplyRequest::new(name("prod"), Wishes::MODEST.manifest(app, &name("prod"), 0));
        api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    }
    pushed_images::push(api, "1", "the code of production").await;

    let org = api.core.state().org_names[&name("main")];
    let sealed = api.core.encrypt_password(org, "private.test", "a password").await.expect("a key");
    let login =
        RegistryCommand::LogIn { org, registry: "private.test".into(), username: "ci".into(), sealed };
    api.submit(Command::Registry(login)).await;
    let vault = Wishes { image: PRIVATE_IMAGE, ..Wishes::MODEST }.manifest("vault", &name("prod"), 0);
    api.write(routes::APPLY, MAIN_ORG, &ApplyRequest::new(name("prod"), vault)).await.expect("applied");

    let quota = json!({ "name": "shop", "limits": { "memory": QUOTA_MIB << 20 } });
    api.write(routes::APP_QUOTA_SET, MAIN_ORG, &serde_json::from_value(quota).expect("a request"))
        .await
        .expect("set");
}
