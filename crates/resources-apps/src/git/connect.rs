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

/// The most paths, the most published ports, and the most submodules.
const ITEMS_MAX: usize = 32;
/// The longest branch, folder or path.
const TEXT_BYTES_MAX: usize = 255;
/// The branch of a repository that cannot be asked for its default branch yet.
const USUAL_BRANCH: &str = "main";

fn invalid(detail: impl ToString) -> ApiError {
    refused(Code::InvalidRequest, detail.to_string())
}

/// `POST …/git`
pub(crate) async fn connect(write: Write<GitConnectRequest>, org: OrgId) -> Result<Prepared> {
    let Write { http, caller, state, path, body, .. } = write;
    let label = EnvLabel { app: parsed(&path["app"])?, env: parsed(&path["env"])? };
    caller.must_reach(&state, state.named_env_scope(org, &label.app, &label.env))?;
    let old = state.env_of(org, &label).and_then(|env| state.git.get(&env));
    let mut settings = merged(&http, old.map(|it| &it.settings), &body)?;
    let same_repository = old.filter(|old| old.settings.source.url == settings.source.url);
    let submodules = submodules(same_repository.map(Arc::as_ref), &body)?;
    if !http.can_build() {
        return Err(refused(Code::BuildFailed, NO_BUILDER));
    }
    let _turn = http.git.turn(org, &label.app).await;
    let url = keys::parse_url(&settings.source.url)?;
    if let Some(token) = &body.token {
        let web = body.web_url.as_deref().map_or(Ok(url.clone()), keys::parse_url)?;
        check_token(&http, token, [&url, &web]).await?;
        settings.sealed = Some(keys::seal_token(&http, org, &settings, token).await?);
        settings.source.forge = forge::detect(&http.git.egress, &web, token).await;
    }
    if url.is_ssh() && (settings.source.host_key.is_none() || body.host_key.is_some()) {
        let found =
            keys::remote(&http, org, &settings).await?.host_keys(&http.git.egress).await.map_err(invalid)?;
        let pinned =
            found.into_iter().find(|key| body.host_key.is_none() || fingerprint(key) == body.host_key);
        settings.source.host_key =
            Some(pinned.ok_or_else(|| invalid("the SSH server has no key with this fingerprint"))?);
    }
    choose_branch(&http, org, &mut settings).await?;
    let mut warnings = Vec::new();
    if settings.source.forge.is_none() {
        let no_api = "no API of GitHub, GitLab, Gitea or Forgejo accepts the token for this repository";
        let advice = "if its web address is not that of the URL, name it with --web-url";
        match (settings.source.previews, &body.token) {
            (true, None) => {
                return Err(invalid("previews need a token that lists pull requests; add --with-token"));
            }
            (true, Some(_)) => {
                return Err(invalid(format!("{no_api}, so there can be no previews; {advice}")));
            }
            (false, Some(_)) => warnings.push(format!("{no_api}, so commits get no status; {advice}")),
            (false, None) => {}
        }
    }
    let command = Command::Git(GitCommand::Connect { org, label, settings: Box::new(settings), submodules });
    Ok(Prepared::from(command).with_warnings(warnings))
}

/// The settings of a request, over the old ones if its URL is the same. So credentials never pass to another URL.
fn merged(http: &Http, old: Option<&Settings>, body: &GitConnectRequest) -> Result<Settings> {
    let url = body
        .url
        .as_ref()
        .or(old.map(|it| &it.source.url))
        .ok_or_else(|| invalid("name the repository's URL"))?;
    let url = keys::parse_url(url)?.to_string();
    let log = http.core.cluster_id();
    let mut settings = match old.filter(|it| it.source.url == url) {
        Some(old) => Settings { log, ..old.clone() },
        None => {
            let key_id = format!("{:032x}", http.core.random().u128());
            Settings { source: GitSource { url, ..GitSource::default() }, sealed: None, key_id, log }
        }
    };
    let GitConnectRequest { branch, dir, paths, publish, previews, .. } = body.clone();
    let old = settings.source;
    let dir = dir.unwrap_or(old.dir);
    let names: Vec<&str> = dir.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    settings.source = GitSource {
        branch: branch.unwrap_or(old.branch),
        dir: names.join("/"),
        paths: paths.unwrap_or(old.paths).into_iter().filter(|path| !path.is_empty()).collect(),
        publish: publish.unwrap_or(old.publish),
        previews: previews.unwrap_or(old.previews),
        ..old
    };
    let GitSource { branch, paths, publish, .. } = &settings.source;
    let is_odd = |text: &String| text.len() > TEXT_BYTES_MAX || text.contains(char::is_control);
    if paths.iter().chain([branch, &dir]).any(is_odd) || paths.len().max(publish.len()) > ITEMS_MAX {
        return Err(invalid(format!(
            "a connection has at most {ITEMS_MAX} paths and ports, and each name has at most {TEXT_BYTES_MAX} printable bytes"
        )));
    }
    if names.contains(&"..") {
        return Err(invalid("the folder must be inside the repository"));
    }
    if body.web_url.is_some() && body.token.is_none() {
        return Err(invalid("a web address needs the token for it; add --with-token"));
    }
    Ok(settings)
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

/// Refuses a token that is none, or that would cross the internet without encryption.
async fn check_token(http: &Http, token: &SecretText, urls: [&RepositoryUrl; 2]) -> Result<()> {
    let text = token.reveal();
    let is_printable = text.bytes().all(|byte| byte.is_ascii_graphic());
    if text.is_empty() || text.ends_with(':') || text.len() > limits::REGISTRY_SECRET_BYTES || !is_printable {
        return Err(invalid("the token is empty, too long, or has a blank in it"));
    }
    for url in urls.into_iter().filter(|url| url.is_plain_http()) {
        let addresses = http.git.egress.addresses(&url.to_string().parse().map_err(invalid)?).await;
        if !addresses.unwrap_or_default().into_iter().all(holdfast_egress::is_inside) {
            return Err(invalid("a token is not sent over the internet without encryption; use https://"));
        }
    }
    Ok(())
}

/// Finds the default branch if none is named, and checks that the branch exists. A new deploy key cannot work yet.
async fn choose_branch(http: &Http, org: OrgId, settings: &mut Settings) -> Result<()> {
    let remote = keys::remote(http, org, settings).await?;
    let branch = &mut settings.source.branch;
    if branch.is_empty() {
        let default = remote.default_branch(&http.git.egress).await.unwrap_or_default();
        *branch =
            default.filter(|name| name.len() <= TEXT_BYTES_MAX).unwrap_or_else(|| USUAL_BRANCH.to_owned());
    }
    match remote.branches(&http.git.egress).await {
        Ok(all) if all.is_empty() || all.contains_key(branch) => Ok(()),
        Ok(all) => Err(invalid(missing_branch(branch, &all))),
        Err(GitError::KeyRefused) => Ok(()),
        Err(error) => Err(invalid(error)),
    }
}
