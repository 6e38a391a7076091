//! Chooses who sends what.
//!
//! Faults need several operations on one environment, so each history has a favourite environment and leaves out some kinds of
//! operations ("swarm testing", Groce and others, ISSTA 2012).

use super::{
    actors::{
        CAST, CLOSED_IMAGE, CLOSED_LAYOUT, OFFICE, OPEN_IMAGE, PRIVATE_IMAGE, PUSHED_IMAGE, STRANGERS, Wishes,
    },
    forge::{OF_BRANCH, OF_FORK},
    host::{BACKUP, Builds},
    world::{Member, QUOTA_MIB, World, payroll_role},
};
use holdfast_api::{Problem, TokenRole, git::GitAction, operation::Declared, routes};
use holdfast_os::SimRandom;
use holdfast_types::git::PushState;
use serde_json::{Value, json};

const ENVS: [&str; 6] = ["shop/prod", "shop/prod", "shop/staging", "shop/pr-1", "shop/pr-9", "books/prod"];
const RARE_IMAGES: [&str; 4] = [CLOSED_IMAGE, CLOSED_LAYOUT, PRIVATE_IMAGE, PUSHED_IMAGE];
const PROCESSES: [&str; 4] = ["web", "db", "db", "db"];

/// An operation on an environment whose request needs nothing but chance.
pub struct Simple {
    pub operation: Declared,
    weight: u64,
    /// The value of `{volume}` in its path.
    volume: &'static str,
    body: fn(&Generator) -> Value,
}

const fn simple(operation: Declared, weight: u64, body: fn(&Generator) -> Value) -> Simple {
    Simple { operation, weight, volume: "data", body }
}

const fn of_database(operation: Declared, body: fn(&Generator) -> Value) -> Simple {
    Simple { operation, weight: 1, volume: "db", body }
}

pub static SIMPLE: [Simple; 23] = [
    simple(routes::DEPLOY.declared(), 2, |dice| json!({ "image": dice.image() })),
    simple(routes::PULL.declared(), 1, |dice| json!({ "processes": [dice.pick(&PROCESSES)] })),
    simple(routes::ROLLBACK.declared(), 2, |dice| json!({ "with_secrets": dice.random.percent(30) })),
    simple(
        routes::SCALE.declared(),
        6,
        |dice| json!({ "process": dice.pick(&PROCESSES), "replicas": dice.pick(&[0, 0, 0, 1, 1, 40]) }),
    ),
    simple(
        routes::MEMORY_SET.declared(),
        3,
        |dice| json!({ "caps": { dice.pick(&PROCESSES): dice.pick(&[Some("128Mi"), Some("128Mi"), Some("900Mi"), Some("64Gi"), None]) } }),
    ),
    simple(routes::STOP.declared(), 1, |dice| json!({ "processes": [dice.pick(&PROCESSES)] })),
    simple(routes::START.declared(), 3, |_| json!({})),
    simple(routes::RESTART.declared(), 1, |_| json!({})),
    simple(
        routes::MAINTENANCE_ON.declared(),
        2,
        |dice| json!({ "message": dice.pick(&["Back soon", "Back later"]) }),
    ),
    simple(routes::MAINTENANCE_OFF.declared(), 1, |_| Value::Null),
    simple(routes::ENV_DELETE.declared(), 1, |_| json!({})),
    simple(routes::RUN_START.declared(), 3, |_| json!({ "name": "web", "command": ["cat", "/run/config"] })),
    simple(routes::BUILD_START.declared(), 5, |_| json!({})),
    simple(routes::SECRETS_ROLLBACK.declared(), 1, |_| json!({})),
    simple(routes::SECRETS_REVEAL.declared(), 1, |_| json!({ "name": "POSTGRES_DB_PASSWORD" })),
    simple(routes::VOLUME_CREATE.declared(), 1, |_| json!({ "name": "data", "size": "100Mi" })),
    simple(routes::VOLUME_ATTACH.declared(), 1, |_| json!({ "process": "web", "path": "/data" })),
    simple(routes::VOLUME_DETACH.declared(), 1, |_| Value::Null),
    simple(routes::VOLUME_RESTORE.declared(), 1, |_| json!({ "snapshot": 1 })),
    simple(routes::VOLUME_DELETE.declared(), 1, |_| json!({})),
    of_database(routes::VOLUME_TASK.declared(), |_| json!({ "task": "verify" })),
    of_database(
        routes::DATABASE_RESTORE.declared(),
        |dice| json!({ "into": dice.pick(&["copy", "pr-9"]), "backup": BACKUP }),
    ),
    of_database(routes::DATABASE_UPGRADE.declared(), |_| json!({ "version": 18 })),
];

