//! Guarded actions: explained by the server, then confirmed by a person here or by a script with the token.
//!
//! Invariants:
//! - only a typed answer or a token (`--confirm`) runs an action; `--yes` does not.
//! - a person confirms what was shown: the token belongs to the explanation.
//! - an action is sent once. If its outcome is unknown, the command says how to find it out.

use super::confirm_text;
use crate::{
    commands::write,
    context::Context,
    failure::Failure,
    interrupt,
    output::{self, Form},
    prompt::{self, has_terminal},
};
use clap::Args;
use holdfast_api::{
    ActDone, Client, ClientError, Code, ConfirmedBy, Explained, Outcome, Problem, WriteResult,
};
use holdfast_types::{EventId, RequestId};
use serde_json::{Value as Json, json};
use std::io::{BufRead, Write};

pub use crate::output::quoted;

/// The advice when a reason is missing.
const WITH_REASON: &str = "the same command with --reason TEXT";

/// How a guarded action is confirmed.
#[derive(Clone, Debug, Default, Args)]
pub struct ConfirmArgs {
    /// Only explain what the action would do
    #[arg(long, conflicts_with = "confirm")]
    pub explain: bool,
    /// Confirm the action with the token of its explanation, for scripts
    #[arg(long, value_name = "TOKEN")]
    pub confirm: Option<String>,
    /// Accept a risk by giving the text that the explanation asks for. Can be repeated
    #[arg(long, value_name = "TEXT", requires = "confirm")]
    pub acknowledge: Vec<String>,
    /// Accepted like in other commands, but does not confirm a guarded action
    #[arg(long, short, hide = true)]
    pub yes: bool,
}

/// The reason and the confirmation of a guarded action.
#[derive(Clone, Debug, Args)]
pub struct ReasonArgs {
    /// The reason, for the audit log; on a terminal you are asked for it
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub reason: String,
    #[command(flatten)]
    pub confirm: ConfirmArgs,
}

/// The same with an optional reason.
#[derive(Clone, Debug, Args)]
pub struct OptionalReasonArgs {
    /// The reason, for the audit log
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub reason: String,
    #[command(flatten)]
    pub confirm: ConfirmArgs,
}

/// A guarded action.
#[derive(Clone, Debug)]
pub struct Action {
    /// The command line that runs it, without `holdfast` and the confirmation.
    command: String,
    path: String,
    resolve: Resolve,
    /// The name that a person types to confirm it. Without one the answer is `yes`.
    name: Option<String>,
    /// The request.
    pub body: Json,
}

impl Action {
    /// Creates an action that names no server, and whose outcome can be looked up by its request id.
    pub fn for_request(command: &str, path: String, reason: &str) -> Self {
        Self::new(command, path, Resolve::Request, None, reason)
    }

    /// An action on a server (`node`), or on what `path` and `command` name.
    pub fn new(command: &str, path: String, resolve: Resolve, node: Option<&str>, reason: &str) -> Self {
        let mut command = command.to_owned();
        let mut body = json!({ "reason": reason });
        if let Some(node) = node {
            command.push_str(&format!(" {}", quoted(node)));
            body["node"] = node.into();
        }
        if !reason.is_empty() {
            command.push_str(&format!(" --reason {}", quoted(reason)));
        }
        Self { command, path, resolve, name: node.map(str::to_owned), body }
    }

    /// Sets the name of the thing that the action is about, which a person types to confirm it.
    pub fn named(self, name: impl ToString) -> Self {
        Self { name: Some(name.to_string()), ..self }
    }

    /// Whether the server would refuse its confirmation: an action that overrides an invariant needs a reason.
    fn lacks_reason(&self, explained: &Explained) -> bool {
        !explained.overrides.is_empty()
            && self.body["reason"].as_str().is_some_and(|text| text.trim().is_empty())
    }

    fn acknowledge(&mut self, texts: &[String]) {
        if !texts.is_empty() {
            self.body["acknowledge"] = texts.into();
        }
    }
}

/// How to find out the outcome of an action whose answer was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolve {
    /// The action is a request in the log: the command asks for its state.
    Request,
    /// The action is not in the log; the state of the cluster shows it. It cannot run later, because its confirmation is
    /// used or expires.
    Status,
}

/// Explains an action, has it confirmed, and runs it.
pub async fn run(context: &Context, action: Action, args: ConfirmArgs) -> Result<(), Failure> {
    act(context, action, args).await.map(drop)
}

