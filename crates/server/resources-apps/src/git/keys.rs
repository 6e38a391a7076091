//! The secrets of a connection. Its token is encrypted in the log, and its deploy key and webhook secret are derived.

use holdfast_api::{
    Code, Problem, SecretText,
    builds::{CommitApply, GitCredentials},
};
use holdfast_domain::{git::Settings, secrets::Sealed};
use holdfast_git::{Remote, RepositoryUrl, keys::DeployKey};
use holdfast_server_http::{Http, Result, refused};
use holdfast_types::{OrgId, hex};

/// What the apply of a push is encrypted for. No registry has a name with a space.
const REQUEST: &str = "git push";

pub(super) fn parse_url(text: &str) -> Result<RepositoryUrl> {
    text.parse()
        .map_err(|why| refused(Code::InvalidRequest, format!("the repository's URL cannot be used: {why}")))
}

/// A token decrypts only for the URL that it was given for.
fn token_context(settings: &Settings) -> String {
    format!("git token {}", settings.source.url)
}

pub(super) async fn seal_token(
    http: &Http,
    org: OrgId,
    settings: &Settings,
    token: &SecretText,
) -> Result<Sealed> {
    Ok(http
        .core
        .encrypt_password(org, &token_context(settings), token.reveal())
        .await
        .map_err(Problem::from)?)
}

pub(super) async fn token(http: &Http, org: OrgId, settings: &Settings) -> Result<Option<SecretText>> {
    let Some(sealed) = &settings.sealed else { return Ok(None) };
    let token =
        http.core.decrypt_password(org, &token_context(settings), sealed).await.map_err(Problem::from)?;
    Ok(Some(SecretText::new(token)))
}

pub(super) async fn deploy_key(http: &Http, settings: &Settings) -> Result<DeployKey> {
    Ok(DeployKey::from_seed(
        &http.core.derive_key("git deploy key", &settings.key_id).await.map_err(Problem::from)?,
    ))
}

pub(super) async fn webhook_secret(http: &Http, settings: &Settings) -> Result<String> {
    Ok(hex::encode(http.core.derive_key("git webhook", &settings.key_id).await.map_err(Problem::from)?))
}

/// The repository of a connection, with the one credential that Git needs for it.
pub(crate) async fn remote(http: &Http, org: OrgId, settings: &Settings) -> Result<Remote> {
    let url = parse_url(&settings.source.url)?;
    let credentials = if url.is_ssh() {
        GitCredentials { token: None, key: Some(deploy_key(http, settings).await?.private) }
    } else {
        GitCredentials { token: token(http, org, settings).await?, key: None }
    };
    Ok(Remote { url, credentials, host_key: settings.source.host_key.clone() })
}

pub(crate) async fn seal_request(http: &Http, org: OrgId, request: &CommitApply) -> Result<Sealed> {
    let text = serde_json::to_string(request).expect("it was read from JSON");
    Ok(http.core.encrypt_password(org, REQUEST, &text).await.map_err(Problem::from)?)
}

pub(super) async fn open_request(http: &Http, org: OrgId, sealed: &Sealed) -> Result<CommitApply> {
    let text = http.core.decrypt_password(org, REQUEST, sealed).await.map_err(Problem::from)?;
    serde_json::from_str(&text)
        .map_err(|_| refused(Code::InvalidManifest, "another version of Holdfast has built it"))
}
