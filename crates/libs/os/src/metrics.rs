//! Metrics in the Prometheus text format (version 0.0.4), as servers, agents and edges write and serve them.
//!
//! Any user of a machine can connect to its loopback ports. So agents and edges write the series of single tenants only
//! for a request with the token in their data directory. They check it themselves, so that monitoring works without servers.

use crate::{Disk, DiskError, OsRandom, Random as _, replace_file};
use ring::digest::{SHA256, digest};
use std::{
    fmt::{Display, Write},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
};

/// Requests for metrics that are answered at once.
const METRICS_REQUESTS: usize = 8;
/// The content type of [`Page`].
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// Upper bounds of the histogram buckets, in seconds. Edges and servers of all versions must agree on them for graphs.
pub const BUCKETS: [f64; 14] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// Maximum time for a request and its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The file in the data directory of an agent or an edge that has the token for its metrics.
pub const TOKEN_FILE: &str = "metrics-token";

/// Who has asked for a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// A request without a token. It gets no series of a route, an instance or an environment.
    Anyone,
    /// A request with the token. It gets all series.
    Operator,
}

/// The token for the metrics of an agent or an edge. Its file is read for each request, so an operator can replace it.
#[derive(Clone, Debug)]
pub struct TokenFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl TokenFile {
    /// Writes a random token to [`TOKEN_FILE`] in an existing directory, unless that file exists. Only its owner can read it.
    /// A failure is logged, because a role must start on a full disk; without the file no token is valid.
    pub fn open(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        let file = Self { disk, path: data_dir.join(TOKEN_FILE) };
        if let Err(error) = file.create() {
            tracing::warn!(%error, "cannot create the token for metrics; they will lack the series of apps");
        }
        file
    }

    fn create(&self) -> Result<(), DiskError> {
        if self.disk.exists(&self.path)? {
            return Ok(());
        }
        let token = format!("{:032x}{:032x}\n", OsRandom.u128(), OsRandom.u128());
        replace_file(self.disk.as_ref(), &self.path, token.as_bytes())
    }

    /// Who has sent this head of a request; `None` if it has a wrong token.
    fn audience(&self, head: &str) -> Option<Audience> {
        let mut headers = head.lines().filter_map(|line| line.split_once(':'));
        let Some((_, value)) = headers.find(|(name, _)| name.eq_ignore_ascii_case("authorization")) else {
            return Some(Audience::Anyone);
        };
        let (scheme, token) = value.trim().split_once(' ')?;
        let stored_token = self.disk.read(&self.path).ok()?;

        // Hashes are compared, so that the time of the comparison says nothing about the token.
        let given_hash = digest(&SHA256, token.trim().as_bytes());
        let stored_hash = digest(&SHA256, stored_token.trim_ascii());
        let is_valid = scheme.eq_ignore_ascii_case("bearer") && given_hash.as_ref() == stored_hash.as_ref();
        is_valid.then_some(Audience::Operator)
    }
}

/// A histogram of durations.
#[derive(Debug, Default)]
pub struct Histogram {
    /// Not cumulative; the last bucket has no upper bound.
    buckets: [AtomicU64; BUCKETS.len() + 1],
    micros: AtomicU64,
}

impl Histogram {
    /// Adds a duration.
    pub fn observe(&self, time: Duration) {
        let bucket = BUCKETS.iter().position(|bound| time.as_secs_f64() <= *bound).unwrap_or(BUCKETS.len());
        self.buckets[bucket].fetch_add(1, Relaxed);
        self.micros.fetch_add(u64::try_from(time.as_micros()).unwrap_or(u64::MAX), Relaxed);
    }

    /// The durations in each bucket, not cumulative.
    pub fn counts(&self) -> impl Iterator<Item = u64> {
        self.buckets.iter().map(|count| count.load(Relaxed))
    }
}

/// The text of one scrape.
pub struct Page {
    text: String,
    prefix: &'static str,
    label: Option<(&'static str, String)>,
}

fn label_pair(key: &str, value: &str) -> String {
    let escaped = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    format!("{key}=\"{escaped}\"")
}

impl Page {
    /// An empty page. Every metric name starts with the prefix, and every line has the label, if there is one.
    pub fn new(prefix: &'static str, label: Option<(&'static str, String)>) -> Self {
        Self { text: String::with_capacity(4096), prefix, label }
    }

    /// The finished text.
    pub fn into_text(self) -> String {
        self.text
    }

    /// Starts a metric; its lines follow.
    pub fn head(&mut self, name: &str, kind: &str, help: &str) {
        let prefix = self.prefix;
        let _infallible = write!(self.text, "# HELP {prefix}_{name} {help}\n# TYPE {prefix}_{name} {kind}\n");
    }

