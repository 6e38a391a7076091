//! Service addresses, and IPv6 clients of IPv4-only apps. The test listens and connects in the instances' namespaces.

use super::{
    firewall::{must, own_network, within},
    *,
};
use holdfast_agent_network::dns::Table;
use holdfast_types::NoteKind;
use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{IpAddr, TcpListener, TcpStream, UdpSocket},
};

const PORT: u16 = 9000;
const WAIT: Duration = Duration::from_secs(2);

fn instance(env: u128, app: &str, process: &str) -> Instance {
    let mut made = web_in(env);
    let name = |text: &str| text.parse().expect("a name");
    made.spec.app = name(app);
    made.spec.process = name(process);
    made.spec.ports.insert(name("test"), PORT);
    made
}

/// Answers TCP and UDP with a letter, on IPv4 only. A TCP connection then echoes.
fn serve(pid: i32, letter: u8) {
    let at = ("0.0.0.0", PORT);
    let (udp, tcp) =
        within(pid, || (UdpSocket::bind(at).expect("free"), TcpListener::bind(at).expect("free")));
    std::thread::spawn(move || {
        while let Ok((_, from)) = udp.recv_from(&mut [0]) {
            let _ = udp.send_to(&[letter], from);
        }
    });
    std::thread::spawn(move || {
        for stream in tcp.incoming().flatten() {
            std::thread::spawn(move || {
                (&stream).write_all(&[letter]).and_then(|()| std::io::copy(&mut &stream, &mut &stream))
            });
        }
    });
}

fn call(pid: i32, to: IpAddr) -> Result<(u8, TcpStream), ErrorKind> {
    let connect = || {
        let mut stream = TcpStream::connect_timeout(&(to, PORT).into(), WAIT)?;
        let mut letter = [0];
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.read_exact(&mut letter).map(|()| (letter[0], stream))
    };
    within(pid, connect).map_err(|error| error.kind())
}

/// Who answers many connections; `?` for a failed one.
fn answers(pid: i32, to: IpAddr) -> String {
    let letters: BTreeSet<u8> = (0..40).map(|_| call(pid, to).map_or(b'?', |(letter, _)| letter)).collect();
    letters.into_iter().map(char::from).collect()
}

fn datagram(socket: &UdpSocket, to: IpAddr) -> u8 {
    let mut letter = [0];
    socket.set_read_timeout(Some(WAIT)).expect("set");
    socket.send_to(b"?", (to, PORT)).and_then(|_| socket.recv(&mut letter)).expect("an answer");
    letter[0]
}

/// The IPv6 and the IPv4 service address of a process.
fn service(host: &Host, process: &str) -> [IpAddr; 2] {
    let table = Table::of(host.control.plan.borrow().as_ref().expect("a plan"), std::iter::empty());
    let found = table.services.into_iter().find(|service| service.process.as_str() == process);
    found.expect("it has instances").addresses.try_into().expect("both families")
}

