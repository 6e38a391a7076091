//! Puts the Dockerfile of a Python project together.

use super::{
    app::App,
    build::Steps,
    django,
    history::{is_from_first_template, label_instruction},
    installer::Installer,
    other_apps,
    packages::{companions, debian_instruction},
    start::own_command_choice,
    version::{self, Version},
};
use crate::{
    error::GenerateError,
    folder::resolve,
    generated::{Generated, Start},
    nginx::{MANY_PAGES, Site},
    node::assets::Assets,
    settings::Question,
    source::Source,
    syntax::{ARGS_COMMENT, PORT, is_word, run_build, start_instructions},
    versions::PYTHON,
};

const COPY_SOURCE: &str = "COPY --chown=app:app . .\n";
const MKDOCS_FILES: &str = "mkdocs.yml mkdocs.yaml";

/// What the images of apps and of static sites have in common.
struct Builder<'a> {
    source: &'a Source<'a>,
    installer: Installer,
    version: Version,
    steps: Steps,
    /// The frontend in `package.json`, if it is built.
    assets: Option<Assets>,
    notes: Vec<String>,
}

/// Generates a Dockerfile for a Python project.
pub(crate) fn generate(source: &Source<'_>) -> Result<Generated, GenerateError> {
    let builder = Builder::new(source)?;
    if let Some(directory) = &source.settings.output_dir {
        return builder.site(directory);
    }

    let dependencies = &builder.installer.dependencies;
    let app = match django::detect(source, dependencies, &builder.steps)? {
        Some(app) => Some(app),
        None => other_apps::detect(source, dependencies)?,
    };
    match app {
        Some(app) => Ok(builder.app(app)),
        None if !source.existing_paths(MKDOCS_FILES).is_empty() => builder.site("site"),
        None => Err(GenerateError::Undecided(Question {
            reason: "found no manage.py, no Procfile, and no app of a known framework in a file such as main.py or app.py"
                .into(),
            choices: vec![own_command_choice()],
        })),
    }
}

impl<'a> Builder<'a> {
    fn new(source: &'a Source<'a>) -> Result<Self, GenerateError> {
        let mut installer = Installer::detect(source)?;
        let version = version::choose(source, installer.python_range.as_deref(), &installer.dependencies)?;
        let mut notes: Vec<String> = version.note.iter().cloned().collect();
        notes.append(&mut installer.notes);

        let build_command = source.settings.build_command.as_deref();
        let steps = Steps::sort(source, build_command.unwrap_or_default())?;

        // A build command replaces the build of the frontend. An old app has been running without that build.
        let builds_assets = match build_command {
            Some(_) => steps.uses_node,
            None => !is_from_first_template(source.settings),
        };
        let assets = if builds_assets { Assets::detect(source)? } else { None };
        if assets.is_none() && source.has("package.json") {
            notes.push(
                "package.json is not built; to build it, give it a `build` script and run that in `image.build.build_command`"
                    .into(),
            );
        }
        Ok(Self { source, installer, version, steps, assets, notes })
    }

    fn app(mut self, mut app: App) -> Generated {
        app.packages.extend(app.start.packages());
        let dependency_stage = self.dependency_stage(&app.packages, &app.directories);
        self.place_release_steps(&mut app);

        let script = app.start.script();
        let port = app.start.port;
        let start = start_instructions(&script).replacen(&PORT.to_string(), &port.to_string(), 1);
        let stages = format!(
            "{dependency_stage}
FROM dependencies
{instructions}# The server trusts the X-Forwarded headers, which the proxy in front of it sets.
ENV PORT={port} FORWARDED_ALLOW_IPS=* PYTHONUNBUFFERED=1
{labels}{start}{build}",
            instructions = app.instructions,
            labels = label_instruction(self.source.settings, &self.version.number, app.database),
            build = self.build_instructions(),
        );

        self.notes.append(&mut app.notes);
        let mut generated = self.finish(&format!("a {} app", app.framework), &stages, app.evidence);
        generated.start = Start::Command(script);
        generated.own_image = app.own_image;
        generated.needs = app.needs;
        generated.needs.build_reads_variables =
            self.steps.build.iter().any(|step| step.contains("manage.py"));
        generated
    }

    fn site(mut self, directory: &str) -> Result<Generated, GenerateError> {
        let directory = resolve("", directory);
        if !is_word(&directory) || directory.starts_with('/') || directory.starts_with("..") {
            return Err(GenerateError::InvalidOutDir { directory });
        }

        let mut kind = "a static site";
        let mut packages = Vec::new();
        let mut evidence = Vec::new();
        if let Some(file) = self.source.existing_paths(MKDOCS_FILES).first() {
            kind = "an MkDocs site";
            evidence.push((*file).to_owned());
            packages.push("mkdocs");
            if self.source.text(file)?.contains("name: material") {
                packages.push("mkdocs-material");
            }
            if self.source.settings.build_command.is_none() {
                self.steps.build.push(format!("mkdocs build --site-dir {directory}"));
            }
        }

        let dependency_stage = self.dependency_stage(&packages, &[]);
        let site = Site { directory: directory.clone(), hashed_prefix: None, fallback: MANY_PAGES };
        let stages = format!(
            "{dependency_stage}\nFROM dependencies AS build\n{}\n{}{}",
            self.build_instructions(),
            site.stage("--from=build /app/"),
            label_instruction(self.source.settings, &self.version.number, None)
        );

        let mut generated = self.finish(kind, &stages, evidence);
        generated.start = Start::Site(Some(directory));
        Ok(generated)
    }

