//! Views, health and version of a server.

use axum::{Json, extract::State};
use holdfast_api::{
    Code, Live, Outcome, Page, Ready, RebuildAnswer, VIEW_VERIFY_TIMEOUT, Version, ViewRow, ViewVerdict,
    ViewVerified,
};
use holdfast_domain::view;
use holdfast_server_cluster::{Cluster, MemberViewsError, clock_warnings};
use holdfast_server_core::{COMMAND_QUEUE, RebuildResult};
use holdfast_server_http::{Http, Path, Read, Result, Versioned, missing, refused};
use holdfast_types::MemberRole;

/// The version of the API that this server speaks.
const API: &str = "v1";

/// Reported while the disk is full. Reads still work.
const FULL: &str = "the last write was refused because the disk is full: free space in the server's data \
                    directory; writes resume automatically";

/// A fingerprint; empty if the view has none.
fn hex(fingerprint: Option<[u8; 32]>) -> String {
    fingerprint.map(holdfast_types::hex::encode).unwrap_or_default()
}

/// `GET /v1/views`
pub(crate) async fn views(read: Read, (): ()) -> Result<Page<ViewRow>> {
    let head = read.state.head;
    Ok(read.http.core.with_views(|views| {
        read.page(view::NAMES.iter().filter_map(|name| {
            let checkpoint = views.checkpoint(name)?;
            let row = ViewRow {
                name: (*name).to_owned(),
                checkpoint,
                fingerprint: hex(views.fingerprint(name)),
                quarantined: views.quarantined(name).map(|why| why.fault.to_string()),
                behind: head.get().saturating_sub(checkpoint.get()),
            };
            Some((row.name.clone(), row))
        }))
    }))
}

/// `POST /v1/views/{name}/rebuild`
pub(crate) async fn rebuild(
    State(http): State<Http>,
    Path(name): Path<String>,
) -> Result<Versioned<RebuildAnswer>> {
    let rebuilt = http.core.rebuild(name.clone()).await.map_err(|error| {
        tracing::error!(%error,view=name,"a view cannot be rebuilt");
        refused(Code::Internal, format!("the log cannot be read: {error}"))
    })?;
    let Some(rebuilt) = rebuilt else {
        return Err(
            missing(format_args!("view {name}")).with_hint(format!("there are {}", view::NAMES.join(", ")))
        );
    };
    let answer = RebuildAnswer {
        outcome: Outcome::Executed,
        name,
        before: hex(rebuilt.before),
        after: hex(rebuilt.after),
        equal: rebuilt.is_equal(),
        events: rebuilt.events,
        quarantined: rebuilt.rebuilt_fault,
    };
    Ok(Versioned::new(http.core.state().head, answer))
}

/// `GET /v1/views/verify`
pub(crate) async fn verify_views(State(http): State<Http>) -> Json<Page<ViewVerified>> {
    let mut servers = match &http.cluster {
        Some(cluster) => cluster.verify_views(&http.core).await,
        None => {
            let result = http.core.verify_views(VIEW_VERIFY_TIMEOUT).await;
            vec![("this server".to_owned(), result.map_err(MemberViewsError::Own))]
        }
    };
    servers.sort_by(|(one, _), (other, _)| one.cmp(other));
    let mut rows = Vec::new();
    for (server, results) in servers {
        match results {
            Ok(results) => rows.extend(results.into_iter().map(|result| verified(&server, result))),
            Err(why) => rows.extend(view::NAMES.map(|name| ViewVerified {
                server: server.clone(),
                view: name.to_owned(),
                verdict: ViewVerdict::Unverified,
                events: None,
                live: None,
                rebuilt: None,
                reason: Some(why.to_string()),
            })),
        }
    }
    Json(Page { rows, next: None })
}

pub fn verified(server: &str, result: RebuildResult) -> ViewVerified {
    let is_equal = result.is_equal();
    let reason = result.live_fault.or(result.rebuilt_fault.map(|why| format!("when rebuilt, {why}")));
    let verdict = match reason {
        Some(_) => ViewVerdict::Quarantined,
        None if is_equal => ViewVerdict::Equal,
        None => ViewVerdict::Different,
    };
    ViewVerified {
        server: server.to_owned(),
        view: result.name,
        verdict,
        events: Some(result.events),
        live: result.before.map(holdfast_types::hex::encode),
        rebuilt: result.after.map(holdfast_types::hex::encode),
        reason,
    }
}

