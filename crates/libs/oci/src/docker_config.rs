//! The logins of Docker and Podman on this machine: `config.json` or `auth.json`.
//!
//! Credential helpers (`docker-credential-…`) in the file are run, because passwords of some registries expire after hours.

use base64::{
    Engine as _,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use holdfast_types::{
    DurationMs,
    registry::{Credential, DOCKER_HUB, registry_name},
};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    env, io,
    path::{Path, PathBuf},
    process::{Output, Stdio},
    time::Duration,
};
use tokio::{io::AsyncWriteExt as _, process::Command};

/// How long a credential helper of Docker may take.
const CREDENTIAL_HELPER_TIMEOUT: DurationMs = DurationMs::from_secs(10);

/// A file in Docker's format. It is read for each request, so that new logins are used immediately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DockerConfig {
    path: PathBuf,
}

/// The login of this machine cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum DockerConfigError {
    /// The file cannot be read.
    #[error("{} cannot be read: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// The file is not in Docker's format. The message has no content, which may be secret.
    #[error("{} is not in the format of Docker's config.json (line {line})", path.display())]
    Invalid {
        /// The file.
        path: PathBuf,
        line: usize,
    },
    /// The credential helper failed.
    #[error("credential helper {helper} (set in {}) has no login for {registry}: {why}", path.display())]
    Helper {
        /// The file.
        path: PathBuf,
        /// The program.
        helper: String,
        /// The registry of the login.
        registry: String,
        /// The cause.
        why: String,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct File {
    #[serde(default)]
    auths: BTreeMap<String, Entry>,
    creds_store: Option<String>,
    #[serde(default)]
    cred_helpers: BTreeMap<String, String>,
}

/// A login. Further fields are ignored.
#[derive(Deserialize)]
struct Entry {
    auth: Option<String>,
    username: Option<String>,
    password: Option<String>,
    identitytoken: Option<String>,
}

/// The output of a credential helper.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperOutput {
    username: String,
    secret: String,
}

/// The file of Docker in the home directory, and that of Podman.
const DOCKER: &str = ".docker/config.json";
const PODMAN: &str = "containers/auth.json";

/// Padding is optional.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

impl DockerConfig {
    /// The file at this path.
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// The file of the current user: the first that exists of those of Docker and Podman.
    pub fn of_user() -> Self {
        let home = env::home_dir().unwrap_or_else(|| "/root".into());
        let named = env::var_os("REGISTRY_AUTH_FILE").map(PathBuf::from);
        let docker = env::var_os("DOCKER_CONFIG").map(|dir| Path::new(&dir).join("config.json"));
        let podman = env::var_os("XDG_RUNTIME_DIR").map(|dir| Path::new(&dir).join(PODMAN));
        let candidates =
            [named, docker, Some(home.join(DOCKER)), podman, Some(home.join(".config").join(PODMAN))];
        let existing = candidates.into_iter().flatten().find(|path| path.exists());
        Self { path: existing.unwrap_or_else(|| home.join(DOCKER)) }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The registries with a login.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn registries(&self) -> Result<Vec<String>, DockerConfigError> {
        let Some(file) = self.read()? else { return Ok(Vec::new()) };
        let mut names: Vec<String> =
            file.auths.keys().chain(file.cred_helpers.keys()).map(|key| registry_name(key)).collect();
        names.sort();
        names.dedup();
        Ok(names)
    }

    /// The login for a repository, if there is one. `registry`: normalized by [`registry_name`].
    ///
    /// # Errors
    /// The file cannot be read, or the credential helper failed.
    pub async fn login(
        &self,
        registry: &str,
        repository: &str,
    ) -> Result<Option<Credential>, DockerConfigError> {
        let Some(file) = self.read()? else { return Ok(None) };
        let helper = file.cred_helpers.iter().find(|(key, _)| registry_name(key) == registry);
        if let Some((_, helper)) = helper {
            return self.run_helper(helper, registry).await.map(Some);
        }

        // Podman also stores logins for parts of a registry. The longest match is used.
        let image = format!("{registry}/{repository}");
        let entries = file.auths.iter().filter_map(|(key, entry)| Some((match_length(key, &image)?, entry)));
        let Some((_, entry)) = entries.max_by_key(|(length, _)| *length) else { return Ok(None) };

        match (entry.credential(), &file.creds_store) {
            (None, Some(store)) => self.run_helper(store, registry).await.map(Some),
            (credential, _) => Ok(credential),
        }
    }

    fn read(&self) -> Result<Option<File>, DockerConfigError> {
        let bytes = match std::fs::read(&self.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(DockerConfigError::Unreadable { path: self.path.clone(), source }),
        };
        match serde_json::from_slice(&bytes) {
            Ok(file) => Ok(Some(file)),
            Err(error) => Err(DockerConfigError::Invalid { path: self.path.clone(), line: error.line() }),
        }
    }

    async fn run_helper(&self, helper: &str, registry: &str) -> Result<Credential, DockerConfigError> {
        ask_helper(helper, registry).await.map_err(|why| DockerConfigError::Helper {
            path: self.path.clone(),
            helper: helper.to_owned(),
            registry: registry.to_owned(),
            why,
        })
    }
}

/// How specific a key of `auths` is; none if it is not for `image`, which is `REGISTRY/REPOSITORY`.
fn match_length(key: &str, image: &str) -> Option<usize> {
    let address = key.split_once("://").map_or(key, |(_, rest)| rest);
    let path = match address.split_once('/').map(|(_, path)| path.trim_end_matches('/')) {
        // Keys of Docker can end with the version of the registry protocol.
        None | Some("v1" | "v2") => "",
        Some(path) => path,
    };

    let prefix = format!("{}/{path}", registry_name(key));
    let rest = image.strip_prefix(prefix.trim_end_matches('/'))?;
    let ends_at_boundary = rest.is_empty() || rest.starts_with('/');
    ends_at_boundary.then_some(prefix.len())
}

/// Gets the login for a registry from `docker-credential-HELPER`, or says why it cannot.
async fn ask_helper(helper: &str, registry: &str) -> Result<Credential, String> {
    if !helper.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        return Err("invalid helper name".into());
    }

