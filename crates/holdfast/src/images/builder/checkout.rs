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
    os::fd::AsFd as _,
    process::{Command, Stdio},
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
    let run = || -> io::Result<Result<_, String>> {
        fs::create_dir(FOLDER)?;
        std::os::unix::fs::chown(FOLDER, Some(NOBODY), Some(NOBODY))?;
        let mut command = Command::new(COMMAND[0]);
        command.args([COMMAND[1], "fetch"]).env(CHECKOUT, serde_json::to_string(checkout)?);
        let output =
            command.stdin(connection.as_fd().try_clone_to_owned()?).stderr(Stdio::inherit()).output()?;
        serde_json::from_slice(&output.stdout)
            .map_err(|_| io::Error::other(format!("the fetch ended with {}", output.status)))
    };
    run().map_err(io_failure)?.map_err(failure)
}

/// The process that fetches. It prints its result as JSON.
pub(super) async fn serve_fetch() -> Result<(), Failure> {
    let inherited = || {
        let checkout: Checkout = serde_json::from_str(&std::env::var(CHECKOUT).unwrap_or_default())?;
        let stream = tokio::net::TcpStream::from_std(io::stdin().as_fd().try_clone_to_owned()?.into())?;
        Ok((checkout, AgentLink(stream.into())))
    };
    let (checkout, agent) = inherited().map_err(io_failure)?;
    let fetched = async {
        let credentials = agent.ask_server(BuildCall::Credentials).await.map_err(|it| it.problem.detail)?;
        let remote = Remote {
            url: checkout.source.url.parse()?,
            credentials,
            host_key: checkout.source.host_key.clone(),
        };
        remote.fetch(&checkout, FOLDER.as_ref()).await.map_err(|error| error.to_string())
    };
    let before = free_bytes();
    let too_large = async {
        // Git keeps each file twice: packed, and checked out.
        while before.saturating_sub(free_bytes()) <= 2 * CONTEXT_BYTES_MAX {
            tokio::time::sleep(SIZE_CHECK_INTERVAL).await;
        }
        format!(
            "the commit has more than {} GiB of files; keep large files in a volume",
            CONTEXT_BYTES_MAX >> 30
        )
    };
    let result = tokio::select! { fetched = fetched => fetched, why = too_large => Err(why) };
    output::json(&result);
    Ok(())
}
