//! Registry names and credentials.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Docker Hub, as people name it. References without a registry mean it.
pub const DOCKER_HUB: &str = "docker.io";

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

/// The registry that a reference names, as its login is kept: host and port in lower case, `docker.io` for Docker Hub.
/// None for a layout.
pub fn login_name(reference: &str) -> Option<String> {
    if reference.starts_with("oci:") {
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
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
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
