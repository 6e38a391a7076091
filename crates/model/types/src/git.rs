//! Deploys from Git: what an environment is connected to, and what becomes of a push.

use crate::{NamespacePath, manifest::EnvLabel, named_enum, plan::RouteMatch};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, num::NonZeroU16};

/// The environment whose variables and secrets the previews of pull requests get, except those of forks.
pub const VALUES_OF_PREVIEWS: &str = "preview";

/// The characters that are kept of a commit's author, and of the first line of its message.
const TEXT_CHARS_MAX: usize = 120;

/// The branch that an environment follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GitSource {
    /// The URL of the repository, without credentials.
    pub url: String,
    /// The name of the branch, as in `main`.
    pub branch: String,
    /// The project's folder in the repository; empty for the top folder.
    pub dir: String,
    /// The files in that folder that describe the app, in their order; empty for those that a build finds.
    #[serde(default)]
    pub files: Vec<String>,
    /// Git's pathspecs for the files that a push must change to be deployed; empty for all files.
    pub paths: Vec<String>,
    /// The published ports of a Compose file that become public.
    pub publish: BTreeSet<u16>,
    /// The port of an app that has neither a manifest nor a Compose file, if the user has chosen one.
    #[serde(default)]
    pub port: Option<NonZeroU16>,
    /// Whether each pull request for the branch gets a preview.
    pub previews: bool,
    /// The forge that lists pull requests and takes commit statuses, if Holdfast has a token for it.
    pub forge: Option<Forge>,
    /// The pinned key of an SSH server, as in `ssh-ed25519 AAAA…`.
    pub host_key: Option<String>,
}

/// The API of a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Forge {
    /// The dialect of the API.
    pub kind: ForgeKind,
    /// The URL of the repository in that API.
    pub api: String,
}

named_enum! {
    /// The program that hosts a repository.
    #[derive(JsonSchema)]
    pub enum ForgeKind {
        /// GitHub or GitHub Enterprise Server.
        GitHub = "github",
        /// GitLab, hosted or self-managed.
        GitLab = "gitlab",
        /// Gitea or Forgejo.
        Gitea = "gitea",
    }
}

/// A commit. Its author and its message are known once a build has fetched it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Commit {
    /// The full id, in hexadecimal digits.
    pub id: String,
    /// The name of the author.
    pub author: String,
    /// The first line of the message.
    pub message: String,
}

impl Commit {
    /// A commit whose texts are shortened, and have no control characters.
    pub fn new(id: &str, author: &str, message: &str) -> Self {
        Self { id: id.to_owned(), author: short_line(author), message: short_line(message) }
    }

    /// Whether a text is a full SHA-1 or SHA-256 id.
    pub fn is_id(text: &str) -> bool {
        matches!(text.len(), 40 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    /// The start of the id, for people.
    pub fn short(&self) -> &str {
        self.id.get(..8).unwrap_or(&self.id)
    }
}

fn short_line(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(TEXT_CHARS_MAX).collect()
}

impl std::fmt::Display for Commit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.short())?;
        if self.author.is_empty() { Ok(()) } else { write!(f, " by {}: {}", self.author, self.message) }
    }
}

/// A pull request, or a merge request of GitLab.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PullRequest {
    /// The number that the forge shows.
    pub number: u64,
    /// Whether its commits come from outside the repository's own branches.
    pub is_fork: bool,
}

named_enum! {
    /// The two kinds of pushes of a connection. Each has a token and grants of its own.
    #[derive(JsonSchema)]
    pub enum PushKind {
        /// The branch has moved.
        Branch = "branch",
        /// The head of a pull request has moved.
        PullRequest = "pull_request",
    }
}

/// One thing that the role of a connection does not allow, and that a person can grant to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Privilege {
    /// To read exactly this namespace of configuration.
    Namespace(NamespacePath),
    /// To have this route, which needs an operator, or in a preview a developer of the whole app.
    Route(RouteMatch),
    /// To pull the images of this repository, whatever their tags.
    Image(String),
    /// To let this environment connect to a preview.
    Peer(EnvLabel),
}

impl Privilege {
    /// The privilege that covers the reference of an image.
    pub fn of_image(reference: &str) -> Self {
        Self::Image(crate::registry::without_version(reference).to_owned())
    }
}

/// Completes the sentence "Pushes may …".
impl std::fmt::Display for Privilege {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Namespace(path) => write!(f, "read the configuration {path}"),
            Self::Route(route) => write!(f, "have the route {route}"),
            Self::Image(repository) => write!(f, "pull the images of {repository}"),
            Self::Peer(env) => write!(f, "let {env} connect"),
        }
    }
}

named_enum! {
    /// What has become of a push.
    #[derive(JsonSchema)]
    pub enum PushState {
        /// Its build has not been started yet.
        Queued = "queued",
        /// Its build waits for a host, or runs.
        Building = "building",
        /// Its images are ready, and its deploy is next.
        Built = "built",
        /// A person has to approve it.
        Waiting = "waiting",
        /// Its deploy is under way.
        Deploying = "deploying",
        /// Its deploy has succeeded.
        Deployed = "deployed",
        /// It was not deployed, and nothing went wrong.
        Skipped = "skipped",
        /// Its build or its deploy has failed.
        Failed = "failed",
        /// The host of its build has not reported the result. Nothing was deployed.
        Unknown = "unknown",
    }
}

impl PushState {
    /// Whether a deploy may still be started for the push.
    pub const fn is_pending(self) -> bool {
        matches!(self, Self::Queued | Self::Building | Self::Built | Self::Waiting)
    }
}
