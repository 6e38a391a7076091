//! What the user's own Dockerfile starts.

use crate::{
    dockerfile_reader::{Instruction, read_dockerfile},
    passwords::has_word,
    project::file_name,
};
use holdfast_dockerfile::resolve;
use std::collections::BTreeMap;

/// The stages of a Dockerfile that are told apart.
const STAGES_MAX: usize = 64;
/// The words that follow each other in the command of a development server or a watcher.
const DEVELOPMENT_COMMANDS: &[&str] = &[
    "runserver",
    "runserver_plus",
    "flask run",
    "fastapi dev",
    "--reload",
    "artisan serve",
    "php -S",
    "nodemon",
    "ts-node-dev",
    "tsx watch",
    "--watch",
    "next dev",
    "nuxt dev",
    "nuxi dev",
    "astro dev",
    "remix dev",
    "react-router dev",
    "vite dev",
    "vite serve",
    "vite --host",
    "ng serve",
    "react-scripts start",
    "vue-cli-service serve",
    "webpack serve",
    "webpack-dev-server",
    "gatsby develop",
    "strapi develop",
    "hugo server",
    "hugo serve",
    "jekyll serve",
    "cargo watch",
    "dotnet watch",
];
/// The programs that are a development server when they have no arguments.
const DEVELOPMENT_PROGRAMS: &str = "vite next air";
/// The programs that run a script of `package.json`.
const PACKAGE_MANAGERS: &str = "npm pnpm yarn bun";

/// What the stage that is built has declared, itself or in the stages that it is based on.
#[derive(Clone, Default)]
pub(crate) struct Stage {
    entrypoint: Option<String>,
    cmd: Option<String>,
    pub working_dir: Option<String>,
    /// The variables of `ENV`, with their values as they are written.
    pub env: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// The defaults of `ARG`.
    args: BTreeMap<String, String>,
    /// The paths of `VOLUME`. A variable without a known value stays as it is written.
    pub volumes: Vec<String>,
    /// The ports of `EXPOSE`, as in `53/udp`.
    pub ports: Vec<String>,
    /// The paths that its `COPY` and `ADD` take from the context, as they are written.
    pub copied_paths: Vec<String>,
}

impl Stage {
    /// Reads the stage named `target`, or else the last one.
    pub fn read(dockerfile: &str, target: Option<&str>) -> Self {
        let mut earlier_stages = BTreeMap::new();
        let mut name = String::new();
        let mut stage = Self::default();
        let mut has_own_cmd = false;

        for instruction in read_dockerfile(dockerfile) {
            let arguments = &instruction.arguments;
            match instruction.keyword.as_str() {
                "FROM" if target.is_some_and(|target| target.eq_ignore_ascii_case(&name)) => break,
                "FROM" if earlier_stages.len() < STAGES_MAX => {
                    earlier_stages.insert(name, stage);
                    let base = arguments.first().map(|image| image.to_lowercase()).unwrap_or_default();
                    stage = earlier_stages.get(&base).cloned().unwrap_or_default();
                    name = arguments.get(2).map(|name| name.to_lowercase()).unwrap_or_default();
                    has_own_cmd = false;
                }
                "CMD" => {
                    stage.cmd = script_of(&instruction);
                    has_own_cmd = true;
                }
                "ENTRYPOINT" => {
                    stage.entrypoint = script_of(&instruction);
                    // An entry point discards the command of the base image.
                    if !has_own_cmd {
                        stage.cmd = None;
                    }
                }
                "WORKDIR" => stage.enter(arguments.first().map_or("", |path| path.trim_matches('"'))),
                "ENV" => stage.env.extend(assignments(arguments)),
                "ARG" => stage.args.extend(assignments(arguments)),
                "EXPOSE" => stage.ports.extend(arguments.iter().cloned()),
                "VOLUME" => {
                    for path in listed_paths(arguments) {
                        stage.volumes.push(stage.expand(&path));
                    }
                }
                "COPY" | "ADD" if !instruction.flags.iter().any(|flag| flag.starts_with("--from")) => {
                    let mut paths = listed_paths(arguments);
                    paths.pop();
                    stage.copied_paths.extend(paths);
                }
                "LABEL" => stage.labels.extend(assignments(arguments)),
                _ => {}
            }
        }
        stage
    }

