//! The folders in which an app keeps what its visitors store, as its `.gitignore` shows.

use super::{
    app::{App, Build, Recipe, Role},
    folder::holds_only_data,
    generation::language_of,
};
use crate::{FILE_NAMES, Translator, own_dockerfile::Stage};
use holdfast_dockerfile::resolve;

/// A project that keeps one of these out of its repository writes to it.
const FOLDERS: [&str; 5] = ["data", "uploads", "public/uploads", "static/uploads", "app/static/uploads"];

/// Gives a website a volume for each such folder.
pub(super) fn add_volumes(translator: &mut Translator<'_>, app: &mut App) {
    let Some(index) = app.build_index_of(&app.workloads[0]) else { return };
    let build = &app.builds[index];
    if build.is_site() || app.workloads[0].role != Role::Website {
        return;
    }

    let at = build.at.clone();
    let Some(directory) = directory_in_image(build) else { return };

    for folder in written_folders(translator, build) {
        let path = resolve(&directory, folder);
        if translator.may_add_volume(&path) {
            app.add_inferred_volume(index, folder.rsplit('/').next().unwrap_or(folder), &path, &at);
        }
    }
}

/// The directory of the image that has the project's files, if that is known.
fn directory_in_image(build: &Build) -> Option<String> {
    let target = if let Recipe::Dockerfile { target, .. } = &build.recipe { target.as_deref() } else { None };
    Stage::read(&build.dockerfile, target).working_dir
}

fn written_folders(translator: &mut Translator<'_>, build: &Build) -> Vec<&'static str> {
    let rules = translator.optional_text(&resolve(&build.context, ".gitignore"));

    let mut folders = Vec::new();
    for line in rules.lines() {
        let path = line.trim().trim_end_matches(['*', '/']).trim_start_matches('/');
        let Some(folder) = FOLDERS.into_iter().find(|folder| *folder == path) else { continue };
        if !folders.contains(&folder) && (folder != "data" || is_data_of_app(translator, build)) {
            folders.push(folder);
        }
    }
    folders
}

/// A folder `data` may also hold what a build generates, what a dashboard shows, or the files of a developer's database.
fn is_data_of_app(translator: &mut Translator<'_>, build: &Build) -> bool {
    let has_build = build.generated.as_ref().is_some_and(|it| it.build_command.is_some());
    if has_build && language_of(&build.dockerfile).as_deref() == Some("node") {
        return false;
    }

    for name in FILE_NAMES {
        let compose_file = translator.optional_text(&resolve(&build.context, name));
        let mut mounts = compose_file.lines().filter(|line| line.contains("./data"));
        if mounts.any(|line| line.contains(":/var/lib/") || line.contains(":/data/db")) {
            return false;
        }
    }

    let is_deployed = translator.input.deployed.mounts.iter().any(|(_, _, path)| path.ends_with("/data"));
    is_deployed || holds_only_data(translator, &resolve(&build.context, "data"))
}
