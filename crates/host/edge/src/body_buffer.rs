//! Holds the body of a request until it is complete, or of a response until its client takes it: a small one in memory, a
//! larger one in a file.
//!
//! Invariants:
//! - A file has no name, so it ends with the edge, however that ends.
//! - All files together take at most half of what the disk has free besides the log's reserve.
//! - Room is taken as bytes arrive, so a length that is only announced takes none. An environment has a share of the
//!   room, a route of its environment's, and a client of its route's.

use bytes::Bytes;
use holdfast_os::{ClientAddress, RealDisk, share};
use holdfast_types::{EnvId, RouteId};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::PathBuf,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};
use tokio::{
    sync::Semaphore,
    task::{JoinHandle, spawn_blocking},
};

/// What a body may keep in memory, and the size of each read from its file.
const BUFFER_MEMORY_BYTES: usize = 64 << 10;
/// Writes at a time. A slow disk would otherwise give uploads all blocking threads, which leases and plans need too.
const BUFFER_WRITES: usize = 16;

/// Who has a share of the room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Holder {
    Env(EnvId),
    Route(RouteId),
    Client(ClientAddress),
}

/// The holders of one body. Each has a share of what the one before may still take.
pub type Holders = [Holder; 3];

/// The disk space for the bodies of one edge.
#[derive(Debug)]
pub struct Room {
    dir: PathBuf,
    /// In bytes, however large the disk is.
    limit: u64,
    usage: Mutex<Usage>,
    writes: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct Usage {
    total: u64,
    holders: HashMap<Holder, u64>,
}

impl Room {
    /// At most `limit` bytes on the disk of `dir`.
    pub fn new(dir: PathBuf, limit: u64) -> Arc<Self> {
        Arc::new(Self {
            dir,
            limit,
            usage: Mutex::default(),
            writes: Arc::new(Semaphore::new(BUFFER_WRITES)),
        })
    }

    /// The bytes that are taken.
    pub fn used(&self) -> u64 {
        self.usage.lock().total
    }

    /// Takes room on a disk that has `spare` bytes free besides the reserve. `spare` may not reflect writes in progress
    /// yet. They are counted in the total, which therefore stays below `spare`.
    fn take(&self, holders: Holders, bytes: u64, spare: u64) -> io::Result<()> {
        let mut usage = self.usage.lock();
        let capacity = self.limit.min(usage.total.midpoint(spare));
        let mut free = capacity.saturating_sub(usage.total);

        // Each holder gets a share of what the holder before it may still take.
        let mut held = [0; 3];
        for (index, holder) in holders.iter().enumerate() {
            held[index] = usage.holders.get(holder).copied().unwrap_or(0);
            let allowance = share(held[index], free).saturating_sub(held[index]);
            free = free.min(allowance);
        }
        if free < bytes {
            let [env, route, client] = held.map(|bytes| bytes >> 20);
            return Err(io::Error::other(format!(
                "its client has {client} MiB, its route {route}, its environment {env}, and the disk {} to spare",
                spare >> 20
            )));
        }

        usage.total += bytes;
        for holder in holders {
            *usage.holders.entry(holder).or_default() += bytes;
        }
        Ok(())
    }

    fn give_back(&self, holders: Holders, bytes: u64) {
        let mut usage = self.usage.lock();
        usage.total -= bytes;
        for holder in holders {
            let left = usage.holders.remove(&holder).unwrap_or(0) - bytes;
            if left > 0 {
                usage.holders.insert(holder, left);
            }
        }
    }
}

/// A file and the room that it has taken.
#[derive(Debug)]
struct Spill {
    file: File,
    room: Arc<Room>,
    holders: Holders,
    taken: AtomicU64,
}

impl Drop for Spill {
    fn drop(&mut self) {
        self.room.give_back(self.holders, *self.taken.get_mut());
    }
}

/// The bytes of a body that were received and not sent on: those of the file, then those in memory.
#[derive(Debug, Default)]
pub struct Buffer {
    spill: Option<Arc<Spill>>,
    in_file: Range<u64>,
    memory: Vec<u8>,
    reading: Option<JoinHandle<io::Result<Vec<u8>>>>,
}

impl Buffer {
    /// Appends bytes.
    ///
    /// # Errors
    /// There is no room for more. The buffer has these bytes all the same, unless the future was dropped.
    pub async fn push(&mut self, bytes: &[u8], room: &Arc<Room>, holders: Holders) -> io::Result<()> {
        self.memory.extend_from_slice(bytes);
        if self.memory.len() <= BUFFER_MEMORY_BYTES {
            return Ok(());
        }

        let turn = Arc::clone(&room.writes).acquire_owned().await.expect("it is never closed");
        let mut buffer = std::mem::take(self);
        let room = Arc::clone(room);
        let write = spawn_blocking(move || {
            let _turn = turn;
            (buffer.write(&room, holders), buffer)
        });
        let (written, buffer) = write.await.expect("writing does not panic");
        *self = buffer;
        written
    }

