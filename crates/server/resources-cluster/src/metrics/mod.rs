//! Metrics in the Prometheus text format. Every user of the machine can read them, so they contain no names of orgs, apps or users.

mod certificates;
mod cluster;
mod configuration;
mod nodes;
mod overlay;
mod volumes;

use axum::{
    extract::State,
    http::{HeaderValue, header},
    response::{IntoResponse, Response},
};
use holdfast_api::Code;
use holdfast_domain::view;
use holdfast_os::metrics::{CONTENT_TYPE, Page};
use holdfast_server_core::{COMMAND_QUEUE, metrics::Outcome};
use holdfast_server_http::{ApiError, ApiState, Http, refused};
use holdfast_server_storage::audit::AUDIT_QUEUE;
use holdfast_types::{BackupStep, Timestamp, limits};

/// `GET /metrics`
pub(crate) async fn show(State(http): State<Http>) -> Result<Response, ApiError> {
    let is_closed = http.core.key_error().await.is_some();
    // Writing the page reads files and counts rows.
    let written = tokio::task::spawn_blocking(move || write(&http, is_closed)).await;
    let text = written.map_err(|error| refused(Code::Internal, error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE))], text).into_response())
}

fn write(http: &ApiState, is_closed: bool) -> String {
    // Not called `cluster`: many installations add a label of that name when they scrape.
    let mut page = Page::new("holdfast", Some(("holdfast_cluster", http.core.cluster_id())));
    page.head("build_info", "gauge", "Build information; always 1.");
    page.line("build_info", &[("version", env!("CARGO_PKG_VERSION"))], 1);
    cluster::authority(http, &mut page);
    log_figures(http, &mut page);
    cluster::members(http, &mut page);
    cluster::disk(http, &mut page);
    view_figures(http, &mut page);
    nodes::figures(http, &mut page);
    overlay::figures(http, &mut page);
    config_figures(http, &mut page);
    backup_figures(http, &mut page);
    configuration::figures(http, &mut page);
    certificates::figures(http, &mut page);
    volumes::figures(http, &mut page);
    let help = "1 if this member cannot decrypt secrets: its master key is missing or wrong.";
    page.gauge("secrets_closed", help, u8::from(is_closed));
    audit_figures(http, &mut page);
    http_figures(http, &mut page);
    page.into_text()
}

/// The value of a gauge, which is infinite if there is none.
fn or_infinity(value: Option<impl ToString>) -> String {
    match value {
        Some(value) => value.to_string(),
        None => "+Inf".to_owned(),
    }
}

fn seconds_since(time: Timestamp, now: Timestamp) -> f64 {
    now.since(time).as_ms() as f64 / 1000.0
}

/// Writes the metrics of the log: its position, the duration of writes, commands, and the deduplication of requests.
fn log_figures(http: &ApiState, page: &mut Page) {
    let head = http.core.head();
    let state = http.core.state();
    let figures = http.core.metrics();

    page.gauge("log_head_event", "The last durable event.", head.event);
    page.counter("log_entries_total", "Entries of the log: batches written and epochs opened.", head.index);
    page.gauge("state_applied_event", "The last event that readers see.", state.head);
    let help = "Time from submitting a batch to the log until it is durable.";
    page.histogram("log_append_seconds", help, &figures.append);
    let help = "How long the log's disk took to make a write durable; on each member.";
    page.histogram("log_sync_seconds", help, &figures.sync);
    let help = "Batches that the log did not confirm.";
    page.counter("log_append_failures_total", help, figures.append_failures());

    let outcomes = Outcome::ALL.map(|(outcome, label)| (label, figures.commands(outcome)));
    page.by("commands_total", "counter", "Completed commands, by outcome.", "outcome", outcomes);
    let help = "Commands that a rule refused, by problem code.";
    page.by("commands_refused_total", "counter", help, "code", figures.refusals());
    page.gauge("command_queue", "Commands in the queue.", http.core.queued());
    page.gauge("command_queue_limit", "Capacity of the command queue.", COMMAND_QUEUE);

    page.gauge("requests_remembered", "Request outcomes kept for deduplication.", state.requests.len());

    // Request ids older than the horizon may have been forgotten, so they can no longer be deduplicated.
    let horizon_age = http.core.now().since(state.requests.horizon());
    let deduplication_window = horizon_age.min(limits::REQUEST_ID_TTL);
    page.gauge(
        "requests_remembered_seconds",
        "Maximum accepted age of a request id.",
        deduplication_window.as_ms() / 1000,
    );
    let has_snapshot_failed = http.core.snapshot_trouble().is_some();
    page.gauge("snapshot_failed", "1 if the last snapshot failed.", u8::from(has_snapshot_failed));
}

struct ViewFigures {
    name: &'static str,
    checkpoint: u64,
    is_quarantined: bool,
}

fn view_figures(http: &ApiState, page: &mut Page) {
    let head = http.core.head().event.get();
    let views = http.core.with_views(|views| {
        view::NAMES.map(|name| ViewFigures {
            name,
            checkpoint: views.checkpoint(name).unwrap_or_default().get(),
            is_quarantined: views.quarantined(name).is_some(),
        })
    });

    let checkpoints = views.iter().map(|view| (view.name, view.checkpoint));
    page.by("view_checkpoint_event", "gauge", "The last event in a view.", "view", checkpoints);
    let behind = views.iter().map(|view| (view.name, head.saturating_sub(view.checkpoint)));
    page.by("view_behind_events", "gauge", "Durable events that a view does not have yet.", "view", behind);
    let quarantined = views.iter().map(|view| (view.name, u8::from(view.is_quarantined)));
    page.by("view_quarantined", "gauge", "1 if a view is quarantined.", "view", quarantined);
}

