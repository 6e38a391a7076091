//! The REST APIs of GitHub, GitLab, Gitea and Forgejo: pull requests, commit statuses and comments.

use crate::RepositoryUrl;
use holdfast_api::SecretText;
use holdfast_egress::{Client, Refused, error_chain};
use holdfast_types::git::{Commit, Forge, ForgeKind, PushState};
use reqwest::{Method, StatusCode};
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::{Value, json};
use std::time::Duration;

/// How long one call may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest answer. GitHub describes one pull request in about 20 kB.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// The pull requests on one page. Gitea returns no more by default.
const PAGE: usize = 50;
/// The pages of pull requests that one poll reads.
const PAGES_MAX: usize = 4;
/// The longest list that is read. Gitea lists all comments of a pull request at once.
const ITEMS_MAX: usize = 5000;
/// GitHub refuses a status with a longer description.
const DESCRIPTION_CHARS_MAX: usize = 140;

/// An open pull request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenPull {
    /// The number that the forge shows.
    pub number: u64,
    /// The id of its last commit.
    pub commit: String,
    /// The branch that it comes from, if that is in the repository itself.
    pub own_branch: Option<String>,
}

/// What a forge shows beside a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitStatus {
    /// The name of the check. A later status with this name replaces it.
    pub context: String,
    /// The state of the commit's push.
    pub state: PushState,
    /// A short sentence.
    pub description: String,
    /// Where its link leads.
    pub url: Option<String>,
}

/// Why a call to a forge has failed. Each text is a clause for users.
#[derive(Debug, thiserror::Error)]
pub enum ForgeError {
    /// The stored address of the API and the path of the call make no URL.
    #[error("the forge's URL is not valid")]
    InvalidUrl,
    /// The egress policy forbids the call.
    #[error("{0}")]
    Egress(Refused),
    /// The request or its response did not get through.
    #[error("{}", error_chain(.0))]
    Transport(reqwest::Error),
    /// The forge has answered with a status that points to the token.
    #[error("the forge answers {0}; check what the token may do")]
    Denied(StatusCode),
    /// The forge has answered with any other status of failure.
    #[error("the forge answers {0}")]
    Status(StatusCode),
    /// The response has too many bytes.
    #[error("the forge's answer is too large")]
    TooLarge,
    /// The response is a list with too many items.
    #[error("the forge's answer has more than {ITEMS_MAX} items")]
    TooManyItems,
    /// The response is not the JSON that was expected.
    #[error("the forge's answer is not understood")]
    Malformed,
    /// The list of pull requests was not found.
    #[error("the forge has no list of pull requests")]
    NoPullRequests,
}

/// A client for one repository.
pub struct ForgeClient<'a> {
    /// Keeps the calls within the egress policy. It follows no redirect.
    pub egress: &'a Client,
    /// The API.
    pub forge: &'a Forge,
    /// The token, or `USER:TOKEN`.
    pub token: &'a SecretText,
}

/// The API of a repository, if its host has one that accepts the token.
pub async fn detect(egress: &Client, url: &RepositoryUrl, token: &SecretText) -> Option<Forge> {
    for forge in candidates(url) {
        let answer = ForgeClient { egress, forge: &forge, token }.get::<Repository>("").await;
        if matches!(answer, Ok(Some(_))) {
            return Some(forge);
        }
    }
    None
}

fn candidates(url: &RepositoryUrl) -> Vec<Forge> {
    let origin = url.web_origin();
    let name = url.name();
    if url.host() == "github.com" {
        return vec![Forge { kind: ForgeKind::GitHub, api: format!("https://api.github.com/repos/{name}") }];
    }

    // Gitea may be served below a path. Only the last two parts are the owner and the name of the repository.
    let owner_start = name.rmatch_indices('/').nth(1).map_or(0, |(index, _)| index + 1);
    let (prefix, repository) = name.split_at(owner_start);
    vec![
        Forge { kind: ForgeKind::Gitea, api: format!("{origin}/{prefix}api/v1/repos/{repository}") },
        Forge {
            kind: ForgeKind::GitLab,
            api: format!("{origin}/api/v4/projects/{}", name.replace('/', "%2F")),
        },
        Forge { kind: ForgeKind::GitHub, api: format!("{origin}/api/v3/repos/{name}") },
    ]
}

// A user chooses the forge. Its answers are read into these few fields, because a tree of JSON values can take a hundred
// times the memory of its text.
#[derive(Deserialize)]
struct Repository {
    id: u64,
}

#[derive(Deserialize)]
struct Comment {
    body: String,
}

/// One end of a pull request at GitHub or Gitea.
#[derive(Deserialize)]
struct Side {
    r#ref: String,
    sha: Option<String>,
    repo: Option<Repository>,
}

