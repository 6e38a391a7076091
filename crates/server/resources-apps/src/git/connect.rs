//! Connects an environment to a branch. The repository and its forge are tried before anything is stored.

use super::{keys, polls::missing_branch};
use holdfast_api::{Code, SecretText, git::GitConnectRequest};
use holdfast_domain::{
    Command,
    git::{Connection, GitCommand, Settings},
    plan::NO_BUILDER,
};
use holdfast_git::{GitError, RepositoryUrl, forge, keys::fingerprint};
use holdfast_server_http::{ApiError, Http, Prepared, Result, Write, lookup::parsed, refused};
use holdfast_types::{OrgId, git::GitSource, limits, manifest::EnvLabel};
use std::{collections::BTreeSet, sync::Arc};

/// The most files, the most paths, the most published ports, and the most submodules.
const ITEMS_MAX: usize = 32;
/// The longest branch, folder or path.
const TEXT_BYTES_MAX: usize = 255;
/// The branch of a repository that cannot be asked for its default branch yet.
const USUAL_BRANCH: &str = "main";

fn invalid(detail: impl ToString) -> ApiError {
    refused(Code::InvalidRequest, detail.to_string())
}

/// `POST …/git`: connects an environment to a repository, or changes its connection.
pub(crate) async fn connect(write: Write<GitConnectRequest>, org: OrgId) -> Result<Prepared> {
    let Write { http, caller, state, path, body, .. } = write;
    let label = EnvLabel { app: parsed(&path["app"])?, env: parsed(&path["env"])? };
    caller.must_reach(&state, state.named_env_scope(org, &label.app, &label.env))?;

    let old = state.env_of(org, &label).and_then(|env| state.git.get(&env)).map(Arc::as_ref);
    let mut settings = merge_settings(&http, old.map(|connection| &connection.settings), &body)?;
    let old_if_same_url = old.filter(|connection| connection.settings.source.url == settings.source.url);
    let submodules = submodules(old_if_same_url, &body)?;
    if !http.can_build() {
        return Err(refused(Code::BuildFailed, NO_BUILDER));
    }

    // The remaining steps contact the repository and its forge, for example GitHub. These requests are limited per app
    // and org, so wait for a turn.
    let _turn = http.git.turn(org, &label.app).await;
    let url = keys::parse_url(&settings.source.url)?;
    if let Some(token) = &body.token {
        let web_url = match &body.web_url {
            Some(text) => keys::parse_url(text)?,
            None => url.clone(),
        };
        check_token(&http, token, [&url, &web_url]).await?;
        settings.sealed = Some(keys::seal_token(&http, org, &settings, token).await?);
        settings.source.forge = forge::detect(&http.git.egress, &web_url, token).await;
    }

    let needs_host_key = settings.source.host_key.is_none() || body.host_key.is_some();
    if url.is_ssh() && needs_host_key {
        settings.source.host_key = Some(fetch_host_key(&http, org, &settings, &body).await?);
    }
    choose_branch(&http, org, &mut settings).await?;
    let warnings = check_forge(&settings.source, &body)?;

    let command = Command::Git(GitCommand::Connect { org, label, settings: Box::new(settings), submodules });
    Ok(Prepared::from(command).with_warnings(warnings))
}

/// Asks the SSH server for its keys. Returns the one with the requested fingerprint, or else the first.
async fn fetch_host_key(
    http: &Http,
    org: OrgId,
    settings: &Settings,
    body: &GitConnectRequest,
) -> Result<String> {
    let remote = keys::remote(http, org, settings).await?;
    let host_keys = remote.host_keys(&http.git.egress).await.map_err(invalid)?;
    let key = host_keys.into_iter().find(|key| body.host_key.is_none() || fingerprint(key) == body.host_key);
    key.ok_or_else(|| invalid("the SSH server has no key with this fingerprint"))
}

/// Refuses previews if no forge was found. Returns a warning if a token was given and is of no use for statuses.
fn check_forge(source: &GitSource, body: &GitConnectRequest) -> Result<Vec<String>> {
    if source.forge.is_some() {
        return Ok(Vec::new());
    }

    let no_api = "no API of GitHub, GitLab, Gitea or Forgejo accepts the token for this repository";
    let advice = "if its web address is not that of the URL, name it with --web-url";
    match &body.token {
        None if source.previews => {
            Err(invalid("previews need a token that lists pull requests; add --with-token"))
        }
        None => Ok(Vec::new()),
        Some(_) if source.previews => {
            Err(invalid(format!("{no_api}, so there can be no previews; {advice}")))
        }
        Some(_) => Ok(vec![format!("{no_api}, so commits get no status; {advice}")]),
    }
}