/// From the log, so that all members report the same, also after a restart.
fn config_figures(http: &ApiState, page: &mut Page) {
    let now = http.core.now();
    let (unreviewed, lowered) =
        http.core.with_views(|views| (views.config().unreviewed, views.config().lowered));

    // Always present, so that alerts need no rule for a missing value.
    let unreviewed_age = or_infinity(unreviewed.last.map(|last| seconds_since(last.at, now)));
    let lowered_age = or_infinity(lowered.last.map(|last| seconds_since(last.at, now)));

    let help = "Changes of configuration that were published without approval (break-glass).";
    page.counter("config_break_glass_total", help, unreviewed.count);
    let help = "Seconds since the last break-glass; +Inf if there was none.";
    page.gauge("config_break_glass_age_seconds", help, unreviewed_age);

    let help = "Times the review rules of a namespace were weakened.";
    page.counter("config_reviews_lowered_total", help, lowered.count);
    let help = "Seconds since review rules were last weakened; +Inf if never.";
    page.gauge("config_reviews_lowered_age_seconds", help, lowered_age);
}

/// Writes the metrics of the cluster's backups and restore drills.
fn backup_figures(http: &ApiState, page: &mut Page) {
    let state = http.core.state();
    let head = http.core.head().event;
    let now = http.core.now();

    if let Some(backup) = &state.backups.made {
        page.gauge("backup_age_seconds", "Age of the last verified backup.", seconds_since(backup.at, now));
        page.gauge("backup_event", "The last event in the last backup.", backup.event);
    }
    if let Some(drill) = &state.backups.drilled {
        let help = "Seconds since the last successful restore drill.";
        page.gauge("backup_drill_age_seconds", help, seconds_since(drill.at, now));
    }

    // Only the leader makes backups, so only the leader has a report on the archive and on failures.
    let Some(backups) = http.cluster.as_ref().and_then(|cluster| cluster.backups()) else { return };
    let Some(report) = backups.report() else { return };
    let failures = backups.failures();

    if let Some((event, completed_at)) = report.archived {
        let behind = head.get().saturating_sub(event.get());
        page.gauge("archive_behind_events", "Durable events that are not archived.", behind);
        let age = seconds_since(completed_at, now);
        page.gauge("archive_age_seconds", "Seconds since the archive was last complete.", age);
    }

    page.head("backup_failures_total", "counter", "Failures of a step since this process began.");
    page.head("backup_failing", "gauge", "1 if the last attempt of a step failed.");
    for step in BackupStep::ALL {
        let is_failing = report.failing.iter().any(|(failing_step, ..)| *failing_step == step);
        let labels = [("step", step.as_str())];
        page.line("backup_failures_total", &labels, failures.get(&step).copied().unwrap_or_default());
        page.line("backup_failing", &labels, u8::from(is_failing));
    }
}

fn audit_figures(http: &ApiState, page: &mut Page) {
    let figures = http.audit.metrics();
    page.gauge("audit_writable", "1 if the audit journal is writable.", u8::from(figures.is_writable));
    let help = "Lines of the journal that were written and are missing.";
    page.gauge("audit_missing_lines", help, figures.missing);
    let help = "Times the open journal file was moved, deleted or truncated externally.";
    page.counter("audit_files_taken_total", help, figures.taken);
    page.gauge("audit_queue", "Audit records waiting to be written.", figures.queued);
    page.gauge("audit_queue_limit", "Capacity of the audit queue.", AUDIT_QUEUE);

    let lines = holdfast_api::AuditType::ALL.map(|kind| {
        let count = figures.written.get(kind.as_str()).copied().unwrap_or_default();
        (kind.as_str(), count)
    });
    page.by("audit_lines_total", "counter", "Lines written since the start, by type.", "type", lines);
    page.counter(
        "audit_counted_total",
        "Attempts only counted, not recorded, during floods.",
        figures.counted,
    );
    page.counter("audit_lost_total", "Audit records that could not be written.", figures.lost);
}

/// Writes the metrics of the HTTP API: streams, watches, logins and requests.
fn http_figures(http: &ApiState, page: &mut Page) {
    let user_streams = &http.streams;
    let node_streams = &http.node_streams;
    page.gauge("streams", "Open user streams and long polls.", user_streams.open_count());
    page.gauge("streams_limit", "Maximum user streams and long polls.", user_streams.limit());
    page.gauge("node_streams", "Open node streams and long polls.", node_streams.open_count());
    page.gauge("node_streams_limit", "Maximum node streams and long polls.", node_streams.limit());

    let watches = &http.watches;
    let feed = &http.change_feed;
    page.gauge("config_watches", "Open configuration watches.", watches.open_count());
    page.gauge("config_watches_limit", "Maximum configuration watches.", watches.limit());
    page.counter("config_news_total", "Configuration updates sent to watches.", feed.sent());
    let help = "Times a lagging watch caught up from the log.";
    page.counter("config_catch_ups_total", help, feed.log_reads());

    page.gauge("sessions", "Sessions open on this server.", http.auth.sessions.count());
    page.by("logins_total", "counter", "Logins, by outcome.", "outcome", http.auth.logins.counts());
    page.counter("requests_too_fast_total", "Rate-limited requests.", http.rate_limiter.rejected());

    let help = "HTTP request duration, excluding streams.";
    page.histogram("http_request_seconds", help, &http.metrics.took);
    page.head("http_requests_total", "counter", "Responses by method, path and status.");
    let requests = http.metrics.requests.lock().clone();
    for ((method, path, status), count) in requests {
        page.line(
            "http_requests_total",
            &[("method", method), ("path", path), ("status", &status.to_string())],
            count,
        );
    }
}
