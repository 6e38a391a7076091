//! Sends a write once, and finds out its outcome if the answer is lost.
//!
//! ```text
//!   sent once ─▶ answered ─────────────────────────────▶ what it says
//!        │ no connection ──────────────────────────────▶ not executed
//!        └ no whole answer ─▶ every server is asked ─┬─▶ final: what the log says
//!                             for the request, bounded└─▶ unknown, and what resolves it
//! ```
//! Invariants:
//! - a write is sent at most once, to one server. Repeating or voiding it is the operator's decision.
//! - only a final state ends the search: a server that has not seen a request proves nothing, because it may still
//!   arrive.

use crate::client::ConnectObstacle;
use crate::{Client, ClientError, Code, Outcome, Problem, RequestState, RequestVerdict, routes};
use futures_util::future::select_all;
use holdfast_types::{RequestId, limits};
use std::{net::SocketAddr, time::Duration};

/// A write, and the servers that may know its outcome.
#[derive(Clone, Copy, Debug)]
pub struct WriteAttempt<'a> {
    /// The request id of the write, by which its outcome is looked up.
    pub id: RequestId,
    /// The server that it is sent to.
    pub to: &'a Client,
    /// Other servers of the same log, besides those that `to` fails over to. They are only asked for the outcome.
    pub others: &'a [Client],
    /// The time for which servers are asked for the outcome.
    pub lookup_timeout: Duration,
    /// The hint if the outcome stays unknown.
    pub next: &'a str,
}

/// A write that was executed.
#[derive(Clone, Debug)]
pub enum WriteResult<T> {
    /// The server answered the write itself.
    Answered(T),
    /// The answer was lost, and the log has the outcome.
    Recovered {
        /// The state of the request in the log.
        state: Box<RequestState>,
        /// A client for the server that reported the outcome.
        by: Client,
    },
}

impl WriteAttempt<'_> {
    /// Sends the write and finds out its outcome. If the response is lost, it calls `on_lost_response` and then asks
    /// all servers.
    ///
    /// # Errors
    /// It was not executed, or the outcome is unknown: see the problem's outcome and exit code.
    pub async fn once<T>(
        &self,
        call: impl AsyncFnOnce(&Client) -> Result<T, ClientError>,
        on_lost_response: impl FnOnce(&ClientError),
    ) -> Result<WriteResult<T>, Box<Problem>> {
        let error = match call(self.to).await {
            Ok(answer) => return Ok(WriteResult::Answered(answer)),
            Err(error) => error,
        };
        if let Some(problem) = not_executed(&error) {
            return Err(Box::new(Problem { request_id: problem.request_id.or(Some(self.id)), ..problem }));
        }

        on_lost_response(&error);
        let mut servers = vec![self.to.without_failover()];
        for other in self.others.iter().cloned().chain(self.to.alternatives()) {
            if servers.iter().all(|server| server.server() != other.server()) {
                servers.push(other);
            }
        }

        match tokio::time::timeout(self.lookup_timeout, self.ask(&servers)).await {
            Ok((state, by)) => {
                let state = executed(state)?;
                Ok(WriteResult::Recovered { state: Box::new(state), by: by.clone() })
            }
            Err(_) => Err(Box::new(unknown(self.id, &error, self.next))),
        }
    }

    /// Polls all servers until one has a final state.
    async fn ask<'s>(&self, servers: &'s [Client]) -> (RequestState, &'s Client) {
        let lookups = servers.iter().map(|server| {
            Box::pin(async move {
                let client = server.clone().with_timeout(self.lookup_timeout);
                loop {
                    if let Ok(state) = client.read(routes::REQUEST, &[&self.id]).await
                        && state.is_final
                    {
                        return (state, server);
                    }
                    tokio::time::sleep(limits::WAIT_POLL.into()).await;
                }
            })
        });
        select_all(lookups).await.0
    }
}

impl ClientError {
    /// The hint for a server that could not be reached.
    pub fn unreachable_hint(&self) -> String {
        let Self::NotSent { server, obstacle, .. } = self else { return "the same command".to_owned() };
        if self.is_clock_skew() {
            return "timedatectl (here and on the server, to find the unsynchronized clock)".to_owned();
        }
        let address = server.strip_prefix("http://").and_then(|address| address.parse::<SocketAddr>().ok());
        match address.filter(|address| address.ip().is_loopback()) {
            // The port belongs to another program, or to a server of another machine.
            Some(address) if *obstacle == ConnectObstacle::UnprovenListener => format!(
                "the same command with --server https://{address}#sha256=… (a server shows its fingerprint at its start)"
            ),
            Some(address) => {
                format!("holdfast up --listen {address} (or name a server that runs: --server URL)")
            }
            None => "when that server runs, the same command (or name another one: --server URL)".to_owned(),
        }
    }
}

/// The problem of a write that was not executed.
fn not_executed(error: &ClientError) -> Option<Problem> {
    match error {
        ClientError::NotSent { .. } => {
            let problem = Problem::new(Code::Unavailable, format!("{error}; nothing was sent"));
            Some(problem.with_hint(error.unreachable_hint()))
        }
        ClientError::Problem(problem) if problem.outcome == Outcome::NotExecuted => Some((**problem).clone()),
        // The server cannot know whether there was an earlier copy.
        ClientError::Problem(problem) if problem.code == Code::RequestExpired => {
            Some((**problem).clone().with_outcome(Outcome::NotExecuted))
        }
        ClientError::Problem(_) | ClientError::Unknown { .. } | ClientError::BadAnswer { .. } => None,
    }
}

/// The problem of a write with an unknown outcome.
fn unknown(id: RequestId, error: &ClientError, next: &str) -> Problem {
    let what = format!("{error}; whether request {id} was executed is not known, and it was not sent again");
    Problem::new(Code::UnknownOutcome, what).with_request(id).with_hint(next)
}

/// The result according to the log.
fn executed(state: RequestState) -> Result<RequestState, Box<Problem>> {
    let id = state.request_id;
    let reason = state.reason.as_deref().unwrap_or("no reason is recorded");
    match state.state {
        RequestVerdict::Executed => Ok(state),
        RequestVerdict::Refused => {
            let code = state.code.unwrap_or(Code::Conflict);
            Err(rejection(id, code, format!("the request was refused: {reason}")))
        }
        RequestVerdict::Voided => {
            Err(rejection(id, Code::RequestVoided, format!("the request was voided: {reason}")))
        }
        RequestVerdict::Expired | RequestVerdict::NotSeen => {
            let what =
                format!("request {id} is older than the log's horizon, so its outcome is no longer known");
            let problem = Problem::new(Code::UnknownOutcome, what).with_request(id);
            Err(Box::new(problem.with_hint("holdfast status")))
        }
    }
}

fn rejection(id: RequestId, code: Code, detail: String) -> Box<Problem> {
    Box::new(Problem::new(code, detail).with_request(id).with_outcome(Outcome::NotExecuted))
}
