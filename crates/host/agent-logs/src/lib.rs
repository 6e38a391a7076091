//! The logs of a host's instances: stored by [`LogStore`], read from a position, joined to lines, and then sent to a client
//! that asks for them or to an external [`Receiver`].

mod access_log;
mod changes;
mod cursor;
mod deliver;
mod lines;
mod requests;
mod retention;
mod rotation;
mod store;
#[cfg(test)]
mod tests;

pub use access_log::receive as receive_access;
pub use deliver::{Delivery, Receiver, UnknownReceiver, deliver, forget_others};
pub use requests::admit;
pub use retention::{INSTANCE_LOG_RETAINED_BYTES, LOG_ROTATE_BYTES};
pub use rotation::{compress_and_evict, rotate};
pub use store::LogStore;
