//! Builds the pages and style sheets that a program needs, and that are not in its repository.

use super::{
    code::Code,
    commands::{declared_build, option_value},
};
use crate::{
    error::GenerateError,
    folder::resolve,
    node::assets::Assets,
    settings::{Answer, Choice, Question, SettingKey, Settings},
    source::{Source, lines},
    syntax::is_word,
};

/// The directories in which projects keep the `package.json` of their frontend.
const DIRECTORIES: [&str; 8] = [".", "frontend", "web", "ui", "client", "webapp", "www", "assets"];
/// The files that have the commands of a project.
const TASK_FILES: &str = "Makefile Taskfile.yml Taskfile.yaml justfile .air.toml package.json";
const NODE_PROGRAMS: [&str; 6] = ["npm", "npx", "pnpm", "yarn", "bun", "node"];
/// The missing paths that are looked at.
const MISSING_MAX: usize = 8;

/// The part of a Dockerfile that gives Node.js and the frontend's dependencies to the stage of the compiler.
pub(crate) struct Frontend {
    /// The path of its `package.json`.
    pub file: String,
    /// The stages that precede that of the compiler.
    pub stages: String,
    /// The instructions in the stage of the compiler, which begin and end in `/app`.
    pub install: String,
    /// The script that builds the frontend, unless the user's build command does.
    pub build_command: Option<String>,
}

impl Frontend {
    /// The frontend that the build needs, either for the user's build command or to write the `missing` paths.
    pub(super) fn for_program(
        source: &Source<'_>,
        missing: &[String],
        notes: &mut Vec<String>,
    ) -> Result<Option<Self>, GenerateError> {
        if let Some(command) = declared_build(source) {
            let calls_node = command.split([' ', '(', ';']).any(|word| NODE_PROGRAMS.contains(&word));
            if !calls_node && missing.is_empty() {
                return Ok(None);
            }
            return Ok(Self::find(source)?.map(|frontend| Self { build_command: None, ..frontend }));
        }

        let Some(path) = missing.first() else { return Ok(None) };
        if let Some(frontend) = Self::find(source)?
            && frontend.build_command.is_some()
        {
            return Ok(Some(frontend));
        }

        let reason =
            format!("the program needs {path}, which is not in the project, and no known step writes it");
        if source.settings.deployed.is_some() {
            notes.push(reason);
            return Ok(None);
        }
        let answer = Answer::OwnSetting { key: SettingKey::BuildCommand, example: "make assets".into() };
        Err(GenerateError::Undecided(Question {
            reason: format!("{reason}; generate it and commit it"),
            choices: vec![Choice { effect: "generate it in the build".into(), answer }],
        }))
    }

    fn find(source: &Source<'_>) -> Result<Option<Self>, GenerateError> {
        match DIRECTORIES.into_iter().find(|directory| source.has(&format!("{directory}/package.json"))) {
            Some(directory) => Ok(Some(Self::in_directory(source, directory)?)),
            None => Ok(None),
        }
    }

    /// The frontend whose `package.json` is in this directory of the project.
    pub fn in_directory(source: &Source<'_>, directory: &str) -> Result<Self, GenerateError> {
        // The version in the user's settings is not that of Node.js.
        let no_settings = Settings::default();
        let path = resolve(source.directory, directory);
        let subfolder = Source::open(source.folder, &path, &no_settings)?;
        let build_command = Assets::detect(&subfolder)?.map(|assets| assets.build_command);
        let assets = Assets::tools(&subfolder)?;

        let file = resolve(directory, "package.json");
        let stages = assets.runtime_stage() + "\n";
        let install = assets.install_instructions("root");
        if directory == "." {
            return Ok(Self { file, stages, install: assets.add_runtime() + &install, build_command });
        }

        // The installation names its files relative to the frontend, so they come from a stage that has only those.
        let install = install.replace("\nCOPY ", "\nCOPY --from=frontend ");
        Ok(Self {
            file,
            stages: format!("{stages}FROM scratch AS frontend\nCOPY {directory}/ /\n\n"),
            install: format!("{}WORKDIR /app/{directory}\n{install}WORKDIR /app\n", assets.add_runtime()),
            build_command: build_command.map(|command| format!("cd {directory} && {command} && cd ..")),
        })
    }
}

/// The outputs of Tailwind and of bundlers that the project names and lacks. A program starts well without them, and
/// shows pages without their styles.
pub(super) fn missing_paths(source: &Source<'_>, code: &Code) -> Vec<String> {
    let mut paths = Vec::new();
    for file in source.existing_paths(TASK_FILES) {
        let text = source.text(file).unwrap_or_default();
        for line in lines(&text) {
            if let Some((_, arguments)) = line.split_once("tailwindcss")
                && let Some(output) = option_value(arguments, &["-o", "--output"])
                && output.ends_with(".css")
            {
                paths.push(resolve("", output));
            }
        }
    }
    // Projects often have one output for development and another for production.
    if paths.iter().any(|path| source.has(path)) {
        paths.clear();
    }
    paths.truncate(1);

    for value in &code.values {
        let path = resolve("", &value.text);
        let Some((directory, output)) = path.split_once('/') else { continue };
        let is_output = DIRECTORIES.contains(&directory) && ["dist", "build"].contains(&output);
        if is_output && source.has(&format!("{directory}/package.json")) && !paths.contains(&path) {
            paths.push(path);
        }
    }
    if source.has("package.json") && (code.has_literal("./dist") || code.has_literal("dist")) {
        paths.push("dist".into());
    }

    paths.retain(|path| is_word(path) && is_missing(source, path));
    paths.truncate(MISSING_MAX);
    paths
}

/// Whether a path is absent, or is a directory with nothing but placeholders such as `.gitkeep`.
pub(crate) fn is_missing(source: &Source<'_>, path: &str) -> bool {
    let names = source.list(path);
    !source.has(path) || (!names.is_empty() && names.iter().all(|name| name.starts_with('.')))
}
