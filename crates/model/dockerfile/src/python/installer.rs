//! Installs the dependencies with pip, uv, Poetry, Pipenv or PDM, into one environment at `/opt/venv`.
//!
//! The packages from a registry are installed before the source is copied. The project's own packages follow it.

use super::{
    code::Code,
    dependencies::{Dependencies, package_name},
    history::is_from_first_template,
};
use crate::{
    error::GenerateError,
    folder::resolve,
    source::{Source, lines},
    syntax::{copy_for_install, is_word},
};
use serde_json::Value;

/// The requirements of production, with the preferred file first.
const REQUIREMENTS_FILES: &str = "requirements.txt requirements/production.txt requirements/prod.txt";
/// The files that are followed through `-r` and `-c`.
const INCLUDED_FILES_MAX: usize = 32;

const PIP_INSTALL: &str = "pip install --no-cache-dir";
const CREATE_ENVIRONMENT: &str = "RUN python -m venv /opt/venv\n";
/// Removes the lines that name a folder of the project. [`local_path`] recognises the same lines.
const REMOVE_LOCAL_LINES: &str = r"sed -E '/^\s*((-e|--editable)[ =]*)?(file:)?\./d'";

/// How the dependencies are installed.
#[derive(Default)]
pub(super) struct Installer {
    pub program: &'static str,
    /// The file that decides the versions.
    pub file: &'static str,
    /// The instructions that run as root.
    pub setup: String,
    /// The instructions that install the listed dependencies.
    pub install: String,
    /// The command that installs further packages.
    pub add_command: &'static str,
    /// The instructions that follow the copy of the source.
    pub finish: String,
    pub dependencies: Dependencies,
    /// The versions of Python that the project allows.
    pub python_range: Option<String>,
    /// Whether a dependency comes from a Git repository.
    pub needs_git: bool,
    pub notes: Vec<String>,
}

impl Installer {
    pub fn detect(source: &Source<'_>) -> Result<Self, GenerateError> {
        let pyproject = read_toml(source, "pyproject.toml")?;
        let has_project = pyproject["project"].is_object();
        let requirements = source.existing_paths(REQUIREMENTS_FILES).first().copied();

        // Version 1.0 has used uv for each project that had none of these files.
        let has_used_uv = is_from_first_template(source.settings)
            && source.existing_paths("requirements.txt poetry.lock pdm.lock Pipfile").is_empty();

        let mut installer = if has_project && (source.has("uv.lock") || has_used_uv) {
            uv(source, &pyproject)
        } else if let Some(file) = requirements {
            pip(source, file)?
        } else if source.has("pdm.lock") {
            pdm(source, &pyproject)
        } else if source.has("poetry.lock") || pyproject["tool"]["poetry"].is_object() {
            poetry(source, &pyproject)
        } else if source.has("Pipfile") {
            pipenv(source)?
        } else if has_project {
            uv(source, &pyproject)
        } else {
            without_list(source)?
        };

        if let Some(file) = requirements
            && installer.file == file
            && let Some(lock) = source.existing_paths("poetry.lock pdm.lock Pipfile.lock").first()
        {
            installer.notes.push(format!("{lock} is not used; to install from it, remove {file}"));
        }
        if installer.dependencies.is_unpinned() && !installer.file.ends_with(".lock") {
            let file = installer.file;
            installer.notes.push(format!(
                "{file} pins no versions, so the build takes the newest; if the code is older, pin those that it was written for"
            ));
        }

        let poetry_range = pyproject["tool"]["poetry"]["dependencies"]["python"].as_str();
        if let Some(range) = pyproject["project"]["requires-python"].as_str().or(poetry_range) {
            installer.python_range.get_or_insert(range.to_owned());
        }
        Ok(installer)
    }

    /// Begins the installer of a tool that reads `pyproject.toml` and the lock file `lock`.
    fn with_lock(source: &Source<'_>, pyproject: &Value, lock: &'static str) -> Self {
        let mut dependencies = Dependencies::default();
        for requirement in strings(&pyproject["project"]["dependencies"]) {
            dependencies.add_requirement(requirement);
        }
        dependencies.add_table(&pyproject["tool"]["poetry"]["dependencies"]);

        // The tool can read a lock file that is too large to be read here.
        let lock_text = source.text(lock).unwrap_or_default();
        dependencies.add_lock_file(&lock_text);

        let metadata = pyproject.to_string();
        Self {
            file: if source.has(lock) { lock } else { "pyproject.toml" },
            add_command: PIP_INSTALL,
            needs_git: lock_text.contains("git = ")
                || metadata.contains("git+")
                || metadata.contains("\"git\":"),
            dependencies,
            ..Self::default()
        }
    }
}