/// Explains a guarded action, asks the user to confirm it, and runs it.
///
/// Returns the id of the event that records the action. Returns `None` if the action was only explained, or if it
/// creates no event.
pub async fn act(
    context: &Context,
    mut action: Action,
    args: ConfirmArgs,
) -> Result<Option<EventId>, Failure> {
    let id = context.write_request_id();

    // With `--confirm`, the user already has the token from an earlier explanation.
    if let Some(token) = &args.confirm {
        ignore_yes(&args);
        action.acknowledge(&args.acknowledge);
        return send(context, &action, id, Some((token, ConfirmedBy::Script))).await;
    }

    // Asking for the explanation changes nothing, so its errors are reported like those of a read.
    let mut explained =
        context.client.explain_act(&action.path, id, &action.body).await.map_err(Failure::of_read)?;
    holdfast_os::Failpoint::CallExplained.reached();

    // The server issues no token for an action that destroys nothing.
    let needs_confirmation = !explained.token.is_empty();
    if !needs_confirmation && !args.explain {
        return send(context, &action, id, None).await;
    }

    let should_ask =
        show(context.form, &explained, &args, || confirming_command(context, &action, &explained))?;
    if !should_ask {
        return Ok(None);
    }

    // A token is bound to the reason that it was issued for, so a new reason needs a new explanation.
    if action.lacks_reason(&explained) {
        action.body["reason"] = ask_reason()?.into();
        let renewed =
            context.client.explain_act(&action.path, id, &action.body).await.map_err(Failure::of_read)?;
        if for_person(&renewed) != for_person(&explained) {
            output::notes(&format!("Something has changed in the meantime.\n{}", for_person(&renewed)));
        }
        explained = renewed;
    }

    let acknowledged = ask_person(&explained, action.name.as_deref())?;
    action.acknowledge(&acknowledged);
    send(context, &action, id, Some((&explained.token, ConfirmedBy::Person))).await
}

/// Shows an explanation. Returns whether a person is to be asked next, which is not so if only the explanation was wanted.
///
/// # Errors
/// There is no terminal to ask on. The error has the `command` that confirms.
pub fn show(
    form: Form,
    explained: &Explained,
    args: &ConfirmArgs,
    command: impl FnOnce() -> String,
) -> Result<bool, Failure> {
    ignore_yes(args);
    if !args.explain && form.is_text() && has_terminal() {
        output::notes(&for_person(explained));
        return Ok(true);
    }

    if form.is_text() {
        let mut text = confirm_text::text(explained) + &confirm_text::acknowledgements(explained);
        if args.explain || output::is_verbose() {
            text.push_str(&confirm_text::checks(explained));
        }
        output::outcome(&text);
    } else {
        output::outcome_json(explained);
    }
    if args.explain { Ok(false) } else { Err(confirmation_required(explained, command())) }
}

/// The explanation that comes before the question.
fn for_person(explained: &Explained) -> String {
    let checks = if output::is_verbose() { confirm_text::checks(explained) } else { String::new() };
    confirm_text::text(explained) + &checks
}

/// Asks for the confirmation of what [`show`] has shown. Returns the typed acknowledgements.
pub fn ask_person(explained: &Explained, name: Option<&str>) -> Result<Vec<String>, Failure> {
    let interrupted = format!("{} was not confirmed: interrupted; nothing was done", explained.act);
    interrupt::set_failure(Problem::new(Code::ConfirmationRequired, interrupted).into(), Form::Text);
    let answer = ask(explained, name, &mut std::io::stdin().lock(), &mut std::io::stderr());
    interrupt::clear_failure();
    answer
}

impl ReasonArgs {
    /// Asks for the reason if it is missing. An explanation needs none, and a token is bound to the one it was issued for.
    ///
    /// # Errors
    /// There is no terminal to ask on, or the answer is empty.
    pub fn complete(&mut self, form: Form) -> Result<(), Failure> {
        if !self.reason.trim().is_empty() || self.confirm.explain || self.confirm.confirm.is_some() {
            return Ok(());
        }
        if !form.is_text() || !has_terminal() {
            let what = "this action needs a reason for the audit log; nothing was done";
            return Err(Failure::usage(what, WITH_REASON));
        }
        self.reason = ask_reason()?;
        Ok(())
    }
}

fn ask_reason() -> Result<String, Failure> {
    let answer = prompt::ask("Give a reason for the audit log: ")?;
    if answer.is_empty() {
        let what = "no reason was given; nothing was done";
        return Err(Failure::new(Code::ConfirmationRequired, what, WITH_REASON));
    }
    Ok(answer)
}

fn ignore_yes(args: &ConfirmArgs) {
    if args.yes {
        output::note("note: --yes does not confirm a guarded action");
    }
}

fn confirmation_required(explained: &Explained, command: String) -> Failure {
    let needs = match explained.overrides.len() {
        0 => "",
        _ if command.contains(&explained.token) => ". Pass each quoted text above with --acknowledge",
        _ => ". First give a --reason. You then get the command that takes each quoted text above",
    };
    let what = format!("confirmation required for {}; nothing was done{needs}", explained.act);
    Failure::new(Code::ConfirmationRequired, what, command)
}

