//! Chooses the files that describe the app: those that the user names, those of the deployed image, or those that the
//! project has.

use super::{
    app::{App, Build, Image, Recipe},
    document::{self, Syntax, listed},
    folder::parent,
    generation, heroku, netlify,
    procfile::{self, Line},
};
use crate::{
    FILES_LABEL, FileKind, Translator,
    own_dockerfile::Stage,
    passwords::has_word,
    project::{file_name, inside},
    yaml::At,
};
use holdfast_dockerfile::{GENERATED_HEADER, PROJECT_FILES, resolve};

/// The files of each language by which the user can ask for a generated Dockerfile.
const LANGUAGE_FILES: [(&str, &str); 7] = [
    ("go", "go.mod"),
    ("python", "manage.py pyproject.toml requirements.txt Pipfile"),
    ("php", "composer.json artisan index.php"),
    ("node", "package.json"),
    ("rust", "Cargo.toml"),
    ("hugo", "hugo.toml hugo.yaml config.toml"),
    ("static", "index.html"),
];

/// The label of a built image that names the Procfile if the project had one that was left aside.
pub(super) const UNUSED_LABEL: &str = "holdfast.unused";
const PROCFILE: &str = "Procfile";

/// The kinds of files that each declare all processes and builds of an app.
const PLATFORM_KINDS: [FileKind; 4] = [FileKind::Render, FileKind::Fly, FileKind::Heroku, FileKind::Netlify];

/// Who has chosen the files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// Holdfast has, so a conflict among them is a question.
    Default,
    /// The user has named them.
    Named,
    /// They are those of the deployed image.
    Deployed,
}

/// The files that describe the app.
pub(super) struct Selection {
    pub origin: Origin,
    /// The paths, relative to the project. No two are of one kind.
    pub paths: Vec<String>,
}

/// Chooses the files. An error is recorded if the named files cannot be used together.
pub(super) fn select(translator: &mut Translator<'_>) -> Selection {
    if !translator.input.named_paths.is_empty() {
        return named(translator);
    }
    match translator.deployed_label(FILES_LABEL) {
        // Any Dockerfile can write this label, so it must not lead out of the folder.
        Some(label) if label.split(',').all(|path| inside("", path).is_some()) => deployed(translator, label),
        _ => Selection { origin: Origin::Default, paths: present_files(translator) },
    }
}

/// The files of the project that Holdfast reads without being told.
pub(super) fn present_files(translator: &mut Translator<'_>) -> Vec<String> {
    let mut paths = Vec::from_iter(translator.default_dockerfile("."));
    for name in ["Procfile", "heroku.yml", "render.yaml", "fly.toml"] {
        if translator.exists(name) {
            paths.push(name.to_owned());
        }
    }

    if heroku::describes_app(&document::peek(translator, "app.json", Syntax::Json)) {
        paths.push("app.json".to_owned());
    }
    if paths.is_empty() && netlify::describes_site(translator, "netlify.toml") {
        paths.push("netlify.toml".to_owned());
    }
    paths
}

/// The Dockerfiles that a build does not find by itself, as in `docker/Dockerfile`.
pub(super) fn other_dockerfiles(translator: &mut Translator<'_>) -> Vec<String> {
    let mut paths = Vec::new();
    for directory in [".", "docker"] {
        for name in translator.names_in(directory) {
            let path = resolve(directory, &name);
            let is_for_development = name.to_lowercase().split(['.', '-', '_']).any(is_development_word);
            let is_default = has_word("Dockerfile Containerfile", &path);
            if FileKind::of(&path) == Some(FileKind::Dockerfile) && !is_default && !is_for_development {
                paths.push(path);
            }
        }
    }
    paths
}

fn is_development_word(word: &str) -> bool {
    has_word("dev development local test ci debug", word)
}

/// The file that stands for a generated Dockerfile in a list of files, as in `package.json`.
pub(super) fn project_file(evidence: &[String]) -> Option<&String> {
    evidence.iter().find(|path| !path.contains('/') && FileKind::of(path) == Some(FileKind::Project))
}

