//! Instances that run one command in an app's image and are then removed, such as the check of a restored backup.
//!
//! They are confined like others, and have no network but their own loopback. They have a runtime of their own, so nothing
//! takes them for instances of the plan. What an agent leaves behind, the next one removes.

use super::{
    Exec, Exit, ExitCode, Parts, Runtime, Streams,
    admission::{Reservation, Reserve},
    bind_mounts::{Access, Bind},
    microvm::Hypervisor,
};
use crate::runtime::{secrets_file::SecretsFile, timed_command::run_command};
use holdfast_agent_host::{cleanup::remove_trees, command::ToolError, paths::AgentPaths};
use holdfast_agent_images::UnpackedImage;
use holdfast_types::{
    ByteSize, DurationMs, InstanceId, MilliCpu, limits,
    microvm::MicroVm,
    plan::{InstanceSpec, Reason},
    volume::VolumePlan,
};
use std::{net::Ipv6Addr, os::fd::OwnedFd, path::PathBuf, pin::pin, sync::Arc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// The end of a command's output that an error has.
const OUTPUT_BYTES: usize = limits::VOLUME_ERROR_BYTES * 2 / 3;

/// Our program in the image of tools; see [`holdfast_guest::tools`].
pub(crate) const TOOL: &str = "/holdfast-guest";
/// How long a tool may work on a volume.
const TOOL_TIMEOUT: DurationMs = DurationMs::from_secs(24 * 3600);

/// Why a background job has ended early.
pub(crate) const PREEMPTED: &str =
    "it has made way for a restore, an import or a deploy that needed its memory";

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
    /// The [`Bind::source`] of that volume.
    pub(crate) data: PathBuf,
    pub(crate) limit: DurationMs,
    /// A command that is run beside that one, and whose end counts instead.
    pub(crate) piped: Option<Piped>,
}

/// A command with its input or its output in a pipe.
pub(crate) struct Piped {
    pub(crate) command: Vec<String>,
    pub(crate) stdin: Option<OwnedFd>,
    pub(crate) stdout: Option<OwnedFd>,
}

/// A command did not succeed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OneOffError {
    /// The command has reached no result: it was not started, it was cancelled, it ran out of time or memory, or its
    /// microVM has failed.
    #[error("{0}")]
    NotRun(String),
    /// The command ended with an error. A [`Piped`] command may also have taken too long.
    #[error("{0}")]
    Failed(String),
}

/// Runs one-off commands.
#[derive(Clone)]
pub(crate) struct OneOffs {
    pub(super) runtime: Arc<dyn Runtime>,
    /// The paths of that runtime.
    pub(super) paths: AgentPaths,
    pub(crate) hypervisor: Arc<Hypervisor>,
    /// Where they get their reservations.
    pub(crate) reserve: Arc<Reserve>,
}

impl OneOffs {
    /// Runs a command in a temporary instance, and removes the instance afterwards. The instance's memory is capped at
    /// the size of `reservation`.
    pub(crate) async fn run(
        &self,
        one_off: OneOff,
        reservation: Reservation,
        cancel: &CancellationToken,
    ) -> Result<(), OneOffError> {
        let id = one_off.id;
        let name = one_off.name;
        let declared_memory = one_off.spec.memory;

        // Hold the image, so that it is not evicted during the run.
        let _image = Arc::clone(&one_off.image);

        // Remove what an earlier run with this id has left.
        self.remove(id).await.map_err(|error| OneOffError::NotRun(error.to_string()))?;

        // A more urgent job may take the reservation away. We then cancel the run and wait for it to end cleanly.
        let stop_run = cancel.child_token();
        let preempted = reservation.preempted();
        let mut run = pin!(self.run_to_end(one_off, &reservation, &stop_run));
        let ended = tokio::select! {
            ended = &mut run => ended,
            () = preempted.cancelled() => {
                stop_run.cancel();
                run.await.map_err(|_| OneOffError::NotRun(PREEMPTED.into()))
            }
        };
        let has_lacked_memory =
            reservation.memory() < declared_memory && self.runtime.usage(id).oom_kills > 0;

        if let Err(error) = self.remove(id).await {
            tracing::warn!(%error, "cannot remove the instance of {name}; retried before the next run");
        }
        if has_lacked_memory && ended.is_err() {
            return Err(OneOffError::NotRun(format!(
                "it ran out of memory at {}, less than the declared {declared_memory}; such work is bound by the process's cap, \
                 the quota, the node's free memory and half of the agent's --job-memory",
                reservation.memory()
            )));
        }
        ended
    }