/// The command that confirms. It has a placeholder for each acknowledgement, because those are typed deliberately.
fn confirming_command(context: &Context, action: &Action, explained: &Explained) -> String {
    if action.lacks_reason(explained) {
        // This token is of no use, because it is bound to the empty reason.
        return format!("holdfast {}{} --reason TEXT", action.command, context.context_flag());
    }
    // Only the server that issued the token accepts it.
    let server = context.client.server();
    let mut command =
        format!("holdfast {}{} --server {}", action.command, context.context_flag(), quoted(&server));
    if context.has_given_request_id() {
        command.push_str(&format!(" --request-id {}", context.write_request_id()));
    }
    format!("{command}{} --confirm {}", placeholders(explained), explained.token)
}

/// One `--acknowledge` for each override, without its text.
fn placeholders(explained: &Explained) -> String {
    " --acknowledge TEXT".repeat(explained.overrides.len())
}

/// Has a person type the acknowledgement of each overridden rule, and returns these texts. The person also types
/// `name`, unless an acknowledgement contains it. With neither a rule nor a name, the person types `yes`.
fn ask(
    explained: &Explained,
    name: Option<&str>,
    from: &mut impl BufRead,
    to: &mut impl Write,
) -> Result<Vec<String>, Failure> {
    let mut acknowledgements = Vec::new();
    for rule in &explained.overrides {
        let expected = &rule.type_this;
        let answer = read_answer(&format!("To override the rule, type {expected:?}: "), from, to)?;
        if answer != *expected {
            return Err(wrong_answer(expected));
        }
        acknowledgements.push(answer);
    }

    let mut typed_words = acknowledgements.iter().flat_map(|text| text.split(' '));
    let (what, expected) = match name {
        Some(name) if !typed_words.any(|word| word == name) => ("the name ", name),
        None if acknowledgements.is_empty() => ("", "yes"),
        _ => return Ok(acknowledgements),
    };

    let answer = read_answer(&format!("To go on, type {what}{expected:?}: "), from, to)?;
    if answer.trim() != expected {
        return Err(wrong_answer(expected));
    }
    Ok(acknowledgements)
}

/// Asks a question, and returns the next line without its end.
fn read_answer(question: &str, from: &mut impl BufRead, to: &mut impl Write) -> Result<String, Failure> {
    output::ask(to, question)
        .map_err(|error| Failure::local(format!("cannot ask for the confirmation: {error}")))?;
    let mut answer = String::new();
    from.read_line(&mut answer)
        .map_err(|error| Failure::local(format!("cannot read the answer: {error}")))?;
    Ok(answer.trim_end_matches(['\n', '\r']).to_owned())
}

fn wrong_answer(expected: &str) -> Failure {
    let what = format!("the answer was not {expected:?}; nothing was done");
    Failure::new(Code::ConfirmationRequired, what, "run the command again and type the requested text")
}

/// Runs an action once, and prints its result. Returns the event that records it, if there is one.
async fn send(
    context: &Context,
    action: &Action,
    id: RequestId,
    confirmation: Option<(&str, ConfirmedBy)>,
) -> Result<Option<EventId>, Failure> {
    let run_action =
        async |client: &Client| client.run_act::<ActDone>(&action.path, id, confirmation, &action.body).await;

    let result = match action.resolve {
        Resolve::Request => {
            match write::once(context, id, &context.outcome_lookup_hint(id), run_action).await {
                Ok(WriteResult::Answered(done)) => Ok(done),
                Ok(WriteResult::Recovered { state, .. }) => Ok(ActDone {
                    event: state.event,
                    ..ActDone::executed("the log confirms that it was executed")
                }),
                Err(failure) => Err(failure),
            }
        }
        Resolve::Status => {
            let interrupted =
                unknown("interrupted before the server responded", id, &context.shows_cluster());
            interrupt::set_failure(interrupted, context.form);
            run_action(&context.client).await.map_err(|error| failed(error, id, &context.shows_cluster()))
        }
    };

    let done = result.map_err(with_command)?;
    context.form.result(&done, || summary(&done));
    Ok(done.event)
}

/// For a refused confirmation, the hint is the command that explains again, and not the API call.
fn with_command(failure: Failure) -> Failure {
    match failure.problem.code {
        Code::ConfirmationRequired | Code::ConfirmationStale | Code::ConfirmationInvalid => {
            failure.with_hint("the same command without --confirm")
        }
        Code::AcknowledgementRequired => {
            failure.with_hint("the same command with one --acknowledge for each required text, and no other")
        }
        // The token is bound to the empty reason.
        Code::InvalidRequest if failure.problem.path.as_deref() == Some("reason") => {
            failure.with_hint("the same command with --reason TEXT, and without --confirm")
        }
        _ => failure,
    }
}

