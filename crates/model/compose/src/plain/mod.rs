//! Translates a project without Compose files: its own or a generated Dockerfile, its Procfile, and the files that
//! describe it for Heroku, Render, Fly or Netlify.
//!
//! Each source adds to one [`App`], and an earlier source wins over a later one: the user's settings, the platform's
//! file and the Procfile, the needs of the framework, and last `.env.example`.
//!
//! - Each key of a platform's file is used, or named in a note.
//! - An app that is deployed keeps its files, its databases and its volumes, and is asked no question about them.
//! - An app that version 1.0 has deployed keeps the manifest of that version.

mod app;
mod document;
mod folder;
mod selection;

mod fly;
mod heroku;
mod netlify;
mod procfile;
mod render;

mod companions;
mod example_variables;
mod frameworks;
mod generation;
mod own_image;
mod questions;
mod written_folders;

mod kept_data;
mod manifest;
mod port;
mod values;
mod version_1;

pub(crate) use questions::fault_of_stack;

use crate::{FileKind, Input, Message, Translation, Translator, yaml::At};
use app::{App, Build, Recipe};
use selection::{Origin, Selection};

/// Translates a project without Compose files into a manifest. The process named `web` gets a public route.
pub(crate) fn translate(input: &Input<'_>) -> Result<Translation, Vec<Message>> {
    let mut translator = Translator::new(input);
    // The project has no Compose files. This call is needed only because it also reads the variables in `.env`.
    translator.load_compose_files();
    let compose_root = None;
    let name = translator.app_name(compose_root);

    if version_1::has_deployed(&mut translator) {
        return version_1::translate(translator, &name);
    }

    let mut selection = selection::select(&mut translator);
    let Some(mut app) = describe(&mut translator, &mut selection) else { return Err(translator.errors) };

    companions::add_queues(&mut app);
    frameworks::add_needs(&mut translator, &mut app);
    own_image::add_needs(&mut translator, &mut app);
    let uses_dot_env = example_variables::add_public_defaults(&mut translator, &mut app);
    example_variables::add(&mut translator, &mut app);
    written_folders::add_volumes(&mut translator, &mut app);
    kept_data::settle_servers(&mut translator, &mut app);
    kept_data::settle_volumes(&mut translator, &mut app);
    companions::allow_plain_connections(&mut translator, &mut app);
    values::settle(&mut translator, &mut app);

    if !uses_dot_env {
        translator.note_dot_env(app.builds.iter().find_map(|build| build.generated.as_ref()));
    }

    let files = selection.used_files(&app);
    selection.note_unused_files(&mut translator, &app, &files);
    manifest::write(translator, &name, &app, files)
}

/// The app as the selected files describe it, with the text of each Dockerfile. There is none after an error.
fn describe(translator: &mut Translator<'_>, selection: &mut Selection) -> Option<App> {
    if selection.origin == Origin::Default {
        questions::choose_files(translator, selection);
    }
    if !translator.errors.is_empty() {
        return None;
    }

    let mut app = platform_app(translator, selection)?;
    selection.choose_build(&mut app);
    if let Some(path) = selection.path_of(FileKind::Procfile) {
        let lines = procfile::read(translator, path);
        procfile::add(translator, &mut app, &lines);
    }
    if let Some(path) = selection.path_of(FileKind::AppJson) {
        heroku::add_app_json(translator, &mut app, path);
    }
    generation::apply_settings(translator, &mut app);
    if !translator.errors.is_empty() {
        return None;
    }

    generation::complete_builds(translator, &mut app);
    questions::check_production(translator, selection, &app);
    if translator.errors.is_empty() { Some(app) } else { None }
}

/// The processes and builds that a platform's file declares, or else one process `web`.
fn platform_app(translator: &mut Translator<'_>, selection: &Selection) -> Option<App> {
    if let Some(path) = selection.path_of(FileKind::Render) {
        return render::read(translator, path);
    }
    if let Some(path) = selection.path_of(FileKind::Fly) {
        return fly::read(translator, path);
    }
    if let Some(path) = selection.path_of(FileKind::Heroku) {
        return heroku::read_heroku_yml(translator, path);
    }
    if let Some(path) = selection.path_of(FileKind::Netlify) {
        return netlify::read(translator, path);
    }

    let at = At::new(&selection.main_file(translator), "");
    Some(App::with_web(Build::new(".", Recipe::generated(), &at)))
}

#[cfg(test)]
mod tests;
