//! Helpers for tests with images: generated images, a real registry, and a faulty one.

use holdfast_types::Digest;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

/// The digest of some bytes.
pub fn digest(bytes: &[u8]) -> Digest {
    Digest::from_sha256(Sha256::digest(bytes).into())
}

/// A layer, packed and unpacked.
pub struct Layer {
    /// The compressed archive.
    pub packed: Vec<u8>,
    /// The digest of the uncompressed archive.
    pub diff_id: Digest,
}

impl Layer {
    /// A gzipped archive of files.
    pub fn files(files: &[(&str, &str)]) -> Self {
        let mut to = tar::Builder::new(Vec::new());
        for (path, text) in files {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o644);
            header.set_size(text.len() as u64);
            to.append_data(&mut header, path, text.as_bytes()).expect("in memory");
        }
        Self::gzip(&to.into_inner().expect("in memory"))
    }

    /// A gzipped archive.
    pub fn gzip(archive: &[u8]) -> Self {
        let mut to = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        to.write_all(archive).expect("in memory");
        Self { packed: to.finish().expect("in memory"), diff_id: digest(archive) }
    }
}

/// The platform of this machine.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// A writable OCI layout.
pub struct Layout {
    pub path: PathBuf,
    entries: Vec<Value>,
}

impl Layout {
    /// Creates an empty layout.
    pub fn new(path: PathBuf) -> Self {
        fs::create_dir_all(path.join("blobs/sha256")).expect("made");
        fs::write(path.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#).expect("written");
        let mut layout = Self { path, entries: Vec::new() };
        layout.write_index();
        layout
    }

    fn write_index(&mut self) {
        let index = json!({"schemaVersion": 2, "manifests": self.entries});
        fs::write(self.path.join("index.json"), index.to_string()).expect("written");
    }

    /// The file of a blob.
    pub fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.path.join("blobs/sha256").join(digest.hex())
    }

    /// Writes a blob and returns its digest.
    pub fn blob(&self, bytes: &[u8]) -> Digest {
        let digest = digest(bytes);
        fs::write(self.blob_path(&digest), bytes).expect("written");
        digest
    }

    /// Writes an image and returns the digest of its manifest.
    pub fn image(&mut self, tag: &str, layers: &[Layer]) -> Digest {
        self.image_for(tag, layers, architecture())
    }

    /// As [`Layout::image`], for another architecture.
    pub fn image_for(&mut self, tag: &str, layers: &[Layer], architecture: &str) -> Digest {
        let diff_ids: Vec<&Digest> = layers.iter().map(|layer| &layer.diff_id).collect();
        let config = json!({
            "architecture": architecture, "os": "linux",
            "config": {"Entrypoint": ["/bin/app"], "Cmd": ["serve"], "Env": ["A=b"], "User": "1000:1000",
                       "WorkingDir": "/srv", "StopSignal": "SIGQUIT", "Labels": {"tag": tag}},
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
        })
        .to_string();
        let layers: Vec<Value> = layers
            .iter()
            .map(|layer| {
                json!({"mediaType": "application/vnd.oci.image.layer.v1.tar+gzip",
                       "digest": self.blob(&layer.packed), "size": layer.packed.len()})
            })
            .collect();
        let manifest = json!({
            "schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": {"mediaType": "application/vnd.oci.image.config.v1+json",
                       "digest": self.blob(config.as_bytes()), "size": config.len()},
            "layers": layers,
        })
        .to_string();
        let digest = self.blob(manifest.as_bytes());
        self.tag(tag, "application/vnd.oci.image.manifest.v1+json", &digest, manifest.len());
        digest
    }

