//! DNS messages.
//!
//! Two workarounds for musl: it gives up if one address family gets *no such name*, so a known name without addresses
//! gets an empty answer. Before 1.2.4 it ignores the truncation flag, so truncated answers contain as many addresses as
//! fit, and answers about instances are always short.

use super::table::Lookup;
use simple_dns::{
    CLASS, Name, OPCODE, Packet, PacketFlag, QCLASS, QTYPE, RCODE, ResourceRecord, TYPE,
    rdata::{A, AAAA, CNAME, OPT, PTR, RData, TXT},
};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Seconds for which answers about instances may be cached.
const TTL: u32 = 2;
/// The maximum of addresses in an answer, which then fits into 512 bytes.
const ADDRESSES: usize = 14;
/// The maximum size of UDP answers, unless the client specifies one (RFC 1035, 4.2.1).
const DEFAULT_UDP_SIZE: u16 = 512;
/// The maximum size of UDP messages that the resolver advertises. It avoids fragmentation.
const UDP_SIZE: u16 = 1232;

/// A query.
pub(super) struct Question<'a> {
    packet: Packet<'a>,
}

impl<'a> Question<'a> {
    /// Parses a query. The error is the answer to an unsupported one, or `None` if the message is not a query.
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Option<Vec<u8>>> {
        let packet = Packet::parse(bytes).map_err(|_| None)?;
        if packet.has_flags(PacketFlag::RESPONSE) {
            return Err(None);
        }

        let query = Self { packet };
        match (query.packet.opcode(), query.packet.questions.len()) {
            (OPCODE::StandardQuery, 1) => Ok(query),
            (OPCODE::StandardQuery, _) => Err(Some(query.refuse(RCODE::FormatError))),
            _ => Err(Some(query.refuse(RCODE::NotImplemented))),
        }
    }

    /// The name in lower case.
    pub(super) fn name(&self) -> String {
        self.packet.questions[0].qname.to_string().to_ascii_lowercase()
    }

    /// Whether it is the status query of the agent.
    pub(super) fn is_status(&self) -> bool {
        self.packet.questions[0].qclass == QCLASS::CLASS(CLASS::CH) && self.name() == super::STATUS
    }

    /// The address of a reverse lookup.
    pub(super) fn address(&self) -> Option<IpAddr> {
        if self.packet.questions[0].qtype != QTYPE::TYPE(TYPE::PTR) {
            return None;
        }
        address(&self.name())
    }

    /// The type of a query for addresses.
    pub(super) fn address_type(&self) -> Option<TYPE> {
        [TYPE::A, TYPE::AAAA].into_iter().find(|kind| self.packet.questions[0].qtype == QTYPE::TYPE(*kind))
    }

    /// A query about another name; `None` if that is too long.
    pub(super) fn about(&self, name: &str, kind: TYPE) -> Option<Vec<u8>> {
        self.query(Name::new(name).ok()?, kind)
    }

    /// A query for the IPv4 addresses of a name from the table. It is built from the text and not from the client's labels,
    /// which may contain dots, because its answer is remembered for all clients.
    pub(super) fn about_known(&self, name: &str) -> Option<Vec<u8>> {
        self.query(Name::new_unchecked(name), TYPE::A)
    }

    fn query(&self, name: Name<'_>, kind: TYPE) -> Option<Vec<u8>> {
        let mut packet = Packet::new_query(self.packet.id());
        packet.set_flags(PacketFlag::RECURSION_DESIRED);
        packet.questions.push(simple_dns::Question::new(name, kind.into(), CLASS::IN.into(), false));
        packet.build_bytes_vec().ok()
    }

    /// The answer that the name is an alias of another, which has these records.
    pub(super) fn answer_alias(&self, name: &str, records: Vec<ResourceRecord<'_>>) -> Vec<u8> {
        let alias = self.respond(RCODE::NoError, vec![RData::CNAME(CNAME(Name::new_unchecked(name)))]);
        let Ok(mut packet) = Packet::parse(&alias) else { return self.refuse(RCODE::ServerFailure) };
        packet.answers.extend(records.into_iter().map(ResourceRecord::into_owned));
        packet.build_bytes_vec_compressed().unwrap_or_default()
    }

