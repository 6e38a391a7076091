//! Docker, Podman and Buildah: which one is there, and its command for a build.
//!
//! The manifest may come from a stranger's repository. So a build gets no file from outside the project, and none of
//! Holdfast's own variables.

use super::push::Target;
use crate::{
    failure::Failure,
    manifest::{Build, BuildSecret},
};
use holdfast_api::Code;
use std::{
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The variable that chooses an engine.
const VARIABLE: &str = "HOLDFAST_BUILDER";
/// The variable that names the `registries.conf` of Podman and Buildah.
const REGISTRIES: &str = "CONTAINERS_REGISTRIES_CONF";
/// In the order in which they are tried.
const ENGINES: [Engine; 3] = [Engine("docker"), Engine("podman"), Engine::BUILDAH];
/// Lines of a tool's output that an error repeats.
const ERROR_LINES: usize = 20;

/// A program that builds and keeps images.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Engine(&'static str);

pub(super) fn failed(what: impl Into<String>, next: &str) -> Failure {
    Failure::new(Code::BuildFailed, what, next)
}

impl Engine {
    pub(super) const BUILDAH: Self = Self("buildah");

    /// The first one that works. Docker needs its daemon and `buildx`.
    pub(super) fn for_builds() -> Result<Self, Failure> {
        let works = |engine: &Self| match engine.0 {
            // Podman may be installed under that name, and needs other flags.
            "docker" => {
                engine.run(&["version"]).is_ok()
                    && engine.run(&["buildx", "version"]).is_ok_and(|output| !output.starts_with(b"buildah"))
            }
            _ => engine.run(&["--version"]).is_ok(),
        };
        Self::candidates()?.into_iter().find(works).ok_or_else(|| {
            let what = "no builder was found: image.build needs docker with buildx and a running daemon, podman or buildah";
            failed(what, "install one of them, as with: sudo apt install buildah")
        })
    }

    /// The first one that has an image.
    pub(super) fn with_image(name: &str) -> Result<Self, Failure> {
        let has = |engine: &Self| engine.run(&["inspect", "--type", "image", "--", name]).is_ok();
        Self::candidates()?.into_iter().find(has).ok_or_else(|| {
            let what = format!("neither docker, podman nor buildah has the image {name} for this user");
            Failure::new(Code::ImageNotFound, what, "build or pull it, or use image.build")
        })
    }

    fn candidates() -> Result<Vec<Self>, Failure> {
        let Some(name) = std::env::var(VARIABLE).ok().filter(|name| !name.is_empty()) else {
            return Ok(ENGINES.to_vec());
        };
        let chosen = ENGINES.into_iter().find(|engine| engine.0 == name).map(|engine| vec![engine]);
        chosen.ok_or_else(|| {
            Failure::usage(format!("{VARIABLE} is {name}"), "set it to docker, podman or buildah")
        })
    }

    /// Whether Buildah may see its images.
    pub(super) fn shares_storage(self) -> bool {
        self.0 != "docker"
    }

    /// Runs it, and returns its output.
    pub(super) fn run(self, arguments: &[&str]) -> Result<Vec<u8>, Failure> {
        self.finish(Command::new(self.0).args(arguments), arguments[0])
    }

    fn finish(self, command: &mut Command, verb: &str) -> Result<Vec<u8>, Failure> {
        let own = std::env::vars_os()
            .map(|(name, _)| name)
            .filter(|name| name.to_string_lossy().starts_with("HOLDFAST_"));
        own.for_each(|name| _ = command.env_remove(name));
        let output = command.stdin(Stdio::null()).output();
        let output = output.map_err(|error| {
            failed(format!("cannot run {}: {error}", self.0), "check that it is installed")
        })?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text);
        let last = text.lines().skip(text.lines().count().saturating_sub(ERROR_LINES));
        let what = last
            .fold(format!("{} {verb} ended with {}", self.0, output.status), |all, line| all + "\n" + line);
        Err(failed(what, "correct what its output says; nothing was deployed"))
    }

    /// Builds an image for the hosts, and returns its name in the engine.
    pub(super) fn build(self, target: &Target<'_>, build: &Build, home: &Path) -> Result<String, Failure> {
        let context = inside(&home.join(&build.context), home)?;
        let form = target.context.form;
        // One name for each build, so that builds do not take each other's, and the engine keeps their cache.
        let key = holdfast_oci::digest_of(format!("{context:?} {build:?}").as_bytes());
        let name = format!("localhost/holdfast/{}:{}", target.repository.app, &key.hex()[..12]);
        let mut command = Command::new(self.0);
        match self.0 {
            "docker" => {
                command.args(["buildx", "build", "--load"]).env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1")
            }
            // The OCI format would drop `HEALTHCHECK` and `SHELL`.
            _ => command.args(["build", "--layers", "--format=docker"]),
        };
        command.arg(format!("--platform={}", target.platform)).arg(format!("--tag={name}"));
        command.args(build.target.iter().map(|stage| format!("--target={stage}")));
        command.args(build.args.iter().map(|(name, value)| format!("--build-arg={name}={value}")));
        let scratch = super::layers::scratch()?;
        let write = |name: &str, text: &[u8]| {
            let path = scratch.path().join(name);
            let written = std::fs::File::create_new(&path).and_then(|mut file| file.write_all(text));
            written
                .map(|()| path)
                .map_err(|error| Failure::local(format!("cannot write a temporary file: {error}")))
        };
        for (id, secret) in &build.secrets {
            command.arg(format!("--secret=id={id},{}", secret_source(id, secret, home)?));
        }
        if let Some(settings) = registry_settings().and_then(|settings| with_docker_hub(&settings)) {
            command.env(REGISTRIES, write("registries.conf", settings.as_bytes())?);
        }
        let dockerfile = match (&build.dockerfile_inline, &build.dockerfile) {
            (Some(text), _) => write("Dockerfile", text.as_bytes())?,
            (None, Some(path)) => inside(&context.join(path), home)?,
            (None, None) => inside(&context.join("Dockerfile"), home)
                .or_else(|none| inside(&context.join("Containerfile"), home).or(Err(none)))?,
        };
        command.arg("--file").arg(dockerfile).arg(&context);
        form.note(&crate::output::plain(&format!(
            "building {} for {} with {}",
            context.display(),
            target.platform,
            self.0
        )));
        if form.is_text() {
            command.stdout(std::io::stderr()).stderr(Stdio::inherit());
        }
        self.finish(&mut command, "build").map(|_| name)
    }
}

