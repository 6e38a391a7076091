//! Reads the scripts of a `package.json` as far as needed to tell what they run. It is no parser for the shell.

/// Programs that only run the command that follows their own options.
const WRAPPERS: [&str; 9] =
    ["exec", "env", "cross-env", "cross-env-shell", "npx", "pnpx", "bunx", "env-cmd", "dotenv"];
/// Programs that run the command that follows `--`.
const WRAPPERS_WITH_DASHES: [&str; 4] = ["dotenv", "dotenvx", "doppler", "infisical"];
/// The options of wrappers that are followed by a value.
const WRAPPER_OPTIONS: [&str; 5] = ["-e", "-f", "-p", "--file", "--package"];

/// A package manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Manager {
    Pnpm,
    Yarn,
    Npm,
    Bun,
}

impl Manager {
    /// All package managers, in the order in which their lock files count.
    pub const ALL: [Self; 4] = [Self::Pnpm, Self::Yarn, Self::Npm, Self::Bun];

    /// The package manager whose program has this name.
    pub fn named(program: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|manager| manager.program() == program)
    }

    /// The name of its program.
    pub fn program(self) -> &'static str {
        match self {
            Self::Pnpm => "pnpm",
            Self::Yarn => "yarn",
            Self::Npm => "npm",
            Self::Bun => "bun",
        }
    }

    /// The names of its lock files, separated by spaces.
    pub fn lock_files(self) -> &'static str {
        match self {
            Self::Pnpm => "pnpm-lock.yaml",
            Self::Yarn => "yarn.lock",
            Self::Npm => "package-lock.json npm-shrinkwrap.json",
            Self::Bun => "bun.lock bun.lockb",
        }
    }
}

/// A command that asks a package manager, or a tool such as Turborepo, to install or to run a script.
pub(super) struct Call {
    pub target: Target,
    pub action: Action,
}

/// The packages that a [`Call`] is for.
pub(super) enum Target {
    /// The package in this directory, which is relative to that of the command.
    Directory(String),
    /// The member of the workspace that has this name or path.
    Member(String),
    /// All members of the workspace.
    Members,
}

/// What a [`Call`] does.
pub(super) enum Action {
    /// It installs the listed dependencies, with these options.
    Install(Vec<String>),
    /// It runs a script. pnpm and Yarn run the program of that name if there is no such script.
    Run { name: String, arguments: Vec<String> },
}

impl Call {
    /// Returns `None` for any other command. `words` begin with the program.
    pub fn parse(words: &[String]) -> Option<Self> {
        let (program, rest) = words.split_first()?;
        let manager = Manager::named(program);
        let is_task_runner = program == "turbo" || program == "lerna";
        if manager.is_none() && !is_task_runner {
            return None;
        }

        let mut target = if is_task_runner { Target::Members } else { Target::Directory(".".into()) };
        let mut name: Option<&String> = None;
        let mut options = Vec::new();
        let mut arguments = Vec::new();

        let mut rest = rest.iter();
        while let Some(word) = rest.next() {
            let (key, value) = match word.split_once('=') {
                Some((key, value)) => (key, Some(value.to_owned())),
                None => (word.as_str(), None),
            };

            // Only npm and the task runners read their own options after the name of a script.
            let is_for_script = name.is_some_and(|name| !is_install(name))
                && manager.is_some_and(|manager| manager != Manager::Npm);
            match key {
                "--" => arguments.extend(rest.by_ref().cloned()),
                _ if is_for_script => arguments.push(word.clone()),
                "--prefix" | "--dir" | "--cwd" | "-C" => {
                    target = Target::Directory(value.or_else(|| rest.next().cloned())?);
                }
                "-w" if manager == Some(Manager::Pnpm) => {}
                "--filter" | "-F" | "--workspace" | "-w" | "--scope" | "workspace" => {
                    target = Target::Member(value.or_else(|| rest.next().cloned())?);
                }
                "-r" | "--recursive" | "--workspaces" | "-ws" | "workspaces" => target = Target::Members,
                "run" | "run-script" | "exec" | "dlx" | "foreach" if name.is_none() => {}
                _ if word.starts_with('-') => options.push(word.clone()),
                _ if name.is_none() => name = Some(word),
                _ => arguments.push(word.clone()),
            }
        }

        let action = match name {
            None if manager == Some(Manager::Yarn) && !options.iter().any(|it| it.contains("-v")) => {
                Action::Install(options)
            }
            None => return None,
            Some(name) if is_install(name) && arguments.is_empty() => Action::Install(options),
            Some(name) => Action::Run { name: name.clone(), arguments },
        };
        Some(Self { target, action })
    }
}

