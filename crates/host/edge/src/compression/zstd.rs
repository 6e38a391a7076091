//! One frame of Zstandard (RFC 8878).

use super::{Format, SPARE_ENCODERS_MAX};
use std::{cell::RefCell, io};
use zstd::stream::raw::{CParameter, Encoder, InBuffer, Operation as _, OutBuffer};

/// The library's default.
const LEVEL: i32 = 3;
/// A window of 256 KiB bounds the memory of an encoder. Browsers refuse one above 8 MB (RFC 9659).
const WINDOW_LOG: u32 = 18;
/// The room that each call of the library gets for its output.
const OUTPUT_BYTES: usize = 16 << 10;

thread_local! {
    static SPARE: RefCell<Vec<Encoder<'static>>> = const { RefCell::new(Vec::new()) };
}

/// A frame that is being written.
pub struct Zstd {
    /// `None` once blocks are stored. The frame has no checksum, so the library is not needed to end it.
    encoder: Option<Encoder<'static>>,
}

impl Zstd {
    /// Begins a frame. With a `length`, the library uses smaller tables for a small body.
    pub fn new(length: Option<u64>) -> io::Result<Self> {
        let mut encoder = match SPARE.with_borrow_mut(Vec::pop) {
            Some(spare) => spare,
            None => {
                let mut encoder = Encoder::new(LEVEL)?;
                encoder.set_parameter(CParameter::WindowLog(WINDOW_LOG))?;
                encoder
            }
        };

        encoder.reinit()?;
        encoder.set_pledged_src_size(length)?;
        Ok(Self { encoder: Some(encoder) })
    }

    fn release(&mut self) {
        let Some(encoder) = self.encoder.take() else { return };
        let _thread_has_ended = SPARE.try_with(|spare| {
            let mut spare = spare.borrow_mut();
            if spare.len() < SPARE_ENCODERS_MAX {
                spare.push(encoder);
            }
        });
    }
}

impl Format for Zstd {
    fn write(&mut self, input: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
        let Some(encoder) = &mut self.encoder else {
            output.extend(raw_block_header(input.len(), Position::Inner));
            output.extend_from_slice(input);
            return Ok(());
        };

        let mut source = InBuffer::around(input);
        while source.pos() < input.len() {
            encoder.run(&mut source, &mut with_room(output))?;
        }
        Ok(())
    }

    fn flush(&mut self, output: &mut Vec<u8>) -> io::Result<()> {
        let Some(encoder) = &mut self.encoder else { return Ok(()) };
        while encoder.flush(&mut with_room(output))? > 0 {}
        Ok(())
    }

    fn stop_compressing(&mut self, output: &mut Vec<u8>) -> io::Result<()> {
        self.flush(output)?;
        self.release();
        Ok(())
    }

    fn finish(&mut self, output: &mut Vec<u8>) -> io::Result<()> {
        let Some(encoder) = &mut self.encoder else {
            output.extend(raw_block_header(0, Position::Last));
            return Ok(());
        };

        let is_frame_complete = true;
        while encoder.finish(&mut with_room(output), is_frame_complete)? > 0 {}
        Ok(())
    }
}

impl Drop for Zstd {
    fn drop(&mut self) {
        self.release();
    }
}

fn with_room(output: &mut Vec<u8>) -> OutBuffer<'_, Vec<u8>> {
    output.reserve(OUTPUT_BYTES);
    let end = output.len();
    OutBuffer::around_pos(output, end)
}

/// Where a block stands in its frame.
#[derive(Clone, Copy)]
enum Position {
    Inner = 0,
    Last = 1,
}

/// The header of a block that is not compressed (RFC 8878, 3.1.1.2).
fn raw_block_header(length: usize, position: Position) -> [u8; 3] {
    let [low, middle, high, _] = ((length as u32) << 3 | position as u32).to_le_bytes();
    [low, middle, high]
}
