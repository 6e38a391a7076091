//! The manifest of the demo's app.

/// The parts of the manifest that vary in the demo and the tests.
#[derive(Clone, Copy, Debug)]
pub struct Manifest<'a> {
    /// The image's reference.
    pub image: &'a str,
    /// The server name of the TLS route.
    pub host: &'a str,
    /// The port of the TCP route.
    pub tcp: u16,
    /// The number of instances.
    pub replicas: u32,
}

impl Manifest<'_> {
    /// The manifest as text. Probes and deploys are fast, so that tests do not wait for them.
    pub fn text(&self) -> String {
        let Self { image, host, tcp, replicas } = self;
        format!(
            r#"schema = 1
app = "demo"

[image]
ref = "{image}"

[processes.web]
memory = "64Mi"
cpu = 0.1
replicas = {replicas}
ports = [{{ name = "http", port = 8080 }}, {{ name = "https", port = 8443 }}]
health = {{ type = "http", port = "http", path = "/ready", interval = "200ms", timeout = "1s", grace = "5s" }}

[[routes]]
host = "{host}"
process = "web"
port = "https"
mode = "tls"

[[routes]]
process = "web"
port = "http"
mode = "tcp"
listen = {tcp}

[deploy]
stable = "200ms"
"#
        )
    }
}