fn uv(source: &Source<'_>, pyproject: &Value) -> Installer {
    let mut installer = Installer::with_lock(source, pyproject, "uv.lock");
    let settings = &pyproject["tool"]["uv"];
    let mut files = source.existing_paths("pyproject.toml uv.lock uv.toml");

    // With dynamic metadata, a workspace or a local package, uv needs the source to make a lock file or to check one.
    let needs_source = !pyproject["project"]["dynamic"].is_null()
        || !settings["workspace"].is_null()
        || !settings["sources"].is_null()
        || has_local_dependency(pyproject);
    let locked = if source.has("uv.lock") { " --locked" } else { "" };
    let mut options = format!("{locked} --no-install-project");
    if needs_source && source.has("uv.lock") {
        options = " --frozen --no-install-local".into();
    } else if needs_source {
        files = vec!["."];
        installer
            .notes
            .push("every change installs the dependencies again; to avoid that, run `uv lock`".into());
    }

    if needs_source || pyproject["build-system"].is_object() || settings["package"] == true {
        installer.finish = format!("RUN uv sync --no-dev{locked} --inexact\n");
    }
    Installer {
        program: "uv",
        setup: format!(
            "RUN {PIP_INSTALL} 'uv==0.13.*'\n\
             ENV UV_PROJECT_ENVIRONMENT=/opt/venv UV_PYTHON_DOWNLOADS=never UV_NO_CACHE=1 UV_NO_SYNC=1\n"
        ),
        install: format!(
            "{}RUN uv sync --no-dev{options} --compile-bytecode\n",
            copy_for_install("app", &files)
        ),
        add_command: "uv pip install --compile-bytecode",
        ..installer
    }
}

fn poetry(source: &Source<'_>, pyproject: &Value) -> Installer {
    let settings = &pyproject["tool"]["poetry"];
    let install = "RUN poetry install --no-interaction --no-cache --only main";

    // Many apps are declared as packages and are none. Poetry fails if it is asked to install such an app.
    let name = pyproject["project"]["name"].as_str().or(settings["name"].as_str()).unwrap_or_default();
    let module = package_name(name).replace('-', "_");
    let has_package =
        settings["packages"].is_array() || source.has(&module) || source.has(&format!("src/{module}"));
    let has_scripts = settings["scripts"].is_object() || pyproject["project"]["scripts"].is_object();
    let needs_root = has_package && settings["package-mode"] != false && (has_scripts || source.has("src"));

    let finish = if needs_root {
        format!("{install}\n")
    } else if has_local_dependency(pyproject) {
        format!("{install} --no-root\n")
    } else {
        String::new()
    };
    let copy = copy_for_install("app", &source.existing_paths("pyproject.toml poetry.lock"));
    Installer {
        program: "Poetry",
        setup: install_tool("poetry", "'poetry<3'"),
        install: format!("{CREATE_ENVIRONMENT}{copy}{install} --no-root --no-directory --compile\n"),
        finish,
        ..Installer::with_lock(source, pyproject, "poetry.lock")
    }
}

fn pdm(source: &Source<'_>, pyproject: &Value) -> Installer {
    let copy = copy_for_install("app", &["pyproject.toml", "pdm.lock"]);
    let export = "pdm export --prod --no-hashes --expandvars";
    let is_package =
        pyproject["build-system"].is_object() && pyproject["tool"]["pdm"]["distribution"] != false;

    let mut installer = Installer {
        program: "PDM",
        // PDM 2.29 allows hishel 2, and fails with it.
        setup: install_tool("pdm", "'pdm>=2.20,<3' 'hishel<2'") + "ENV PDM_CHECK_UPDATE=false\n",
        install: format!("{CREATE_ENVIRONMENT}{copy}RUN pdm --no-cache sync --prod --no-self\n"),
        ..Installer::with_lock(source, pyproject, "pdm.lock")
    };
    if has_local_dependency(pyproject) {
        installer.install = format!("{CREATE_ENVIRONMENT}{copy}{}", install_exported(export));
    }
    if is_package || has_local_dependency(pyproject) {
        installer.finish = "RUN pdm --no-cache sync --prod\n".into();
    }
    installer
}

