//! Docker, Podman and Buildah: which one is there, and its command for a build.
//!
//! The manifest may come from a stranger's repository. So a builder gets copies of the context and the Dockerfile, and
//! what it would pass to a build by itself is turned off.

use super::{
    base_images,
    build_inputs::Inputs,
    build_output, build_secrets,
    buildah_syntax::{self, Isolation, Unsupported, Version},
    push::Target,
};
use crate::{
    consent::{Consent, OWN_VARIABLES, Thing},
    failure::Failure,
    manifest::Build,
    output::{self, Form},
};
use holdfast_api::Code;
use holdfast_types::DurationMs;
use std::{
    collections::BTreeSet,
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Instant,
};

/// The variable that chooses an engine.
const VARIABLE: &str = "HOLDFAST_BUILDER";
/// The variable that names the `registries.conf` of Podman and Buildah.
const REGISTRIES: &str = "CONTAINERS_REGISTRIES_CONF";
/// In the order in which they are tried.
const ENGINES: [Engine; 3] = [Engine("docker"), Engine("podman"), Engine::BUILDAH];
/// Lines of a tool's output that an error repeats.
const ERROR_LINES: usize = 20;
/// What to do after a builder has failed.
pub(super) const AFTER_FAILURE: &str = "correct what its output says; nothing was deployed";
/// The variables that builders pass to a build by themselves, in upper and in lower case. They often hold a password.
const PROXY_VARIABLES: [&str; 5] = ["HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "ALL_PROXY", "NO_PROXY"];
/// The ways in which `FROM` makes Podman and Buildah read an image from a path of this machine, or from Docker.
const LOCAL_TRANSPORTS: [&str; 8] =
    ["dir", "oci", "oci-archive", "docker-archive", "docker-daemon", "tarball", "sif", "ostree"];

/// A program that builds and keeps images.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Engine(&'static str);

pub(super) fn failed(what: impl Into<String>, next: &str) -> Failure {
    Failure::new(Code::BuildFailed, what, next)
}

/// A failure inside a builder. Its user reads the text as the reason why the build failed.
pub(super) fn failure(what: impl Into<String>) -> Failure {
    holdfast_api::Problem::new(Code::BuildFailed, what).into()
}

impl Engine {
    pub(super) const BUILDAH: Self = Self("buildah");

    /// The first engine that can build on this machine.
    pub(super) fn for_builds() -> Result<Self, Failure> {
        Self::candidates()?.into_iter().find(|engine| engine.can_build()).ok_or_else(|| {
            let what = "no builder was found: image.build needs docker with buildx and a running daemon, podman or buildah";
            failed(what, "install one of them, as with: sudo apt install buildah; or install holdfast-builder on a host")
        })
    }

    /// Whether the engine is installed. Docker also needs its daemon and `buildx`.
    fn can_build(self) -> bool {
        if self.0 != "docker" {
            return self.run(&["--version"]).is_ok();
        }

        // Podman may be installed under the name `docker`, and needs other flags.
        self.run(&["version"]).is_ok()
            && self.run(&["buildx", "version"]).is_ok_and(|output| !output.starts_with(b"buildah"))
    }

    /// Whether the user has named an engine.
    pub(super) fn is_chosen() -> bool {
        std::env::var_os(VARIABLE).is_some_and(|name| !name.is_empty())
    }

    /// The first engine that has an image.
    pub(super) fn with_image(name: &str) -> Result<Self, Failure> {
        for engine in Self::candidates()? {
            if engine.run(&["inspect", "--type", "image", "--", name]).is_ok() {
                return Ok(engine);
            }
        }

        let what = format!("neither docker, podman nor buildah has the image {name} for this user");
        Err(Failure::new(Code::ImageNotFound, what, "build or pull it, or use image.build"))
    }

    fn candidates() -> Result<Vec<Self>, Failure> {
        let Some(name) = std::env::var(VARIABLE).ok().filter(|name| !name.is_empty()) else {
            return Ok(ENGINES.to_vec());
        };
        match ENGINES.into_iter().find(|engine| engine.0 == name) {
            Some(engine) => Ok(vec![engine]),
            None => {
                Err(Failure::usage(format!("{VARIABLE} is {name}"), "set it to docker, podman or buildah"))
            }
        }
    }

    /// Whether Buildah may see its images.
    pub(super) fn shares_storage(self) -> bool {
        self.0 != "docker"
    }

    /// Runs it, and returns its output.
    pub(super) fn run(self, arguments: &[&str]) -> Result<Vec<u8>, Failure> {
        self.finish(Command::new(self.0).args(arguments), arguments[0])
    }

    fn cannot_run(self, error: &std::io::Error) -> Failure {
        failed(format!("cannot run {}: {error}", self.0), "check that it is installed")
    }

    /// Runs the command of a build, and shows as much of its output as the user wants.
    fn run_build(self, mut command: Command, form: Form, name: &str) -> Result<(), Failure> {
        if !form.is_text() {
            return self.finish(&mut command, "build").map(drop);
        }

        let started = Instant::now();
        let heading = format!("Building {name} with {}", self.0);
        remove_own_variables(&mut command);
        let status = build_output::follow(command, heading).map_err(|error| self.cannot_run(&error))?;
        if !status.success() {
            let what = format!("{name} could not be built: {} build ended with {status}", self.0);
            return Err(failed(what, AFTER_FAILURE));
        }

        let took = DurationMs::from_ms(started.elapsed().as_millis() as u64);
        output::note(&format!("Built {name} in {}", output::span(took)));
        Ok(())
    }

    fn finish(self, command: &mut Command, verb: &str) -> Result<Vec<u8>, Failure> {
        remove_own_variables(command);
        let output = command.stdin(Stdio::null()).output().map_err(|error| self.cannot_run(&error))?;
        if output.status.success() {
            return Ok(output.stdout);
        }

        let bytes = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&bytes);
        let skipped_lines = text.lines().count().saturating_sub(ERROR_LINES);
        let mut what = format!("{} {verb} ended with {}", self.0, output.status);
        for line in text.lines().skip(skipped_lines) {
            what.push('\n');
            what.push_str(line);
        }
        Err(failed(what, AFTER_FAILURE))
    }

    /// Refuses a Dockerfile that this engine would fail on.
    pub(super) fn check_dockerfile(self, inputs: &Inputs) -> Result<(), Failure> {
        if !self.shares_storage() {
            return Ok(());
        }
        let adapted =
            buildah_syntax::adapt(&inputs.dockerfile, &inputs.build, &inputs.context, Isolation::Container);
        self.check_support(&adapted.unsupported, &inputs.build)
    }

    fn buildah_version(self) -> Option<Version> {
        let arguments: &[&str] = if self == Self::BUILDAH {
            &["--version"]
        } else {
            &["info", "--format", "{{.Host.BuildahVersion}}"]
        };
        Version::find(&String::from_utf8_lossy(&self.run(arguments).ok()?))
    }

    /// Fails if this Buildah, or the one in this Podman, is stopped by any of these features of a build's Dockerfile.
    pub(super) fn check_support(self, features: &[Unsupported], build: &Build) -> Result<(), Failure> {
        if features.is_empty() {
            return Ok(());
        }

        // An engine that does not tell its version is left to try.
        let Some(version) = self.buildah_version() else { return Ok(()) };

        let stopping: Vec<&Unsupported> = features.iter().filter(|feature| feature.stops(version)).collect();
        if stopping.is_empty() {
            return Ok(());
        }
        let file = build_secrets::file_name(build);
        let lines: Vec<String> = stopping.iter().map(|feature| feature.text(file, version)).collect();
        let next = if stopping.iter().any(|feature| feature.stops(Version::OF_CLUSTER)) {
            "change the Dockerfile, or build with Docker; nothing was built"
        } else {
            "change the Dockerfile, or build on the cluster with --remote; nothing was built"
        };
        Err(failed(lines.join("\n"), next))
    }

    /// The images that a Dockerfile reads, both as it is written and as this engine gets it.
    pub(super) fn base_image_names(self, inputs: &Inputs) -> BTreeSet<String> {
        let Inputs { dockerfile, build, context, .. } = inputs;
        let mut names = base_images::names(dockerfile, &build.args);
        if self.shares_storage() {
            let adapted = buildah_syntax::adapt(dockerfile, build, context, Isolation::Container);
            names.extend(base_images::names(&adapted.dockerfile, &build.args));
        }
        names
    }

    /// Notes the images of a Dockerfile that were built on this machine, and so need consent.
    pub(super) fn register_base_images(self, inputs: &Inputs, consent: &Consent) {
        let names = self.base_image_names(inputs);
        if names.is_empty() {
            return;
        }

        let name_field = if self == Self::BUILDAH { "{{.Name}}" } else { "{{.Repository}}" };
        let format = ["{{.ID}}", name_field, "{{.Digest}}"].join(" ");
        // An engine that cannot list its store cannot build from it either.
        let listing = self.run(&["images", "--all", "--digests", "--format", &format]).unwrap_or_default();
        let listing = String::from_utf8_lossy(&listing);
        for name in names.into_iter().filter(|name| base_images::may_be_private(name, &listing)) {
            consent.want(Thing::Image(name));
        }
    }

    /// The flags that give a build only the proxy variables that are allowed.
    fn proxy_flags(self, consent: &Consent) -> Vec<String> {
        let mut flags = Vec::new();
        if self.shares_storage() {
            flags.push("--http-proxy=false".to_owned());
        }
        for upper in PROXY_VARIABLES {
            let spellings = [upper.to_owned(), upper.to_ascii_lowercase()];
            let is_allowed = spellings.iter().any(|name| consent.allows(&Thing::Variable(name.clone())));
            for name in spellings {
                if is_allowed && std::env::var_os(&name).is_some() {
                    flags.push(format!("--build-arg={name}"));
                } else if !is_allowed && !self.shares_storage() {
                    // Docker takes the proxies from its own settings, unless they have a value.
                    flags.push(format!("--build-arg={name}="));
                }
            }
        }
        flags
    }

    /// Builds an image for the platform of `target` with this engine, and returns the image's local name. Each entry of
    /// `secrets` is the value of one `--secret` flag.
    pub(super) fn build(
        self,
        target: &Target<'_>,
        inputs: &Inputs,
        secrets: &[String],
        consent: &Consent,
    ) -> Result<String, Failure> {
        let Inputs { build, context, .. } = inputs;

        // The tag is a hash of the build's settings. Different builds therefore do not replace each other's images, and
        // each keeps its cached layers.
        let settings_hash = holdfast_oci::digest_of(format!("{context:?} {build:?}").as_bytes());
        let name = format!("localhost/holdfast/{}:{}", target.repository.app, &settings_hash.hex()[..12]);

        let Self(program) = self;
        let mut command = Command::new(program);
        match program {
            "docker" => {
                command.args(["buildx", "build", "--load"]).env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1")
            }
            // Podman and Buildah default to the OCI format, which would drop `HEALTHCHECK` and `SHELL`.
            _ => command.args(["build", "--layers", "--format=docker"]),
        };
        command.arg(format!("--platform={}", target.platform)).arg(format!("--tag={name}"));

        let mut dockerfile =
            build_secrets::with_stamp(&inputs.dockerfile, &build_secrets::local_values(build, consent));
        let mut stage = build.target.clone();
        if self.shares_storage() {
            let adapted = buildah_syntax::adapt(&dockerfile, build, context, Isolation::Container);
            if let Some(since) = adapted.cache_since
                && let Some(version) = self.buildah_version()
                && version < since
            {
                command.arg("--no-cache");
                target.form.note(&format!(
                    "note: all steps run again, because Buildah {version} misses changes of mounted files; --remote \
                     builds with a cache"
                ));
            }
            dockerfile = adapted.dockerfile;
            stage = adapted.target;
        }
        if let Some(stage) = stage {
            command.arg(format!("--target={stage}"));
        }
        command.args(self.proxy_flags(consent));
        command.args(build.args.iter().map(|(name, value)| format!("--build-arg={name}={value}")));
        command.args(secrets.iter().map(|secret| format!("--secret={secret}")));

        let scratch = super::layers::scratch()?;
        let dir = scratch.path();

        // Give the engine registry settings in which short image names resolve to Docker Hub.
        if let Some(settings) = registry_settings().and_then(|settings| with_docker_hub(&settings)) {
            command.env(REGISTRIES, write_temporary(dir, "registries.conf", &settings)?);
        }

        // Give Podman and Buildah a policy that stops a Dockerfile from using local files as images.
        if self.shares_storage()
            && let Some(policy) = image_policy().and_then(|policy| without_local_transports(&policy))
        {
            command.arg("--signature-policy").arg(write_temporary(dir, "policy.json", &policy)?);
        }

        // The engine gets a copy of the Dockerfile under a fixed name. The project must not choose that name, because
        // Buildah lets a Dockerfile whose name ends in `.in` include any file of this machine.
        let dockerfile = write_temporary(dir, "Dockerfile", &dockerfile)?;
        if let Some(text) = &inputs.dockerfile_ignore_rules {
            write_temporary(dir, "Dockerfile.dockerignore", text)?;
        }
        let context_copy = inputs.copy_context(dir, consent)?;
        command.arg("--file").arg(dockerfile).arg(&context_copy);

        if output::is_verbose() {
            let note =
                format!("The context is {}, and the platform is {}", context.display(), target.platform);
            target.form.note(&note);
        }
        self.run_build(command, target.form, &inputs.name())
            .map_err(|failure| with_proxy_hint(failure, consent))?;
        Ok(name)
    }
}

