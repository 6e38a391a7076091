//! Reads the keys of a running etcd through its JSON gateway, page by page at one revision.
//!
//! Credentials are those of `etcdctl`: `ETCDCTL_USER` is `name:password`, or the name with `ETCDCTL_PASSWORD`; `ETCDCTL_CERT`
//! and `ETCDCTL_KEY` are files with a certificate and its key, `ETCDCTL_CACERT` is one with trusted authorities.

use crate::{
    commands::config::file_formats::{EntryError, Source},
    failure::Failure,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::StreamExt as _;
use holdfast_api::Code;
use holdfast_egress::error_chain;
use holdfast_types::{ConfigKey, limits};
use reqwest::{Certificate, ClientBuilder, Identity};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value as Json, json};

/// Keys in one page that an import asks etcd for.
const ETCD_PAGE: usize = 500;

/// The used part of an answer to `POST /v3/kv/range`, in which 64-bit numbers are strings.
#[derive(Deserialize)]
struct Range {
    header: Header,
    #[serde(default)]
    kvs: Vec<Pair>,
    #[serde(default)]
    more: bool,
    #[serde(default)]
    count: String,
}

#[derive(Deserialize)]
struct Header {
    revision: String,
}

/// Both in base64; an empty value is absent.
#[derive(Deserialize)]
struct Pair {
    key: String,
    #[serde(default)]
    value: String,
}

#[derive(Deserialize)]
struct Authenticated {
    token: String,
}

/// A client of etcd.
struct Etcd {
    http: reqwest::Client,
    url: String,
    token: Option<String>,
}

/// Reads all keys that begin with `prefix` from the etcd server at `url`, page by page.
pub async fn read(url: &str, prefix: &str) -> Result<Source, Failure> {
    let etcd = Etcd::new(url).await?;
    let range_end = prefix_range_end(prefix.as_bytes());

    // etcd does not accept an empty key. A single zero byte sorts before every other key.
    let mut range_start = if prefix.is_empty() { vec![0] } else { prefix.as_bytes().to_vec() };
    let mut source = Source::default();
    let mut revision = None::<String>;
    let mut page_size = ETCD_PAGE;

    loop {
        let request = json!({
            "key": STANDARD.encode(&range_start),
            "range_end": STANDARD.encode(&range_end),
            "limit": page_size.to_string(),
            "revision": revision.as_deref().unwrap_or("0"),
        });
        let page: Range = match etcd.call("/v3/kv/range", &request).await {
            Ok(page) => page,
            // The response had too many bytes, so try again with fewer keys per page.
            Err(CallError::TooLarge) if page_size > 1 => {
                page_size /= 2;
                continue;
            }
            Err(error) => return Err(etcd.failure(error)),
        };

        let count = page.count.parse().unwrap_or(0_usize);
        if count > limits::CONFIG_ENTRIES as usize {
            let what = format!("{count} keys of etcd begin with {prefix:?}, more than a namespace holds");
            return Err(Failure::usage(what, "use a longer --prefix, and several namespaces"));
        }

        for pair in &page.kvs {
            let (Ok(key), Ok(value)) = (STANDARD.decode(&pair.key), STANDARD.decode(&pair.value)) else {
                return Err(etcd.failure(CallError::Other("its keys are not in base64".to_owned())));
            };
            source.add_untyped(&String::from_utf8_lossy(&key), strip_prefix(&key, prefix), &value);
            range_start = key;
        }
        if !page.more || page.kvs.is_empty() {
            return Ok(source);
        }

        // `range_start` is now the last key that was read. Append a zero byte to start right after it.
        range_start.push(0);

        // Read all later pages at the revision of the first page.
        if revision.is_none() {
            revision = Some(page.header.revision);
        }
    }
}

/// The first key after a prefix; a zero byte means the last key.
fn prefix_range_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    vec![0]
}

/// The key without the prefix and without a leading slash.
fn strip_prefix(key: &[u8], prefix: &str) -> Result<ConfigKey, EntryError> {
    let text = std::str::from_utf8(key).map_err(|_| EntryError::KeyNotUtf8)?;
    let rest = text.strip_prefix(prefix).unwrap_or(text);
    let rest = rest.strip_prefix('/').unwrap_or(rest);
    if rest.is_empty() {
        return Err(EntryError::EmptyKey);
    }
    rest.parse().map_err(EntryError::Key)
}

/// A request has failed.
#[derive(Debug)]
enum CallError {
    /// The answer is larger than the limit of etcd or this program.
    TooLarge,
    /// Another reason.
    Other(String),
}

impl CallError {
    fn transport(error: reqwest::Error) -> Self {
        Self::Other(error_chain(&error))
    }
}