/// Merges a request into the old settings of a connection, and validates the result.
///
/// If the URL changes, the old settings are dropped, so that their credentials are never sent to another URL.
fn merge_settings(http: &Http, old: Option<&Settings>, body: &GitConnectRequest) -> Result<Settings> {
    let old_url = old.map(|settings| &settings.source.url);
    let Some(url_text) = body.url.as_ref().or(old_url) else {
        return Err(invalid("name the repository's URL"));
    };
    let url = keys::parse_url(url_text)?.to_string();

    let cluster_id = http.core.cluster_id();
    let mut settings = match old {
        Some(old) if old.source.url == url => Settings { log: cluster_id, ..old.clone() },
        _ => {
            let key_id = format!("{:032x}", http.core.random().u128());
            let source = GitSource { url, ..GitSource::default() };
            Settings { source, sealed: None, key_id, log: cluster_id }
        }
    };

    let GitConnectRequest { branch, dir, files, paths, publish, previews, .. } = body.clone();
    let old_source = settings.source;
    let given_dir = dir.unwrap_or_else(|| old_source.dir.clone());
    let dir_segments = segments(&given_dir);
    let dir = dir_segments.join("/");
    let files = match files {
        Some(files) => checked_files(&files)?,
        None if dir == old_source.dir => old_source.files,
        // The paths of the old files begin in the old folder.
        None => Vec::new(),
    };
    settings.source = GitSource {
        branch: branch.unwrap_or(old_source.branch),
        dir,
        files,
        paths: paths.unwrap_or(old_source.paths).into_iter().filter(|path| !path.is_empty()).collect(),
        publish: publish.unwrap_or(old_source.publish),
        port: body.port.or(old_source.port),
        previews: previews.unwrap_or(old_source.previews),
        ..old_source
    };

    let source = &settings.source;
    let has_valid_names = is_valid_name(&source.branch)
        && is_valid_name(&given_dir)
        && source.paths.iter().all(|path| is_valid_name(path));
    let has_too_many = source.paths.len() > ITEMS_MAX || source.publish.len() > ITEMS_MAX;
    if !has_valid_names || has_too_many {
        return Err(invalid(format!(
            "a connection has at most {ITEMS_MAX} paths and ports, and each name has at most {TEXT_BYTES_MAX} printable bytes"
        )));
    }
    if dir_segments.contains(&"..") {
        return Err(invalid("the folder must be inside the repository"));
    }
    if body.web_url.is_some() && body.token.is_none() {
        return Err(invalid("a web address needs the token for it; add --with-token"));
    }
    Ok(settings)
}

fn segments(path: &str) -> Vec<&str> {
    path.split('/').filter(|name| !matches!(*name, "" | ".")).collect()
}

/// The files of a request without empty and repeated ones, each as a plain path inside the app's folder.
fn checked_files(given: &[String]) -> Result<Vec<String>> {
    if given.len() > ITEMS_MAX {
        return Err(invalid(format!("a connection names at most {ITEMS_MAX} files")));
    }

    let mut files = Vec::new();
    for text in given {
        if !is_valid_name(text) {
            return Err(invalid(format!("the path of a file has at most {TEXT_BYTES_MAX} printable bytes")));
        }
        let names = segments(text);
        if text.starts_with(['/', '~']) || names.contains(&"..") {
            return Err(invalid(format!(
                "the file {text} must be inside the app's folder, where its path begins"
            )));
        }

        let path = names.join("/");
        if !path.is_empty() && !files.contains(&path) {
            files.push(path);
        }
    }
    Ok(files)
}

fn is_valid_name(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control)
}

/// The URLs of the submodules that get the credentials. `old` is the present connection to the same repository.
fn submodules(old: Option<&Connection>, body: &GitConnectRequest) -> Result<BTreeSet<String>> {
    let before = old.map(|old| old.submodules.clone()).unwrap_or_default();
    let Some(listed) = &body.submodules else { return Ok(before) };
    if listed.len() > ITEMS_MAX {
        return Err(invalid(format!("a connection lists at most {ITEMS_MAX} submodules")));
    }

    let mut urls = BTreeSet::new();
    for text in listed.iter().filter(|text| !text.is_empty()) {
        let url: RepositoryUrl =
            text.parse().map_err(|why| invalid(format!("the URL of a submodule cannot be used: {why}")))?;
        urls.insert(url.to_string());
    }

    // Otherwise every developer could read all repositories that a colleague's token may read.
    let uses_stored_token = old.is_some_and(|old| old.settings.sealed.is_some()) && body.token.is_none();
    if uses_stored_token && !urls.is_subset(&before) {
        let detail = "the stored token is given to another repository only by someone who has it";
        return Err(refused(Code::Forbidden, detail).with_hint("the same command with --with-token"));
    }
    Ok(urls)
}

/// Refuses a token that is malformed, or that would cross the internet without encryption.
async fn check_token(http: &Http, token: &SecretText, urls: [&RepositoryUrl; 2]) -> Result<()> {
    let text = token.reveal();
    let is_printable = text.bytes().all(|byte| byte.is_ascii_graphic());
    if text.is_empty() || text.ends_with(':') || text.len() > limits::REGISTRY_SECRET_BYTES || !is_printable {
        return Err(invalid("the token is empty, too long, or has a blank in it"));
    }

    for url in urls.into_iter().filter(|url| url.is_plain_http()) {
        let uri = url.to_string().parse().map_err(invalid)?;
        let addresses = http.git.egress.addresses(&uri).await.unwrap_or_default();
        if !addresses.into_iter().all(holdfast_egress::is_inside) {
            return Err(invalid("a token is not sent over the internet without encryption; use https://"));
        }
    }
    Ok(())
}

/// Finds the default branch if none is named, and checks that the branch exists.
async fn choose_branch(http: &Http, org: OrgId, settings: &mut Settings) -> Result<()> {
    let remote = keys::remote(http, org, settings).await?;
    let branch = &mut settings.source.branch;
    if branch.is_empty() {
        let default = remote.default_branch(&http.git.egress).await.unwrap_or_default();
        *branch =
            default.filter(|name| name.len() <= TEXT_BYTES_MAX).unwrap_or_else(|| USUAL_BRANCH.to_owned());
    }

    match remote.branches(&http.git.egress).await {
        Ok(branches) if branches.is_empty() || branches.contains_key(branch) => Ok(()),
        Ok(branches) => Err(invalid(missing_branch(branch, &branches))),
        // The user can add a new deploy key to the repository only after the connection exists.
        Err(GitError::KeyRefused) => Ok(()),
        Err(error) => Err(invalid(error)),
    }
}