    /// Starts an instance and leaves it running, for commands through [`Self::runtime`]. The caller holds its image and its
    /// reservation, and calls [`Self::remove`], also after an error or when [`Reservation::preempted`] says so.
    pub(crate) async fn start(&self, one_off: OneOff, reservation: &Reservation) -> Result<(), OneOffError> {
        let id = one_off.id;
        self.remove(id).await.map_err(|error| OneOffError::NotRun(error.to_string()))?;
        let spec = self.create(one_off, reservation).await?;
        self.runtime.start(id, &spec).await.map_err(|error| OneOffError::NotRun(error.detail))
    }

    /// The runtime of these instances.
    pub(crate) fn runtime(&self) -> &dyn Runtime {
        &*self.runtime
    }

    /// A command of our own in a microVM, with the image of a volume as its disk.
    pub(crate) fn tool(
        &self,
        id: InstanceId,
        volume: Option<(&VolumePlan, Bind)>,
        microvm: MicroVm,
        name: &'static str,
        command: &[&str],
    ) -> OneOff {
        let image = Arc::new(UnpackedImage::of_directory(self.hypervisor.tools()));
        let (plan, bind) = volume.unzip();

        // The tool's boot and its scratch space count for the tenant of the volume, whose label is `org/app/env/…`.
        let mut label = plan.into_iter().flat_map(|plan| plan.label.split('/'));
        let org = label.next().unwrap_or("holdfast");
        let app = label.next().unwrap_or("holdfast");
        let env = label.next().unwrap_or("holdfast");

        // `e2fsck` needs memory for the bitmaps of the file system.
        let memory = ByteSize::from_mib(256 + plan.map_or(0, |plan| plan.size.bytes() >> 32));
        let json = serde_json::json!({
            "org": org, "app": app, "env": env, "process": "tool",
            "env_id": plan.map_or(holdfast_types::EnvId::from_u128(0), |plan| plan.env),
            "image": {"reference": "", "digest": image.digest}, "command": command, "variables": {}, "ports": {},
            "memory": memory, "cpu": MilliCpu::new(500), "address": Ipv6Addr::LOCALHOST, "stop_grace": limits::STOP_GRACE,
            "volumes": Vec::from_iter(bind.iter().map(|bind| &bind.mount)), "microvm": microvm,
        });
        let spec =
            serde_json::from_slice(json.to_string().as_bytes()).expect("the other fields have defaults");

        let data = bind.map(|bind| bind.source).unwrap_or_default();
        OneOff { id, name, spec, image, secrets: None, config: None, data, limit: TOOL_TIMEOUT, piped: None }
    }

    /// Ends and removes all of them.
    pub(crate) async fn remove_all(&self) {
        for id in self.paths.on_disk().unwrap_or_default() {
            if let Err(error) = self.remove(id).await {
                tracing::warn!(%id, %error, "cannot remove the instance of a verification");
            }
        }
    }

    /// Creates the instance, and returns the specification that it has.
    async fn create(
        &self,
        one_off: OneOff,
        reservation: &Reservation,
    ) -> Result<Arc<InstanceSpec>, OneOffError> {
        let OneOff { id, spec, image, secrets, config, data, .. } = one_off;
        let memory = reservation.memory();
        let spec =
            Arc::new(InstanceSpec { memory, address: Ipv6Addr::LOCALHOST, init: true, run: None, ..spec });
        let volumes =
            spec.volumes.iter().map(|mount| Bind { source: data.clone(), mount: mount.clone() }).collect();
        let parts = Parts {
            moved_from: None,
            reservation: reservation.clone(),
            layers: super::folders::Layers::new(),
            volumes,
            spec: Arc::clone(&spec),
            image,
            secrets,
            config,
            access: Access::Writer,
            keep: None,
            sources: super::layer::Sources::new(),
            network: None,
            on_prepared: Box::new(|_| Ok(())),
        };
        self.runtime.create(id, parts).await.map_err(|error| OneOffError::NotRun(error.detail))?;
        Ok(spec)
    }

