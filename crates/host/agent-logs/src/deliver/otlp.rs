//! OTLP over HTTP, with protobuf.

use super::{Entry, SendError};
use holdfast_api::LogStream;
use opentelemetry_proto::tonic::{
    collector::logs::v1::{ExportLogsServiceRequest, ExportLogsServiceResponse},
    common::v1::{AnyValue, KeyValue, any_value::Value},
    logs::v1::{LogRecord, ResourceLogs, ScopeLogs, SeverityNumber},
    resource::v1::Resource,
};
use prost::Message as _;
use reqwest::{Method, StatusCode, Url, header::HeaderMap};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

/// A client of an OpenTelemetry collector.
pub(super) struct Otlp {
    http: holdfast_egress::Client,
    url: Url,
    headers: Option<PathBuf>,
}

impl Otlp {
    /// `url`: `otlp+http://…` or `otlp+https://…`.
    pub(super) fn new(url: &Url, headers: Option<PathBuf>) -> Self {
        let text = url.as_str().trim_start_matches("otlp+");
        let mut url: Url = text.parse().expect("it is an HTTP URL without its prefix");
        url.set_query(None);
        if !url.path().ends_with("/v1/logs") {
            url.set_path(&format!("{}/v1/logs", url.path().trim_end_matches('/')));
        }
        let policy = holdfast_egress::Policy::default().naming(&url);
        let http =
            holdfast_egress::Client::new(policy, |builder| builder.connect_timeout(Duration::from_secs(10)));
        Self { http, url, headers }
    }

    /// Sends a batch. Returns the number of refused lines. Besides the temporary errors of the protocol, wrong credentials
    /// and paths are temporary too, because an operator can correct them.
    pub(super) async fn send(&self, host: &str, entries: &[Entry]) -> Result<u64, SendError> {
        let request = self.http.request(Method::POST, self.url.clone(), None).await.map_err(http_error)?;
        let answer = request
            .headers(self.headers()?)
            .header("content-type", "application/x-protobuf")
            .body(message(host, entries).encode_to_vec())
            .send()
            .await
            .map_err(http_error)?;

        let status = answer.status();
        let body = answer.bytes().await.map_err(http_error)?;
        if status.is_success() {
            let answer = ExportLogsServiceResponse::decode(body).unwrap_or_default();
            let refused = answer.partial_success.map_or(0, |partial| partial.rejected_log_records);
            return Ok(u64::try_from(refused).unwrap_or(0));
        }

        let text: String = String::from_utf8_lossy(&body).chars().take(200).collect();
        let why = format!("{status}: {text}");
        match status {
            StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY => {
                Err(SendError::Permanent(why))
            }
            _ => Err(SendError::Temporary(why)),
        }
    }

    /// The headers in the file. It is read for each batch, because it may change.
    fn headers(&self) -> Result<HeaderMap, SendError> {
        let Some(path) = &self.headers else { return Ok(HeaderMap::new()) };
        read_headers(path).map_err(|why| SendError::Temporary(format!("{}: {why}", path.display())))
    }
}

fn http_error(error: impl std::error::Error) -> SendError {
    SendError::Temporary(holdfast_egress::error_chain(&error))
}

/// Reads a file with one header per line. An error never quotes a line, because that is secret.
fn read_headers(path: &Path) -> Result<HeaderMap, Box<dyn std::error::Error>> {
    let text = std::fs::read_to_string(path)?;
    let mut headers = HeaderMap::new();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        let (name, value) = line.split_once(':').ok_or("a line is not a header")?;
        let name = reqwest::header::HeaderName::try_from(name.trim())?;
        let value = value.trim().parse().map_err(|_| format!("the value of {name} is invalid"))?;
        headers.insert(name, value);
    }
    Ok(headers)
}

/// The request for a batch. Each instance is a resource.
fn message(host: &str, entries: &[Entry]) -> ExportLogsServiceRequest {
    let mut resources: BTreeMap<_, ResourceLogs> = BTreeMap::new();
    for entry in entries {
        let resource = resources.entry(entry.instance).or_insert_with(|| ResourceLogs {
            resource: Some(resource(host, entry)),
            scope_logs: vec![ScopeLogs::default()],
            ..ResourceLogs::default()
        });
        resource.scope_logs[0].log_records.push(record(entry));
    }
    ExportLogsServiceRequest { resource_logs: resources.into_values().collect() }
}

fn text(key: &str, value: impl ToString) -> KeyValue {
    let value = Some(AnyValue { value: Some(Value::StringValue(value.to_string())) });
    KeyValue { key: key.to_owned(), value, ..KeyValue::default() }
}

/// The attributes have the names of OpenTelemetry's semantic conventions, if there is one.
fn resource(host: &str, Entry { instance, origin, .. }: &Entry) -> Resource {
    let mut attributes = vec![
        text("service.name", &origin.app),
        text("service.namespace", &origin.org),
        text("service.instance.id", instance),
        text("deployment.environment.name", &origin.env),
        text("host.name", host),
        text("holdfast.process", &origin.process),
    ];
    attributes.extend(origin.release.map(|release| text("service.version", release)));
    Resource { attributes, ..Resource::default() }
}

fn record(Entry { line, .. }: &Entry) -> LogRecord {
    let body = match std::str::from_utf8(&line.text) {
        Ok(text) => Value::StringValue(text.to_owned()),
        Err(_) => Value::BytesValue(line.text.clone()),
    };
    let severity = match line.stream {
        LogStream::Stdout | LogStream::Access | LogStream::Holdfast => SeverityNumber::Info,
        LogStream::Stderr => SeverityNumber::Error,
    };
    LogRecord {
        time_unix_nano: line.at,
        observed_time_unix_nano: line.at,
        severity_number: severity.into(),
        body: Some(AnyValue { value: Some(body) }),
        attributes: vec![text("log.iostream", line.stream.as_str())],
        ..LogRecord::default()
    }
}
