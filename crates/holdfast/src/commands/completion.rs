//! Completion in the shell. The script of `holdfast completion` runs this program at each Tab, with [`VARIABLE`] set.
//!
//! The names of apps, environments and processes come from the server. The user is typing meanwhile, so the wait is short, and
//! nothing is said about a failure.

use crate::{args::Global, context::Context, failure::Failure, output};
use clap::{Args as _, Command, FromArgMatches as _};
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate, Shell, env::Shells};
use holdfast_api::routes;
use holdfast_types::Name;
use std::time::Duration;

/// The variable in which a script names its shell.
const VARIABLE: &str = "HOLDFAST_COMPLETE";
/// The longest wait for names.
const TIMEOUT: Duration = Duration::from_secs(1);
/// zsh loads an installed script at the first Tab. Without this line that Tab would only register the function.
const ZSH_FIRST_TAB: &str =
    "if [ \"$funcstack[1]\" = _holdfast ]; then _clap_dynamic_completer_holdfast \"$@\"; fi\n";
/// Lines for clap's function for zsh, each with the text before which it belongs. Without them zsh would quote the tilde of a
/// path, and put a space after `web=`.
const ZSH_ADDITIONS: [(&str, &str); 2] = [
    ("if [[ $PREFIX == '~'* ]]; then _files; return; fi\n    ", "local _CLAP_COMPLETE_INDEX"),
    ("compadd -S '' -- ${(M)other:#*=}; other=(${other:#*=})\n        ", "[[ -n $dirs ]]"),
];

/// Adapts clap's function to bash in two ways.
///
/// bash splits `--app=shop` into three words, and clap would take the equals sign for the value, so that word is dropped.
///
/// bash quotes the candidates that need it, such as the name of a file with a space. If it always treated them as files, it
/// would add a slash to a process that has the name of a folder.
const BASH_WRAPPER: &str = r#"_holdfast() {
    local index words=("${COMP_WORDS[0]}")
    for ((index = 1; index < COMP_CWORD; index++)); do
        [[ ${COMP_WORDS[index]} == = && ${COMP_WORDS[index - 1]} == --?* ]] || words+=("${COMP_WORDS[index]}")
    done
    local rest=("${COMP_WORDS[@]:COMP_CWORD}")
    local COMP_WORDS=("${words[@]}" "${rest[@]}") COMP_CWORD=${#words[@]}
    _clap_complete_holdfast "$@"
    local IFS=
    if [[ "${COMPREPLY[*]-}" == *[![:alnum:]_./:=,@+-]* ]]; then compopt -o filenames; fi
}
complete -o nospace -o bashdefault -F _holdfast holdfast
"#;

/// The names that an argument takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Names {
    Apps,
    Envs,
    Processes,
    /// A process and an equals sign, as in `scale web=3`.
    ProcessesWithCount,
}

/// Prints the script that sets up completion in a shell.
pub fn print_script(shell: Shell) -> Result<(), Failure> {
    output::raw(&script(shell)?);
    Ok(())
}

/// If a script has started this program, prints the candidates for the word that is being typed, and exits.
pub fn answer_shell(cli: fn() -> Command) {
    CompleteEnv::with_factory(|| with_names(cli())).var(VARIABLE).complete();
}

fn script(shell: Shell) -> Result<Vec<u8>, Failure> {
    let shells = Shells::builtins();
    let Some(completer) = shells.completer(&shell.to_string()) else {
        return Err(Failure::local(format!("there is no completion for {shell}")));
    };
    let mut text = Vec::new();
    let program = "holdfast";
    completer
        .write_registration(VARIABLE, program, program, program, &mut text)
        .expect("memory takes all bytes");
    match shell {
        Shell::Bash => text.extend(BASH_WRAPPER.as_bytes()),
        Shell::Zsh => {
            let mut script = String::from_utf8_lossy(&text).into_owned();
            for (addition, before) in ZSH_ADDITIONS {
                script = script.replacen(before, &format!("{addition}{before}"), 1);
            }
            text = (script + ZSH_FIRST_TAB).into_bytes();
        }
        _ => {}
    }
    Ok(text)
}

/// Lets the arguments of a command, and of all below it, complete their names.
fn with_names(command: Command) -> Command {
    let parent = command.get_name().to_owned();
    command.mut_subcommands(|below| {
        let own = below.get_name().to_owned();
        with_names(below.mut_args(|arg| match Names::of(&parent, &own, arg.get_id().as_str()) {
            Some(names) => arg.add(ArgValueCandidates::new(move || names.candidates())),
            None => arg,
        }))
    })
}

impl Names {
    /// The names that the argument `id` of a command takes, if any.
    fn of(parent: &str, command: &str, id: &str) -> Option<Self> {
        match (parent, command, id) {
            (_, _, "app") | ("apps", _, "name") => Some(Self::Apps),
            (_, _, "env") | ("envs", _, "name") => Some(Self::Envs),
            (_, _, "process" | "processes") | (_, "logs", "selector") | ("holdfast", "explain", "what") => {
                Some(Self::Processes)
            }
            (_, "scale", "to") => Some(Self::ProcessesWithCount),
            _ => None,
        }
    }