impl Side {
    /// The same from GitLab's fields.
    fn of_gitlab(branch: Option<String>, project_id: Option<u64>, sha: Option<String>) -> Option<Self> {
        Some(Self { r#ref: branch?, sha, repo: project_id.map(|id| Repository { id }) })
    }
}

/// A pull request of any forge. GitLab has the last five fields in place of `base` and `head`.
#[derive(Deserialize)]
struct Pull {
    #[serde(alias = "iid")]
    number: u64,
    state: String,
    base: Option<Side>,
    head: Option<Side>,
    sha: Option<String>,
    source_branch: Option<String>,
    target_branch: Option<String>,
    source_project_id: Option<u64>,
    target_project_id: Option<u64>,
}

/// None unless the pull request is open and for the branch `branch`.
fn open_pull(pull: Pull, branch: &str) -> Option<OpenPull> {
    let base = pull
        .base
        .or_else(|| Side::of_gitlab(pull.target_branch, pull.target_project_id, pull.sha.clone()))?;
    let head = pull.head.or_else(|| Side::of_gitlab(pull.source_branch, pull.source_project_id, pull.sha))?;
    if !matches!(&*pull.state, "open" | "opened" | "locked") || base.r#ref != branch {
        return None;
    }

    // With Gitea's AGit flow a reader opens a pull request without a fork. Its head is no branch.
    let base_repository = base.repo?;
    let is_same_repository = head.repo.is_some_and(|repository| repository.id == base_repository.id);
    let is_own = is_same_repository && !head.r#ref.starts_with("refs/");
    Some(OpenPull {
        number: pull.number,
        commit: head.sha.unwrap_or_default(),
        own_branch: is_own.then_some(head.r#ref),
    })
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ForgeError> {
    if serde_json::from_slice::<Vec<IgnoredAny>>(bytes).is_ok_and(|items| items.len() > ITEMS_MAX) {
        return Err(ForgeError::TooManyItems);
    }
    serde_json::from_slice(bytes).map_err(|_| ForgeError::Malformed)
}

impl ForgeClient<'_> {
    /// The open pull requests for a branch, among the two hundred that were updated last.
    ///
    /// # Errors
    /// The forge does not answer, or refuses.
    pub async fn open_pulls(&self, base: &str) -> Result<Vec<OpenPull>, ForgeError> {
        let path = match self.forge.kind {
            ForgeKind::GitHub => format!("/pulls?state=open&sort=updated&direction=desc&per_page={PAGE}"),
            ForgeKind::GitLab => format!("/merge_requests?state=opened&order_by=updated_at&per_page={PAGE}"),
            ForgeKind::Gitea => format!("/pulls?state=open&sort=recentupdate&limit={PAGE}"),
        };

        let mut open = Vec::new();
        for page in 1..=PAGES_MAX {
            let listed: Vec<Pull> =
                self.get(&format!("{path}&page={page}")).await?.ok_or(ForgeError::NoPullRequests)?;
            let is_last = listed.len() < PAGE;
            open.extend(listed.into_iter().take(PAGE).filter_map(|pull| open_pull(pull, base)));
            if is_last {
                break;
            }
        }
        open.retain(|pull| Commit::is_id(&pull.commit));
        Ok(open)
    }

    /// Whether a pull request is still open and for this branch. One that the forge has deleted is not.
    ///
    /// # Errors
    /// As for [`Self::open_pulls`].
    pub async fn is_open(&self, number: u64, base: &str) -> Result<bool, ForgeError> {
        let kind = if self.forge.kind == ForgeKind::GitLab { "merge_requests" } else { "pulls" };
        let Some(pull) = self.get(&format!("/{kind}/{number}")).await? else { return Ok(false) };
        Ok(open_pull(pull, base).is_some())
    }

    /// Sets the status of a commit.
    ///
    /// # Errors
    /// As for [`Self::open_pulls`].
    pub async fn set_status(&self, commit: &str, status: &CommitStatus) -> Result<(), ForgeError> {
        let state = match (status.state, self.forge.kind) {
            (PushState::Deployed | PushState::Skipped, _) => "success",
            (PushState::Failed | PushState::Unknown, ForgeKind::GitLab) => "failed",
            (PushState::Failed | PushState::Unknown, _) => "failure",
            _ => "pending",
        };

        // GitHub refuses characters of four bytes.
        let description: String = status
            .description
            .chars()
            .filter(|letter| letter.len_utf8() < 4)
            .take(DESCRIPTION_CHARS_MAX)
            .collect();
        let body = json!({"state": state, "context": status.context, "description": description, "target_url": status.url});

        match self.call(&format!("/statuses/{commit}"), Some(body)).await {
            // GitLab refuses a status that the commit has already. The final one reports any other fault.
            Err(_) if state == "pending" && self.forge.kind == ForgeKind::GitLab => Ok(()),
            answer => answer.map(drop),
        }
    }

    /// Comments on a pull request, unless one of its first hundred comments has this text.
    ///
    /// # Errors
    /// As for [`Self::open_pulls`].
    pub async fn comment_once(&self, number: u64, text: &str) -> Result<(), ForgeError> {
        let path = match self.forge.kind {
            ForgeKind::GitLab => format!("/merge_requests/{number}/notes"),
            ForgeKind::GitHub | ForgeKind::Gitea => format!("/issues/{number}/comments"),
        };
        let comments: Option<Vec<Comment>> = self.get(&format!("{path}?per_page=100")).await?;
        if comments.iter().flatten().any(|comment| comment.body == text) {
            return Ok(());
        }
        self.call(&path, Some(json!({ "body": text }))).await.map(drop)
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, ForgeError> {
        let Some(bytes) = self.call(path, None).await? else { return Ok(None) };
        parse(&bytes).map(Some)
    }

    /// Calls the forge's API at `path`, and returns the body of the response. The request is a POST if `body` is given,
    /// and a GET otherwise. Returns `None` if a GET is answered with 404.
    async fn call(&self, path: &str, body: Option<Value>) -> Result<Option<Vec<u8>>, ForgeError> {
        let url = format!("{}{path}", self.forge.api).parse().map_err(|_| ForgeError::InvalidUrl)?;
        let method = if body.is_some() { Method::POST } else { Method::GET };

        // The stored credential is either a token or `user:token`. The API needs only the token.
        let credential = self.token.reveal();
        let token = match credential.split_once(':') {
            Some((_user, token)) => token,
            None => credential,
        };

        let redirected_by = None;
        let mut request =
            self.egress.request(method, url, redirected_by).await.map_err(ForgeError::Egress)?;
        request = request.bearer_auth(token).timeout(CALL_TIMEOUT);
        if let Some(body) = &body {
            request = request.json(body);
        }

        let mut response = holdfast_egress::send(request).await.map_err(ForgeError::Transport)?;
        match response.status().as_u16() {
            200..300 => {}
            404 if body.is_none() => return Ok(None),
            // Forges also answer 404 when the token has no access to the repository.
            401 | 403 | 404 => return Err(ForgeError::Denied(response.status())),
            _ => return Err(ForgeError::Status(response.status())),
        }

        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(ForgeError::Transport)? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() > ANSWER_BYTES_MAX {
                return Err(ForgeError::TooLarge);
            }
        }
        Ok(Some(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fields are those in the API references of GitHub ("List pull requests") and GitLab ("List merge requests").
    #[test]
    fn only_a_branch_of_the_repository_itself_is_no_fork() {
        let github = |repo: Value, branch: &str| {
            json!({"number": 7, "state": "open", "base": {"ref": "main", "repo": {"id": 1}},
                   "head": {"ref": branch, "sha": "ab", "repo": repo}})
        };
        let gitlab = |project: u64| {
            json!({"id": 900, "iid": 7, "state": "opened", "target_branch": "main", "source_branch": "fix", "sha": "ab",
                   "source_project_id": project, "target_project_id": 1})
        };
        let open_pull =
            |pull: &Value, base| open_pull(parse(pull.to_string().as_bytes()).expect("valid"), base);
        for (mut pull, own_branch) in [
            (github(json!({"id": 1}), "fix"), Some("fix".to_owned())),
            (github(json!({"id": 2}), "fix"), None),
            (github(Value::Null, "fix"), None),
            (github(json!({"id": 1}), "refs/pull/7/head"), None),
            (gitlab(1), Some("fix".to_owned())),
            (gitlab(2), None),
        ] {
            assert_eq!(
                open_pull(&pull, "main"),
                Some(OpenPull { number: 7, commit: "ab".into(), own_branch })
            );
            assert_eq!(open_pull(&pull, "other"), None);
            pull["state"] = "closed".into();
            assert_eq!(open_pull(&pull, "main"), None);
        }
    }

    #[test]
    fn long_list_is_not_read() {
        let read =
            |items| parse::<Vec<Comment>>(json!(vec![json!({"body": ""}); items]).to_string().as_bytes());
        assert!(read(ITEMS_MAX).is_ok() && read(ITEMS_MAX + 1).is_err());
    }

    #[test]
    fn api_follows_from_the_clone_url() {
        let api = |url: &str, index: usize| candidates(&url.parse().expect("a URL")).remove(index).api;
        assert_eq!(api("git@github.com:team/app.git", 0), "https://api.github.com/repos/team/app");
        assert_eq!(
            api("https://a.example/git/team/app.git", 0),
            "https://a.example/git/api/v1/repos/team/app"
        );
        assert_eq!(
            api("https://a.example/org/team/app.git", 1),
            "https://a.example/api/v4/projects/org%2Fteam%2Fapp"
        );
    }
}
