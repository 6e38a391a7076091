//! Configuration.
//!
//! Values are plain JSON, `binary` is base64. A `secret` is written as text and read as `null`; writing `null` keeps it.
//! A namespace is one parameter of a path: its slashes are encoded.

pub(crate) mod changes;
pub(crate) mod namespaces;
pub(crate) mod releases;
pub(crate) mod rollouts;
pub(crate) mod schema;
pub(crate) mod values;
pub(crate) mod watch;