/// Writes a new file into a temporary directory, and returns its path.
fn write_temporary(dir: &Path, name: &str, text: &str) -> Result<PathBuf, Failure> {
    let path = dir.join(name);
    let written = std::fs::File::create_new(&path).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| Failure::local(format!("cannot write a temporary file: {error}")))?;
    Ok(path)
}

/// Keeps Holdfast's own variables, such as the token, from an engine.
fn remove_own_variables(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with(OWN_VARIABLES) {
            command.env_remove(name);
        }
    }
}

/// A build may have failed because it did not get the proxy of this machine.
fn with_proxy_hint(failure: Failure, consent: &Consent) -> Failure {
    let mut flags = Vec::new();
    for upper in PROXY_VARIABLES {
        let spellings = [upper.to_owned(), upper.to_ascii_lowercase()];
        let is_set = spellings.iter().any(|name| std::env::var_os(name).is_some());
        if is_set && !spellings.iter().any(|name| consent.allows(&Thing::Variable(name.clone()))) {
            flags.push(Thing::Variable(upper.to_owned()).flag());
        }
    }
    if flags.is_empty() {
        return failure;
    }
    failure
        .with_hint(format!("correct what its output says; if it needs your proxy, add {}", flags.join(" ")))
}

/// The `policy.json` that Podman and Buildah would read.
fn image_policy() -> Option<String> {
    let own = std::env::home_dir().map(|home| home.join(".config/containers/policy.json"));
    let shared = ["/etc/containers/policy.json", "/usr/share/containers/policy.json"].map(PathBuf::from);
    own.into_iter().chain(shared).find_map(|path| std::fs::read_to_string(path).ok())
}

