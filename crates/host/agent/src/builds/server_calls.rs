//! Calls to a server in the name of a build. Their errors are texts for the build's user.

use holdfast_api::{ClientError, Code};
use holdfast_types::Backoff;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a call is repeated while no server answers.
const SERVER_WAIT: Duration = Duration::from_secs(120);

pub(super) fn reason(error: &ClientError) -> String {
    match error {
        ClientError::Problem(problem) => problem.detail.clone(),
        other => other.to_string(),
    }
}

/// Repeats a call while servers restart or elect a leader. No call of a build has a second effect.
pub(super) async fn with_retries<T, F: Future<Output = Result<T, ClientError>>>(
    call: impl Fn() -> F,
) -> Result<T, String> {
    const PASSING: [Code; 4] = [Code::Unavailable, Code::NoQuorum, Code::UnknownOutcome, Code::RateLimited];
    let deadline = Instant::now() + SERVER_WAIT;
    let mut backoff = Backoff::link();
    loop {
        let error = match call().await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let may_pass = error.code().is_none_or(|code| PASSING.contains(&code));
        if !may_pass || Instant::now() >= deadline {
            return Err(reason(&error));
        }
        sleep(backoff.next_wait()).await;
    }
}
