//! Decides from the heads of a request and its response whether the body is compressed, and then compresses it as it comes.
//!
//! The `ETag` stays as the app has sent it, because clients send it back in `If-Match` when they save a file.

use super::{
    body::{Download, Polled},
    error_pages::Refusal,
    fetch_metadata,
    headers::{TOKEN, elements, has_directive},
};
use crate::{
    compression::{Coding, Compression, Encoder, SLICE_BYTES_MAX},
    routing_table::Route,
};
use bytes::Bytes;
use holdfast_types::EnvId;
use hyper::{
    HeaderMap, Method, Response, StatusCode,
    body::{Body, Frame},
    header::{
        ACCEPT_ENCODING, ACCEPT_RANGES, AUTHORIZATION, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LENGTH,
        CONTENT_TYPE, COOKIE, HeaderValue, VARY,
    },
    http::request::Parts,
};
use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

/// A shorter body fits into one packet either way.
const LENGTH_MIN: u64 = 1024;
/// A longer body is a download, whose user wants to see its progress and to resume it.
const LENGTH_MAX: u64 = 32 << 20;
/// The bytes of one response that are compressed before the other connections of its thread get their turn.
const TURN_BYTES: usize = 128 << 10;
/// A part of a body with this many bytes is probably followed by the next one at once.
const BULK_BYTES: usize = 4 << 10;

/// The headers of a response that compression would make wrong, or that announce such a field in a trailer.
const BINDING_HEADERS: [&str; 8] = [
    "content-encoding",
    "content-range",
    "content-digest",
    "repr-digest",
    "digest",
    "content-md5",
    "signature",
    "trailer",
];

/// The media types that compress well, besides `text/*` and those that end in `+json` or `+xml`.
const COMPRESSIBLE_TYPES: [&str; 18] = [
    "application/ecmascript",
    "application/javascript",
    "application/json",
    "application/jsonl",
    "application/toml",
    "application/vnd.ms-fontobject",
    "application/wasm",
    "application/x-font-ttf",
    "application/x-javascript",
    "application/x-ndjson",
    "application/x-yaml",
    "application/xml",
    "application/yaml",
    "font/otf",
    "font/ttf",
    "image/bmp",
    "image/vnd.microsoft.icon",
    "image/x-icon",
];

/// What a request allows for its response.
#[derive(Clone, Copy, Debug)]
pub struct Offer {
    env: EnvId,
    /// `None` if this response stays plain, while that of another request may not.
    coding: Option<Coding>,
    is_head: bool,
}

impl Offer {
    /// `None` if the route compresses nothing. `head` must still have all headers that the client has sent.
    pub fn of(route: &Route, head: &Parts) -> Option<Self> {
        let is_head = head.method == Method::HEAD;
        route.options.compress.then(|| Self { env: route.env, coding: allowed_coding(route, head), is_head })
    }

    /// Compresses the response of an instance, if it suits that and the edge has the room.
    pub fn apply(self, compression: &Compression, response: &mut Response<Download>) {
        let status = response.status();
        let length = if self.is_head {
            response.headers().get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok())
        } else {
            response.body().size_hint().exact()
        };
        let is_part = matches!(status, StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED);
        let may_vary = if is_part {
            // It needs the `Vary` of the whole response (RFC 9110, 15.4.5), of which it says little.
            response.headers().get(CONTENT_TYPE).is_none_or(is_compressible_type)
        } else {
            is_compressible(status, response.headers(), length)
        };
        if !may_vary {
            return;
        }

        // Caches must know that the response depends on this header, also if it stays plain this time.
        let has_body = !response.body().is_end_stream();
        let headers = response.headers_mut();
        if !elements(headers, VARY).any(|name| name == b"*" || name.eq_ignore_ascii_case(b"accept-encoding"))
        {
            headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
        }
        let Some(coding) = self.coding else { return };
        if is_part || self.is_head || !has_body {
            return;
        }
        let Some(encoder) = compression.encoder(self.env, coding, length) else { return };

