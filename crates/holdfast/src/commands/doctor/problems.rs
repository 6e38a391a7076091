//! The server's list of problems as findings of `doctor`.

use super::{CheckStatus, Finding};
use crate::context::Context;
use holdfast_api::{Check, ClientError, Code, Fault, Passed, ProblemList, operation::Operation, routes};
use holdfast_types::microvm::Support;
use std::fmt::Display;

const NO_PERMISSION: &str = "this token has no permission for this check";

/// Reads the list of the cluster, and of an org if one is named. Without a leader, the server's own copy tells which
/// servers are missing.
pub(super) async fn read(
    context: &Context,
    org: Option<&(dyn Display + Sync)>,
) -> Result<ProblemList, ClientError> {
    match context.client.read(operation(org), org.as_slice()).await {
        Err(error) if matches!(error.code(), Some(Code::NoQuorum | Code::Unavailable)) => {
            context.client.read_with(operation(org), org.as_slice(), &[("consistency", "stale")]).await
        }
        result => result,
    }
}

fn operation(org: Option<&(dyn Display + Sync)>) -> Operation<(), ProblemList> {
    if org.is_some() { routes::PROBLEMS } else { routes::CLUSTER_PROBLEMS }
}

/// Converts the server's list of problems into findings, sorted by the check that each finding belongs to.
pub(super) fn findings(response: Result<ProblemList, ClientError>) -> Vec<Finding> {
    // If the list cannot be read, report that as a single finding under the check of the members.
    let list = match response {
        Ok(list) => list,
        Err(error) if error.code() == Some(Code::Forbidden) => {
            return vec![Finding::skipped(Check::Members.as_str(), NO_PERMISSION)];
        }
        Err(error) => {
            let fault = Fault::Unchecked { check: Check::Members, detail: error.to_string(), hint: None };
            return vec![finding(&fault)];
        }
    };

    let mut by_check: Vec<(Check, Finding)> = Vec::new();
    for row in &list.problems {
        by_check.push((row.fault.check(), finding(&row.fault)));
    }
    for passed in &list.passed {
        by_check.push((passed.check(), passed_finding(passed)));
    }
    for check in &list.forbidden {
        by_check.push((*check, Finding::skipped(check.as_str(), NO_PERMISSION)));
    }
    by_check.sort_by_key(|(check, _)| *check);

    let mut findings: Vec<Finding> = by_check.into_iter().map(|(_, finding)| finding).collect();
    if list.omitted > 0 {
        findings.push(Finding::skipped("problems", format!("{} more are not listed", list.omitted)));
    }
    findings
}

pub(super) fn finding(fault: &Fault) -> Finding {
    let text = fault.text();
    let next = text.next.unwrap_or_else(|| fault.inspect_command());
    let finding = Finding::attention(fault.check().as_str(), text.line, next);

    // A cluster that is watched by other means needs no channel, and scripts expect `doctor` to succeed there.
    if *fault == Fault::NoChannel { Finding { verdict: CheckStatus::Advice, ..finding } } else { finding }
}

fn passed_finding(passed: &Passed) -> Finding {
    let check = passed.check().as_str();
    match passed {
        // Most clusters need no microVMs.
        Passed::Microvms { support: Support::Unavailable(_), .. } => {
            Finding::skipped(check, passed.to_string())
        }
        _ => Finding::ok(check, passed.to_string()),
    }
}
