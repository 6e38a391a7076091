//! What the visitors of HTTP routes get: what edges report of it, and what a deploy learns from it
//! (docs/internals/answers.md).
//!
//! Edges keep the windows, so a new leader needs no history. No report has the path or the address of a visitor.

use crate::{DurationMs, InstanceId, Name, PathPrefix, RouteId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// The time that [`InstanceAnswers::minute`] covers.
pub const ANSWER_WINDOW: DurationMs = DurationMs::from_secs(60);
/// The entries of one [`AnswerReport`], over all of its routes.
pub const REPORTED_ANSWERS_MAX: usize = 1024;
/// The requests in one [`RequestCounts`] that a server believes. An edge serves fewer in a minute.
const REQUESTS_MAX: u32 = 100_000_000;

/// What an edge has seen on those routes that have failures or new instances.
pub type AnswerReport = BTreeMap<RouteId, Vec<InstanceAnswers>>;

/// How an instance has answered a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HttpOutcome {
    /// The app has sent a response with this status.
    Status(u16),
    /// The app has refused or closed the connection, or its response was not valid.
    Broken,
    /// The app has not begun a response in time.
    TimedOut,
}

impl HttpOutcome {
    /// Whether the app is at fault. 501 and 505 refuse a method or a version that the client has chosen (RFC 9110, 15.6).
    pub const fn is_failure(self) -> bool {
        match self {
            Self::Status(status) => status >= 500 && status != 501 && status != 505,
            Self::Broken | Self::TimedOut => true,
        }
    }
}

/// The text follows "got" or "with".
impl fmt::Display for HttpOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(f, "{status}"),
            Self::Broken => f.write_str("no valid response"),
            Self::TimedOut => f.write_str("no answer in time"),
        }
    }
}

/// The requests of visitors in some span of time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestCounts {
    pub total: u32,
    pub failed: u32,
    /// The failures on paths that have worked lately, without those of the two clients that had the most. One stranger
    /// cannot raise this number, even with an IPv4 and an IPv6 address.
    pub widespread: u32,
    /// The requests that the app has blamed on their client, as with 404. They have not failed, but do not show that the
    /// app works either.
    pub rejected: u32,
}

impl RequestCounts {
    /// The requests that have not failed.
    pub const fn succeeded(self) -> u32 {
        self.total.saturating_sub(self.failed)
    }

    pub const fn plus(self, other: Self) -> Self {
        Self {
            total: self.total.saturating_add(other.total),
            failed: self.failed.saturating_add(other.failed),
            widespread: self.widespread.saturating_add(other.widespread),
            rejected: self.rejected.saturating_add(other.rejected),
        }
    }

    /// The counts as if the failures that are not widespread had never been requested.
    pub const fn only_widespread(self) -> Self {
        Self { total: self.succeeded().saturating_add(self.widespread), failed: self.widespread, ..self }
    }

    /// The counts as if the rejected requests had never been made.
    pub const fn without_rejected(self) -> Self {
        Self { total: self.total.saturating_sub(self.rejected), rejected: 0, ..self }
    }

    fn bounded(self) -> Self {
        let total = self.total.min(REQUESTS_MAX);
        let failed = self.failed.min(total);
        Self {
            total,
            failed,
            widespread: self.widespread.min(failed),
            rejected: self.rejected.min(total - failed),
        }
    }
}

/// What Holdfast's own requests for the page of a route got from one instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeResult {
    pub last: HttpOutcome,
    pub state: ProbeState,
}

/// What a series of Holdfast's own requests has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProbeState {
    /// The page works, or has not failed often enough to tell.
    Passing,
    /// The page fails, but no visitor has met a failure, or the app serves visitors although its page has never worked.
    Failing,
    /// The page fails, and that confirms what visitors have met.
    Confirming,
}

/// What one edge has seen of one instance on one route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceAnswers {
    pub instance: InstanceId,
    /// The requests in the last [`ANSWER_WINDOW`].
    pub minute: RequestCounts,
    /// The requests in the last 20 to 25 seconds.
    pub recent: RequestCounts,
    /// The requests since the route has last got a new instance. Old and new instances are compared over this time.
    pub trial: RequestCounts,
    /// How most of the last failures ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub common_failure: Option<HttpOutcome>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<ProbeResult>,
}