    /// The flags that say where the names are. The flag that is being completed is not among them: its value is unfinished.
    fn scope(self) -> &'static [&'static str] {
        match self {
            Self::Apps => &["--server", "--context", "--org"],
            Self::Envs => &["--server", "--context", "--org", "--app"],
            Self::Processes | Self::ProcessesWithCount => {
                &["--server", "--context", "--org", "--app", "--env"]
            }
        }
    }

    fn candidates(self) -> Vec<CompletionCandidate> {
        let end = if self == Self::ProcessesWithCount { "=" } else { "" };
        let names = self.fetch().unwrap_or_default();
        names.iter().map(|name| CompletionCandidate::new(format!("{name}{end}"))).collect()
    }

    /// Asks the server that the unfinished command would ask. A [`Name`] has no character that a shell interprets.
    fn fetch(self) -> Option<Vec<Name>> {
        // The script passes the words of the command after the program and `--`.
        let words: Vec<String> =
            std::env::args_os().skip(2).map(|word| word.to_string_lossy().into_owned()).collect();
        let parser = Global::augment_args(Command::new("holdfast").no_binary_name(true));
        let matches = parser.try_get_matches_from(typed_flags(&words, self.scope())).ok()?;
        let mut global = Global::from_arg_matches(&matches).ok()?;
        global.record_typed_flags(&matches);

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        let names = holdfast_os::block_on(&runtime, async {
            tokio::time::timeout(TIMEOUT, self.read(&global)).await
        });
        // A lookup in DNS cannot be cancelled.
        runtime.shutdown_background();
        names.ok()?.ok()
    }

    async fn read(self, global: &Global) -> Result<Vec<Name>, Failure> {
        let context = Context::new(global)?;
        match self {
            Self::Apps => {
                let apps = context.rows(routes::APPS, &[&context.org]).await?;
                Ok(apps.into_iter().map(|app| app.name).collect())
            }
            Self::Envs => {
                let app = context.app()?;
                let envs = context.rows(routes::ENVS, &[&context.org, &app]).await?;
                Ok(envs.into_iter().map(|env| env.name).collect())
            }
            Self::Processes | Self::ProcessesWithCount => {
                let env = context.environment()?;
                let status = context.read(routes::ENV, &env.names()).await?;
                Ok(status.processes.into_iter().map(|status| status.process).collect())
            }
        }
    }
}

/// Those of `flags` that an unfinished command has, each as `--flag=value`.
fn typed_flags(line: &[String], flags: &[&str]) -> Vec<String> {
    // bash passes a colon and an equals sign as words of their own.
    let joined = line.chunk_by(|word, next| is_separator(word) || is_separator(next)).map(<[String]>::concat);
    let words: Vec<String> = joined.take_while(|word| word != "--").collect();

    let mut typed = Vec::new();
    for flag in flags {
        if let Some(value) = value_of(flag, &words) {
            typed.push(format!("{flag}={value}"));
        }
    }
    typed
}

fn is_separator(word: &str) -> bool {
    word == ":" || word == "="
}

/// The value in `--flag=value`, or else in `--flag value`.
fn value_of<'a>(flag: &str, words: &'a [String]) -> Option<&'a str> {
    if let Some(value) = words.iter().find_map(|word| word.strip_prefix(flag)?.strip_prefix('=')) {
        return Some(value);
    }
    let flag_index = words.iter().position(|word| word == flag)?;
    words.get(flag_index + 1).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_come_from_the_scope_that_was_typed() {
        let line = "holdfast --server http : //one : 7070 logs --app = shop --env staging w -- --org other";
        let scope = ["--server=http://one:7070", "--app=shop", "--env=staging"];
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(typed_flags(&words(line), Names::Processes.scope()), scope);
        assert_eq!(
            typed_flags(&words("holdfast ps --app=shop --env pr-"), Names::Envs.scope()),
            ["--app=shop"]
        );
        let quoted = ["holdfast", "apply", "-f", "about --app=shop.toml"].map(str::to_owned);
        assert!(typed_flags(&quoted, Names::Envs.scope()).is_empty());
    }

    #[test]
    fn arguments_that_take_names_complete_them() {
        let cli = with_names(crate::cli::with_help());
        for (path, id) in [
            ("status", "app"),
            ("volumes list", "env"),
            ("apps delete", "name"),
            ("envs delete", "name"),
            ("logs", "selector"),
            ("exec", "process"),
            ("stop", "processes"),
            ("scale", "to"),
            ("explain", "what"),
        ] {
            let command =
                path.split(' ').fold(&cli, |parent, word| parent.find_subcommand(word).expect(path));
            let arg = command.get_arguments().find(|arg| arg.get_id() == id).expect(path);
            assert!(arg.get::<ArgValueCandidates>().is_some(), "{path}: {id}");
        }
    }

    #[test]
    fn zsh_script_defines_the_function_that_it_calls() {
        let text = String::from_utf8(script(Shell::Zsh).expect("a script")).expect("text");
        assert!(text.contains("function _clap_dynamic_completer_holdfast()"), "{text}");
        assert!(ZSH_ADDITIONS.iter().all(|(addition, _)| text.contains(addition)), "{text}");
    }
}
