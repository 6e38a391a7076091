//! How large the heads of requests and responses may be.

/// The largest head of a request, in bytes.
pub(super) const HTTP_HEAD_BYTES: usize = 64 << 10;
/// The largest head of a response: what Chromium accepts.
pub(super) const HTTP_RESPONSE_HEAD_BYTES: usize = 256 << 10;
/// The fields that hyper has room for in a head. It needs a number, and allocates two tables of 32 bytes a field for each
/// head. They should stay below the 80 KiB that mimalloc takes from its medium pages (`MI_MEDIUM_MAX_OBJ_SIZE`).
pub(super) const HTTP_FIELDS: usize = 2000;
/// HTTP/2 counts 32 bytes more for each field (RFC 9113, 6.5.2). With this added, its limit is never the lower one.
pub(super) const HTTP2_FIELDS_OVERHEAD: usize = 32 * HTTP_FIELDS;
