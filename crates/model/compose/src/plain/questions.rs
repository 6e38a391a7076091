//! Asks where the files of a project conflict, and where a Dockerfile is not made for production.

use super::{
    app::{App, Recipe, Role},
    document::{self, Syntax},
    generation, heroku, own_image,
    procfile::{self, Line},
    render,
    selection::{Origin, Selection, other_dockerfiles, project_file},
};
use crate::{
    Answer, Choice, FileKind, Input, Message, Question, SettingKey, Settings, Topic, Translator, add_message,
    laptop::{ImageUse, Stack},
    own_dockerfile::{Stage, is_development_command, is_same_command},
    passwords::has_word,
    project::inside,
    yaml::At,
};
use holdfast_dockerfile::resolve;
use std::collections::BTreeMap;

/// The further Dockerfiles that a question offers.
const DOCKERFILES_MAX: usize = 4;
/// The folders that tools write before some Dockerfiles are built.
const BUILD_OUTPUTS: &str = "dist build target out .next .output";
const DJANGO_SETTINGS: &str = "DJANGO_SETTINGS_MODULE";

/// The ways to deploy a project.
pub(super) struct Ways {
    pub choices: Vec<Choice>,
    /// Why the user has to choose, or to confirm the only choice.
    pub conflict: Option<String>,
}

/// Reduces the files that a project has to those that belong together. A question is recorded if several sets remain.
pub(super) fn choose_files(translator: &mut Translator<'_>, selection: &mut Selection) {
    let Ways { choices, conflict } = ways(translator, selection);
    if let Some(reason) = conflict {
        ask(translator, &At::new(&selection.paths[0], ""), Question { reason, choices });
    } else if let [Choice { answer: Answer::Files(paths), .. }] = choices.as_slice() {
        selection.paths.clone_from(paths);
    }
}

/// The sets of files that belong together, out of all that a project has.
pub(super) fn ways(translator: &mut Translator<'_>, selection: &Selection) -> Ways {
    let dockerfile = selection.path_of(FileKind::Dockerfile).map(str::to_owned);
    let lines = procfile::peek(translator, "Procfile");

    let mut choices = Vec::new();
    let mut reasons = Vec::new();
    if let Some(path) = selection.path_of(FileKind::Render) {
        choices.push(files_choice("deploy it as on Render", &[path]));
    }
    if let Some(path) = selection.path_of(FileKind::Fly) {
        // Fly reads a Procfile only when it builds without a Dockerfile.
        let reads_procfile = dockerfile.is_none() && !lines.is_empty();
        let paths = if reads_procfile { vec![path, "Procfile"] } else { vec![path] };
        choices.push(files_choice("deploy it as on Fly", &paths));
    }

    let has_heroku_file =
        selection.path_of(FileKind::AppJson).or(selection.path_of(FileKind::Heroku)).is_some();
    if choices.is_empty() || has_heroku_file || adds_processes(translator, selection, &lines) {
        let ways = procfile_choices(translator, selection, &lines);
        choices.extend(ways.choices);
        reasons.extend(ways.conflict);
    }

    let has_platform = selection.path_of(FileKind::Render).or(selection.path_of(FileKind::Fly)).is_some();
    if has_platform && choices.len() > 1 {
        reasons.insert(0, format!("{} describe the app in different ways", selection.paths.join(", ")));
    }
    Ways { choices, conflict: if reasons.is_empty() { None } else { Some(reasons.join(", and ")) } }
}

/// Whether the Procfile has a command that the file of Render or Fly would leave out.
fn adds_processes(translator: &mut Translator<'_>, selection: &Selection, lines: &[Line]) -> bool {
    let path = selection.path_of(FileKind::Render).or(selection.path_of(FileKind::Fly));
    let dockerfile = selection.path_of(FileKind::Dockerfile);
    if selection.path_of(FileKind::Render).is_none() && dockerfile.is_none() {
        return false;
    }

    let stage = Stage::read(&dockerfile.map(|path| translator.optional_text(path)).unwrap_or_default(), None);
    let scripts = path.map(|path| platform_scripts(translator, path)).unwrap_or_default();
    for Line { command, .. } in lines {
        let is_in_platform_file = scripts.iter().any(|other| is_same_command(other, &command.script));
        if !is_in_platform_file && !stage.runs(&command.script) {
            return true;
        }
    }
    false
}

