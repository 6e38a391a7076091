//! A proxy between the CLI and a server that records requests and cuts connections at a chosen position.
//!
//! Requests and responses are buffered completely, so a cut is at an exact byte however TCP splits the data.
//! Clients connect over TLS and pin the proxy's certificate.

use holdfast_api::Fingerprint;
use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

type Client = TlsStream<TcpStream>;

/// Where a connection is cut. The number is how much of the head or body is forwarded, in thousandths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// Right after accept; nothing is forwarded.
    Taken,
    /// In the head of the request.
    Head(u32),
    Body(u32),
    /// The request is sent completely, and the response is not awaited.
    Sent,
    /// The server has responded, but none of the response is forwarded.
    Done,
    /// In the head of the response.
    AnswerHead(u32),
    AnswerBody(u32),
    /// After the complete response.
    Answered,
}

/// How it is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    Reset,
    Finish,
    /// Nothing more is sent until the client times out.
    Silence,
}

/// Which connections are cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    None,
    /// Write requests.
    Writes,
    /// The first write request and every later connection.
    WritesAndAfter,
    All,
}

/// A cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    pub which: Which,
    pub position: Position,
    pub how: How,
}

impl Cut {
    pub const NONE: Self = Self { which: Which::None, position: Position::Taken, how: How::Reset };
}

/// The requests that a proxy has seen.
#[derive(Debug, Default)]
struct Recorded {
    /// The first line of each request.
    lines: Vec<String>,
    begun: bool,
}

/// A proxy for one server. It stops accepting when dropped.
pub struct Proxy {
    pub url: String,
    recorded: Arc<Mutex<Recorded>>,
    accepting: tokio::task::JoinHandle<()>,
}

/// How long a silent connection is kept open at most.
const SILENCE: Duration = Duration::from_secs(20);

