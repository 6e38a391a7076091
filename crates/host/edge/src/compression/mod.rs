//! Compresses the bodies of responses, with bounded memory and CPU (docs/internals/front-door.md).
//!
//! This module knows nothing of HTTP. Which responses are compressed is decided in `http/compress.rs`.
//!
//! Invariants:
//! - At most [`ENCODERS_MAX`] responses are compressed at a time, and each environment has a share of that.
//! - Compression takes about half of a thread's time at most. Beyond that, new responses are sent as they are, and
//!   long ones go on with blocks that are not compressed. No response waits for its turn.

mod budget;
mod gzip;
mod zstd;

use holdfast_os::{Permit, SharedPool};
use holdfast_types::EnvId;
use std::{
    io,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Instant,
};

/// The responses that one edge compresses at a time. Each takes about 1 MiB with zstd, and a third of that with gzip.
pub const ENCODERS_MAX: usize = 128;
/// The most bytes for one call of [`Encoder::write`]. They take a millisecond at most, and fit a block of both formats.
pub const SLICE_BYTES_MAX: usize = 32 << 10;
/// A response that has begun is compressed up to this length, however busy its thread is.
const ASSURED_BYTES: u64 = 1 << 20;
/// The unused encoders of each format that a thread keeps. Making one costs as much as compressing a small page.
const SPARE_ENCODERS_MAX: usize = 2;

/// A content coding of HTTP (RFC 9110, 8.4.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coding {
    Zstd,
    Gzip,
}

impl Coding {
    /// The name in `Content-Encoding`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Zstd => "zstd",
            Self::Gzip => "gzip",
        }
    }
}

/// What all compressed responses of an edge share.
#[derive(Debug)]
pub struct Compression {
    slots: SharedPool<EnvId>,
    /// The responses that got an encoder.
    pub compressed: AtomicU64,
    /// The responses that got none, because the edge was busy.
    pub skipped: AtomicU64,
}

impl Compression {
    /// Allows this many encoders at a time.
    pub fn new(encoders: usize) -> Self {
        let slots = SharedPool::new("responses that are being compressed", encoders);
        Self { slots, compressed: AtomicU64::new(0), skipped: AtomicU64::new(0) }
    }

    /// An encoder for a response of an environment; `None` if the edge is too busy. `length` is that of the plain body.
    pub fn encoder(&self, env: EnvId, coding: Coding, length: Option<u64>) -> Option<Encoder> {
        let encoder = self.try_encoder(env, coding, length);
        let counter = if encoder.is_some() { &self.compressed } else { &self.skipped };
        counter.fetch_add(1, Relaxed);
        encoder
    }

    fn try_encoder(&self, env: EnvId, coding: Coding, length: Option<u64>) -> Option<Encoder> {
        if !budget::has_time(Instant::now()) {
            return None;
        }

        let slot = self.slots.try_take(env).ok()?;
        let format: Box<dyn Format> = match coding {
            Coding::Zstd => Box::new(zstd::Zstd::new(length).ok()?),
            Coding::Gzip => Box::new(gzip::Gzip::new()),
        };
        Some(Encoder { format, slot: Some(slot), written: 0 })
    }
}

/// One stream of a compressed format. Each method appends to `output`.
trait Format: Send + Sync {
    fn write(&mut self, input: &[u8], output: &mut Vec<u8>) -> io::Result<()>;

    /// Writes out all that a decoder needs for the input so far.
    fn flush(&mut self, output: &mut Vec<u8>) -> io::Result<()>;

    /// Flushes, and frees the compressor. Later input goes into blocks that are not compressed.
    fn stop_compressing(&mut self, output: &mut Vec<u8>) -> io::Result<()>;

    fn finish(&mut self, output: &mut Vec<u8>) -> io::Result<()>;
}

/// Compresses one body. Each method appends to `output`, and fails only if the library does.
pub struct Encoder {
    format: Box<dyn Format>,
    /// `None` once it has stopped compressing.
    slot: Option<Permit<EnvId>>,
    /// The bytes of input so far.
    written: u64,
}

impl Encoder {
    /// Takes at most [`SLICE_BYTES_MAX`] bytes. Their output may come only with a later call.
    pub fn write(&mut self, input: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
        assert!(input.len() <= SLICE_BYTES_MAX, "a slice fits into one block");
        if self.slot.is_some() && self.written >= ASSURED_BYTES && !budget::has_time(Instant::now()) {
            self.format.stop_compressing(output)?;
            self.slot = None;
        }

        self.written += input.len() as u64;
        self.charged(|format| format.write(input, output))
    }

