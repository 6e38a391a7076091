//! The addresses of a name, from the system's resolver or from one DNS server.

use holdfast_types::{DurationMs, HostName};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, rdata::RData};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::{net::UdpSocket, time::timeout};

/// How long a lookup or a request may take in the check of a name.
pub(crate) const NAME_CHECK_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// What glibc and musl say for a name without addresses. The standard library does not show the error's number.
const NO_ADDRESS: [&str; 4] = ["not known", "No address", "does not resolve", "no usable address"];

/// Sorted addresses; none if DNS says that there are none. `None` if it gives no answer.
pub async fn addresses(host: &HostName, server: Option<SocketAddr>) -> Option<Vec<IpAddr>> {
    let lookup = async {
        match server {
            Some(server) => {
                let (four, six) =
                    tokio::join!(query_server(server, host, TYPE::A), query_server(server, host, TYPE::AAAA));
                Some([four?, six?].concat())
            }
            // The final dot keeps search domains out, which the CA does not have.
            None => match tokio::net::lookup_host((format!("{host}."), 0)).await {
                Ok(found) => Some(found.map(|address| address.ip()).collect()),
                Err(error) => NO_ADDRESS.iter().any(|words| error.to_string().contains(words)).then(Vec::new),
            },
        }
    };
    let found = timeout(NAME_CHECK_TIMEOUT.into(), lookup).await.ok()??;
    let mut found: Vec<IpAddr> = found.iter().map(IpAddr::to_canonical).collect();
    found.sort();
    found.dedup();
    Some(found)
}

async fn query_server(server: SocketAddr, host: &HostName, kind: TYPE) -> Option<Vec<IpAddr>> {
    let id = crate::random() as u16;
    let mut query = Packet::new_query(id);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(Name::new(host.as_str()).ok()?, kind.into(), CLASS::IN.into(), false));
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(server).await.ok()?;
    socket.send(&query.build_bytes_vec().ok()?).await.ok()?;
    let mut buffer = vec![0; 4096];
    let length = socket.recv(&mut buffer).await.ok()?;
    let answer = Packet::parse(&buffer[..length]).ok()?;
    let is_whole = answer.id() == id && !answer.has_flags(PacketFlag::TRUNCATION);
    let found = answer.answers.iter().filter_map(|record| match &record.rdata {
        RData::A(four) => Some(IpAddr::from(Ipv4Addr::from(four.address))),
        RData::AAAA(six) => Some(IpAddr::from(Ipv6Addr::from(six.address))),
        _ => None,
    });
    (is_whole && matches!(answer.rcode(), RCODE::NoError | RCODE::NameError)).then(|| found.collect())
}
