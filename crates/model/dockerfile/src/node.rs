//! Node.js and Bun: a server, or a site that is built with them and served by nginx.
//!
//! - No development server or watcher is started, unless the user writes it out or version 1.0 has deployed it.
//! - The dependencies are installed before the source is copied, also in a workspace.
//! - A build that has written nothing to start fails.

mod package;
mod shell;
mod workspace;

mod frameworks;
mod lock;
mod project;
mod scripts;

mod apps;
mod build;
mod database;
mod dependencies;
mod deployed;
mod installer;
mod launch;
mod needs;
mod server;
mod sqlite;
mod variables;
mod version;

pub(crate) mod assets;
mod output;
mod stages;

use crate::{
    error::GenerateError,
    folder::resolve,
    generated::{Generated, Needs, Start},
    nginx,
    settings::{Choice, Question, SettingKey},
    source::{Source, lines},
    syntax::PORT,
    written_files,
};
use build::Build;
use database::Database;
use dependencies::Dependencies;
use deployed::KEPT_LABEL;
use frameworks::Framework;
use launch::{Launch, Server, own_setting};
use package::Package;
use project::Project;
use shell::Manager;
use sqlite::Kept;
use stages::Plan;

/// The names of the scripts that build a project, with the preferred one first.
const BUILD_SCRIPTS: [&str; 4] = ["build", "heroku-postbuild", "build:prod", "build:production"];
/// The usual folders of a frontend beside its server.
const FRONTEND_FOLDERS: [&str; 3] = ["frontend", "client", "web"];
/// The folders that only a build writes.
const OUTPUT_FOLDERS: [&str; 4] = ["dist", "build", "out", ".output"];
/// The paths that show a server, or functions for another platform, beside a site.
const BACKEND_PATHS: &str = "server/package.json backend/package.json api/package.json api/index.js api/index.ts \
     netlify/functions functions/api worker/index.ts";

/// Generates a Dockerfile for a project with a `package.json`.
pub(super) fn generate(source: &Source<'_>) -> Result<Generated, GenerateError> {
    let Some(parent) = workspace::find_root(source, &Package::read(source, ".")?)? else {
        return generate_for(&Project::at_root(source)?);
    };

    let root_directory = resolve(source.directory, &parent.path);
    let root = Source::open(source.folder, &root_directory, source.settings)?;
    let mut generated = generate_for(&Project::below(&root, source, &parent.path_of_folder)?)?;
    generated.context = Some(parent.path);
    Ok(generated)
}

/// How an image starts, and where that choice comes from.
struct Decision {
    launch: Launch,
    /// Whether it is the choice of version 1.0, and today's would be another.
    is_kept: bool,
}

