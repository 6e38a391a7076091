//! Environments that follow a branch, and their pushes.

use crate::{
    SecretText,
    pagination::{Cell, Column, Listed},
    state_label::{StateClass, StateLabel},
};
use holdfast_types::{
    DeployId, InstanceId, Name, Timestamp, TokenId,
    git::{Commit, GitSource, Privilege, PullRequest, PushKind, PushState},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub use holdfast_types::git::VALUES_OF_PREVIEWS;

/// The words in the reason of a push that waits for the values of an `env_file`.
pub const LACKS_VALUES: &str = "would start without the values of";

/// Connects an environment to a branch, or changes its connection. What is absent stays as it is for the same URL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GitConnectRequest {
    /// The URL that `git clone` would get, for HTTPS or SSH.
    pub url: Option<String>,
    /// The branch; for a new connection, absent means the repository's default branch.
    pub branch: Option<String>,
    /// The project's folder in the repository.
    pub dir: Option<String>,
    /// The files in that folder that describe the app; an empty list means those that a build finds. Absent, they stay
    /// unless the folder changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<Vec<String>>,
    /// Git's pathspecs for the files that a push must change to be deployed.
    pub paths: Option<Vec<String>>,
    /// The published ports of a Compose file that become public.
    pub publish: Option<BTreeSet<u16>>,
    /// The port of an app that has neither a manifest nor a Compose file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<std::num::NonZeroU16>,
    /// Whether each pull request for the branch gets a preview. That needs a token.
    pub previews: Option<bool>,
    /// An access token of the forge, or `USER:TOKEN`.
    pub token: Option<SecretText>,
    /// The web address of the repository, if it does not follow from a URL for SSH.
    pub web_url: Option<String>,
    /// The fingerprint that the SSH server's key must have, as in `SHA256:…`. It replaces a pinned key.
    pub host_key: Option<String>,
    /// The URLs of the submodules that get the token or the deploy key. Adding one over HTTPS needs the token again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub submodules: Option<BTreeSet<String>>,
}

/// Changes what a connection does next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "action", rename_all = "snake_case", deny_unknown_fields)]
pub enum GitAction {
    /// Pushes are recorded, and not deployed.
    Pause,
    /// Deploys the newest push, and later ones.
    Resume,
    /// Looks for a new commit. Without one, it builds and deploys the last commit again.
    Deploy {
        /// The number of a pull request; absent means the branch.
        #[serde(default)]
        pull_request: Option<u64>,
    },
    /// Lets a push go on that waits for a person. The caller must be able to apply it, and grants what it needs.
    Approve {
        /// The number of the push.
        push: u64,
    },
    /// Ends a grant. A push that needs it waits for an approval again.
    Revoke {
        /// The number of the grant.
        grant: u32,
    },
    /// Forgets the connection with its token and its keys. What is deployed keeps running.
    Disconnect,
}

/// The connection of an environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GitStatus {
    /// What it is connected to.
    pub source: GitSource,
    /// The user or token that made the connection. Pushes are deployed only while it may deploy there.
    pub by: String,
    /// The tokens that pushes act as. There are none until the upgrade to version 1.1 is finalised.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<PushToken>,
    /// What pushes may do beyond the roles of those tokens.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<PushGrantRow>,
    /// The URLs of the submodules that get the token or the deploy key.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub submodules: BTreeSet<String>,
    /// Why pushes are not deployed now, and the way on.
    pub paused: Option<String>,
    /// When the repository last answered a poll of this leader.
    pub checked: Option<Timestamp>,
    /// When this leader last accepted a webhook.
    pub notified: Option<Timestamp>,
    /// What has gone wrong in the last poll, and in the last calls to the forge.
    pub problems: Vec<String>,
    /// The public deploy key, for a connection over SSH.
    pub deploy_key: Option<String>,
    /// The fingerprint of the SSH server's pinned key.
    pub host_fingerprint: Option<String>,
    /// The latest pushes, newest first.
    pub pushes: Vec<PushRow>,
}

/// A token that pushes act as. It is listed and revoked like every other token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PushToken {
    /// The id of the token, as in `tok_…`.
    pub id: TokenId,
    /// The name of the token.
    pub name: Name,
    /// The pushes that it is for.
    pub pushes: PushKind,
}

