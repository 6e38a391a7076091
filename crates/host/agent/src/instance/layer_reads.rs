//! Lists and copies the files of a writable layer for a client, in the frames of [`holdfast_api::volume_copy`].

use super::subsystems::Subsystems;
use crate::{
    runtime::{
        admission::{Job, Priority},
        one_off::{OneOff, Piped, TOOL},
    },
    volume_jobs::pipe_through,
};
use holdfast_agent_host::tenant::Tenant;
use holdfast_api::volume_copy::{self, CopyAsk, LayerRead};
use holdfast_guest::shared::layer::{Layer, Version};
use holdfast_types::{
    InstanceId, VolumeId,
    microvm::MicroVm,
    volume::{Mount, Sharing},
};
use std::{
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::runtime::Handle;

/// How long the guest that reads a layer waits for memory.
const MEMORY_WAIT: Duration = Duration::from_secs(30);

impl Subsystems {
    /// Starts a task that reads a layer, and sends the response to the server.
    pub(crate) fn read_layer(self: &Arc<Self>, wanted: LayerRead, request: CopyAsk) {
        let Some(client) = self.volumes.context.link.copies() else { return };
        let own = Arc::clone(self);
        let ask = request.clone();
        let tokio_handle = Handle::current();

        tokio::spawn(async move {
            let frames = volume_copy::produce(move |to| own.write_layer(wanted, &ask, &tokio_handle, to));
            if let Err(error) = client.answer_copy(&request, frames).await {
                tracing::warn!(instance = %wanted.instance, %error, "cannot deliver the files of its layer");
            }
        });
    }

    fn write_layer(
        &self,
        wanted: LayerRead,
        ask: &CopyAsk,
        tokio_handle: &Handle,
        to: &mut dyn Write,
    ) -> io::Result<()> {
        let id = wanted.instance;
        let tenant = Tenant::unknown(wanted.env);
        let _slot = self
            .copies
            .slots
            .try_take_nested(tenant.holders())
            .map_err(|busy| io::Error::other(format!("its node runs {busy}; wait for one to finish")))?;

        let of_live =
            self.started_with(id).map(|started| (started.spec.env_id, started.spec.release.unwrap_or(0)));
        let owner = self.kept_layers.owner_of(id).or(of_live);
        let mounted =
            if owner == Some((wanted.env, wanted.release)) { self.kept_layers.mount(id)? } else { None };
        let mounted =
            mounted.ok_or_else(|| io::Error::other(format!("its node has no layer of {id} any more")))?;
        if let Some(image) = mounted.guest_image()? {
            return self.write_in_guest(image, wanted, ask, tokio_handle, to);
        }

        let layer = Layer::open(&mounted.dir)?;
        let version = if wanted.before_reset { Version::BeforeReset } else { Version::Last };
        if wanted.list {
            to.write_all(layer.list(version, ask.path.as_ref())?.as_bytes())
        } else {
            layer.pack(version, ask.path.as_ref(), to)
        }
    }

    /// A guest may have written anything to its disk, so only another guest mounts it.
    fn write_in_guest(
        &self,
        image: PathBuf,
        wanted: LayerRead,
        ask: &CopyAsk,
        tokio_handle: &Handle,
        to: &mut dyn Write,
    ) -> io::Result<()> {
        let action = if wanted.list { "list" } else { "pack" };
        let version = if wanted.before_reset { "previous" } else { "last" };
        let command = [TOOL, "layer", action, version, &ask.path].map(String::from).into();
        let (from, stdout) = io::pipe()?;

        let one_offs = self.volumes.context.one_offs.clone();
        let id = InstanceId::from_u128(wanted.instance.as_u128() ^ u128::from(ask.ask));
        let mut tool =
            one_offs.tool(id, None, MicroVm { allow_emulation: true }, "the copy", &[TOOL, "idle"]);
        let sharing = Some(Sharing { read_only: true, ..Sharing::default() });
        tool.spec.volumes.push(Mount { sharing, ..Mount::new(VolumeId::from_u128(id.as_u128()), "/volume") });
        let piped = Some(Piped { command, stdin: None, stdout: Some(stdout.into()) });
        let tool = OneOff { data: image, piped, ..tool };

        let reserved =
            one_offs.reserve.reserve(Job::of(&tool.spec, Priority::Foreground), MEMORY_WAIT, |_, _| {});
        let reservation =
            tokio_handle.block_on(reserved).map_err(|cause| io::Error::other(cause.to_string()))?;
        pipe_through(one_offs, tool, reservation, tokio_handle, from, to)
    }
}