fn named(translator: &mut Translator<'_>) -> Selection {
    let mut selection = Selection { origin: Origin::Named, paths: Vec::new() };
    for path in &translator.input.named_paths {
        let path = resolve("", path);
        let at = At::new(&path, "");
        if selection.paths.contains(&path) {
            continue;
        }

        let Some(kind) = FileKind::of(&path).filter(|kind| is_translated(*kind)) else {
            let text = "expected a Dockerfile, Procfile, app.json, heroku.yml, render.yaml, fly.toml or netlify.toml, \
                        or a project's file such as package.json";
            translator.refuse(&at, text);
            continue;
        };

        if !translator.exists(&path) {
            translator.refuse(&at, "there is no such file; check the path");
        } else if path.contains(',') {
            translator.refuse(&at, "the path has a comma, so the image cannot record it; rename the file");
        } else if let Some(other) = selection.rival_of(kind) {
            translator.refuse(&at, format!("cannot be used together with {other}; name only one of them"));
        } else {
            selection.paths.push(path);
        }
    }
    selection
}

const fn is_translated(kind: FileKind) -> bool {
    !matches!(kind, FileKind::Manifest | FileKind::Compose)
}

fn deployed(translator: &mut Translator<'_>, label: &str) -> Selection {
    let mut selection = Selection { origin: Origin::Deployed, paths: Vec::new() };
    for path in label.split(',') {
        let Some(kind) = FileKind::of(path).filter(|kind| is_translated(*kind)) else { continue };
        if selection.rival_of(kind).is_some() {
            continue;
        }

        // The project's file only says where to generate, and the template keeps the language.
        if kind == FileKind::Project || translator.exists(path) {
            selection.paths.push(path.to_owned());
        } else if kind == FileKind::Procfile {
            translator.note(
                &At::new(path, ""),
                "this file is gone, so the app loses the commands that it had from it",
            );
        } else {
            let text = "the app was deployed from this file, which is gone; restore it, or name the files to use with -f";
            translator.refuse(&At::new(path, ""), text);
        }
    }

    // `init --dockerfile` saves the generated Dockerfile so that it is used from then on.
    if let Some(index) = selection.paths.iter().position(|path| FileKind::of(path) == Some(FileKind::Project))
        && parent(&selection.paths[index]) == "."
        && translator.optional_text("Dockerfile").starts_with(GENERATED_HEADER)
    {
        selection.paths[index] = "Dockerfile".to_owned();
    }

    if takes_new_procfile(translator, &selection) {
        selection.paths.push(PROCFILE.to_owned());
    }
    selection
}

/// Whether the project has got a Procfile since it was deployed, and no selected file contradicts it. Adding one is the
/// usual way to give an app a worker or a migration.
fn takes_new_procfile(translator: &mut Translator<'_>, selection: &Selection) -> bool {
    let was_left_aside = translator.deployed_label(UNUSED_LABEL).is_some();
    if was_left_aside || selection.path_of(FileKind::Procfile).is_some() || !translator.exists(PROCFILE) {
        return false;
    }

    let lines = procfile::peek(translator, PROCFILE);
    if lines.iter().any(Line::runs_data_server) {
        return false;
    }
    let Some(web) = lines.iter().find(|line| line.is_web()) else { return true };
    if selection.rival_of(FileKind::Render).is_some() {
        return false;
    }

    let dockerfile = selection.path_of(FileKind::Dockerfile).map(|path| translator.optional_text(path));
    let stage = Stage::read(&dockerfile.unwrap_or_default(), None);
    stage.command().is_none() || stage.runs(&web.command.script)
}