/// A privilege that an approval has given to the pushes of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PushGrantRow {
    /// 1, 2, 3, … within the connection.
    pub number: u32,
    /// The pushes that may use it. Those of forks never do.
    pub pushes: PushKind,
    /// What they may do.
    pub privilege: Privilege,
    /// The user or token that gave it.
    pub by: String,
    /// The time at which it was given.
    pub at: Timestamp,
    /// False once the credential that gave it is revoked, or no longer has the privilege itself.
    pub is_in_force: bool,
}

/// What a forge needs to send webhooks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GitWebhook {
    /// The URL. It is only a path if the console has no host name.
    pub url: String,
    /// The secret that signs them.
    pub secret: SecretText,
}

/// One move of the branch or of a pull request, and what became of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PushRow {
    /// 1, 2, 3, … within the connection.
    pub number: u64,
    /// The commit that it moved to.
    pub commit: Commit,
    /// The pull request, unless it is the branch.
    pub pull_request: Option<PullRequest>,
    /// The environment that it is deployed to.
    pub env: Option<Name>,
    /// When Holdfast saw it.
    pub seen: Timestamp,
    /// How far it has come.
    pub state: PushState,
    /// What it waits for, or why it was not deployed.
    pub why: Option<String>,
    /// The run of its build, as long as that is kept.
    pub run: Option<InstanceId>,
    /// The number of its release.
    pub release: Option<u32>,
    /// Its deploy.
    pub deploy: Option<DeployId>,
    /// What `holdfast apply` would have warned of.
    pub notes: Vec<String>,
}

impl From<PushState> for StateLabel {
    fn from(state: PushState) -> Self {
        let class = match state {
            PushState::Queued | PushState::Building | PushState::Built | PushState::Deploying => {
                StateClass::Busy
            }
            PushState::Deployed => StateClass::Good,
            PushState::Failed => StateClass::Bad,
            PushState::Waiting | PushState::Unknown => StateClass::Warning,
            PushState::Skipped => StateClass::Idle,
        };
        Self { word: state.as_str(), class }
    }
}

impl PushToken {
    /// Says whom the pushes of its kind act as.
    pub fn sentence(&self) -> String {
        let Self { id, name, pushes } = self;
        match pushes {
            PushKind::Branch => {
                format!("Pushes act as the token {name} ({id}), a developer of this environment.")
            }
            PushKind::PullRequest => {
                format!("Pull requests act as the token {name} ({id}), which is for previews only.")
            }
        }
    }
}

impl Listed for PushGrantRow {
    const EMPTY: &'static str = "no grants";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Grant", |grant, _| Cell::text(grant.number)),
        ("For", |grant, _| match grant.pushes {
            PushKind::Branch => Cell::text("the branch"),
            PushKind::PullRequest => Cell::text("pull requests"),
        }),
        ("May", |grant, _| Cell::text(&grant.privilege)),
        ("By", |grant, _| Cell::text(&grant.by)),
        ("Since", |grant, _| Cell::Ago(grant.at)),
        ("State", |grant, _| Cell::State(grant.state())),
    ];
}

impl PushGrantRow {
    /// Whether pushes can use it.
    pub const fn state(&self) -> StateLabel {
        if self.is_in_force {
            StateLabel { word: "valid", class: StateClass::Good }
        } else {
            StateLabel { word: "lapsed", class: StateClass::Warning }
        }
    }
}

impl Listed for PushRow {
    const EMPTY: &'static str = "no pushes yet";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Commit", |push, _| Cell::text(push.commit.short())),
        ("Env", |push, _| Cell::maybe(push.env.as_ref())),
        ("State", |push, _| Cell::state(push.state)),
        ("Release", |push, _| Cell::maybe(push.release)),
        ("Seen", |push, _| Cell::Ago(push.seen)),
        ("Author", |push, _| Cell::text(&push.commit.author)),
        ("Message", |push, _| Cell::text(&push.commit.message)),
        ("Why", |push, _| Cell::maybe(push.why.as_ref())),
    ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Author"]
    }
}
