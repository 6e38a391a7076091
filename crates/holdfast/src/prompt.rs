//! Questions on the terminal, and the failure when they are not confirmed.

use crate::{
    args::YesArgs,
    failure::Failure,
    interrupt,
    output::{self, Form},
};
use holdfast_api::Code;
use std::io::IsTerminal as _;

/// Asks for confirmation, unless `--yes` was given. Fails without a terminal.
pub fn confirm(yes: YesArgs, question: &str) -> Result<(), Failure> {
    if yes.yes {
        return Ok(());
    }
    if !has_terminal() {
        let what = "confirmation required, but there is no terminal; nothing was sent";
        return Err(not_confirmed(what, "the same command with --yes"));
    }
    let answer = ask(&format!("{question} [y/N] "))?;
    match answer.to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(not_confirmed(
            "not confirmed; nothing was sent",
            "if you do want this, run the command again and answer yes",
        )),
    }
}

/// Reads one line from the terminal.
pub(crate) fn ask(question: &str) -> Result<String, Failure> {
    let interrupted = not_confirmed(
        "not confirmed: interrupted; nothing was sent",
        "if you do want this, run the command again and answer yes",
    );
    interrupt::set_failure(interrupted, Form::Text);
    let mut err = std::io::stderr();
    output::ask(&mut err, question)
        .map_err(|error| Failure::local(format!("cannot ask for confirmation: {error}")))?;
    let mut answer = String::new();
    std::io::stdin()
        .read_line(&mut answer)
        .map_err(|error| Failure::local(format!("the answer cannot be read: {error}")))?;
    interrupt::clear_failure();
    Ok(answer.trim().to_owned())
}

pub(crate) fn has_terminal() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

pub(crate) fn not_confirmed(what: &str, next: &str) -> Failure {
    Failure::new(Code::ConfirmationRequired, what, next)
}