/// The operations that [`Generator::perform`] has code for.
pub static OTHERS: [Declared; 12] = [
    routes::MEMBER_REMOVAL.declared(),
    routes::APP_DELETE.declared(),
    routes::SECRETS_SET.declared(),
    routes::APPLY.declared(),
    routes::UNDELETE.declared(),
    routes::GIT_CONNECT.declared(),
    routes::GIT_ACTION.declared(),
    routes::NODE_BUILD.declared(),
    routes::TOKEN_CREATE.declared(),
    routes::TOKEN_REVOKE.declared(),
    routes::TOKEN_GRANT.declared(),
    routes::APP_QUOTA_SET.declared(),
];

#[derive(Clone, Copy)]
enum Kind {
    Simple(&'static Simple),
    Visit,
    Apply,
    SetValue,
    Undelete,
    /// An environment is deleted, and comes back under another name.
    Copy,
    Connect,
    Push,
    Approve,
    /// The other actions on the connection.
    Steer,
    Revoke,
    DeleteMaker,
    ReuseName,
    ChangeRole,
    SetQuota,
}

impl Kind {
    /// The simple operation with this path.
    fn of(path: &str) -> Self {
        Self::Simple(SIMPLE.iter().find(|simple| simple.operation.path == path).expect("one of SIMPLE"))
    }
}

/// About three quarters of all kinds, with their weights.
fn some_kinds(random: &SimRandom) -> Vec<(Kind, u64)> {
    let mut weights = vec![
        (Kind::Push, 16),
        (Kind::Approve, 16),
        (Kind::Connect, 2),
        (Kind::Steer, 4),
        (Kind::SetValue, 4),
        (Kind::Undelete, 2),
        (Kind::Copy, 2),
        (Kind::Revoke, 3),
        (Kind::DeleteMaker, 3),
        (Kind::ReuseName, 2),
        (Kind::ChangeRole, 3),
        (Kind::SetQuota, 1),
        (Kind::Visit, 4),
    ];
    weights.extend(SIMPLE.iter().map(|simple| (Kind::Simple(simple), simple.weight)));
    weights.retain(|_| random.percent(75));
    weights.push((Kind::Apply, 16));
    weights
}

/// What a history is about.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Theme {
    Memory,
    /// Pushes, and the variables that their builds get.
    Values,
    /// Grants for images and ports, and their end.
    Grants,
    /// Runs, builds and copies of databases, among revocations.
    Runs,
    Anything,
    AnythingWithDatabases,
}

impl Theme {
    const ALL: [Self; 6] =
        [Self::Memory, Self::Values, Self::Grants, Self::Runs, Self::Anything, Self::AnythingWithDatabases];

    fn weights(self, random: &SimRandom) -> Vec<(Kind, u64)> {
        match self {
            Self::Memory => vec![
                (Kind::Apply, 4),
                (Kind::of(routes::SCALE.path()), 6),
                (Kind::of(routes::MEMORY_SET.path()), 3),
            ],
            Self::Values => {
                vec![(Kind::Push, 4), (Kind::Approve, 4), (Kind::SetValue, 5), (Kind::Connect, 1)]
            }
            Self::Grants => vec![(Kind::Push, 8), (Kind::Approve, 8), (Kind::Steer, 2)],
            Self::Runs => vec![
                (Kind::Apply, 3),
                (Kind::Revoke, 6),
                (Kind::of(routes::RUN_START.path()), 4),
                (Kind::of(routes::BUILD_START.path()), 3),
                (Kind::of(routes::DATABASE_RESTORE.path()), 1),
            ],
            Self::Anything | Self::AnythingWithDatabases => some_kinds(random),
        }
    }

    /// The chance in percent that a manifest has a database.
    fn database_chance(self) -> u64 {
        match self {
            Self::Memory | Self::Runs => 100,
            Self::AnythingWithDatabases => 90,
            Self::Values | Self::Grants | Self::Anything => 0,
        }
    }
}