impl Etcd {
    async fn new(url: &str) -> Result<Self, Failure> {
        let builder = reqwest::Client::builder()
            .connect_timeout(limits::CLIENT_CONNECT_TIMEOUT.into())
            .timeout(limits::CLIENT_RESPONSE_TIMEOUT.into())
            .no_proxy();
        let builder = if url.starts_with("http://") {
            // A machine without certificate roots can still speak plain HTTP.
            builder.tls_certs_only([])
        } else {
            with_certificates(builder)?
        };
        let http = builder.build().map_err(|error| Failure::local(format!("no client for etcd: {error}")))?;
        let mut etcd = Self { http, url: url.trim_end_matches('/').to_owned(), token: None };

        if let Some((name, password)) = user() {
            let request = json!({ "name": name, "password": password });
            let response = etcd.call::<Authenticated>("/v3/auth/authenticate", &request).await;
            let authenticated = response.map_err(|refused| etcd.failure(refused))?;
            etcd.token = Some(authenticated.token);
        }
        Ok(etcd)
    }

    /// Posts a request to the JSON gateway, and parses its response.
    async fn call<T: DeserializeOwned>(&self, path: &str, request_body: &Json) -> Result<T, CallError> {
        let mut request = self.http.post(format!("{}{path}", self.url)).json(request_body);
        if let Some(token) = &self.token {
            request = request.header("authorization", token);
        }
        let response = request.send().await.map_err(CallError::transport)?;
        let status = response.status();

        let mut chunks = response.bytes_stream();
        let mut body = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(CallError::transport)?;
            body.extend_from_slice(&chunk);
            if body.len() > limits::CLIENT_RESPONSE_BYTES {
                return Err(CallError::TooLarge);
            }
        }

        if status.is_success() {
            return serde_json::from_slice(&body)
                .map_err(|error| CallError::Other(format!("unexpected answer: {error}")));
        }

        // Keep only the start of the error text. "larger than max" means that etcd has hit its own size limit.
        let text = String::from_utf8_lossy(&body[..body.len().min(500)]).into_owned();
        if text.contains("larger than max") {
            Err(CallError::TooLarge)
        } else {
            Err(CallError::Other(format!("status {status} with {text}")))
        }
    }

    fn failure(&self, refused: CallError) -> Failure {
        let why = match refused {
            CallError::TooLarge => "one of its values exceeds its size limit".to_owned(),
            CallError::Other(why) => why,
        };
        let what = format!("etcd at {} cannot be read: {why}; nothing was sent", self.url);
        let hint = "check it with curl URL/version; credentials are ETCDCTL_USER=name:password, or ETCDCTL_CERT=FILE and \
                    ETCDCTL_KEY=FILE";
        Failure::new(Code::Unavailable, what, hint)
    }
}

fn var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// The content of the file that a variable names.
fn file(name: &str) -> Result<Option<Vec<u8>>, Failure> {
    let Some(path) = var(name) else { return Ok(None) };
    let read = std::fs::read(&path).map(Some);
    read.map_err(|error| invalid(name, &format!("{path} cannot be read: {error}")))
}

fn invalid(name: &str, why: &str) -> Failure {
    Failure::usage(format!("{name}: {why}; nothing was sent"), "name a file in PEM")
}

/// Adds trusted authorities and the client certificate, if they are given.
fn with_certificates(mut builder: ClientBuilder) -> Result<ClientBuilder, Failure> {
    if let Some(pem) = file("ETCDCTL_CACERT")? {
        let roots = Certificate::from_pem_bundle(&pem);
        let roots = roots.map_err(|error| invalid("ETCDCTL_CACERT", &error_chain(&error)))?;
        builder = builder.tls_certs_only(roots);
    }
    if let Some(mut pem) = file("ETCDCTL_CERT")? {
        pem.push(b'\n');
        pem.extend(file("ETCDCTL_KEY")?.unwrap_or_default());
        let own = Identity::from_pem(&pem);
        let own = own.map_err(|error| invalid("ETCDCTL_CERT and ETCDCTL_KEY", &error_chain(&error)))?;
        builder = builder.identity(own);
    }
    Ok(builder)
}

fn user() -> Option<(String, String)> {
    let user = var("ETCDCTL_USER")?;
    match (user.split_once(':'), var("ETCDCTL_PASSWORD")) {
        (_, Some(password)) => Some((user, password)),
        (Some((name, password)), None) => Some((name.to_owned(), password.to_owned())),
        (None, None) => Some((user, String::new())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    #[test]
    fn computes_prefix_range_end() {
        assert_eq!(prefix_range_end(b"/shop/"), b"/shop0");
        assert_eq!(prefix_range_end(&[1, 255]), [2]);
        assert_eq!(prefix_range_end(&[255]), [0]);
        assert_eq!(prefix_range_end(b""), [0]);
    }

    #[test]
    fn converts_etcd_key_or_reports_reason() {
        let mapped = |key: &[u8], prefix: &str| {
            strip_prefix(key, prefix).map(|key| key.to_string()).map_err(|error| error.to_string())
        };
        assert_eq!(mapped(b"/shop/db/pool", "/shop/"), Ok("db/pool".into()));
        assert_eq!(mapped(b"/shop/db", "/shop"), Ok("db".into()));
        assert_eq!(mapped(b"/shop/db", ""), Ok("shop/db".into()));
        assert_wording!("key equal to the prefix", mapped(b"/shop/", "/shop/").expect_err("empty"));
        assert_wording!("key with a space", mapped(b"/shop/a b", "/shop/").expect_err("a space"));
        assert!(mapped(&[255], "").expect_err("no text").contains("UTF-8"));
    }
}