/// The commands that a `render.yaml` or a `fly.toml` runs.
fn platform_scripts(translator: &mut Translator<'_>, path: &str) -> Vec<String> {
    if FileKind::of(path) == Some(FileKind::Render) {
        return render::scripts(translator, path);
    }
    let root = document::peek(translator, path, Syntax::Toml);
    let processes = root.entries_of("processes").iter().filter_map(|(_, script)| script.text());
    processes.chain(document::text_at(&root, "deploy.release_command")).map(str::to_owned).collect()
}

/// The ways to deploy a project from its Dockerfile, its Procfile and Heroku's files.
fn procfile_choices(translator: &mut Translator<'_>, selection: &Selection, lines: &[Line]) -> Ways {
    let dockerfile = selection.path_of(FileKind::Dockerfile);
    let procfile = selection.path_of(FileKind::Procfile);
    let others =
        Vec::from_iter(selection.path_of(FileKind::AppJson).or(selection.path_of(FileKind::Netlify)));

    // A heroku.yml without Dockerfiles only repeats the Procfile, if there is one.
    if let Some(path) = selection.path_of(FileKind::Heroku)
        && (heroku::builds_dockerfile(translator, path) || procfile.or(dockerfile).is_none())
    {
        let choice = files_choice("deploy it as on Heroku", &[&[path], others.as_slice()].concat());
        return Ways { choices: vec![choice], conflict: None };
    }

    let all: Vec<&str> = dockerfile.into_iter().chain(procfile).chain(others.iter().copied()).collect();
    let effect = format!("deploy it from {}", all.join(" and "));
    let unopposed = Ways { choices: vec![files_choice(&effect, &all)], conflict: None };
    let (Some(dockerfile), Some(procfile)) = (dockerfile, procfile) else { return unopposed };

    let text = translator.optional_text(dockerfile);
    let stage = Stage::read(&text, None);
    let Some(own_command) = stage.command() else { return unopposed };

    let mut effect = "run only the Dockerfile's command".to_owned();
    let dropped: Vec<String> =
        lines.iter().filter(|line| !line.is_web()).map(|line| line.name.to_string()).collect();
    if !dropped.is_empty() {
        effect += &format!(", without the Procfile's {}", dropped.join(" and "));
    }
    let mut choices = vec![files_choice(&effect, &[&[dockerfile], others.as_slice()].concat())];

    if let Some(line) = lines.iter().find(|line| line.runs_data_server()) {
        let conflict = format!(
            "{dockerfile} starts `{own_command}`, and the Procfile is made for one container, because its line {} runs a \
             data server",
            line.name
        );
        return Ways { choices, conflict: Some(conflict) };
    }

    let Some(web) = lines.iter().find(|line| line.is_web()) else { return unopposed };
    let generated = generation::generate_again(translator, ".", &text);
    let is_saved = generated.is_some_and(|generated| generation::has_same_command(&generated, &text));
    if is_saved || stage.runs(&web.command.script) || translator.input.settings.start_command.is_some() {
        return unopposed;
    }

    choices.push(files_choice("run the Procfile's commands in that image", &all));
    choices.extend(generated_choice(translator, &[&[procfile], others.as_slice()].concat()));
    let conflict =
        format!("{dockerfile} starts `{own_command}`, but the Procfile's web is `{}`", web.command.script);
    Ways { choices, conflict: Some(conflict) }
}

fn files_choice(effect: &str, paths: &[&str]) -> Choice {
    Choice {
        effect: effect.to_owned(),
        answer: Answer::Files(paths.iter().map(|path| (*path).to_owned()).collect()),
    }
}