/// The failure of a call that changes something; `resolve` is the command that shows an unknown outcome.
pub fn failed(error: ClientError, id: RequestId, resolve: &str) -> Failure {
    match &error {
        ClientError::NotSent { .. } => Failure::not_executed(&error, id),
        ClientError::Problem(problem) if problem.outcome == Outcome::NotExecuted => {
            Failure::not_executed(&error, id)
        }
        ClientError::Problem(problem) => {
            let mut problem = (**problem).clone();
            problem.request_id.get_or_insert(id);
            problem.hint.get_or_insert(resolve.to_owned());
            problem.into()
        }
        ClientError::Unknown { .. } | ClientError::BadAnswer { .. } => {
            unknown(&error.to_string(), id, resolve)
        }
    }
}

fn unknown(why: &str, id: RequestId, resolve: &str) -> Failure {
    let what = format!("{why}; the outcome is unknown, and the request was not retried");
    Problem::new(Code::UnknownOutcome, what).with_request(id).with_hint(resolve).into()
}

fn summary(done: &ActDone) -> String {
    let mut details = Vec::new();
    if let Some(epoch) = done.epoch {
        let epoch_text = format!("epoch {epoch}");
        if !done.done.contains(&epoch_text) {
            details.push(epoch_text);
        }
    }
    if let Some(event) = done.event
        && output::is_verbose()
    {
        details.push(format!("event {event}"));
    }
    if let Some(gap) = done.gap_ms {
        details.push(format!("no writes for {gap} ms"));
    }
    let details = if details.is_empty() { String::new() } else { format!(" ({})", details.join(", ")) };

    // What the server says may have several lines.
    format!("{}{details}", done.done).lines().map(output::sentence).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::Override;

    fn explained(overrides: &[(&str, &str)]) -> Explained {
        let each = |(invariant, type_this): &(&str, &str)| Override {
            invariant: (*invariant).to_owned(),
            type_this: (*type_this).to_owned(),
        };
        Explained {
            act: "cluster promote two".into(),
            will: Vec::new(),
            touches: Vec::new(),
            irreversible: Vec::new(),
            invariants: Vec::new(),
            overrides: overrides.iter().map(each).collect(),
            facts: serde_json::Value::Null,
            token: "act_1".into(),
            expires_ms: 120_000,
        }
    }

    fn typed(explained: &Explained, answers: &str) -> Result<Vec<String>, Failure> {
        ask(explained, None, &mut answers.as_bytes(), &mut Vec::new())
    }

    #[test]
    fn only_yes_confirms() {
        let act = explained(&[]);
        assert_eq!(typed(&act, "yes\n").expect("confirmed"), Vec::<String>::new());
        for answer in ["", "\n", "y\n", "no\n", "YES\n", "yes please\n"] {
            let refused = typed(&act, answer).expect_err("not a yes");
            assert_eq!((refused.exit, refused.problem.code), (5, Code::ConfirmationRequired), "{answer:?}");
        }
    }

    #[test]
    fn name_is_asked_unless_an_acknowledgement_has_it() {
        let confirms = |overrides: &[(&str, &str)], name, answers: &str| {
            ask(&explained(overrides), Some(name), &mut answers.as_bytes(), &mut Vec::new()).is_ok()
        };
        assert!(confirms(&[], "notes", "notes\n"));
        assert!(!confirms(&[], "notes", "yes\n"));
        let risk = [("volume_has_proven_copy", "lose data")];
        assert!(confirms(&risk, "notes", "lose data\nnotes\n"));
        assert!(!confirms(&risk, "notes", "lose data\n"));
        assert!(confirms(&risk, "data", "lose data\n"));
    }

    #[test]
    fn every_override_needs_its_exact_text() {
        let act = explained(&[("acked_is_durable", "lose 3 events"), ("one_authority", "old one is off")]);
        let both = typed(&act, "lose 3 events\nold one is off\n").expect("acknowledged");
        assert_eq!(both, ["lose 3 events", "old one is off"]);
        for answers in ["yes\nyes\n", "lose 3 events\n", "lose 3 events\nold one is off \n"] {
            assert_eq!(typed(&act, answers).expect_err("not as asked").exit, 5, "{answers:?}");
        }
    }

    #[test]
    fn advised_command_has_a_placeholder_for_each_override() {
        let act = explained(&[("data_is_kept", "lose auth"), ("data_is_kept", "lose packages")]);
        assert_eq!(placeholders(&act), " --acknowledge TEXT --acknowledge TEXT");
        assert_eq!(placeholders(&explained(&[])), "");
    }

    #[test]
    fn the_result_is_one_line() {
        let done = ActDone { gap_ms: Some(40), ..ActDone::executed("two has authority") };
        assert_eq!(summary(&done), "two has authority (no writes for 40 ms).");
    }
}