        headers.insert(CONTENT_ENCODING, HeaderValue::from_static(coding.name()));
        headers.remove(CONTENT_LENGTH);
        headers.remove(ACCEPT_RANGES);
        let source = std::mem::replace(response.body_mut(), Download::Page(None));
        *response.body_mut() = Download::Compressed(Box::new(Compressing::new(source, encoder)));
    }
}

/// The coding for the response to a request, if it may have one.
fn allowed_coding(route: &Route, head: &Parts) -> Option<Coding> {
    let coding = preferred_coding(&head.headers)?;
    if has_directive(&head.headers, "no-transform") {
        return None;
    }

    // A page of another origin can make a browser send many guesses, and the lengths of compressed responses would
    // tell which of them match a secret (BREACH). At a restricted route the client's address is a credential too.
    let has_credentials = route.rules.is_restricted()
        || [COOKIE, AUTHORIZATION, TOKEN].iter().any(|name| head.headers.contains_key(name));
    if has_credentials && fetch_metadata::has_other_initiator(&head.headers) { None } else { Some(coding) }
}

/// The coding with the greatest weight in `Accept-Encoding`, and zstd of two equal ones (RFC 9110, 12.5.3).
fn preferred_coding(headers: &HeaderMap) -> Option<Coding> {
    let mut zstd = 0.0;
    let mut gzip = None;
    let mut identity = 0.0;
    let mut any = 0.0;
    for element in elements(headers, ACCEPT_ENCODING) {
        let mut parts = element.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let name = parts.next().unwrap_or_default();
        let weight = parts.next().map_or(1.0, weight_of);
        if name.eq_ignore_ascii_case(b"zstd") {
            zstd = weight;
        } else if name.eq_ignore_ascii_case(b"gzip") {
            gzip = Some(weight);
        } else if name.eq_ignore_ascii_case(b"identity") {
            identity = weight;
        } else if name == b"*" {
            any = weight;
        }
    }

    // A client that accepts `*` is older than zstd more often than not.
    let gzip = gzip.unwrap_or(any);
    let (coding, weight) = if zstd >= gzip { (Coding::Zstd, zstd) } else { (Coding::Gzip, gzip) };
    if weight > 0.0 && weight >= identity { Some(coding) } else { None }
}

/// The number in `q=0.5`. A parameter that cannot be read refuses its coding.
fn weight_of(parameter: &[u8]) -> f32 {
    let [b'q' | b'Q', b'=', number @ ..] = parameter else { return 0.0 };
    let weight = str::from_utf8(number).ok().and_then(|number| number.parse::<f32>().ok());
    weight.filter(|weight| (0.0..=1.0).contains(weight)).unwrap_or(0.0)
}

fn is_compressible(status: StatusCode, headers: &HeaderMap, length: Option<u64>) -> bool {
    if status.is_informational() || matches!(status, StatusCode::NO_CONTENT | StatusCode::RESET_CONTENT) {
        return false;
    }
    if length.is_some_and(|length| !(LENGTH_MIN..=LENGTH_MAX).contains(&length)) {
        return false;
    }
    if !headers.get(CONTENT_TYPE).is_some_and(is_compressible_type) {
        return false;
    }

    let is_attachment = headers.get(CONTENT_DISPOSITION).is_some_and(|value| {
        value
            .as_bytes()
            .get(.."attachment".len())
            .is_some_and(|start| start.eq_ignore_ascii_case(b"attachment"))
    });
    if is_attachment && length.is_some() {
        return false;
    }
    !has_directive(headers, "no-transform") && !BINDING_HEADERS.iter().any(|name| headers.contains_key(*name))
}

fn is_compressible_type(content_type: &HeaderValue) -> bool {
    let Ok(text) = content_type.to_str() else { return false };
    let media_type = text.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();

    // Streams may stay open for days, and would keep an encoder all that time.
    if media_type == "text/event-stream" || media_type.starts_with("application/grpc") {
        return false;
    }
    media_type.starts_with("text/")
        || media_type.ends_with("+json")
        || media_type.ends_with("+xml")
        || COMPRESSIBLE_TYPES.contains(&media_type.as_str())
}

