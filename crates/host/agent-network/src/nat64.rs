//! Lets IPv6 clients, such as edges, reach ports on which an app listens with IPv4 only.
//!
//! ```text
//!  client ─▶ IPv6 address:8000 ─ firewall: SNAT ─▶ from 100::x ─ filter: new header ─▶ IPv4 address:8000
//! ```
//!
//! The firewall gives edges one source address and all other clients another, and conntrack tells them apart. For each
//! address, two eBPF filters on the host's end of the instance's interface then exchange IPv6 and IPv4 headers (RFC 7915,
//! without ICMP and fragments). They have no state, and end with the interface. The reasons are in
//! docs/internals/network.md.

use holdfast_guest::shared::netlink::{attribute, request};
use rustix::net::{AddressFamily, SocketType, netdevice::name_to_index};
use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr},
    os::fd::{AsRawFd, FromRawFd, OwnedFd},
};

/// The first 16 bits of the source address of translated packets. No network routes `100::/8` (RFC 4291, RFC 6666).
const SOURCE_PREFIX: u16 = 0x100;

/// The addresses of translated packets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Translation {
    /// The addresses of the instance.
    pub(crate) ipv6: Ipv6Addr,
    pub(crate) ipv4: Ipv4Addr,
    /// What the app sees as its client.
    pub(crate) client: Ipv4Addr,
    /// Tells the translations of one instance apart: the second 16 bits of the source address.
    pub(crate) number: u16,
}

impl Translation {
    /// The source address that selects a packet for translation. With it the addresses of both headers have the same
    /// sum, so the checksums of TCP and UDP stay valid.
    pub(crate) fn source(self) -> Ipv6Addr {
        let ipv4 = sum(&[self.client.octets(), self.ipv4.octets()].concat());
        let rest =
            (ipv4 - sum(&self.ipv6.octets()) - i32::from(SOURCE_PREFIX + self.number)).rem_euclid(0xffff);
        Ipv6Addr::new(SOURCE_PREFIX, self.number, 0, 0, 0, 0, 0, rest as u16)
    }

    /// Adds both filters to the host's end of the instance's interface, or replaces them. Blocks.
    pub(crate) fn attach(self, interface: &str) -> io::Result<()> {
        let index =
            name_to_index(rustix::net::socket(AddressFamily::INET6, SocketType::DGRAM, None)?, interface)?;
        let flags = libc::NLM_F_CREATE | libc::NLM_F_REPLACE;
        let queue = [tc_header(index, CLSACT, CLSACT | 0xfff1, 0), attribute(libc::TCA_KIND, b"clsact\0")];
        request(None, libc::RTM_NEWQDISC, flags, &queue.concat(), |_| {})?;

        let priority = u32::from(self.number) + 1;
        for (direction, protocol, program) in
            [(EGRESS, IPV6, self.to_ipv4()), (INGRESS, IPV4, self.to_ipv6())]
        {
            let program = load(&program)?;
            let options = [
                attribute(TCA_BPF_FD, &program.as_raw_fd().to_ne_bytes()),
                attribute(TCA_BPF_FLAGS, &DIRECT_ACTION.to_ne_bytes()),
            ];
            let filter = [
                tc_header(index, 1, CLSACT | direction, priority << 16 | u32::from(protocol.to_be())),
                attribute(libc::TCA_KIND, b"bpf\0"),
                attribute(libc::TCA_OPTIONS, &options.concat()),
            ];
            request(None, libc::RTM_NEWTFILTER, flags, &filter.concat(), |_| {})?;
        }
        Ok(())
    }