/// The way in which the app itself is built.
enum AppBuild {
    Nothing,
    /// The script of this name.
    Script(&'static str),
    Command(String),
}

impl AppBuild {
    fn command(&self, manager: Manager) -> Option<String> {
        match self {
            Self::Nothing => None,
            Self::Script(name) => Some(format!("{} run {name}", manager.program())),
            Self::Command(command) => Some(command.clone()),
        }
    }
}

fn generate_for(project: &Project<'_>) -> Result<Generated, GenerateError> {
    let source = project.source;
    let output_dir = nginx::output_dir(source.settings)?;
    let framework = frameworks::detect(&project.package);

    let mut notes = Vec::new();
    let Decision { launch, is_kept } = decide(project, framework, &mut notes)?;
    if let Launch::Folder = launch {
        return nginx::static_folder(source);
    }
    let start_script = launch.server().map(Server::shown_script).unwrap_or_default();
    let app_build = app_build(project, framework, &launch)?;

    // The scripts have a say in the choice of the package manager, so they are first read as if npm ran them.
    let own_scripts = format!("({})\n({start_script})", app_build.command(Manager::Npm).unwrap_or_default());
    let mut dependencies = Dependencies::plan(project, &own_scripts, source.settings)?;
    let manager = dependencies.installer.manager;

    let entry_text = server::entry_text(project, framework, &start_script);
    let code = if launch.server().is_some() { server::code(project, &entry_text) } else { Vec::new() };
    let mut database = Database::detect(project, &code)?;
    let sqlite =
        if launch.server().is_some() { Kept::plan(project, &database, &code) } else { Kept::default() };
    // A database that is not kept is a part of the image, so its migrations belong to the build.
    database.is_in_image = database.is_sqlite && sqlite.paths().is_empty();

    let installed = dependencies.installed_directories();
    let build = Build::plan(project, manager, &installed, app_build.command(manager).as_deref(), &database);
    let build_script = build.script();
    if build_script.is_none() {
        check_nothing_to_build(&launch, output_dir.as_deref())?;
    }

    let mut needs = Needs::default();
    if launch.server().is_some() {
        needs = needs::collect(project, &code, &database, &sqlite, &mut notes);
        if !database.is_in_image {
            needs::add_migrations(project, &database, &build, &start_script, &mut needs, &mut notes);
        }
        written_files::keep_uploads(source, &code, &resolve("/app", &project.path), &mut needs);
        written_files::note_written_file(&code, &needs, &mut notes);
        needs.build_reads_variables = framework.is_some_and(|it| it.build_runs_app)
            || (database.prisma_directory.is_some() && source.has("prisma.config.ts"));
    }

    let run_script = all_run_scripts(source, &start_script, &needs)?;
    let all_scripts = format!("{run_script}\n{}", build_script.as_deref().unwrap_or_default());
    dependencies.provide_for(&all_scripts);
    let keeps_development_dependencies = is_kept
        || build.changes_dependencies
        || server::imports_development_dependency(project, &entry_text)
        || server::needs_development_dependencies(project, framework, &dependencies, &run_script)?;

    let port = if is_kept { PORT } else { server::port(&start_script, &entry_text) };
    if port != PORT {
        notes.push(format!(
            "the app listens on port {port} whatever PORT says, so the image exposes that port"
        ));
    }

    let version = &dependencies.version.number;
    let mut labels = format!("LABEL holdfast.language=node holdfast.version={version}");
    if is_kept {
        labels += &format!(" {KEPT_LABEL}=1.0");
    }
    labels += &sqlite.label();

    let plan = Plan {
        project,
        framework,
        dependencies: &dependencies,
        launch: &launch,
        build_script: build_script.as_deref(),
        output_dir: output_dir.as_deref(),
        port,
        program_directories: program_directories(project, &all_scripts),
        programs: scripts::commands(project, &all_scripts).iter().map(|it| it.program().to_owned()).collect(),
        keeps_development_dependencies,
        volume_paths: needs.volumes.values().map(String::as_str).collect(),
        sqlite: &sqlite,
        labels: labels + "\n",
    };

    add_notes(&plan, &mut notes)?;
    let mut generated =
        Generated::new(description(&plan), &(plan.stages() + &sqlite.link_instruction()), notes);
    generated.evidence = evidence(&plan, &database);
    generated.start =
        if launch.server().is_some() { Start::Command(start_script) } else { Start::Site(output_dir) };
    generated.build_command = build_script;
    generated.own_image.has_sqlite = database.is_sqlite;
    generated.needs = needs;
    Ok(generated)
}

/// Decides how the image starts. A deployed app keeps what version 1.0 has chosen for it.
fn decide(
    project: &Project<'_>,
    framework: Option<&'static Framework>,
    notes: &mut Vec<String>,
) -> Result<Decision, GenerateError> {
    let mut own_notes = Vec::new();
    let mut decided = match apps::question(project) {
        Some(question) => Err(GenerateError::Undecided(question)),
        None => launch::decide(project, framework, &mut own_notes),
    };
    if let Err(GenerateError::Undecided(question)) = &mut decided
        && project.members.is_empty()
    {
        question.choices.extend(apps::in_subfolders(project));
    }

    let differing = match (deployed::kept_launch(project, framework)?, &decided) {
        (None, _) | (Some(Launch::Site(_)), Ok(Launch::Site(_))) => None,
        (Some(Launch::Server(old)), Ok(Launch::Server(new))) if old.script == new.script => None,
        (kept, _) => kept,
    };
    let Some(kept) = differing else {
        notes.extend(own_notes);
        return Ok(Decision { launch: decided?, is_kept: false });
    };

    if let Some(Server { script, .. }) = kept.server() {
        let better_line = match decided.as_ref().map(Launch::server) {
            Ok(Some(server)) => SettingKey::StartCommand.line(&server.shown_script()),
            Ok(None) => SettingKey::OutputDir.line(frameworks::usual_folder(framework)),
            Err(_) => SettingKey::StartCommand.line("node FILE"),
        };
        notes.push(format!(
            "the app keeps its command `{script}`, which a new app would not get; \
             to change that, add a line like this to holdfast.toml: {better_line}"
        ));
    }
    Ok(Decision { launch: kept, is_kept: true })
}

fn app_build(
    project: &Project<'_>,
    framework: Option<&Framework>,
    launch: &Launch,
) -> Result<AppBuild, GenerateError> {
    if let Some(command) = &project.source.settings.build_command {
        return Ok(AppBuild::Command(build::with_shell_scripts(project, command)?));
    }

    let framework = framework.filter(|framework| launch.needs_build_of(framework));
    let mut watcher = None;
    for name in framework.and_then(|it| it.build_script).into_iter().chain(BUILD_SCRIPTS) {
        match project.package.script(name) {
            Some(script) if scripts::is_for_development(project, script) => watcher = Some(script),
            Some(_) => return Ok(AppBuild::Script(name)),
            None => {}
        }
    }

    match (framework, watcher) {
        (Some(framework), _) if !framework.build.is_empty() => Ok(AppBuild::Command(framework.build.into())),
        (_, Some(script)) => {
            Err(ask_for_build(&format!("the build script `{script}` watches, and would never end")))
        }
        _ => Ok(frontend_build(project, launch).map_or(AppBuild::Nothing, AppBuild::Command)),
    }
}

/// The build of a frontend in a subfolder, whose output the server names and the project lacks.
fn frontend_build(project: &Project<'_>, launch: &Launch) -> Option<String> {
    let script = launch.server()?.shown_script();
    if !project.members.is_empty() || script.contains("build") {
        return None;
    }

    // The path may be written in parts, as in `path.join(root, "frontend", "dist")`.
    let code = server::entry_text(project, None, &script).replace(['"', '\'', ' '], "").replace(',', "/");
    for folder in FRONTEND_FOLDERS {
        let mut outputs = ["dist", "build"].into_iter().map(|output| format!("{folder}/{output}"));
        let is_missing = outputs.any(|output| code.contains(&output) && !project.source.has(&output));
        if is_missing && project.package_at(folder).is_some_and(|package| package.script("build").is_some()) {
            return Some(format!("npm install --prefix {folder} && npm run build --prefix {folder}"));
        }
    }
    None
}

/// Refuses a project that builds nothing, but would start what only a build writes.
fn check_nothing_to_build(launch: &Launch, output_dir: Option<&str>) -> Result<(), GenerateError> {
    let Some(server) = launch.server() else {
        return match output_dir {
            Some(_) => Ok(()),
            None => Err(ask_for_build("package.json has no `build` script that writes the site")),
        };
    };

    let Some(file) = server.files.first() else { return Ok(()) };
    let top_folder = file.split('/').next().unwrap_or_default();
    if OUTPUT_FOLDERS.contains(&top_folder) {
        return Err(ask_for_build(&format!(
            "the app starts {file}, but there is no `build` script that writes it"
        )));
    }
    Ok(())
}

fn ask_for_build(reason: &str) -> GenerateError {
    let answer = own_setting(SettingKey::BuildCommand, "npm run compile");
    let choices = vec![Choice { effect: "say how the project is built".into(), answer }];
    GenerateError::Undecided(Question { reason: reason.into(), choices })
}

/// One script with all commands that run in the image: the server, the Procfile's other processes, and the release.
fn all_run_scripts(source: &Source<'_>, start_script: &str, needs: &Needs) -> Result<String, GenerateError> {
    let mut script = format!("({start_script})\n({})", needs.release_command.as_deref().unwrap_or_default());
    for (name, command) in lines(&source.text("Procfile")?).filter_map(|line| line.split_once(':')) {
        if name.trim() != "web" {
            script += &format!("\n({command})");
        }
    }
    Ok(script)
}

/// The directories, relative to the root, of the packages whose programs a script may run. The app comes first.
fn program_directories(project: &Project<'_>, script: &str) -> Vec<String> {
    let mut paths = vec![project.path.clone()];
    let mut directories = vec![project.path_from_app(".")];
    directories.extend(scripts::commands(project, script).into_iter().map(|command| command.directory));

    for directory in directories {
        if let Some(path) = project.path_from_root(&directory)
            && !paths.contains(&path)
            && project.package_at(&directory).is_some()
        {
            paths.push(path);
        }
    }
    paths
}

fn description(plan: &Plan<'_>) -> String {
    let is_site = plan.launch.server().is_none();
    let runs_bun = plan.launch.server().is_some_and(|server| server.script.starts_with("bun "));
    let title = match plan.framework {
        Some(framework) if is_site || framework.server.is_some() => framework.title,
        _ if runs_bun => "a Bun",
        _ => "a Node.js",
    };

    let kind = if is_site { "site" } else { "app" };
    let place = if plan.project.is_root() {
        String::new()
    } else {
        format!(" in {} of a workspace", plan.project.path)
    };
    let program = plan.dependencies.installer.manager.program();
    format!("{title} {kind}{place}, built with {program} on Node.js {}", plan.dependencies.version.number)
}

fn evidence(plan: &Plan<'_>, database: &Database) -> Vec<String> {
    let project = plan.project;
    let mut files = vec!["package.json".to_owned()];
    files.extend(plan.framework.and_then(|framework| framework.config_file(project.source)));
    files.extend(plan.dependencies.installer.lock_file.map(|file| project.path_from_app(file)));
    for subproject in &plan.dependencies.subprojects {
        files.push(project.path_from_app(&format!("{}/package.json", subproject.path)));
    }
    files.extend(database.schema.as_ref().map(|schema| schema.file.clone()));
    files
}

fn add_notes(plan: &Plan<'_>, notes: &mut Vec<String>) -> Result<(), GenerateError> {
    let Plan { project, dependencies, .. } = plan;
    notes.extend(dependencies.version.note.clone());
    notes.extend(dependencies.installer.notes.iter().cloned());

    let used_lock = dependencies.installer.lock_file;
    for manager in Manager::ALL.into_iter().filter(|manager| *manager != dependencies.installer.manager) {
        if let (Some(used), Some(unused)) =
            (used_lock, project.root.existing_paths(manager.lock_files()).first())
        {
            notes.push(format!(
                "{used} is used, and {unused} is not; `packageManager` in package.json chooses"
            ));
        }
    }

    if let Launch::Either(..) = plan.launch {
        notes.push(
            "the configuration may ask for a static site; if the build writes one, nginx serves it".into(),
        );
    }
    if let Launch::Site(_) = plan.launch
        && let Some(path) = project.source.existing_paths(BACKEND_PATHS).first()
    {
        notes.push(format!("only the site is deployed; the backend that {path} belongs to does not run"));
    }
    if plan.output_dir == Some(".") {
        notes.push(
            "the files in this folder become public, except dotfiles and what .dockerignore lists".into(),
        );
    }
    if project.source.has(".env.production") {
        notes.push(".env.production is part of the build, so keep secrets out of it".into());
    }
    if project.root.text(".npmrc")?.contains("_auth") {
        notes.push(".npmrc is part of the build, so its credentials can end up in the image".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
