//! `--providers FILE`: the OpenID providers that users can log in with.
//!
//! It is a file, because each provider has several values, and a secret that no command line may show.

use super::process::error_chain;
use crate::{failure::Failure, files};
use holdfast_server::{
    Secret,
    providers::{Provider, Settings},
};
use holdfast_types::Name;
use serde::Deserialize;
use std::{
    fmt::Display,
    fs,
    net::SocketAddr,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// The largest file that names them.
const PROVIDERS_FILE_BYTES: u64 = 64 << 10;
/// Permissions of other users, which a file with a secret must not have.
const OTHERS: u32 = 0o077;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ProvidersFile {
    url: String,
    #[serde(default)]
    provider: Vec<ProviderEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ProviderEntry {
    name: Name,
    title: Option<String>,
    issuer: String,
    client_id: String,
    client_secret_file: PathBuf,
}

/// Reads the file and the secrets that it names, for a server with this address. Paths in it are relative to it.
///
/// # Errors
/// The file cannot be read or is invalid.
pub fn load(path: &Path, listen: SocketAddr) -> Result<Settings, Failure> {
    let text = files::read_text(path, PROVIDERS_FILE_BYTES).map_err(|error| invalid_file(path, error))?;
    let file: ProvidersFile =
        toml::from_str(&text).map_err(|error| invalid_file(path, error.to_string().trim_end()))?;

    let dir = path.parent().unwrap_or(Path::new("."));
    let mut providers = Vec::new();
    for ProviderEntry { name, title, issuer, client_id, client_secret_file } in file.provider {
        let title = title.unwrap_or_else(|| name.to_string());
        let client_secret = secret(&dir.join(client_secret_file))?;
        providers.push(Provider { name, title, issuer, client_id, client_secret });
    }

    let settings = Settings { url: file.url, providers };
    settings.check().map_err(|error| invalid_file(path, error_chain(&error)))?;

    // A server on loopback may have any URL, because it can be behind a proxy that speaks TLS.
    if !listen.ip().is_loopback() && !settings.url.starts_with("https:") {
        let why = format!("url {:?}: must begin with https: on {listen} this server uses TLS", settings.url);
        return Err(invalid_file(path, why));
    }
    Ok(settings)
}

fn invalid_file(path: &Path, why: impl Display) -> Failure {
    Failure::usage(
        format!("{}: {why}", path.display()),
        "set url, and in each [[provider]] table: name, issuer, client_id and client_secret_file",
    )
}

fn secret(path: &Path) -> Result<Secret, Failure> {
    let mode = fs::metadata(path).map_err(|error| unusable_secret(path, error))?.mode();
    if mode & OTHERS != 0 {
        return Err(unusable_secret(path, "other users can read this file, and it holds a secret"));
    }

    let text = files::read_text(path, PROVIDERS_FILE_BYTES).map_err(|error| unusable_secret(path, error))?;
    Ok(Secret::from_text(text.trim()))
}

fn unusable_secret(path: &Path, why: impl Display) -> Failure {
    Failure::usage(format!("{}: {why}", path.display()), format!("chmod 600 {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;
    use std::os::unix::fs::PermissionsExt as _;

    const FILE: &str = r#"
url = "https://holdfast.example"

[[provider]]
name = "corp"
title = "Example Corp"
issuer = "https://login.example"
client_id = "holdfast"
client_secret_file = "corp.secret"
"#;

    fn loaded(text: &str, mode: u32) -> Result<Settings, Failure> {
        loaded_at(text, mode, "127.0.0.1:7070")
    }

    fn loaded_at(text: &str, mode: u32, listen: &str) -> Result<Settings, Failure> {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("providers.toml");
        let secret = dir.path().join("corp.secret");
        fs::write(&file, text).expect("written");
        fs::write(&secret, "s3cret\n").expect("written");
        fs::set_permissions(&secret, fs::Permissions::from_mode(mode)).expect("set");
        load(&file, listen.parse().expect("an address"))
    }

    #[test]
    fn parses_providers_and_secret_paths() {
        let settings = loaded(FILE, 0o600).expect("good");
        assert_eq!(settings.providers[0].client_secret.reveal(), "s3cret");
        assert_eq!(settings.providers[0].title, "Example Corp");
        let untitled = FILE.replace("title = \"Example Corp\"", "");
        assert_eq!(loaded(&untitled, 0o400).expect("good").providers[0].title, "corp");
    }

    #[test]
    fn reports_invalid_provider_config() {
        let error = |text: &str, mode| {
            let failure = loaded(text, mode).expect_err("refused");
            assert_eq!(failure.exit, 2);
            failure.problem.detail.clone()
        };
        let message = error(FILE, 0o640);
        assert_wording!("secret readable by others", message);
        assert!(message.contains("corp.secret"), "{message}");
        assert!(error(&FILE.replace("client_id", "client"), 0o600).contains("unknown field `client`"));
        assert_wording!("issuer without TLS", error(&FILE.replace("https://login", "http://login"), 0o600));
        assert!(error(&FILE.replace("corp.secret", "none"), 0o600).contains("none: No such file"));
        assert_wording!("no providers", error("url = \"https://holdfast.example\"", 0o600));
    }

    #[test]
    fn redirect_url_uses_https_when_server_has_tls() {
        let plain = FILE.replace("https://holdfast.example", "http://127.0.0.1:7070");
        assert!(loaded(&plain, 0o600).is_ok());
        let failure = loaded_at(&plain, 0o600, "0.0.0.0:7070").expect_err("it would never come back");
        assert_wording!("plain URL on a public address", failure.problem.detail);
        assert!(failure.problem.detail.contains("0.0.0.0:7070"), "{}", failure.problem.detail);
        assert!(loaded_at(FILE, 0o600, "[::]:7070").is_ok());
        assert!(loaded(FILE, 0o600).is_ok(), "behind a proxy");
    }
}
