//! Requests to the kernel over netlink, for what `ip` and `nft` cannot do.

use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with,
};
use std::io;

/// The length of a message's header: its length, type, flags, sequence number and sender.
const HEADER: usize = 16;
/// The maximum size of a datagram from the kernel.
const DATAGRAM: usize = 32 << 10;

/// An attribute: its length, its type and its padded value.
pub fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [&(value.len() as u16 + 4).to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// The value of a nested attribute, by the types that lead to it.
pub fn find<'a>(mut attributes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    let Some((wanted, rest)) = path.split_first() else { return Some(attributes) };
    loop {
        let [a, b, c, d] = *attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes([c, d]) & libc::NLA_TYPE_MASK as u16 == *wanted {
            return find(value, rest);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// Sends a request, and passes each answer without its header to `each`. `protocol`: `None` for routes and interfaces.
/// Blocks.
pub fn request(
    protocol: Option<Protocol>,
    kind: u16,
    flags: i32,
    body: &[u8],
    mut each: impl FnMut(&[u8]),
) -> io::Result<()> {
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
    let length = (HEADER + body.len()) as u32;
    let flags = (flags | libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16;
    let message = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body];
    send(&socket, &message.concat(), SendFlags::empty())?;
    let mut buffer = vec![0; DATAGRAM];
    loop {
        let (received, _) = recv(&socket, &mut *buffer, RecvFlags::empty())?;
        let mut rest = &buffer[..received];
        while let [a, b, c, d, e, f, ..] = *rest {
            let length = u32::from_ne_bytes([a, b, c, d]) as usize;
            let answer = rest.get(HEADER..length).ok_or(io::ErrorKind::InvalidData)?;
            if [libc::NLMSG_ERROR, libc::NLMSG_DONE].contains(&u16::from_ne_bytes([e, f]).into()) {
                return match answer.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code)) {
                    0 => Ok(()),
                    code => Err(io::Error::from_raw_os_error(-code)),
                };
            }
            each(answer);
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
