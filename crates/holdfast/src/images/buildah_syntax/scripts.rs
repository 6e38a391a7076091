//! The command of a `RUN` instruction: scripts that name their interpreter, and the variables of secrets.

use super::step::Step;
use serde_json::json;

/// A folder in memory that only one step has.
const SCRIPT_DIR: &str = "/run/heredoc";

pub(super) fn adapt(step: &mut Step<'_>) {
    let heredoc_word = match step.original.arguments.as_slice() {
        [only] if !step.heredoc.is_empty() => only.strip_prefix("<<"),
        _ => None,
    };
    if let Some(word) = heredoc_word {
        return adapt_heredoc(step, word);
    }
    if step.exports.is_empty() {
        return;
    }

    step.argument_text = match serde_json::from_str::<Vec<String>>(&step.argument_text) {
        Ok(command) => {
            let shell = ["/bin/sh", "-c", &format!("{}exec \"$@\"", step.exports), "sh"].map(str::to_owned);
            json!([&shell[..], &command].concat()).to_string()
        }
        Err(_) => format!("{}{}", step.exports, step.argument_text),
    };
}

/// Adapts a step whose heredoc is its whole script. `word` is what follows `<<`.
fn adapt_heredoc(step: &mut Step<'_>, word: &str) {
    let (dash, delimiter) = match word.strip_prefix('-') {
        Some(delimiter) => ("-", delimiter),
        None => ("", word),
    };
    let first_line = if dash.is_empty() { step.heredoc[0] } else { step.heredoc[0].trim_start_matches('\t') };
    let Some(interpreter) = first_line.strip_prefix("#!") else {
        step.heredoc_prefix.clone_from(&step.exports);
        return;
    };

    // Buildah puts such a script below /dev, which it cannot write in a chroot. So the step writes the script itself,
    // and starts the interpreter as the kernel would: with the rest of the line as one argument.
    let interpreter = interpreter.trim();
    let command = match interpreter.split_once([' ', '\t']) {
        Some((program, argument)) => format!("{} {}", quoted(program), quoted(argument.trim_start())),
        None => quoted(interpreter),
    };
    let delimiter = delimiter.trim_matches(['"', '\'']);
    step.flags.push(format!("--mount=type=tmpfs,target={SCRIPT_DIR}"));
    step.argument_text = format!(
        "{}cat >{SCRIPT_DIR}/script <<{dash}'{delimiter}' && {command} {SCRIPT_DIR}/script",
        step.exports
    );
}

fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
