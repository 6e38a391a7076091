//! The resolver with real nameservers: dnsmasq, on loopback addresses that no other test uses.

use super::{
    Status, Table,
    server::Server,
    table::tests::{entry, table_of},
};
use holdfast_testkit::{Process, shares::take_all};
use simple_dns::{
    CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE,
    rdata::{OPT, RData},
};
use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    process::Command,
    sync::Arc,
    time::Duration,
};
use tokio::net::{TcpSocket, UdpSocket};

/// A loopback address that belongs to this process.
fn own(last: u8) -> Ipv4Addr {
    let [.., a, b] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 1 + a % 254, b, last)
}

struct TestResolver {
    dir: tempfile::TempDir,
    address: SocketAddr,
    /// The address of the instance.
    from: Ipv4Addr,
    server: Arc<Server>,
}

impl TestResolver {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let udp = std::net::UdpSocket::bind((own(1), 0)).expect("a port");
        let address = udp.local_addr().expect("bound");
        let tcp = std::net::TcpListener::bind(address).expect("the same port");
        let table = dir.path().join("table.json");
        let resolv_conf = dir.path().join("resolv.conf");
        let server = Server::new(udp.into(), tcp.into(), table, resolv_conf).expect("sockets");
        let resolver = Self { dir, address, from: own(2), server: Arc::new(server) };
        resolver.write("resolv.conf", "");
        resolver.set_table(&table_of(vec![entry("acme/shop/prod/web", &[&resolver.from.to_string()], true)]));
        tokio::spawn(Arc::clone(&resolver.server).serve());
        resolver
    }

    /// Starts a nameserver of the host.
    fn start_nameserver(&self, at: Ipv4Addr, records: &[&str]) -> Process {
        let mut command = Command::new("dnsmasq");
        command.args(["-k", "-C", "/dev/null", "--no-hosts", "--no-resolv", "--bind-interfaces"]);
        command.args(["--pid-file=", "--user=root", "--local=/test/"]);
        command.arg(format!("--listen-address={at}")).args(records);
        let started = Process::start(self.dir.path(), &format!("dnsmasq-{at}"), &mut command);
        let mut process = started.expect("dnsmasq-base is installed; see scripts/setup.sh");
        let connect = || std::net::TcpStream::connect((at, 53)).ok();
        process.wait_until("its port", Duration::from_secs(10), connect).expect("dnsmasq listens");
        process
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.file("new"), text).expect("written");
        std::fs::rename(self.file("new"), self.file(name)).expect("renamed");
    }

    fn set_table(&self, table: &Table) {
        self.write("table.json", &serde_json::to_string(table).expect("JSON"));
    }

    async fn query(&self, name: &'static str, kind: TYPE) -> Packet<'static> {
        self.query_from(self.from, &question(name, kind)).await
    }

    async fn query_from(&self, from: Ipv4Addr, question: &Packet<'static>) -> Packet<'static> {
        let socket = UdpSocket::bind((from, 0)).await.expect("a port");
        socket.send_to(&question.build_bytes_vec().expect("encoded"), self.address).await.expect("sent");
        let mut answer = vec![0; 4096];
        let length = tokio::time::timeout(Duration::from_secs(5), socket.recv(&mut answer)).await;
        let length = length.expect("as long as the C library waits").expect("received");
        own_packet(&answer[..length])
    }

    async fn query_by_tcp(&self, questions: &[Packet<'static>]) -> Vec<Packet<'static>> {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind((self.from, 0).into()).expect("a port");
        let mut stream = socket.connect(self.address).await.expect("connected");
        for question in questions {
            super::nameservers::write(&mut stream, &question.build_bytes_vec().expect("encoded"))
                .await
                .expect("sent");
        }
        let mut answers = Vec::new();
        for _ in questions {
            let answer = super::nameservers::read(&mut stream).await.expect("answered");
            answers.push(own_packet(&answer));
        }
        answers
    }
}

fn own_packet(bytes: &[u8]) -> Packet<'static> {
    Packet::parse(Vec::leak(bytes.to_vec())).expect("a message")
}

pub(super) fn question(name: &'static str, kind: TYPE) -> Packet<'static> {
    let mut packet = Packet::new_query(7);
    let name = Name::new(name).expect("a name");
    packet.questions.push(Question::new(name, kind.into(), CLASS::IN.into(), false));
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    packet
}

fn addresses(packet: &Packet<'_>) -> Vec<String> {
    let address = |record: &simple_dns::ResourceRecord<'_>| match &record.rdata {
        RData::A(data) => Some(Ipv4Addr::from(data.address).to_string()),
        RData::AAAA(data) => Some(Ipv6Addr::from(data.address).to_string()),
        _ => None,
    };
    packet.answers.iter().filter_map(address).collect()
}

#[tokio::test]
async fn external_names_use_the_current_nameservers_of_the_host() {
    let resolver = TestResolver::new();
    let many: Vec<String> = (0..200).map(|last| format!("--host-record=many.test,192.0.2.{last}")).collect();
    let mut records: Vec<&str> = many.iter().map(String::as_str).collect();
    records.extend(["--host-record=only4.test,192.0.2.7", "--host-record=old.test,192.0.2.8"]);
    let first = resolver.start_nameserver(own(11), &records);
    let _second = resolver.start_nameserver(own(12), &["--host-record=only4.test,192.0.2.99"]);
    resolver.write("resolv.conf", &format!("nameserver {}\nnameserver {}\n", own(11), own(12)));

    let answer = resolver.query("only4.test", TYPE::A).await;
    assert_eq!(addresses(&answer), ["192.0.2.7"]);
    let other = resolver.query("only4.test", TYPE::AAAA).await;
    assert_eq!((other.rcode(), other.answers.len()), (RCODE::NoError, 0), "musl needs that");
    assert_eq!(resolver.query("nope.test", TYPE::A).await.rcode(), RCODE::NameError);

    // Clients without TCP get a truncated answer; others get the complete one.
    let cut = resolver.query("many.test", TYPE::A).await;
    assert!(cut.has_flags(PacketFlag::TRUNCATION) && cut.answers.len() > 20, "{}", cut.answers.len());
    let mut wide = question("many.test", TYPE::A);
    *wide.opt_mut() = Some(OPT { opt_codes: vec![], udp_packet_size: 1232, version: 0, flags: 0 });
    assert!(resolver.query_from(resolver.from, &wide).await.answers.len() > 60);
    let whole = resolver.query_by_tcp(&[question("many.test", TYPE::A), question("old.test", TYPE::A)]).await;
    assert_eq!(whole.iter().map(|answer| answer.answers.len()).collect::<Vec<_>>(), [200, 1]);

    // If the first nameserver fails, the next one is used, and is preferred from then on.
    drop(first);
    assert_eq!(addresses(&resolver.query("only4.test", TYPE::A).await), ["192.0.2.99"]);
    // If none responds, the client gets an error before its timeout. A changed configuration is used at once.
    resolver.write("resolv.conf", &format!("nameserver {}\n", own(13)));
    let none = resolver.query("only4.test", TYPE::A).await;
    assert_eq!(none.rcode(), RCODE::ServerFailure);
    resolver.write("resolv.conf", &format!("nameserver {}\n", own(12)));
    assert_eq!(addresses(&resolver.query("only4.test", TYPE::A).await).len(), 1);
}

#[tokio::test]
async fn instances_resolve_what_their_host_resolves() {
    let resolver = TestResolver::new();
    let records = [
        "--local=/#/",
        "--host-record=vault.internal,192.0.2.50",
        "--txt-record=nas.first.test,no address",
        "--host-record=nas.office.test,192.0.2.51",
        "--host-record=nas.last.test,2001:db8::52",
        "--host-record=git.lab.office.test,192.0.2.53",
        "--host-record=web.office.test,192.0.2.54",
    ];
    let _nameserver = resolver.start_nameserver(own(15), &records);
    let search = "search first.test office.test last.test";
    resolver.write("resolv.conf", &format!("nameserver {}\n{search}\n", own(15)));
    resolver.write("hosts", "127.0.1.1 host\n192.0.2.55 Printer web # nope\n");
    for (name, address) in [
        ("vault.internal", "192.0.2.50"),
        ("nas", "192.0.2.51"),
        ("git.lab", "192.0.2.53"),
        ("web.office.test", "192.0.2.54"),
        ("printer", "192.0.2.55"),
    ] {
        assert_eq!(addresses(&resolver.query(name, TYPE::A).await), [address], "{name}");
        let other = resolver.query(name, TYPE::AAAA).await;
        assert_eq!((other.rcode(), addresses(&other).len()), (RCODE::NoError, 0), "{name}");
    }
    for name in ["nope", "nope.internal", "host"] {
        assert_eq!(resolver.query(name, TYPE::A).await.rcode(), RCODE::NameError, "{name}");
    }
    let web = addresses(&resolver.query("web", TYPE::A).await);
    assert!(web.len() == 1 && !web[0].starts_with("192."), "the environment comes first: {web:?}");
}

#[tokio::test]
async fn other_apps_hide_no_name_of_the_host() {
    let resolver = TestResolver::new();
    let records = [
        "--address=/internal/192.0.2.99",
        "--host-record=vault.corp.internal,192.0.2.50",
        "--host-record=git.corp.internal,192.0.2.51",
        "--host-record=wiki.corp.internal.office.test,192.0.2.53",
        "--local=/office.test/",
    ];
    let _nameserver = resolver.start_nameserver(own(16), &records);
    resolver.write("resolv.conf", &format!("nameserver {}\n", own(16)));
    resolver.write("hosts", "192.0.2.52 printer.corp.internal\n");
    let mut instances = vec![entry("acme/shop/prod/web", &[&resolver.from.to_string()], true)];
    for process in ["vault", "printer", "db", "cache", "wiki"] {
        instances.push(entry(&format!("acme/corp/prod/{process}"), &["fd00::2", "10.9.0.2"], true));
    }
    resolver.set_table(&table_of(instances));
    for (name, address) in [
        ("vault.corp.internal", "192.0.2.50"),
        ("git.corp.internal", "192.0.2.51"),
        ("printer.corp.internal", "192.0.2.52"),
        // The nameserver has this name only by its wildcard.
        ("db.corp.internal", "244.0.1.3"),
    ] {
        assert_eq!(addresses(&resolver.query(name, TYPE::A).await), [address], "{name}");
    }

    resolver.write("resolv.conf", &format!("nameserver {}\nsearch office.test\noptions ndots:5\n", own(16)));
    assert_eq!(addresses(&resolver.query("wiki.corp.internal", TYPE::A).await), ["192.0.2.53"]);

    resolver.write("resolv.conf", &format!("nameserver {}\n", own(17)));
    assert_eq!(resolver.query("vault.corp.internal", TYPE::A).await.rcode(), RCODE::ServerFailure);
    assert_eq!(addresses(&resolver.query("cache.corp.internal", TYPE::A).await), ["244.0.1.4"]);
}

#[tokio::test]
async fn instance_names_are_internal_and_follow_the_agent() {
    let resolver = TestResolver::new();
    let web = entry("acme/shop/prod/web", &[&resolver.from.to_string(), "fd00::1"], true);
    let db = entry("acme/shop/prod/db", &["fd00::2", "10.9.0.2"], true);
    resolver.set_table(&table_of(vec![web.clone(), db.clone()]));
    let both = [question("all.DB.internal", TYPE::A), question("all.db.internal", TYPE::AAAA)];
    let both = resolver.query_by_tcp(&both).await;
    let found: Vec<String> = both.iter().flat_map(addresses).collect();
    assert_eq!(found, ["10.9.0.2", "fd00::2"]);
    let name = resolver.query("2.0.9.10.in-addr.arpa", TYPE::PTR).await;
    let expected = format!("{}.internal", db.name());
    assert!(matches!(&name.answers[0].rdata, RData::PTR(name) if name.0.to_string() == expected));

    resolver.set_table(&table_of(vec![web, super::Entry { is_ready: false, ..db }]));
    assert_eq!(resolver.query("db", TYPE::A).await.answers.len(), 1, "its service address stays");
    let gone = resolver.query("all.db.internal", TYPE::AAAA).await;
    assert_eq!((gone.rcode(), gone.answers.len()), (RCODE::NoError, 0));
    assert_eq!(resolver.query("x.shop.internal", TYPE::A).await.rcode(), RCODE::NameError);
    let unknown_client = resolver.query_from(own(3), &question("web.internal", TYPE::AAAA)).await;
    assert_eq!(unknown_client.rcode(), RCODE::Refused);
}

#[tokio::test]
async fn environment_at_its_share_is_refused_and_named_while_others_resolve() {
    let resolver = TestResolver::new();
    let _nameserver = resolver.start_nameserver(own(14), &["--host-record=far.test,192.0.2.7"]);
    resolver.write("resolv.conf", &format!("nameserver {}\n", own(14)));
    let shop = entry("acme/shop/prod/web", &[&resolver.from.to_string()], true);
    let hog = entry("acme/hog/prod/web", &[&own(4).to_string()], true);
    resolver.set_table(&table_of(vec![shop.clone(), hog.clone()]));
    let far = question("far.test", TYPE::A);

    let held = take_all(&resolver.server.slots, hog.tenant().holders());
    assert_eq!(resolver.query_from(own(4), &far).await.rcode(), RCODE::ServerFailure);
    assert_eq!(addresses(&resolver.query_from(resolver.from, &far).await), ["192.0.2.7"]);
    assert_eq!(addresses(&resolver.query_by_tcp(std::slice::from_ref(&far)).await[0]), ["192.0.2.7"]);
    let report = serde_json::from_str(&resolver.server.report(&[])).expect("a report");
    let status = Status { report: Some(report), error: None };
    assert!(status.note(&hog.tenant()).is_some_and(|note| note.contains("acme/hog")), "{status:?}");
    assert_eq!(status.note(&shop.tenant()), None);
    drop(held);
    assert_eq!(addresses(&resolver.query_from(own(4), &far).await), ["192.0.2.7"]);
}

#[tokio::test]
async fn internal_process_resolves_only_the_names_of_the_cluster() {
    let resolver = TestResolver::new();
    let _nameserver = resolver.start_nameserver(own(3), &["--host-record=outside.test,192.0.2.7"]);
    resolver.write("resolv.conf", &format!("nameserver {}\n", own(3)));
    assert_eq!(addresses(&resolver.query("outside.test", TYPE::A).await), ["192.0.2.7"]);

    let mut web = entry("acme/shop/prod/web", &[&resolver.from.to_string()], true);
    web.is_internal = true;
    resolver.set_table(&table_of(vec![web]));
    assert_eq!(resolver.query("outside.test", TYPE::A).await.rcode(), RCODE::NameError);
    assert_eq!(addresses(&resolver.query("all.web.internal", TYPE::A).await), [resolver.from.to_string()]);
}