    /// Writes an index of images for platforms, tags it, and returns its digest.
    pub fn index(&mut self, tag: &str, images: &[(&str, &Digest)]) -> Digest {
        let entries: Vec<Value> = images
            .iter()
            .map(|(architecture, digest)| {
                let size = fs::metadata(self.blob_path(digest)).expect("written").len();
                json!({"mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": digest, "size": size,
                       "platform": {"os": "linux", "architecture": architecture}})
            })
            .collect();
        let kind = "application/vnd.oci.image.index.v1+json";
        let index = json!({"schemaVersion": 2, "mediaType": kind, "manifests": entries}).to_string();
        let digest = self.blob(index.as_bytes());
        self.tag(tag, kind, &digest, index.len());
        digest
    }

    fn tag(&mut self, tag: &str, kind: &str, digest: &Digest, size: usize) {
        self.entries.push(json!({"mediaType": kind, "digest": digest, "size": size,
            "annotations": {"org.opencontainers.image.ref.name": tag}}));
        self.write_index();
    }

    pub fn reference(&self, tag: &str) -> String {
        format!("oci:{}:{tag}", self.path.display())
    }
}

/// A real registry on loopback with its storage in a directory. Killed when dropped.
pub struct Registry {
    process: Child,
    /// The registry's port on loopback.
    pub port: u16,
}

/// The login of a private registry, and its line in `htpasswd`.
pub const USER: (&str, &str) = ("ci", "hunter2");
const HTPASSWD: &str = "ci:$2y$05$abcdefghijklmnopqrstuuoXuKqgZXLiJqzfmMXDDhSFPIvxV7t8.\n";

impl Registry {
    /// Starts it with its storage below `dir`.
    pub fn start(dir: &Path) -> Self {
        Self::start_as(dir, "")
    }

    /// A registry with a password, and without TLS.
    pub fn start_with_password(dir: &Path) -> Self {
        let users = dir.join("htpasswd");
        fs::write(&users, HTPASSWD).expect("written");
        Self::start_as(dir, &format!("auth:\n  htpasswd:\n    realm: test\n    path: {}\n", users.display()))
    }

    /// A registry with a password and TLS. Its certificate is in the directory.
    pub fn start_private(dir: &Path) -> Self {
        fs::write(dir.join("htpasswd"), HTPASSWD).expect("written");
        let file = |name: &str| dir.join(name).display().to_string();
        let users = file("htpasswd");
        let certificate = file("registry.pem");
        let key = file("registry.key");
        Self::start_as(
            dir,
            &format!(
                "  tls:\n    certificate: {certificate}\n    key: {key}\nauth:\n  htpasswd:\n    realm: test\n    path: {users}\n"
            ),
        )
    }

    fn start_as(dir: &Path, more: &str) -> Self {
        // Retry, because another process may take the port before the registry binds it.
        for _ in 0..5 {
            let port = TcpListener::bind("127.0.0.1:0").and_then(|l| l.local_addr()).expect("a port").port();
            let config = dir.join("registry.yml");
            let text = format!(
                "version: 0.1\nlog: {{level: error, accesslog: {{disabled: true}}}}\nstorage:\n  filesystem:\n    \
                 rootdirectory: {}\nhttp:\n  addr: 127.0.0.1:{port}\n{more}",
                dir.join("storage").display()
            );
            fs::write(&config, text).expect("written");
            let process = Command::new("docker-registry")
                .arg("serve")
                .arg(&config)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .expect("docker-registry is installed (make setup)");
            let mut registry = Self { process, port };
            if registry.comes_up() {
                return registry;
            }
        }
        panic!("docker-registry does not come up");
    }

