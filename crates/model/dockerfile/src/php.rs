//! PHP: plain scripts, Composer projects and frameworks, on Debian's packages of PHP and Apache.
//!
//! - Only the document root is public.
//! - The build writes no configuration cache that holds values of variables, because the build does not have them.

mod composer;
mod constraint;
mod debugging;
mod extensions;
mod version;

mod env_file;
mod frameworks;
mod laravel;
mod setup;
mod symfony;

mod apache;
mod build;
mod start;

use crate::{
    error::GenerateError,
    generated::{Generated, Start},
    ignore::ignore_comment,
    nginx::{MANY_PAGES, Site},
    node::assets::Assets,
    source::Source,
    syntax::{ARGS_COMMENT, PORT, run_build, start_instructions},
};
use build::BuildSteps;
use composer::Composer;
use frameworks::Framework;
use setup::Setup;
use start::{Launch, Served};
use version::Release;

const COPY_SOURCE: &str = "COPY --chown=app:app . .\n";

/// Everything that has been decided about a project.
struct Plan<'a> {
    source: &'a Source<'a>,
    composer: Option<&'a Composer>,
    framework: Option<&'static Framework>,
    release: &'static Release,
    assets: Option<Assets>,
    setup: Setup,
    launch: Launch,
    steps: BuildSteps,
}

/// Generates a Dockerfile for a project with `composer.json` or `index.php`.
pub(crate) fn generate(source: &Source<'_>) -> Result<Generated, GenerateError> {
    let mut setup = Setup::default();
    let composer = Composer::read(source, &mut setup.notes)?;
    let composer = composer.as_ref();

    let mut framework = None;
    if let Some(composer) = composer {
        framework = frameworks::detect(source, composer);
        setup.ignore_rules.extend([composer.vendor_dir().to_owned(), "auth.json".to_owned()]);
    }
    if let (Some(framework), Some(composer)) = (framework, composer) {
        framework.configure(source, composer, &mut setup)?;
    }

    debugging::check(source, &mut setup.notes)?;
    let release = version::choose(source, composer, framework.and_then(|it| it.outdated_below()))?;
    let launch = Launch::choose(source, framework, &mut setup.notes)?;
    let assets = Assets::detect(source)?;
    let steps = BuildSteps::new(source, composer, assets.as_ref(), &setup);

    Plan { source, composer, framework, release, assets, setup, launch, steps }.into_generated()
}

