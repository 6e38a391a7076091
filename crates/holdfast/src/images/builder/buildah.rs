//! Runs Buildah inside a build, and keeps its cache within its disk.
//!
//! Secrets are files in memory. Buildah copies them into the folder of its container, so that folder is in memory too.

use super::io_failure;
use crate::{
    failure::Failure,
    images::{
        agent_link::AgentLink,
        build_engine::{Engine, failure},
        file_sync::Recipe,
        layers,
        push::Target,
    },
    manifest::BuildSecret,
    output,
};
use holdfast_api::{
    SecretText,
    builds::{AgentCall, BuildCall, CommitApply, HostSettings},
};
use holdfast_types::{
    Digest, SecretKey,
    build::{CACHE_DIR, MEMORY_DIR},
};
use std::{
    collections::{BTreeMap, BTreeSet},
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
    let space = rustix::fs::statvfs(CACHE_DIR);
    space.map_or(0, |it| (it.f_bavail * 100 / it.f_blocks.max(1)).min(it.f_ffree * 100 / it.f_files.max(1)))
}

pub(super) fn is_disk_full() -> bool {
    free_percent() == 0
}

/// Removes what is in a folder, except the names that begin with `kept`. What stays is noticed when it is in the way.
fn clear(folder: &str, kept: Option<&str>) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if kept.is_none_or(|kept| !entry.file_name().to_string_lossy().starts_with(kept)) {
            let _stays = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
        }
    }
}

pub(super) fn remove_working_files() {
    clear("/cache/work", None);
    clear("/cache/tmp", Some("buildah-cache"));
}

/// Writes the settings, and makes room in the cache. It runs no program, because an earlier build could change the cache.
pub(super) fn prepare(host: &HostSettings) -> io::Result<()> {
    let folders = ["/cache/work", "/cache/tmp", "/cache/storage"];
    let is_sound = folders.iter().all(|folder| fs::symlink_metadata(folder).is_ok_and(|it| it.is_dir()));
    if is_sound {
        remove_working_files();
    }
    if !is_sound || free_percent() < 40 {
        clear(CACHE_DIR, None);
        folders.into_iter().try_for_each(fs::create_dir)?;
        std::os::unix::fs::symlink("/run/build/containers", "/cache/storage/overlay-containers")?;
    }
    ["/run/build/containers", "/etc/containers", "/etc/ssl/certs"]
        .into_iter()
        .try_for_each(fs::create_dir_all)?;
    fs::write("/etc/ssl/certs/ca-certificates.crt", &host.authorities)?;
    let files = [
        ("storage.conf", STORAGE),
        ("containers.conf", CONTAINERS),
        ("policy.json", POLICY),
        ("registries.conf", &host.registries),
    ];
    files.into_iter().try_for_each(|(name, text)| fs::write(Path::new("/etc/containers").join(name), text))
}

/// Removes old results if there are many, or if the cache fills up.
fn prune() -> Result<(), Failure> {
    if fs::read_dir("/cache/storage/overlay-images").map_or(0, Iterator::count) <= IMAGES_MAX
        && free_percent() >= 60
    {
        return Ok(());
    }
    let newest_first = Engine::BUILDAH.run(&["images", "--quiet"])?;
    let newest_first = String::from_utf8_lossy(&newest_first);
    let old: Vec<&str> = newest_first.lines().skip(RESULTS_KEPT).collect();
    // Buildah keeps an image that another one is built on.
    let _some_stay = Engine::BUILDAH.run(&[&["rmi"], &old[..]].concat());
    Ok(())
}

fn secret_file(name: &str) -> PathBuf {
    Path::new(MEMORY_DIR).join(format!("secret-{name}"))
}

/// Buildah, once the agent knows that the project's code may run.
pub(super) struct Buildah {
    /// The lines of the secrets, longest first.
    hidden: Vec<String>,
    pull: &'static str,
}

