//! Fetches a commit, before any code of the project runs.
//!
//! The credentials go from the agent to a process that ends with the fetch, and to Git in its sandbox. They are in no
//! file. Git starts in an empty folder, so nothing that an earlier build has left can configure it.

use super::{buildah::free_bytes, io_failure};
use crate::{
    failure::Failure,
    images::{agent_link::AgentLink, build_engine::failure, file_sync::CONTEXT_BYTES_MAX},
    output,
};
use holdfast_api::builds::{BuildCall, Checkout};
use holdfast_git::{NOBODY, Remote};
use holdfast_types::{Digest, build::COMMAND, git::Commit};
use std::{
    fs, io,
    os::fd::{AsFd as _, BorrowedFd},
    process::{Command, Output, Stdio},
    time::Duration,
};

/// The top folder of the commit.
pub(super) const FOLDER: &str = "/cache/work/repository";
/// The variable in which the fetching process gets its [`Checkout`].
const CHECKOUT: &str = "HOLDFAST_CHECKOUT";
/// The time between looks at the size of a fetch.
const SIZE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Fetches a commit into [`FOLDER`]. The process that does it borrows the connection to the agent as its input.
pub(super) async fn fetch(agent: &AgentLink, checkout: &Checkout) -> Result<(Commit, Digest), Failure> {
    let connection = agent.0.lock().await;
    let output = run_fetcher(checkout, connection.as_fd()).map_err(io_failure)?;

    let printed: Result<(Commit, Digest), String> = serde_json::from_slice(&output.stdout)
        .map_err(|_| failure(format!("the fetch ended with {}", output.status)))?;
    printed.map_err(failure)
}

/// Runs the process of [`serve_fetch`] to its end.
fn run_fetcher(checkout: &Checkout, agent_connection: BorrowedFd<'_>) -> io::Result<Output> {
    fs::create_dir(FOLDER)?;
    std::os::unix::fs::chown(FOLDER, Some(NOBODY), Some(NOBODY))?;

    let mut command = Command::new(COMMAND[0]);
    command.args([COMMAND[1], "fetch"]).env(CHECKOUT, serde_json::to_string(checkout)?);
    command.stdin(agent_connection.try_clone_to_owned()?).stderr(Stdio::inherit()).output()
}

/// The process that fetches. It prints its result as JSON.
pub(super) async fn serve_fetch() -> Result<(), Failure> {
    let (checkout, agent) = inherit_from_builder().map_err(io_failure)?;

    let free_at_start = free_bytes();
    let result = tokio::select! {
        fetched = fetch_commit(&agent, &checkout) => fetched,
        why = wait_until_too_large(free_at_start) => Err(why),
    };
    output::json(&result);
    Ok(())
}

fn inherit_from_builder() -> io::Result<(Checkout, AgentLink)> {
    let checkout: Checkout = serde_json::from_str(&std::env::var(CHECKOUT).unwrap_or_default())?;
    let connection = io::stdin().as_fd().try_clone_to_owned()?;
    let stream = tokio::net::TcpStream::from_std(connection.into())?;
    Ok((checkout, AgentLink(stream.into())))
}

/// The error is the text that the user reads.
async fn fetch_commit(agent: &AgentLink, checkout: &Checkout) -> Result<(Commit, Digest), String> {
    let credentials =
        agent.ask_server(BuildCall::Credentials).await.map_err(|failure| failure.problem.detail)?;
    let remote =
        Remote { url: checkout.source.url.parse()?, credentials, host_key: checkout.source.host_key.clone() };
    remote.fetch(checkout, FOLDER.as_ref()).await.map_err(|error| error.to_string())
}

/// Ends when the fetch has taken too much of the disk, and returns the message for the user.
async fn wait_until_too_large(free_at_start: u64) -> String {
    // Git keeps each file twice: packed, and checked out.
    while free_at_start.saturating_sub(free_bytes()) <= 2 * CONTEXT_BYTES_MAX {
        tokio::time::sleep(SIZE_CHECK_INTERVAL).await;
    }
    format!("the commit has more than {} GiB of files; keep large files in a volume", CONTEXT_BYTES_MAX >> 30)
}