    let server_url = if registry == DOCKER_HUB { "https://index.docker.io/v1/" } else { registry };
    let timeout = Duration::from(CREDENTIAL_HELPER_TIMEOUT);
    let output = match tokio::time::timeout(timeout, helper_output(helper, server_url)).await {
        Ok(output) => output.map_err(|error| error.to_string())?,
        Err(_) => return Err(format!("timed out after {}", CREDENTIAL_HELPER_TIMEOUT)),
    };
    if !output.status.success() {
        return Err(format!("it ended with {}", output.status));
    }

    let login: HelperOutput =
        serde_json::from_slice(&output.stdout).map_err(|_| "its output is not valid credentials")?;
    Ok(Credential { username: login.username, secret: login.secret })
}

async fn helper_output(helper: &str, server_url: &str) -> io::Result<Output> {
    let mut child = Command::new(format!("docker-credential-{helper}"))
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;

    let mut input = child.stdin.take().expect("it is piped");
    input.write_all(server_url.as_bytes()).await?;
    drop(input);
    child.wait_with_output().await
}

fn non_empty(field: Option<&str>) -> Option<&str> {
    field.filter(|text| !text.is_empty())
}

impl Entry {
    fn credential(&self) -> Option<Credential> {
        // The token comes first, because Azure stores a meaningless user name beside it.
        if let Some(token) = non_empty(self.identitytoken.as_deref()) {
            return Some(Credential::identity_token(token.to_owned()));
        }
        if let Some(username) = non_empty(self.username.as_deref())
            && let Some(secret) = non_empty(self.password.as_deref())
        {
            return Some(Credential { username: username.to_owned(), secret: secret.to_owned() });
        }

        let encoded = non_empty(self.auth.as_deref())?;
        let pair = BASE64.decode(encoded.trim()).ok()?;
        let pair = String::from_utf8(pair).ok()?;
        let (username, secret) = pair.split_once(':')?;
        // Docker once padded what it wrote with zero bytes.
        let secret = secret.trim_end_matches('\0');
        let is_whole = !username.is_empty() && !secret.is_empty();
        is_whole.then(|| Credential { username: username.to_owned(), secret: secret.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn login(json: &str, registry: &str, repository: &str) -> Option<(String, String)> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("config.json");
        std::fs::write(&path, json).expect("written");
        let found = DockerConfig::at(path).login(registry, repository).await.expect("readable");
        found.map(|found| (found.username, found.secret))
    }

    #[tokio::test]
    async fn logins_of_common_tools_are_found() {
        let pair = |user: &str, secret: &str| Some((user.to_owned(), secret.to_owned()));
        let json = r#"{"auths": {
            "https://index.docker.io/v1/": {"auth": "Y2k6YTpi"},
            "quay.io/team": {"auth": "dGVhbTp4"}, "quay.io": {"auth": "YWxsOnk="},
            "acr.example": {"auth": "MDAwMDo=", "identitytoken": "long"},
            "plain.example:5000": {"username": "u", "password": "p", "email": "u@example"},
            "empty.example": {}}, "HttpHeaders": {"User-Agent": "Docker-Client"}}"#;
        assert_eq!(login(json, "docker.io", "library/nginx").await, pair("ci", "a:b"));
        assert_eq!(login(json, "quay.io", "team/shop").await, pair("team", "x"));
        assert_eq!(login(json, "quay.io", "teams/shop").await, pair("all", "y"));
        assert_eq!(login(json, "acr.example", "shop").await, pair("<token>", "long"));
        assert_eq!(login(json, "plain.example:5000", "shop").await, pair("u", "p"));
        assert_eq!(login(json, "empty.example", "shop").await, None);
        assert_eq!(login(json, "other.example", "shop").await, None);
    }

    #[tokio::test]
    async fn errors_do_not_quote_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("config.json");
        assert_eq!(DockerConfig::at(&path).login("a.example", "x").await.expect("no file"), None);
        std::fs::write(&path, "{\"auths\": {\"a.example\": {\"auth\": hunter2}}}").expect("written");
        let error = DockerConfig::at(&path).login("a.example", "x").await.expect_err("no JSON").to_string();
        assert!(error.contains("line 1") && !error.contains("hunter2"), "{error}");
        std::fs::write(&path, r#"{"credHelpers": {"a.example": "of-no-such-name"}}"#).expect("written");
        let error =
            DockerConfig::at(&path).login("a.example", "x").await.expect_err("no program").to_string();
        assert!(error.contains("of-no-such-name"), "{error}");
    }
}
