//! Runs Buildah inside a build, and keeps its cache within its disk.
//!
//! Secrets are files in memory. Buildah copies them into the folder of its container, so that folder is in memory too.

use super::{io_failure, private_images::BaseImages, secret_values::SecretValues};
use crate::{
    failure::Failure,
    images::{
        agent_link::AgentLink,
        build_engine::{Engine, failure},
        build_secrets,
        buildah_syntax::{self, Isolation, with_image_ids},
        built_stages::BuiltStages,
        file_sync::Recipe,
        layers,
        push::Target,
    },
    manifest::Build,
    output,
};
use holdfast_api::builds::{AgentCall, BuildJob, CommitApply, HostSettings};
use holdfast_types::{
    Digest,
    build::{CACHE_DIR, MEMORY_DIR},
};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};

/// The variables of the builder and of Buildah. Buildah keeps `RUN --mount=type=cache` in `TMPDIR`.
pub(super) const VARIABLES: [(&str, &str); 4] = [
    ("TMPDIR", "/cache/tmp"),
    ("XDG_CACHE_HOME", CACHE_DIR),
    ("CONTAINERS_STORAGE_CONF", "/etc/containers/storage.conf"),
    ("CONTAINERS_CONF", "/etc/containers/containers.conf"),
];
const STORAGE: &str =
    "[storage]\ndriver = 'overlay'\ngraphroot = '/cache/storage'\nrunroot = '/run/build/storage'\n";
const CONTAINERS: &str = "[containers]\ndefault_ulimits = []\n[network]\nnetwork_backend = 'netavark'\n";
const POLICY: &str = r#"{"default": [{"type": "insecureAcceptAnything"}]}"#;
/// Its time of modification says when base images were last compared with their registries.
const PULL_MARK: &str = "/cache/pulled";
const PULL_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Buildah reads every image at each step. With more than these, the oldest results are removed.
const IMAGES_MAX: usize = 150;
/// The newest results of stages that stay then.
const RESULTS_KEPT: usize = 12;
/// A longer line of output is split.
const LINE_BYTES_MAX: u64 = 256 << 10;
/// A shorter line of a secret would hide ordinary words and numbers in the output.
const HIDDEN_BYTES_MIN: usize = 4;

pub(super) fn free_bytes() -> u64 {
    rustix::fs::statvfs(CACHE_DIR).map_or(0, |space| space.f_bavail * space.f_frsize)
}

/// The free share of the cache's blocks or of its inodes, whichever is less, in percent.
fn free_percent() -> u64 {
    let Ok(space) = rustix::fs::statvfs(CACHE_DIR) else { return 0 };
    let free_blocks = space.f_bavail * 100 / space.f_blocks.max(1);
    let free_inodes = space.f_ffree * 100 / space.f_files.max(1);
    free_blocks.min(free_inodes)
}

pub(super) fn is_disk_full() -> bool {
    free_percent() == 0
}

/// Empties a folder, except for the names that begin with `kept_prefix`. Errors are ignored, because an entry that
/// stays causes its own error when it is in the way.
fn clear(folder: &str, kept_prefix: Option<&str>) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries.flatten() {
        let is_kept =
            kept_prefix.is_some_and(|prefix| entry.file_name().to_string_lossy().starts_with(prefix));
        if !is_kept {
            let _stays = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
        }
    }
}

pub(super) fn remove_working_files() {
    clear("/cache/work", None);
    clear("/cache/tmp", Some("buildah-cache"));
}

/// Prepares the builder for a build: cleans up the cache, and writes Buildah's configuration files. Returns why
/// the build does not have the cache of an earlier build, if there was one.
///
/// This must not run any program, because an earlier build may have tampered with the cache.
pub(super) fn prepare(host: &HostSettings) -> io::Result<Option<String>> {
    const FREE_PERCENT_MIN: u64 = 40;

    let cache_folders = ["/cache/work", "/cache/tmp", "/cache/storage"];
    let is_cache_intact = cache_folders.iter().all(|folder| is_real_directory(folder));
    if is_cache_intact {
        remove_working_files();
    }

    // Start with an empty cache if it is damaged, or if its disk is still too full.
    let mut why_empty = host.discarded_cache.clone();
    if !is_cache_intact || free_percent() < FREE_PERCENT_MIN {
        let is_new_disk = cache_folders.iter().all(|folder| fs::symlink_metadata(folder).is_err());
        if is_cache_intact {
            let limit = 100 - FREE_PERCENT_MIN;
            why_empty = Some(format!(
                "the last one was more than {limit} % full; the agent's --build-cache sets its size"
            ));
        } else if !is_new_disk {
            why_empty = Some("the last one was damaged".to_owned());
        }

        let kept_prefix = None;
        clear(CACHE_DIR, kept_prefix);
        for folder in cache_folders {
            fs::create_dir(folder)?;
        }
        std::os::unix::fs::symlink("/run/build/containers", "/cache/storage/overlay-containers")?;
    }

    for folder in ["/run/build/containers", "/etc/containers", "/etc/ssl/certs"] {
        fs::create_dir_all(folder)?;
    }
    fs::write("/etc/ssl/certs/ca-certificates.crt", &host.authorities)?;

    let files = [
        ("storage.conf", STORAGE),
        ("containers.conf", CONTAINERS),
        ("policy.json", POLICY),
        ("registries.conf", &host.registries),
    ];
    for (name, text) in files {
        fs::write(Path::new("/etc/containers").join(name), text)?;
    }
    Ok(why_empty)
}

