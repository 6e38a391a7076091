//! Finds the commands that a message advises, and gives them the scope of the command that prints the message.
//!
//! A server does not know what the user has typed. Its advice `holdfast rollback`, after `apply --env staging` has failed,
//! would roll back production (docs/decisions/0153-advised-commands.md).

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
                              shell run port-forward tasks secrets vars volumes wait git db undelete";

/// Where the commands are in a message. Each begins with the name of the program.
pub fn commands(message: &str) -> Vec<Range<usize>> {
    let starts = message.match_indices(PROGRAM).map(|(start, _)| start);
    let is_word = |start: &usize| *start == 0 || message[..*start].ends_with([' ', '(', '`', '\n']);
    starts.filter(is_word).map(|start| start..start + length(&message[start..])).collect()
}

/// The message with these flags and values in each command that acts on an environment and lacks the flag.
pub fn with_flags(message: &str, flags: &[(&str, &str)]) -> String {
    let mut done = String::new();
    let mut copied = 0;
    for range in commands(message) {
        let command = &message[range.clone()];
        // What follows `--` is the command line of another program.
        let own = command.split_once(" -- ").map_or(command, |(own, _)| own);
        // The end of a command with quotes is not known.
        if range.start < copied || own.contains(['\'', '"']) || !is_of_environment(own) {
            continue;
        }
        let end = range.start + own.len();
        done.push_str(&message[copied..end]);
        copied = end;
        for (flag, value) in flags.iter().filter(|(flag, _)| own.split([' ', '=']).all(|word| word != *flag))
        {
            done.push_str(&format!(" {flag} {value}"));
        }
    }
    done + &message[copied..]
}

/// The length in bytes of the command with which a text begins.
fn length(text: &str) -> usize {
    let end = ENDS.iter().filter_map(|end| text.find(*end)).min().unwrap_or(text.len());
    let words = text[..end].trim_end_matches(['.', ' ']).split(' ');
    let own: Vec<&str> = words.take_while(|word| !has_word(PROSE, word)).collect();
    own.join(" ").len()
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
    list.split_whitespace().any(|known| known == word)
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