#[tokio::test]
async fn service_address_leads_to_ready_instances_and_drains() {
    let _machine = own_network().await;
    let mut host = Host::new();
    let [a, b, mut late] = [(); 3].map(|()| instance(1, "shop", "api"));
    let client = instance(1, "shop", "web");
    let mut idle = instance(1, "shop", "idle");
    for never_ready in [&mut late, &mut idle] {
        let health = never_ready.spec.health.as_mut().expect("a probe");
        health.path = Some("/missing".into());
        health.grace = DurationMs::from_secs(600);
    }
    host.start_instances(&[&a, &b, &client]).await;
    host.control.declare(&[&a, &b, &client, &late, &idle]);
    host.control.wait_for(late.id, "booting", |change| *change == Change::Booting).await;
    let [of_a, of_b, of_late, from] = [&a, &b, &late, &client].map(|one| host.pid(one.id));
    [(of_a, b'a'), (of_b, b'b'), (of_late, b'l')].into_iter().for_each(|(pid, letter)| serve(pid, letter));
    let api = service(&host, "api");
    for to in api {
        eventually!("both answer", answers(from, to) == "ab");
        assert_eq!(answers(of_a, to), "ab", "a ready instance may be its own choice");
    }
    eventually!("one that is not ready reaches itself", api.map(|to| answers(of_late, to)) == ["l"; 2]);
    for to in service(&host, "idle") {
        assert_eq!(call(from, to).err(), Some(ErrorKind::ConnectionRefused));
    }

    let (_, open) = call(from, api[0]).expect("a connection");
    host.kill_agent().await;
    assert_eq!(api.map(|to| answers(from, to)), ["ab"; 2], "without an agent");
    host.start_agent().await;
    assert_eq!(api.map(|to| answers(from, to)), ["ab"; 2], "before the first probes of the next");
    let sent: Vec<u8> = (0..4 << 20).map(|index: u32| (index % 251) as u8).collect();
    let mut echoed = vec![0; sent.len()];
    std::thread::scope(|scope| {
        scope.spawn(|| (&open).write_all(&sent).expect("sent"));
        (&open).read_exact(&mut echoed).expect("the connection is still open");
    });
    assert!(sent == echoed);
    drop(open);

    let find = |to: IpAddr| loop {
        let socket = within(from, || UdpSocket::bind("[::]:0")).expect("a socket");
        if datagram(&socket, to) == b'a' {
            return (socket, to);
        }
    };
    let flows = api.map(find);
    let open =
        std::iter::repeat_with(|| call(from, api[1]).expect("open")).find(|(letter, _)| *letter == b'a');
    let generation = Generation::new(host.control.generation() + 1);
    let control = host.control.clone();
    host.control.plan.send_modify(|plan| {
        let plan = plan.as_mut().expect("a plan");
        plan.generation = generation;
        plan.services.draining = [a.id].into();
    });
    let acknowledged = || control.leases.lock().iter().find(|it| it.generation == generation).cloned();
    wait_until("the plan is acknowledged", || acknowledged().is_some()).await;
    assert_eq!(acknowledged().expect("it is").draining, [a.id]);
    assert_eq!(api.map(|to| answers(from, to)), ["b"; 2]);
    assert_eq!(flows.map(|(socket, to)| datagram(&socket, to)), [b'b'; 2], "sockets that were in use");
    host.kill_agent().await;
    host.control.leases.lock().clear();
    host.start_agent().await;
    wait_until("the next agent acknowledges it", || acknowledged().is_some()).await;
    assert_eq!(acknowledged().expect("it is").draining, [a.id], "after a restart");
    drop(open);
    wait_until("it has drained", || {
        host.control.leases.lock().last().is_some_and(|it| it.draining.is_empty())
    })
    .await;
}