    /// Moves what is in memory to the file. Blocks.
    fn write(&mut self, room: &Arc<Room>, holders: Holders) -> io::Result<()> {
        if self.spill.is_none() {
            let file = tempfile::tempfile_in(&room.dir)?;
            let room = Arc::clone(room);
            self.spill = Some(Arc::new(Spill { file, room, holders, taken: AtomicU64::new(0) }));
        }
        let spill = self.spill.as_ref().expect("it was just made");
        let bytes = self.memory.len() as u64;
        room.take(holders, bytes, RealDisk.spare_space(&room.dir)?.bytes)?;
        spill.taken.fetch_add(bytes, Relaxed);
        spill.file.write_all_at(&self.memory, self.in_file.end)?;
        self.in_file.end += bytes;
        self.memory.clear();
        Ok(())
    }

    /// The number of bytes.
    pub fn size(&self) -> u64 {
        self.in_file.end - self.in_file.start + self.memory.len() as u64
    }

    /// Removes and returns the next bytes of the buffer: first those in its file, then those in memory.
    pub fn poll_take(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        let Self { spill, in_file, memory, reading } = self;
        let bytes = match spill {
            Some(spill) if !in_file.is_empty() => {
                // Start reading the next piece on a blocking thread, unless an earlier poll has already done so.
                let task = reading.get_or_insert_with(|| {
                    let spill = Arc::clone(spill);
                    let start = in_file.start;
                    let length = (in_file.end - start).min(BUFFER_MEMORY_BYTES as u64);
                    spawn_blocking(move || {
                        let mut bytes = vec![0; length as usize];
                        spill.file.read_exact_at(&mut bytes, start).map(|()| bytes)
                    })
                });
                let joined = ready!(Pin::new(task).poll(context));
                *reading = None;

                let read_result = joined.map_err(io::Error::other)?;
                let bytes = read_result?;
                in_file.start += bytes.len() as u64;
                bytes
            }
            _ => std::mem::take(memory),
        };

        // An empty buffer releases its file and the space that it had reserved.
        if self.size() == 0 {
            *self = Self::default();
        }
        Poll::Ready(Ok(bytes.into()))
    }
}

impl Drop for Buffer {
    /// Closing a large file takes long.
    fn drop(&mut self) {
        if let Some(spill) = self.spill.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn_blocking(move || drop(spill));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;

    const MIB: u64 = 1 << 20;

    fn holders(env: u128, route: u128, client: u8) -> Holders {
        let client = Holder::Client(IpAddr::from([192, 0, 2, client]).into());
        [Holder::Env(EnvId::from_u128(env)), Holder::Route(RouteId::from_u128(route)), client]
    }

    /// Writes to a disk that had `spare` MiB until that is refused. Returns the MiB written.
    fn fill(room: &Room, holders: Holders, spare: u64) -> u64 {
        let mut written = 0;
        while room.take(holders, MIB, spare * MIB - room.used()).is_ok() {
            written += 1;
        }
        written
    }

    #[test]
    fn no_client_route_or_environment_gets_all_room() {
        let room = Room::new(PathBuf::new(), u64::MAX);
        let first = fill(&room, holders(1, 1, 1), 20_000);
        assert!((7000..7100).contains(&first), "{first}");
        let of_route: u64 = (2..100).map(|client| fill(&room, holders(1, 1, client), 20_000)).sum();
        let of_env: u64 = (2..100).map(|route| fill(&room, holders(1, route, 100), 20_000)).sum();
        let other = fill(&room, holders(2, 100, 101), 20_000);
        assert!(of_route > 500 && of_env > 500 && other > 500, "{of_route}, {of_env}, {other}");
        assert!(room.used() <= 10_000 * MIB);
        room.give_back(holders(1, 1, 1), first * MIB);
        assert!(fill(&room, holders(1, 1, 1), 20_000) > 4000);
    }

    #[test]
    fn writes_in_progress_leave_the_reserve() {
        let room = Room::new(PathBuf::new(), u64::MAX);
        assert!(room.take(holders(1, 1, 1), 1, 0).is_err());
        // The disk shows none of them yet.
        for number in 0..=u8::MAX {
            let _refused = room.take(holders(number.into(), number.into(), number), MIB, 100 * MIB);
        }
        assert!((1..=100).contains(&(room.used() / MIB)));
    }
}
