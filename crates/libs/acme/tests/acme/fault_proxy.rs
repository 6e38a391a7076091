//! A proxy in front of pebble. It injects failures and checks the traffic against Let's Encrypt's rate
//! limits.
//!
//! It also adds what pebble 2.4 lacks: renewal information (ARI), `Retry-After`, and a simulated clock, for
//! which it re-signs pebble's certificates with other dates.

use crate::fake_host::{FakeHost, duration};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use holdfast_acme::Host;
use holdfast_testkit::{Pebble, free_ports};
use holdfast_types::{DurationMs, Timestamp};
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, header, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use rcgen::{CertificateParams, KeyPair, PublicKeyData};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};
use tokio::net::TcpListener;

type ProxyResponse = Response<Full<Bytes>>;

#[derive(Default)]
pub struct State {
    pub upstream: Option<SocketAddr>,
    pub lifetime: DurationMs,
    /// Fails half of all requests, before or after forwarding them to pebble.
    pub fails_half: bool,
    /// All requests fail during this interval.
    pub outage: (Timestamp, Timestamp),
    /// New orders for this name get this status, problem, detail and `Retry-After`.
    pub refusal: Option<(&'static str, u16, &'static str, &'static str, Option<u64>)>,
    /// The suggested renewal window by certificate id; `None` disables renewal information.
    pub windows: Option<BTreeMap<String, (Timestamp, Timestamp)>>,
    pub refuses_replaces: bool,

    pub requests: usize,
    pub failed: usize,
    pub refused_nonces: usize,
    pub accounts: usize,
    pub suggestions: usize,
    /// The name and `replaces` of each order that pebble took.
    pub orders: Vec<(String, Option<String>)>,
    pub issued: Vec<String>,
    pub failed_validations: BTreeSet<String>,
    /// Limits that were exceeded.
    pub broken: Vec<String>,
    /// Token buckets: the level and the time of the last update.
    buckets: BTreeMap<String, (f64, Timestamp)>,
    /// When each certificate was first downloaded.
    dates: BTreeMap<String, Timestamp>,
}

impl State {
    fn count(&mut self, bucket: String, size: f64, period: &str, now: Timestamp) {
        let (tokens, at) = self.buckets.get(&bucket).copied().unwrap_or((size, now));
        let tokens =
            size.min(tokens + size * now.since(at).as_ms() as f64 / duration(period).as_ms() as f64) - 1.0;
        if tokens < 0.0 {
            self.broken.push(format!("{bucket} at {now}"));
        }
        self.buckets.insert(bucket, (tokens, now));
    }

