//! Options that many commands and roles share. Arguments of one command are beside its code.

pub mod declarations;
pub mod time_spec;

use crate::output::Form;
use clap::{ArgMatches, Args, Subcommand, parser::ValueSource};
use declarations::GlobalFlag;
use holdfast_types::{DurationMs, Name, RequestId};
use std::path::PathBuf;

/// The maximum width of help.
pub const HELP_COLUMNS: usize = 100;

/// Options of many commands; each command declares which of them it uses.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// The URL of the server. If you list several with commas, the others are used when the first does not answer
    #[arg(long, global = true, env = "HOLDFAST_SERVER", value_name = "URL[,URL…]")]
    #[arg(add = GlobalFlag::Server)]
    pub server: Option<String>,
    /// The saved server and login to use, as `holdfast contexts` lists them
    #[arg(long, global = true, env = "HOLDFAST_CONTEXT", value_name = "NAME")]
    #[arg(add = GlobalFlag::Context)]
    pub context: Option<Name>,
    /// The API token. Prefer the variable, because other users of this machine can see a command line
    #[arg(long, global = true, env = "HOLDFAST_TOKEN", value_name = "SECRET", hide_env_values = true)]
    #[arg(add = GlobalFlag::Token)]
    pub token: Option<String>,
    /// The org [default: that of the context, else main]
    #[arg(long, global = true, env = "HOLDFAST_ORG", value_name = "NAME")]
    #[arg(add = GlobalFlag::Org)]
    pub org: Option<Name>,
    /// The app [default: the app in this folder]
    #[arg(long, global = true, env = "HOLDFAST_APP", value_name = "NAME")]
    #[arg(add = GlobalFlag::App)]
    pub app: Option<Name>,
    /// The environment [default: that of the context, else prod]
    #[arg(long, global = true, env = "HOLDFAST_ENV", value_name = "NAME")]
    #[arg(add = GlobalFlag::Env)]
    pub env: Option<Name>,
    /// Repeat the request with this id. It takes effect at most once
    #[arg(long, global = true, value_name = "ULID")]
    #[arg(add = GlobalFlag::RequestId)]
    pub request_id: Option<RequestId>,
    /// Wait until the operation has completed (the default)
    #[arg(long, global = true, overrides_with = "no_wait")]
    #[arg(add = GlobalFlag::Wait)]
    pub wait: bool,
    /// Return as soon as the operation is accepted
    #[arg(long, global = true, overrides_with = "wait")]
    #[arg(add = GlobalFlag::NoWait)]
    pub no_wait: bool,
    /// The maximum time to wait, as in 90s
    #[arg(long, global = true, value_name = "DURATION")]
    #[arg(add = GlobalFlag::Timeout)]
    pub timeout: Option<DurationMs>,
    /// Accept an answer that may be out of date, as when most servers are down
    #[arg(long, global = true)]
    #[arg(add = GlobalFlag::Stale)]
    pub stale: bool,
    /// Print each step, with request ids, event numbers, and ids and digests in full
    #[arg(long, global = true)]
    #[arg(add = GlobalFlag::Verbose)]
    pub verbose: bool,
    /// Print all columns of a table, with nothing shortened
    #[arg(long, global = true)]
    #[arg(add = GlobalFlag::Wide)]
    pub wide: bool,
    /// Print JSON
    #[arg(long, global = true)]
    #[arg(add = GlobalFlag::Json)]
    pub json: bool,
    /// What `--org`, `--app` and `--env` on the command line say.
    #[arg(skip)]
    pub typed: TypedScope,
}

/// An org, app and environment as far as they were typed: not from variables, the manifest or the saved context.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TypedScope {
    /// `--org`
    pub org: Option<Name>,
    /// `--app`
    pub app: Option<Name>,
    /// `--env`
    pub env: Option<Name>,
}

impl Global {
    /// Takes note of which options were typed, and which come from variables.
    pub fn record_typed_flags(&mut self, matches: &ArgMatches) {
        self.typed = TypedScope {
            org: if is_typed(matches, "org") { self.org.clone() } else { None },
            app: if is_typed(matches, "app") { self.app.clone() } else { None },
            env: if is_typed(matches, "env") { self.env.clone() } else { None },
        };
        self.prefer_flags(["context", "server", "token"].map(|flag| is_typed(matches, flag)));
    }

    /// `--context` on the command line takes precedence over `HOLDFAST_SERVER`, and then over the `HOLDFAST_TOKEN` for that
    /// server. Empty variables count as unset. Takes which of `--context`, `--server` and `--token` are flags.
    fn prefer_flags(&mut self, [is_context_typed, is_server_typed, is_token_typed]: [bool; 3]) {
        if !is_server_typed {
            self.server.take_if(|server| server.trim().is_empty());
        }
        if !is_token_typed {
            self.token.take_if(|token| token.trim().is_empty());
        }

        if is_context_typed && !is_server_typed && self.server.is_some() {
            self.server = None;
            if !is_token_typed {
                self.token = None;
            }
        }
    }

    /// How to print.
    pub fn form(&self) -> Form {
        if self.json { Form::Json } else { Form::Text }
    }
}

// The subcommand of a command that also runs without one. A doc comment here would replace the help of that command.
#[derive(Debug, Args)]
pub struct OptionalVerb<V: Subcommand> {
    #[command(subcommand)]
    pub verb: Option<V>,
}

/// Skips a question.
#[derive(Clone, Copy, Debug, Args)]
pub struct YesArgs {
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
}

/// Whether a flag, by its long name, is on the command line.
pub(crate) fn is_typed(matches: &ArgMatches, flag: &str) -> bool {
    matches.value_source(&flag.replace('-', "_")) == Some(ValueSource::CommandLine)
}

/// The key that encrypts backups: 32 bytes as base64.
#[derive(Clone, Debug, Args)]
#[group(multiple = false)]
pub struct KeyArgs {
    /// The file with the key of the backups; only its owner may have access
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// A shell command that prints the key of the backups
    #[arg(long, value_name = "COMMAND")]
    pub key_command: Option<String>,
}

impl KeyArgs {
    /// Whether there is a key.
    pub fn is_given(&self) -> bool {
        self.key_file.is_some() || self.key_command.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_on_the_command_line_wins_over_the_environment() {
        let given = |server: Option<&str>, typed| {
            let mut global = Global {
                server: server.map(str::to_owned),
                token: Some("hf_1".to_owned()),
                ..Global::default()
            };
            global.prefer_flags(typed);
            (global.server.is_some(), global.token.is_some())
        };
        let url = Some("http://127.0.0.1:7070");
        assert_eq!(given(url, [false, false, false]), (true, true));
        assert_eq!(given(url, [true, false, false]), (false, false));
        assert_eq!(given(None, [true, false, false]), (false, true), "a token for the context");
        assert_eq!(given(url, [true, true, true]), (true, true));
        assert_eq!(given(Some(""), [false, false, false]), (false, true));
    }
}