fn pipenv(source: &Source<'_>) -> Result<Installer, GenerateError> {
    let pipfile = read_toml(source, "Pipfile")?;
    let lock: Value =
        serde_json::from_str(&source.text("Pipfile.lock").unwrap_or_default()).unwrap_or_default();

    let mut dependencies = Dependencies::default();
    dependencies.add_table(&pipfile["packages"]);
    dependencies.add_table(&lock["default"]);

    let has_lock = source.has("Pipfile.lock");
    let packages = pipfile["packages"].to_string();
    let mut install = if has_lock { "RUN pipenv sync\n" } else { "RUN pipenv install\n" }.to_owned();
    let mut files = source.existing_paths("Pipfile Pipfile.lock");
    let mut finish = String::new();
    let mut notes = Vec::new();

    let has_local_package = packages.contains("\"path\":") || packages.contains("\"file\":\".");
    if has_local_package && has_lock {
        finish = std::mem::replace(&mut install, install_exported("pipenv requirements"));
    } else if has_local_package {
        files = vec!["."];
        notes.push("every change installs the dependencies again; to avoid that, run `pipenv lock`".into());
    }

    let requires = &pipfile["requires"];
    let python = requires["python_full_version"].as_str().or(requires["python_version"].as_str());
    Ok(Installer {
        program: "Pipenv",
        file: if has_lock { "Pipfile.lock" } else { "Pipfile" },
        setup: install_tool("pipenv", "'pipenv<2028'")
            + "ENV PIPENV_VERBOSITY=-1 PIPENV_CACHE_DIR=/tmp/pipenv\n",
        install: format!("{CREATE_ENVIRONMENT}{}{install}", copy_for_install("app", &files)),
        add_command: PIP_INSTALL,
        finish,
        dependencies,
        python_range: python.map(str::to_owned),
        needs_git: packages.contains("git+") || packages.contains("\"git\":"),
        notes,
    })
}

/// A file of requirements, and those that it includes.
#[derive(Default)]
struct Requirements {
    /// The files and folders that pip reads while it installs from a registry.
    paths: Vec<String>,
    /// The files among them that name folders of the project.
    files_with_local_lines: Vec<String>,
    /// What the packages in those folders depend on.
    local_requirements: Vec<String>,
    dependencies: Dependencies,
    needs_git: bool,
    /// Whether pip reads a path that cannot be copied alone.
    needs_source: bool,
}

/// What the lines of a file mean to pip.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Requirements,
    Constraints,
}

impl Requirements {
    fn read(&mut self, source: &Source<'_>, path: &str, role: Role) -> Result<(), GenerateError> {
        if !self.add_path(source, path) {
            return Ok(());
        }
        let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);

        for line in lines(&source.text(path)?) {
            let line = line.split(" #").next().unwrap_or(line).trim_end();
            self.needs_git |= line.contains("git+");

            if let Some(included) = option_value(line, &["--requirement", "-r"]) {
                self.read(source, &resolve(directory, included), role)?;
            } else if let Some(included) = option_value(line, &["--constraint", "-c"]) {
                self.read(source, &resolve(directory, included), Role::Constraints)?;
            } else if let Some(folder) = option_value(line, &["--find-links", "-f"]) {
                self.add_path(source, &resolve(directory, folder));
            } else if let Some(local) = local_path(line) {
                self.files_with_local_lines.push(path.to_owned());
                self.local_requirements.extend(requirements_of_package(source, &local)?);
            } else if role == Role::Constraints {
                self.dependencies.add_constraint(line);
            } else if !line.starts_with('-') {
                // A path without a leading dot, such as `wheels/a.whl` or `a @ file:a`, is no name in a registry.
                let is_path = line.contains("file:") || (line.contains('/') && !line.contains("://"));
                self.needs_source |= is_path;
                self.dependencies.add_requirement(line);
            } else if option_value(line, &["--editable", "-e"]).is_some() && !line.contains("://") {
                self.needs_source = true;
            }
        }
        Ok(())
    }

    /// Returns whether the path is new, and in the project.
    fn add_path(&mut self, source: &Source<'_>, path: &str) -> bool {
        let is_outside = path.starts_with(['/', '~']) || path.starts_with("..") || path.contains(':');
        if is_outside || !source.has(path) || self.paths.iter().any(|known| known == path) {
            return false;
        }
        if !is_word(path) || self.paths.len() >= INCLUDED_FILES_MAX {
            self.needs_source = true;
            return false;
        }
        self.paths.push(path.to_owned());
        true
    }
}

fn pip(source: &Source<'_>, file: &'static str) -> Result<Installer, GenerateError> {
    let mut requirements = Requirements::default();
    requirements.read(source, file, Role::Requirements)?;
    let install_listed = format!("RUN {PIP_INSTALL} -r {file}\n");

    let mut installer = pip_installer(file, &requirements.local_requirements, requirements.dependencies);
    installer.needs_git |= requirements.needs_git;
    if requirements.needs_source {
        installer.install += &(copy_for_install("app", &["."]) + &install_listed);
        installer.notes.push(format!(
            "every change installs the dependencies again, because {file} names a path; to avoid that, begin the path with ./"
        ));
        return Ok(installer);
    }

    installer.install += "# The dependencies are installed again only when these files change.\n";
    for path in &requirements.paths {
        installer.install += &format!("COPY --chown=app:app {path} {path}\n");
    }

    // The copy of the source restores the removed lines, and pip then finds everything else installed.
    if !requirements.files_with_local_lines.is_empty() {
        requirements.files_with_local_lines.dedup();
        let files = requirements.files_with_local_lines.join(" ");
        installer.install += &format!("RUN {REMOVE_LOCAL_LINES} -i {files}\n");
        installer.finish.clone_from(&install_listed);
    }
    installer.install += &install_listed;
    installer.install += &install_requirements(&requirements.local_requirements);
    Ok(installer)
}

