//! What `apply` asks before it could misplace data, or open a route that someone else has closed.
//!
//! `--yes` answers a question only if no stored data is at stake. Otherwise a script needs a flag that names what it
//! accepts. The reasons are in docs/internals/deploys.md.

use crate::{
    args::YesArgs,
    failure::Failure,
    output,
    prompt::{ask, has_terminal, not_confirmed},
};
use holdfast_api::{EmptyStart, ReopenedRoute, UncoveredPath, shell::quoted};
use holdfast_types::Name;

/// Asks whether the files in a path may be lost.
///
/// # Errors
/// `confirmation_required`, unless the user agrees.
pub fn confirm_uncovered(yes: YesArgs, uncovered: &UncoveredPath) -> Result<(), Failure> {
    if yes.yes && !uncovered.has_data {
        return Ok(());
    }
    let path = output::plain(&uncovered.path);
    let problem = uncovered.problem();
    let what =
        format!("{}, so the files in {path} would be lost with each new instance", output::plain(&problem));
    let next = format!(
        "mount a volume at {path}; if its files may be lost, the same command with --allow-ephemeral {}",
        quoted(&path)
    );
    require_answer(yes, &what, "Deploy anyway?", &next)
}

/// Refuses to leave data behind. Nothing is asked, because the usual way on is a change of the file.
pub fn refuse_empty_start(empty: &EmptyStart) -> Failure {
    not_confirmed(&format!("{}; nothing was deployed", empty.problem()), &empty.hint())
}

/// Asks whether a route that someone else has closed may be opened.
///
/// # Errors
/// `confirmation_required`, unless the user agrees.
pub fn confirm_reopening(yes: YesArgs, reopened: &ReopenedRoute) -> Result<(), Failure> {
    require_answer(yes, &output::plain(&reopened.problem()), "Open it again?", &reopened.hint())
}

/// Asks whether an app that was deployed from another project is the one that this folder means.
///
/// # Errors
/// `confirmation_required`, unless the user agrees.
pub fn confirm_other_project(yes: YesArgs, app: &Name) -> Result<(), Failure> {
    let what =
        format!("this folder gives the app the name {app}, but an app {app} was deployed from elsewhere");
    let next = format!(
        "the same command with --app {app} to deploy over that app, or with --app and another name for a new app"
    );
    require_answer(yes, &what, &format!("Deploy this folder over {app}?"), &next)
}

/// Asks a question that `--yes` does not answer. `next` tells a script how to go on.
fn require_answer(yes: YesArgs, what: &str, question: &str, next: &str) -> Result<(), Failure> {
    if !yes.yes && has_terminal() {
        output::note(what);
        let answer = ask(&format!("{question} [y/N] "))?;
        if matches!(answer.to_ascii_lowercase().as_str(), "y" | "yes") {
            return Ok(());
        }
    }
    Err(not_confirmed(&format!("{what}; nothing was deployed"), next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::Code;

    #[test]
    fn yes_accepts_an_uncovered_path_only_without_data() {
        let yes = YesArgs { yes: true };
        let process = "db".parse().expect("a name");
        let first = UncoveredPath {
            process,
            path: "/var/lib/postgresql".to_owned(),
            moved_to: None,
            has_data: false,
        };
        assert!(confirm_uncovered(yes, &first).is_ok());
        let later = confirm_uncovered(yes, &UncoveredPath { has_data: true, ..first });
        assert_eq!(later.err().map(|failure| failure.problem.code), Some(Code::ConfirmationRequired));
    }
}
