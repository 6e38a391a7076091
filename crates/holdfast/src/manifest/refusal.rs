//! The failure of a translation, in which each choice of a question has a line of its own.

use crate::{
    failure::{Failure, page},
    output,
};
use holdfast_api::Code;
use holdfast_compose::{Answer, Message, Topic};

/// The failure for the errors of a translation, which come after those that are `details` already. `advice` says how
/// the user gives an answer to a question.
pub fn refusal(mut details: Vec<String>, errors: &[Message], advice: impl Fn(&Answer) -> String) -> Failure {
    let mut lines: Vec<String> =
        details.iter().map(|detail| format!("error: {}", output::plain(detail))).collect();
    for error in errors {
        let mut detail = without_choices(error).to_string();
        let kind = if error.topic == Topic::ChosenFiles { "note" } else { "error" };
        lines.push(format!("{kind}: {}", output::plain(&detail)));

        if let Topic::Question(question) = &error.topic {
            for choice in &question.choices {
                let way = format!("to {}, {}", choice.effect, advice(&choice.answer));
                lines.push(format!("  - {}", output::plain(&way)));
                detail += &format!("; {way}");
            }
        }
        details.push(detail);
    }
    Failure::of_manifest(details).with_text(lines.join("\n") + &page(Code::InvalidManifest))
}

/// The message with only the reason of its question, if it has one.
pub fn without_choices(message: &Message) -> Message {
    match &message.topic {
        Topic::Question(question) => Message { text: question.reason.clone(), ..message.clone() },
        _ => message.clone(),
    }
}

/// The same flag before each path, quoted for a shell.
pub fn flags_for(flag: &str, paths: &[String]) -> String {
    let flags: Vec<String> = paths.iter().map(|path| format!("{flag} {}", output::quoted(path))).collect();
    flags.join(" ")
}
