//! Containers that run one command in an app's image and are then removed, such as the check of a restored backup.
//!
//! They are confined like instances, and have no network but their own loopback. Their files, runtime state and control
//! groups are apart from those of instances, so nothing takes them for one. They have no monitor: what an agent leaves
//! behind, the next one removes.

use super::{
    bind_mounts::Bind,
    cgroup::Cgroups,
    container::{self, Containers},
    program_check, rootfs,
    spec::{self, SpecInput},
    user,
};
use crate::{config_files, image::UnpackedImage, probe::exec, process::command, secrets::SecretsFile};
use holdfast_types::{DurationMs, InstanceId, plan::InstanceSpec};
use std::{
    error::Error,
    fs, io,
    net::Ipv6Addr,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio_util::sync::CancellationToken;

/// The name of their control group and of the directory with their runtime state.
const NAME: &str = "one-offs";

/// A command and its container.
pub(crate) struct OneOff {
    /// Differs from those of others that run at the same time.
    pub(crate) id: InstanceId,
    /// What errors call the command.
    pub(crate) name: &'static str,
    /// The command, with environment and limits, and one volume.
    pub(crate) spec: InstanceSpec,
    pub(crate) image: Arc<UnpackedImage>,
    pub(crate) secrets: Option<SecretsFile>,
    /// The directory that is mounted as that volume.
    pub(crate) data: PathBuf,
    pub(crate) limit: DurationMs,
}

/// A command did not succeed.
#[derive(Debug)]
pub(crate) enum OneOffError {
    /// It was not started, or was cancelled.
    NotRun(String),
    /// It ended with an error, or took too long.
    Failed(String),
}

impl Containers {
    /// Runs a command in a new container, and removes that.
    pub(crate) async fn run_one_off(
        self: &Arc<Self>,
        one_off: OneOff,
        cancel: &CancellationToken,
    ) -> Result<(), OneOffError> {
        let not_run = |error: &dyn std::fmt::Display| OneOffError::NotRun(error.to_string());
        // The image is not evicted while it is held.
        let (id, name, limit, _image) = (one_off.id, one_off.name, one_off.limit, Arc::clone(&one_off.image));
        self.remove_one_off(id).await.map_err(|error| not_run(&error))?;
        let run = async {
            let own = Arc::clone(self);
            let prepared = tokio::task::spawn_blocking(move || own.prepare_one_off(one_off)).await;
            prepared.map_err(|error| not_run(&error))?.map_err(|error| not_run(&error))?;
            let bundle = self.paths.one_off(id).bundle;
            let pid_file = bundle.join("pid");
            let mut runc = tokio::process::Command::new(&self.tools.runc);
            runc.arg("--root").arg(self.one_off_state()).args(["run", "--bundle"]).arg(&bundle);
            runc.arg("--pid-file").arg(&pid_file).arg(id.to_string());
            match cancel.run_until_cancelled(exec::run_command(name, runc, &pid_file, limit)).await {
                None => Err(not_run(&"cancelled")),
                Some(Err(why)) if pid_file.exists() => Err(OneOffError::Failed(why)),
                Some(ended) => ended.map_err(OneOffError::NotRun),
            }
        };
        let ended = run.await;
        if let Err(error) = self.remove_one_off(id).await {
            tracing::warn!(%error, "cannot remove the container of {name}; retried before the next run");
        }
        ended
    }

    /// Ends and removes all of them.
    pub(super) async fn remove_one_offs(&self) {
        let names = fs::read_dir(&self.paths.one_offs).into_iter().flatten().flatten();
        let ids: Vec<InstanceId> =
            names.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
        for id in ids {
            if let Err(error) = self.remove_one_off(id).await {
                tracing::warn!(%id, %error, "cannot remove the container of a verification");
            }
        }
    }

    fn one_off_state(&self) -> PathBuf {
        self.paths.runtime.with_file_name(NAME)
    }

    fn one_off_cgroups(&self) -> Cgroups {
        self.cgroups.below(NAME)
    }

    /// Writes the files of the container and mounts its root file system. Blocks on the disk.
    fn prepare_one_off(&self, one_off: OneOff) -> Result<(), Box<dyn Error + Send + Sync>> {
        let OneOff { id, spec, image, secrets, data, .. } = one_off;
        let (own, spec) = (self.paths.one_off(id), InstanceSpec { address: Ipv6Addr::LOCALHOST, ..spec });
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&own.bundle)?;
        let spec = self.shares.admit(id, &spec, &own, &self.one_off_cgroups())?;
        rootfs::mount(&own, &image.layers)?;
        let identity = user::resolve(&own.root, &image.config.user)?;
        let (program, env) =
            (spec::command(&spec, &image.config)?, spec::environment(id, &spec, &image.config));
        let cwd = Path::new(spec::working_dir(&image.config));
        let bind =
            |mount: &holdfast_types::volume::Mount| Bind { source: data.clone(), mount: mount.clone() };
        let volumes: Vec<Bind> = spec.volumes.iter().map(bind).collect();
        program_check::check(&own.root, &program[0], cwd, env.get("PATH").map_or("", String::as_str))?;
        let input = SpecInput {
            id,
            spec: &spec,
            image: &image.config,
            identity: &identity,
            root: &own.root,
            files: &own.bundle,
            secrets: secrets.is_some().then_some(&own.secrets),
            config: config_files::mount_source(&self.paths.config, &spec).filter(|dir| dir.exists()),
            volumes: &volumes,
            cgroup: self.one_off_cgroups().path(id),
            features: self.cgroups.features(),
            init: self.tools.init.exists().then_some(&self.tools.init),
            max_open_files: self.max_open_files,
        };
        let name = spec::host_name(id, &spec);
        fs::write(own.bundle.join("hosts"), format!("127.0.0.1 localhost {name}\n::1 localhost {name}\n"))?;
        fs::write(own.bundle.join("hostname"), format!("{name}\n"))?;
        fs::write(own.bundle.join("resolv.conf"), "")?;
        fs::write(own.bundle.join("config.json"), spec::render(&input)?.to_string())?;
        Ok(secrets.map_or(Ok(()), |secrets| secrets.write(&own, &identity))?)
    }

    async fn remove_one_off(&self, id: InstanceId) -> io::Result<()> {
        let (own, cgroups, name) = (self.paths.one_off(id), self.one_off_cgroups(), id.to_string());
        let root = self.one_off_state();
        if root.join(&name).exists() {
            let args = ["--root", &root.to_string_lossy(), "delete", "--force", &name];
            if let Err(error) = command::run(&self.tools.runc, &args, "").await {
                tracing::debug!(%id, %error, "runc delete");
            }
        }
        container::kill_processes(&cgroups, id).await;
        rootfs::remove_tree(&root.join(&name))?;
        cgroups.remove(id)?;
        cgroups.remove_parent();
        rootfs::unmount(&own.secrets)?;
        rootfs::unmount(&own.root)?;
        self.shares.release(&own).await?;
        rootfs::remove_trees(vec![own.dir]).await
    }
}
