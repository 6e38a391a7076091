//! Keeps an app on the command that version 1.0 has chosen for it, as long as its files still lead to that command.

use super::{
    frameworks::Framework,
    launch::{Launch, Server},
    project::Project,
};
use crate::{
    error::GenerateError,
    source::quoted_after,
    syntax::{is_word, start_instructions},
};
use serde_json::Value;

/// The label that an image has while it keeps the command of version 1.0. Its value is `1.0`.
pub(super) const KEPT_LABEL: &str = "holdfast.start";

/// The scripts that version 1.0 did not start.
const DEVELOPMENT_SERVERS: [&str; 5] = ["vite", "astro", "next dev", "react-scripts", "ng serve"];

/// How the deployed image starts, if version 1.0 has chosen that and the user has not chosen since.
pub(super) fn kept_launch(
    project: &Project<'_>,
    framework: Option<&'static Framework>,
) -> Result<Option<Launch>, GenerateError> {
    let settings = project.source.settings;
    let Some(deployed) = &settings.deployed else { return Ok(None) };
    let is_chosen = settings.start_command.is_some() || settings.output_dir.is_some();
    let is_from_1_0 = deployed.labels.is_empty() || deployed.labels.contains_key(KEPT_LABEL);
    if is_chosen || !is_from_1_0 {
        return Ok(None);
    }

    let runs_nginx = deployed.command.first().is_some_and(|program| program == "nginx");
    let words: Vec<String> =
        deployed.command.iter().map(|word| Value::from(word.as_str()).to_string()).collect();
    let instruction = format!("CMD [{}]\n", words.join(", "));

    Ok(match choice_of_1_0(project)? {
        OldChoice::Folder if runs_nginx => Some(Launch::Folder),
        OldChoice::Site if runs_nginx => Some(Launch::site_of(framework)),
        OldChoice::Script(script) if start_instructions(&script).ends_with(&instruction) => {
            Some(Launch::Server(Server { script, files: Vec::new(), takes_file: false }))
        }
        OldChoice::Folder | OldChoice::Site | OldChoice::Script(_) | OldChoice::Other => None,
    })
}

/// What version 1.0 makes of a project.
enum OldChoice {
    Folder,
    Site,
    Script(String),
    Other,
}

fn choice_of_1_0(project: &Project<'_>) -> Result<OldChoice, GenerateError> {
    let Project { source, package, .. } = project;
    if package.has("next") {
        for extension in ["js", "mjs", "ts", "mts"] {
            if quoted_after(&source.text(&format!("next.config.{extension}"))?, "output") == Some("export") {
                return Ok(OldChoice::Site);
            }
        }
    }
    if let Some(script) = start_script(project) {
        return Ok(OldChoice::Script(script));
    }

    let script = if package.has("next") {
        "next start"
    } else if package.has("@sveltejs/kit") && !package.has("@sveltejs/adapter-static") {
        "node build"
    } else if package.has("astro") && package.has("@astrojs/node") {
        "node dist/server/entry.mjs"
    } else if package.has_any("@sveltejs/kit astro") || (package.has("vite") && source.has("index.html")) {
        return Ok(OldChoice::Site);
    } else if let Some(file) = server_file(project) {
        &format!("node {file}")
    } else if source.has("index.html") && package.script("build").is_none() {
        return Ok(OldChoice::Folder);
    } else {
        return Ok(OldChoice::Other);
    };
    Ok(OldChoice::Script(script.into()))
}

fn start_script(project: &Project<'_>) -> Option<String> {
    let command = project.source.procfile_command.as_deref().unwrap_or("npm start");
    let words: Vec<&str> = command.split_whitespace().filter(|word| *word != "run").collect();
    let ["npm" | "pnpm" | "yarn", name] = words[..] else { return Some(command.into()) };

    let script = project.package.script(name)?;
    if DEVELOPMENT_SERVERS.iter().any(|server| script == *server || script.starts_with(&format!("{server} ")))
    {
        return None;
    }
    match project.package.script(&format!("pre{name}")) {
        Some(before) => Some(format!("{before} && {script}")),
        None => Some(script.to_owned()),
    }
}

fn server_file<'a>(project: &'a Project<'_>) -> Option<&'a str> {
    let has_only_page = project.source.has("index.html") && !project.package.has("express");
    if has_only_page && !project.source.has("server.js") {
        return None;
    }

    let main = project.package.0["main"].as_str().filter(|main| is_word(main));
    let mut files = ["server.js"].into_iter().chain(main).chain(["index.js", "app.js"]);
    files.find(|file| project.source.has(file))
}
