//! Sorts the steps of a build command that was written for another platform.
//!
//! There, one script installs, builds and migrates. Here, the dependencies are installed before the source is copied,
//! and a build cannot reach the database.

use crate::{
    error::GenerateError,
    settings::{Answer, Choice, Question, SettingKey},
    source::{SCRIPT_BYTES_MAX, Source, lines},
    syntax::is_word,
};

/// The starts of the steps that the template has done before the build.
const INSTALL_STEPS: [&str; 16] = [
    "pip install -r requirements",
    "pip install -r ./requirements",
    "pip install pip",
    "pip install poetry",
    "pip install pipenv",
    "pip install pdm",
    "pip install uv",
    "uv pip install -r requirements",
    "uv sync",
    "uv cache prune",
    "poetry install",
    "pipenv install",
    "pipenv sync",
    "pdm install",
    "pdm sync",
    "set -",
];
/// The words that change nothing about what a step installs.
const IGNORED_WORDS: [&str; 6] = ["python", "python3", "-m", "--upgrade", "-U", "--no-cache-dir"];
/// The texts by which a step migrates a database.
const MIGRATIONS: [&str; 3] = ["manage.py migrate", "db upgrade", "alembic upgrade"];
/// The first words of lines that make a script more than a list of commands.
const SHELL_KEYWORDS: [&str; 8] = ["if", "for", "while", "until", "case", "function", "source", "[["];
const NODE_PROGRAMS: [&str; 5] = ["node", "npm", "npx", "pnpm", "yarn"];
/// The starts of the steps that install the dependencies of `package.json`, if no package follows.
const NODE_INSTALL_STEPS: [&str; 6] =
    ["npm install", "npm ci", "npm i", "pnpm install", "yarn install", "yarn"];

/// The steps of a build command, by the time at which they can run.
#[derive(Default)]
pub(super) struct Steps {
    /// What runs in the build.
    pub build: Vec<String>,
    /// The migrations and what follows them, which need the database.
    pub release: Vec<String>,
    pub collects_static_files: bool,
    pub uses_node: bool,
}

impl Steps {
    pub fn sort(source: &Source<'_>, command: &str) -> Result<Self, GenerateError> {
        let mut steps = Self::default();
        for step in split_steps(command).unwrap_or_else(|| vec![command.to_owned()]) {
            let Some(path) = script_path(&step).filter(|path| source.has(path)) else {
                steps.add(step);
                continue;
            };

            let script = source.text(path)?;
            if script.len() <= SCRIPT_BYTES_MAX
                && let Some(inner_steps) = split_steps(&script)
            {
                for inner_step in inner_steps {
                    steps.add(inner_step);
                }
            } else if lines(&script).any(is_migration) {
                return Err(migration_question(path));
            } else {
                // The file may have lost its permission to be run.
                steps.uses_node |= lines(&script).any(runs_node);
                steps.build.push(format!("bash {path}"));
            }
        }
        Ok(steps)
    }

    fn add(&mut self, step: String) {
        self.uses_node |= runs_node(&step);
        if is_install(&step) {
            return;
        }

        let is_one_command = !step.contains(['\n', ';', '&']);
        if is_one_command && step.contains("manage.py collectstatic") {
            self.collects_static_files = true;
        } else if is_migration(&step) || (!self.release.is_empty() && !runs_node(&step)) {
            self.release.push(step);
        } else {
            self.build.push(step);
        }
    }
}

/// The commands of a script, unless it has conditions, loops or anything else that spans several commands.
fn split_steps(script: &str) -> Option<Vec<String>> {
    let mut steps = Vec::new();
    for line in lines(script) {
        let line = line.split(" #").next().unwrap_or(line);
        for step in line.split("&&").flat_map(|part| part.split(';')).map(str::trim) {
            let first_word = step.split(' ').next().unwrap_or_default();
            let has_open_quote = step.matches('"').count() % 2 == 1 || step.matches('\'').count() % 2 == 1;
            let is_compound = step.contains(['(', '{', '\\']) || step.contains("<<") || step.contains("$0");
            if SHELL_KEYWORDS.contains(&first_word) || has_open_quote || is_compound {
                return None;
            }
            if !step.is_empty() {
                steps.push(step.to_owned());
            }
        }
    }
    Some(steps)
}

/// The shell script of the project that a step runs without arguments, as in `./build.sh` or `bash build.sh`.
pub(super) fn script_path(step: &str) -> Option<&str> {
    let path = step.trim_start_matches("bash ").trim_start_matches("sh ").trim_start_matches("./");
    let is_inside = !path.starts_with('/') && !path.contains("..");
    if is_word(path) && is_inside && path.strip_suffix(".sh").is_some() { Some(path) } else { None }
}

fn is_install(step: &str) -> bool {
    let words: Vec<&str> = step.split_whitespace().filter(|word| !IGNORED_WORDS.contains(word)).collect();
    let text = words.join(" ").replacen("pip3 ", "pip ", 1);

    // Extras and groups are more than the template installs.
    let has_more = ["--extra", "--all-", "--group", "--with ", "-dev.txt"].iter().any(|it| text.contains(it));
    let without_options = text.split(" --").next().unwrap_or_default();
    NODE_INSTALL_STEPS.contains(&without_options)
        || (!has_more && INSTALL_STEPS.iter().any(|start| text.starts_with(start)))
}

pub(super) fn is_migration(step: &str) -> bool {
    MIGRATIONS.iter().any(|text| step.contains(text))
}

fn runs_node(step: &str) -> bool {
    step.split_whitespace().any(|word| NODE_PROGRAMS.contains(&word))
}

fn migration_question(path: &str) -> GenerateError {
    let key = SettingKey::BuildCommand;
    GenerateError::Undecided(Question {
        reason: format!("{path} migrates the database, which a build cannot reach"),
        choices: vec![
            Choice {
                effect: "only install the dependencies".into(),
                answer: Answer::Setting { key, value: String::new() },
            },
            Choice {
                effect: "run its other steps".into(),
                answer: Answer::OwnSetting { key, example: "python manage.py compilemessages".into() },
            },
        ],
    })
}