    /// An answer without data.
    pub(super) fn refuse(&self, code: RCODE) -> Vec<u8> {
        self.respond(code, vec![])
    }

    /// The answer about an internal name. `rotation` selects the address that comes first.
    pub(super) fn answer(&self, lookup: Lookup, rotation: usize) -> Vec<u8> {
        let Lookup::Addresses(addresses) = lookup else { return self.refuse(RCODE::NameError) };
        let query_type = self.packet.questions[0].qtype;
        let wants_ipv4 = matches!(query_type, QTYPE::ANY | QTYPE::TYPE(TYPE::A));
        let wants_ipv6 = matches!(query_type, QTYPE::ANY | QTYPE::TYPE(TYPE::AAAA));

        let mut data = Vec::new();
        for address in addresses {
            match address {
                IpAddr::V4(address) if wants_ipv4 => data.push(RData::A(A::from(address))),
                IpAddr::V6(address) if wants_ipv6 => data.push(RData::AAAA(AAAA::from(address))),
                _ => {}
            }
        }

        if !data.is_empty() {
            let first = rotation % data.len();
            data.rotate_left(first);
        }
        data.truncate(ADDRESSES);
        self.respond(RCODE::NoError, data)
    }

    /// The answer to a reverse lookup.
    pub(super) fn answer_name(&self, name: Option<&str>) -> Vec<u8> {
        match name.and_then(|name| Name::new(name).ok()) {
            Some(name) => self.respond(RCODE::NoError, vec![RData::PTR(PTR(name))]),
            None => self.refuse(RCODE::NameError),
        }
    }

    pub(super) fn answer_text(&self, text: &str) -> Vec<u8> {
        let parts: Vec<String> =
            text.as_bytes().chunks(255).map(|part| String::from_utf8_lossy(part).into_owned()).collect();
        let mut data = TXT::new();
        for part in &parts {
            if data.add_string(part).is_err() {
                return self.refuse(RCODE::ServerFailure);
            }
        }
        self.respond(RCODE::NoError, vec![RData::TXT(data)])
    }

    fn respond(&self, code: RCODE, data: Vec<RData<'_>>) -> Vec<u8> {
        let mut packet = Packet::new_reply(self.packet.id());
        *packet.opcode_mut() = self.packet.opcode();
        *packet.rcode_mut() = code;
        packet.set_flags(PacketFlag::RECURSION_AVAILABLE);
        if self.packet.has_flags(PacketFlag::RECURSION_DESIRED) {
            packet.set_flags(PacketFlag::RECURSION_DESIRED);
        }

        packet.questions.clone_from(&self.packet.questions);
        if let Some(question) = self.packet.questions.first() {
            for record in data {
                packet.answers.push(ResourceRecord::new(question.qname.clone(), CLASS::IN, TTL, record));
            }
        }
        if self.packet.opt().is_some() {
            *packet.opt_mut() =
                Some(OPT { opt_codes: vec![], udp_packet_size: UDP_SIZE, version: 0, flags: 0 });
        }
        packet.build_bytes_vec_compressed().unwrap_or_default()
    }

    /// Truncates an answer of another server to the maximum UDP size of this client.
    pub(super) fn fit(&self, answer: Vec<u8>) -> Vec<u8> {
        let client_size = self.packet.opt().map_or(DEFAULT_UDP_SIZE, |opt| opt.udp_packet_size);
        let limit = usize::from(client_size.max(DEFAULT_UDP_SIZE));
        if answer.len() <= limit {
            return answer;
        }

        let Ok(mut packet) = Packet::parse(&answer) else { return self.refuse(RCODE::ServerFailure) };
        packet.name_servers.clear();
        packet.additional_records.clear();
        loop {
            match packet.build_bytes_vec_compressed() {
                Ok(bytes) if bytes.len() <= limit => return bytes,
                Ok(bytes) if !packet.answers.is_empty() => {
                    let kept = packet.answers.len() * limit / bytes.len();
                    packet.answers.truncate(kept.min(packet.answers.len() - 1));
                    packet.set_flags(PacketFlag::TRUNCATION);
                }
                _ => return self.refuse(RCODE::ServerFailure),
            }
        }
    }
}

