//! How large the keys, values, namespaces and changes of configuration may be.

use crate::ByteSize;

/// Namespaces that a value can be inherited through, itself included.
pub const CONFIG_INHERITANCE_DEPTH_MAX: usize = 16;
/// The longest key of a value.
pub const CONFIG_KEY_BYTES: usize = 256;
/// The maximum size of one configuration value.
pub const CONFIG_VALUE_BYTES: usize = 1 << 20;
/// The longest description of a value, a namespace or a release, in bytes.
pub const CONFIG_DESCRIPTION_BYTES: usize = 1024;
/// Tags of one value.
pub const CONFIG_TAGS: usize = 16;
/// Values of one namespace, unless it is given less.
pub const CONFIG_ENTRIES: u32 = 10_000;
/// Bytes of the values of one namespace, unless it is given less.
pub const CONFIG_BYTES: ByteSize = ByteSize::from_mib(64);
/// Keys that one namespace has ever had: a version of a key is never used twice, so they are remembered.
pub const CONFIG_LIFETIME_KEYS_MAX: usize = 40_000;
/// Keys that one write or one change sets or deletes; as many others are compared with it.
pub const CONFIG_KEYS_PER_WRITE_MAX: usize = 256;
/// Bytes of the values of one write or one change.
pub const CONFIG_CHANGE_BYTES: usize = 2 << 20;
/// The longest comment, reason or title of a change, in bytes.
pub const CONFIG_COMMENT_BYTES: usize = 4 << 10;
