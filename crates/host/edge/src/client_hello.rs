//! Reads the server name of a TLS ClientHello.
//!
//! The edge does not take part in the handshake: all bytes read here are sent to the backend unchanged. A ClientHello
//! may be split anywhere, also into several TLS records (RFC 8446, 5.1). So the reader keeps the raw bytes, and the
//! handshake message that it has assembled from the records.
//!
//! Invariants:
//! - it keeps at most [`CLIENT_HELLO_BYTES`] raw bytes, and its time is linear in them;
//! - it never panics;
//! - it skips extensions other than `server_name` by their length, so GREASE, ECH and future extensions work.

use holdfast_types::{HostName, limits::CLIENT_HELLO_BYTES};

/// The result of reading some bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The name is not known yet.
    Incomplete,
    /// The server name.
    Name(HostName),
}

/// The first bytes of a connection have no usable server name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The bytes are not a TLS handshake.
    #[error("the first bytes are not a TLS ClientHello")]
    NotTls,
    /// The lengths in the ClientHello are inconsistent.
    #[error("the ClientHello is malformed")]
    Malformed,
    /// The ClientHello is valid, but has no server name.
    #[error("the ClientHello names no server")]
    NoName,
    /// The server name is not a host name.
    #[error("the server name is not a host name")]
    BadName,
    /// The maximum length was reached before the name was known.
    #[error("the ClientHello is longer than {CLIENT_HELLO_BYTES} bytes")]
    TooLong,
}

const RECORD_HEADER: usize = 5;
const RECORD_HANDSHAKE: u8 = 22;
const RECORD_MAX: usize = 1 << 14;
const HANDSHAKE_CLIENT_HELLO: u8 = 1;
const EXTENSION_SERVER_NAME: u16 = 0;
const NAME_TYPE_HOST: u8 = 0;

/// Reads the first bytes of a connection until the server name is known.
#[derive(Debug, Default)]
pub struct Reader {
    raw: Vec<u8>,
    /// How many bytes of `raw` are parsed.
    parsed: usize,
    /// The remaining bytes of the current record.
    record_left: usize,
    handshake: Vec<u8>,
}

impl Reader {
    /// How many more bytes it accepts.
    pub fn room(&self) -> usize {
        CLIENT_HELLO_BYTES - self.raw.len()
    }

    /// Reads the next bytes, at most [`Self::room`].
    pub fn feed(&mut self, bytes: &[u8]) -> Result<Progress, Error> {
        if bytes.len() > self.room() {
            return Err(Error::TooLong);
        }
        self.raw.extend_from_slice(bytes);
        self.take_records()?;

        let is_whole = self.message_is_whole()?;
        if !is_whole && self.room() > 0 {
            return Ok(Progress::Incomplete);
        }
        match find_name(&self.handshake) {
            Ok(name) => Ok(Progress::Name(name)),
            Err(Stop::Refused(error)) => Err(error),
            Err(Stop::Short) if is_whole => Err(Error::Malformed),
            Err(Stop::Short) => Err(Error::TooLong),
        }
    }

    /// All bytes that were read.
    pub fn into_raw(self) -> Vec<u8> {
        self.raw
    }

    /// Copies the payload of handshake records from `raw` to `handshake`.
    fn take_records(&mut self) -> Result<(), Error> {
        loop {
            if self.message_is_whole()? {
                return Ok(());
            }
            if self.record_left == 0 {
                let header = &self.raw[self.parsed..];
                check_header(header)?;
                if header.len() < RECORD_HEADER {
                    return Ok(());
                }
                self.record_left = usize::from(u16::from_be_bytes([header[3], header[4]]));
                self.parsed += RECORD_HEADER;
            }

            let available = self.record_left.min(self.raw.len() - self.parsed);
            if available == 0 {
                return Ok(());
            }
            self.handshake.extend_from_slice(&self.raw[self.parsed..self.parsed + available]);
            self.parsed += available;
            self.record_left -= available;
        }
    }

    fn message_is_whole(&self) -> Result<bool, Error> {
        match self.handshake[..] {
            [] => Ok(false),
            [kind, ..] if kind != HANDSHAKE_CLIENT_HELLO => Err(Error::NotTls),
            [_, a, b, c, ..] => Ok(self.handshake.len() >= 4 + (u32::from_be_bytes([0, a, b, c]) as usize)),
            _ => Ok(false),
        }
    }
}