impl Proxy {
    /// Starts a proxy that forwards to `to` and applies `cut`.
    pub async fn start(to: SocketAddr, cut: Cut) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let (tls, pin) = certificate();
        let url = format!("https://{}#{pin}", listener.local_addr().expect("bound"));
        let recorded = Arc::<Mutex<Recorded>>::default();
        let kept = Arc::clone(&recorded);
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let tls = tls.clone();
                let kept = Arc::clone(&kept);
                // Ignore I/O errors: either peer may disconnect at any time.
                tokio::spawn(async move { pass(&tls, client, to, cut, &kept).await.ok() });
            }
        });
        Self { url, recorded, accepting }
    }

    /// The first line of each request that was read here.
    pub fn requests(&self) -> Vec<String> {
        lock(&self.recorded).lines.clone()
    }

    /// The first line of each write request.
    pub fn writes(&self) -> Vec<String> {
        self.requests().into_iter().filter(|line| is_write(line)).collect()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

/// A TLS acceptor with a self-signed certificate, and the certificate's fingerprint.
fn certificate() -> (TlsAcceptor, Fingerprint) {
    let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".into()]).expect("a certificate");
    let certificate = made.cert.der().clone();
    let key = made.signing_key.serialize_der();
    let pin = Fingerprint::of(&certificate);
    let provider = Arc::new(holdfast_tls::provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions that the provider has")
        .with_no_client_auth()
        .with_single_cert(vec![certificate], rustls::pki_types::PrivatePkcs8KeyDer::from(key).into())
        .expect("a key that fits");
    (TlsAcceptor::from(Arc::new(config)), pin)
}

fn lock(recorded: &Mutex<Recorded>) -> std::sync::MutexGuard<'_, Recorded> {
    recorded.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_write(line: &str) -> bool {
    !line.starts_with("GET ") && !line.contains("plan=true") && !line.contains("?explain")
}

/// An HTTP message and the length of its head.
struct Message {
    head: usize,
    bytes: Vec<u8>,
}

async fn message(from: &mut (impl AsyncRead + Unpin)) -> std::io::Result<Message> {
    let mut bytes = Vec::new();
    loop {
        let head = bytes.windows(4).position(|four| four == b"\r\n\r\n").map(|end| end + 4);
        if let Some(head) = head {
            let text = String::from_utf8_lossy(&bytes[..head]).to_ascii_lowercase();
            let length = text.lines().find_map(|line| line.strip_prefix("content-length: "));
            if bytes.len() >= head + length.map_or(0, |length| length.trim().parse().expect("a number")) {
                return Ok(Message { head, bytes });
            }
        }
        if from.read_buf(&mut bytes).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
    }
}

impl Message {
    /// A prefix of the head, always incomplete.
    fn in_head(&self, thousandths: u32) -> &[u8] {
        &self.bytes[..part(self.head, thousandths)]
    }

    /// The head and a prefix of the body, always incomplete unless the body is empty.
    fn in_body(&self, thousandths: u32) -> &[u8] {
        &self.bytes[..self.head + part(self.bytes.len() - self.head, thousandths)]
    }
}

fn part(whole: usize, thousandths: u32) -> usize {
    (whole * thousandths as usize / 1000).min(whole.saturating_sub(1))
}

async fn pass(
    tls: &TlsAcceptor,
    mut client: TcpStream,
    to: SocketAddr,
    cut: Cut,
    recorded: &Mutex<Recorded>,
) -> std::io::Result<()> {
    let after = cut.which == Which::WritesAndAfter && lock(recorded).begun;
    if cut.position == Position::Taken && (cut.which == Which::All || after) {
        end(vec![&mut client], cut.how).await;
        return Ok(());
    }
    let mut client: Client = tls.accept(client).await?;
    let sent_request = message(&mut client).await?;
    let line = String::from_utf8_lossy(&sent_request.bytes).lines().next().unwrap_or_default().to_owned();
    let writes = is_write(&line);
    {
        let mut recorded = lock(recorded);
        recorded.begun |= writes;
        recorded.lines.push(line);
    }
    let is_cut = match cut.which {
        Which::None => false,
        Which::Writes => writes,
        Which::WritesAndAfter => writes || after,
        Which::All => true,
    };
    let Some(position) = is_cut.then_some(cut.position) else {
        return through(client, to, &sent_request).await;
    };
    if position == Position::Taken {
        end(vec![client.get_mut().0], cut.how).await;
        return Ok(());
    }
    let mut server = TcpStream::connect(to).await?;
    let request = match position {
        Position::Head(part) => sent_request.in_head(part),
        Position::Body(part) => sent_request.in_body(part),
        _ => &sent_request.bytes,
    };
    server.write_all(request).await?;
    if matches!(position, Position::Head(_) | Position::Body(_) | Position::Sent) {
        end(vec![client.get_mut().0, &mut server], cut.how).await;
        return Ok(());
    }
    let answer = message(&mut server).await?;
    let passed = match position {
        Position::AnswerHead(part) => answer.in_head(part),
        Position::AnswerBody(part) => answer.in_body(part),
        Position::Answered => &answer.bytes,
        _ => &[],
    };
    client.write_all(passed).await?;
    client.flush().await?;
    end(vec![client.get_mut().0], cut.how).await;
    Ok(())
}

/// Passes one request and its response through unchanged.
async fn through(mut client: Client, to: SocketAddr, request: &Message) -> std::io::Result<()> {
    let mut server = TcpStream::connect(to).await?;
    server.write_all(&request.bytes).await?;
    // Copy until close, so that streaming responses work too.
    tokio::io::copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}

async fn end(mut streams: Vec<&mut TcpStream>, how: How) {
    if how == How::Silence {
        let first = streams.remove(0);
        // Until the client times out; neither side learns of the other's close.
        let mut nowhere = tokio::io::sink();
        tokio::time::timeout(SILENCE, tokio::io::copy(first, &mut nowhere)).await.ok();
        return;
    }
    for stream in streams {
        match how {
            How::Reset => {
                // With zero linger, closing the socket sends RST.
                set_linger(stream, libc::linger { l_onoff: 1, l_linger: 0 });
            }
            How::Finish => {
                // Fails if the peer has already disconnected.
                stream.shutdown().await.ok();
            }
            How::Silence => unreachable!("waited for above"),
        }
    }
}

fn set_linger(stream: &TcpStream, linger: libc::linger) {
    use std::os::fd::AsRawFd as _;
    let size = libc::socklen_t::try_from(size_of::<libc::linger>()).expect("a few bytes");
    // SAFETY: the descriptor is open while the stream is borrowed, and the value is of the given size.
    let set = unsafe {
        libc::setsockopt(
            stream.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_LINGER,
            (&raw const linger).cast(),
            size,
        )
    };
    assert_eq!(set, 0, "a socket takes its option");
}
