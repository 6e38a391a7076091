//! Builds on the cluster, and what the builder says to its agent and to a user's command line.
//!
//! ```text
//!   command line ── exec session ──▶ FILES_PORT ┐
//!                                               ├ builder
//!   server ◀── NODE_BUILD_… ── agent ──▶ AGENT_PORT ┘
//! ```
//! The builder listens on its own loopback, accepts one connection at each port, and has no credential of the cluster. A
//! message is JSON after its length in four bytes, the highest first.

use crate::{ApplyRequest, SecretText};
use holdfast_types::{
    Digest, DurationMs, Name, SecretKey,
    git::{Commit, GitSource, PullRequest},
    plan::PinnedImage,
    registry::{Credential, Repository},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The port at which a builder waits for its agent.
pub const AGENT_PORT: u16 = 701;
/// The port at which a builder waits for the files of a user.
pub const FILES_PORT: u16 = 702;
/// The largest message between a builder and its agent.
pub const MESSAGE_BYTES_MAX: u32 = 2 << 20;
/// The base images that one build may name, and the private images that one cache may have.
pub const BASE_IMAGES_MAX: usize = 32;

/// Starts a build whose files the caller then sends through an exec session. App and environment are created if they are new.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BuildRequest {
    /// Makes a new environment a preview with this lifetime, as an apply does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<DurationMs>,
}

/// What a builder is to do.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BuildJob {
    /// The org that the images belong to.
    pub org: Name,
    /// The app that the images belong to.
    pub app: Name,
    /// The environment that is built for.
    pub env: Name,
    /// The plain variables of that environment, with their values. Its secrets are listed without one.
    pub variables: BTreeMap<SecretKey, Option<String>>,
    /// The commit to build; absent if a user sends the files.
    pub checkout: Option<Checkout>,
    /// What the environment has from earlier deploys, if a commit is built.
    pub status: Option<crate::EnvStatus>,
    /// Whether the server answers [`BuildCall::Urls`]. One of version 1.0 does not.
    #[serde(default)]
    pub has_urls: bool,
    /// Whether the server reads the keys of a manifest that are new in version 1.2.
    #[serde(default)]
    pub has_keys_of_1_2: bool,
    /// How the environment's release was built, if a commit is built. A new preview has that of its connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<crate::built_release::BuiltRelease>,
}

impl BuildJob {
    /// The repository of the app's images.
    pub fn repository(&self) -> Repository {
        Repository { org: self.org.clone(), app: self.app.clone() }
    }
}

/// A commit of a connected repository.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Checkout {
    /// The settings of the connection.
    pub source: GitSource,
    /// The full id of the commit.
    pub commit: String,
    /// The pull request whose head it is.
    pub pull: Option<PullRequest>,
    /// The URLs of the submodules that get the credentials. Absent until the upgrade to version 1.1 is finalised: then all
    /// on the repository's host get them, except those of a fork.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submodules: Option<BTreeSet<String>>,
}

/// What Git logs in with.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct GitCredentials {
    /// The token for HTTPS, or `USER:TOKEN`.
    pub token: Option<SecretText>,
    /// The private deploy key for SSH, in the format of OpenSSH.
    pub key: Option<SecretText>,
}

/// What a builder has read from a commit.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CommitApply {
    /// Its manifest has `build:N` for each image that is still to be built.
    pub request: ApplyRequest,
    /// What the user may have to act on, such as a port that stays private.
    pub notes: Vec<String>,
    /// The secrets of the environment that its builds get.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub build_secrets: BTreeSet<SecretKey>,
    /// The processes and tasks that need a file of variables which the commit lacks, each with the path of that file.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub missing_env_files: BTreeMap<Name, String>,
}

