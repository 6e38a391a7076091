//! The instance in which a dump is loaded. It has the image of the database, an empty disk of its own, and no network.
//!
//! It gets none of the database's files, variables or secrets. It is a microVM if the database is one.

use super::{
    error::Error,
    programs::{Instance, Program},
};
use crate::{
    runtime::{admission::Reservation, one_off::OneOff},
    volumes::{Volume, job_memory::Work},
};
use holdfast_agent_host::tenant::Tenant;
use holdfast_dump::throwaway::Step;
use holdfast_types::{ByteSize, database::VOLUME_PATH, plan::InstanceSpec, volume::Mount};
use holdfast_volume_pool::Image;
use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
};
use tokio_util::sync::CancellationToken;

/// The smallest disk. An empty server with its WAL needs about half of it.
const DISK_MIN: ByteSize = ByteSize::from_mib(256);

pub(super) struct Throwaway<'a> {
    volume: &'a Arc<Volume>,
    disk: Image,
    /// Held from before the instance starts until it has been removed.
    reservation: OnceLock<Reservation>,
}

/// The size of the disk. It holds the dump and the loaded database, each of which can be as large as the volume.
///
/// It takes at most half of the node's room, so that snapshots and backups go on. Small dumps then work on a full node too.
fn disk_size(volume: ByteSize, room: ByteSize) -> ByteSize {
    let bytes = volume.bytes().saturating_mul(2).min(room.bytes() / 2);
    ByteSize::from_mib(bytes >> 20).max(DISK_MIN)
}

impl<'a> Throwaway<'a> {
    pub(super) fn new(volume: &'a Arc<Volume>) -> Self {
        Self { volume, disk: Image::Import(volume.id), reservation: OnceLock::new() }
    }

    /// Creates the disk of the temporary server, and starts its instance with the image and limits of `serving`. The
    /// caller must call [`Self::remove`] afterwards, even if this fails.
    pub(super) async fn start(&self, serving: &InstanceSpec) -> Result<(), Error> {
        let context = &self.volume.context;

        // The instance only idles. The steps of the import are executed inside it.
        let tool = self.volume.tool(self.disk, "the import", &["sleep", "infinity"]);
        let spec = InstanceSpec {
            image: serving.image.clone(),
            restricted_pull: serving.restricted_pull,
            memory: serving.memory,
            cpu: serving.cpu,
            microvm: serving.microvm,
            user: Some("postgres".to_owned()),
            volumes: vec![Mount::new(self.volume.id, VOLUME_PATH)],
            ..tool.spec.clone()
        };

        let images = context.images.for_tenant(Tenant::of(&spec));
        let access = holdfast_agent_images::Access::of(&spec);
        let image = images.ensure_as(&spec.image, access, context.secrets.login(tool.id, &spec)).await;
        let image = image.map_err(|error| Error::Start(error.to_string()))?;

        let reserved = self.volume.reserve(&spec, Work::Transfer, &CancellationToken::new()).await;
        let reservation = reserved.map_err(|error| Error::Start(error.to_string()))?;
        // Keep the reservation in `self`, so that it outlives this call.
        let reservation = self.reservation.get_or_init(|| reservation);

        let data = self.create_disk(&spec).await?;

        // The image need not be held here: the serving instance uses it for as long as the import runs.
        let started = context.one_offs.start(OneOff { spec, image, data, ..tool }, reservation).await;
        started.map_err(|error| Error::Start(error.to_string()))
    }

    /// Is cancelled when the import of a preview must make way for more urgent work.
    pub(super) fn preempted(&self) -> CancellationToken {
        self.reservation.get().map(Reservation::preempted).unwrap_or_default()
    }

    /// Returns the directory for a container, or the image file for a microVM.
    async fn create_disk(&self, spec: &InstanceSpec) -> Result<PathBuf, holdfast_volume_pool::Error> {
        let disk = self.disk;
        let is_for_guest = spec.microvm.is_some();
        let created = self.volume.run_blocking(move |volume| {
            let pool = &volume.context.pool;
            let volume_size = volume.plan.borrow().size;
            pool.create(disk, disk_size(volume_size, pool.room()?))?;

            if is_for_guest {
                pool.give_to_guest(disk)?;
                return Ok(pool.image_path(disk));
            }
            pool.mount(disk)
        });
        created.await
    }

    /// The program for a step. `name` is what errors call it.
    pub(super) fn program(&self, name: &'static str, step: Step<'_>) -> Program<'a> {
        let runtime = self.volume.context.one_offs.runtime();
        Instance { runtime, id: self.volume.tool_id(self.disk) }.program(name, step.command(VOLUME_PATH))
    }

    /// Removes the instance and its disk, as far as they exist.
    pub(super) async fn remove(self) {
        let Self { volume, disk, reservation: _held } = self;
        if let Err(error) = volume.context.one_offs.remove(volume.tool_id(disk)).await {
            tracing::warn!(volume = %volume.id, %error, "cannot remove the instance of an import");
        }
        if let Err(error) = volume.run_blocking(move |volume| volume.context.pool.delete(disk)).await {
            tracing::warn!(volume = %volume.id, %error, "cannot remove the disk of an import");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_leaves_half_of_the_room_to_others() {
        let mib = ByteSize::from_mib;
        assert_eq!(disk_size(mib(1024), mib(100_000)), mib(2048));
        assert_eq!(disk_size(mib(50_000), mib(3001)), mib(1500));
        assert_eq!(disk_size(mib(1024), mib(0)), DISK_MIN);
    }
}
