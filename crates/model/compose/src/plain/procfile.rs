//! The lines of a Procfile, and the processes and tasks that they become.

use super::{
    app::{App, Build, Command, RELEASE, Recipe, Role, WEB},
    document::listed,
};
use crate::{
    Translator, name_of,
    own_dockerfile::{Stage, is_same_command},
    passwords::has_word,
    project::file_name,
    yaml::At,
};
use holdfast_types::Name;

/// Lines of a Procfile that are read; more than a valid manifest has.
const PROCESSES_MAX: usize = 256;
/// The programs that the other lines of a Procfile expect on `localhost`.
const DATA_SERVERS: &str =
    "redis-server valkey-server memcached postgres pg_ctl mysqld mysqld_safe mariadbd mongod rabbitmq-server";

/// One process of a Procfile.
pub(super) struct Line {
    pub name: Name,
    pub command: Command,
}

impl Line {
    pub fn is_web(&self) -> bool {
        self.name.as_str() == WEB
    }

    pub fn is_release(&self) -> bool {
        self.name.as_str() == RELEASE
    }

    /// Whether it starts a server such as Redis, which shows that all lines are meant for one container.
    pub fn runs_data_server(&self) -> bool {
        let mut words = self.command.script.split_whitespace();
        let program = words.find(|word| !word.contains('=') && *word != "exec");
        program.is_some_and(|program| has_word(DATA_SERVERS, file_name(program)))
    }
}

/// Reads the lines of the Procfile at `path`. An error is recorded for each invalid one.
pub(super) fn read(translator: &mut Translator<'_>, path: &str) -> Vec<Line> {
    let text = translator.required_text(path).unwrap_or_default();
    let mut lines = Vec::new();
    for parsed in parse(&text, path) {
        match parsed {
            Ok(line) => lines.push(line),
            Err(at) => translator.refuse(&at, "expected NAME: COMMAND"),
        }
    }
    lines
}

/// The valid lines of a Procfile that may not be used.
pub(super) fn peek(translator: &mut Translator<'_>, path: &str) -> Vec<Line> {
    parse(&translator.optional_text(path), path).into_iter().flatten().collect()
}

/// Each line that is no comment, or else its position.
fn parse(text: &str, path: &str) -> Vec<Result<Line, At>> {
    let mut lines = Vec::new();
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with('#') || lines.len() >= PROCESSES_MAX {
            continue;
        }

        let at = At::new(path, "").on(number);
        lines.push(match line.split_once(':') {
            Some((name, script)) if !name.trim().contains(' ') => {
                Ok(Line { name: name_of(name), command: Command::new(script, &at) })
            }
            _ => Err(at),
        });
    }
    lines
}

/// Adds the lines to an app. A line replaces the command of a process with the same name.
pub(super) fn add(translator: &mut Translator<'_>, app: &mut App, lines: &[Line]) {
    if let Some(line) = lines.iter().find(|line| line.runs_data_server()) {
        let text = format!(
            "{} runs a data server that the other lines expect on localhost, but each line gets a container of its own; \
             remove the line and give the app the server's URL in a variable, or use a Dockerfile that starts them all",
            line.name
        );
        translator.refuse(&line.command.at, text);
        return;
    }

    if let Some(first) = lines.iter().find(|line| !line.is_release())
        && !has_website(translator, app, lines)
    {
        app.workloads[0].name = first.name.clone();
        app.workloads[0].role = Role::Worker;
    }

    let main = app.workloads[0].name.clone();
    for line in lines {
        if let Some(workload) = app.workload_mut(line.name.as_str()) {
            workload.command = Some(line.command.clone());
        } else {
            let role = if line.is_release() { Role::Release } else { Role::Worker };
            app.add_like(&main, line.name.clone(), role, line.command.clone());
        }
    }
}

/// Whether the main process stays although the Procfile may have no line for it.
fn has_website(translator: &mut Translator<'_>, app: &App, lines: &[Line]) -> bool {
    let main = &app.workloads[0];
    let has_command = main.command.is_some() || translator.input.settings.start_command.is_some();
    if has_command || app.workloads.len() > 1 || main.port.is_some() || lines.iter().any(Line::is_web) {
        return true;
    }

    let release = translator.input.deployed.release.as_ref();
    if release.is_some_and(|release| release.commands.contains_key(&main.name)) {
        // A generated Dockerfile would start the first worker in the place of the website.
        if app.build_of(main).is_some_and(Build::is_generated) {
            let text =
                "the app has a website, and this file has no line for it; add one, as in `web: COMMAND`";
            translator.refuse(&lines[0].command.at, text);
        }
        return true;
    }

    // The command of the user's Dockerfile is the website, unless it is just one of the Procfile's workers.
    let Some(Recipe::Dockerfile { path, target }) = app.build_of(main).map(|build| &build.recipe) else {
        return false;
    };
    let Some(own) = Stage::read(&translator.optional_text(path), target.as_deref()).command() else {
        return false;
    };
    lines.iter().all(|line| !is_same_command(&own, &line.command.script))
}

/// Names the lines of a Procfile that is left aside, except `web` and those that the app runs anyway.
pub(super) fn note_unused_lines(translator: &mut Translator<'_>, app: &App, path: &str) {
    let mut names = Vec::new();
    for line in peek(translator, path) {
        if !line.is_web() && !runs(app, &line) {
            names.push(line.name.to_string());
        }
    }
    if !names.is_empty() {
        let text = format!(
            "these lines get no process or task: {}; if the app needs one of them and does not start it itself, run \
             `holdfast init` and add it with like = \"web\"",
            listed(&names)
        );
        translator.note(&At::new(path, ""), text);
    }
}

/// Whether a workload of the app has the command of a line.
pub(super) fn runs(app: &App, line: &Line) -> bool {
    let mut commands = app.workloads.iter().filter_map(|workload| workload.command.as_ref());
    commands.any(|command| is_same_command(&command.script, &line.command.script))
}
