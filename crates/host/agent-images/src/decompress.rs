//! Decompresses and hashes a layer while it is unpacked, and enforces the limits of an image.
//!
//! Decompressing, hashing and writing files take about the same time, so each has its own thread.

use crate::{disk_share::Room, error::PullError};
use bytes::Bytes;
use holdfast_agent_host::user_namespace::{LARGE_IDS_MAX, is_large};
use holdfast_types::{ByteSize, Digest, limits};
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeSet,
    io::{self, BufRead, BufReader, Read},
    sync::{
        Arc,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread::{self, JoinHandle},
};

/// Files in an image.
pub(crate) const IMAGE_FILES: u64 = 1_000_000;

/// The size of an image so far, checked against its limits. Bytes are counted after decompression, which stops
/// decompression bombs.
#[derive(Debug, Default)]
pub struct Budget {
    bytes: u64,
    files: u64,
    disk: u64,
    /// The share of the disk that this layer counts in.
    pub(crate) room: Option<Arc<Room>>,
    /// At most this much disk space was taken so far.
    written: u64,
    /// The owners in this layer that need a line of their own in a user namespace.
    pub(crate) large_ids: BTreeSet<u32>,
}

/// The usual block size of file systems, to estimate the disk space.
const DISK_BLOCK: u64 = 4096;
/// The share of the disk is checked each time that so many more bytes are written.
const ROOM_CHECK_BYTES: u64 = 256 << 10;

impl Budget {
    /// Starts with the size of the lower layers.
    pub fn after(bytes: ByteSize, files: u64) -> Self {
        Self { bytes: bytes.bytes(), files, ..Self::default() }
    }

    /// Counts the disk space of a file or directory.
    pub fn count_disk_space(&mut self, size: u64) {
        self.disk += size.div_ceil(DISK_BLOCK) * DISK_BLOCK;
    }

    /// Notes the user or the group of an entry.
    pub fn owner(&mut self, id: u32) {
        if is_large(id) && self.large_ids.len() < LARGE_IDS_MAX {
            self.large_ids.insert(id);
        }
    }

    /// The estimated disk space.
    pub fn disk(&self) -> ByteSize {
        ByteSize::from_bytes(self.disk)
    }

    pub fn unpacked(&self) -> ByteSize {
        ByteSize::from_bytes(self.bytes)
    }

    /// The number of files, directories, links and other entries.
    pub fn files(&self) -> u64 {
        self.files
    }

    /// Counts one more file, directory, link or other entry.
    pub fn count_entry(&mut self) -> Result<(), PullError> {
        self.files += 1;
        if self.files > IMAGE_FILES {
            return Err(PullError::Image(format!("it has more than {} files", IMAGE_FILES)));
        }
        self.write(DISK_BLOCK)
    }

    fn write(&mut self, size: u64) -> Result<(), PullError> {
        let previous_checks = self.written / ROOM_CHECK_BYTES;
        self.written += size;

        let is_check_due = self.written / ROOM_CHECK_BYTES > previous_checks;
        if is_check_due && let Some(room) = &self.room {
            room.set_unpacked_bytes(self.written);
            room.check()?;
        }
        Ok(())
    }

    /// Refuses a file that would exceed the limit, before it is written.
    pub fn announce(&self, size: u64) -> Result<(), PullError> {
        if self.bytes.saturating_add(size) > limits::IMAGE_UNPACKED.bytes() {
            return Err(PullError::Image(format!("it unpacks to more than {}", limits::IMAGE_UNPACKED)));
        }
        Ok(())
    }

    /// Counts bytes before they are written.
    pub fn copy(&mut self, size: u64) -> Result<(), PullError> {
        self.announce(size)?;
        self.bytes += size;
        self.write(size)
    }
}

/// A decompressed layer.
pub struct Stream<'a> {
    pieces: Receiver<Result<Bytes, PullError>>,
    piece: Bytes,
    hash: JoinHandle<Digest>,
    pub budget: &'a mut Budget,
}