/// The installer for a project that has at most a `setup.py`.
fn without_list(source: &Source<'_>) -> Result<Installer, GenerateError> {
    let requirements = requirements_of_package(source, ".")?;
    let mut installer = pip_installer("", &requirements, Dependencies::default());
    if !requirements.is_empty() {
        installer.file = "setup.py";
        installer.install += &install_requirements(&requirements);
    }
    Ok(installer)
}

fn pip_installer(file: &'static str, requirements: &[String], mut dependencies: Dependencies) -> Installer {
    for requirement in requirements {
        dependencies.add_requirement(requirement);
    }
    Installer {
        program: "pip",
        file,
        install: CREATE_ENVIRONMENT.into(),
        add_command: PIP_INSTALL,
        dependencies,
        needs_git: requirements.iter().any(|requirement| requirement.contains("git+")),
        ..Installer::default()
    }
}

/// The instruction that installs these requirements, each as a JSON string.
fn install_requirements(requirements: &[String]) -> String {
    if requirements.is_empty() {
        return String::new();
    }
    let mut words: Vec<&str> = PIP_INSTALL.split(' ').collect();
    words.extend(requirements.iter().map(String::as_str));
    format!("RUN {}\n", Value::from(words))
}

/// The instruction that installs what a tool exports from its lock file, except for the project's own packages.
fn install_exported(export: &str) -> String {
    format!(
        "RUN {export} > /tmp/locked.txt && {REMOVE_LOCAL_LINES} -i /tmp/locked.txt && sed -i /file:/d /tmp/locked.txt \\\n    \
         && {PIP_INSTALL} -r /tmp/locked.txt\n"
    )
}

/// The instruction that installs a tool apart from the app's packages, so that their versions cannot conflict.
fn install_tool(name: &str, requirements: &str) -> String {
    format!(
        "RUN python -m venv /opt/{name} && /opt/{name}/bin/{PIP_INSTALL} {requirements} \\\n    \
         && ln -s /opt/{name}/bin/{name} /usr/local/bin/\n"
    )
}

/// What the package in a folder of the project depends on, as far as its metadata says so in plain strings.
fn requirements_of_package(source: &Source<'_>, folder: &str) -> Result<Vec<String>, GenerateError> {
    if folder.starts_with("..") {
        return Ok(Vec::new());
    }
    let pyproject = read_toml(source, &resolve(folder, "pyproject.toml"))?;
    let mut requirements: Vec<String> =
        strings(&pyproject["project"]["dependencies"]).map(str::to_owned).collect();

    for statement in Code::parse(&source.text(&resolve(folder, "setup.py"))?).statements {
        let Some((_, rest)) = statement.text.split_once("install_requires") else { continue };
        let Some(list) = rest.trim_start_matches([' ', '=']).strip_prefix('[') else { continue };

        // The parts are in turn outside of quotes and inside.
        let mut parts = list.split(['"', '\'']);
        while parts.next().is_some_and(|outside| !outside.contains(']')) {
            requirements.extend(parts.next().map(str::to_owned));
        }
    }

    // The installation after the copy of the source takes care of those with conditions or paths.
    requirements
        .retain(|it| it.starts_with(char::is_alphanumeric) && !it.contains(';') && !it.contains("file:"));
    Ok(requirements)
}

/// The folder of the project that a line of requirements names, as in `-e .` or `./libs/tools[extra]`.
fn local_path(line: &str) -> Option<String> {
    let target = option_value(line, &["--editable", "-e"]).unwrap_or(line).trim_start_matches("file:");
    if !target.starts_with('.') {
        return None;
    }
    Some(resolve("", target.split(['[', ' ', '#']).next()?))
}

fn option_value<'a>(line: &'a str, names: &[&str]) -> Option<&'a str> {
    let value = names.iter().find_map(|name| line.strip_prefix(name))?;
    Some(value.trim_start_matches([' ', '=']))
}

fn has_local_dependency(pyproject: &Value) -> bool {
    pyproject["tool"]["poetry"]["dependencies"].to_string().contains("\"path\":")
        || strings(&pyproject["project"]["dependencies"]).any(|requirement| requirement.contains("file:"))
}

fn strings(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn read_toml(source: &Source<'_>, path: &str) -> Result<Value, GenerateError> {
    toml::from_str(&source.text(path)?)
        .map_err(|error| GenerateError::InvalidToml { path: path.to_owned(), error })
}
