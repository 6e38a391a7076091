//! The archived WAL of a database, which a tenant's server has written and a store may have damaged. The agent keeps its
//! reader private, so the files are compiled here. `wal_properties.rs` says what must hold.
#![no_main]
#![allow(dead_code, reason = "the agent uses more of these files")]

#[path = "../../crates/host/agent/src/databases/wal_properties.rs"]
mod wal_properties;
#[path = "../../crates/host/agent/src/databases/wal_reader.rs"]
mod wal_reader;
#[path = "../../crates/host/agent/src/databases/wal_records.rs"]
mod wal_records;

libfuzzer_sys::fuzz_target!(|input: &[u8]| wal_properties::check(input));
