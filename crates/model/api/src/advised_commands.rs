//! Finds the commands that a message advises, and gives them the scope of the command or the incident that shows it.
//!
//! A server does not know what the user has typed. Its advice `holdfast rollback`, after `apply --env staging` has failed,
//! would roll back production (docs/internals/status.md).

use std::ops::Range;

/// What begins a command.
const PROGRAM: &str = "holdfast ";
/// What ends a command.
const ENDS: [&str; 11] = ["`", ";", " (", ")", ", ", ". ", ": ", "\n", " | ", " < ", " > "];
/// Words with which a sentence goes on after a command. None of them is a subcommand.
const PROSE: &str = "or and lists shows prints printed describes does builds asks creates transfers opens submits \
                     deletes frees rolls can for in on with without was has is again once there that if ends then makes";
/// The commands that act on one environment, and use all flags that select it.
const OF_ENVIRONMENT: &str = "apply deploy status explain ps logs releases rollback restart scale stop start exec \
                              shell run port-forward tasks secrets vars volumes wait git db undelete move";

/// Where the commands are in a message. Each begins with the name of the program.
pub fn commands(message: &str) -> Vec<Range<usize>> {
    let mut ranges = Vec::new();
    for (start, _) in message.match_indices(PROGRAM) {
        let begins_word = start == 0 || message[..start].ends_with([' ', '(', '`', '\n']);
        if begins_word {
            ranges.push(start..start + length(&message[start..]));
        }
    }
    ranges
}

/// Adds these flags, each with its value, to every command in the message that acts on an environment and lacks them.
pub fn with_flags(message: &str, flags: &[(&str, &str)]) -> String {
    let mut result = String::new();
    let mut copied_up_to = 0;
    for range in commands(message) {
        // What follows `--` is the command line of another program.
        let whole_command = &message[range.clone()];
        let command = whole_command.split_once(" -- ").map_or(whole_command, |(before, _)| before);

        // The end of a command with quotes is not known.
        let has_quotes = command.contains(['\'', '"']);
        let is_inside_previous = range.start < copied_up_to;
        if is_inside_previous || has_quotes || !is_of_environment(command) {
            continue;
        }

        let end = range.start + command.len();
        result.push_str(&message[copied_up_to..end]);
        copied_up_to = end;
        for (flag, value) in flags {
            let has_flag = command.split([' ', '=']).any(|word| word == *flag);
            if !has_flag {
                result.push_str(&format!(" {flag} {value}"));
            }
        }
    }
    result + &message[copied_up_to..]
}

/// The length in bytes of the command with which a text begins.
fn length(text: &str) -> usize {
    let end = ENDS.iter().filter_map(|end| text.find(*end)).min().unwrap_or(text.len());
    let words = text[..end].trim_end_matches(['.', ' ']).split(' ');
    let command: Vec<&str> = words.take_while(|word| !has_word(PROSE, word)).collect();
    command.join(" ").len()
}

fn is_of_environment(command: &str) -> bool {
    let words: Vec<&str> = command.split(' ').skip(1).collect();
    match words[..] {
        ["volumes", "store", ..] | ["secrets", "rotate-key", ..] | ["wait", "ready", ..] | [] => false,
        ["wait", event, ..] if event.parse::<u64>().is_ok() => false,
        [first, ..] => has_word(OF_ENVIRONMENT, first),
    }
}

fn has_word(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|listed| listed == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_an_environment_get_the_flags_that_they_lack() {
        for (message, expected) in [
            (
                "holdfast rollback, or see why (holdfast explain).",
                "holdfast rollback --app a --env b, or see why (holdfast explain --app a --env b).",
            ),
            ("holdfast ps lists both", "holdfast ps --app a --env b lists both"),
            ("run `holdfast exec web -- ls -l`", "run `holdfast exec web --app a --env b -- ls -l`"),
            ("holdfast logs --app=other.", "holdfast logs --app=other --env b."),
        ] {
            assert_eq!(with_flags(message, &[("--app", "a"), ("--env", "b")]), expected);
        }
    }

    #[test]
    fn other_commands_stay_as_they_are() {
        for message in [
            "holdfast tokens create NAME --role ROLE",
            "holdfast volumes store set URL; holdfast wait ready; holdfast wait 17",
            "holdfast volumes delete data --reason 'old, and unused'",
            "the file /usr/bin/holdfast status",
        ] {
            assert_eq!(with_flags(message, &[("--env", "b")]), message);
        }
    }
}