    /// The filter for IPv6 packets to the instance.
    fn to_ipv4(self) -> Vec<Op> {
        // Version and header length, don't fragment, time to live. Length, protocol and checksum are filled in.
        let fixed = [0x45, 0, 0, 0, 0, 0, 0x40, 0, 64, 0, 0, 0];
        let header = [&fixed[..], &self.client.octets(), &self.ipv4.octets()].concat();
        let carry = [
            op(COPY, 0, 7, 0, 0),
            op(SHIFT_RIGHT, 0, 0, 0, 16),
            op(AND, 7, 0, 0, 0xffff),
            op(ADD_REG, 7, 0, 0, 0),
        ];
        let fields = [
            &only_if(READ_32, 8, i32::from(SOURCE_PREFIX) << 16 | i32::from(self.number))[..],
            &copy_protocol(6, 9),
            // r7 sums up the header.
            &[op(COPY, 7, 0, 0, 0), op(ADD, 7, 0, 0, sum(&header))],
            &[read(READ_16, 4), op(ADD, 0, 0, 0, 20), op(ADD_REG, 7, 0, 0, 0)],
            &write_16(0, 2),
            &carry,
            &carry,
            &[op(XOR, 7, 0, 0, 0xffff)],
            &write_16(7, 10),
        ];
        program(IPV4, &header, &fields.concat())
    }

    /// The filter for IPv4 packets from the instance.
    fn to_ipv6(self) -> Vec<Op> {
        // Version and hop limit. Length and protocol are filled in.
        let header =
            [&[0x60, 0, 0, 0, 0, 0, 0, 64][..], &self.ipv6.octets(), &self.source().octets()].concat();
        let fields = [
            &only_if(READ_32, 16, self.client.to_bits().cast_signed())[..],
            // No options.
            &only_if(READ_8, 0, 0x45),
            &copy_protocol(9, 6),
            &[read(READ_16, 2), op(ADD, 0, 0, 0, -20)],
            &write_16(0, 4),
        ];
        program(IPV6, &header, &fields.concat())
    }
}

/// A `tcmsg` without a family. For a filter, `info` has its priority and its protocol.
fn tc_header(interface: u32, handle: u32, parent: u32, info: u32) -> Vec<u8> {
    [0, interface, handle, parent, info].map(u32::to_ne_bytes).concat()
}

/// The sum of 16-bit words, without the carry of an Internet checksum.
fn sum(bytes: &[u8]) -> i32 {
    bytes.chunks(2).map(|word| i32::from(word[0]) << 8 | i32::from(word[1])).sum()
}

/// Ethernet types.
const IPV4: u16 = 0x0800;
const IPV6: u16 = 0x86dd;
/// From the kernel's `pkt_sched.h` and `pkt_cls.h`.
const CLSACT: u32 = 0xffff_0000;
const INGRESS: u32 = 0xfff2;
const EGRESS: u32 = 0xfff3;
const TCA_BPF_FD: u16 = 6;
const TCA_BPF_FLAGS: u16 = 8;
const DIRECT_ACTION: u32 = 1;
/// From `bpf.h`: a command, a program type, and two helper functions.
const PROG_LOAD: i32 = 5;
const SCHED_CLS: u32 = 3;
const SKB_STORE_BYTES: i32 = 9;
const SKB_CHANGE_PROTO: i32 = 31;

/// An eBPF instruction (RFC 9669). r0 gets what is read, r1 to r5 are arguments, r6 is the packet and r10 the stack.
type Op = [u8; 8];
const READ_8: u8 = 0x30;
const READ_16: u8 = 0x28;
const READ_32: u8 = 0x20;
const STORE_8: u8 = 0x73;
const STORE_16: u8 = 0x6b;
const STORE_CONSTANT_16: u8 = 0x6a;
const SET: u8 = 0xb7;
const COPY: u8 = 0xbf;
const ADD: u8 = 0x07;
const ADD_REG: u8 = 0x0f;
const AND: u8 = 0x57;
const XOR: u8 = 0xa7;
const SHIFT_RIGHT: u8 = 0x77;
const TO_BIG_ENDIAN: u8 = 0xdc;
const SKIP_IF_EQUAL: u8 = 0x16;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;
/// Where the IP header is in a packet, and the new one on the stack. The Ethernet type precedes both.
const IN_PACKET: i32 = 14;
const ON_STACK: i16 = -40;
/// Ends a filter and lets the packet go on.
const PASS: [Op; 2] = [op(SET, 0, 0, 0, -1), op(EXIT, 0, 0, 0, 0)];