#[tokio::test]
async fn service_address_is_closed_without_a_grant() {
    let _machine = own_network().await;
    let mut host = Host::new();
    let shop = instance(1, "shop", "web");
    let db = instance(2, "orders", "db");
    let mut foreign = instance(3, "bank", "vault");
    foreign.spec.org = "other".parse().expect("a name");
    let all = [&shop, &db, &foreign];
    host.start_instances(&all).await;
    let from = host.pid(shop.id);
    let to = service(&host, "db");
    serve(host.pid(db.id), b'd');
    assert_eq!(
        to.map(|to| call(from, to).err()),
        [ErrorKind::PermissionDenied, ErrorKind::HostUnreachable].map(Some)
    );
    assert!(call(host.pid(db.id), foreign.spec.address.into()).is_err());
    let note = |of: &Instance| {
        let leases = host.control.leases.lock();
        leases
            .last()?
            .notes
            .get(&of.id)?
            .iter()
            .find(|note| note.kind == NoteKind::ConnectionsNotAllowed)
            .map(|note| note.text.clone())
    };
    // The agent lists its table when something is removed from any table.
    must("nft", "add table inet other; delete table inet other");
    wait_until("both are reported", || note(&shop).is_some() && note(&db).is_some()).await;
    let [own, other] = [&shop, &db].map(|of| note(of).expect("a note"));
    assert!(
        own.contains("db.orders.internal:9000;") && own.contains(r#"allow_from = ["shop/prod"]"#),
        "{own}"
    );
    assert!(!["other", "bank", "vault"].iter().any(|name| other.contains(name)), "{other}");

    host.control.declare_with(&all, [(db.spec.env_id, [shop.spec.env_id].into())].into());
    eventually!("it is let in", to.iter().all(|to| call(from, *to).is_ok()));
    wait_until("the note is gone", || note(&shop).is_none()).await;
    assert!(
        call(host.pid(db.id), service(&host, "web")[1]).is_err_and(|kind| kind == ErrorKind::HostUnreachable)
    );
    host.control.declare(&all);
    eventually!("it is closed again", to.iter().all(|to| call(from, *to).is_err()));
}

/// Runs gunicorn in the network and with the variables of an instance. It answers with its client and scheme.
fn gunicorn(pid: i32, dir: &Path, addresses: [String; 3]) -> tokio::process::Child {
    let app = "def app(env, start):\n    start('200 OK', [])\n    \
               return [(env['REMOTE_ADDR'] + ' ' + env['wsgi.url_scheme']).encode()]\n";
    std::fs::write(dir.join("who.py"), app).expect("written");
    let variables = std::fs::read_to_string(format!("/proc/{pid}/environ")).expect("it runs");
    let mut command = tokio::process::Command::new("/usr/bin/gunicorn");
    command.envs(variables.split('\0').filter_map(|pair| pair.split_once('='))).current_dir(dir);
    command.args(addresses.map(|address| format!("--bind={address}"))).args(["--threads=4", "who:app"]);
    let runtime = tokio::runtime::Handle::current();
    within(pid, || {
        let _entered = runtime.enter();
        command.kill_on_drop(true).spawn().expect("gunicorn is installed")
    })
}

#[tokio::test]
async fn gunicorn_believes_edges_and_no_instance() {
    let _machine = own_network().await;
    let mut host = Host::new();
    let dir = tempfile::tempdir().expect("a directory");
    let mut app = instance(1, "shop", "api");
    let neighbour = instance(1, "shop", "web");
    let ipv4_only = PORT;
    let dual = PORT + 1;
    let unrouted = PORT + 2;
    fixtures::route_by_http(&mut app.spec, "test", ipv4_only);
    fixtures::route_by_http(&mut app.spec, "dual", dual);
    host.start_instances(&[&app, &neighbour]).await;
    let addresses = [format!("0.0.0.0:{ipv4_only}"), format!("[::]:{dual}"), format!("[::]:{unrouted}")];
    let _server = gunicorn(host.pid(app.id), dir.path(), addresses);
    let seen = |port: u16| {
        let to = std::net::SocketAddr::from((app.spec.address, port));
        let mut text = String::new();
        let _ = TcpStream::connect_timeout(&to, WAIT).and_then(|mut stream| {
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.write_all(b"GET / HTTP/1.0\r\nHost: shop.test\r\nX-Forwarded-Proto: https\r\n\r\n")?;
            stream.read_to_string(&mut text)
        });
        text.lines().next_back().unwrap_or_default().to_owned()
    };
    let edge = ["10.255.255.255 https", "fd68:6f6c:6465::1 https"];
    eventually!("the host comes from the edge address", [ipv4_only, dual].map(seen) == edge);
    let from = host.pid(neighbour.id);
    for text in [seen(unrouted), within(from, || seen(ipv4_only)), within(from, || seen(dual))] {
        assert!(text.ends_with(" http"), "{text}");
    }
    host.kill_agent().await;
    host.start_agent().await;
    assert_eq!([ipv4_only, dual].map(seen), edge, "before the first probes of the next agent");
}