    /// Moves the steps of the build command that need the database to the release task.
    fn place_release_steps(&mut self, app: &mut App) {
        let script = self.steps.release.join(" && ");
        if script.is_empty() || app.start.script().contains(&script) {
            return;
        }
        self.notes
            .push(format!("a build cannot reach the database, so `{script}` runs in each deploy instead"));
        app.needs.release_command = Some(script);
    }

    /// The stages up to `dependencies`, which also has `packages`, and in which the app's user owns `directories`.
    fn dependency_stage(&mut self, packages: &[&str], directories: &[&str]) -> String {
        let extra_install = self.extra_install(packages);
        let Installer { setup, install, dependencies, needs_git, .. } = &self.installer;

        let mut tools = Vec::new();
        if *needs_git {
            tools.push("git");
        }
        if self.steps.build.iter().any(|step| step.contains("compilemessages")) {
            tools.push("gettext");
        }
        let system = debian_instruction(dependencies, self.version.wheels, &tools);
        let system = PYTHON.fit_installations(&self.version.number, &system);

        let mut node_stage = String::new();
        let mut add_node = String::new();
        let mut node_install = String::new();
        match &self.assets {
            Some(assets) if self.steps.uses_node => {
                node_stage = assets.runtime_stage() + "\n";
                add_node = assets.add_runtime();
                node_install = assets.install_instructions("app");
            }
            Some(assets) => {
                let build = assets.build_instructions(self.source.settings);
                node_stage = format!("{}{build}RUN rm -rf node_modules\n\n", assets.stage());
            }
            None => {}
        }

        let directories = [&["/app", "/opt/venv", "/opt/python"], directories].concat().join(" ");
        format!(
            "{node_stage}FROM {image} AS dependencies
{system}{setup}{add_node}RUN useradd --uid 1000 --create-home app && install -d -o app -g app {directories}
USER app
WORKDIR /app
ENV VIRTUAL_ENV=/opt/venv PATH=/opt/venv/bin:$PATH
{install}{extra_install}{node_install}",
            image = PYTHON.image(&self.version.number),
        )
    }

    /// The instruction that installs what the app needs to run, and the project does not list.
    fn extra_install(&mut self, packages: &[&str]) -> String {
        let dependencies = &self.installer.dependencies;
        let mut requirements = companions(dependencies);
        for name in packages {
            if !dependencies.lists(name) && !requirements.contains(name) {
                requirements.push(name);
            }
        }
        if requirements.is_empty() {
            return String::new();
        }

        self.notes.push(format!(
            "the build also installs {}; to pin versions, list them in your dependencies",
            requirements.join(", ")
        ));
        let mut instruction = format!("RUN {}", self.installer.add_command);
        for requirement in requirements {
            let quote = if is_word(requirement) { "" } else { "'" };
            instruction += &format!(" {quote}{requirement}{quote}");
        }
        instruction + "\n"
    }

    /// The instructions that copy the source and build it.
    fn build_instructions(&self) -> String {
        // The stage `assets` has the source together with what its build has written.
        let has_assets_stage = self.assets.is_some() && !self.steps.uses_node;
        let copy =
            if has_assets_stage { "COPY --from=assets --chown=app:app /app ./\n" } else { COPY_SOURCE };
        let finish = &self.installer.finish;
        if self.steps.build.is_empty() {
            return format!("{copy}{finish}");
        }

        let build = run_build(self.source.settings, &[], &self.steps.build.join(" && "));
        format!("{ARGS_COMMENT}{copy}{finish}{build}\n")
    }

    fn finish(&self, kind: &str, stages: &str, mut evidence: Vec<String>) -> Generated {
        let mut description =
            format!("{kind}, built with {} on Python {}", self.installer.program, self.version.number);
        if !self.installer.file.is_empty() {
            evidence.push(self.installer.file.to_owned());
        }
        if self.source.settings.start_command.is_none() && self.source.procfile_command.is_some() {
            evidence.push("Procfile".into());
        }

        let mut commands = self.steps.build.clone();
        if let Some(assets) = &self.assets {
            description += &format!(" and {}", assets.description);
            evidence.push("package.json".into());
            if !self.steps.uses_node {
                commands.insert(0, assets.build_command.clone());
            }
        }

        let mut generated = Generated::new(description, stages, self.notes.clone());
        generated.evidence = evidence;
        if !commands.is_empty() {
            generated.build_command = Some(commands.join(" && "));
        }
        generated
    }
}