    /// Creates and starts the instance, and waits until its command has ended. The caller removes the instance.
    async fn run_to_end(
        &self,
        mut one_off: OneOff,
        reservation: &Reservation,
        cancel: &CancellationToken,
    ) -> Result<(), OneOffError> {
        let OneOff { id, name, limit, .. } = one_off;
        let piped = one_off.piped.take();
        let spec = self.create(one_off, reservation).await?;
        let started =
            cancel.run_until_cancelled(self.runtime.start(id, &spec)).await.ok_or_else(cancelled)?;
        started.map_err(|error| OneOffError::NotRun(error.detail))?;

        // A command with piped streams is executed inside the instance, beside its main program.
        if let Some(Piped { command, stdin, stdout }) = piped {
            let running = run_command(
                name,
                |streams: Streams| {
                    let streams = streams.redirected(stdin, stdout);
                    self.runtime.exec(id, Exec { name: "piped", command: &command, streams })
                },
                limit,
            );
            let ended = cancel.run_until_cancelled(running).await.ok_or_else(cancelled)?;
            return ended.map_err(|error| OneOffError::Failed(error.to_string()));
        }

        let wait_for_exit = timeout(limit.into(), self.runtime.wait(id));
        let waited = cancel.run_until_cancelled(wait_for_exit).await.ok_or_else(cancelled)?;
        let has_timed_out = waited.is_err();
        self.runtime.kill(id).await;
        let survived_oom_kills = 0;
        let exit = self.runtime.exit(id, survived_oom_kills).await;

        let log = tokio::fs::read(self.paths.instance(id).log).await.unwrap_or_default();
        let output = last_output(&String::from_utf8_lossy(&log));
        if has_timed_out {
            return Err(OneOffError::NotRun(format!("it did not end within {limit} and was killed{output}")));
        }

        let Some(code) = exit.code else { return Err(OneOffError::NotRun(exit.detail)) };
        if code.is_success() {
            return Ok(());
        }
        let has_microvm_failed = spec.microvm.is_some() && is_fault_of_machine(&exit);
        if exit.reason == Reason::OomKilled || has_microvm_failed {
            return Err(OneOffError::NotRun(exit.detail));
        }
        if code.is_missing_program() {
            return Err(OneOffError::NotRun(format!("a program is missing or cannot be executed{output}")));
        }
        Err(OneOffError::Failed(format!("{name} ended with {code}{output}")))
    }

    /// Ends an instance, if there is one, and removes its files.
    pub(crate) async fn remove(&self, id: InstanceId) -> Result<(), ToolError> {
        self.runtime.remove(id).await?;
        self.runtime.remove_layer(id).await?;
        self.runtime.clean_up();
        let removed = remove_trees(vec![self.paths.instance(id).dir]).await;
        removed.map_err(|error| ToolError::new("its directory", &error))
    }
}

fn cancelled() -> OneOffError {
    OneOffError::NotRun("cancelled".into())
}

/// Whether the end of a microVM says nothing about the data that its command has read.
fn is_fault_of_machine(exit: &Exit) -> bool {
    match exit.reason {
        Reason::GuestHung | Reason::GuestPanicked | Reason::RuntimeFailed => true,
        // The machine's QEMU was killed.
        Reason::Killed => exit.code == Some(ExitCode(128 + libc::SIGKILL)),
        _ => false,
    }
}

/// The end of a log, as the end of a message. Each record begins with its time, stream and tag.
fn last_output(log: &str) -> String {
    let lines: Vec<&str> = log.lines().filter_map(|record| record.splitn(4, ' ').nth(3)).collect();
    let text = lines.join("\n");
    let end = text[text.ceil_char_boundary(text.len().saturating_sub(OUTPUT_BYTES))..].trim();
    if end.is_empty() { String::new() } else { format!(": {}", end.replace('\n', "; ")) }
}
