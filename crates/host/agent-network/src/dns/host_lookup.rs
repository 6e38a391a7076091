//! Looks up a name as the host does: in its `/etc/hosts`, and at its nameservers with its search domains.
//!
//! The search domains are applied here and not in an instance's `resolv.conf`. So they follow changes of the host, and
//! the names of an environment are never tried below them.

use super::{
    host_names::Presence,
    nameservers::{self, NoAnswer, Preferred, Protocol},
    query_and_answer::Question,
    table::TOP,
};
use holdfast_types::{DurationMs, network::is_routable};
use simple_dns::{Packet, RCODE, TYPE, rdata::RData};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

/// Search domains that are tried, as in musl and older GNU C libraries.
const SEARCH_DOMAINS: usize = 6;
/// Names with more dots count as complete, unless `ndots` says otherwise: a query does not show a final dot, and a search
/// domain with a wildcard would answer the lookups of block lists.
const SEARCH_DOTS_MAX: usize = 2;
/// The time for all queries about one name. Clients wait 5 s.
const SEARCH_TIMEOUT: DurationMs = DurationMs::from_secs(4);
/// A name that no network has. A nameserver that answers for it answers for every name below `internal`.
const MADE_UP_NAME: &str = "no-such-name.holdfast-wildcard-check.internal";

/// The addresses of names in lower case.
pub(super) type Hosts = BTreeMap<String, Vec<IpAddr>>;

/// Parses a `hosts` file. Loopback and link-local addresses are left out: in an instance they lead elsewhere.
pub(super) fn hosts(text: &str) -> Hosts {
    let mut hosts = Hosts::new();
    for line in text.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let Some(Ok(address)) = words.next().map(str::parse::<IpAddr>) else { continue };
        if !is_routable(&address) {
            continue;
        }
        for name in words {
            hosts.entry(name.to_ascii_lowercase()).or_default().push(address);
        }
    }
    hosts
}

/// The host's `resolv.conf`.
#[derive(Debug)]
pub(super) struct ResolvConf {
    pub(super) servers: Vec<SocketAddr>,
    search: Vec<String>,
    /// A name with fewer dots is tried below the search domains first.
    ndots: usize,
}

impl ResolvConf {
    /// Parses the file. Without a search list, the host's own domain is searched, as in the C library.
    pub(super) fn parse(text: &str, host_name: &str) -> Self {
        let mut domains = match host_name.trim().split_once('.') {
            Some((_, host_domain)) => vec![host_domain],
            None => Vec::new(),
        };
        let mut ndots = 1;
        for line in text.lines() {
            let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
            match words.next() {
                Some("search" | "domain") => domains = words.collect(),
                Some("options") => {
                    ndots = words.find_map(|word| word.strip_prefix("ndots:")?.parse().ok()).unwrap_or(ndots);
                }
                _ => {}
            }
        }

        let search = domains
            .iter()
            .map(|domain| domain.trim_matches('.'))
            .filter(|domain| !domain.is_empty())
            .take(SEARCH_DOMAINS)
            .map(str::to_owned)
            .collect();
        Self { servers: nameservers::nameservers(text), search, ndots }
    }

    /// The names to try for the addresses of a name, in order; `None` is the name itself.
    fn candidates(&self, name: &str) -> Vec<Option<String>> {
        let dots = name.matches('.').count();
        let is_complete = dots > SEARCH_DOTS_MAX || matches!(name.rsplit('.').next(), Some("" | TOP));
        let is_short = dots < self.ndots;

        let mut names = Vec::new();
        if is_short || !is_complete {
            names.extend(self.search.iter().map(|domain| Some(format!("{name}.{domain}"))));
        }

        // A short name is tried as it is last, and any other name first.
        let position = if is_short { names.len() } else { 0 };
        names.insert(position, None);
        names
    }

    /// The queries that tell whether a lookup of a name would find something on the host; `None` if one cannot be made.
    pub(super) fn presence_queries(&self, question: &Question<'_>) -> Option<Vec<PresenceQuery>> {
        let name = question.name();
        let mut queries = Vec::new();
        for candidate in self.candidates(&name) {
            let candidate = candidate.unwrap_or_else(|| name.clone());
            let search_suffix = &candidate[name.len()..];
            queries.push(PresenceQuery {
                real: question.about_known(&candidate)?,
                made_up: question.about_known(&format!("{MADE_UP_NAME}{search_suffix}"))?,
            });
        }
        Some(queries)
    }
}

/// A query for a name, and the same for [`MADE_UP_NAME`]: an answer that every name gets does not count.
pub(super) struct PresenceQuery {
    real: Vec<u8>,
    made_up: Vec<u8>,
}

/// The nameservers of the host, for one query.
pub(super) struct Upstream<'a> {
    pub(super) servers: &'a [SocketAddr],
    pub(super) preferred: &'a Preferred,
    pub(super) protocol: Protocol,
}

