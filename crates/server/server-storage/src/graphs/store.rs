//! Frames on disk: one file each, never changed, and named by its content. The directory is the only index.
//!
//! A file begins with offset, length and CRC-32C of each of its buckets, as little-endian `u32`s. A bucket is a list of
//! rows in postcard, so a graph reads only a small part of each file. Nothing is synced: a file that turns out damaged
//! is deleted, and then copied from another server or downsampled again.

use super::frame::{self, Frame, Key, Row, Series};
use holdfast_api::graphs::GraphRange;
use holdfast_os::RealDisk;
use holdfast_types::{EnvId, RouteId, Timestamp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, ErrorKind},
    ops::Range,
    os::unix::fs::FileExt as _,
    path::PathBuf,
};

/// The format. Files of other formats are deleted.
const VERSION_PREFIX: &str = "v1-";
/// Buckets of a file, and the size of each one's entry in the header.
const BUCKETS: usize = 64;
const ENTRY_BYTES: usize = 12;
/// The needs of all environments are read together, so they share a bucket.
const NEEDS_BUCKET: usize = 0;
/// The largest file, which fits into a message between servers.
const FILE_BYTES_MAX: u32 = 8 << 20;
/// Processes and tasks in the graphs of one environment: those that ran last.
const PROCESSES_MAX: usize = 64;
/// The fewest steps in the graph of a period. One or two points would show no change.
const PERIOD_STEPS_MIN: u64 = 12;

/// The frames of one server. Every method blocks on the disk.
#[derive(Debug, Default)]
pub struct FrameStore {
    dir: PathBuf,
    writing: Mutex<()>,
}

/// Names a file. Of two for the same step, every server keeps the greater: the more complete one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FrameId {
    tier: GraphRange,
    start_ms: u64,
    /// The frames of the finest tier that it is made of.
    samples: u32,
    bytes: u32,
    checksum: u32,
}

/// The frames, by tier and start.
type Index = BTreeMap<(GraphRange, u64), FrameId>;

/// The series to read.
#[derive(Clone, Debug)]
pub enum Selection {
    /// The processes of an environment, and these of its routes.
    Env(EnvId, Vec<RouteId>),
    /// One series.
    One(Key),
}

/// Series over a range, with one entry for each step.
#[derive(Debug)]
pub struct Table {
    /// When the first step begins.
    pub start: Timestamp,
    /// When the last step ends.
    pub end: Timestamp,
    /// The time that one step covers.
    pub step_ms: u64,
    /// Those that have any row.
    pub series: BTreeMap<Series, Vec<Option<Row>>>,
}

impl Table {
    /// Keeps only the steps of a period. A short period gets steps before and after it, so that its graph has a shape.
    pub fn crop(&mut self, since: Timestamp, until: Timestamp) {
        let steps = self.end.since(self.start).as_ms() / self.step_ms;
        let mut first = (since.since(self.start).as_ms() / self.step_ms).min(steps);
        let mut end = until.since(self.start).as_ms().div_ceil(self.step_ms).clamp(first, steps);

        // A period that the table does not reach stays empty.
        if end > first {
            let margin = PERIOD_STEPS_MIN.saturating_sub(end - first).div_ceil(2);
            first = first.saturating_sub(margin);
            end = (end + margin).min(steps);
        }

        for rows in self.series.values_mut() {
            rows.truncate(end as usize);
            rows.drain(..first as usize);
        }
        self.series.retain(|_, rows| rows.iter().any(Option::is_some));
        self.end = Timestamp::from_ms(self.start.as_ms() + end * self.step_ms);
        self.start = Timestamp::from_ms(self.start.as_ms() + first * self.step_ms);
    }
}

impl FrameId {
    fn name(&self) -> String {
        let Self { tier, start_ms, samples, bytes, checksum } = *self;
        format!("{VERSION_PREFIX}{}-{start_ms}-{samples}-{bytes}-{checksum}", tier as u8)
    }

    fn parse(name: &str) -> Option<Self> {
        let mut parts = name.strip_prefix(VERSION_PREFIX)?.split('-');
        let id = Self {
            tier: *GraphRange::ALL.get(parts.next()?.parse::<usize>().ok()?)?,
            start_ms: parts.next()?.parse().ok()?,
            samples: parts.next()?.parse().ok()?,
            bytes: parts.next()?.parse().ok()?,
            checksum: parts.next()?.parse().ok()?,
        };
        (parts.next().is_none() && id.bytes <= FILE_BYTES_MAX).then_some(id)
    }

