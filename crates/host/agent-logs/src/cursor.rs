//! Reads the log of an instance from a position, over all its files, compressed or not.
//!
//! All files are opened first, so that files that are deleted in the meantime are still read.

use crate::{
    lines::Record,
    store::{Log, LogStore, Part, Position, parts},
};
use holdfast_types::{EnvId, InstanceId, Timestamp};
use std::{
    fs::{self, File},
    io::{self, BufReader, Read, Seek, SeekFrom},
    os::unix::fs::MetadataExt,
    path::Path,
    sync::Arc,
};

const CHUNK: usize = 64 << 10;

/// An open log file.
struct OpenFile {
    number: u64,
    file: File,
    is_compressed: bool,
    /// The decompressor, after the first read.
    decoder: Option<zstd::Decoder<'static, BufReader<File>>>,
    /// Whether the monitor does not write it any more.
    is_closed: bool,
}

impl OpenFile {
    fn of(part: &Part) -> io::Result<Self> {
        let file = File::open(&part.path)?;
        let is_compressed = part.uncompressed_size.is_some();
        Ok(Self { number: part.number, file, is_compressed, decoder: None, is_closed: is_compressed })
    }

    fn seek(&mut self, offset: u64) -> io::Result<()> {
        self.decoder = None;
        if !self.is_compressed {
            return self.file.seek(SeekFrom::Start(offset)).map(drop);
        }
        self.file.rewind()?;
        io::copy(&mut self.by_ref().take(offset), &mut io::sink()).map(drop)
    }

    fn is_at(&self, path: &Path) -> bool {
        match (self.file.metadata(), fs::metadata(path)) {
            (Ok(open), Ok(named)) => open.ino() == named.ino(),
            _ => false,
        }
    }
}

impl Read for OpenFile {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if !self.is_compressed {
            return self.file.read(into);
        }
        if self.decoder.is_none() {
            self.decoder = Some(zstd::Decoder::new(self.file.try_clone()?)?);
        }
        self.decoder.as_mut().expect("created above").read(into)
    }
}

/// The result of reading the next part of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// There may be more.
    More,
    /// There is no more now.
    Idle,
    /// The log has ended, or the end position was reached.
    Ended,
}

/// The store and the instance whose log a cursor reads.
pub struct LogSource {
    pub store: Arc<LogStore>,
    pub id: InstanceId,
    pub env: Option<EnvId>,
}

/// A reader of the log of an instance.
pub struct Cursor {
    store: Arc<LogStore>,
    id: InstanceId,
    env: Option<EnvId>,
    log: Log,
    files: Vec<OpenFile>,
    /// The index of the file that is read.
    current: usize,
    /// The position of the first byte of `buffer`.
    position: Position,
    buffer: Vec<u8>,
    /// Where to stop.
    stop_at: Option<Position>,
    /// Whether files after the start position were already deleted.
    has_gap: bool,
}

impl Cursor {
    /// Opens a cursor at the position `from`. Files that were last written before `since` are skipped.
    ///
    /// # Errors
    /// The files cannot be listed or opened.
    pub fn open(source: LogSource, log: Log, from: Position, since: Option<Timestamp>) -> io::Result<Self> {
        let LogSource { store, id, env } = source;
        let mut cursor = Self {
            store,
            id,
            env,
            log,
            files: Vec::new(),
            current: 0,
            position: from,
            buffer: Vec::new(),
            stop_at: None,
            has_gap: false,
        };
        cursor.open_files(since)?;

        match cursor.files.first_mut() {
            Some(first) if first.number == from.file => {
                first.seek(from.offset)?;
            }
            // The requested file is gone or was skipped, so reading begins with the next file. That is a gap, unless
            // the caller asked for the start of the log.
            Some(first) => {
                let is_from_start_of_log = from.file == 0;
                cursor.has_gap = !is_from_start_of_log;
                cursor.position = Position { file: first.number, offset: 0 };
            }
            None => {}
        }
        Ok(cursor)
    }

    /// Opens the files from the current position on, except the next one of the monitor.
    fn open_files(&mut self, since: Option<Timestamp>) -> io::Result<()> {
        let next = self.log.instance.as_ref().and_then(|own| Some(fs::metadata(&own.log_next).ok()?.ino()));
        self.files.clear();
        self.current = 0;
        for part in parts(&self.log.dir)?.iter().filter(|part| part.number >= self.position.file) {
            let opened = OpenFile::of(part)?;
            let found = opened.file.metadata()?;
            let is_old = since.is_some_and(|since| (found.mtime() + 1) * 1000 < since.as_ms() as i64);
            if Some(found.ino()) != next && !is_old {
                self.files.push(opened);
            }
        }
        // The monitor writes only the last one.
        self.files.iter_mut().rev().skip(1).for_each(|file| file.is_closed = true);
        Ok(())
    }

