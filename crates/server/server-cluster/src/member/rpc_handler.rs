//! Handles requests of other members.

use super::{
    Cluster, LEADER_TRANSFER_TIMEOUT, StillStarting,
    rpc_messages::{Forwarded, HttpRequest, HttpResponse, RpcRequest, RpcResponse},
};
use crate::peer::{AdmissionError, JoinRefusal, Membership, PEER_JOIN_TIMEOUT, PEER_MESSAGE, RequestHandler};
use axum::{
    body::{Body, to_bytes},
    http::{self, HeaderName, HeaderValue, Method, Request},
    response::Response,
};
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use holdfast_api::VIEW_VERIFY_TIMEOUT;
use holdfast_log::cluster::{HandOverError, TransportError};
use holdfast_server_core::{Core, RebuildResult, VerifyViewsError};
use holdfast_server_storage::{audit::JournalRequest, images};
use holdfast_types::NodeId;
use std::{io, time::Duration};
use tower::ServiceExt;

/// Why the views of a member were not verified.
#[derive(Debug, thiserror::Error)]
pub enum MemberViewsError {
    /// This member could not verify its own views.
    #[error(transparent)]
    Own(#[from] VerifyViewsError),
    /// Another member has sent no results.
    #[error(transparent)]
    Transport(#[from] TransportError),
}

/// Why this member refuses the request of another. The text is sent to that member.
#[derive(Debug, thiserror::Error)]
enum RpcError {
    /// The services that answer the request do not run yet.
    #[error(transparent)]
    Starting(#[from] StillStarting),
    /// Forwarded requests are no longer accepted.
    #[error("this member is shutting down")]
    ShuttingDown,
    /// The method, the URI or a header of a forwarded request is not valid.
    #[error("{0}")]
    InvalidHttp(http::Error),
    /// The body of the response to a forwarded read is too large, or has failed.
    #[error("the response cannot be forwarded: {0}")]
    ResponseBody(axum::Error),
    /// The log cannot answer a member that repairs its own.
    #[error("{detail}")]
    Repair { detail: String },
    /// The leadership was not handed over.
    #[error(transparent)]
    HandOver(#[from] HandOverError),
    /// The disk does not answer, so the journal is not read.
    #[error("{warning}")]
    DiskHangs { warning: String },
    /// The task that reads the journal has panicked, or was cancelled.
    #[error("{0}")]
    JournalTask(tokio::task::JoinError),
    /// The response of the journal cannot be written as JSON.
    #[error("{0}")]
    JournalJson(serde_json::Error),
    /// An image cannot be read or copied.
    #[error(transparent)]
    Images(#[from] images::AnswerError),
    /// The frames of the graphs cannot be read.
    #[error("{0}")]
    Graphs(io::Error),
    /// The views cannot be verified.
    #[error(transparent)]
    Views(#[from] VerifyViewsError),
}

impl RequestHandler for Cluster {
    fn receive(&self, message: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let cluster = self.clone();
        async move {
            if !RpcRequest::is(&message) {
                return cluster.log().receive(message).await;
            }
            let rpc =
                RpcRequest::read(&message).map_err(|error| TransportError::Refused(error.to_string()))?;
            match cluster.answer(rpc).await {
                Ok(response) => Ok(response.write()),
                Err(error) => Err(TransportError::Refused(error.to_string())),
            }
        }
        .boxed()
    }

    fn sender(&self, message: &Bytes) -> Option<NodeId> {
        if !RpcRequest::is(message) {
            return RequestHandler::sender(self.log(), message);
        }
        match RpcRequest::read(message) {
            Ok(RpcRequest::Moved { node, .. }) => Some(node),
            _ => None,
        }
    }

    fn on_connect(&self, member: NodeId) {
        self.transport().peer_connected(member);
    }

    fn membership(&self) -> Membership {
        RequestHandler::membership(self.log())
    }

    fn admit(&self, join: Bytes) -> BoxFuture<'static, Result<Bytes, AdmissionError>> {
        let cluster = self.clone();
        async move { cluster.forward_join(join).await }.boxed()
    }
}

impl Cluster {
    /// Dispatches a request from another member to its handler.
    async fn answer(&self, rpc: RpcRequest) -> Result<RpcResponse, RpcError> {
        match rpc {
            RpcRequest::Http(rpc) => self.answer_http(rpc).await,
            RpcRequest::Report => Ok(RpcResponse::Report(Box::new(self.report()))),
            RpcRequest::Addresses => Ok(RpcResponse::Addresses(holdfast_os::host_addresses())),
            RpcRequest::ApiAddresses => {
                let own = self.0.api_addresses.lock().get(&self.node_id()).cloned();
                Ok(RpcResponse::ApiAddresses(own.unwrap_or_default()))
            }
            RpcRequest::Admit(join) => match self.admit(&join).await {
                Ok(admission) => Ok(RpcResponse::Admitted(admission)),
                Err(AdmissionError::Refused(why)) => Ok(RpcResponse::NotAdmitted(why)),
                Err(AdmissionError::Unclear(why)) => Ok(RpcResponse::Unclear(why)),
            },
            RpcRequest::Moved { node, member } | RpcRequest::HasMoved { node, member } => {
                self.record_address(node, member);
                Ok(RpcResponse::Noted)
            }
            RpcRequest::Repair(question) => match self.log().answer(question).await {
                Ok(answer) => Ok(RpcResponse::Repair(answer)),
                Err(detail) => Err(RpcError::Repair { detail }),
            },
            RpcRequest::Journal(rpc) => self.answer_journal(rpc).await.map(RpcResponse::Journal),
            RpcRequest::HandOver { to, why } => self.answer_handover(to, &why).await,
            RpcRequest::Images(request) => {
                let images = self.pushed_images(self.services()?.images.clone());
                let response = images.answer(request).await?;
                Ok(RpcResponse::Images(response))
            }
            RpcRequest::Graphs(request) => {
                let graphs = &self.services()?.graphs;
                let response = graphs.answer(request).await.map_err(RpcError::Graphs)?;
                Ok(RpcResponse::Graphs(response))
            }
            RpcRequest::VerifyViews => {
                let core = &self.services()?.core;
                let results = core.verify_views(VIEW_VERIFY_TIMEOUT).await?;
                Ok(RpcResponse::Views(results))
            }
        }
    }

    /// Has every member verify its views, including this one. Returns each member's name and result.
    pub async fn verify_views(
        &self,
        core: &Core,
    ) -> Vec<(String, Result<Vec<RebuildResult>, MemberViewsError>)> {
        let mut members = self.log().status().members;
        members.entry(self.node_id()).or_insert_with(|| self.settings().member());

        let requests = members.into_iter().map(|(node, member)| async move {
            let result = if node == self.node_id() {
                core.verify_views(VIEW_VERIFY_TIMEOUT).await.map_err(MemberViewsError::Own)
            } else {
                match self.call(node, &member, &RpcRequest::VerifyViews, VIEW_VERIFY_TIMEOUT.into()).await {
                    Ok(RpcResponse::Views(results)) => Ok(results),
                    Ok(other) => Err(other.unexpected().into()),
                    Err(error) => Err(error.into()),
                }
            };
            let name = if member.name.is_empty() { node.to_string() } else { member.name };
            (name, result)
        });
        futures_util::future::join_all(requests).await
    }

    /// Handles a new server's join request if this member is the leader, and forwards it to the leader otherwise.
    async fn forward_join(&self, join: Bytes) -> Result<Bytes, AdmissionError> {
        let is_leader = holdfast_log::Log::authority(self.log()).borrow().is_some();
        if is_leader {
            return self.admit(&join).await.map(Bytes::from);
        }

        let Some(leader) = self.leader() else {
            return Err(AdmissionError::Refused(JoinRefusal::NoLeader));
        };
        let rpc = RpcRequest::Admit(join.to_vec());
        match self.call(leader.node, &leader.member, &rpc, PEER_JOIN_TIMEOUT.into()).await {
            Ok(RpcResponse::Admitted(admission)) => Ok(admission.into()),
            Ok(RpcResponse::NotAdmitted(why)) => Err(AdmissionError::Refused(why)),
            Ok(RpcResponse::Unclear(why)) => Err(AdmissionError::Unclear(why)),
            Ok(other) => {
                let why = format!("unexpected response from member {}: {}", leader.node, other.kind());
                Err(AdmissionError::Unclear(why))
            }
            Err(TransportError::Refused(detail)) => {
                Err(AdmissionError::Refused(JoinRefusal::Other { detail }))
            }
            Err(error @ TransportError::Unreachable(_)) => {
                let detail = format!("the leader, {}, {error}", leader.node);
                Err(AdmissionError::Refused(JoinRefusal::Unavailable { detail }))
            }
            // The request was sent, so the leader may have admitted the server.
            Err(error @ TransportError::Lost(_)) => {
                Err(AdmissionError::Unclear(format!("the leader, {}, {error}", leader.node)))
            }
        }
    }

    async fn answer_handover(&self, to: NodeId, why: &[u8]) -> Result<RpcResponse, RpcError> {
        match self.log().hand_over(to, why, LEADER_TRANSFER_TIMEOUT.into()).await {
            Ok(handover) => {
                Ok(RpcResponse::HandedOver { epoch: handover.epoch, gap_ms: in_ms(handover.gap) })
            }
            Err(error) if error.is_unknown() => Ok(RpcResponse::Unclear(error.to_string())),
            Err(error) => Err(error.into()),
        }
    }

    async fn answer_journal(&self, rpc: JournalRequest) -> Result<Vec<u8>, RpcError> {
        if let Some(warning) = self.disk_warning() {
            return Err(RpcError::DiskHangs { warning });
        }
        let audit = self.services()?.audit.clone();
        let reply = tokio::task::spawn_blocking(move || audit.answer(rpc)).await;
        let reply = reply.map_err(RpcError::JournalTask)?;
        serde_json::to_vec(&reply).map_err(RpcError::JournalJson)
    }

    async fn answer_http(&self, rpc: HttpRequest) -> Result<RpcResponse, RpcError> {
        let _in_flight = self.0.forwarded.token();
        if self.0.forwarded.is_closed() {
            return Err(RpcError::ShuttingDown);
        }

        let router = self.services()?.router.clone();
        let request = convert_request(rpc).map_err(RpcError::InvalidHttp)?;

        // From here on the request may have been executed; a read has no effects.
        let is_read = request.method() == Method::GET;
        let Ok(response) = router.oneshot(request).await;
        convert_response(response, is_read).await
    }
}

fn in_ms(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Converts a forwarded request, and marks it as forwarded.
fn convert_request(rpc: HttpRequest) -> Result<Request<Body>, http::Error> {
    let mut request = Request::builder().method(rpc.method.as_str()).uri(rpc.uri.as_str());
    for (name, value) in &rpc.headers {
        let name = HeaderName::from_bytes(name.as_bytes())?;
        let value = HeaderValue::from_bytes(value)?;
        request = request.header(name, value);
    }
    request.extension(Forwarded { by: rpc.by }).body(Body::from(rpc.body))
}

/// Converts a response. One that cannot be sent back was executed nevertheless.
async fn convert_response(response: Response, is_read: bool) -> Result<RpcResponse, RpcError> {
    let (parts, body) = response.into_parts();
    // Streams are never forwarded, so a body without an end is a bug.
    let body = tokio::time::timeout(BODY_WAIT, to_bytes(body, PEER_MESSAGE / 2)).await;
    let body = match body {
        Ok(Ok(body)) => body,
        Ok(Err(error)) if is_read => return Err(RpcError::ResponseBody(error)),
        Ok(Err(error)) => {
            return Ok(RpcResponse::Unclear(format!("its response cannot be forwarded: {error}")));
        }
        Err(_) => return Ok(RpcResponse::Unclear("the response body did not end".to_owned())),
    };

    let headers = parts.headers.iter();
    Ok(RpcResponse::Http(HttpResponse {
        status: parts.status.as_u16(),
        headers: headers.map(|(name, value)| (name.to_string(), value.as_bytes().to_vec())).collect(),
        body,
    }))
}

/// Maximum time for reading a response body, which is in memory.
const BODY_WAIT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::Services;
    use axum::{Router, routing::get};
    use holdfast_golden::assert_wording;
    use holdfast_log::MemoryLog;
    use holdfast_os::{OsRandom, SystemClock};
    use holdfast_server_storage::audit::Audit;
    use std::sync::Arc;
    use tokio::{runtime::Handle, sync::Notify};

    #[tokio::test]
    async fn shutdown_drains_in_flight_requests_and_rejects_new_ones() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().to_owned();
        let runtime = Handle::current();
        let opened = tokio::task::spawn_blocking(move || Cluster::open(&path, runtime, None)).await;
        let cluster = opened.expect("no panic").expect("a new cluster");
        let (core, _never_run) =
            Core::open(Arc::new(MemoryLog::new()), Arc::new(SystemClock), Arc::new(OsRandom)).expect("a log");
        let started = Arc::new(Notify::new());
        let go = Arc::new(Notify::new());
        let reply = started.clone();
        let wait = go.clone();
        let slow = move || async move {
            reply.notify_one();
            wait.notified().await;
            "done"
        };
        let router = Router::new().route("/", get(slow));
        let images = holdfast_server_storage::images::ImageStore::open(dir.path().join("registry"));
        let audit = Audit::default();
        let graphs = holdfast_server_storage::graphs::Graphs::default();
        cluster.start_services(Services { core, router, audit, backups: None, images, graphs });
        let send = || {
            let method = "GET".to_owned();
            let uri = "/".to_owned();
            let by = NodeId::from_u128(7);
            let request = HttpRequest { method, uri, headers: Vec::new(), body: Bytes::new(), by };
            let cluster = cluster.clone();
            async move { cluster.answer_http(request).await }
        };
        let in_flight = tokio::spawn(send());
        started.notified().await;
        let stopping = cluster.clone();
        let stopping = tokio::spawn(async move { stopping.stop_services().await });
        while !cluster.0.forwarded.is_closed() {
            tokio::task::yield_now().await;
        }
        let refused = send().await;
        assert_wording!("request during shutdown", refused.map(drop).expect_err("it stops"));
        assert!(!stopping.is_finished(), "it waits for what is under way");
        go.notify_one();
        let answered = in_flight.await.expect("no panic");
        assert!(matches!(answered, Ok(RpcResponse::Http(HttpResponse { status: 200, .. }))), "{answered:?}");
        stopping.await.expect("it ends");
        tokio::task::spawn_blocking(move || cluster.log().close()).await.expect("it closes");
    }

    #[tokio::test]
    async fn undeliverable_result_is_in_doubt_unless_read_only() {
        let small = convert_response(Response::new(Body::from("done")), false).await;
        assert!(matches!(small, Ok(RpcResponse::Http(HttpResponse { status: 200, .. }))), "{small:?}");
        let large = || Response::new(Body::from(vec![b'x'; PEER_MESSAGE / 2 + 1]));
        let write = convert_response(large(), false).await;
        assert!(matches!(write, Ok(RpcResponse::Unclear(_))), "{write:?}");
        let read = convert_response(large(), true).await;
        assert_wording!("oversized answer to a read", read.map(drop).expect_err("too large"));
    }
}