/// Changes a `policy.json` so that it rejects [`LOCAL_TRANSPORTS`]. Its rules for registries stay.
fn without_local_transports(policy: &str) -> Option<String> {
    let mut policy: serde_json::Value = serde_json::from_str(policy).ok()?;
    let transports =
        policy.as_object_mut()?.entry("transports").or_insert(serde_json::json!({})).as_object_mut()?;
    for name in LOCAL_TRANSPORTS {
        transports.insert(name.to_owned(), serde_json::json!({ "": [{ "type": "reject" }] }));
    }
    Some(policy.to_string())
}

/// The `registries.conf` that Podman and Buildah would read.
fn registry_settings() -> Option<String> {
    let own = std::env::home_dir().map(|home| home.join(".config/containers/registries.conf"));
    let path = std::env::var_os(REGISTRIES).map(PathBuf::from).or(own.filter(|own| own.exists()));
    std::fs::read_to_string(path.unwrap_or_else(|| "/etc/containers/registries.conf".into())).ok()
}

/// Adds Docker Hub for short names to a `registries.conf`; none if that says where to look. Debian's refuses
/// `FROM nginx`.
fn with_docker_hub(settings: &str) -> Option<String> {
    const KEY: &str = "unqualified-search-registries";

    // `[registries` begins the older format, which cannot be mixed with this key.
    let mut lines = settings.lines().map(str::trim_start);
    if lines.any(|line| line.starts_with(KEY) || line.starts_with("[registries")) {
        return None;
    }
    Some(format!("{KEY} = ['docker.io']\n{settings}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_rejects_paths_and_keeps_the_rules_for_registries() {
        let own =
            r#"{ "default": [], "transports": { "docker": { "a.example": [] }, "oci": { "/srv": [] } } }"#;
        let policy = without_local_transports(own).expect("a policy");
        let policy: serde_json::Value = serde_json::from_str(&policy).expect("JSON");
        assert_eq!(policy["transports"]["docker"], serde_json::json!({ "a.example": [] }));
        assert_eq!(policy["transports"]["oci"], serde_json::json!({ "": [{ "type": "reject" }] }));
    }

    #[test]
    fn builders_pass_on_no_proxy_by_themselves() {
        let consent = Consent::new(std::path::Path::new("."), &crate::consent::Grants::default());
        assert_eq!(Engine::BUILDAH.proxy_flags(&consent), ["--http-proxy=false"]);
        assert!(Engine("docker").proxy_flags(&consent).contains(&"--build-arg=https_proxy=".to_owned()));
    }

    #[test]
    fn short_names_mean_docker_hub_unless_the_machine_says_otherwise() {
        let unset = "# unqualified-search-registries = ['example.com']\n[[registry]]\n";
        let with_hub = format!("unqualified-search-registries = ['docker.io']\n{unset}");
        assert_eq!(with_docker_hub(unset), Some(with_hub));
        assert_eq!(with_docker_hub("unqualified-search-registries = []"), None);
        assert_eq!(with_docker_hub("[registries.search]"), None);
    }
}
