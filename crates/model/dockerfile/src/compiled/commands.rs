//! Chooses the program that runs, and fits the commands of other platforms to the image.

use crate::{
    error::GenerateError,
    settings::{Answer, Choice, Question, SettingKey},
    source::Source,
};

/// The names of servers, with the likeliest first.
const USUAL_PROGRAMS: [&str; 5] = ["server", "web", "api", "app", "backend"];
/// What the name of a server adds to the name of its project.
const SERVER_SUFFIXES: [&str; 5] = ["d", "-server", "_server", "-web", "-api"];
/// The programs that a question offers.
const CHOICES_MAX: usize = 8;

/// The commands that only install the listed dependencies, which the templates do before they copy the source.
const INSTALL_COMMANDS: [&str; 12] = [
    "go mod download",
    "go get",
    "cargo fetch",
    "npm ci",
    "npm i",
    "npm install",
    "pnpm i",
    "pnpm install",
    "yarn",
    "yarn install",
    "bun install",
    "git submodule update",
];

/// The start command of the settings, or else that of the Procfile.
pub(crate) fn declared_start<'a>(source: &'a Source<'_>) -> Option<&'a str> {
    source.settings.start_command.as_deref().or(source.procfile_command.as_deref())
}

/// The build command of the settings without its leading installations. There is none if nothing else is left.
pub(crate) fn declared_build<'a>(source: &'a Source<'_>) -> Option<&'a str> {
    let mut rest = source.settings.build_command.as_deref()?.trim().trim_end_matches(';');
    while !rest.is_empty() {
        let (step, later) = rest.split_at(rest.find(['&', ';', '\n']).unwrap_or(rest.len()));
        let words: Vec<&str> = step.split_whitespace().filter(|word| !word.starts_with("--")).collect();
        if !INSTALL_COMMANDS.contains(&words.join(" ").as_str()) {
            return Some(rest);
        }
        rest = later.trim_start_matches(['&', ';', '\n', ' ']);
    }
    None
}

/// The program that runs if no command names one: that of the deployed image, the project's own choice, one with a
/// usual name, or the only one.
pub(crate) fn default_program<'p>(
    source: &Source<'_>,
    programs: &[&'p str],
    own_choice: Option<&str>,
) -> Option<&'p str> {
    let deployed = source.settings.deployed.as_ref().and_then(|image| image.command.first());
    let mut preferred: Vec<&str> = deployed.map(String::as_str).into_iter().collect();

    // Beside `shopd` or `shop-server`, the program `shop` is often its client.
    let has_rival = own_choice.is_some_and(|name| {
        programs
            .iter()
            .any(|program| program.strip_prefix(name).is_some_and(|rest| SERVER_SUFFIXES.contains(&rest)))
    });
    if !has_rival {
        preferred.extend(own_choice);
        preferred.extend(USUAL_PROGRAMS);
    }

    for name in preferred {
        if let Some(program) = programs.iter().find(|program| **program == name) {
            return Some(program);
        }
    }
    if let [only] = programs { Some(only) } else { None }
}

/// Asks which of several programs is the server.
pub(crate) fn several_programs(programs: &[&str]) -> GenerateError {
    let mut choices = Vec::new();
    for program in programs.iter().take(CHOICES_MAX) {
        let answer = Answer::Setting { key: SettingKey::StartCommand, value: (*program).to_owned() };
        choices.push(Choice { effect: format!("run {program}"), answer });
    }
    let reason = "the project has several programs, and nothing says which one is the server".into();
    GenerateError::Undecided(Question { reason, choices })
}

/// Replaces each path at which another platform has a program, such as `./shop`, by the program's name in the image.
///
/// A path to a file that neither the project nor the build has, such as `bin/app`, stands for `default_program`.
pub(crate) fn with_program_names(
    source: &Source<'_>,
    command: &str,
    programs: &[&str],
    default_program: Option<&str>,
) -> String {
    let mut steps = Vec::new();
    for step in command.split(" && ") {
        let path = step.split(' ').find(|word| !word.contains('=') && *word != "exec").unwrap_or_default();
        let relative = path.trim_start_matches("/app/").trim_start_matches("./");
        let name = relative.rsplit('/').next().unwrap_or_default();

        let is_path = path.contains('/') && !relative.starts_with('/');
        let is_in_image = relative.strip_prefix("bin/").is_some_and(|name| programs.contains(&name));
        let replacement = if !is_path || is_in_image {
            None
        } else if programs.contains(&name) {
            Some(name)
        } else if source.has(relative) {
            None
        } else {
            default_program
        };
        steps.push(step.replacen(path, replacement.unwrap_or(path), 1));
    }
    steps.join(" && ")
}

/// The word that follows one of these options in a command, as in `-o app` or `--bin=app`.
pub(crate) fn option_value<'a>(command: &'a str, options: &[&str]) -> Option<&'a str> {
    let mut words = command.split([' ', '\t', '=']).filter(|word| !word.is_empty());
    words.find(|word| options.contains(word))?;
    Some(words.next()?.trim_matches(['"', '\'', ',', ';']))
}