const fn op(code: u8, to: u8, from: u8, offset: i16, value: i32) -> Op {
    let [a, b] = offset.to_le_bytes();
    let [c, d, e, f] = value.to_le_bytes();
    [code, from << 4 | to, a, b, c, d, e, f]
}

/// Sets a register to a constant.
const fn set(register: u8, value: i32) -> Op {
    op(SET, register, 0, 0, value)
}

/// Reads a field of the packet's IP header.
const fn read(size: u8, offset: i32) -> Op {
    op(size, 0, 0, 0, IN_PACKET + offset)
}

/// Writes a register to a field of the new header.
const fn write_16(register: u8, offset: i16) -> [Op; 2] {
    [op(TO_BIG_ENDIAN, register, 0, 0, 16), op(STORE_16, 10, register, ON_STACK + offset, 0)]
}

/// Leaves the packet alone unless a field has this value.
const fn only_if(size: u8, offset: i32, value: i32) -> [Op; 4] {
    [read(size, offset), op(SKIP_IF_EQUAL, 0, 0, 2, value), PASS[0], PASS[1]]
}

/// Copies the protocol to the new header. Leaves the packet alone unless that is TCP or UDP.
fn copy_protocol(from: i32, to: i16) -> Vec<Op> {
    let [tcp, udp] = [(3, libc::IPPROTO_TCP), (2, libc::IPPROTO_UDP)]
        .map(|(skip, number)| op(SKIP_IF_EQUAL, 0, 0, skip, number));
    vec![read(READ_8, from), tcp, udp, PASS[0], PASS[1], op(STORE_8, 10, 0, ON_STACK + to, 0)]
}

/// A filter that puts a header on its stack, runs `fields`, and gives that header to the packet.
fn program(protocol: u16, header: &[u8], fields: &[Op]) -> Vec<Op> {
    let bytes = [&protocol.to_be_bytes(), header].concat();
    let mut ops = vec![op(COPY, 6, 1, 0, 0)];
    for (offset, word) in (ON_STACK - 2..).step_by(2).zip(bytes.chunks(2)) {
        ops.push(op(STORE_CONSTANT_16, 10, 0, offset, u16::from_ne_bytes([word[0], word[1]]).into()));
    }
    ops.extend(fields);

    // The kernel changes the packet's protocol, which resizes its header. If that fails, the packet is left alone.
    let packet = op(COPY, 1, 6, 0, 0);
    ops.extend([packet, set(2, protocol.to_be().into()), set(3, 0), op(CALL, 0, 0, 0, SKB_CHANGE_PROTO)]);
    ops.extend([op(SKIP_IF_EQUAL, 0, 0, 2, 0), PASS[0], PASS[1]]);

    // The new header is copied from the stack into the packet.
    ops.extend([
        packet,
        set(2, IN_PACKET - 2),
        op(COPY, 3, 10, 0, 0),
        op(ADD, 3, 0, 0, (ON_STACK - 2).into()),
    ]);
    ops.extend([set(4, bytes.len() as i32), set(5, 0), op(CALL, 0, 0, 0, SKB_STORE_BYTES)]);
    ops.extend(PASS);
    ops
}

/// Has the kernel verify and load a filter.
fn load(program: &[Op]) -> io::Result<OwnedFd> {
    /// The start of `bpf_attr`: type, length, instructions, licence.
    #[repr(C)]
    struct Request(u32, u32, u64, u64);
    let request = Request(SCHED_CLS, program.len() as u32, program.as_ptr() as u64, c"".as_ptr() as u64);
    // SAFETY: the kernel only reads the request and what it points to, which outlive the call.
    match unsafe { libc::syscall(libc::SYS_bpf, PROG_LOAD, &raw const request, size_of::<Request>()) } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: the descriptor is new, and has no other owner.
        descriptor => Ok(unsafe { OwnedFd::from_raw_fd(descriptor as i32) }),
    }
}