fn is_install(subcommand: &str) -> bool {
    ["install", "i", "ci", "clean-install"].contains(&subcommand)
}

/// The commands that a script runs one after another. A pipeline or a group in parentheses is one step.
pub(super) fn steps(script: &str) -> Vec<&str> {
    // In a loop, a condition or a comment, a semicolon or a line break does not end a step.
    let has_syntax = script.contains(['#', '\\'])
        || script.contains("<<")
        || script.split_whitespace().any(|word| ["then", "do", "case", "{"].contains(&word));
    if has_syntax { split(script, &["&&"]) } else { split(script, &["&&", ";", "\n"]) }
}

/// All commands of a script, however they are connected. A group in parentheses is one command.
pub(super) fn commands(script: &str) -> Vec<&str> {
    split(script, &["&", "|", ";", "\n"])
}

/// The script inside a group in parentheses.
pub(super) fn inside_group(command: &str) -> Option<&str> {
    command.strip_prefix('(')?.strip_suffix(')')
}

/// The words of a command, without their quotes.
pub(super) fn words(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    for word in split(command, &[" ", "\t"]) {
        let is_quoted =
            word.len() > 1 && ['"', '\''].iter().any(|it| word.starts_with(*it) && word.ends_with(*it));
        words.push(if is_quoted {
            word[1..word.len() - 1].to_owned()
        } else {
            word.replace(['"', '\''], "")
        });
    }
    words
}

/// The words from the program on, without the assignments and the wrappers before it. The program loses its directory.
pub(super) fn unwrapped(mut words: &[String]) -> Vec<String> {
    while let Some((first, rest)) = words.split_first() {
        let dashes = rest.iter().position(|word| word == "--");
        if let Some(index) = dashes
            && WRAPPERS_WITH_DASHES.contains(&first.as_str())
        {
            words = &rest[index + 1..];
        } else if WRAPPER_OPTIONS.contains(&first.as_str()) {
            words = rest.get(1..).unwrap_or_default();
        } else if first.contains('=') || first.starts_with('-') || WRAPPERS.contains(&first.as_str()) {
            words = rest;
        } else {
            break;
        }
    }

    let mut words = words.to_vec();
    if let Some(program) = words.first_mut() {
        let name = program.rsplit('/').next().unwrap_or_default();
        *program = name.split('@').next().unwrap_or_default().to_owned();
    }
    words
}

/// The text as one word of a script.
pub(super) fn quoted(text: &str) -> String {
    let is_plain = text.chars().all(|char| char.is_ascii_alphanumeric() || "._-/:=@$".contains(char));
    if is_plain && !text.is_empty() { text.to_owned() } else { literal(text) }
}

/// The text as one word in which the shell expands nothing.
pub(super) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// The trimmed parts that are not empty. A separator inside quotes or parentheses does not count.
fn split<'a>(text: &'a str, separators: &[&str]) -> Vec<&'a str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut open_quote = None;
    let mut depth = 0_usize;
    let mut is_escaped = false;

    for (index, char) in text.char_indices() {
        if is_escaped || index < start {
            is_escaped = false;
        } else if char == '\\' && open_quote != Some('\'') {
            is_escaped = true;
        } else if let Some(quote) = open_quote {
            if char == quote {
                open_quote = None;
            }
        } else if char == '"' || char == '\'' {
            open_quote = Some(char);
        } else if char == '(' {
            depth += 1;
        } else if char == ')' {
            depth = depth.saturating_sub(1);
        } else if depth == 0
            && let Some(separator) = separators.iter().find(|it| text[index..].starts_with(**it))
        {
            parts.push(text[start..index].trim());
            start = index + separator.len();
        }
    }

    parts.push(text[start..].trim());
    parts.retain(|part| !part.is_empty());
    parts
}
