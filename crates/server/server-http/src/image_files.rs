//! Compares the files that two images have below some paths, so that a plan can say what a volume will hide.
//!
//! Only the layers that one image has and the other lacks are read. They are not trusted: nothing is unpacked, and their
//! size, the number of their entries and the time are bounded.

use crate::{caller::Caller, image_pinning, state::Http};
use digest_io::IoWrapper;
use holdfast_oci::{Descriptor, Source};
use holdfast_os::SharedPool;
use holdfast_types::{OrgId, plan::PinnedImage};
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeSet,
    io::{self, Read},
    path::{Component, Path, PathBuf},
    sync::LazyLock,
};
use tokio::time::{Instant, timeout_at};

/// The compressed bytes of the layers of one comparison, which are all in memory.
const PACKED_BYTES_MAX: u64 = 64 << 20;
/// The bytes of the layers of one image after decompression.
const UNPACKED_BYTES_MAX: u64 = 512 << 20;
/// The entries of one image below one path.
const ENTRIES_MAX: usize = 100_000;
/// The comparisons that a server runs at a time. One org gets only one of them.
const COMPARISONS_MAX: usize = 2;
/// The first bytes of the formats of compression.
const GZIP: [u8; 2] = [0x1f, 0x8b];
const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

static COMPARISONS: LazyLock<SharedPool<OrgId>> =
    LazyLock::new(|| SharedPool::new("comparisons of images", COMPARISONS_MAX));

/// The hashes of the entries below one path.
type Entries = BTreeSet<[u8; 32]>;

/// The result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// The images have other files below these paths, and the same files below the other paths.
    Changed(Vec<String>),
    /// The layers that differ could not be read within the limits.
    Incomplete,
    /// One of the images is gone, or the caller may not pull it.
    Unavailable,
}

/// Compares an old and a new image below absolute `paths`. Returns by the `deadline`.
pub async fn compare(
    http: &Http,
    caller: &Caller,
    org: OrgId,
    images: [&PinnedImage; 2],
    paths: Vec<String>,
    deadline: Instant,
) -> Comparison {
    let [old, new] = images;
    let opening = async {
        let old = open(http, caller, org, old).await?;
        let new = open(http, caller, org, new).await?;
        Some((old, new))
    };
    let Ok(Some((old, new))) = timeout_at(deadline, opening).await else { return Comparison::Unavailable };

    match timeout_at(deadline, changed_paths(org, old, new, paths)).await {
        Ok(Some(changed)) => Comparison::Changed(changed),
        Ok(None) | Err(_) => Comparison::Incomplete,
    }
}

/// An image whose layers can be fetched.
struct OpenImage {
    source: Source,
    layers: Vec<Descriptor>,
}

impl OpenImage {
    /// The layers that the other image does not have.
    fn own_layers(&self, other: &Self) -> Vec<Descriptor> {
        let mut layers = self.layers.clone();
        layers.retain(|layer| other.layers.iter().all(|other_layer| other_layer.digest != layer.digest));
        layers
    }

    async fn download(&self, layers: &[Descriptor]) -> Option<Vec<Vec<u8>>> {
        let mut all = Vec::new();
        for layer in layers {
            let mut bytes: Vec<u8> = Vec::new();
            self.source.blob(layer, &mut bytes).await.ok()?;
            all.push(bytes);
        }
        Some(all)
    }
}

async fn open(http: &Http, caller: &Caller, org: OrgId, image: &PinnedImage) -> Option<OpenImage> {
    let source = image_pinning::source(http, caller, org, image).await.ok()?;
    let (manifest, _) = source.manifest(&image.digest).await.ok()?;
    Some(OpenImage { source, layers: manifest.layers })
}

/// The paths below which the images differ; none if a limit is reached or a layer cannot be read.
async fn changed_paths(
    org: OrgId,
    old: OpenImage,
    new: OpenImage,
    paths: Vec<String>,
) -> Option<Vec<String>> {
    let removed = old.own_layers(&new);
    let added = new.own_layers(&old);
    let size = removed.iter().chain(&added).map(|layer| layer.size).fold(0, u64::saturating_add);
    if size > PACKED_BYTES_MAX {
        return None;
    }

    let permit = COMPARISONS.take(&[org]).await;
    let removed = old.download(&removed).await?;
    let added = new.download(&added).await?;

    let reading = tokio::task::spawn_blocking(move || {
        // The thread goes on after the deadline, and counts until it ends.
        let _permit = permit;
        differing(&removed, &added, paths)
    });
    reading.await.ok()?.ok()
}