/// The choice to build without the user's Dockerfile, if Holdfast can generate one.
fn generated_choice(translator: &Translator<'_>, other_paths: &[&str]) -> Option<Choice> {
    let generated = generation::generate(translator, ".", &Settings::default()).ok()?;
    let file = project_file(&generated.evidence)?;
    let effect = format!("let Holdfast build it as {}", generated.description);
    Some(files_choice(&effect, &[&[file.as_str()], other_paths].concat()))
}

fn ask(translator: &mut Translator<'_>, at: &At, question: Question) {
    let message = at.message(&question.to_string());
    add_message(&mut translator.errors, Message { topic: Topic::Question(question), ..message });
}

/// Asks before a website of the user's own Dockerfile runs a development server, shows debug pages, or cannot work as it
/// is. A deployed app gets a note instead.
pub(super) fn check_production(translator: &mut Translator<'_>, selection: &Selection, app: &App) {
    for (index, workload) in app.workloads.iter().enumerate() {
        let Some(build) = app.build_of(workload) else { continue };
        let Recipe::Dockerfile { path, target } = &build.recipe else { continue };
        if workload.role != Role::Website || build.generated.is_some() {
            continue;
        }

        let stage = Stage::read(&build.dockerfile, target.as_deref());
        let own_script = workload.command.as_ref().map(|command| command.script.clone());
        let script = own_script.or(stage.command()).unwrap_or_default();
        let is_chosen = translator.input.settings.start_command.is_some();
        let scripts = package_scripts(translator, &build.context);

        let mut choices = Vec::new();
        let reason = if let Some(why) = why_unfit(translator, &build.context, &script, &scripts)
            && !is_chosen
        {
            let answer = Answer::OwnSetting { key: SettingKey::StartCommand, example: "COMMAND".to_owned() };
            choices
                .push(Choice { effect: "start the image with a command of your choice".to_owned(), answer });
            format!("{} starts `{script}`, which {why}", workload.name)
        } else if let Some(fault) = fault_of_image(translator, app, &build.context, path, &stage) {
            if selection.origin == Origin::Default {
                let paths: Vec<&str> = selection.paths.iter().map(String::as_str).collect();
                choices.push(files_choice("deploy it as it is", &paths));
            }
            fault
        } else {
            continue;
        };

        let at = workload.command.as_ref().map_or_else(|| At::new(path, ""), |command| command.at.clone());
        let is_deployed = translator.input.deployed.release.is_some();
        if is_deployed || index > 0 || choices.is_empty() {
            translator.note(&at, format!("{reason}; change that before the app has visitors"));
        } else {
            choices.splice(..0, other_builds(translator, selection, path));
            ask(translator, &at, Question { reason, choices });
        }
    }
}

/// Why a command cannot serve visitors here, if that is known. The text goes on from "which".
fn why_unfit(
    translator: &mut Translator<'_>,
    context: &str,
    script: &str,
    package_scripts: &BTreeMap<String, String>,
) -> Option<&'static str> {
    if is_development_command(script, package_scripts) {
        return Some("is a server for development");
    }
    if script.ends_with(" --") {
        return Some("lacks the program that it is to run");
    }
    if script.starts_with("litefs mount") {
        return Some("needs FUSE, and apps may mount no file systems");
    }

    let (program, file) = script.rsplit_once(' ')?;
    if program.contains("python") && file.ends_with(".py") && !file.starts_with('/') && !file.contains("..") {
        let code = translator.optional_text(&resolve(context, file)).replace(' ', "");
        if code.lines().any(|line| line.starts_with("app.run(") && line.contains("debug=True")) {
            return Some("starts Flask's debugger");
        }
    }
    None
}

