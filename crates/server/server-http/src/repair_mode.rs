//! The answers of a server while its damaged log is repaired.

use crate::{
    listener::Listener,
    response,
    serve::{Transport, serve_with},
};
use axum::{Json, Router, extract::State, response::Response, routing::get};
use holdfast_api::{Code, Live, Problem, routes as at};
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The progress of the repair; none if there is none.
pub type Progress = watch::Receiver<Option<String>>;

/// Serves once a repair begins, until `stop`.
pub async fn serve_meanwhile(
    listener: Arc<Listener>,
    transport: Transport,
    mut progress: Progress,
    stop: CancellationToken,
) {
    let started = stop.run_until_cancelled(async { progress.wait_for(Option::is_some).await.is_ok() }).await;
    if started == Some(true) {
        let router = Router::new()
            .route(at::HEALTH_LIVE.path(), get(|| async { Json(Live { live: true }) }))
            .fallback(unavailable)
            .with_state(progress);
        serve_with(listener, transport, router, stop).await;
    }
}

async fn unavailable(State(progress): State<Progress>) -> Response {
    let status = progress.borrow().clone().unwrap_or_default();
    let problem = Problem::new(Code::Unavailable, format!("this server is repairing its log: {status}"));
    response::written(
        problem.with_hint("use another member; holdfast cluster status there shows this one's progress"),
    )
}