    /// Records a response of pebble and charges it to the rate limits.
    fn observe(&mut self, path: &str, status: u16, payload: &Value, answer: &Value, now: Timestamp) {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let name = text(&answer["identifiers"][0]["value"])
            .or(text(&answer["identifier"]["value"]))
            .unwrap_or_default();
        self.refused_nonces += usize::from(answer["type"] == "urn:ietf:params:acme:error:badNonce");
        if path == "/sign-me-up" && status == 201 {
            self.accounts += 1;
            self.count("accounts".into(), 10.0, "3h", now);
        } else if path == "/order-plz" && status == 201 {
            self.orders.push((name, text(&payload["replaces"])));
            self.count("orders".into(), 300.0, "3h", now);
        } else if path.starts_with("/finalize-order/") && status == 200 {
            if !self.issued.contains(&name) {
                let domain: Vec<_> = name.rsplit('.').take(2).collect();
                self.count(format!("domain {domain:?}"), 50.0, "7d", now);
            }
            self.count(format!("duplicates {name}"), 5.0, "7d", now);
            self.issued.push(name);
        } else if path.starts_with("/authZ/")
            && answer["status"] == "invalid"
            && self.failed_validations.insert(path.into())
        {
            self.count(format!("failures {name}"), 5.0, "1h", now);
        }
    }
}

pub struct FaultProxy {
    pub url: String,
    state: Mutex<State>,
    host: Arc<FakeHost>,
    client: reqwest::Client,
    /// Pebble gets one request at a time: with many at once, version 2.4 has stopped answering.
    turn: tokio::sync::Mutex<()>,
    signer: rcgen::Issuer<'static, KeyPair>,
}

impl FaultProxy {
    pub async fn start(pebble: &Pebble, host: Arc<FakeHost>) -> Arc<Self> {
        let [port] = free_ports().expect("a port");
        let proxy = Arc::new(Self {
            url: format!("https://127.0.0.1:{port}"),
            state: Mutex::new(State {
                upstream: Some(pebble.address),
                lifetime: duration("90d"),
                ..State::default()
            }),
            host,
            turn: tokio::sync::Mutex::default(),
            client: reqwest::Client::builder()
                .no_proxy()
                .http1_only()
                .tls_danger_accept_invalid_certs(true)
                .build()
                .expect("a client"),
            signer: rcgen::Issuer::new(CertificateParams::default(), KeyPair::generate().expect("a key")),
        });
        let chain =
            vec![CertificateDer::from_pem_file(pebble.folder.join("cert.pem")).expect("a certificate")];
        let key = PrivateKeyDer::from_pem_file(pebble.folder.join("key.pem")).expect("a key");
        let config = holdfast_tls::server_builder()
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .expect("they fit");
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind(("127.0.0.1", port)).await.expect("a free port");
        let served = proxy.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                stream.set_nodelay(true).ok();
                let handshake = acceptor.accept(stream);
                let proxy = served.clone();
                tokio::spawn(async move {
                    let service = service_fn(|request| proxy.answer(request));
                    let stream = TokioIo::new(handshake.await.ok()?);
                    hyper::server::conn::http1::Builder::new().serve_connection(stream, service).await.ok()
                });
            }
        });
        proxy
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returning an error closes the connection.
    async fn answer(&self, request: Request<Incoming>) -> Result<ProxyResponse, &'static str> {
        let now = self.host.now();
        let roll = getrandom::u32().expect("randomness") % 8;
        let fails = {
            let mut state = self.state();
            state.requests += 1;
            if (state.outage.0..state.outage.1).contains(&now) {
                return Err("away");
            }
            let fails = state.fails_half && roll < 4;
            state.failed += usize::from(fails);
            fails
        };
        match roll {
            0 if fails => Ok(problem(500, "serverInternal", "on purpose", None)),
            1 if fails => {
                Ok(Response::builder().status(503).body("<h1>Maintenance</h1>".into()).expect("valid"))
            }
            2 if fails => {
                self.forward(request, now).await.map(|_| problem(502, "serverInternal", "lost", None))
            }
            3 if fails => self.forward(request, now).await.and(Err("lost")),
            _ => self.forward(request, now).await,
        }
    }

    async fn forward(
        &self,
        request: Request<Incoming>,
        now: Timestamp,
    ) -> Result<ProxyResponse, &'static str> {
        let (head, body) = request.into_parts();
        let path = head.uri.path();
        let body = body.collect().await.map_err(|_| "cut")?.to_bytes();
        let signed: Value = serde_json::from_slice(&body).unwrap_or_default();
        let payload =
            BASE64_URL_SAFE_NO_PAD.decode(signed["payload"].as_str().unwrap_or_default()).expect("base64url");
        let payload: Value = serde_json::from_slice(&payload).unwrap_or_default();
        if let Some(answer) = self.own_answer(path, &payload) {
            return Ok(answer);
        }
        // Pebble makes its URLs from the `Host` header, which is passed on.
        let url = format!("https://{}{path}", self.state().upstream.expect("set at the start"));
        let request = self.client.request(head.method.clone(), url).headers(head.headers.clone()).body(body);
        let _turn = self.turn.lock().await;
        let answer = request.send().await.map_err(|_| "pebble is down")?;
        let status = answer.status();
        let mut headers = answer.headers().clone();
        let mut body = answer.bytes().await.map_err(|_| "cut")?;
        let mut json: Value = serde_json::from_slice(&body).unwrap_or_default();
        self.state().observe(path, status.as_u16(), &payload, &json, now);
        if path == "/dir" && self.state().windows.is_some() {
            json["renewalInfo"] = json!(format!("{}/renewal-info", self.url));
            body = json.to_string().into();
        } else if status == 201 && payload["replaces"].is_string() {
            json["replaces"] = payload["replaces"].clone();
            body = json.to_string().into();
        } else if path.starts_with("/certZ/") && status == 200 {
            let issued_at = *self.state().dates.entry(path.to_owned()).or_insert(now);
            body = self.dated(&body, issued_at).into();
        }
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::TRANSFER_ENCODING);
        let mut answer = Response::new(Full::new(body));
        *answer.status_mut() = status;
        *answer.headers_mut() = headers;
        Ok(answer)
    }

    fn own_answer(&self, path: &str, payload: &Value) -> Option<ProxyResponse> {
        let mut state = self.state();
        if let Some(id) = path.strip_prefix("/renewal-info/") {
            state.suggestions += 1;
            let Some((start, end)) = state.windows.as_ref()?.get(id) else {
                return Some(problem(404, "malformed", "no such certificate", None));
            };
            let body = json!({ "suggestedWindow": { "start": start.to_string(), "end": end.to_string() } });
            return Response::builder()
                .header(header::RETRY_AFTER, 3 * 3600)
                .body(body.to_string().into())
                .ok();
        }
        if state.refuses_replaces && payload["replaces"].is_string() {
            return Some(problem(409, "alreadyReplaced", "it has a replacement", None));
        }
        let (name, status, kind, detail, retry_after) = state.refusal?;
        (payload["identifiers"][0]["value"] == name).then(|| problem(status, kind, detail, retry_after))
    }

    /// A certificate with the key and the name of pebble's.
    fn dated(&self, chain: &[u8], at: Timestamp) -> String {
        let der = CertificateDer::from_pem_slice(chain).expect("a chain");
        let (_, leaf) = x509_parser::parse_x509_certificate(&der).expect("a certificate");
        let names = leaf.subject_alternative_name().expect("readable").expect("present");
        let x509_parser::extensions::GeneralName::DNSName(name) = names.value.general_names[0] else {
            panic!("no name")
        };
        let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
        params.not_before = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(at.as_ms());
        params.not_after = params.not_before + Duration::from(self.state().lifetime);
        params.use_authority_key_identifier_extension = true;
        let key = PublicKey(&leaf.public_key().subject_public_key.data);
        params.signed_by(&key, &self.signer).expect("signed").pem()
    }
}

struct PublicKey<'a>(&'a [u8]);

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

fn problem(status: u16, kind: &str, detail: &str, retry_after: Option<u64>) -> ProxyResponse {
    let body = json!({ "type": format!("urn:ietf:params:acme:error:{kind}"), "detail": detail });
    let mut answer = Response::builder().status(status).body(body.to_string().into()).expect("valid");
    answer.headers_mut().extend(retry_after.map(|seconds| (header::RETRY_AFTER, seconds.into())));
    answer
}
