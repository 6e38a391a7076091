//! Instances that run one command in an app's image and are then removed, such as the check of a restored backup.
//!
//! They are confined like others, and have no network but their own loopback. They have a runtime of their own, so nothing
//! takes them for instances of the plan. What an agent leaves behind, the next one removes.

use super::{
    Exit, Parts, Runtime,
    bind_mounts::{Access, Bind},
    rootfs,
};
use crate::{config::AgentPaths, image::UnpackedImage, process::command::ToolError, secrets::SecretsFile};
use holdfast_types::{DurationMs, InstanceId, limits, plan::InstanceSpec, volume::Mount};
use std::{net::Ipv6Addr, path::PathBuf, sync::Arc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// The end of a command's output that an error has.
const OUTPUT_BYTES: usize = limits::VOLUME_ERROR_BYTES * 2 / 3;

/// A command and its instance.
pub(crate) struct OneOff {
    /// Differs from those of others that run at the same time.
    pub(crate) id: InstanceId,
    /// What errors call the command.
    pub(crate) name: &'static str,
    /// The command, with environment and limits, and one volume.
    pub(crate) spec: InstanceSpec,
    pub(crate) image: Arc<UnpackedImage>,
    pub(crate) secrets: Option<SecretsFile>,
    /// The directory with its configuration files.
    pub(crate) config: Option<PathBuf>,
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

/// Runs one-off commands.
#[derive(Clone)]
pub(crate) struct OneOffs {
    pub(super) runtime: Arc<dyn Runtime>,
    /// Those of that runtime.
    pub(super) paths: AgentPaths,
}

impl OneOffs {
    /// Runs a command in a new instance, and removes that.
    pub(crate) async fn run(&self, one_off: OneOff, cancel: &CancellationToken) -> Result<(), OneOffError> {
        // The image is not evicted while it is held.
        let (id, name, _image) = (one_off.id, one_off.name, Arc::clone(&one_off.image));
        self.remove(id).await.map_err(|error| OneOffError::NotRun(error.to_string()))?;
        let ended = self.run_to_end(one_off, cancel).await;
        if let Err(error) = self.remove(id).await {
            tracing::warn!(%error, "cannot remove the instance of {name}; retried before the next run");
        }
        ended
    }

    /// Ends and removes all of them.
    pub(crate) async fn remove_all(&self) {
        for id in self.paths.on_disk().unwrap_or_default() {
            if let Err(error) = self.remove(id).await {
                tracing::warn!(%id, %error, "cannot remove the instance of a verification");
            }
        }
    }

    async fn run_to_end(&self, one_off: OneOff, cancel: &CancellationToken) -> Result<(), OneOffError> {
        let OneOff { id, name, spec, image, secrets, config, data, limit } = one_off;
        let spec = Arc::new(InstanceSpec { address: Ipv6Addr::LOCALHOST, init: true, run: None, ..spec });
        let bind = |mount: &Mount| Bind { source: data.clone(), mount: mount.clone() };
        let parts = Parts {
            volumes: spec.volumes.iter().map(bind).collect(),
            spec: Arc::clone(&spec),
            image,
            secrets,
            config,
            access: Access::Writer,
            network: None,
            on_prepared: Box::new(|_| Ok(())),
        };
        self.runtime.create(id, parts).await.map_err(|error| OneOffError::NotRun(error.detail))?;
        self.runtime.start(id, &spec).await.map_err(|error| OneOffError::NotRun(error.detail))?;
        let ended = cancel.run_until_cancelled(timeout(limit.into(), self.runtime.wait(id))).await;
        let ended = ended.ok_or_else(|| OneOffError::NotRun("cancelled".into()))?;
        self.runtime.kill(id).await;
        let how = match (ended, self.runtime.exit(id, 0).await) {
            (Err(_), _) => format!("did not end within {limit} and was killed"),
            (Ok(()), Exit { code: Some(code), .. }) if code.is_success() => return Ok(()),
            (Ok(()), Exit { code: Some(code), .. }) => format!("ended with {code}"),
            (Ok(()), Exit { code: None, detail, .. }) => return Err(OneOffError::NotRun(detail)),
        };
        let log = tokio::fs::read(self.paths.instance(id).log).await.unwrap_or_default();
        Err(OneOffError::Failed(format!("{name} {how}{}", last_output(&String::from_utf8_lossy(&log)))))
    }

    async fn remove(&self, id: InstanceId) -> Result<(), ToolError> {
        self.runtime.remove(id).await?;
        self.runtime.clean_up();
        let removed = rootfs::remove_trees(vec![self.paths.instance(id).dir]).await;
        removed.map_err(|error| ToolError::new("its directory", &error))
    }
}

/// The end of a log, as the end of a message. Each record begins with its time, stream and tag.
fn last_output(log: &str) -> String {
    let lines: Vec<&str> = log.lines().filter_map(|record| record.splitn(4, ' ').nth(3)).collect();
    let text = lines.join("\n");
    let end = text[text.ceil_char_boundary(text.len().saturating_sub(OUTPUT_BYTES))..].trim();
    if end.is_empty() { String::new() } else { format!(": {}", end.replace('\n', "; ")) }
}
