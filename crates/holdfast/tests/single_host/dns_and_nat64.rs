//! DNS is a separate process, and the kernel translates for IPv4-only apps, so both work while the agent is down.

use super::wait;
use holdfast_testkit::{Debian, Platform, Role, free_ports, program};
use std::{
    io::{Read, Write},
    net::TcpStream,
    process::Command,
    time::Duration,
};

/// Resolves a name inside the instance, with its own `resolv.conf`.
fn nslookup(platform: &Platform, name: &str) -> String {
    let instance = platform.running().pop().expect("it runs");
    let pid = instance.main().pid.to_string();
    let output = Command::new("nsenter")
        .args(["--target", &pid, "--mount", "--net", "busybox", "nslookup", name])
        .output()
        .expect("nsenter is installed");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn connect(port: u16) -> Option<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    Some(stream)
}

/// Whether a request on this connection returns the file.
fn is_served(mut stream: TcpStream) -> bool {
    let mut response = String::new();
    let sent = stream.write_all(b"GET /hello HTTP/1.0\r\n\r\n");
    sent.and_then(|()| stream.read_to_string(&mut response)).is_ok() && response.ends_with("hello\n")
}

/// The app resolves a name at startup, as database clients do, and exits if the resolver does not answer.
const START: &str = r#"#!/bin/busybox sh
found=$(busybox nslookup web.internal 2>&1)
case "$found" in *REFUSED* | *"no servers"*) echo "$found"; exit 7;; esac
exec busybox httpd -f -p 0.0.0.0:8080 -h /www
"#;

#[test]
fn fm_g_dns_and_ipv4_only_apps_survive_agent_loss() {
    let dir = tempfile::tempdir().expect("a directory");
    let layout = dir.path().join("images");
    let files = [("/www/hello", "hello\n", 0o644), ("/start", START, 0o755)];
    let image = Debian { packages: &["busybox-static"], files: &files, config: &[] };
    image.build(&layout, "web").expect("an image");

    let mut platform = Platform::new(&program(), &dir.path().join("run")).expect("a platform");
    platform.start().expect("it starts");
    let [port] = free_ports().expect("a port");
    let manifest = format!(
        r#"schema = 1
app = "old"
[image]
ref = "oci:{}:web"
[processes.web]
memory = "32Mi"
command = ["/start"]
ports = [{{ name = "http", port = 8080 }}]
[[routes]]
mode = "tcp"
listen = {port}
process = "web"
port = "http"
[deploy]
stable = "1s"
attempts = 1
"#,
        layout.display()
    );
    platform.apply(&manifest).expect("holdfast starts").success();
    wait("a response", || is_served(connect(port)?).then_some(()));
    assert!(nslookup(&platform, "web.internal").contains("Name:\tweb.internal"));

    let open = connect(port).expect("a connection");
    platform.kill_hard(Role::Agent);
    assert!(nslookup(&platform, "web.internal").contains("Name:\tweb.internal"), "a name without the agent");
    assert!(is_served(connect(port).expect("a connection")), "a new connection without the agent");
    platform.start_agent().expect("the agent again");
    assert!(is_served(open), "a connection that was open before");
    platform.stop().expect("a clean shutdown");
}