impl Plan<'_> {
    fn into_generated(self) -> Result<Generated, GenerateError> {
        let mut notes = self.setup.notes.clone();
        notes.extend(self.note_on_own_ignore_file()?);

        let mut generated = Generated::new(self.description(), &self.stages()?, notes);
        generated.evidence = self.evidence();
        generated.build_command = self.steps.summary();
        match self.launch.served {
            Served::Site(folder) => generated.start = Start::Site(Some(folder)),
            Served::DocumentRoot(_) | Served::Nothing => {
                generated.start = Start::Command(self.launch.script);
                generated.needs = self.setup.needs;
            }
        }
        Ok(generated)
    }

    fn description(&self) -> String {
        let name = self.framework.map_or("PHP", |framework| framework.name);
        let mut text = format!("a {name} app on PHP {}", self.release.php);
        match &self.launch.served {
            Served::DocumentRoot(folder) if folder == "." => text += ", served by Apache",
            Served::DocumentRoot(folder) => text += &format!(", served by Apache from {folder}"),
            Served::Site(_) => text = format!("a static site, built with PHP {}", self.release.php),
            Served::Nothing => {}
        }
        if let Some(assets) = &self.assets {
            text += &format!(", with assets built by {}", assets.description);
        }
        text
    }

    fn evidence(&self) -> Vec<String> {
        let mut files = self.source.existing_paths("composer.json composer.lock");
        files.extend(self.framework.and_then(|framework| framework.marker));
        files.extend(self.launch.evidence.as_deref());
        files.extend(self.setup.evidence);
        if self.assets.is_some() {
            files.push("package.json");
        }
        files.into_iter().map(str::to_owned).collect()
    }

    /// A project with its own ignore file does not get the rules that keep a developer's files out of the image.
    fn note_on_own_ignore_file(&self) -> Result<Option<String>, GenerateError> {
        if !self.source.has(".dockerignore") {
            return Ok(None);
        }
        let own_rules = self.source.text(".dockerignore")?;

        let mut paths = Vec::new();
        for rule in &self.setup.ignore_rules {
            if self.source.has(rule) && !own_rules.contains(rule.as_str()) {
                paths.push(rule.as_str());
            }
        }
        if paths.is_empty() {
            return Ok(None);
        }
        Ok(Some(format!(
            "files of this machine would get into the image; add {} to .dockerignore",
            paths.join(", ")
        )))
    }

    fn stages(&self) -> Result<String, GenerateError> {
        let settings = self.source.settings;
        let mut text = ignore_comment(&self.setup.ignore_rules);
        if let Some(assets) = &self.assets {
            text += &format!("{}\n", assets.runtime_stage());
        }
        text += &self.dependencies_stage()?;

        // The assets of a framework end up in its document root, so the image needs neither Node.js nor its modules.
        // Any other build may write files anywhere, and its stage becomes the image.
        let assets_folder = match (self.framework, &self.launch.served, &settings.build_command) {
            (Some(_), Served::DocumentRoot(folder), None) => Some(folder),
            _ => None,
        };

        text += "\nFROM dependencies AS build\n";
        if let Some(assets) = &self.assets {
            text += &format!(
                "USER root\n{}USER app\n{}",
                assets.add_runtime(),
                assets.install_instructions("app")
            );
        }

        if self.assets.is_some()
            && let Some(folder) = assets_folder
        {
            text += &format!("{ARGS_COMMENT}{COPY_SOURCE}{}", self.run(self.steps.assets_script()));
            text += &format!("\nFROM dependencies\n{}{COPY_SOURCE}", self.start_instructions());
            text += &format!("COPY --chown=app:app --from=build /app/{folder} {folder}\n");
            return Ok(text + &self.run(self.steps.script_without_assets()));
        }

        text += &format!("{}{ARGS_COMMENT}{COPY_SOURCE}", self.start_instructions());
        text += &self.run(self.steps.whole_script());
        if let Served::Site(folder) = &self.launch.served {
            let site = Site { directory: folder.clone(), hashed_prefix: None, fallback: MANY_PAGES };
            text += &format!("\n{}", site.labelled_stage("--from=build /app/", &self.labels()));
        }
        Ok(text)
    }

    /// The stage with PHP, Apache and the packages of Composer, which a change of the source leaves as it is.
    fn dependencies_stage(&self) -> Result<String, GenerateError> {
        let packages = extensions::debian_packages(self.composer, self.release, &self.setup.extensions)?;
        let mut text = format!(
            "FROM docker.io/library/debian:{debian}-slim AS dependencies
RUN apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \\
    {packages} \\
    && rm -rf /var/lib/apt/lists/*
RUN useradd --uid 1000 --create-home app && install -d -o app -g app /app /data
",
            debian = self.release.debian,
            packages = packages.join(" "),
        );

        text += &apache::php_instructions(self.release);
        if let Served::DocumentRoot(folder) = &self.launch.served {
            text +=
                &apache::server_instructions(self.source, self.composer, self.release, folder, &self.setup);
        }

        text += "USER app\nWORKDIR /app\n";
        if let Some(composer) = self.composer {
            text += &composer.install_instructions(self.source);
        }

        text += &format!("ENV PORT={PORT} WEB_CONCURRENCY={}", apache::WORKERS);
        for (name, value) in &self.setup.image_env {
            text += &format!(" \\\n    {name}=\"{value}\"");
        }
        Ok(text + "\n")
    }

    fn start_instructions(&self) -> String {
        if matches!(self.launch.served, Served::Site(_)) {
            return String::new();
        }
        self.labels() + &start_instructions(&self.launch.script)
    }

    fn labels(&self) -> String {
        format!("LABEL holdfast.language=php holdfast.version={}\n", self.release.php)
    }

    fn run(&self, script: Option<String>) -> String {
        let Some(mut script) = script else { return String::new() };

        let mut mounts = Vec::new();
        if self.setup.has_import_map {
            script = symfony::with_import_map_cache(&script);
            mounts.push(symfony::IMPORT_MAP_CACHE);
        }
        run_build(self.source.settings, &mounts, &script) + "\n"
    }
}

#[cfg(test)]
mod tests;