    /// Writes out all that a decoder needs for the input so far.
    pub fn flush(&mut self, output: &mut Vec<u8>) -> io::Result<()> {
        self.charged(|format| format.flush(output))
    }

    /// Ends the stream.
    pub fn finish(&mut self, output: &mut Vec<u8>) -> io::Result<()> {
        self.charged(|format| format.finish(output))
    }

    /// Does some work, and takes its time from the budget of this thread.
    fn charged(&mut self, work: impl FnOnce(&mut dyn Format) -> io::Result<()>) -> io::Result<()> {
        let started = Instant::now();
        let result = work(self.format.as_mut());
        budget::spend(started, started.elapsed());
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{io::Read as _, time::Duration};

    const ENV: EnvId = EnvId::from_u128(1);

    fn text(bytes: usize) -> Vec<u8> {
        (0..).flat_map(|number| format!("<li>row {number}</li>\n").into_bytes()).take(bytes).collect()
    }

    fn decode(coding: Coding, compressed: &[u8]) -> Vec<u8> {
        let mut plain = Vec::new();
        match coding {
            Coding::Zstd => ::zstd::stream::copy_decode(compressed, &mut plain).expect("a valid frame"),
            Coding::Gzip => {
                flate2::read::GzDecoder::new(compressed).read_to_end(&mut plain).expect("valid");
            }
        }
        plain
    }

    fn write_all(encoder: &mut Encoder, input: &[u8], output: &mut Vec<u8>) {
        for slice in input.chunks(SLICE_BYTES_MAX) {
            encoder.write(slice, output).expect("written");
        }
    }

    fn exhaust_budget() {
        budget::spend(Instant::now(), Duration::from_secs(3600));
    }

    #[test]
    fn reused_encoder_has_nothing_of_an_abandoned_response() {
        let compression = Compression::new(ENCODERS_MAX);
        for coding in [Coding::Zstd, Coding::Gzip] {
            let mut abandoned = compression.encoder(ENV, coding, Some(5000)).expect("an encoder");
            write_all(&mut abandoned, b"a secret of another visitor", &mut Vec::new());
            drop(abandoned);

            for input in [text(100_000), Vec::new()] {
                let mut output = Vec::new();
                let mut encoder = compression.encoder(ENV, coding, None).expect("an encoder");
                write_all(&mut encoder, &input, &mut output);
                encoder.finish(&mut output).expect("finished");
                assert_eq!(decode(coding, &output), input, "{coding:?}");
            }
        }
    }

    #[test]
    fn busy_thread_refuses_new_responses_and_stores_the_rest_of_long_ones() {
        let input = text(2 * ASSURED_BYTES as usize + 5);
        let compression = Compression::new(ENCODERS_MAX);
        let mut encoders = Vec::new();
        for coding in [Coding::Zstd, Coding::Gzip] {
            for length in [None, Some(input.len() as u64)] {
                encoders.push((coding, compression.encoder(ENV, coding, length).expect("an encoder")));
            }
        }

        exhaust_budget();
        assert!(compression.encoder(ENV, Coding::Zstd, None).is_none());
        assert_eq!(compression.skipped.load(Relaxed), 1);

        for (coding, encoder) in &mut encoders {
            let mut output = Vec::new();
            write_all(encoder, &input, &mut output);
            encoder.flush(&mut output).expect("flushed");
            encoder.finish(&mut output).expect("finished");

            assert!(decode(*coding, &output) == input, "{coding:?}");
            let half = input.len() / 2;
            assert!((half..half + half / 4).contains(&output.len()), "{coding:?}: {}", output.len());
        }
        assert_eq!(compression.slots.used(), 0, "they no longer count as encoders");
    }

    #[test]
    fn one_environment_cannot_take_all_encoders() {
        let compression = Compression::new(16);
        let held: Vec<Encoder> =
            (0..16).map_while(|_| compression.encoder(ENV, Coding::Gzip, None)).collect();
        assert!((8..16).contains(&held.len()), "{}", held.len());
        assert!(compression.encoder(EnvId::from_u128(2), Coding::Gzip, None).is_some());
    }
}
