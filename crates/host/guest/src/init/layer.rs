//! The layer of a guest's app, and its adopted volumes. The agent does the same for a container.

use super::disks::{self, Disk, IMAGE, ROOT, SCRATCH};
use crate::{
    context,
    protocol::{App, Cause, Failure, Volume},
    shared::{
        layer::{
            Finding, Folder, Layer,
            adopted::{Adopted, Transfer},
        },
        volume_root,
    },
};
use rustix::mount::UnmountFlags;
use std::{
    collections::BTreeMap,
    convert::identity,
    io,
    path::{Path, PathBuf},
};

pub(super) fn open() -> io::Result<Layer> {
    Layer::open(SCRATCH.as_ref())
}

/// The adopted volumes of an app, each with its directory in the guest.
fn adopted_volumes(app: &App) -> impl Iterator<Item = (&Volume, &Adopted, PathBuf)> {
    let volumes = app.volumes.iter().enumerate();
    volumes.filter_map(|(index, volume)| {
        Some((volume, volume.adopted.as_ref()?, Volume::mount_point(index).join("data")))
    })
}

/// The paths at which an app has something else than its layer.
fn mounts(app: &App) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = app.mounts.iter().map(|mount| mount.destination.clone()).collect();
    paths.extend(adopted_volumes(app).flat_map(|(_, adopted, _)| adopted.paths()));
    paths
}

/// The data in the app's layer.
pub(super) fn find_data(app: &App) -> Vec<Finding> {
    match (app.keep, open()) {
        (Some(_), Ok(layer)) => layer.find_data(|| Folder::open(IMAGE.as_ref()).ok(), &mounts(app)),
        _ => Vec::new(),
    }
}

/// Copies to the adopted volumes the files that the running app has renamed over their links.
pub(super) fn mirror(app: &App) -> io::Result<()> {
    for (_, adopted, dir) in adopted_volumes(app).filter(|(_, adopted, _)| !adopted.files.is_empty()) {
        let volume = Folder::open(&dir)?;
        let image = Folder::open(IMAGE.as_ref())?;
        Transfer { adopted, volume: &volume, image: &image, id_inside: &identity }.mirror(&open()?)?;
    }
    Ok(())
}

/// Mounts the root and the volumes of the app, and returns the volumes by their ids.
pub(super) fn prepare(app: &App) -> Result<BTreeMap<String, Disk>, Failure> {
    disks::mount_image()?;
    let mut volumes = BTreeMap::new();
    for (index, volume) in app.volumes.iter().enumerate() {
        volumes.insert(volume.id.clone(), disks::prepare_volume(index, volume)?);
    }

    let own = open()?;
    let image = Folder::open(IMAGE.as_ref())?;
    for (volume, adopted, dir) in adopted_volumes(app) {
        let filled = Folder::open(&dir).and_then(|dir| {
            let transfer = Transfer { adopted, volume: &dir, image: &image, id_inside: &identity };
            transfer.fill(&open_layers(&volume.layers)?)?;
            transfer.collect(&own)
        });
        filled.map_err(|error| Cause::Volume.with(volume_root::explain(&volume.path, &error)))?;
    }

    let begun = own.begin_run(app.keep.unwrap_or_default(), IMAGE.as_ref(), &mounts(app));
    context("its scratch disk", begun.and_then(|()| disks::mount_root()))?;

    for (volume, adopted, dir) in adopted_volumes(app) {
        let shown = show(volume, adopted, &dir, &image);
        shown.map_err(|error| Cause::Volume.with(volume_root::explain(&volume.path, &error)))?;
    }
    Ok(volumes)
}

/// Mounts the layers of earlier instances. The host drops what is written to their disks.
fn open_layers(serials: &[String]) -> io::Result<Vec<Layer>> {
    let mut layers = Vec::new();
    for serial in serials {
        let at = Path::new("/layers").join(serial);
        if !at.exists() {
            Disk::layer(serial, &at)?;
        }
        layers.push(Layer::open(&at)?);
    }
    Ok(layers)
}

/// Lets the app find adopted data where it was, and the files of its image beside it.
fn show(volume: &Volume, adopted: &Adopted, dir: &Path, image: &Folder) -> io::Result<()> {
    let data = Folder::open(dir)?;
    adopted.link(ROOT.as_ref(), volume.path.as_ref(), &data, volume.owners.user)?;
    if adopted.needs_image_files(image)? {
        rustix::mount::mount_bind(dir, dir)?;
        adopted.show_image_files(image, &Folder::open(ROOT.as_ref())?, &data, &Folder::open(dir)?)?;
    }
    Ok(())
}

/// Leaves in the adopted volumes all the data of an app that has ended, and nothing else.
pub(super) fn finish(app: &App) -> io::Result<()> {
    let image = Folder::open(IMAGE.as_ref())?;
    for (_, adopted, dir) in adopted_volumes(app) {
        if adopted.needs_image_files(&image)? {
            rustix::mount::unmount(&dir, UnmountFlags::DETACH)?;
        }
        let volume = Folder::open(&dir)?;
        Transfer { adopted, volume: &volume, image: &image, id_inside: &identity }.collect(&open()?)?;
        adopted.remove_placeholders(&image, &[], &volume)?;
    }
    Ok(())
}