/// The `registries.conf` that Podman and Buildah would read.
fn registry_settings() -> Option<String> {
    let own = std::env::home_dir().map(|home| home.join(".config/containers/registries.conf"));
    let path = std::env::var_os(REGISTRIES).map(PathBuf::from).or(own.filter(|own| own.exists()));
    std::fs::read_to_string(path.unwrap_or_else(|| "/etc/containers/registries.conf".into())).ok()
}

/// Those settings with Docker Hub for short names, unless they say where to look. Debian's refuse `FROM nginx`.
fn with_docker_hub(settings: &str) -> Option<String> {
    const KEY: &str = "unqualified-search-registries";
    // The second is the older format, which cannot be mixed with this one.
    let decides = |line: &str| line.starts_with(KEY) || line.starts_with("[registries");
    (!settings.lines().map(str::trim_start).any(decides))
        .then(|| format!("{KEY} = ['docker.io']\n{settings}"))
}

/// Where a builder finds a secret, as its option says it.
fn secret_source(id: &str, secret: &BuildSecret, home: &Path) -> Result<String, Failure> {
    let refused = |why: String, next| Err(failed(format!("the build secret {id} {why}"), next));
    match secret {
        BuildSecret::File(path) => match inside(&home.join(path), home)?.display().to_string() {
            path if path.contains([',', '"']) => {
                refused(format!("is in {path}"), "use a path without commas and quotes")
            }
            path => Ok(format!("src={path}")),
        },
        BuildSecret::Env(name) if name.starts_with("HOLDFAST_") => {
            refused(format!("asks for {name}, which no build gets"), "use another variable")
        }
        BuildSecret::Env(name) if std::env::var_os(name).is_none() => {
            refused(format!("needs the variable {name}"), "export it")
        }
        BuildSecret::Env(name) => Ok(format!("env={name}")),
    }
}

/// The real path of a file or directory, if it is in `home` or in the current directory, and not in `.git`.
pub(super) fn inside(path: &Path, home: &Path) -> Result<PathBuf, Failure> {
    let real = path
        .canonicalize()
        .map_err(|error| failed(format!("{}: {error}", path.display()), "check the path"))?;
    let is_in = |dir: &Path| {
        let below = dir.canonicalize().ok().and_then(|dir| real.strip_prefix(dir).ok());
        below.is_some_and(|below| below.iter().all(|part| part != ".git"))
    };
    // The home directory, and what contains it, is no project.
    let is_project = |dir: &PathBuf| {
        !std::env::home_dir().is_some_and(|own| own.starts_with(dir)) && dir.parent().is_some()
    };
    if is_in(home) || std::env::current_dir().ok().filter(is_project).is_some_and(|dir| is_in(&dir)) {
        return Ok(real);
    }
    let what = format!("{} leads out of the project, to {}", path.display(), real.display());
    Err(failed(what, "run holdfast in a directory that contains it, and name the manifest with -f"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_mean_docker_hub_unless_the_machine_says_otherwise() {
        let unset = "# unqualified-search-registries = ['example.com']\n[[registry]]\n";
        let with_hub = format!("unqualified-search-registries = ['docker.io']\n{unset}");
        assert_eq!(with_docker_hub(unset), Some(with_hub));
        assert_eq!(with_docker_hub("unqualified-search-registries = []"), None);
        assert_eq!(with_docker_hub("[registries.search]"), None);
    }
}
