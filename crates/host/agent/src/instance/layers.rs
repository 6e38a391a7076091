//! What becomes of the writable layer of an instance when its program ends, when it sleeps, and when it is removed.

use super::subsystems::Subsystems;
use crate::{
    kept_layers::{KeptLayers, MountedLayer},
    runtime::{
        StartError,
        bind_mounts::Bind,
        layer::{Adoptions, GUEST_MARK, Sources},
    },
};
use holdfast_agent_host::{blocking::blocking, command::ToolError, paths::InstancePaths, started::Started};
use holdfast_agent_images::UnpackedImage;
use holdfast_guest::shared::layer::{Finding, Layer};
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{
    ByteSize, InstanceId, VolumeId,
    layer::{DataKind, DataPath, KeptLayer},
    plan::{InstanceSpec, Reason},
};
use std::{collections::BTreeMap, io, sync::Arc};

/// Reported sizes are powers of two from this one on, so that data which grows adds few events to the log.
const REPORTED_SIZE_MIN: u64 = 256 << 20;

impl Subsystems {
    /// Looks for data that an instance has outside of volumes, and reports it if the log takes that. `None` if it cannot be
    /// seen now. Blocks on the disk.
    pub(crate) fn report_data(&self, id: InstanceId, spec: &InstanceSpec) -> Option<Vec<DataPath>> {
        if spec.run.is_some() || spec.database.is_some() {
            return None;
        }

        let image = self.images.cached(&spec.image.digest);
        let findings = self.runtime.find_data(id, spec, image.as_deref())?;
        let data: Vec<DataPath> =
            findings.into_iter().map(data_path).filter(DataPath::is_valid_finding).collect();
        self.journal.note_data(id, SystemClock.now(), &data);
        Some(data)
    }

    /// Brings the single files in the adopted volumes of a running container up to date. Blocks.
    pub(crate) fn mirror_files(&self, id: InstanceId, spec: &InstanceSpec, volumes: &[Bind]) {
        let Some(image) = self.images.cached(&spec.image.digest) else { return };
        let adoptions = Adoptions { paths: &self.paths.instance(id), spec, image: &image, volumes };
        if let Err(error) = adoptions.mirror() {
            tracing::warn!(instance = %id, %error, "some of its data is only in its layer");
        }
    }

    /// Mounts the layers that fill these volumes. They can be read while the second value exists.
    pub(super) async fn mount_sources(
        self: &Arc<Self>,
        wanted: BTreeMap<VolumeId, Vec<InstanceId>>,
    ) -> Result<(Sources, Vec<MountedLayer>), StartError> {
        if wanted.is_empty() {
            return Ok(Default::default());
        }
        let own = Arc::clone(self);
        let mounted = blocking(move || mount_sources(&own.kept_layers, wanted)).await;
        mounted.map_err(|error| {
            StartError::new(
                Reason::VolumeUnavailable,
                &format!("the files of the previous instance cannot be read: {error}"),
            )
        })
    }

    /// Completes the adopted volumes of a container whose program has ended. What fails stays in its layer, for its next start.
    pub(super) async fn end_run(self: &Arc<Self>, id: InstanceId, volumes: Vec<Bind>) {
        if volumes.is_empty() {
            return;
        }
        let own = Arc::clone(self);
        let ended = blocking(move || {
            let Some(Started { spec, .. }) = own.started_with(id) else { return Ok(()) };
            let Some(image) = own.images.cached(&spec.image.digest) else { return Ok(()) };
            let adoptions =
                Adoptions { paths: &own.paths.instance(id), spec: &spec, image: &image, volumes: &volumes };
            adoptions.end_run(&own.images_of_others(id, &volumes))
        });
        if let Err(error) = ended.await {
            tracing::warn!(instance = %id, %error, "some of its data stays in its layer");
        }
    }

