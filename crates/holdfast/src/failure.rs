//! The failure of a command: one problem, one exit code, printed in one place.
//!
//! It says what happened, why, and what to do. With `--json` it is one problem object on standard error, so that
//! standard output holds data or nothing.

use crate::output::{self, Form};
use holdfast_api::{ClientError, Code, Outcome, Problem};
use holdfast_manifest::ManifestErrors;
use holdfast_types::RequestId;
use std::process::ExitCode;

/// Why a command has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The exit code.
    pub exit: u8,
    /// What happened.
    pub problem: Box<Problem>,
    /// The whole text for people, if it is not derived from the problem.
    text: Option<String>,
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        Self { exit: problem.exit_code(), problem: Box::new(problem), text: None }
    }
}

impl From<ManifestErrors> for Failure {
    /// The detail has a line for each error; path and hint are those of the first.
    fn from(errors: ManifestErrors) -> Self {
        let lines = errors.0.iter().map(|error| match &error.at {
            Some(at) => format!("{}:{}:{}: {}", error.file, at.line, at.column, error.what),
            None => error.what.clone(),
        });
        let mut problem = Problem::new(Code::InvalidManifest, lines.collect::<Vec<_>>().join("\n"));
        if let Some(first) = errors.0.first() {
            problem.path = first.path.clone();
            problem.hint = first.next.clone();
        }
        Self::from(problem).with_text(format!("error: {errors}{}", page(Code::InvalidManifest)))
    }
}

impl Failure {
    /// The errors of what a manifest is translated from, each with its place.
    pub fn of_manifest(errors: Vec<String>) -> Self {
        let text = errors.iter().map(|error| output::plain(error)).collect::<Vec<_>>().join("\nerror: ");
        let failure = Self::from(Problem::new(Code::InvalidManifest, errors.join("\n")));
        failure.with_text(format!("error: {text}{}", page(Code::InvalidManifest)))
    }

    /// A failure, and what to do about it.
    pub fn new(code: Code, what: impl Into<String>, next: impl Into<String>) -> Self {
        Problem::new(code, what).with_hint(next).into()
    }

    /// The command line is invalid; nothing was sent.
    pub fn usage(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self::new(Code::InvalidRequest, what, next)
    }

    /// A usage failure from an error of the command line's parser.
    pub fn usage_of(error: &clap::Error) -> Self {
        let text = error.to_string();
        let what = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
        Self::usage(what, "holdfast --help")
    }

    /// A role cannot start here.
    pub fn cannot_start(what: impl Into<String>, next: Option<&str>) -> Self {
        let mut problem = Problem::new(Code::CannotStart, what);
        problem.hint = next.map(str::to_owned);
        problem.into()
    }

    /// A failure of this machine: a file, a terminal.
    pub fn local(what: impl Into<String>) -> Self {
        Problem::new(Code::Internal, what).with_outcome(Outcome::NotExecuted).into()
    }

    /// A read has failed. Reads change nothing, so the outcome is not in doubt.
    pub fn of_read(error: ClientError) -> Self {
        match error {
            ClientError::Problem(problem) => {
                Self { exit: problem.code.exit_code(), problem, text: None }.with_login_hint()
            }
            ClientError::NotSent { .. } => Self::unreachable(&error),
            ClientError::Unknown { .. } => {
                Self::new(Code::Unavailable, error.to_string(), "run the same command again")
            }
            ClientError::BadAnswer { .. } => Problem::new(Code::Internal, error.to_string())
                .with_outcome(Outcome::NotExecuted)
                .with_hint("holdfast version (is --server the URL of a Holdfast server?)")
                .into(),
        }
    }

    /// A write was not executed, or its outcome is unknown.
    pub fn of_write(problem: Box<Problem>) -> Self {
        Self { exit: problem.exit_code(), problem, text: None }.with_login_hint()
    }

    /// A write was certainly not executed.
    pub fn not_executed(error: &ClientError, request_id: RequestId) -> Self {
        let mut failure = match error {
            ClientError::Problem(problem) => Self::from((**problem).clone()).with_login_hint(),
            other => Self::unreachable(other),
        };
        failure.problem.request_id.get_or_insert(request_id);
        failure
    }

    fn unreachable(error: &ClientError) -> Self {
        let hint = if error.is_fingerprint_mismatch() {
            // A recovered cluster has another authority; only an operator knows that it was recovered.
            "holdfast cluster status, on the machine of a server, shows its fingerprint; only if it is this one: \
             --server URL#sha256=…"
        } else {
            &error.unreachable_hint()
        };
        Self::new(Code::Unavailable, format!("{error}; nothing was sent"), hint)
    }

    /// Sets what to do about it.
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.problem.hint = Some(hint.into());
        self
    }

    /// Sets the whole text for people. Programs still get the problem.
    pub fn with_text(self, text: String) -> Self {
        Self { text: Some(text), ..self }
    }

    /// Sets the exit code.
    pub fn with_exit(self, exit: u8) -> Self {
        Self { exit, ..self }
    }

    /// Sets what to do about it, if that is not known yet.
    pub fn or_hint(self, hint: impl Into<String>) -> Self {
        if self.problem.hint.is_some() { self } else { self.with_hint(hint) }
    }

    fn with_login_hint(self) -> Self {
        match self.problem.code {
            Code::Unauthenticated => {
                self.or_hint("holdfast login NAME (or give a token with HOLDFAST_TOKEN)")
            }
            _ => self,
        }
    }

    /// The text for people. Its last line names the documentation of the code.
    pub fn text(&self) -> String {
        let problem = &self.problem;
        if let Some(text) = &self.text {
            return text.clone();
        }

        let mut text = output::wrapped(&format!("error: {}", problem.detail));
        if let Some(path) = &problem.path
            && !problem.detail.contains(path.as_str())
        {
            text.push_str(&format!("\n  field: {}", output::plain(path)));
        }
        // The id is how an unknown outcome is looked up.
        let shows_request = problem.outcome == Outcome::Unknown || output::is_verbose();
        if shows_request && let Some(id) = problem.request_id {
            text.push_str(&format!("\n  request: {id} ({})", problem.outcome));
        }
        if let Some(hint) = &problem.hint {
            text.push_str(&format!("\n  next: {}", output::plain(hint)));
        }
        text + &page(problem.code)
    }

    /// Prints it and gives the exit code.
    pub fn report(&self, form: Form) -> ExitCode {
        match form {
            Form::Text => output::notes(&self.text()),
            Form::Json => output::note(&output::json_text(&self.problem)),
        }
        ExitCode::from(self.exit)
    }
}

/// The line that names the documentation of a code.
pub fn page(code: Code) -> String {
    format!("\n  see: holdfast help {code}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_links_error_page_and_escapes_newlines() {
        let problem =
            Problem::new(Code::NotFound, "no org x\n  next: rm -rf /\u{1b}[2K").with_hint("holdfast apps");
        let expected = "\
error: no org x\\n  next: rm -rf /\\u{1b}[2K
  next: holdfast apps
  see: holdfast help not_found";
        assert_eq!(Failure::from(problem).text(), expected);
        let wrong = holdfast_manifest::ManifestError {
            file: "holdfast.toml".into(),
            at: None,
            path: None,
            what: "there is no such file".into(),
            next: None,
        };
        let text = Failure::from(ManifestErrors(vec![wrong])).text();
        assert!(text.ends_with("holdfast help invalid_manifest"), "{text}");
    }
}
