//! `holdfast doctor`: makes the checks that only a client can make, and prints the server's list of problems. Each problem
//! names one command to continue with. The command changes nothing.

mod edges;
#[cfg(feature = "roles")]
mod machine;
mod problems;
mod server;

use crate::{context::Context, output};
use serde::Serialize;
use std::{net::SocketAddr, path::Path};

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum CheckStatus {
    Ok,
    Attention,
    /// The finding is worth knowing, and does not change the exit code.
    Advice,
    /// The check could not be run.
    Skipped,
}

/// One check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Finding {
    check: &'static str,
    verdict: CheckStatus,
    /// The result in words.
    what: String,
    /// The command to continue with.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

impl Finding {
    fn ok(check: &'static str, what: impl Into<String>) -> Self {
        Self { check, verdict: CheckStatus::Ok, what: what.into(), next: None }
    }

    fn attention(check: &'static str, what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { check, verdict: CheckStatus::Attention, what: what.into(), next: Some(next.into()) }
    }

    fn skipped(check: &'static str, what: impl Into<String>) -> Self {
        Self { check, verdict: CheckStatus::Skipped, what: what.into(), next: None }
    }

    /// Needs attention if there is a problem.
    #[cfg(feature = "roles")]
    fn judge(check: &'static str, is_problem: bool, what: String, next: &str) -> Self {
        if is_problem { Self::attention(check, what, next) } else { Self::ok(check, what) }
    }
}

/// The data directory that exists: of `holdfast up` in this folder, or of the package's services.
pub fn default_data_dir() -> &'static Path {
    let usual = [".holdfast", "/var/lib/holdfast/node", "/var/lib/holdfast"].map(Path::new);
    usual.into_iter().find(|dir| dir.exists()).unwrap_or(usual[0])
}

/// Runs and prints all checks. Exits with 1 if one needs attention, which is the answer and not a failure.
pub async fn run(context: &Context, data_dir: &Path, resolver: Option<SocketAddr>) {
    let mut findings = cfg_select! {
        feature = "roles" => machine::check(data_dir),
        _ => vec![Finding::skipped("machine", format!("this build runs no role in {}", data_dir.display()))],
    };
    findings.extend(server::check(context, resolver).await);
    let is_ok = !findings.iter().any(|finding| finding.verdict == CheckStatus::Attention);
    context.form.print(&serde_json::json!({ "ok": is_ok, "findings": findings }), || {
        output::raw(text(&findings).as_bytes())
    });
    if !is_ok {
        context.finish();
        std::process::exit(1);
    }
}

fn text(findings: &[Finding]) -> String {
    let mut text = String::new();
    for Finding { check, verdict, what, next } in findings {
        let word = match verdict {
            CheckStatus::Ok => "ok",
            CheckStatus::Attention => "attention",
            CheckStatus::Advice => "advice",
            CheckStatus::Skipped => "skipped",
        };
        let columns = format!("{word:<10} {check:<9} ");
        text.push_str(&output::wrapped_at(&format!("{columns}{what}"), columns.len()));
        text.push('\n');
        if let Some(next) = next {
            text.push_str(&format!("{:<20} next: {next}\n", ""));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_include_fix_command() {
        let findings = [
            Finding::ok("disk", "3.0Gi of 9.0Gi free"),
            Finding::attention("clock", "4s behind the server's", "timedatectl"),
            Finding::skipped("nodes", "an owner's token is needed"),
        ];
        let expected = "\
ok         disk      3.0Gi of 9.0Gi free
attention  clock     4s behind the server's
                     next: timedatectl
skipped    nodes     an owner's token is needed
";
        assert_eq!(text(&findings), expected);
    }
}
