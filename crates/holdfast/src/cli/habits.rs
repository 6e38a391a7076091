//! Tips for commands that users of Docker Compose and Heroku type from habit. clap would suggest a word that only looks alike.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::OsString;

const VARIABLES: &str = "to give your app a variable, run: holdfast vars set NAME=VALUE";

/// The error of a command line, with a tip in place of clap's own if the line is a known habit.
pub fn with_tip(mut error: clap::Error, line: &[OsString]) -> clap::Error {
    let words: Vec<&str> = line.iter().skip(1).map_while(|word| word.to_str()).collect();
    if let Some(tip) = tip(error.kind(), &words) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn tip(kind: ErrorKind, words: &[&str]) -> Option<&'static str> {
    Some(match (kind, words) {
        (ErrorKind::InvalidSubcommand, ["down", ..]) => {
            "to stop your app and keep its data, run: holdfast stop"
        }
        (ErrorKind::InvalidSubcommand, ["ps:scale", ..]) => "to run more instances: holdfast scale web=2",
        (ErrorKind::InvalidSubcommand, ["config:set", ..]) => VARIABLES,
        (ErrorKind::ValueValidation, ["config", "set", first, ..]) if first.contains('=') => VARIABLES,
        (ErrorKind::UnknownArgument, ["exec" | "run", "-it" | "-ti" | "-i" | "-t" | "--rm", ..]) => {
            "that option is not needed; name the process, and put the command after --"
        }
        (ErrorKind::UnknownArgument, ["exec" | "run", ..]) if !words.contains(&"--") => {
            "name the process, and put the command after --, as in: web -- ls -l"
        }
        (ErrorKind::ValueValidation, ["upgrade", word, ..]) if word.chars().all(char::is_alphabetic) => {
            "leave it out to get the newest release, or name a subcommand: status, stop, rollback or finalise"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use holdfast_golden::assert_wording;

    #[test]
    fn habits_get_one_tip() {
        for line in [
            "down",
            "config:set A=1",
            "config set A=1",
            "exec -it web ls",
            "run node migrate.js",
            "upgrade latest",
        ] {
            let words: Vec<_> = ["holdfast"].into_iter().chain(line.split(' ')).map(Into::into).collect();
            let error = crate::cli::parse(&words).expect_err(line).to_string();
            let tips: Vec<&str> = error.lines().filter(|it| it.contains("tip: ")).collect();
            assert_eq!(tips.len(), 1, "{error}");
            assert_wording!(line, tips[0].trim());
        }
    }
}
