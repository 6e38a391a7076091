//! The receiving side of a move: an image to which rounds are applied, and from which the last one makes a volume.
//!
//! Rounds are applied in place. The image's [`Position`] is an extended attribute, and never claims more than is durable:
//!
//! - Before the first write of a round, it durably names that round. So a partly changed image never passes for its base.
//! - It advances only after a sync. Applying records a second time does no harm.
//!
//! Nothing mounts or parses the image before its last round is complete.

use crate::{
    btrfs::{self, Access},
    error::{Context, Error},
    ext4::{self, Depth},
    guest_mark::mark,
    layout::Entry,
    loop_device::LoopDevice,
    pool::Pool,
    stream::{Header, Position, Reader, Record, TransferError},
    sys,
};
use holdfast_types::{ByteSize, VolumeId};
use rustix::{
    fs::{FallocateFlags, XattrFlags},
    io::Errno,
};
use std::{
    fs::File,
    io::{self, Read},
    ops::Range,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::PathBuf,
    time::{Duration, Instant},
};

const POSITION_ATTRIBUTE: &str = "user.holdfast.position";
const POSITION_BYTES: usize = 512;
/// A power cut or a killed agent loses at most the data of this time.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// The disk starts to write after so many bytes, while more arrive.
const WRITEBACK_BYTES: u64 = 8 << 20;

/// The image that a move fills. It has the room of the whole volume, and stays when the pool is opened again.
#[derive(Debug)]
pub struct Incoming {
    file: File,
    path: PathBuf,
}

/// What becomes of the incoming image when a volume is made from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Original {
    /// It stays as it is until [`Pool::remove_incoming`], which takes room as a snapshot does.
    Keep,
    /// It becomes the volume, which takes no room.
    Consume,
}

impl Pool {
    /// Opens the incoming image of a volume that does not exist yet. It is created or extended to `size` if need be.
    ///
    /// # Errors
    ///
    /// [`Error::NoRoom`], or [`Error::Exists`] if the volume has been made.
    pub fn open_incoming(&self, id: VolumeId, size: ByteSize) -> Result<Incoming, Error> {
        let _lock = self.lock(id.into());
        self.refuse_existing(Entry::Ready(id.into()))?;
        let entry = Entry::Incoming(id);
        let path = self.layout.image(entry);
        let length = if self.has(entry)? { sys::length(&path)? } else { 0 };

        if length < size.bytes() {
            let (_room, root) = self.reserve(size.bytes() - length)?;
            let subvolume = self.layout.subvolume(entry);
            if !subvolume.exists() {
                btrfs::create_subvolume(&root, &entry.to_string()).context("create", &subvolume)?;
            }
            let created = File::options().write(true).create(true).truncate(false).mode(0o600).open(&path);
            created.and_then(|file| file.set_len(size.bytes())).context("create", &path)?;
        }
        Ok(Incoming { file: sys::open_writable(&path)?, path })
    }

    /// The file of a volume's incoming image. It may not exist.
    pub fn incoming_path(&self, id: VolumeId) -> PathBuf {
        self.layout.image(Entry::Incoming(id))
    }

    /// Grows the pool to the size that [`Original::Keep`] will need, so that the app does not have to wait for that.
    pub fn prepare_to_keep_incoming(&self, id: VolumeId) -> Result<(), Error> {
        let path = self.incoming_path(id);
        self.reserve(btrfs::bytes_in_place(&sys::open(&path)?).context("measure", &path)?).map(drop)
    }

    /// Makes a volume from its incoming image. Unless that has the mark of guests, it is checked as before any mount, and
    /// the volume is left mounted, which saves a second check.
    ///
    /// # Errors
    ///
    /// [`Error::NotFound`] unless a last round is complete. [`Error::Damaged`] if the check fails. [`Error::NoRoom`] only
    /// with [`Original::Keep`]; the image then has the length and the content of the last round.
    pub fn create_from_incoming(&self, id: VolumeId, original: Original) -> Result<(), Error> {
        let _lock = self.lock(id.into());
        let entry = Entry::Incoming(id);
        let volume = Entry::Ready(id.into());
        self.refuse_existing(volume)?;
        let root = self.root_containing(entry)?;

        let path = self.layout.image(entry);
        let incoming = Incoming { file: sys::open_writable(&path)?, path: path.clone() };
        let length = match incoming.position()? {
            Some(Position { round, resume_at: None }) if round.is_last => round.length,
            _ => return Err(Error::NotFound(format!("the last round of volume {id}"))),
        };
        incoming.file.set_len(length).context("truncate", &path)?;

        let in_place = btrfs::bytes_in_place(&incoming.file).context("measure", &path)?;
        let _room = if original == Original::Keep { Some(self.reserve(in_place)?) } else { None };
        let is_marked = crate::is_marked(&path);
        if !is_marked {
            ext4::check(&path, Depth::BeforeMount)?;
        }

        match original {
            Original::Consume => self.rename(&root, entry, volume)?,
            Original::Keep => {
                let source = sys::open(&self.layout.subvolume(entry))?;
                btrfs::snapshot(&source, &root, &volume.to_string(), Access::Writable)
                    .context("create", &self.layout.subvolume(volume))?;
            }
        }
        if is_marked {
            return Ok(());
        }
        self.mount_device(id.into(), &LoopDevice::attach_image(&self.image_path(id))?)
    }

