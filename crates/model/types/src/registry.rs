//! Registry names and credentials.

use crate::{Digest, Name, RoleScope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Docker Hub, as people name it. References without a registry mean it.
pub const DOCKER_HUB: &str = "docker.io";

/// The servers of the cluster, as references name them: `holdfast.internal/ORG/APP:TAG`. It is never looked up.
pub const CLUSTER_REGISTRY: &str = "holdfast.internal";

/// The images of one app in the cluster's registry. The app need not exist yet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Repository {
    pub org: Name,
    pub app: Name,
}

impl Repository {
    /// The repository that a reference names, and its tag or digest; none for another registry.
    pub fn of(reference: &str) -> Option<(Self, &str)> {
        let path = reference.strip_prefix(CLUSTER_REGISTRY)?.strip_prefix('/')?;
        let (path, digest) = path.split_once('@').map_or((path, None), |(path, digest)| (path, Some(digest)));
        let (path, tag) = path.split_once(':').unwrap_or((path, "latest"));
        let (org, app) = path.split_once('/')?;
        Some((Self { org: org.parse().ok()?, app: app.parse().ok()? }, digest.unwrap_or(tag)))
    }

    /// The reference of one of its images.
    pub fn reference(&self, digest: &Digest) -> String {
        format!("{CLUSTER_REGISTRY}/{self}@{digest}")
    }

    /// The scope of its app.
    pub fn scope(&self) -> RoleScope {
        RoleScope::App(self.org.clone(), self.app.clone())
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.org, self.app)
    }
}

/// The host names of Docker Hub.
const HUB_HOSTS: [&str; 3] = [DOCKER_HUB, "index.docker.io", "registry-1.docker.io"];

/// The user name that stands for an identity token, as in the protocol of Docker's credential helpers.
const IDENTITY_TOKEN: &str = "<token>";

/// Splits a reference into its registry, if it names one, and the rest. The first part is a registry if it cannot be a
/// user name: Docker's rule.
pub fn split_registry(reference: &str) -> (Option<&str>, &str) {
    match reference.split_once('/') {
        Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => (Some(host), rest),
        _ => (None, reference),
    }
}

/// A reference without its tag and its digest.
pub fn without_version(reference: &str) -> &str {
    let named = reference.split_once('@').map_or(reference, |(named, _)| named);
    match named.rsplit_once(':') {
        // A colon before a slash belongs to the port of the registry.
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => named,
    }
}

/// The registry that a reference names, as its login is kept: host and port in lower case, `docker.io` for Docker Hub.
/// None for a layout, and for the cluster's own registry.
pub fn login_name(reference: &str) -> Option<String> {
    if reference.starts_with("oci:") || Repository::of(reference).is_some() {
        return None;
    }
    Some(split_registry(reference).0.map_or_else(|| DOCKER_HUB.to_owned(), registry_name))
}

/// Normalizes a registry name: `https://index.docker.io/v1/` is `docker.io`.
pub fn registry_name(written: &str) -> String {
    let written = written.trim();
    let bare = written.split_once("://").map_or(written, |(_, rest)| rest);
    let host = bare.split('/').next().unwrap_or_default().to_ascii_lowercase();
    if HUB_HOSTS.contains(&host.as_str()) { DOCKER_HUB.to_owned() } else { host }
}

/// The login at a registry. Its debug form hides the secret.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Credential {
    /// The user, or a word that the registry wants in its place (`AWS`, `oauth2accesstoken`, `_json_key`).
    pub username: String,
    /// The password, or an access token.
    pub secret: String,
}

impl Credential {
    /// An identity token, which is exchanged for access tokens.
    pub fn identity_token(token: String) -> Self {
        Self { username: IDENTITY_TOKEN.to_owned(), secret: token }
    }

    /// Whether it is an identity token.
    pub fn is_identity_token(&self) -> bool {
        self.username == IDENTITY_TOKEN
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credential({:?}, …)", self.username)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_names_are_normalized_for_login() {
        for (written, name) in [
            ("https://index.docker.io/v1/", "docker.io"),
            ("registry-1.docker.io", "docker.io"),
            ("https://Registry.Example:5000/v2/", "registry.example:5000"),
            ("ghcr.io/team", "ghcr.io"),
            ("localhost:5000", "localhost:5000"),
        ] {
            assert_eq!(registry_name(written), name, "{written}");
        }
        for (reference, name) in [
            ("nginx:1", Some("docker.io")),
            ("team/shop", Some("docker.io")),
            ("127.0.0.1:5000/team/shop:1", Some("127.0.0.1:5000")),
            ("localhost/shop", Some("localhost")),
            ("oci:/srv/images:1", None),
        ] {
            assert_eq!(login_name(reference).as_deref(), name, "{reference}");
        }
    }

    #[test]
    fn credential_is_redacted() {
        let shown = format!("{:?}", Credential { username: "ci".into(), secret: "hunter2".into() });
        assert!(shown.contains("ci") && !shown.contains("hunter2"), "{shown}");
    }
}