/// Rejects a record header at its first wrong byte, without waiting for the rest.
fn check_header(header: &[u8]) -> Result<(), Error> {
    let wrong_kind = header.first().is_some_and(|kind| *kind != RECORD_HANDSHAKE);
    let wrong_version = header.get(1).is_some_and(|major| *major != 3);
    if wrong_kind || wrong_version {
        return Err(Error::NotTls);
    }
    match header.get(3..RECORD_HEADER) {
        Some(length) => match usize::from(u16::from_be_bytes([length[0], length[1]])) {
            0 => Err(Error::Malformed),
            length if length > RECORD_MAX => Err(Error::Malformed),
            _ => Ok(()),
        },
        None => Ok(()),
    }
}

/// Why [`find_name`] returns no name: the message is incomplete, or refused.
enum Stop {
    Short,
    Refused(Error),
}

/// A reader of length-prefixed fields.
struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], Stop> {
        let (head, tail) = self.0.split_at_checked(count).ok_or(Stop::Short)?;
        self.0 = tail;
        Ok(head)
    }
    fn u8(&mut self) -> Result<u8, Stop> {
        Ok(self.take(1)?[0])
    }
    fn u16(&mut self) -> Result<u16, Stop> {
        let bytes = self.take(2)?;
        Ok(u16::from_be_bytes([bytes[0], bytes[1]]))
    }
    fn short_vector(&mut self) -> Result<&'a [u8], Stop> {
        let length = self.u8()?;
        self.take(length.into())
    }
    fn vector(&mut self) -> Result<&'a [u8], Stop> {
        let length = self.u16()?;
        self.take(length.into())
    }
    /// The type and the body of an extension.
    fn extension(&mut self) -> Result<(u16, &'a [u8]), Stop> {
        let kind = self.u16()?;
        let body = self.vector()?;
        Ok((kind, body))
    }
    /// A cursor over the next `count` bytes, or over all that are left if those are fewer.
    fn at_most(&self, count: usize) -> Self {
        Self(&self.0[..count.min(self.0.len())])
    }
    fn len(&self) -> usize {
        self.0.len()
    }
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Finds the server name in a ClientHello (RFC 8446, 4.1.2). The `message` may be incomplete.
fn find_name(message: &[u8]) -> Result<HostName, Stop> {
    let mut handshake = Cursor(message);
    let _message_type = handshake.u8()?;
    let length_bytes = handshake.take(3)?;
    let length = u32::from_be_bytes([0, length_bytes[0], length_bytes[1], length_bytes[2]]) as usize;
    let is_whole = handshake.len() >= length;

    let mut hello = handshake.at_most(length);
    let _version_and_random = hello.take(2 + 32)?;
    let _session_id = hello.short_vector()?;
    let _cipher_suites = hello.vector()?;
    let _compression_methods = hello.short_vector()?;

    // The server name is in the extensions, which come next. So a whole message that ends here has no name.
    if is_whole && hello.is_empty() {
        return Err(Stop::Refused(Error::NoName));
    }

    let extensions_length = usize::from(hello.u16()?);
    if is_whole && extensions_length != hello.len() {
        return Err(Stop::Refused(Error::Malformed));
    }

    // A complete message is read to its end, to reject a second `server_name`. An incomplete one is read until its
    // bytes run out.
    let mut extensions = hello.at_most(extensions_length);
    let mut name = None;
    loop {
        if is_whole && extensions.is_empty() {
            break;
        }
        let (kind, body) = match extensions.extension() {
            Ok(extension) => extension,
            // The rest of the message has not arrived. The caller must wait for it only if we have no name yet.
            Err(Stop::Short) if !is_whole => return name.ok_or(Stop::Short),
            Err(stop) => return Err(stop),
        };
        if kind == EXTENSION_SERVER_NAME {
            if name.is_some() {
                return Err(Stop::Refused(Error::Malformed));
            }
            name = Some(host_name(body)?);
        }
    }
    name.ok_or(Stop::Refused(Error::NoName))
}

/// The host name in a `server_name` extension (RFC 6066, 3).
fn host_name(body: &[u8]) -> Result<HostName, Stop> {
    const MALFORMED: Stop = Stop::Refused(Error::Malformed);

    let mut body = Cursor(body);
    let mut list = Cursor(body.vector().map_err(|_| MALFORMED)?);
    if !body.is_empty() || list.is_empty() {
        return Err(MALFORMED);
    }

    let mut host = None;
    while !list.is_empty() {
        let kind = list.u8().map_err(|_| MALFORMED)?;
        let name = list.vector().map_err(|_| MALFORMED)?;
        if kind == NAME_TYPE_HOST {
            if host.is_some() {
                return Err(MALFORMED);
            }
            host = Some(name);
        }
    }

    let host = host.ok_or(Stop::Refused(Error::NoName))?;
    let text = std::str::from_utf8(host).map_err(|_| Stop::Refused(Error::BadName))?;
    HostName::from_wire(text).map_err(|_| Stop::Refused(Error::BadName))
}

#[cfg(test)]
mod tests;
