//! Makes the kernel of a TCP client send a packet, without access to that kernel.
//!
//! The client gets an empty segment that seems to come from its server, with a sequence number outside its window. It
//! answers with an acknowledgement (RFC 9293, 3.10.7.4). That works for containers and microVMs alike.

use socket2::{Domain, Protocol, Socket, Type};
use std::{
    collections::{BTreeMap, btree_map::Entry},
    io,
    net::{IpAddr, SocketAddr},
};

/// The mark of these packets, which the firewall keeps from being tracked.
pub(crate) const PROMPT_MARK: u32 = 0x4846_5250;

const TCP: u8 = libc::IPPROTO_TCP as u8;
const TCP_HEADER_BYTES: u8 = 20;
const ACK: u8 = 0x10;
const HOP_LIMIT: u8 = 64;

/// The raw sockets, by whether they are for IPv4. Each is opened when it is first needed.
#[derive(Default)]
pub(crate) struct Prompter(BTreeMap<bool, Socket>);

impl Prompter {
    /// Prompts `client` on its connection to `server`.
    pub(crate) fn prompt(&mut self, client: SocketAddr, server: SocketAddr) -> io::Result<()> {
        let socket = match self.0.entry(client.is_ipv4()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let socket = Socket::new(
                    Domain::for_address(client),
                    Type::RAW,
                    Some(Protocol::from(libc::IPPROTO_RAW)),
                )?;
                socket.set_mark(PROMPT_MARK)?;
                socket.set_nonblocking(true)?;
                entry.insert(socket)
            }
        };
        socket.send_to(&packet(server, client), &SocketAddr::new(client.ip(), 0).into()).map(drop)
    }
}

/// An IP packet with an empty TCP segment. The kernel fills in the length and the checksum of an IPv4 header.
fn packet(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let addresses = [octets(from.ip()), octets(to.ip())].concat();

    let mut segment = [0; TCP_HEADER_BYTES as usize];
    segment[0..2].copy_from_slice(&from.port().to_be_bytes());
    segment[2..4].copy_from_slice(&to.port().to_be_bytes());
    segment[12] = (TCP_HEADER_BYTES / 4) << 4;
    segment[13] = ACK;
    let sum = checksum(&[&addresses[..], &[0, TCP, 0, TCP_HEADER_BYTES], &segment].concat());
    segment[16..18].copy_from_slice(&sum.to_be_bytes());

    let header: &[u8] = match from {
        SocketAddr::V4(_) => &[0x45, 0, 0, 0, 0, 0, 0, 0, HOP_LIMIT, TCP, 0, 0],
        SocketAddr::V6(_) => &[0x60, 0, 0, 0, 0, TCP_HEADER_BYTES, TCP, HOP_LIMIT],
    };
    [header, &addresses, &segment].concat()
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// The checksum of RFC 1071, of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let mut sum = 0u32;
    for word in bytes.as_chunks().0 {
        sum += u32::from(u16::from_be_bytes(*word));
        sum = (sum & 0xFFFF) + (sum >> 16);
    }
    !(sum as u16)
}