/// What an agent asks or reports for a build.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BuildCall {
    /// Answered with a [`BuildJob`].
    Job,
    /// Answered with [`GitCredentials`].
    Credentials,
    /// The commit is fetched. Answered with whether it is still to be built.
    Fetched {
        /// The commit with its author and message.
        commit: Commit,
        /// Identifies the content of the connection's paths.
        files: Digest,
    },
    /// Answered with the values of these secrets of the environment, by name.
    Secrets(BTreeSet<SecretKey>),
    /// Answered with the URLs that the processes of this manifest will have.
    Urls(Box<holdfast_types::manifest::Manifest>),
    /// Answered with a [`BaseImageAccess`], or with nothing for a public image. An agent never asks this in the name of
    /// its builder, because the answer has a login.
    BaseImage {
        /// The image as a Dockerfile names it.
        reference: String,
        /// The digest of the image in the build's cache, if that is to be checked instead of the tag.
        digest: Option<Digest>,
    },
    /// The images of a commit are pushed.
    Built {
        /// The apply of the commit, as it was read before any step of a build ran.
        request: Box<CommitApply>,
        /// The digest for each reference `build:N` in its manifest.
        images: BTreeMap<String, Digest>,
    },
}

/// How an agent pulls a private base image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BaseImageAccess {
    /// The image that the build may use.
    pub image: PinnedImage,
    /// The login at its registry.
    pub login: PullLogin,
    /// Whether the registry may have an internal address.
    pub is_trusted: bool,
}

/// The login with which an agent pulls.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PullLogin {
    /// It pulls without one.
    None,
    /// That of the host's Docker configuration, if it has one.
    Machine,
    /// That of the org.
    Org(Credential),
}

/// A private base image, as its builder gets it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BaseImage {
    /// The text of its manifest.
    pub manifest: String,
    /// The digest of its configuration, which is also its id in Buildah's store.
    pub config: Digest,
    /// The digests of its layers.
    pub layers: Vec<Digest>,
}

/// What a builder asks of its agent. Each is answered with a `Result` whose error is a text.
#[derive(Debug, Serialize, Deserialize)]
pub enum AgentCall {
    /// Answered with [`HostSettings`].
    Settings,
    /// Passed on to a server. Refused after [`AgentCall::Begin`].
    Server(BuildCall),
    /// Answered with a [`BaseImage`], or with nothing for a public image. Refused after [`AgentCall::Begin`].
    BaseImage(String),
    /// A blob of such an image. It comes before the answer, in chunks that each follow their length in four bytes, and of
    /// which the last is empty. The content is valid only if the answer is no error.
    BaseBlob(Digest),
    /// The project's own code runs from now on. For a commit, this has the apply that was read from it.
    Begin(Option<Box<CommitApply>>),
    /// Answered with whether the server has this blob.
    HasBlob(Digest),
    /// A blob with so many bytes follows the message.
    Blob(Digest, u64),
    /// The manifest of an image.
    Manifest(Digest, String),
    /// The images of a commit, as for [`BuildCall::Built`].
    Built(BTreeMap<String, Digest>),
    /// Why the builder is about to exit with an error.
    Failed(String),
}

/// What a builder takes over from its host.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HostSettings {
    /// The certificate authorities, in PEM.
    pub authorities: String,
    /// The mirrors and the registries without TLS, as the text of a `registries.conf`.
    pub registries: String,
    /// Why the build does not have the cache of an earlier build, if there was one.
    pub discarded_cache: Option<String>,
}

/// Writes one message.
///
/// # Errors
/// Those of the stream.
pub async fn send(to: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let length = u32::try_from(json.len()).map_err(io::Error::other)?;
    to.write_all(&[&length.to_be_bytes(), &json[..]].concat()).await
}

/// Reads one message of at most `max_bytes`.
///
/// # Errors
/// The stream has ended, or the message is too large or of another type.
pub async fn receive<T: DeserializeOwned>(
    from: &mut (impl AsyncRead + Unpin),
    max_bytes: u32,
) -> io::Result<T> {
    let length = from.read_u32().await?;
    if length > max_bytes {
        return Err(io::Error::other(format!("a message has {length} bytes (maximum {max_bytes})")));
    }
    let mut json = vec![0; length as usize];
    from.read_exact(&mut json).await?;
    Ok(serde_json::from_slice(&json)?)
}