/// Rewrites a recipe for this Buildah, or refuses it. Returns the notes for its user. `context` has its files.
pub(super) fn adapt(recipe: &mut Recipe, context: &Path) -> Result<Vec<String>, Failure> {
    let adapted = buildah_syntax::adapt(&recipe.dockerfile, &recipe.build, context, Isolation::Chroot);

    // Only the image of an operator can have a newer version. Buildah does not open the cache to print it.
    if adapted.unsupported.iter().any(|feature| feature.stops(buildah_syntax::Version::OF_CLUSTER)) {
        Engine::BUILDAH.check_support(&adapted.unsupported, &recipe.build)?;
    }

    recipe.dockerfile = adapted.dockerfile;
    recipe.build.target = adapted.target;
    Ok(adapted.notes)
}

/// Returns whether `path` is a directory, and not a link to one.
fn is_real_directory(path: &str) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

/// Removes old results if there are many, or if the cache fills up. Returns whether it has removed any.
fn prune() -> Result<bool, Failure> {
    let image_count = fs::read_dir("/cache/storage/overlay-images").map_or(0, Iterator::count);
    if image_count <= IMAGES_MAX && free_percent() >= 60 {
        return Ok(false);
    }

    let newest_first = Engine::BUILDAH.run(&["images", "--quiet"])?;
    let newest_first = String::from_utf8_lossy(&newest_first);
    let old: Vec<&str> = newest_first.lines().skip(RESULTS_KEPT).collect();
    // Buildah keeps an image that another one is built on.
    let _some_stay = Engine::BUILDAH.run(&[&["rmi"], &old[..]].concat());
    Ok(!old.is_empty())
}

fn secret_file(name: &str) -> PathBuf {
    Path::new(MEMORY_DIR).join(format!("secret-{name}"))
}

/// The flag that makes Buildah compare base images with their registries, but only once in each [`PULL_INTERVAL`].
fn pull_flag() -> io::Result<&'static str> {
    let last_pull = fs::metadata(PULL_MARK).and_then(|mark| mark.modified());
    if let Ok(time) = last_pull
        && time.elapsed().is_ok_and(|age| age < PULL_INTERVAL)
    {
        return Ok("--pull=missing");
    }

    fs::write(PULL_MARK, "\n")?;
    Ok("--pull=newer")
}

/// Buildah, once the agent knows that the project's code may run.
pub(super) struct Buildah {
    /// The lines of the secrets, longest first.
    hidden: Vec<String>,
    pull: &'static str,
    base_images: BaseImages,
}

impl Buildah {
    /// Fetches the secrets and the private images that the builds name, and gives up the right to ask for more. What the
    /// user should know is added to `notes`.
    pub(super) async fn begin(
        agent: &AgentLink,
        job: &BuildJob,
        recipes: &[Recipe],
        request: Option<Box<CommitApply>>,
        notes: &mut Vec<String>,
    ) -> Result<Self, Failure> {
        let values = SecretValues::fetch(agent, job, recipes).await?;
        let base_images = BaseImages::request(agent, recipes).await;
        agent.call::<()>(AgentCall::Begin(request)).await?;

        for (name, value) in values.all() {
            fs::write(secret_file(name.as_str()), value).map_err(io_failure)?;
        }
        let lines = values.secrets.values().flat_map(|value| value.reveal().lines()).map(str::trim);
        let mut hidden: Vec<String> =
            lines.filter(|line| line.len() >= HIDDEN_BYTES_MIN).map(str::to_owned).collect();
        hidden.sort_by_key(|line| std::cmp::Reverse(line.len()));

        if prune()? {
            notes.push(format!(
                "the cache was filling up, so it keeps only its {RESULTS_KEPT} newest results"
            ));
        }
        base_images.load(agent, notes).await?;
        let pull = pull_flag().map_err(io_failure)?;
        Ok(Self { hidden, pull, base_images })
    }

