#!/usr/bin/env bash
# Crate base2histogram 0.2.3: the first histogram, of 2 KiB as documented, makes the process keep 26 MB until it ends.
#
# A histogram has a precision ("width", 1 to 16; 3 by default). With the first one the crate builds lookup tables for
# all sixteen and keeps them in a static. The default needs 2 KB of these 26 MB; dropping the histogram frees nothing.
# openraft 0.10.0-alpha.37 records its latencies with this crate, so each program that holds a Raft node carries the tables, also
# if it reads no figure. openraft 0.10.2 does so only with its feature `runtime-stats`.
#
# Way round: none with the crate's features; `[patch.crates-io]` with a crate that keeps nothing, if nobody reads them.
#
# Bytes are counted by the program's own allocator. Needs cargo. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
cd "$place"
mkdir src
cat > Cargo.toml <<'TOML'
[package]
name = "look"
version = "0.0.0"
edition = "2021"
[dependencies]
base2histogram = "=0.2.3"
[workspace]
TOML
cat > src/main.rs <<'RUST'
use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

struct Counted;
static HELD: AtomicUsize = AtomicUsize::new(0);

unsafe impl GlobalAlloc for Counted {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HELD.fetch_add(layout.size(), Relaxed);
        System.alloc(layout)
    }
    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        HELD.fetch_sub(layout.size(), Relaxed);
        System.dealloc(at, layout)
    }
}

#[global_allocator]
static COUNTED: Counted = Counted;

fn main() {
    let before = HELD.load(Relaxed);
    let held = || HELD.load(Relaxed) - before;

    let mut first = base2histogram::Histogram::<()>::new();
    first.record(5);
    let with_first = held();
    let second = base2histogram::Histogram::<()>::new();
    let with_second = held();
    drop((first, second));
    let with_none = held();
    println!("the first histogram: {with_first} bytes");
    println!("a second one:        {} bytes", with_second - with_first);
    println!("both dropped:        {with_none} bytes");
}
RUST
cargo run --quiet | tee seen
diff - seen <<'SEEN' || { echo "base2histogram behaves otherwise now" >&2; exit 1; }
the first histogram: 26807240 bytes
a second one:        2144 bytes
both dropped:        26805096 bytes
SEEN
