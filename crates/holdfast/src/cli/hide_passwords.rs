//! Keeps the password of a URL and escape sequences out of errors of the command line, which quote what was typed.

use crate::output::terminal::{Colours, Sanitizer};
use clap::error::ErrorKind;
use std::ffi::OsString;

/// Parses a command line. If it is invalid, the error is that of the same line without passwords.
pub fn parse<T>(
    line: &[OsString],
    parser: impl Fn(&[OsString]) -> Result<T, clap::Error>,
) -> Result<T, clap::Error> {
    let error = match parser(line) {
        Ok(parsed) => return Ok(parsed),
        Err(error) => error,
    };

    let hidden: Vec<OsString> =
        line.iter().map(|word| harmless(&hide(&word.to_string_lossy())).into()).collect();
    // This error quotes nothing.
    if hidden == line || error.kind() == ErrorKind::InvalidUtf8 {
        return Err(error);
    }

    match parser(&hidden) {
        Err(hidden_error) => Err(hidden_error),
        Ok(_) => Err(clap::Error::raw(
            error.kind(),
            "an argument with a password or a control character is invalid\n",
        )),
    }
}

fn harmless(word: &str) -> String {
    String::from_utf8_lossy_owned(Sanitizer::text(Colours::Escape, word.as_bytes()))
}

/// A word without the login of its URL, and without what follows `password=`. The URL may be malformed.
fn hide(word: &str) -> String {
    const KEY: &str = "password=";
    let shown_end = word.find(KEY).map_or(word.len(), |start| start + KEY.len());
    let mask = if shown_end < word.len() { "***" } else { "" };

    if let Some(scheme_end) = word.find(":/")
        && let Some(last_at_sign) = word.rfind('@')
        && let login_end = last_at_sign.min(shown_end)
        && scheme_end < login_end
    {
        return format!("{}://***{}{mask}", &word[..scheme_end], &word[login_end..shown_end]);
    }
    format!("{}{mask}", &word[..shown_end])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::Parser as _;

    #[test]
    fn usage_errors_quote_no_password() {
        for url in [
            "postgres://ann:hunter2@db/log",
            "postgres://ann:hunter2,'/@ hunter2@one,two/log",
            "postgres:/ann:hunter2@db",
            "postgres://db/log?password=hunter2@hunter2",
            "postgres://ann:hunter2password=hunter2@db",
            "host=db password=hunter2",
        ] {
            let joined = format!("--listen={url}");
            for (words, expected) in [
                (&["up", url][..], "unexpected argument"),
                (&["up", "--log-standby", url], "--log-standby"),
                (&["up", &joined], "--listen"),
                (&["join", "--roles", url], "--roles"),
                (&["log", url], "unrecognized subcommand"),
            ] {
                let line: Vec<OsString> = ["holdfast"].iter().chain(words).map(Into::into).collect();
                let error = parse(&line, |line| Cli::try_parse_from(line)).expect_err(url).to_string();
                assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
            }
        }
    }

    #[test]
    fn usage_errors_quote_no_escape_sequence() {
        let title = "\u{1b}]0;owned\u{7}";
        for words in [&["status", "--app", title][..], &[title], &["status", title], &["scale", title]] {
            let line: Vec<OsString> = ["holdfast"].iter().chain(words).map(Into::into).collect();
            let error =
                parse(&line, |line| Cli::try_parse_from(line)).expect_err(title).render().ansi().to_string();
            assert!(
                error.contains("owned") && !error.contains("\u{1b}]") && !error.contains('\u{7}'),
                "{error:?}"
            );
        }
    }

    #[test]
    fn hides_only_logins_and_passwords() {
        assert_eq!(hide("--log=postgres://ann:hunter2@db/log"), "--log=postgres://***@db/log");
        for word in ["https://shop.example/a", "ann@shop.example", "shop@sha256:ab", "--log-password-file=a"]
        {
            assert_eq!(hide(word), word);
        }
    }
}
