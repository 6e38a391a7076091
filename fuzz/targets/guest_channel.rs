//! What a guest sends to its host: no frame above the limit is accepted, output is relayed unchanged to its own
//! stream, nothing is read beyond a message, and however the bytes are cut the result is the same.
#![no_main]

use holdfast_guest::protocol::{self, FROM_GUEST_BYTES, Status};
use libfuzzer_sys::fuzz_target;
use std::io::{self, Read};

/// A frame begins with its kind and the length of its payload.
const HEAD_BYTES: usize = 5;

/// A socket on which the bytes arrive in pieces of one size.
struct Pieces<'a> {
    rest: &'a [u8],
    size: usize,
}

impl Read for Pieces<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let size = buffer.len().min(self.size);
        self.rest.read(&mut buffer[..size])
    }
}

/// The kind and payload of the first frame, and what follows it.
fn split(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[kind, length @ ..], rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
    let (payload, rest) = rest.split_at_checked(u32::from_le_bytes(length) as usize)?;
    Some((kind, payload, rest))
}

fn read_frames(mut bytes: &[u8], limit: usize) {
    loop {
        let before = bytes;
        let is_read = protocol::read(&mut bytes, limit).is_ok();
        assert!(before.len() - bytes.len() <= HEAD_BYTES + limit, "it reads no more than the limit");
        if !is_read {
            return;
        }
        let (_, payload, rest) = split(before).expect("only a whole frame is accepted");
        assert_eq!(bytes.len(), rest.len(), "it reads exactly one frame");
        let _ = Status::parse(payload);
    }
}

/// The result of a relay that ended without an error.
#[derive(Debug, PartialEq)]
struct Relayed {
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    bytes_left: usize,
}

fn relay(bytes: &[u8], size: usize) -> Option<Relayed> {
    let mut from = Pieces { rest: bytes, size };
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    protocol::relay(&mut from, &mut stdout, &mut stderr).ok()?;
    Some(Relayed { stdout, stderr, bytes_left: from.rest.len() })
}

/// What [`relay`] must return if it succeeds.
fn expected(mut bytes: &[u8]) -> Option<Relayed> {
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    loop {
        let (kind, payload, rest) = split(bytes)?;
        match kind {
            0 => return Some(Relayed { stdout, stderr, bytes_left: rest.len() }),
            1 => stdout.extend_from_slice(payload),
            2 => stderr.extend_from_slice(payload),
            _ => return None,
        }
        bytes = rest;
    }
}

fuzz_target!(|bytes: &[u8]| {
    let _ = Status::parse(bytes);
    read_frames(bytes, FROM_GUEST_BYTES);
    // The fuzzer's inputs are shorter than the real limit.
    read_frames(bytes, 64);
    let whole = relay(bytes, usize::MAX);
    assert_eq!(whole, relay(bytes, 3), "how it was cut changes nothing");
    assert!(whole.is_none() || whole == expected(bytes), "output arrives as it was sent");
});