    const fn step(&self) -> (GraphRange, u64) {
        (self.tier, self.start_ms)
    }

    /// Frames of the future are kept as long as those of the past, because this clock may be the wrong one.
    fn is_kept(&self, now: Timestamp) -> bool {
        self.start_ms.abs_diff(now.as_ms()) <= (self.tier.points() + 2) * self.tier.step_ms()
    }

    fn fits(&self, content: &[u8]) -> bool {
        content.len() == self.bytes as usize && crc32c::crc32c(content) == self.checksum
    }
}

impl Selection {
    fn bucket(&self) -> usize {
        match self {
            Self::Env(env, _) => bucket(env.as_u128()),
            Self::One(key) => bucket_of(key),
        }
    }

    fn contains(&self, key: &Key) -> bool {
        match (self, &key.series) {
            (Self::One(own), _) => own == key,
            (Self::Env(env, _), Series::Process(_)) => key.owner == env.as_u128(),
            (Self::Env(env, routes), Series::Route(id)) => key.owner == env.as_u128() && routes.contains(id),
            (Self::Env(..), _) => false,
        }
    }
}

impl FrameStore {
    /// The directory is created with the first frame.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, writing: Mutex::default() }
    }

    /// Stores the step that has ended last, downsamples, and deletes expired frames for which their tier has no room.
    ///
    /// # Errors
    /// The disk is full or fails. All expired frames are deleted then.
    pub fn append(&self, frame: Frame, now: Timestamp) -> io::Result<()> {
        let _writing = self.writing.lock();
        let (mut index, mut obsolete) = self.list()?;
        let written = skip_lost(self.write_step(&mut index, frame, now));

        for tier in GraphRange::ALL {
            // The clock may be wrong, so frames expire only to make room: in a full tier, or on a full disk.
            let room = if written.is_ok() { tier.points() as usize + 2 } else { 0 };
            let mut ids: Vec<&FrameId> = index.values().filter(|id| id.tier == tier).collect();
            ids.sort_by_key(|id| id.start_ms.abs_diff(now.as_ms()));
            let expired = ids.into_iter().skip(room).filter(|id| !id.is_kept(now));
            obsolete.extend(expired.map(|id| self.path(id)));
        }

        for path in obsolete {
            let _tried_again_later = fs::remove_file(path);
        }
        written.map(drop)
    }

    /// Writes the frame of the last step, and the coarser frames that are due.
    fn write_step(&self, index: &mut Index, mut frame: Frame, now: Timestamp) -> io::Result<()> {
        if !frame.is_empty() {
            frame::limit(&mut frame);
            let start_ms = last_step(GraphRange::Hour, now);
            self.write(index, (GraphRange::Hour, start_ms), 1, &frame)?;
        }
        self.downsample(index, GraphRange::Hour, GraphRange::Day, now)?;
        self.downsample(index, GraphRange::Day, GraphRange::Week, now)
    }

    /// Reads series. Steps that are not downsampled yet are made of finer frames; lost frames are gaps.
    ///
    /// # Errors
    /// The directory or a file cannot be opened.
    pub fn read(&self, selection: &Selection, range: GraphRange, now: Timestamp) -> io::Result<Table> {
        let step = range.step_ms();
        let points = range.points();
        let (start, frames) = self.frames(range, now)?;
        let mut series = BTreeMap::<Series, Vec<Option<Row>>>::new();
        let bucket = selection.bucket();
        for id in frames.iter().rev() {
            let rows = skip_lost(self.rows(id, bucket..bucket + 1))?.unwrap_or_default();
            for (key, row) in rows.into_iter().filter(|(key, _)| selection.contains(key)) {
                let is_new = matches!(key.series, Series::Process(_)) && !series.contains_key(&key.series);
                if is_new && series.len() >= PROCESSES_MAX {
                    continue;
                }
                let line = series.entry(key.series).or_insert_with(|| vec![None; points as usize]);
                line[((id.start_ms - start) / step) as usize].get_or_insert_default().merge(&row);
            }
        }
        let end = Timestamp::from_ms(start + points * step);
        Ok(Table { start: Timestamp::from_ms(start), end, step_ms: step, series })
    }

    /// The [`Series::Need`] of all processes of these environments, each as one row for the whole week.
    ///
    /// # Errors
    /// The directory or a file cannot be opened.
    pub fn needs(&self, envs: &BTreeSet<EnvId>, now: Timestamp) -> io::Result<Frame> {
        let mut needs = Frame::new();
        for id in self.frames(GraphRange::Week, now)?.1 {
            for (key, row) in skip_lost(self.rows(&id, NEEDS_BUCKET..NEEDS_BUCKET + 1))?.unwrap_or_default() {
                if matches!(key.series, Series::Need(_)) && envs.contains(&EnvId::from_u128(key.owner)) {
                    needs.entry(key).or_default().merge(&row);
                }
            }
        }
        Ok(needs)
    }

    /// When a range begins, and the coarsest frames that cover it.
    fn frames(&self, range: GraphRange, now: Timestamp) -> io::Result<(u64, Vec<FrameId>)> {
        let step = range.step_ms();
        let points = range.points();
        let start = last_step(range, now).saturating_sub((points - 1) * step);
        let index = self.list()?.0;
        let end = start + points * step;
        let mut frames = Vec::new();
        let mut covered = start;
        for tier in GraphRange::ALL.into_iter().rev().filter(|tier| *tier <= range) {
            for (_, id) in index.range((tier, covered)..).take_while(|(at, _)| **at < (tier, end)) {
                covered = id.start_ms + tier.step_ms();
                frames.push(*id);
            }
        }
        Ok((start, frames))
    }

    /// All frames, for another server.
    pub(super) fn ids(&self) -> io::Result<Vec<FrameId>> {
        Ok(self.list()?.0.into_values().collect())
    }

    /// Those frames of another server that this one lacks, or has less completely.
    pub fn missing(&self, mut ids: Vec<FrameId>, now: Timestamp) -> io::Result<Vec<FrameId>> {
        let (index, _) = self.list()?;
        ids.retain(|id| id.is_kept(now) && index.get(&id.step()).is_none_or(|own| own < id));
        Ok(ids)
    }

    /// A whole file, for another server; none if it is lost.
    pub(super) fn export(&self, id: &FrameId) -> io::Result<Option<Vec<u8>>> {
        let Some(content) = skip_lost(fs::read(self.path(id)))? else { return Ok(None) };
        if !id.fits(&content) {
            return skip_lost(Err(self.discard(id)));
        }
        Ok(Some(content))
    }

    /// Stores a file of another server.
    pub(super) fn import(&self, id: &FrameId, content: &[u8]) -> io::Result<()> {
        let _writing = self.writing.lock();
        if id.fits(content) { self.put(id, content) } else { Err(ErrorKind::InvalidData.into()) }
    }

    fn path(&self, id: &FrameId) -> PathBuf {
        self.dir.join(id.name())
    }

    /// Lists the best frame of each step, and the paths of all other files.
    fn list(&self) -> io::Result<(Index, Vec<PathBuf>)> {
        let mut index = Index::new();
        let mut others = Vec::new();

        let Some(entries) = skip_lost(fs::read_dir(&self.dir))? else { return Ok((index, others)) };
        for entry in entries {
            let entry = entry?;
            let Some(id) = entry.file_name().to_str().and_then(FrameId::parse) else {
                others.push(entry.path());
                continue;
            };
            if let Some(other) = index.insert(id.step(), id) {
                index.insert(id.step(), id.max(other));
                others.push(self.path(&id.min(other)));
            }
        }
        Ok((index, others))
    }

    /// Builds the frames of the tier `coarse` by merging the frames of the tier `fine`.
    ///
    /// One coarse frame is written for each interval that has ended. It is rewritten if more fine frames arrive later.
    fn downsample(
        &self,
        index: &mut Index,
        fine: GraphRange,
        coarse: GraphRange,
        now: Timestamp,
    ) -> io::Result<()> {
        let interval_ms = coarse.step_ms();
        let oldest_coarse_ms = index.values().find(|id| id.tier == coarse).map_or(0, |id| id.start_ms);

        // Group the fine frames by the start of their coarse interval.
        let mut frames_by_start = BTreeMap::<u64, Vec<FrameId>>::new();
        for id in index.values().filter(|id| id.tier == fine) {
            let interval_number = id.start_ms / interval_ms;
            let has_ended = interval_number < now.as_ms() / interval_ms;
            // The oldest coarse frames may have been deleted to free space. They must not be created again from
            // expired fine frames.
            let is_obsolete = !id.is_kept(now) && id.start_ms < oldest_coarse_ms;
            if has_ended && !is_obsolete {
                frames_by_start.entry(interval_number * interval_ms).or_default().push(*id);
            }
        }

        for (start_ms, parts) in frames_by_start {
            let samples = parts.iter().fold(0_u32, |sum, id| sum.saturating_add(id.samples));
            let is_up_to_date =
                index.get(&(coarse, start_ms)).is_some_and(|existing| existing.samples >= samples);
            if is_up_to_date {
                continue;
            }

            let mut merged = Frame::new();
            for id in &parts {
                for (key, row) in self.rows(id, 0..BUCKETS)? {
                    merged.entry(key).or_default().merge(&row);
                }
                frame::limit(&mut merged);
            }
            self.write(index, (coarse, start_ms), samples, &merged)?;
        }
        Ok(())
    }

    fn write(
        &self,
        index: &mut Index,
        step: (GraphRange, u64),
        samples: u32,
        frame: &Frame,
    ) -> io::Result<()> {
        let content = encode(frame);
        let (tier, start_ms) = step;
        let bytes = u32::try_from(content.len()).unwrap_or(u32::MAX);
        let id = FrameId { tier, start_ms, samples, bytes, checksum: crc32c::crc32c(&content) };
        self.put(&id, &content)?;
        index.entry(step).and_modify(|existing| *existing = id.max(*existing)).or_insert(id);
        Ok(())
    }

    /// Leaves the space that is reserved for the log.
    fn put(&self, id: &FrameId, content: &[u8]) -> io::Result<()> {
        if id.bytes > FILE_BYTES_MAX {
            return Err(ErrorKind::FileTooLarge.into());
        }
        fs::create_dir_all(&self.dir)?;
        if RealDisk.spare_space(&self.dir)?.bytes < u64::from(id.bytes) {
            return Err(ErrorKind::StorageFull.into());
        }
        let partial = self.dir.join("partial");
        fs::write(&partial, content)?;
        fs::rename(partial, self.path(id))
    }

    fn rows(&self, id: &FrameId, buckets: Range<usize>) -> io::Result<Vec<(Key, Row)>> {
        let file = File::open(self.path(id))?;
        let mut rows = Vec::new();
        for bucket in buckets {
            rows.extend(decode(&file, id, bucket).ok_or_else(|| self.discard(id))?);
        }
        Ok(rows)
    }

    /// Deletes a damaged file. From then on it is lost like any other.
    fn discard(&self, id: &FrameId) -> io::Error {
        tracing::warn!(file = id.name(), "deleting a damaged file of graphs");
        fs::remove_file(self.path(id)).err().unwrap_or_else(|| ErrorKind::NotFound.into())
    }
}