    /// Follows a `WORKDIR`. A directory that depends on a variable without a known value is unknown.
    fn enter(&mut self, path: &str) {
        let directory = resolve(self.working_dir.as_deref().unwrap_or_default(), &self.expand(path));
        let is_known = directory.starts_with('/') && !directory.contains('$');
        self.working_dir = if is_known { Some(directory) } else { None };
    }

    /// Replaces the variable at the start of a path, as in `${HOME}/data`, if its value is known.
    pub fn expand(&self, path: &str) -> String {
        let (first, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
        let Some(name) = first.strip_prefix('$').map(|name| name.trim_matches(['{', '}'])) else {
            return path.to_owned();
        };

        match self.env.get(name).or(self.args.get(name)) {
            Some(value) => format!("{value}{rest}"),
            None => path.to_owned(),
        }
    }

    /// The whole command line, if the Dockerfile has an `ENTRYPOINT` or a `CMD`.
    pub fn command(&self) -> Option<String> {
        match (&self.entrypoint, &self.cmd) {
            (Some(entrypoint), Some(cmd)) => Some(format!("{entrypoint} {cmd}")),
            (Some(only), None) | (None, Some(only)) => Some(only.clone()),
            (None, None) => None,
        }
    }

    /// Whether the image runs this script. An entry point that only prepares for the same `CMD` makes no difference.
    pub fn runs(&self, script: &str) -> bool {
        [self.command(), self.cmd.clone()].iter().flatten().any(|own| is_same_command(own, script))
    }
}

/// The command line of a `CMD` or an `ENTRYPOINT` in either form, without a leading `sh -c`.
fn script_of(instruction: &Instruction) -> Option<String> {
    let text = [instruction.flags.as_slice(), &instruction.arguments].concat().join(" ");
    let script = match serde_json::from_str::<Vec<String>>(&text).as_deref() {
        Ok([shell, flag, script]) if has_word("sh bash", file_name(shell)) && flag == "-c" => script.clone(),
        Ok(words) => words.join(" "),
        Err(_) => text,
    };
    if script.is_empty() { None } else { Some(script) }
}

/// The paths of an instruction, which may be a list in JSON.
fn listed_paths(arguments: &[String]) -> Vec<String> {
    serde_json::from_str(&arguments.join(" ")).unwrap_or_else(|_| arguments.to_vec())
}

/// The names and values of an `ENV` or a `LABEL`, also in the old form `ENV name value`.
fn assignments(words: &[String]) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    match words {
        [name, value, ..] if !name.contains('=') => {
            values.insert(name.clone(), value.trim_matches('"').to_owned());
        }
        _ => {
            for (name, value) in words.iter().filter_map(|word| word.split_once('=')) {
                values.insert(name.trim_matches('"').to_owned(), value.trim_matches('"').to_owned());
            }
        }
    }
    values
}

/// Whether two command lines differ only in quotes, spaces, `exec`, `./` and the braces of variables.
pub(crate) fn is_same_command(left: &str, right: &str) -> bool {
    plain_words(left) == plain_words(right)
}

fn plain_words(script: &str) -> Vec<String> {
    let unquoted = script.replace(['"', '\'', '{', '}'], "");
    let words = unquoted.split_whitespace().filter(|word| *word != "exec");
    words.map(|word| word.trim_start_matches("./").to_owned()).collect()
}

/// Whether a command line starts a development server or a watcher. `scripts` are those of `package.json`.
pub(crate) fn is_development_command(script: &str, scripts: &BTreeMap<String, String>) -> bool {
    if names_development_server(script) {
        return true;
    }

    let words = plain_words(script);
    let Some(manager) = words.iter().position(|word| has_word(PACKAGE_MANAGERS, word)) else { return false };
    for name in &words[manager + 1..] {
        let is_development = match scripts.get(name) {
            Some(script) => names_development_server(script),
            None => has_word("dev start:dev develop", name),
        };
        if is_development {
            return true;
        }
    }
    false
}

fn names_development_server(script: &str) -> bool {
    let words: Vec<String> = plain_words(script).iter().map(|word| file_name(word).to_owned()).collect();
    let line = format!(" {} ", words.join(" "));
    has_word(DEVELOPMENT_PROGRAMS, line.trim())
        || DEVELOPMENT_COMMANDS.iter().any(|command| line.contains(&format!(" {command} ")))
}
