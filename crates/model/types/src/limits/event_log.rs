//! The format of events, and the sizes of what is appended to the log.

/// The newest format of events that this build reads. Events of a format are written once every member reads it. Only a
/// release freezes a format. Version 1.0 has format 1, version 1.1 has format 2, and version 1.2 has format 3.
pub const EVENT_FORMAT: u32 = 3;
/// Events that one command may cause.
pub const COMMAND_EVENTS: usize = 256;
/// The largest encoded batch, with room for its frame.
pub const BATCH_BYTES: usize = 16 << 20;
/// Batches handed to the log and not yet durable.
pub const BATCHES_IN_FLIGHT: usize = 64;
/// The longest identity of a log, in bytes.
pub const IDENTITY_BYTES: usize = 200;
