//! What an app with its own Dockerfile needs. A template reads the project's code for that, although it builds nothing.

use super::{
    app::{App, Recipe, Value, Variable},
    example_variables::RANDOM_SECRETS,
    folder::{holds_only_data, relative_to},
    generation,
};
use crate::{
    File, Input, Settings, Translator,
    found_files::Listing,
    laptop::{DataMount, Stack},
    own_dockerfile::Stage,
    passwords::{has_word, is_password_name},
    project::file_name,
    yaml::At,
};
use holdfast_dockerfile::{Generated, Needs, database_path, resolve};
use std::collections::{BTreeMap, BTreeSet};

/// The languages whose templates find needs in the code. Those of PHP depend on the layout of its image.
const LANGUAGES: &str = "python node go rust";
/// The volumes that one Dockerfile can declare.
const VOLUMES_MAX: usize = 4;
/// The names of directories that a `VOLUME` shares with other containers or keeps out of the image, and that hold no data.
const NO_DATA_DIRECTORIES: &str =
    "tmp run log logs cache static staticfiles assets public html www dist node_modules vendor sys";
/// The directories in which a volume would hide files of the base image.
const SYSTEM_DIRECTORIES: &str = "/etc /home /opt /root /usr /usr/share /var /var/lib";

/// What a template makes of the context of a user's own Dockerfile.
pub(super) fn recognise(translator: &Translator<'_>, context: &str) -> Option<Generated> {
    let generated = generation::generate(translator, context, &Settings::default()).ok()?;
    let language = generation::language_of(&generated.dockerfile)?;
    if has_word(LANGUAGES, &language) { Some(generated) } else { None }
}

/// Adds what the user's own images need, as far as no file has said otherwise.
pub(super) fn add_needs(translator: &mut Translator<'_>, app: &mut App) {
    for index in 0..app.builds.len() {
        let build = &app.builds[index];
        let Recipe::Dockerfile { path, target } = &build.recipe else { continue };
        if build.generated.is_some() {
            continue;
        }

        let at = At::new(path, "");
        let stage = Stage::read(&build.dockerfile, target.as_deref());
        let recognised = recognise(translator, &build.context);

        replace_public_secrets(translator, app, index, &stage, &at);
        add_declared_volumes(translator, app, index, &stage, &at);
        if let Some(generated) = recognised {
            generation::add_needs(translator, app, index, &needs_in(&generated, &stage));
            note_migrations(translator, app, index, &generated, &at);
        }
    }
}

/// The needs that do not depend on the template's image, without those that the Dockerfile sets.
fn needs_in(generated: &Generated, stage: &Stage) -> Needs {
    let mut needs = generated.needs.clone();
    needs.release_command = None;
    needs.volumes.clear();
    needs.build_reads_variables = false;

    needs.env.retain(|_, value| value.contains("${") || value == "true");
    needs.env.extend(generated.own_image.env.clone());
    needs.env.retain(|name, _| !stage.env.contains_key(name));
    needs.required_variables.retain(|name| !stage.env.contains_key(name) && !needs.env.contains_key(name));

    // An image that names its database has chosen it.
    let mut database_variables = needs.postgres_parts.keys().chain(&needs.postgres_variable);
    if database_variables.any(|name| stage.env.contains_key(name)) {
        needs.postgres_variable = None;
        needs.postgres_parts.clear();
    }
    needs
}

/// Everyone who has the project knows a secret that its Dockerfile sets. Many set one only for the steps of their build.
fn replace_public_secrets(
    translator: &mut Translator<'_>,
    app: &mut App,
    index: usize,
    stage: &Stage,
    at: &At,
) {
    for (name, value) in &stage.env {
        if value.is_empty() || value.contains('$') || app.value_for(index, name).is_some() {
            continue;
        }

        if has_word(RANDOM_SECRETS, name) {
            app.add_default(index, &Variable::new(name, Value::generated(name), at));
            translator.note(at, format!("the app gets a random {name} in the place of the one in this file"));
        } else if is_password_name(name) && name.contains("PASS") && !translator.has_value(name) {
            let text = format!(
                "everyone who has this file knows its {name}; choose another with: holdfast secrets set {name}"
            );
            translator.note(at, text);
        }
    }
}