    /// The position of the next record.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Whether some of the log after the start position was already deleted.
    pub fn has_gap(&self) -> bool {
        self.has_gap
    }

    /// The current end of the log.
    pub fn end(&self) -> Position {
        let Some(last) = self.files.last() else { return Position::default() };
        let offset = if last.is_compressed {
            u64::MAX
        } else {
            last.file.metadata().map_or(0, |metadata| metadata.len())
        };
        Position { file: last.number, offset }
    }

    /// Sets where to stop; `None`: to follow the log.
    pub fn set_end(&mut self, stop_at: Option<Position>) {
        self.stop_at = stop_at;
    }

    /// The number of files.
    pub fn files(&self) -> usize {
        self.files.len()
    }

    /// Continues at the start of a file. The oldest is 0.
    pub fn seek_file(&mut self, file: usize) -> io::Result<()> {
        self.buffer.clear();
        self.current = file;
        if let Some(opened) = self.files.get_mut(file) {
            opened.seek(0)?;
            self.position = Position { file: opened.number, offset: 0 };
        }
        Ok(())
    }

    /// Reads the next chunk of the log. Calls `each` with every complete record and the position after that record.
    pub fn step(&mut self, each: &mut dyn FnMut(Position, Record<'_>)) -> io::Result<Step> {
        let Some(file) = self.files.get_mut(self.current) else { return self.reopen() };

        // The buffer may already hold the beginning of a record.
        let buffered = self.buffer.len();
        self.buffer.resize(buffered + CHUNK, 0);
        let count = match file.read(&mut self.buffer[buffered..]) {
            Ok(count) => count,
            Err(error) => {
                self.buffer.truncate(buffered);
                return Err(error);
            }
        };
        self.buffer.truncate(buffered + count);

        // Each record ends with a newline, so only the bytes up to the last newline are complete.
        let complete_bytes = self.buffer.iter().rposition(|byte| *byte == b'\n').map_or(0, |index| index + 1);
        if count == 0 && complete_bytes == 0 {
            return self.handle_end_of_file();
        }

        let mut consumed = 0;
        for line in self.buffer[..complete_bytes].split_inclusive(|byte| *byte == b'\n') {
            if self.stop_at.is_some_and(|stop_at| self.position >= stop_at) {
                break;
            }
            consumed += line.len();
            self.position.offset += line.len() as u64;
            let without_newline = &line[..line.len() - 1];
            if let Some(record) = Record::parse(without_newline) {
                each(self.position, record);
            }
        }
        self.buffer.drain(..consumed);

        let has_stopped_early = consumed < complete_bytes;
        Ok(if has_stopped_early { Step::Ended } else { Step::More })
    }

    /// Decides what follows when the current file has no more bytes.
    fn handle_end_of_file(&mut self) -> io::Result<Step> {
        let file = &mut self.files[self.current];
        if file.is_closed {
            return self.next_file();
        }
        if self.stop_at.is_some() {
            return Ok(Step::Ended);
        }

        let is_still_written = self.log.instance.as_ref().is_some_and(|paths| file.is_at(&paths.log));
        if is_still_written {
            return Ok(Step::Idle);
        }
        // The monitor may have written to the file after the last read, so it is read once more.
        file.is_closed = true;
        Ok(Step::More)
    }

    fn next_file(&mut self) -> io::Result<Step> {
        // The monitor has ended before it completed the last record.
        self.buffer.clear();
        self.files[self.current].decoder = None;
        self.current += 1;
        match self.files.get_mut(self.current) {
            Some(next) => {
                next.seek(0)?;
                self.position = Position { file: next.number, offset: 0 };
                Ok(Step::More)
            }
            None => {
                self.position = Position { file: self.position.file + 1, offset: 0 };
                Ok(if self.stop_at.is_some() { Step::Ended } else { Step::More })
            }
        }
    }

    /// Opens new files after the last one.
    fn reopen(&mut self) -> io::Result<Step> {
        if self.stop_at.is_some() {
            return Ok(Step::Ended);
        }
        let Some(log) = self.store.find(self.id, self.env) else { return Ok(Step::Ended) };
        self.log = log.for_writer(self.log.writer);
        self.open_files(None)?;
        match self.files.first() {
            Some(first) => {
                self.position = Position { file: first.number, offset: 0 };
                Ok(Step::More)
            }
            None if self.log.instance.is_none() => Ok(Step::Ended),
            None => Ok(Step::Idle),
        }
    }
}