    /// Deletes the incoming image of a volume, if it is there.
    pub fn remove_incoming(&self, id: VolumeId) -> Result<(), Error> {
        let entry = Entry::Incoming(id);
        let Some(root) = self.root()? else { return Ok(()) };
        if !self.layout.subvolume(entry).exists() {
            return Ok(());
        }
        self.remove(&root, entry)?;
        self.remove_file_if_empty()
    }
}

impl Incoming {
    /// How far the image has got. It is `None` if its content is unknown, and then only a whole round can follow.
    pub fn position(&self) -> Result<Option<Position>, Error> {
        let mut json = [0; POSITION_BYTES];
        match rustix::fs::fgetxattr(&self.file, POSITION_ATTRIBUTE, &mut json) {
            Ok(length) => Ok(serde_json::from_slice(&json[..length]).ok().flatten()),
            Err(Errno::NODATA) => Ok(None),
            Err(error) => Err(error).context("read the position of", &self.path),
        }
    }

    /// Gives the image the mark of guests, which nothing here takes back.
    pub fn mark(&self) -> Result<(), Error> {
        mark(&self.file).context("mark", &self.path)
    }

    /// Applies the records of a round, and syncs them. `progress` is told how many bytes of `header.total` are done.
    ///
    /// # Errors
    ///
    /// [`TransferError::Invalid`] also if the round does not follow from the position. After any error the position says
    /// where to resume.
    pub fn receive(
        &self,
        header: &Header,
        input: impl Read,
        mut progress: impl FnMut(u64),
    ) -> Result<(), TransferError> {
        self.begin(header)?;

        let round = header.round;
        let mut reader = Reader::new(input, header);
        let mut resume_at = header.start;
        let mut done = header.skipped;
        let mut unwritten = 0;
        let mut last_checkpoint = Instant::now();
        loop {
            let range = match reader.next_record() {
                Ok(Record::End) => return Ok(self.checkpoint(Position { round, resume_at: None })?),
                Ok(Record::Data { offset, bytes }) => {
                    self.file.write_all_at(bytes, offset).context("write", &self.path)?;
                    offset..offset + bytes.len() as u64
                }
                // A whole round begins with an image of holes.
                Ok(Record::Hole(range)) if round.base.is_none() => range,
                Ok(Record::Hole(range)) => {
                    self.punch(range.clone())?;
                    range
                }
                Err(error) => {
                    self.checkpoint(Position { round, resume_at: Some(resume_at) })?;
                    return Err(error);
                }
            };
            resume_at = range.end;
            done = done.saturating_add(range.end - range.start);
            progress(done);

            unwritten += range.end - range.start;
            if unwritten >= WRITEBACK_BYTES {
                sys::start_writeback(&self.file);
                unwritten = 0;
            }
            if last_checkpoint.elapsed() >= CHECKPOINT_INTERVAL {
                self.checkpoint(Position { round, resume_at: Some(resume_at) })?;
                last_checkpoint = Instant::now();
            }
        }
    }

    /// Checks that a round can be applied to the image as it is, and durably makes it the position.
    fn begin(&self, header: &Header) -> Result<(), TransferError> {
        let round = header.round;
        let size = sys::length(&self.path)?;
        if round.length > size {
            let length = ByteSize::from_bytes(round.length);
            return Err(TransferError::TooLarge { length, size: ByteSize::from_bytes(size) });
        }
        if header.is_marked {
            self.mark()?;
        }

        let position = self.position()?;
        let first = Position { round, resume_at: Some(header.start) };
        if position == Some(first) {
            return Ok(());
        }
        if header.start != 0 {
            return Err(TransferError::Invalid(
                "a round is resumed at another place than where it has stopped",
            ));
        }

        match (round.base, position) {
            (Some(base), Some(Position { round: previous, resume_at: None })) if previous.id == base => {}
            (Some(_), _) => {
                return Err(TransferError::Invalid("a round is based on one that this node lacks"));
            }
            (None, _) => {
                self.store_position(None)?;
                self.punch(0..size)?;
                self.file.sync_all().context("sync", &self.path)?;
            }
        }
        Ok(self.store_position(Some(first))?)
    }

    fn checkpoint(&self, position: Position) -> Result<(), Error> {
        if let Err(error) = self.file.sync_all() {
            // The kernel reports lost writes only once, so nothing is known about the content from here on.
            self.store_position(None)?;
            return Err(error).context("sync", &self.path);
        }
        self.store_position(Some(position))
    }

    fn store_position(&self, position: Option<Position>) -> Result<(), Error> {
        let json = serde_json::to_vec(&position).expect("a position is plain data");
        rustix::fs::fsetxattr(&self.file, POSITION_ATTRIBUTE, &json, XattrFlags::empty())
            .map_err(io::Error::from)
            .and_then(|()| self.file.sync_all())
            .context("store the position of", &self.path)
    }

    fn punch(&self, range: Range<u64>) -> Result<(), Error> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&self.file, flags, range.start, range.end - range.start)
            .context("punch a hole in", &self.path)
    }
}