/// The address in a name for reverse lookups: `1.2.0.192.in-addr.arpa`, or 32 digits below `ip6.arpa`.
fn address(name: &str) -> Option<IpAddr> {
    if let Some(parts) = name.strip_suffix(".in-addr.arpa") {
        let parts: Vec<u8> = parts.split('.').rev().map(|part| part.parse().ok()).collect::<Option<_>>()?;
        return Some(Ipv4Addr::from(<[u8; 4]>::try_from(parts).ok()?).into());
    }
    let digits: String = name.strip_suffix(".ip6.arpa")?.split('.').rev().collect();
    let is_full = digits.len() == 32 && name.len() == 32 * 2 - 1 + ".ip6.arpa".len();
    if !is_full {
        return None;
    }
    let bits = u128::from_str_radix(&digits, 16).ok()?;
    Some(IpAddr::V6(Ipv6Addr::from_bits(bits)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_query(name: &'static str, kind: TYPE) -> Vec<u8> {
        crate::dns::tests::question(name, kind).build_bytes_vec().expect("encoded")
    }

    fn read(bytes: &[u8]) -> Packet<'_> {
        Packet::parse(bytes).expect("a message")
    }

    fn parse(bytes: &[u8]) -> Question<'_> {
        Question::parse(bytes).unwrap_or_else(|_| panic!("a question"))
    }

    #[test]
    fn addresses_are_rotated_per_family_with_a_short_ttl() {
        let many: Vec<IpAddr> =
            (1..=40_u16).map(|last| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, last])).collect();
        let name = "web.a-name-that-is-about-as-long-as-names-are.internal";
        let query = build_query(name, TYPE::AAAA);
        let question = parse(&query);
        let answer = |turn| question.answer(Lookup::Addresses(many.clone()), turn);
        let first = answer(0);
        let second = answer(1);
        assert!(first.len() <= 512, "{}", first.len());
        assert_eq!(read(&first).answers.len(), ADDRESSES);
        assert_ne!(read(&first).answers[0].rdata, read(&second).answers[0].rdata);
        let other = parse(&build_query(name, TYPE::A)).answer(Lookup::Addresses(many.clone()), 0);
        assert_eq!((read(&other).rcode(), read(&other).answers.len()), (RCODE::NoError, 0));
        assert_eq!(read(&question.answer(Lookup::Nothing, 0)).rcode(), RCODE::NameError);
    }

    #[test]
    fn malformed_queries_get_no_response() {
        assert!(matches!(Question::parse(b"hello"), Err(None)));
        let empty = |packet: Packet<'_>| packet.build_bytes_vec().expect("encoded");
        assert!(matches!(Question::parse(&empty(Packet::new_reply(1))), Err(None)));
        assert!(matches!(Question::parse(&empty(Packet::new_query(1))), Err(Some(_))));
    }

    #[test]
    fn addresses_are_read_from_the_names_of_reverse_lookups() {
        assert_eq!(address("4.3.2.10.in-addr.arpa"), Some("10.2.3.4".parse().expect("an address")));
        let zeros = "0.".repeat(28);
        let ipv6 = address(&format!("2.{zeros}0.d.f.ip6.arpa"));
        assert_eq!(ipv6, Some("fd00::2".parse().expect("an address")));
        for name in ["3.2.10.in-addr.arpa", "x.3.2.10.in-addr.arpa", "d.f.ip6.arpa", "example.org"] {
            assert_eq!(address(name), None, "{name}");
        }
    }
}