/// The start of the step that contains the newest frame.
fn last_step(range: GraphRange, now: Timestamp) -> u64 {
    now.as_ms().saturating_sub(GraphRange::Hour.step_ms()) / range.step_ms() * range.step_ms()
}

/// A file that is gone is no error.
fn skip_lost<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    result.map(Some).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(None) } else { Err(error) })
}

/// The low bits of ids are random.
const fn bucket(id: u128) -> usize {
    (id % BUCKETS as u128) as usize
}

/// Instances are spread, so that the graphs of a large environment read few of them.
fn bucket_of(key: &Key) -> usize {
    match &key.series {
        Series::Instance(id) => bucket(id.as_u128()),
        Series::Need(_) => NEEDS_BUCKET,
        _ => bucket(key.owner),
    }
}

fn encode(frame: &Frame) -> Vec<u8> {
    let mut buckets: Vec<Vec<(&Key, &Row)>> = vec![Vec::new(); BUCKETS];
    for (key, row) in frame {
        buckets[bucket_of(key)].push((key, row));
    }
    let mut header = Vec::<u8>::new();
    let mut body = Vec::<u8>::new();
    for rows in &buckets {
        let bytes = postcard::to_vec(rows).expect("rows are plain data");
        let entry = [(BUCKETS * ENTRY_BYTES + body.len()) as u32, bytes.len() as u32, crc32c::crc32c(&bytes)];
        header.extend(entry.into_iter().flat_map(u32::to_le_bytes));
        body.extend_from_slice(&bytes);
    }
    [header, body].concat()
}

/// Decodes the rows of a bucket, unless it is damaged.
fn decode(file: &File, id: &FrameId, bucket: usize) -> Option<Vec<(Key, Row)>> {
    let mut entry = [[0_u8; 4]; 3];
    file.read_exact_at(entry.as_flattened_mut(), (bucket * ENTRY_BYTES) as u64).ok()?;
    let [offset, length, checksum] = entry.map(u32::from_le_bytes);
    let mut bytes = vec![0; length.min(id.bytes) as usize];
    file.read_exact_at(&mut bytes, offset.into()).ok()?;

    if crc32c::crc32c(&bytes) != checksum {
        return None;
    }
    postcard::from_bytes(&bytes).ok()
}
