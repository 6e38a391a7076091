//! What the start script and the code of a server show about its port and the tools that it needs.

use super::{
    dependencies::{Dependencies, used_directories},
    frameworks::{self, Framework},
    package::Dependency,
    project::Project,
    scripts::{self, Command},
    shell::{self, Manager},
    version,
};
use crate::{
    code_files::{self, File},
    error::GenerateError,
    source::lines,
    syntax::PORT,
};

const CODE_ENDINGS: &str = ".js .mjs .cjs .ts .svelte";
/// A process without root cannot listen below this port.
const PORT_MIN: u16 = 1024;
/// The programs that the image has without any dependency.
const SYSTEM_PROGRAMS: [&str; 6] = ["node", "export", "echo", "mkdir", "sleep", "true"];

/// A program whose package has another name.
struct Program {
    name: &'static str,
    package: &'static str,
}

const PROGRAMS: [Program; 3] = [
    Program { name: "react-router-serve", package: "@react-router/serve" },
    Program { name: "remix-serve", package: "@remix-run/serve" },
    Program { name: "pm2-runtime", package: "pm2" },
];

/// The code of the file that starts the server. It is empty if that file is not known, or is not in the source.
pub(super) fn entry_text(project: &Project<'_>, framework: Option<&Framework>, script: &str) -> String {
    let mut files = Vec::new();
    if let Some(file) = scripts::commands(project, script).last().and_then(Command::file) {
        // TypeScript usually turns `src/index.ts` into `dist/index.js`.
        let stem = file.trim_start_matches("dist/").trim_start_matches("build/").trim_end_matches(".js");
        files = vec![file.clone(), format!("{file}.js"), format!("src/{stem}.ts")];
    }

    // The code only gives hints, so a file that is too large counts as empty.
    files.retain(|file| is_in_source(project, file));
    files.truncate(1);

    // The started file may only load the one in which a framework's projects begin.
    let entry = framework.and_then(|it| it.server.as_ref()).map_or("", |server| server.entry);
    if is_in_source(project, entry) && files.iter().all(|file| file != entry) {
        files.push(entry.to_owned());
    }
    let texts: Vec<String> = files.iter().filter_map(|file| project.source.text(file).ok()).collect();
    texts.join("\n")
}

/// The code of the app, with the file that starts it. That one may have no ending, as `bin/www` has none.
pub(super) fn code(project: &Project<'_>, entry_text: &str) -> Vec<File> {
    let mut files = code_files::scripts(project.source, CODE_ENDINGS);
    if files.iter().all(|file| file.text != entry_text) {
        files.push(File { path: String::new(), text: entry_text.to_owned() });
    }
    files
}

fn is_in_source(project: &Project<'_>, file: &str) -> bool {
    project.path_from_root(file).is_some() && project.source.has(file)
}

/// Whether the code loads a package that the project lists only for development, as with `ts-node/register`.
pub(super) fn imports_development_dependency(project: &Project<'_>, code: &str) -> bool {
    for line in lines(code) {
        let is_import = line.starts_with("import ") && !line.starts_with("import type");
        if !is_import && !line.contains("require(") {
            continue;
        }

        let module = line.split(['"', '\'']).nth(1).unwrap_or_default();
        let parts = if module.starts_with('@') { 2 } else { 1 };
        let name = module.split('/').take(parts).collect::<Vec<_>>().join("/");
        if project.package.has_only_in_development(&name) {
            return true;
        }
    }
    false
}

/// The port that the script or the code insists on, or else the usual one. The server gets it in `PORT` either way.
pub(super) fn port(script: &str, entry_text: &str) -> u16 {
    let words = shell::words(shell::steps(script).last().unwrap_or(&""));
    let mut numbers = Vec::new();
    for (index, word) in words.iter().enumerate() {
        numbers.extend(word.strip_prefix("PORT=").or(word.strip_prefix("--port=")));
        if word == "-p" || word == "--port" {
            numbers.extend(words.get(index + 1).map(String::as_str));
        }
    }

    let code = lines(entry_text).collect::<Vec<_>>().join("\n");
    if !code.contains("env.PORT") {
        for start in [".listen(", "const port = ", "const PORT = "] {
            let rest = code.split_once(start).map_or("", |(_, rest)| rest);
            numbers.extend(rest.split([',', ')', ';', '\n']).next());
        }
    }
    numbers
        .into_iter()
        .filter_map(|number| number.parse().ok())
        .find(|port| *port >= PORT_MIN)
        .unwrap_or(PORT)
}

/// Whether the running app may need more than the `dependencies` of its own `package.json`.
///
/// `script` has all commands that run in the image: the server, the other processes and the migrations.
pub(super) fn needs_development_dependencies(
    project: &Project<'_>,
    framework: Option<&Framework>,
    dependencies: &Dependencies<'_>,
    script: &str,
) -> Result<bool, GenerateError> {
    let commands = scripts::commands(project, script);
    if !project.members.is_empty()
        || commands.iter().any(|command| may_use_development_tool(project, command))
    {
        return Ok(true);
    }

    // Only a frontend is done with its dependencies after the build.
    let used_directories = used_directories(&commands);
    for subproject in &dependencies.subprojects {
        let is_frontend = frameworks::detect(&subproject.package).is_some_and(|it| it.server.is_none());
        if !is_frontend || used_directories.contains(&subproject.path) {
            return Ok(true);
        }
    }

    // A server of the project's own often imports Vite, although it only calls it in development.
    let Some(framework) = framework else { return Ok(false) };
    if framework.needs_development_tools
        || (framework.is_bundler && project.package.has_only_in_development("vite"))
    {
        return Ok(true);
    }
    if !project.package.has("next") {
        return Ok(false);
    }

    // `next start` loads the configuration, and before version 16 it needs TypeScript for that.
    let config = framework.config_text(project.source)?;
    let has_typed_config = framework.config_file(project.source).is_some_and(|name| name.ends_with("ts"));
    for dependency in project.package.dependencies() {
        let Dependency { name, .. } = dependency;
        let is_imported = config.contains(&format!("\"{name}\"")) || config.contains(&format!("\"{name}/"));
        if is_imported && project.package.has_only_in_development(name) {
            return Ok(true);
        }
        if name == "next"
            && has_typed_config
            && version::installed(&dependencies.lock, &dependency).version < vec![16]
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn may_use_development_tool(project: &Project<'_>, command: &Command) -> bool {
    // A word such as `cross-env` or `ts-node/register` names a package.
    let package = &project.package;
    for word in command.wrapper.iter().chain(&command.words) {
        let name = word.split('/').next().unwrap_or(word);
        let names = [word.clone(), name.to_owned(), format!("{name}-cli")];
        if names.iter().any(|name| package.has_only_in_development(name)) {
            return true;
        }
    }

    let program = command.program();
    let name = PROGRAMS.iter().find(|it| it.name == program).map_or(program, |it| it.package);
    let is_provided = SYSTEM_PROGRAMS.contains(&program) || Manager::named(program).is_some();
    !is_provided && !package.has_in_production(name)
}