    /// One line of a metric.
    pub fn line(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let mut pairs: Vec<String> = labels.iter().map(|(key, value)| label_pair(key, value)).collect();
        if let Some((key, value)) = &self.label {
            pairs.push(label_pair(key, value));
        }

        let labels = if pairs.is_empty() { String::new() } else { format!("{{{}}}", pairs.join(",")) };
        let _infallible = writeln!(self.text, "{}_{name}{labels} {value}", self.prefix);
    }

    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.head(name, "gauge", help);
        self.line(name, &[], value);
    }

    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.head(name, "counter", help);
        self.line(name, &[], value);
    }

    /// A metric with one line for each value of a label.
    pub fn by<K: Display, V: Display>(
        &mut self,
        name: &str,
        kind: &str,
        help: &str,
        label: &str,
        lines: impl IntoIterator<Item = (K, V)>,
    ) {
        self.head(name, kind, help);
        for (key, value) in lines {
            self.line(name, &[(label, &key.to_string())], value);
        }
    }

    /// A histogram. Its count is the sum of the buckets, so the two always agree.
    pub fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.head(name, "histogram", help);
        self.histogram_lines(name, &[], histogram);
    }

    /// The lines of one histogram of a metric that has several.
    pub fn histogram_lines(&mut self, name: &str, labels: &[(&str, &str)], histogram: &Histogram) {
        let bucket = format!("{name}_bucket");
        let mut count = 0;
        let bounds = BUCKETS.iter().map(ToString::to_string).chain(["+Inf".to_owned()]);
        for (bound, values) in bounds.zip(&histogram.buckets) {
            count += values.load(Relaxed);
            self.line(&bucket, &[labels, &[("le", &bound)]].concat(), count);
        }
        self.line(&format!("{name}_sum"), labels, histogram.micros.load(Relaxed) as f64 / 1e6);
        self.line(&format!("{name}_count"), labels, count);
    }
}

/// Answers `GET /metrics` on a port until it is dropped. A wrong token gets 401. There is no TLS, so the port should be
/// a local one.
pub async fn serve(
    listener: TcpListener,
    token: TokenFile,
    text: impl Fn(Audience) -> String + Send + Sync + 'static,
) {
    let text = Arc::new(text);
    let requests = Arc::new(Semaphore::new(METRICS_REQUESTS));
    loop {
        let permit = Arc::clone(&requests).acquire_owned().await.expect("the semaphore is never closed");
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let text = Arc::clone(&text);
        let token = token.clone();
        tokio::spawn(async move {
            let _too_slow = tokio::time::timeout(REQUEST_TIMEOUT, answer(stream, &token, &*text)).await;
            drop(permit);
        });
    }
}

/// Serves one HTTP request for the metrics on `stream`. `text` renders the metrics for the client's audience.
async fn answer(
    mut stream: TcpStream,
    token: &TokenFile,
    text: &(impl Fn(Audience) -> String + Sync),
) -> io::Result<()> {
    // Read up to the blank line that ends the headers. An oversized or incomplete request gets no response.
    let mut request = Vec::with_capacity(512);
    while !request.windows(4).any(|end| end == b"\r\n\r\n") {
        if request.len() > holdfast_types::limits::METRICS_REQUEST_BYTES {
            return Ok(());
        }
        if stream.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }

    let (status, body) = if !request.starts_with(b"GET /metrics ") {
        ("404 Not Found", "not found: only GET /metrics is served here\n".to_owned())
    } else if let Some(audience) = token.audience(&String::from_utf8_lossy(&request)) {
        ("200 OK", text(audience))
    } else {
        let hint = format!(
            "wrong token: send the content of {TOKEN_FILE} in the data directory of this agent or edge\n"
        );
        ("401 Unauthorized", hint)
    };

    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {CONTENT_TYPE}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(&[head.as_bytes(), body.as_bytes()].concat()).await?;
    stream.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_stored_token_makes_an_operator() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(TOKEN_FILE);
        TokenFile::open(Arc::new(crate::RealDisk), dir.path());
        let token = std::fs::read_to_string(&path).expect("a token");
        assert_eq!(std::fs::metadata(&path).expect("a file").permissions().mode() & 0o077, 0);
        let reopened = TokenFile::open(Arc::new(crate::RealDisk), dir.path());
        let audience =
            |header: &str| reopened.audience(&format!("GET /metrics HTTP/1.1\r\n{header}\r\n\r\n"));
        assert_eq!(audience("Host: localhost"), Some(Audience::Anyone));
        assert_eq!(audience(&format!("authorization: Bearer {}", token.trim())), Some(Audience::Operator));
        assert_eq!(audience("Authorization: Bearer guess"), None);
        std::fs::write(&path, "\n").expect("written");
        assert_eq!(audience("Authorization: Bearer  "), None, "an empty file is no token");
    }

    #[test]
    fn label_values_are_escaped() {
        let mut page = Page::new("holdfast", None);
        page.line("x", &[("name", "a\"b\\c\nd")], 1);
        assert_eq!(page.into_text(), "holdfast_x{name=\"a\\\"b\\\\c\\nd\"} 1\n");
    }

    #[test]
    fn each_line_has_the_common_label() {
        let mut page = Page::new("holdfast", Some(("holdfast_cluster", "1a".to_owned())));
        page.gauge("x", "An x.", 1);
        page.line("x", &[("name", "a")], 2);
        let text = page.into_text();
        let lines =
            "holdfast_x{holdfast_cluster=\"1a\"} 1\nholdfast_x{name=\"a\",holdfast_cluster=\"1a\"} 2\n";
        assert!(text.ends_with(lines), "{text}");
    }

    #[test]
    fn histogram_counts_each_value_once_including_overflow() {
        let mut page = Page::new("holdfast", None);
        let histogram = Histogram::default();
        for ms in [0, 1, 3, 3, 60_000] {
            histogram.observe(Duration::from_millis(ms));
        }
        page.histogram("wait_seconds", "A wait.", &histogram);
        let text = page.into_text();
        for line in [
            "_bucket{le=\"0.0005\"} 1",
            "_bucket{le=\"0.001\"} 2",
            "_bucket{le=\"10\"} 4",
            "_bucket{le=\"+Inf\"} 5",
            "_sum 60.007",
            "_count 5",
        ] {
            assert!(text.contains(&format!("\nholdfast_wait_seconds{line}\n")), "{line}: {text}");
        }
        assert!(BUCKETS.is_sorted());
    }
}