/// The paths below which two lists of layers have other entries.
fn differing(removed: &[Vec<u8>], added: &[Vec<u8>], paths: Vec<String>) -> io::Result<Vec<String>> {
    let before = entries(removed, &paths)?;
    let after = entries(added, &paths)?;
    let compared = paths.into_iter().zip(before.iter().zip(&after));
    Ok(compared.filter(|(_, (before, after))| before != after).map(|(path, _)| path).collect())
}

/// Hashes every file and link that the image layers contain under `paths`. Returns one set of hashes for each path.
///
/// A hash covers the name and the content of a file, but not its times or its owner.
fn entries(layers: &[Vec<u8>], paths: &[String]) -> io::Result<Vec<Entries>> {
    let mut entries_by_path = vec![Entries::new(); paths.len()];
    let mut bytes_left = UNPACKED_BYTES_MAX;
    for layer in layers {
        let mut archive = tar::Archive::new(decompress(layer)?.take(bytes_left));

        // Raw mode keeps the tar reader from loading very long names into memory. A long name arrives truncated, but
        // its start is enough to match it against `paths`.
        for entry in archive.entries()?.raw(true) {
            let mut entry = entry?;
            let kind = entry.header().entry_type();
            let name = absolute(&entry.path()?);
            let is_content = kind.is_file() || kind.is_symlink() || kind.is_hard_link();
            if !is_content {
                continue;
            }
            let Some(index) = paths.iter().position(|path| name.starts_with(path)) else { continue };

            // A zero byte separates the name from the link's target or the file's content.
            let mut hash = Sha256::new_with_prefix(name.as_os_str().as_encoded_bytes());
            hash.update([0_u8]);
            hash.update(entry.link_name_bytes().unwrap_or_default());
            let mut hash = IoWrapper(hash);
            io::copy(&mut entry, &mut hash)?;

            entries_by_path[index].insert(hash.0.finalize().into());
            if entries_by_path[index].len() > ENTRIES_MAX {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
        }

        // All layers share one limit on their unpacked size.
        bytes_left = archive.into_inner().limit();
        if bytes_left == 0 {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
    }
    Ok(entries_by_path)
}

fn decompress(layer: &[u8]) -> io::Result<Box<dyn Read + '_>> {
    if layer.starts_with(&GZIP) {
        return Ok(Box::new(flate2::bufread::MultiGzDecoder::new(layer)));
    }
    if layer.starts_with(&ZSTD) {
        return Ok(Box::new(zstd::stream::read::Decoder::with_buffer(layer)?));
    }
    Ok(Box::new(layer))
}

/// The name of an entry as a path in the image. Layers write it with `./`, with `/` or without either.
fn absolute(name: &Path) -> PathBuf {
    let parts: PathBuf = name.components().filter(|part| matches!(part, Component::Normal(_))).collect();
    Path::new("/").join(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layer(files: &[(&str, &str)], time: u64) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (name, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(tar::EntryType::Regular);
            header.set_size(content.len() as u64);
            header.set_mtime(time);
            builder.append_data(&mut header, name, content.as_bytes()).expect("in memory");
        }
        builder.into_inner().expect("in memory")
    }

    #[test]
    fn finds_only_paths_with_other_files() {
        let old = layer(&[("www/index.php", "1"), ("data/seed", "same"), ("database", "1")], 1);
        let new = layer(
            &[("www/index.php", "2"), ("data/seed", "same"), ("database", "2"), ("plugins/new", "")],
            2,
        );
        let new = zstd::encode_all(new.as_slice(), 1).expect("in memory");
        let paths = ["/www", "/data", "/plugins", "/empty"].map(str::to_owned).to_vec();
        assert_eq!(differing(&[old], &[new], paths).expect("read"), ["/www", "/plugins"]);
    }
}
