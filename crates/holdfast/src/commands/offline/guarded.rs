//! What guarded actions on a local data directory share.
//!
//! There is no server to issue a token. The token names the explained state instead, the end of a log or the content of
//! a place, and is valid for nothing else. Anyone who can write to the directory needs no token to do worse.

use crate::{
    commands::confirm::{self, ConfirmArgs},
    failure::Failure,
    output::Form,
};
use holdfast_api::{Code, Explained};
use holdfast_log::Head;
use holdfast_types::limits;
use serde_json::{Value as Json, json};

/// Explains an action and has it confirmed, by a token or by a person; false if it was only explained. `command` is the
/// command line without its confirmation.
pub fn confirm(
    form: Form,
    explained: &Explained,
    args: &ConfirmArgs,
    command: &str,
) -> Result<bool, Failure> {
    if let Some(token) = &args.confirm {
        check_token(token, &explained.token)?;
        return Ok(true);
    }

    let is_asked =
        confirm::show(form, explained, args, || format!("{command} --confirm {}", explained.token))?;
    if !is_asked {
        return Ok(false);
    }
    confirm::ask_person(explained, None)?;
    Ok(true)
}

/// Refuses a token of another action or state.
pub fn check_token(given: &str, current: &str) -> Result<(), Failure> {
    if given == current {
        return Ok(());
    }
    let what = "the confirmation is for another action, or something has changed since it was explained";
    Err(Failure::new(Code::ConfirmationStale, what, "the same command without --confirm"))
}

/// Refuses a reason that the journal cannot store.
pub fn check_reason(reason: &str, help: &str) -> Result<(), Failure> {
    if reason.chars().count() <= limits::REASON_CHARS && !reason.chars().any(char::is_control) {
        return Ok(());
    }
    let what = format!("the reason must be one line of at most {} characters", limits::REASON_CHARS);
    Err(Failure::usage(what, help))
}

/// The hash chain at a position of the log.
pub fn hex(head: &Head) -> String {
    head.chain.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A position of the log for programs.
pub fn position_json(head: &Head) -> Json {
    json!({ "event": head.event, "index": head.index, "epoch": head.epoch, "chain": hex(head) })
}

/// The end of a log, as facts of an explanation.
pub fn facts(tail: &Head, committed: &Head) -> Json {
    json!([fact_row("durable here", tail), fact_row("known as committed", committed)])
}

fn fact_row(name: &str, head: &Head) -> Json {
    json!({ "name": name, "event": head.event, "index": head.index, "epoch": head.epoch, "chain": hex(head) })
}