impl Buildah {
    /// Fetches the secrets that the builds name, and gives up the right to ask for more.
    pub(super) async fn begin(
        agent: &AgentLink,
        recipes: &[Recipe],
        request: Option<Box<CommitApply>>,
    ) -> Result<Self, Failure> {
        let mut names = BTreeSet::new();
        for (id, secret) in recipes.iter().flat_map(|recipe| &recipe.build.secrets) {
            let name =
                if let BuildSecret::Env(name) = secret { name.parse::<SecretKey>().ok() } else { None };
            names.insert(name.ok_or_else(|| {
                failure(format!(
                    "on the cluster, the build secret {id} must be a secret of the environment: set one with holdfast \
                     secrets set NAME, and write secrets.{id}.env = \"NAME\" (in a Compose file, environment: NAME)"
                ))
            })?);
        }
        let secrets: BTreeMap<SecretKey, SecretText> = if names.is_empty() {
            BTreeMap::new()
        } else {
            agent.ask_server(BuildCall::Secrets(names)).await?
        };
        agent.call::<()>(AgentCall::Begin(request)).await?;
        for (name, value) in &secrets {
            fs::write(secret_file(name.as_str()), value.reveal()).map_err(io_failure)?;
        }
        let lines = secrets.values().flat_map(|value| value.reveal().lines()).map(str::trim);
        let mut hidden: Vec<String> =
            lines.filter(|line| line.len() >= HIDDEN_BYTES_MIN).map(str::to_owned).collect();
        hidden.sort_by_key(|line| std::cmp::Reverse(line.len()));
        prune()?;
        let age = fs::metadata(PULL_MARK).and_then(|it| it.modified()).ok().and_then(|at| at.elapsed().ok());
        if age.is_some_and(|age| age < PULL_INTERVAL) {
            return Ok(Self { hidden, pull: "--pull=missing" });
        }
        fs::write(PULL_MARK, "\n").map_err(io_failure)?;
        Ok(Self { hidden, pull: "--pull=newer" })
    }

    /// Builds an image and sends it. Each line of the output goes to the log and to `show`.
    pub(super) async fn build(
        &self,
        target: &Target<'_>,
        recipe: &Recipe,
        context: &Path,
        show: impl AsyncFnMut(String),
    ) -> Result<Digest, Failure> {
        let scratch = layers::scratch()?;
        let id = self.run(recipe, scratch.path(), context, show).await.map_err(io_failure)?;
        layers::send(target, Engine::BUILDAH, id.trim_start_matches("sha256:")).await
    }

    /// Returns the id of the image.
    async fn run(
        &self,
        recipe: &Recipe,
        scratch: &Path,
        context: &Path,
        mut show: impl AsyncFnMut(String),
    ) -> io::Result<String> {
        let Recipe { build, dockerfile, ignore_file } = recipe;
        let mut command = tokio::process::Command::new("buildah");
        // The OCI format would drop `HEALTHCHECK` and `SHELL`.
        command.args(["build", "--layers", "--format=docker", "--isolation=chroot", self.pull]);
        fs::write(scratch.join("Dockerfile"), dockerfile)?;
        ignore_file.iter().try_for_each(|text| fs::write(scratch.join("Dockerfile.dockerignore"), text))?;
        command.arg("--file").arg(scratch.join("Dockerfile")).arg("--iidfile").arg(scratch.join("id"));
        // Buildah would raise these limits, which a container cannot.
        for (name, resource) in
            [("nofile", rustix::process::Resource::Nofile), ("nproc", rustix::process::Resource::Nproc)]
        {
            let limit = rustix::process::getrlimit(resource).maximum.map_or(-1, u64::cast_signed);
            command.arg(format!("--ulimit={name}={limit}:{limit}"));
        }
        command.args(build.target.iter().map(|stage| format!("--target={stage}")));
        command.args(build.args.iter().map(|(name, value)| format!("--build-arg={name}={value}")));
        for (id, name) in build.secrets.keys().zip(build.variables()) {
            command.arg(format!("--secret=id={id},src={}", secret_file(name).display()));
        }
        let (reader, writer) = io::pipe()?;
        let mut child =
            command.arg(context).stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).spawn()?;
        // The command holds the writing ends, and the output ends only when all of them are closed.
        drop(command);
        let mut reader = BufReader::new(tokio::net::unix::pipe::Receiver::from_owned_fd(reader.into())?);
        let mut bytes = Vec::new();
        let mut error = None;
        let mut is_full = false;
        while (&mut reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes).await? > 0 {
            let line = String::from_utf8_lossy(&std::mem::take(&mut bytes)).trim_end().to_owned();
            let line = self.hidden.iter().fold(line, |line, secret| line.replace(secret, "[secret]"));
            error = line.strip_prefix("Error: ").map(str::to_owned).or(error);
            is_full |= line.contains("o space left on device");
            output::raw(format!("{line}\n").as_bytes());
            show(line).await;
        }
        match child.wait().await? {
            status if status.success() => fs::read_to_string(scratch.join("id")),
            _ if is_full => Err(rustix::io::Errno::NOSPC.into()),
            status => Err(io::Error::other(error.unwrap_or_else(|| format!("Buildah ended with {status}")))),
        }
    }
}