/// Gives the app a volume for each `VOLUME` that holds data, as Docker does, for each such mount of the project's Compose
/// file, although that file is not deployed, and for the SQLite files that the Dockerfile names.
fn add_declared_volumes(
    translator: &mut Translator<'_>,
    app: &mut App,
    index: usize,
    stage: &Stage,
    at: &At,
) {
    let working_dir = stage.working_dir.as_deref().unwrap_or("/");
    let mut mounts = Vec::new();
    if index == 0 && app.volumes.is_empty() {
        mounts = data_mounts_of_compose_file(translator);
    }
    for target in stage.volumes.iter().cloned().chain(database_directories(translator, app, index, stage)) {
        mounts.push(DataMount { folder: None, target, variables: BTreeMap::new() });
    }

    for DataMount { target, variables, .. } in mounts.into_iter().take(VOLUMES_MAX) {
        let path = resolve(working_dir, &target);
        let name = path.rsplit('/').next().unwrap_or_default();

        // A volume above the code would hide each later release.
        let has_code = format!("{working_dir}/").starts_with(&format!("{path}/")) || path == "/";
        let is_data =
            !has_word(NO_DATA_DIRECTORIES, name) && !path.starts_with("/var/log/") && !path.contains('$');
        if is_data && !has_code && translator.may_add_volume(&path) {
            app.add_inferred_volume(index, name, &path, at);
            for (name, value) in variables {
                app.add_default(index, &Variable::new(&name, Value::Expression(value), at));
            }
        }
    }
}

/// The directories of the SQLite files that a Dockerfile's `ENV` names. A file that comes with the image is its content.
fn database_directories(
    translator: &mut Translator<'_>,
    app: &App,
    index: usize,
    stage: &Stage,
) -> BTreeSet<String> {
    let working_dir = stage.working_dir.as_deref().unwrap_or("/");
    let mut directories = BTreeSet::new();
    for (name, value) in &stage.env {
        let value = stage.expand(value);
        let Some(path) = database_path(&value).filter(|path| path.starts_with('/')) else { continue };
        // A value that the user has set is not known here, and may name a file in the same directory.
        if app.value_for(index, name).is_some() {
            continue;
        }

        let directory = resolve(path, "..");
        let is_copied = stage.copied_paths.iter().any(|copied| file_name(copied) == file_name(path));
        if is_copied || has_word(SYSTEM_DIRECTORIES, &directory) {
            continue;
        }

        // A volume would hide later changes of the project's own files in that directory.
        let folder = directory.strip_prefix(working_dir).filter(|rest| rest.starts_with('/'));
        let context = &app.builds[index].context;
        if folder.is_none_or(|folder| holds_only_data(translator, &resolve(context, &folder[1..]))) {
            directories.insert(directory);
        }
    }
    directories
}

/// The named volumes and the folders without code that the only app of the project's Compose file mounts.
fn data_mounts_of_compose_file(translator: &mut Translator<'_>) -> Vec<DataMount> {
    let listing = Listing::of(translator.input.folder, &translator.input.directory);
    let Some(name) = listing.default_compose_files().into_iter().next() else { return Vec::new() };
    let files = Vec::from_iter(listing.text(&name).map(|text| File { name, text }));
    let Some(stack) = Stack::of(&Input { files, ..translator.input.clone() }) else { return Vec::new() };
    let [service] = stack.apps()[..] else { return Vec::new() };
    if service.mounts_source {
        return Vec::new();
    }

    let directory = resolve(&translator.input.directory, ".");
    let mut mounts = service.data_mounts.clone();
    mounts.retain(|mount| match &mount.folder {
        Some(folder) => holds_only_data(translator, &relative_to(&directory, folder)),
        None => true,
    });
    mounts
}

/// Says so if the app gets an empty database, and nothing is known to create its tables.
fn note_migrations(translator: &mut Translator<'_>, app: &App, index: usize, generated: &Generated, at: &At) {
    let Some(script) = &generated.needs.release_command else { return };
    let has_task = app.workloads.iter().any(|it| it.is_task() && app.build_index_of(it) == Some(index));
    let dockerfile = &app.builds[index].dockerfile;
    let may_migrate =
        dockerfile.contains("migrat") || dockerfile.contains("upgrade") || dockerfile.contains(".sh");

    if app.first_database().is_some() && !has_task && !may_migrate {
        let text = format!(
            "found no step that migrates the database; to do that in each deploy, add this line to a Procfile: release: {script}"
        );
        translator.note(at, text);
    }
}