/// A report of bounded size whose counts are possible. A server does not trust an edge to have made it so.
pub fn bounded(report: &AnswerReport) -> AnswerReport {
    let entries = report.iter().flat_map(|(route, entries)| entries.iter().map(move |entry| (route, entry)));

    let mut kept = AnswerReport::new();
    for (route, entry) in entries.take(REPORTED_ANSWERS_MAX) {
        let of_route = kept.entry(*route).or_default();
        if of_route.iter().all(|other| other.instance != entry.instance) {
            of_route.push(InstanceAnswers {
                minute: entry.minute.bounded(),
                recent: entry.recent.bounded(),
                trial: entry.trial.bounded(),
                ..*entry
            });
        }
    }
    kept
}

/// The new instances of a process have failed clearly more requests than the old ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AnswerRegression {
    /// The process whose instances were compared.
    pub process: Name,
    /// The new instance with the most failures. Its output says more.
    pub instance: InstanceId,
    /// The requests that the new instances have failed.
    pub failed: u32,
    /// The requests that the new instances have got.
    pub total: u32,
    /// The requests that the old instances have failed.
    pub old_failed: u32,
    /// The requests that the old instances have got.
    pub old_total: u32,
    /// How most of the failures of the new instances ended.
    pub common_failure: Option<HttpOutcome>,
}

impl fmt::Display for AnswerRegression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { process, failed, total, old_failed, old_total, .. } = self;
        write!(f, "the new instances of {process} failed {failed} of {total} requests")?;
        if let Some(outcome) = self.common_failure {
            write!(f, ", most often with {outcome}")?;
        }
        write!(f, ", and the old ones {old_failed} of {old_total}")
    }
}

/// What is wrong with the answers of a deploy's instances.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum DeployAnswers {
    /// The deploy was stopped by its answers.
    Regression(AnswerRegression),
    /// The deploy has succeeded, and visitors get failures.
    Failures { process: Name, failed: u32, total: u32, common_failure: Option<HttpOutcome> },
    /// The deploy has succeeded, and Holdfast's own request for the page of a route got a server error.
    PageFails { path: PathPrefix, status: u16 },
    /// The deploy has succeeded, and Holdfast's own request got 400, with which frameworks refuse a host name.
    HostRefused { host: crate::HostName },
}

impl DeployAnswers {
    /// What the user can change in the app, if the answers suggest something.
    pub fn hint(&self) -> Option<String> {
        let Self::HostRefused { host } = self else { return None };
        Some(format!(
            "the app may refuse the host name {host}: add it to the app's allowed hosts, such as ALLOWED_HOSTS in Django"
        ))
    }
}

/// The text follows "the release is live, but".
impl fmt::Display for DeployAnswers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Regression(regression) => regression.fmt(f),
            Self::Failures { process, failed, total, common_failure } => {
                write!(f, "{process} failed {failed} of {total} requests")?;
                match common_failure {
                    Some(outcome) => write!(f, ", most often with {outcome}"),
                    None => Ok(()),
                }
            }
            Self::PageFails { path, status } if path.is_root() => write!(f, "its page answers {status}"),
            Self::PageFails { path, status } => write!(f, "its page {path} answers {status}"),
            Self::HostRefused { .. } => f.write_str("its page answers 400"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absurd_report_is_cut_to_possible_counts() {
        let absurd = RequestCounts { total: 10, failed: u32::MAX, widespread: u32::MAX, rejected: 5 };
        let entry = InstanceAnswers {
            instance: InstanceId::from_u128(1),
            minute: absurd,
            recent: absurd,
            trial: absurd,
            common_failure: None,
            probe: None,
        };
        let report = (0..5000).map(|number| (RouteId::from_u128(number), vec![entry, entry])).collect();

        let kept: Vec<InstanceAnswers> = bounded(&report).into_values().flatten().collect();
        assert_eq!(kept.len(), REPORTED_ANSWERS_MAX / 2);
        assert_eq!(kept[0].trial, RequestCounts { total: 10, failed: 10, widespread: 10, rejected: 0 });
    }
}