    /// Builds an image and sends it. Each line of the output goes to the log and to `show`.
    pub(super) async fn build(
        &self,
        target: &Target<'_>,
        recipe: &Recipe,
        context: &Path,
        mut show: impl AsyncFnMut(String),
    ) -> Result<Digest, Failure> {
        let secrets: io::Result<Vec<_>> =
            recipe.build.variables().map(|name| fs::read(secret_file(name))).collect();
        let mut dockerfile =
            build_secrets::with_stamp(&self.base_images.dockerfile_of(recipe), &secrets.map_err(io_failure)?);

        // If a mounted stage comes from the cache, Buildah takes the step from there too, even if that step last ran
        // with other files, as after a revert. So each such stage is built first, and is then mounted by its id.
        let mut built_stages = BTreeSet::new();
        for stage in BuiltStages::read(&dockerfile, &recipe.build).mounted_stages.into_values() {
            if built_stages.insert(stage.clone()) {
                let build = Build { target: Some(stage.clone()), ..recipe.build.clone() };
                let part = Recipe { build, dockerfile, ignore_file: recipe.ignore_file.clone() };
                let id = self.build_image(&part, context, &mut show).await?;
                dockerfile = with_image_ids(&part.dockerfile, &recipe.build, &[(stage.as_str(), &id)].into());
            }
        }

        let whole =
            Recipe { build: recipe.build.clone(), dockerfile, ignore_file: recipe.ignore_file.clone() };
        let id = self.build_image(&whole, context, &mut show).await?;
        self.base_images.mark_public().map_err(io_failure)?;
        let labels = layers::BuildLabels { declared: &recipe.build.labels, dockerfile: &recipe.dockerfile };
        layers::send(target, Engine::BUILDAH, id.hex(), Some(labels)).await
    }

    /// Builds an image, and returns its id in Buildah's store.
    async fn build_image(
        &self,
        recipe: &Recipe,
        context: &Path,
        show: impl AsyncFnMut(String),
    ) -> Result<Digest, Failure> {
        let scratch = layers::scratch()?;
        let built = self.run(recipe, scratch.path(), context, show).await;
        let id = built.map_err(|error| self.base_images.explain(&error))?;
        let id = format!("sha256:{}", id.trim().trim_start_matches("sha256:"));
        id.parse().map_err(|_| failure(format!("Buildah reports the invalid id {id}")))
    }

    /// Runs `buildah build` on `context`, and returns the id of the image. Each line of Buildah's output is passed to
    /// `show`. `scratch` is a directory for the Dockerfile and for the file in which Buildah reports the id.
    async fn run(
        &self,
        recipe: &Recipe,
        scratch: &Path,
        context: &Path,
        mut show: impl AsyncFnMut(String),
    ) -> io::Result<String> {
        fs::write(scratch.join("Dockerfile"), &recipe.dockerfile)?;
        if let Some(text) = &recipe.ignore_file {
            fs::write(scratch.join("Dockerfile.dockerignore"), text)?;
        }

        let mut command = self.command(recipe, scratch);
        let (reader, writer) = io::pipe()?;
        let mut child =
            command.arg(context).stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).spawn()?;
        // `command` still holds the write ends of the pipe. The loop below ends only when they are closed.
        drop(command);

        let mut reader = BufReader::new(tokio::net::unix::pipe::Receiver::from_owned_fd(reader.into())?);
        let mut bytes = Vec::new();
        let mut last_error = None;
        let mut is_disk_full = false;
        while (&mut reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes).await? > 0 {
            let line = self.without_secrets(String::from_utf8_lossy(&bytes).trim_end());
            bytes.clear();

            if let Some(message) = line.strip_prefix("Error: ") {
                last_error = Some(message.to_owned());
            }
            // The first letter is left out, to match both "No space" and "no space".
            is_disk_full |= line.contains("o space left on device");

            output::raw(format!("{line}\n").as_bytes());
            show(line).await;
        }

        let status = child.wait().await?;
        if status.success() {
            fs::read_to_string(scratch.join("id"))
        } else if is_disk_full {
            Err(rustix::io::Errno::NOSPC.into())
        } else {
            Err(io::Error::other(last_error.unwrap_or_else(|| format!("Buildah ended with {status}"))))
        }
    }

    /// The command of a build, with all arguments except the context.
    fn command(&self, recipe: &Recipe, scratch: &Path) -> tokio::process::Command {
        let mut command = tokio::process::Command::new("buildah");
        // The OCI format would drop `HEALTHCHECK` and `SHELL`.
        command.args(["build", "--layers", "--format=docker", "--isolation=chroot", self.pull]);
        command.arg("--file").arg(scratch.join("Dockerfile")).arg("--iidfile").arg(scratch.join("id"));

        // Buildah would raise these limits, which a container cannot.
        for (name, resource) in
            [("nofile", rustix::process::Resource::Nofile), ("nproc", rustix::process::Resource::Nproc)]
        {
            let limit = rustix::process::getrlimit(resource).maximum.map_or(-1, u64::cast_signed);
            command.arg(format!("--ulimit={name}={limit}:{limit}"));
        }

        let build = &recipe.build;
        if let Some(stage) = &build.target {
            command.arg(format!("--target={stage}"));
        }
        command.args(build.args.iter().map(|(name, value)| format!("--build-arg={name}={value}")));
        for (id, name) in build.secrets.keys().zip(build.variables()) {
            command.arg(format!("--secret=id={id},src={}", secret_file(name).display()));
        }
        command
    }

    fn without_secrets(&self, line: &str) -> String {
        let mut line = line.to_owned();
        for secret in &self.hidden {
            line = line.replace(secret, "[secret]");
        }
        line
    }
}