/// The size of the buffers between the threads.
const BUFFER: usize = 256 << 10;

/// The number of buffers that may wait for a thread.
const QUEUE: usize = 4;

const GZIP: [u8; 2] = [0x1f, 0x8b];
const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

impl<'a> Stream<'a> {
    /// Detects the compression from the first bytes, because the media type in manifests is not reliable.
    pub fn new(packed: impl Read + Send + 'static, budget: &'a mut Budget) -> Result<Self, PullError> {
        let (to_files, pieces) = sync_channel(QUEUE);
        let (to_hash, hashed) = sync_channel(QUEUE);
        let hash = thread::Builder::new().name("layer hash".into()).spawn(move || digest_of(&hashed))?;
        thread::Builder::new().name("layer unpack".into()).spawn(move || {
            if let Err(error) = decompress(packed, &to_files, &to_hash) {
                // This fails if the layer was refused already.
                let _ignored = to_files.send(Err(error));
            }
        })?;
        Ok(Self { pieces, piece: Bytes::new(), hash, budget })
    }

    /// The next bytes, at most `limit`; empty only at the end.
    pub fn take(&mut self, limit: usize) -> Result<Bytes, PullError> {
        while self.piece.is_empty() {
            let Ok(next) = self.pieces.recv() else { return Ok(Bytes::new()) };
            self.piece = next?;
            self.budget.copy(self.piece.len() as u64)?;
        }
        Ok(self.piece.split_to(limit.min(self.piece.len())))
    }

    /// Reads at most the length of `into`; 0 only at the end.
    pub fn read(&mut self, into: &mut [u8]) -> Result<usize, PullError> {
        let bytes = self.take(into.len())?;
        into[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }

    /// Reads the rest, and checks that the hash of the layer is `diff_id`.
    pub fn finish(self, diff_id: &Digest) -> Result<(), PullError> {
        while let Ok(next) = self.pieces.recv() {
            self.budget.copy(next?.len() as u64)?;
        }
        let found = self.hash.join().map_err(|_| PullError::Interrupted("hashing failed".into()))?;
        if found == *diff_id {
            return Ok(());
        }
        Err(PullError::Image(format!("it unpacks to {found}, and the image's configuration says {diff_id}")))
    }
}

fn digest_of(pieces: &Receiver<Bytes>) -> Digest {
    let mut hash = Sha256::new();
    while let Ok(piece) = pieces.recv() {
        hash.update(&piece);
    }
    Digest::from_sha256(hash.finalize().into())
}

/// Decompresses a layer, and sends each piece to both channels. Returns when the layer ends or a receiver is gone.
fn decompress(
    packed: impl Read,
    to_files: &SyncSender<Result<Bytes, PullError>>,
    to_hash: &SyncSender<Bytes>,
) -> Result<(), PullError> {
    let mut packed = BufReader::with_capacity(BUFFER, packed);
    let magic = packed.fill_buf()?;
    let mut decoder: Box<dyn Read> = if magic.starts_with(&GZIP) {
        Box::new(flate2::bufread::MultiGzDecoder::new(packed))
    } else if magic.starts_with(&ZSTD) {
        Box::new(zstd::stream::read::Decoder::with_buffer(packed)?)
    } else {
        Box::new(packed)
    };

    loop {
        let mut piece = vec![0; BUFFER];
        let mut filled = 0;
        while filled < BUFFER {
            match decoder.read(&mut piece[filled..]) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // An OS error comes from the disk. Any other error comes from the decoder.
                Err(error) if error.raw_os_error().is_some() => return Err(error.into()),
                Err(error) => return Err(PullError::Image(format!("it cannot be decompressed: {error}"))),
            }
        }

        if filled == 0 {
            return Ok(());
        }

        piece.truncate(filled);
        let piece = Bytes::from(piece);
        if to_hash.send(piece.clone()).is_err() || to_files.send(Ok(piece)).is_err() {
            return Ok(());
        }
    }
}