    /// The images of the other instances that have one of these volumes, or are about to.
    fn images_of_others(&self, id: InstanceId, volumes: &[Bind]) -> Vec<Arc<UnpackedImage>> {
        let plan = self.plans.borrow().clone();
        let mut images = BTreeMap::new();
        for (other, planned) in plan.iter().flat_map(|plan| &plan.instances) {
            let mut mounts = planned.spec.volumes.iter();
            let has_volume = mounts.any(|mount| volumes.iter().any(|bind| bind.mount.volume == mount.volume));
            if *other != id && has_volume {
                let digest = &planned.spec.image.digest;
                images.extend(self.images.cached(digest).map(|image| (digest, image)));
            }
        }
        images.into_values().collect()
    }

    /// Notes that the next run of an instance ends a sleep.
    pub(super) fn mark_asleep(&self, id: InstanceId) {
        let _it_is_full_and_loses_its_temporary_files = std::fs::write(self.paths.instance(id).asleep, "");
    }

    /// Notes that the next run of an instance does not end a sleep.
    pub(super) fn mark_awake(&self, id: InstanceId) {
        let _was_not_asleep = std::fs::remove_file(self.paths.instance(id).asleep);
    }

    /// Deletes the layer of a sleeping instance if it has written nothing. Each mount slows every start on the host.
    pub(super) async fn shed_unused_layer(&self, id: InstanceId) {
        let paths = self.paths.instance(id);
        if !blocking(move || is_used(&paths)).await
            && let Err(error) = self.runtime.remove_layer(id).await
        {
            tracing::warn!(instance = %id, %error, "cannot delete its empty layer");
        }
    }

    /// Keeps the layer of an instance that is removed, or deletes it if it can have nothing of worth. Retry after an error.
    pub(super) async fn retire_layer(self: &Arc<Self>, id: InstanceId) -> Result<(), ToolError> {
        let own = Arc::clone(self);
        let kept = blocking(move || {
            let mut record = KeptLayers::unknown(id, SystemClock.now());
            if let Some(Started { spec, .. }) = own.started_with(id) {
                if spec.run.is_some() || spec.database.is_some() {
                    return Ok(());
                }
                record = KeptLayer {
                    env: spec.env_id,
                    process: spec.process,
                    release: spec.release.unwrap_or(0),
                    ..record
                };
            }
            if is_used(&own.paths.instance(id)) { own.kept_layers.keep(record) } else { Ok(()) }
        });

        // A full disk must not keep the instance, whose layer may be what fills it.
        match kept.await {
            Err(error) if error.kind() != io::ErrorKind::StorageFull => {
                Err(ToolError::new("its layer", &error))
            }
            _ => self.runtime.remove_layer(id).await,
        }
    }
}

fn data_path(Finding { dir, files, is_database, bytes }: Finding) -> DataPath {
    let kind = if is_database { DataKind::Database } else { DataKind::Uploads };
    DataPath {
        dir,
        files,
        kind,
        size: ByteSize::from_bytes(bytes.max(REPORTED_SIZE_MIN).next_power_of_two()),
    }
}

/// Whether an instance has written anything, or may have: the host sees nothing of a guest's layer or an unmounted one.
fn is_used(paths: &InstancePaths) -> bool {
    if !paths.scratch.exists() {
        return paths.disk.exists();
    }
    paths.disk.join(GUEST_MARK).exists() || Layer::open(&paths.disk).is_ok_and(|layer| layer.is_used())
}

fn mount_sources(
    store: &KeptLayers,
    wanted: BTreeMap<VolumeId, Vec<InstanceId>>,
) -> io::Result<(Sources, Vec<MountedLayer>)> {
    let mut mounted = BTreeMap::new();
    let mut sources = Sources::new();
    for (volume, instances) in wanted {
        for id in instances {
            // An instance that has written nothing leaves no layer.
            if !mounted.contains_key(&id)
                && let Some(layer) = store.mount(id)?
            {
                mounted.insert(id, layer);
            }
            if let Some(layer) = mounted.get(&id) {
                sources
                    .entry(volume)
                    .or_default()
                    .push(layer.guest_image()?.unwrap_or_else(|| layer.dir.clone()));
            }
        }
    }
    Ok((sources, mounted.into_values().collect()))
}