/// Why the image of a Dockerfile would not be built, or would not serve visitors, whatever its command is.
fn fault_of_image(
    translator: &mut Translator<'_>,
    app: &App,
    context: &str,
    path: &str,
    stage: &Stage,
) -> Option<String> {
    for copied in &stage.copied_paths {
        let folder = copied.trim_start_matches("./").split('/').next().unwrap_or_default();
        if has_word(BUILD_OUTPUTS, folder) && !translator.exists(&resolve(context, folder)) {
            return Some(format!(
                "{path} copies {copied}, which the project lacks; a build has to write that first"
            ));
        }
    }
    if let Some(file) = django_debug_file(translator, context, stage) {
        return Some(format!(
            "{file} has `DEBUG = True`, so the image of {path} shows debug pages to its visitors"
        ));
    }

    // The template has read other settings than those that a variable names.
    if stage.env.contains_key(DJANGO_SETTINGS) || app.workloads[0].variable(DJANGO_SETTINGS).is_some() {
        return None;
    }

    let fault = own_image::recognise(translator, context)?.own_image.fault?;
    Some(format!("in the image of {path}, {fault}"))
}

/// Why a service that Compose files build would show debug pages. The text goes on from "it", which is
/// the file. `input` has no directory, because the contexts of services are relative to the folder.
pub(crate) fn fault_of_stack(input: &Input<'_>, stack: &Stack) -> Option<String> {
    let translator = &mut Translator::new(input);
    for service in stack.apps().into_iter().take(DOCKERFILES_MAX) {
        let ImageUse::Built(context) = &service.image else { continue };
        if inside("", context).is_none() {
            continue;
        }

        let stage = Stage::read(&translator.optional_text(&resolve(context, "Dockerfile")), None);
        if !service.chooses_settings
            && let Some(file) = django_debug_file(translator, context, &stage)
        {
            return Some(format!(
                "builds {} with `DEBUG = True` in {file}, which shows debug pages",
                service.name
            ));
        }
    }
    None
}

/// The choices to build the app in another way than with this Dockerfile.
fn other_builds(translator: &mut Translator<'_>, selection: &Selection, dockerfile: &str) -> Vec<Choice> {
    let rest: Vec<&str> =
        selection.paths.iter().map(String::as_str).filter(|path| *path != dockerfile).collect();
    let mut choices = Vec::new();
    for path in other_dockerfiles(translator).iter().filter(|path| *path != dockerfile).take(DOCKERFILES_MAX)
    {
        choices.push(files_choice(&format!("build {path}"), &[&[path.as_str()], rest.as_slice()].concat()));
    }
    choices.extend(generated_choice(translator, &rest));
    choices
}

/// The scripts of the `package.json` in a directory, by their names.
fn package_scripts(translator: &mut Translator<'_>, directory: &str) -> BTreeMap<String, String> {
    let package = document::peek(translator, &resolve(directory, "package.json"), Syntax::Json);
    let scripts = package.entries_of("scripts").iter();
    scripts.filter_map(|(name, script)| Some((name.clone(), script.text()?.to_owned()))).collect()
}

/// The settings of a Django project, if they turn debugging on whatever the variables say.
fn django_debug_file(translator: &mut Translator<'_>, directory: &str, stage: &Stage) -> Option<String> {
    if stage.env.contains_key(DJANGO_SETTINGS) {
        return None;
    }

    let manage = translator.optional_text(&resolve(directory, "manage.py"));
    let module = manage.split_once(DJANGO_SETTINGS)?.1.split(['"', '\'']).nth(2)?;
    if !module.chars().all(|char| char.is_ascii_alphanumeric() || "._".contains(char)) {
        return None;
    }

    let path = resolve(directory, &format!("{}.py", module.trim_matches('.').replace('.', "/")));
    let settings = translator.optional_text(&path).replace(' ', "");
    let assignments: Vec<&str> = settings.lines().filter(|line| line.starts_with("DEBUG=")).collect();
    let is_fixed = matches!(assignments.as_slice(), [only] if only.starts_with("DEBUG=True"));
    if is_fixed && !settings.contains("import*") { Some(path) } else { None }
}