pub struct Generator {
    random: SimRandom,
    theme: Theme,
    /// Each kind is in it as often as its weight says.
    kinds: Vec<Kind>,
    favourite: &'static str,
}

impl Generator {
    pub fn new(seed: u64) -> Self {
        let random = SimRandom::new(seed);
        let theme = Theme::ALL[seed as usize % Theme::ALL.len()];

        let mut kinds = Vec::new();
        for (kind, weight) in theme.weights(&random) {
            kinds.extend((0..weight).map(|_| kind));
        }
        let favourite = ENVS[random.below(ENVS.len() as u64 - 1) as usize];
        Self { random, theme, kinds, favourite }
    }

    fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[self.random.below(items.len() as u64) as usize].clone()
    }

    /// Most repositories are connected by the owner.
    pub async fn begin(&self, world: &mut World) {
        let maker = world.member(self.pick(&["owner", "owner", "owner", "lead", "dev"]));
        world.connect(&maker).await.expect("connected");
        world.settle(Builds::Finish).await;

        let database = self.random.percent(self.theme.database_chance()).then_some("128Mi");
        let reads_payroll = self.theme == Theme::Runs && self.random.percent(50);
        let first = Wishes { database, reads_payroll, has_volume: self.random.percent(50), ..Wishes::MODEST };
        world.apply(&world.member("lead"), self.favourite, first).await.expect("applied");
        world.settle(Builds::Finish).await;
    }

    pub async fn step(&self, world: &mut World) {
        let is_accepted = self.perform(world, self.pick(&self.kinds)).await.is_ok();

        // The next request may come before the planners have seen this one.
        let is_overtaken = self.theme == Theme::Runs && self.random.percent(60);
        if is_accepted && !is_overtaken {
            world.settle(if self.random.percent(80) { Builds::Finish } else { Builds::GoOn }).await;
        }
    }

    /// Any request may be refused. The oracle judges what the accepted ones have caused.
    async fn perform(&self, world: &mut World, kind: Kind) -> Result<(), Problem> {
        let member = self.member(world);
        let label = if self.random.percent(75) { self.favourite } else { self.pick(&ENVS) };
        let (app, env) = label.split_once('/').expect("a label");

        match kind {
            Kind::Simple(Simple { operation, volume, body, .. }) => {
                let path =
                    operation.path.replace("{org}", "main").replace("{app}", app).replace("{env}", env);
                world.send(&member, operation, &path.replace("{volume}", volume), body(self)).await
            }
            Kind::Apply => world.apply(&member, label, self.wishes()).await,
            Kind::Visit => {
                world.visit(&self.pick(&world.members)).await;
                world.visit(&member).await;
                Ok(())
            }
            Kind::Undelete => {
                let body = json!({ "target": label, "name": self.pick(&[None, Some("staging")]) });
                world
                    .send(&member, &routes::UNDELETE.declared(), &routes::UNDELETE.filled(&["main"]), body)
                    .await
            }
            Kind::SetValue => {
                let label = self.pick(&[label, "shop/prod", "shop/preview"]);
                let value = self.random.u64().to_string();
                world.set_value(&member, label, self.random.percent(50).then_some(&value)).await
            }
            Kind::Connect => world.connect_with_forge(&member, self.pick(&["team", "team", "mirror"])).await,
            Kind::Push => self.push(world).await,
            Kind::Approve => {
                let Some(push) = self.waiting_push(world) else { return self.push(world).await };
                world.act_on_git(&member, GitAction::Approve { push }).await
            }
            Kind::Steer => world.act_on_git(&member, self.git_action(world)).await,
            Kind::Revoke => self.revoke(world, &member).await,
            Kind::Copy => world.copy_by_undelete(&member, label).await,
            Kind::DeleteMaker => world.delete_maker_of(self.pick(&CAST), self.random.percent(30)).await,
            Kind::ReuseName => world.reuse_name_of_books().await,
            Kind::ChangeRole => {
                let token = world.member(self.pick(&["lead", "lead", "dev", "ann", "ci"])).token;
                let body = json!(payroll_role(self.pick(&[Some(TokenRole::Viewer), None])));
                let sender = self.pick(&[member, world.member("owner")]);
                world
                    .send(
                        &sender,
                        &routes::TOKEN_GRANT.declared(),
                        &routes::TOKEN_GRANT.filled(&[token]),
                        body,
                    )
                    .await
            }
            Kind::SetQuota => {
                let mib = if member.name == "owner" { QUOTA_MIB } else { 1 << 20 };
                let body = json!({ "name": "shop", "limits": { "memory": mib << 20 } });
                world
                    .send(
                        &member,
                        &routes::APP_QUOTA_SET.declared(),
                        &routes::APP_QUOTA_SET.filled(&["main"]),
                        body,
                    )
                    .await
            }
        }
    }

    /// Mostly those who may do much, so that histories get somewhere.
    fn member(&self, world: &World) -> Member {
        if self.random.percent(45) {
            return self.pick(&world.members);
        }
        world.member(self.pick(&["owner", "owner", "lead", "dev"]))
    }

    fn image(&self) -> &'static str {
        if self.random.percent(30) { self.pick(&RARE_IMAGES) } else { OPEN_IMAGE }
    }

    fn wishes(&self) -> Wishes {
        if self.theme == Theme::Grants {
            let mail_from = self.pick(&[None, None, Some(OFFICE), Some(STRANGERS)]);
            return Wishes { image: self.pick(&[OPEN_IMAGE, PRIVATE_IMAGE]), mail_from, ..Wishes::MODEST };
        }

        if self.theme == Theme::Memory {
            let memory = self.pick(&["32Mi", "32Mi", "32Mi", "300Mi"]);
            return Wishes {
                memory,
                database: Some(self.pick(&["128Mi", "64Gi", "64Gi"])),
                ..Wishes::MODEST
            };
        }

        let has_database = self.random.percent(self.theme.database_chance());
        Wishes {
            image: self.image(),
            reads_payroll: self.random.percent(35),
            mail_from: self.random.percent(12).then(|| self.pick(&[OFFICE, STRANGERS])),
            is_open: self.random.percent(30),
            has_volume: self.random.percent(30),
            memory: self.pick(&["32Mi", "32Mi", "32Mi", "32Mi", "32Mi", "300Mi", "300Mi", "3Gi"]),
            database: has_database.then(|| self.pick(&["128Mi", "64Gi"])),
        }
    }

    async fn push(&self, world: &mut World) -> Result<(), Problem> {
        match self.pick(&[None, None, Some(OF_BRANCH), Some(OF_BRANCH), Some(OF_FORK)]) {
            Some(pull) if self.random.percent(10) => world.close(pull).await,
            pull => world.push(pull, self.wishes()).await,
        }
        Ok(())
    }

    fn waiting_push(&self, world: &World) -> Option<u64> {
        let mut waiting = Vec::new();
        for pull in [None, Some(OF_BRANCH), Some(OF_FORK)] {
            if let Some((number, push)) = world.last_push(pull)
                && push.state == PushState::Waiting
            {
                waiting.push(number);
            }
        }
        (!waiting.is_empty()).then(|| self.pick(&waiting))
    }

    fn git_action(&self, world: &World) -> GitAction {
        let grants: Vec<u32> =
            world.connection().iter().flat_map(|(_, it)| it.grants.keys().copied()).collect();
        if !grants.is_empty() && self.random.percent(50) {
            return GitAction::Revoke { grant: self.pick(&grants) };
        }

        self.pick(&[
            GitAction::Pause,
            GitAction::Resume,
            GitAction::Resume,
            GitAction::Resume,
            GitAction::Deploy { pull_request: None },
            GitAction::Deploy { pull_request: Some(OF_BRANCH.number) },
            GitAction::Disconnect,
        ])
    }

    /// Revokes a token of the cast or of the connection. A member gets a successor, and goes on sending requests.
    async fn revoke(&self, world: &mut World, member: &Member) -> Result<(), Problem> {
        let mut profile = self.pick(&CAST);
        if self.theme == Theme::Runs {
            profile = self.pick(&CAST[..3]);
        }
        let mut token = world.member(profile.name).token;
        let of_connection = world.connection().and_then(|(_, it)| it.identity.tokens().last());
        if self.random.percent(15) {
            token = of_connection.unwrap_or(token);
        }

        let sender = self.pick(&[member.clone(), world.member("owner"), world.member("owner")]);
        let path = routes::TOKEN_REVOKE.filled(&[token]);
        world.send(&sender, &routes::TOKEN_REVOKE.declared(), &path, Value::Null).await?;
        if Some(token) != of_connection {
            world.hire(profile).await;
        }
        Ok(())
    }
}
