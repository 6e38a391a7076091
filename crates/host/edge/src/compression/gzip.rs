//! One member of gzip (RFC 1952). The library makes its DEFLATE blocks (RFC 1951).

use super::{Format, SPARE_ENCODERS_MAX};
use flate2::{Compress, Compression, Crc, FlushCompress, Status};
use std::{cell::RefCell, io};

/// It makes a page 2 % shorter than Caddy's default does (docs/design/benchmarks.md).
const LEVEL: u32 = 5;
/// DEFLATE, without a name or a time, from an unknown system (RFC 1952, 2.3).
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255];
/// An empty block that is not compressed, and the last one (RFC 1951, 3.2.4).
const LAST_STORED_BLOCK: [u8; 5] = [1, 0, 0, 0xff, 0xff];
/// The room that each call of the library gets for its output.
const OUTPUT_BYTES: usize = 16 << 10;

thread_local! {
    static SPARE: RefCell<Vec<Compress>> = const { RefCell::new(Vec::new()) };
}

/// A member that is being written.
pub struct Gzip {
    /// `None` once blocks are stored.
    deflate: Option<Compress>,
    checksum: Crc,
    has_header: bool,
}

impl Gzip {
    pub fn new() -> Self {
        let deflate = match SPARE.with_borrow_mut(Vec::pop) {
            Some(mut spare) => {
                spare.reset();
                spare
            }
            None => {
                let has_zlib_header = false;
                Compress::new(Compression::new(LEVEL), has_zlib_header)
            }
        };
        Self { deflate: Some(deflate), checksum: Crc::new(), has_header: false }
    }

    /// Passes input to the library until that has taken all of it, and has done what `flush` says.
    fn deflate(&mut self, mut input: &[u8], output: &mut Vec<u8>, flush: FlushCompress) -> io::Result<()> {
        let Some(deflate) = &mut self.deflate else { return Ok(()) };
        if !self.has_header {
            output.extend(HEADER);
            self.has_header = true;
        }

        loop {
            output.reserve(OUTPUT_BYTES);
            let taken_before = deflate.total_in();
            let status = deflate.compress_vec(input, output, flush)?;
            input = &input[(deflate.total_in() - taken_before) as usize..];

            // The library has nothing more to write if it has left room.
            let is_done = match flush {
                FlushCompress::Finish => status == Status::StreamEnd,
                _ => input.is_empty() && output.len() < output.capacity(),
            };
            if is_done {
                return Ok(());
            }
        }
    }

    fn release(&mut self) {
        let Some(deflate) = self.deflate.take() else { return };
        let _thread_has_ended = SPARE.try_with(|spare| {
            let mut spare = spare.borrow_mut();
            if spare.len() < SPARE_ENCODERS_MAX {
                spare.push(deflate);
            }
        });
    }
}

impl Format for Gzip {
    fn write(&mut self, input: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
        self.checksum.update(input);
        if self.deflate.is_some() {
            return self.deflate(input, output, FlushCompress::None);
        }

        // A block that is not compressed. The flush before it has ended at a whole byte.
        let length = input.len() as u16;
        output.push(0);
        output.extend(length.to_le_bytes());
        output.extend((!length).to_le_bytes());
        output.extend_from_slice(input);
        Ok(())
    }

    fn flush(&mut self, output: &mut Vec<u8>) -> io::Result<()> {
        self.deflate(&[], output, FlushCompress::Sync)
    }

    fn stop_compressing(&mut self, output: &mut Vec<u8>) -> io::Result<()> {
        self.flush(output)?;
        self.release();
        Ok(())
    }

    fn finish(&mut self, output: &mut Vec<u8>) -> io::Result<()> {
        if self.deflate.is_some() {
            self.deflate(&[], output, FlushCompress::Finish)?;
        } else {
            output.extend(LAST_STORED_BLOCK);
        }

        output.extend(self.checksum.sum().to_le_bytes());
        output.extend(self.checksum.amount().to_le_bytes());
        Ok(())
    }
}

impl Drop for Gzip {
    fn drop(&mut self) {
        self.release();
    }
}