/// The value of [`UNUSED_LABEL`] for an app that is made from these files.
pub(super) fn unused_procfile(translator: &mut Translator<'_>, used: &[String]) -> Option<&'static str> {
    let is_unused = translator.exists(PROCFILE) && used.iter().all(|path| path != PROCFILE);
    if is_unused { Some(PROCFILE) } else { None }
}

impl Selection {
    pub fn path_of(&self, kind: FileKind) -> Option<&str> {
        self.paths.iter().map(String::as_str).find(|path| FileKind::of(path) == Some(kind))
    }

    /// The selected file that decides what a file of this kind would decide too.
    fn rival_of(&self, kind: FileKind) -> Option<&str> {
        let build_kinds = [FileKind::Dockerfile, FileKind::Project];
        if build_kinds.contains(&kind) {
            build_kinds.into_iter().find_map(|rival| self.path_of(rival))
        } else if PLATFORM_KINDS.contains(&kind) {
            PLATFORM_KINDS.into_iter().find_map(|rival| self.path_of(rival))
        } else {
            self.path_of(kind)
        }
    }

    /// The file that messages about the whole project point to.
    pub fn main_file(&self, translator: &mut Translator<'_>) -> String {
        if let Some(path) = self.rival_of(FileKind::Dockerfile) {
            return path.to_owned();
        }
        let mut candidates = PROJECT_FILES.iter().chain(&["Procfile"]);
        (*candidates.find(|name| translator.exists(name)).unwrap_or(&"Dockerfile")).to_owned()
    }

    /// Lets a selected Dockerfile or project's file decide how the image of the main process is built.
    pub fn choose_build(&self, app: &mut App) {
        let Some(path) = self.rival_of(FileKind::Dockerfile) else { return };
        let at = At::new(path, "");
        if !matches!(app.workloads[0].image, Image::Built(_)) {
            app.builds.push(Build::new(".", Recipe::generated(), &at));
            app.workloads[0].image = Image::Built(app.builds.len() - 1);
        }
        let index = app.build_index_of(&app.workloads[0]).expect("the main process has a build");
        let build = &mut app.builds[index];

        if FileKind::of(path) == Some(FileKind::Dockerfile) {
            if !matches!(&build.recipe, Recipe::Dockerfile { path: own, .. } if own == path) {
                build.recipe = Recipe::dockerfile(path);
            }
            return;
        }

        build.context = parent(path).to_owned();
        if !build.is_generated() {
            *build = Build::new(parent(path), Recipe::generated(), &at);
        }
        if self.origin == Origin::Named
            && let Recipe::Generated(settings) = &mut build.recipe
            && let Some((language, _)) =
                LANGUAGE_FILES.iter().find(|(_, names)| has_word(names, file_name(path)))
        {
            settings.language = Some((*language).to_owned());
        }
    }

    /// The files that give this app again if they are named.
    pub fn used_files(&self, app: &App) -> Vec<String> {
        let mut paths = self.paths.clone();
        // Without the project's file in the list, a Dockerfile that is added later would change the build.
        let is_decided = self.rival_of(FileKind::Dockerfile).or(self.path_of(FileKind::Render)).is_some();
        if !is_decided
            && let Some(build) = app.build_of(&app.workloads[0])
            && build.is_generated()
            && let Some(generated) = &build.generated
            && let Some(name) = project_file(&generated.evidence)
        {
            paths.insert(0, resolve(&build.context, name));
        }
        paths
    }

    /// Says which files the project has besides the `used` ones, and how to use them.
    pub fn note_unused_files(&self, translator: &mut Translator<'_>, app: &App, used: &[String]) {
        let mut unused = present_files(translator);
        if app.builds.iter().all(Build::is_generated) {
            unused.extend(other_dockerfiles(translator));
        }
        unused.retain(|path| !used.contains(path) && !builds_with(app, path));
        let Some(first) = unused.first() else { return };

        let reason = match self.origin {
            Origin::Default => "the app is made from",
            Origin::Named => "you have named",
            Origin::Deployed => "the app keeps the files that it was deployed from, which are",
        };
        let mut text = format!("left aside: {}, because {reason} {}", listed(&unused), listed(used));
        if !procfile::peek(translator, first).iter().any(Line::runs_data_server) {
            text += &format!("; to use {first}, {}", translator.naming_advice(&self.with_file(used, first)));
        }
        translator.note(&At::new(first, ""), text);

        if unused.iter().any(|path| path == "Procfile") {
            procfile::note_unused_lines(translator, app, "Procfile");
        }
        if used.iter().all(|path| FileKind::of(path) != Some(FileKind::Procfile)) {
            generation::note_procfile_start(translator, app);
        }
    }

    /// The `used` files with one more, and without those that cannot be used together with it.
    fn with_file(&self, used: &[String], path: &str) -> Vec<String> {
        let with_used = Self { origin: self.origin, paths: used.to_vec() };
        let rival = FileKind::of(path).and_then(|kind| with_used.rival_of(kind));
        let mut paths: Vec<String> =
            used.iter().filter(|other| Some(other.as_str()) != rival).cloned().collect();
        paths.push(path.to_owned());
        paths
    }
}

fn builds_with(app: &App, dockerfile: &str) -> bool {
    app.builds
        .iter()
        .any(|build| matches!(&build.recipe, Recipe::Dockerfile { path, .. } if path == dockerfile))
}