impl Upstream<'_> {
    /// The answer to a query, which was parsed from `bytes`.
    pub(super) async fn lookup(
        &self,
        conf: &ResolvConf,
        question: &Question<'_>,
        bytes: &[u8],
    ) -> Result<Vec<u8>, NoAnswer> {
        let Some(kind) = question.address_type() else { return self.ask(bytes).await };
        let search = self.search(conf, question, bytes, kind);
        tokio::time::timeout(SEARCH_TIMEOUT.into(), search).await.unwrap_or(Err(NoAnswer))
    }

    /// Tries the name of an address query as it is and below each search domain, until one of them exists.
    async fn search(
        &self,
        conf: &ResolvConf,
        question: &Question<'_>,
        bytes: &[u8],
        kind: TYPE,
    ) -> Result<Vec<u8>, NoAnswer> {
        let mut negative_answer = None;
        for candidate in conf.candidates(&question.name()) {
            match candidate {
                Some(name) => {
                    if let Some(answer) = self.below_domain(question, &name, kind).await? {
                        return Ok(answer);
                    }
                }
                None => {
                    let answer = self.ask(bytes).await?;
                    if !matches!(nameservers::response_code(&answer), RCODE::NameError | RCODE::Refused) {
                        return Ok(answer);
                    }
                    negative_answer = Some(answer);
                }
            }
        }
        negative_answer.ok_or(NoAnswer)
    }

    /// Whether the nameservers have one of these names, with records of any type; `None` if they do not say.
    pub(super) async fn presence(&self, queries: &[PresenceQuery]) -> Option<Presence> {
        for query in queries {
            if self.presence_of(query).await? == Presence::Present {
                return Some(Presence::Present);
            }
        }
        Some(Presence::Absent)
    }

    async fn presence_of(&self, PresenceQuery { real, made_up }: &PresenceQuery) -> Option<Presence> {
        let answer = self.ask(real).await.ok()?;
        match nameservers::response_code(&answer) {
            RCODE::NoError => {}
            RCODE::NameError => return Some(Presence::Absent),
            _ => return None,
        }
        let is_wildcard = self.ask(made_up).await.is_ok_and(|other| {
            nameservers::response_code(&other) == RCODE::NoError
                && ipv4_addresses(&other) == ipv4_addresses(&answer)
        });
        Some(if is_wildcard { Presence::Absent } else { Presence::Present })
    }

    /// Answers a question with an alias for `name`, which is below a search domain. An address of either family is
    /// enough for that, because the lookups of both families must lead to the same host.
    async fn below_domain(
        &self,
        question: &Question<'_>,
        name: &str,
        kind: TYPE,
    ) -> Result<Option<Vec<u8>>, NoAnswer> {
        let other_kind = if kind == TYPE::A { TYPE::AAAA } else { TYPE::A };
        for family in [kind, other_kind] {
            let Some(query) = question.about(name, family) else { break };
            let answer = self.ask(&query).await?;
            let Ok(packet) = Packet::parse(&answer) else { break };
            if packet.rcode() != RCODE::NoError {
                break;
            }

            if packet.answers.iter().any(|record| record.rdata.type_code() == family) {
                let records = if family == kind { packet.answers } else { Vec::new() };
                return Ok(Some(question.answer_alias(name, records)));
            }
        }
        Ok(None)
    }

    async fn ask(&self, query: &[u8]) -> Result<Vec<u8>, NoAnswer> {
        if self.servers.is_empty() {
            return Err(NoAnswer);
        }
        nameservers::forward(self.servers, self.preferred, query, self.protocol).await
    }
}

/// The IPv4 addresses in an answer, as numbers.
fn ipv4_addresses(answer: &[u8]) -> BTreeSet<u32> {
    let records = Packet::parse(answer).map(|packet| packet.answers).unwrap_or_default();
    let mut addresses = BTreeSet::new();
    for record in records {
        if let RData::A(data) = record.rdata {
            addresses.insert(data.address);
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_order_follows_resolv_conf() {
        let tried = |text: &str, name: &str| {
            let names = ResolvConf::parse(text, "one.lan\n").candidates(name);
            names.iter().map(|name| name.as_deref().unwrap_or("itself")).collect::<Vec<_>>().join(" ")
        };
        let two = "domain old.test\nsearch a.test b.test. # by hand\n";
        assert_eq!(tried(two, "nas"), "nas.a.test nas.b.test itself");
        assert_eq!(tried(two, "nas.lab"), "itself nas.lab.a.test nas.lab.b.test");
        assert_eq!(tried("search a.test\noptions edns0 ndots:2", "nas.lab"), "nas.lab.a.test itself");
        assert_eq!([tried("", "nas"), tried("search .", "nas")], ["nas.lan itself", "itself"]);
        for complete in ["vault.internal", "7.2.0.192.list.example"] {
            assert_eq!(tried(two, complete), "itself");
        }
    }
}