    fn comes_up(&mut self) -> bool {
        let end = Instant::now() + Duration::from_secs(20);
        while Instant::now() < end {
            if self.process.try_wait().expect("a child").is_some() {
                return false;
            }
            if TcpStream::connect(("127.0.0.1", self.port)).is_ok() {
                return true;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        false
    }

    /// Copies a tag of a layout into the registry without changing digests. Returns its reference.
    pub fn push(&self, layout: &Layout, tag: &str, name: &str) -> String {
        let reference = format!("127.0.0.1:{}/{name}:{tag}", self.port);
        self.push_as(layout, tag, &reference);
        reference
    }

    /// As [`Registry::push`], to an explicit reference.
    pub fn push_as(&self, layout: &Layout, tag: &str, reference: &str) {
        let output = Command::new("skopeo")
            .args([
                "copy",
                "--quiet",
                "--insecure-policy",
                "--all",
                "--preserve-digests",
                "--dest-tls-verify=false",
                // A registry without a password accepts any.
                &format!("--dest-creds={}:{}", USER.0, USER.1),
            ])
            .arg(layout.reference(tag))
            .arg(format!("docker://{reference}"))
            .output()
            .expect("skopeo is installed (make setup)");
        assert!(output.status.success(), "skopeo: {}", String::from_utf8_lossy(&output.stderr));
    }

    pub fn kill(&mut self) {
        let _already_gone = self.process.kill();
        self.process.wait().expect("a child");
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The response of a faulty registry.
pub enum FaultyResponse {
    /// These bytes.
    Bytes(Vec<u8>),
    /// Only a status.
    Status(&'static str),
    /// Endless bytes, starting with these.
    Endless(Vec<u8>),
    /// Half of the announced bytes; then the connection is closed.
    Cut(Vec<u8>),
    /// Clients without this token are sent to `/token`.
    NeedsToken(Vec<u8>),
    /// A redirect to this URL.
    Redirect(String),
    /// These bytes, for clients with a token from this URL.
    TokenAt(String, Vec<u8>),
    /// These bytes, cut off after the given number of bytes per connection.
    Pieces(Vec<u8>, usize, Ranges),
    /// Too many requests, with this `Retry-After`.
    RetryAfter(String),
}

/// How a server handles range requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ranges {
    /// With 206 and the range.
    Honoured,
    /// With 200 and the whole blob.
    Ignored,
    /// With 416 Range Not Satisfiable.
    Refused,
}

/// A test registry with a function that returns the response for each path.
pub struct Fake {
    /// The fake registry's port on loopback.
    pub port: u16,
    /// The number of connections so far.
    pub connections: Arc<AtomicUsize>,
    /// The head and body of each request.
    pub requests: Arc<Mutex<Vec<String>>>,
    stop: Arc<AtomicBool>,
}

const TOKEN: &str = "a-token-of-the-test";

impl Fake {
    /// Starts it on a free port.
    pub fn start(answer: impl Fn(&str) -> FaultyResponse + Send + Sync + 'static) -> Self {
        Self::start_at("127.0.0.1", None, answer)
    }

    /// The same on another address of this machine, and with TLS.
    pub fn start_at(
        address: &str,
        tls: Option<Arc<rustls::ServerConfig>>,
        answer: impl Fn(&str) -> FaultyResponse + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind((address, 0)).expect("a port");
        let port = listener.local_addr().expect("bound").port();
        let connections = Arc::new(AtomicUsize::new(0));
        let stop = Arc::new(AtomicBool::new(false));
        let count = connections.clone();
        let end = stop.clone();
        let answer = Arc::new(answer);
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let recorded = requests.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                if end.load(Ordering::SeqCst) {
                    return;
                }
                let (Ok(stream), answer, tls) = (stream, answer.clone(), tls.clone()) else { return };
                let recorded = recorded.clone();
                count.fetch_add(1, Ordering::SeqCst);
                std::thread::spawn(move || {
                    // The client may close early, so errors are ignored.
                    let _closed = match tls {
                        None => serve(stream, port, &*answer, &recorded),
                        Some(tls) => {
                            let session = rustls::ServerConnection::new(tls).expect("a valid configuration");
                            serve(rustls::StreamOwned::new(session, stream), port, &*answer, &recorded)
                        }
                    };
                });
            }
        });
        Self { port, connections, requests, stop }
    }

    /// The number of connections.
    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }
}

impl Drop for Fake {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        let _wakes_the_listener = TcpStream::connect(("127.0.0.1", self.port));
    }
}

