//! Decides what an image does when it starts: it runs a server, or serves a site, or whichever the build has made.

use super::{
    frameworks::{self, ANY_SITE, Framework, SERVER_LIBRARIES, Site},
    project::Project,
    scripts::{self, Command},
    shell,
};
use crate::{
    error::GenerateError,
    folder::resolve,
    settings::{Answer, Choice, Question, SettingKey},
    syntax::is_word,
};

/// The scripts in which projects keep the command for production, if `start` is for development.
const PRODUCTION_SCRIPTS: [&str; 5] =
    ["start:prod", "start:production", "start-prod", "prod:start", "serve:prod"];
/// Programs that only serve a folder, which nginx does better.
const FILE_SERVERS: [&str; 4] = ["serve", "http-server", "sirv", "superstatic"];
/// The files that start a server if no script does.
const SERVER_FILES: &str =
    "server.js index.js app.js server.mjs index.mjs src/server.js src/index.js src/app.js";
const BUN_FILES: &str = "index.ts server.ts src/index.ts src/server.ts";
const PAGES: &str = "index.html src/index.html public/index.html";

/// What an image does when it starts.
pub(super) enum Launch {
    /// nginx serves the project's folder, and nothing is built.
    Folder,
    /// nginx serves the folder that the settings name, or else the one that the build writes.
    Site(&'static Site),
    Server(Server),
    /// The build may make either.
    Either(Server, &'static Site),
}

/// A server, and the sign that the build has made it.
pub(super) struct Server {
    pub script: String,
    /// The patterns of the files of which the build must write one. Without any, nothing is checked.
    pub files: Vec<String>,
    /// Whether the script gets the file that was written as its last word.
    pub takes_file: bool,
}

impl Server {
    /// A server that starts with a script of the project.
    pub fn from_script(project: &Project<'_>, framework: Option<&Framework>, script: String) -> Self {
        let commands = scripts::commands(project, &script);
        let programs: Vec<&Command> =
            commands.iter().filter(|it| !it.is_call && it.program() != "export").collect();

        // An earlier command may write the file that the last one runs.
        let mut files = Vec::new();
        if let [command] = programs[..] {
            let own_server = framework.and_then(|it| it.server.as_ref());
            if let Some(file) = command.file() {
                let mut names = vec![file.clone()];
                if !file.ends_with("js") && !file.ends_with(".ts") {
                    names.push(format!("{file}.js"));
                }

                let is_in_app = !file.starts_with("..") && !file.starts_with('/') && file != ".";
                if is_in_app && !names.iter().any(|name| project.source.has(name)) {
                    files = names;
                }
            } else if let Some(server) = own_server
                && !server.takes_file
                && command.words.join(" ").starts_with(server.command)
                && command.directory == "."
            {
                files = server.files.split_whitespace().map(str::to_owned).collect();
            }
        }
        Self { script, files, takes_file: false }
    }

    fn from_framework(server: &frameworks::Server) -> Self {
        let files: Vec<String> = server.files.split_whitespace().map(str::to_owned).collect();
        match &files[..] {
            [file] if server.takes_file => {
                Self { script: format!("{} {file}", server.command), files, takes_file: false }
            }
            _ => Self { script: server.command.to_owned(), files, takes_file: server.takes_file },
        }
    }

    /// The script as the user is told of it, with the likeliest file.
    pub fn shown_script(&self) -> String {
        match self.files.first() {
            Some(file) if self.takes_file => format!("{} {file}", self.script),
            _ => self.script.clone(),
        }
    }
}

impl Launch {
    /// The server, if the image may run one.
    pub fn server(&self) -> Option<&Server> {
        match self {
            Self::Server(server) | Self::Either(server, _) => Some(server),
            Self::Folder | Self::Site(_) => None,
        }
    }

    /// Whether it starts what the framework builds. A server may have a framework among its dependencies for other ends.
    pub fn needs_build_of(&self, framework: &Framework) -> bool {
        match (self.server(), &framework.server) {
            (None, _) => true,
            (Some(server), Some(own_server)) => {
                !server.files.is_empty() || server.script == own_server.command
            }
            (Some(_), None) => false,
        }
    }

    /// A site in the manner of a framework.
    pub fn site_of(framework: Option<&'static Framework>) -> Self {
        Self::Site(framework.and_then(|it| it.site.as_ref()).unwrap_or(&ANY_SITE))
    }
}

/// Decides how a project starts, and adds to `notes` which of its commands is not used.
pub(super) fn decide(
    project: &Project<'_>,
    framework: Option<&'static Framework>,
    notes: &mut Vec<String>,
) -> Result<Launch, GenerateError> {
    let settings = project.source.settings;
    if settings.output_dir.is_some() {
        if settings.start_command.is_some() {
            notes.push(
                "`start_command` is not used, because `output_dir` makes the project a static site".into(),
            );
        }
        return Ok(Launch::site_of(framework));
    }

    // A command that the user has written out is run as it is. One that calls a script is judged like that script.
    if let Some(command) = &settings.start_command
        && let Some(script) = scripts::inline_last_call(project, command)
    {
        let is_for_development = scripts::is_for_development(project, &script);
        if is_for_development && script == command.trim() {
            notes.push(format!(
                "`{script}` seems to be for development; it runs because `start_command` names it"
            ));
        }
        if !is_for_development || script == command.trim() {
            return Ok(Launch::Server(Server::from_script(project, framework, script)));
        }
    }

    let declared = declared_script(project, notes);
    if declared.is_none() {
        frameworks::check_adapter(&project.package)?;
    }

    match framework {
        Some(framework) => with_framework(project, framework, declared),
        None => without_framework(project, declared),
    }
}

/// The script for production that the project declares.
pub(super) fn declared_script(project: &Project<'_>, notes: &mut Vec<String>) -> Option<String> {
    let source = project.source;
    let chosen = source.settings.start_command.as_deref().or(source.procfile_command.as_deref());
    let script = scripts::inline_last_call(project, chosen.unwrap_or("npm start"));
    if let Some(script) = &script {
        if !scripts::is_for_development(project, script) {
            return Some(script.clone());
        }
        notes.push(format!("`{script}` is not used, because it is for development"));
    }

    for name in PRODUCTION_SCRIPTS.into_iter().filter(|name| project.package.script(name).is_some()) {
        if let Some(script) = scripts::inline_last_call(project, &format!("npm run {name}"))
            && !scripts::is_for_development(project, &script)
        {
            return Some(script);
        }
    }
    scripts::without_watcher(&script?).filter(|plain| !scripts::is_for_development(project, plain))
}

fn with_framework(
    project: &Project<'_>,
    framework: &'static Framework,
    declared: Option<String>,
) -> Result<Launch, GenerateError> {
    let declared = declared.filter(|script| framework.site.is_none() || !only_serves_files(project, script));
    let server = match (declared, &framework.server) {
        (Some(script), Some(server)) if starts_in_output(&script, server) => Server::from_framework(server),
        (Some(script), _) => Server::from_script(project, Some(framework), script),
        (None, Some(server)) => Server::from_framework(server),
        (None, None) => return site_or_own_server(project, framework),
    };
    let (Some(site), Some(_)) = (&framework.site, &framework.server) else {
        return Ok(Launch::Server(server));
    };

    // The configuration only chooses what the image is ready for. The files that the build writes have the last word.
    let config = framework.config_text(project.source)?.replace([' ', '\t'], "");
    let build_script = project.source.settings.build_command.as_deref().unwrap_or("npm run build");
    let build: String = scripts::commands(project, build_script).iter().map(|it| it.words.concat()).collect();

    let is_fixed = !config.contains("process.env");
    if mentions(&build, site.signs) || (is_fixed && mentions(&config, site.signs)) {
        Ok(Launch::Site(site))
    } else if mentions(&config, site.hints) || mentions(&build, site.hints) {
        Ok(Launch::Either(server, site))
    } else {
        Ok(Launch::Server(server))
    }
}

/// Whether a script is meant to run in the folder that the build writes, as that of AdonisJS is.
fn starts_in_output(script: &str, server: &frameworks::Server) -> bool {
    let Some(file) = script.strip_prefix("node ") else { return false };
    server.has_own_package
        && server.files.split(' ').any(|built| built == format!("build/{}", resolve("", file)))
}

/// Decides for a project that builds a site, and that declares no script for production.
fn site_or_own_server(project: &Project<'_>, framework: &'static Framework) -> Result<Launch, GenerateError> {
    let library = SERVER_LIBRARIES.split_whitespace().find(|name| project.package.has_in_production(name));
    let Some(library) = library else { return Ok(Launch::site_of(Some(framework))) };

    let has_page = !project.source.existing_paths(PAGES).is_empty();
    let start_choice = match undeclared_script(project) {
        Some(script) if framework.is_bundler && !has_page => {
            return Ok(Launch::Server(Server::from_script(project, None, script)));
        }
        Some(script) => Answer::Setting { key: SettingKey::StartCommand, value: script },
        None if framework.is_bundler => own_setting(SettingKey::StartCommand, "node server/index.js"),
        None => return Ok(Launch::site_of(Some(framework))),
    };

    Err(GenerateError::Undecided(Question {
        reason: format!(
            "package.json has {} site and a server with {library}, but no `start` script for production",
            framework.title
        ),
        choices: vec![
            Choice { effect: "run the server".into(), answer: start_choice },
            Choice {
                effect: "serve only the site".into(),
                answer: own_setting(SettingKey::OutputDir, frameworks::usual_folder(Some(framework))),
            },
        ],
    }))
}

fn without_framework(project: &Project<'_>, declared: Option<String>) -> Result<Launch, GenerateError> {
    if let Some(script) = declared.or_else(|| undeclared_script(project)) {
        return Ok(Launch::Server(Server::from_script(project, None, script)));
    }

    let has_page = project.source.has("index.html");
    let has_build =
        project.package.script("build").is_some() || project.source.settings.build_command.is_some();
    if has_page && !has_build {
        return Ok(Launch::Folder);
    }

    // The `build` script may only pass the work on to a frontend in a subfolder.
    let builds_site = scripts::commands(project, "npm run build").iter().any(|command| {
        let framework = project.package_at(&command.directory).and_then(|it| frameworks::detect(&it));
        framework.is_some_and(|it| it.server.is_none())
    });
    if builds_site && !project.package.has_any(SERVER_LIBRARIES) {
        return Ok(Launch::Site(&ANY_SITE));
    }

    let mut choices = vec![
        Choice {
            effect: "run a server".into(),
            answer: own_setting(SettingKey::StartCommand, "node dist/index.js"),
        },
        Choice {
            effect: "serve a static site".into(),
            answer: own_setting(SettingKey::OutputDir, if has_page { "." } else { "dist" }),
        },
    ];
    if has_page {
        choices.reverse();
    }
    let reason = "package.json has no `start` script for production and no known framework, \
                  and there is no server.js or index.js";
    Err(GenerateError::Undecided(Question { reason: reason.into(), choices }))
}

/// The way to start a server that has no script for production.
fn undeclared_script(project: &Project<'_>) -> Option<String> {
    let Project { source, package, .. } = project;
    if source.has("server.js") {
        return Some("node server.js".into());
    }

    // Beside a page, a script with another name is probably for the browser.
    let has_library = package.has_any(SERVER_LIBRARIES);
    let has_page = !source.existing_paths(PAGES).is_empty();
    if source.has("index.html") && !has_library {
        return None;
    }

    // A watcher names the file that it restarts, and the runtime for it.
    if let Some(script) = scripts::without_watcher(package.script("dev").unwrap_or_default())
        && has_library
        && !scripts::is_for_development(project, &script)
    {
        return Some(script);
    }

    let uses_bun = package.has_any("@types/bun bun-types") || project.root.has("bun.lock");
    let mut files = Vec::new();
    files.extend(package.0["main"].as_str().filter(|main| is_word(main) && !main.contains("..")));
    files.extend(
        SERVER_FILES.split(' ').filter(|file| !file.starts_with("src/") || (has_library && !has_page)),
    );
    if uses_bun {
        files.extend(BUN_FILES.split(' '));
    }
    if let Some(file) = files.iter().find(|file| source.has(&resolve(".", file))) {
        let runtime = if uses_bun && file.ends_with(".ts") { "bun" } else { "node" };
        return Some(format!("{runtime} {file}"));
    }

    // `main` may name a file that the build writes.
    let main = package.0["main"].as_str()?;
    let is_built = has_library && package.script("build").is_some() && is_word(main) && main.contains('/');
    if is_built { Some(format!("node {main}")) } else { None }
}

fn only_serves_files(project: &Project<'_>, script: &str) -> bool {
    let steps = shell::steps(script);
    let commands = scripts::commands(project, steps.last().unwrap_or(&""));
    commands.last().is_some_and(|command| FILE_SERVERS.contains(&command.program()))
}

fn mentions(text: &str, signs: &str) -> bool {
    signs.split_whitespace().any(|sign| text.contains(sign))
}

/// An answer whose value only the user knows.
pub(super) fn own_setting(key: SettingKey, example: &str) -> Answer {
    Answer::OwnSetting { key, example: example.into() }
}