/// `GET /health/live`
pub(crate) async fn live() -> Json<Live> {
    Json(Live { live: true })
}

/// The problem with the disk of this server's log, and what to do if operators decide who leads.
fn disk_warning(http: &Http) -> Option<String> {
    let cluster = http.cluster.as_ref();
    let why = match cluster.and_then(Cluster::disk_warning) {
        Some(hangs) if http.core.leads() => format!("{hangs}, and writes wait for it"),
        Some(hangs) => return Some(hangs),
        None if http.core.is_full() => FULL.to_owned(),
        None => return None,
    };

    if let Some(cluster) = cluster
        && cluster.settings().failover == holdfast_api::Failover::Operator
        && cluster.has_other_voters()
    {
        return Some(format!(
            "{why}; another member can accept writes: holdfast cluster handover NODE --reason TEXT"
        ));
    }
    Some(why)
}

/// `GET /health/ready`: checks, without writing anything, whether this server can accept writes.
pub(crate) async fn ready(State(http): State<Http>) -> Result<Versioned<Ready>> {
    let head = http.core.head();
    // This is the last event that readers can see.
    let applied = *http.core.viewed().borrow();

    let has_cluster_name = !http.core.state().cluster.is_empty();
    if !has_cluster_name {
        return Err(refused(Code::Unavailable, "the log is not initialized yet"));
    }
    if !http.core.is_open() {
        return Err(refused(Code::Unavailable, "the log writer has stopped"));
    }
    if let Some(cluster) = &http.cluster
        && cluster.is_removed(&http.core)
        && !http.core.leads()
    {
        return Err(refused(Code::Unavailable, "this server was removed from its cluster"));
    }
    if let Some(cluster) = &http.cluster
        && let Some(why) = cluster.why_not_ready(http.core.leads())
    {
        return Err(refused(Code::NoQuorum, why)
            .with_hint("holdfast cluster status shows which members are reachable"));
    }
    if http.core.queued() >= COMMAND_QUEUE {
        return Err(refused(Code::Unavailable, "the command queue is full"));
    }

    // The server is ready, but may have warnings for `reason`. A warning about the audit log is reported only if there
    // is no other.
    let mut warnings = Vec::from_iter(most_urgent_warning(&http));

    // A server is sealed if it has no usable master key, and so cannot decrypt secrets.
    let key_error = http.core.key_error().await;
    let is_sealed = key_error.is_some();
    if let Some(error) = key_error {
        warnings.push(format!("no secret opens here: {error}"));
    }
    let reason = if warnings.is_empty() { audit_warning(&http) } else { Some(warnings.join("; ")) };

    let body = Ready {
        ready: true,
        role: match &http.cluster {
            Some(cluster) if !http.core.leads() => cluster.log().status().state,
            _ => MemberRole::Leader,
        },
        epoch: head.epoch,
        head: head.event,
        applied,
        is_sealed,
        reason,
    };
    Ok(Versioned::new(applied, body))
}

/// The first problem of the disk, the views, the snapshots, the log's files or the clocks.
fn most_urgent_warning(http: &Http) -> Option<String> {
    let clocks = http.core.clocks();
    disk_warning(http)
        .or_else(|| quarantine_warning(http))
        .or_else(|| http.core.snapshot_trouble())
        .or_else(|| http.cluster.as_ref().and_then(Cluster::damage_warning))
        .or_else(|| clock_warnings::warning(&clocks.all))
        .or_else(|| clock_warnings::of_log(clocks.log_ahead()))
}

fn quarantine_warning(http: &Http) -> Option<String> {
    http.core.with_views(|views| {
        view::NAMES.iter().find_map(|name| {
            let quarantine = views.quarantined(name)?;
            Some(format!("view {name} is quarantined: {}", quarantine.fault))
        })
    })
}

fn audit_warning(http: &Http) -> Option<String> {
    match http.audit.error() {
        Some(why) => Some(format!("the audit log cannot be written, and guarded actions are refused: {why}")),
        None => http.audit.missing_warning(),
    }
}

/// `GET /v1/version`
pub(crate) async fn version(State(http): State<Http>) -> Json<Version> {
    Json(Version {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        api: API.to_owned(),
        cluster: http.core.cluster_id(),
        at: Some(http.core.now()),
    })
}