/// The head of a request and its body.
fn request(stream: &mut impl Read) -> std::io::Result<String> {
    let mut from = BufReader::new(stream).take(64 << 10);
    let mut text = String::new();
    while from.read_line(&mut text)? > 2 {}
    let length = text.to_ascii_lowercase();
    let length =
        length.split_once("content-length: ").and_then(|(_, rest)| rest.lines().next()?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    from.read_exact(&mut body)?;
    Ok(text + &String::from_utf8_lossy(&body))
}

fn serve<S: Read + Write>(
    mut stream: S,
    port: u16,
    answer: &dyn Fn(&str) -> FaultyResponse,
    requests: &Mutex<Vec<String>>,
) -> std::io::Result<()> {
    let request = request(&mut stream)?;
    requests.lock().expect("no test panics here").push(request.clone());
    let path = request.split(' ').nth(1).unwrap_or_default().to_owned();
    let authorized = request.contains(&format!("Bearer {TOKEN}"));
    let range = request.to_ascii_lowercase();
    let range = range.split_once("range: bytes=").and_then(|(_, rest)| rest.split('-').next()?.parse().ok());
    let head = |stream: &mut S, status: &str, more: &str| {
        write!(stream, "HTTP/1.1 {status}\r\nConnection: close\r\n{more}\r\n")
    };
    let whole = |stream: &mut S, bytes: &[u8]| {
        head(stream, "200 OK", &format!("Content-Length: {}\r\n", bytes.len()))?;
        stream.write_all(bytes)
    };
    let challenge = |realm: &str| {
        format!("WWW-Authenticate: Bearer realm=\"{realm}\",service=\"test\"\r\nContent-Length: 0\r\n")
    };
    if path.starts_with("/token") {
        return whole(&mut stream, json!({"token": TOKEN}).to_string().as_bytes());
    }
    match answer(&path) {
        FaultyResponse::Bytes(bytes) => whole(&mut stream, &bytes),
        FaultyResponse::Status(status) => head(&mut stream, status, "Content-Length: 0\r\n"),
        FaultyResponse::NeedsToken(bytes) | FaultyResponse::TokenAt(_, bytes) if authorized => {
            whole(&mut stream, &bytes)
        }
        FaultyResponse::NeedsToken(_) => {
            head(&mut stream, "401 Unauthorized", &challenge(&format!("http://127.0.0.1:{port}/token")))
        }
        FaultyResponse::TokenAt(url, _) => head(&mut stream, "401 Unauthorized", &challenge(&url)),
        FaultyResponse::Redirect(url) => {
            let more = format!("Location: {url}\r\nContent-Length: 0\r\n");
            head(&mut stream, "307 Temporary Redirect", &more)
        }
        FaultyResponse::Cut(bytes) => {
            head(&mut stream, "200 OK", &format!("Content-Length: {}\r\n", bytes.len()))?;
            stream.write_all(&bytes[..bytes.len() / 2])
        }
        FaultyResponse::RetryAfter(after) => head(
            &mut stream,
            "429 Too Many Requests",
            &format!("Retry-After: {after}\r\nContent-Length: 0\r\n"),
        ),
        FaultyResponse::Pieces(bytes, cut, ranges) => {
            let from = range.filter(|_| ranges == Ranges::Honoured).unwrap_or(0);
            let size = bytes.len();
            let length = format!("Content-Length: {}\r\n", bytes.len() - from);
            match range {
                Some(_) if ranges == Ranges::Refused => {
                    return head(&mut stream, "416 Range Not Satisfiable", "Content-Length: 0\r\n");
                }
                Some(_) if ranges == Ranges::Honoured => {
                    let more = format!("{length}Content-Range: bytes {from}-{}/{size}\r\n", size - 1);
                    head(&mut stream, "206 Partial Content", &more)?;
                }
                _ => head(&mut stream, "200 OK", &length)?,
            }
            stream.write_all(&bytes[from..size.min(from + cut)])
        }
        FaultyResponse::Endless(start) => {
            head(&mut stream, "200 OK", "")?;
            stream.write_all(&start)?;
            loop {
                stream.write_all(&[b' '; 64 << 10])?;
            }
        }
    }
}
