//! A forge with one repository. It lists branches by Git's dumb protocol, and pull requests as Gitea does.

use super::actors::Wishes;
use axum::{
    Json, Router,
    extract::State,
    http::Uri,
    response::{IntoResponse as _, Response},
};
use holdfast_types::git::PullRequest;
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fmt::Write as _,
    sync::{Arc, Mutex},
};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// A pull request from a branch of the repository.
pub const OF_BRANCH: PullRequest = PullRequest { number: 1, is_fork: false };
pub const OF_FORK: PullRequest = PullRequest { number: 2, is_fork: true };

#[derive(Default)]
struct Repository {
    /// The id of each commit is its index.
    commits: Vec<Wishes>,
    /// The last commit of each pull request by its number, and that of `main`.
    heads: BTreeMap<Option<u64>, String>,
}

pub struct Forge {
    pub url: String,
    repository: Arc<Mutex<Repository>>,
}

impl Forge {
    /// Serves until `shutdown`. The branch `main` has one modest commit.
    pub async fn start(shutdown: CancellationToken) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}/team/shop.git", listener.local_addr().expect("bound"));
        let forge = Self { url, repository: Arc::default() };
        forge.commit(None, Wishes::MODEST);

        let router = Router::new().fallback(answer).with_state(Arc::clone(&forge.repository));
        tokio::spawn(shutdown.run_until_cancelled_owned(axum::serve(listener, router).into_future()));
        forge
    }

    /// Adds a commit to a pull request or to `main`, and returns its id.
    pub fn commit(&self, pull: Option<PullRequest>, wishes: Wishes) -> String {
        let mut repository = self.repository.lock().expect("no panic");
        let id = format!("c{:039}", repository.commits.len());
        repository.commits.push(wishes);
        repository.heads.insert(pull.map(|pull| pull.number), id.clone());
        id
    }

    pub fn close(&self, pull: PullRequest) {
        self.repository.lock().expect("no panic").heads.remove(&Some(pull.number));
    }

    /// The number of a commit, and its content.
    pub fn content(&self, commit: &str) -> (u64, Wishes) {
        let index: usize = commit[1..].parse().expect("an id of this forge");
        (index as u64, self.repository.lock().expect("no panic").commits[index])
    }
}

async fn answer(State(repository): State<Arc<Mutex<Repository>>>, uri: Uri) -> Response {
    let repository = repository.lock().expect("no panic");
    match uri.path().rsplit('/').next().unwrap_or_default() {
        "refs" => branches(&repository).into_response(),
        "HEAD" => "ref: refs/heads/main\n".into_response(),
        "pulls" => Json(open_pulls(&repository)).into_response(),
        "comments" => Json(json!([])).into_response(),
        _ => Json(json!({ "id": 1 })).into_response(),
    }
}

fn branches(repository: &Repository) -> String {
    let mut text = String::new();
    for (pull, name) in [(Some(OF_BRANCH.number), "feature"), (None, "main")] {
        if let Some(commit) = repository.heads.get(&pull) {
            writeln!(text, "{commit}\trefs/heads/{name}").expect("a string takes it");
        }
    }
    text
}

fn open_pulls(repository: &Repository) -> Vec<Value> {
    let mut open = Vec::new();
    for pull in [OF_BRANCH, OF_FORK] {
        let Some(commit) = repository.heads.get(&Some(pull.number)) else { continue };
        open.push(json!({
            "number": pull.number,
            "state": "open",
            "base": { "ref": "main", "repo": { "id": 1 } },
            "head": { "ref": "feature", "sha": commit, "repo": { "id": if pull.is_fork { 2 } else { 1 } } },
        }));
    }
    open
}