/// A body that is being compressed. Whenever the app pauses, the client gets all that the app has sent.
pub struct Compressing {
    source: Download,
    encoder: Encoder,
    /// What the source has given, and the encoder has not taken yet.
    input: Bytes,
    /// What the encoder has made, and the client has not taken yet.
    output: Vec<u8>,
    /// The bytes that the encoder has taken since other tasks last ran.
    turn_bytes: usize,
    backlog: Backlog,
    /// Set when the source has ended and the encoder has finished.
    is_finished: bool,
    trailers: Option<Frame<Bytes>>,
}

/// Whether the encoder holds bytes that the client could not decode yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Backlog {
    Empty,
    /// It does. If the source has nothing, that may only be because the task that reads from the app has not run yet.
    New,
    /// It does, and that task has had its turn.
    Due,
}

impl Compressing {
    fn new(source: Download, encoder: Encoder) -> Self {
        Self {
            source,
            encoder,
            input: Bytes::new(),
            output: Vec::new(),
            turn_bytes: 0,
            backlog: Backlog::Empty,
            is_finished: false,
            trailers: None,
        }
    }

    /// Whether the client has taken all frames.
    pub const fn is_end_stream(&self) -> bool {
        self.is_finished && self.output.is_empty() && self.trailers.is_none()
    }

    /// The next frame.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Polled {
        while !self.is_finished {
            // The output is handed on before each pause, so a slow client holds up the source and fills no buffer.
            if self.turn_bytes >= TURN_BYTES {
                if !self.output.is_empty() {
                    break;
                }
                self.turn_bytes = 0;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }

            if !self.input.is_empty() {
                self.compress_slice()?;
                continue;
            }
            if self.read_source(context)?.is_ready() {
                continue;
            }

            match self.backlog {
                Backlog::Empty => return Poll::Pending,
                Backlog::New => {
                    self.backlog = Backlog::Due;
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                Backlog::Due => {
                    self.encoder.flush(&mut self.output).map_err(failed)?;
                    self.backlog = Backlog::Empty;
                    self.turn_bytes = 0;
                    break;
                }
            }
        }

        if self.is_finished && self.output.is_empty() {
            return Poll::Ready(self.trailers.take().map(Ok));
        }
        Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.output).into()))))
    }

    fn compress_slice(&mut self) -> Result<(), Refusal> {
        let slice = self.input.split_to(self.input.len().min(SLICE_BYTES_MAX));
        self.turn_bytes += slice.len();
        if self.backlog == Backlog::Empty || slice.len() >= BULK_BYTES {
            self.backlog = Backlog::New;
        }
        self.encoder.write(&slice, &mut self.output).map_err(failed)
    }

    /// Takes the next frame of the source as input, or finishes at its end.
    fn read_source(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Refusal>> {
        if !self.source.is_end_stream()
            && let Some(frame) = std::task::ready!(Pin::new(&mut self.source).poll_frame(context))
        {
            match frame?.into_data() {
                Ok(data) => {
                    self.input = data;
                    return Poll::Ready(Ok(()));
                }
                Err(trailers) => self.trailers = Some(trailers),
            }
        }

        self.is_finished = true;
        Poll::Ready(self.encoder.finish(&mut self.output).map_err(failed))
    }
}

fn failed(error: io::Error) -> Refusal {
    tracing::error!(%error, "a response cannot be compressed, and is cut off");
    Refusal::BadGateway
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coding_follows_the_weights_of_the_client() {
        for (accepted, expected) in [
            ("gzip, deflate, br, zstd", Some(Coding::Zstd)),
            ("gzip, deflate, br", Some(Coding::Gzip)),
            ("GZIP;Q=0.5, zstd;q=0.4", Some(Coding::Gzip)),
            ("zstd;q=0, gzip", Some(Coding::Gzip)),
            ("*", Some(Coding::Gzip)),
            ("*, gzip;q=0", None),
            ("identity, gzip;q=0.5", None),
            ("identity;q=0, gzip;q=0.001", Some(Coding::Gzip)),
            ("gzip;q=NaN, zstd;q=2", None),
            ("br", None),
            ("", None),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(accepted))]);
            assert_eq!(preferred_coding(&headers), expected, "{accepted}");
        }
    }
}
