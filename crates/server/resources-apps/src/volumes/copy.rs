//! Copies into and out of volumes, relayed like logs: see [`holdfast_api::volume_copy`] for their frames.
//!
//! ```text
//!   client ─POST copy-out or copy-in─▶ ask n ──"copy" on the agent's stream──▶ agent
//!   client ◀── files, or the outcome ◀── bounded pipe ◀──POST /asks/n───────── agent
//!   client ─── files for copy-in ──────▶ bounded pipe ───GET /asks/n/input───▶ agent
//! ```

use super::VolumeRef;
use crate::remote_agents::{self, AGENT_REQUEST_TIMEOUT};
use axum::{
    body::BodyDataStream,
    extract::{self, Request},
    http::{StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use holdfast_api::{
    Code,
    volume_copy::{self, CopyAsk, CopyOf, CopyQuery, CopySource, Direction, Frame, VOLUME_COPY_STALL},
};
use holdfast_domain::State;
use holdfast_server_cluster::Forwarded;
use holdfast_server_http::{
    ApiError, Caller, FromPath as _, Http, Path, PathParams, Producer, Query, Result, Stopping, StreamPermit,
    agent_relay::AgentRequest, missing, refused, streams, submission::would_be_refused,
};
use holdfast_types::{NodeId, VolumeId, limits};
use std::convert::Infallible;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

/// A copy that a client has asked for.
pub(crate) struct Copy {
    pub(crate) node: NodeId,
    pub(crate) node_name: String,
    pub(crate) ask: CopyAsk,
}

/// `POST …/volumes/{volume}/copy-out`
pub(crate) async fn out(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    path: PathParams,
    Query(query): Query<CopyQuery>,
    parts: Parts,
) -> Result<Response> {
    Copy::new(&http, &caller, &path, query, Direction::Out)?.relay_out(http, caller, stopping, parts).await
}

/// `POST …/volumes/{volume}/copy-in`: streams the request's files into a volume, and answers once they are durable.
pub(crate) async fn into(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    path: PathParams,
    Query(query): Query<CopyQuery>,
    request: Request,
) -> Result<Response> {
    let (parts, body) = request.into_parts();
    let mut body = Draining(Some(body.into_data_stream()));
    let copy = Copy::new(&http, &caller, &path, query, Direction::In)?;
    // If the request was forwarded, the client is connected to the server `by`. This server only notifies the agent.
    if let Some(Forwarded { by }) = parts.extensions.get().copied() {
        return copy.forward_to_agent(&http, by, &parts);
    }

    let _permit = http.streams.take(&http.core.state(), &caller)?;
    let CopyAsk { ask: request_id, .. } = copy.ask;
    let (input, _withdraw_on_drop) = http.log_relay.offer_input(request_id, copy.node);
    let answer = copy.request_from_agent(&http, parts).await?;

    // Only the agent's last frame says how the copy went. So this future stays pending after the upload has ended.
    let upload = async {
        pass_upload(&http, &caller, &mut body, input).await;
        std::future::pending().await
    };
    let outcome = tokio::select! {
        outcome = last_frame(answer) => outcome,
        never = upload => never,
        () = stopping.stopped() => Err("the server is stopping".into()),
    };

    let retry_hint =
        "completely transferred files are in the volume; the same command copies everything again";
    match outcome {
        Ok(Frame::Refused(why)) => Err(refused(Code::Conflict, why)),
        Ok(Frame::Failed(why)) => Err(refused(Code::VolumeFailed, why).with_hint(retry_hint)),
        Ok(_) => Ok(StatusCode::NO_CONTENT.into_response()),
        Err(why) => {
            let detail =
                format!("the agent on node {} did not report the result of the copy: {why}", copy.node_name);
            Err(refused(Code::UnknownOutcome, detail).with_hint(retry_hint))
        }
    }
}

/// Passes a client's body to the agent until it ends, or the client's credential does. The agent notices missing
/// frames.
async fn pass_upload(http: &Http, caller: &Caller, body: &mut Draining, input: mpsc::Sender<Bytes>) {
    while let Some(piece) = body.next().await {
        if !caller.is_still_valid(http) || input.send(piece).await.is_err() {
            return;
        }
    }
}

/// `GET /v1/node/asks/{ask}/input`
pub(crate) async fn input(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    Path(ask): Path<u64>,
) -> Result<Response> {
    let permit = http.streams.take(&http.core.state(), &caller)?;
    let pieces = http.log_relay.take_input(ask, caller.node()?);
    let pieces = pieces.ok_or_else(|| missing(format_args!("ask {ask}")))?;
    Ok(respond(RelayedPieces { http, caller, stopping, pieces, _permit: permit }))
}

impl Copy {
    /// Checks the request for a copy, and finds the node whose agent makes it.
    fn new(
        http: &Http,
        caller: &Caller,
        path: &PathParams,
        query: CopyQuery,
        direction: Direction,
    ) -> Result<Self> {
        let state = http.core.state();
        let named = VolumeRef::find(&state, caller, path)?;
        let (volume, source) = find_source(&state, named.id, &query, direction)?;
        let record = &state.volumes.all[&volume];

        // A deleted volume is kept on its node for a while, so that it can be brought back. While it is kept, it must
        // not be read or written.
        if record.is_kept() {
            let detail = format!("volume {} is deleted; bring it back first", record.label);
            return Err(refused(Code::Conflict, detail).with_hint("holdfast undelete"));
        }

        // Such files would not pass through the WAL, so the standby would differ from its primary and still count as eligible.
        if direction == Direction::In && (record.is_standby() || record.standby().is_some()) {
            let detail = format!(
                "files cannot be copied into volume {}, because its database has a standby",
                record.label
            );
            let hint = format!("take standby out of [databases.{}] and apply that first", record.name);
            return Err(refused(Code::Conflict, detail).with_hint(hint));
        }
        let node_name = match state.nodes.get(&record.node) {
            Some(node) if !record.is_gone() => node.name.to_string(),
            _ => return Err(missing(format_args!("volume {}", record.label))),
        };

        let CopyQuery { path, keep_owners, .. } = query;
        let ask = CopyAsk {
            ask: http.log_relay.number(),
            of: CopyOf::Volume(volume),
            direction,
            path,
            keep_owners,
            source,
            server: None,
        };
        Ok(Self { node: record.node, node_name, ask })
    }

    /// Answers a client with the frames of the agent.
    pub(crate) async fn relay_out(
        self,
        http: Http,
        caller: Caller,
        stopping: Stopping,
        parts: Parts,
    ) -> Result<Response> {
        if let Some(Forwarded { by }) = parts.extensions.get().copied() {
            return self.forward_to_agent(&http, by, &parts);
        }
        let permit = http.streams.take(&http.core.state(), &caller)?;
        let pieces = self.request_from_agent(&http, parts).await?;
        Ok(respond(RelayedPieces { http, caller, stopping, pieces, _permit: permit }))
    }

    /// Sends the ask to the agent, and waits until it begins to answer.
    async fn request_from_agent(&self, http: &Http, parts: Parts) -> Result<mpsc::Receiver<Bytes>> {
        let (begun, begins) = oneshot::channel();
        let (pieces, answer) = mpsc::channel(limits::AGENT_BUFFERED_CHUNKS_MAX);
        let _withdraw = http.log_relay.register_as(self.ask.ask, self.node, begun, pieces);

        let exchange = async {
            if let Err(why) = http.log_relay.send(self.node, AgentRequest::Copy(self.ask.clone())) {
                remote_agents::broadcast(http, self.ask.ask, parts, why).await?;
            }
            begins.await.map_err(|_| "gave no answer")
        };
        match timeout(AGENT_REQUEST_TIMEOUT.into(), exchange).await {
            Ok(Ok(())) => Ok(answer),
            Ok(Err(why)) => Err(self.no_answer(why)),
            Err(_) => {
                Err(self.no_answer(&format!("did not answer this server within {AGENT_REQUEST_TIMEOUT}")))
            }
        }
    }

    fn no_answer(&self, why: &str) -> ApiError {
        let detail = format!("the agent on node {} {why}, so nothing was copied", self.node_name);
        refused(Code::Unavailable, detail).with_hint("holdfast nodes")
    }

    /// Sends the ask of the server `by` to the agent, if that is connected here.
    fn forward_to_agent(self, http: &Http, by: NodeId, parts: &Parts) -> Result<Response> {
        let (ask, server) = remote_agents::received(http, by, parts)?;
        let request = AgentRequest::Copy(CopyAsk { ask, server: Some(server), ..self.ask });
        http.log_relay.send(self.node, request).map_err(|why| refused(Code::Unavailable, why))?;
        Ok(StatusCode::NO_CONTENT.into_response())
    }
}

/// The volume whose agent makes a copy, and the snapshot or backup that it reads.
fn find_source(
    state: &State,
    id: VolumeId,
    query: &CopyQuery,
    direction: Direction,
) -> Result<(VolumeId, Option<CopySource>)> {
    let volume = &state.volumes.all[&id];
    match (query.snapshot, &query.backup, direction) {
        (None, None, _) => Ok((id, None)),
        (Some(number), None, Direction::Out) => {
            if volume.report.snapshots.iter().all(|snapshot| snapshot.number != number) {
                return Err(missing(format_args!("snapshot {number} of volume {}", volume.label)));
            }
            Ok((id, Some(CopySource::Snapshot(number))))
        }
        (None, Some(prefix), Direction::Out) => {
            let (reader, backup) = state.backup_to_read(id, prefix).map_err(|why| would_be_refused(&why))?;
            let source = CopySource::Backup { repository: backup.repository.clone(), id: backup.id.clone() };
            Ok((reader, Some(source)))
        }
        _ => Err(refused(
            Code::InvalidRequest,
            "only a copy out can name a snapshot or a backup, and not both",
        )),
    }
}

async fn last_frame(mut answer: mpsc::Receiver<Bytes>) -> std::result::Result<Frame, String> {
    let mut bytes = stream::poll_fn(|context| answer.poll_recv(context)).map(Ok::<_, Infallible>);
    let mut buffer = BytesMut::new();
    loop {
        match volume_copy::next_frame(&mut bytes, &mut buffer).await? {
            Frame::Data(_) => {}
            last => return Ok(last),
        }
    }
}

/// A body that is read for a while longer when it is dropped. Closing the connection would keep a client that still
/// sends from reading the answer.
struct Draining(Option<BodyDataStream>);

impl Draining {
    async fn next(&mut self) -> Option<Bytes> {
        self.0.as_mut()?.next().await?.ok()
    }
}

impl Drop for Draining {
    fn drop(&mut self) {
        let Some(mut body) = self.0.take() else { return };
        let rest = async move { while let Some(Ok(_)) = body.next().await {} };
        tokio::spawn(timeout(AGENT_REQUEST_TIMEOUT.into(), rest));
    }
}

/// Pieces on their way to a client or an agent.
struct RelayedPieces {
    http: Http,
    caller: Caller,
    stopping: Stopping,
    pieces: mpsc::Receiver<Bytes>,
    _permit: StreamPermit,
}

impl Producer for RelayedPieces {
    /// The next piece; none when the sender has ended, the server stops, or the credential is no longer valid.
    async fn next(&mut self) -> Option<Bytes> {
        tokio::select! {
            piece = timeout(VOLUME_COPY_STALL.into(), self.pieces.recv()) => {
                let piece = piece.ok()??;
                if self.caller.is_still_valid(&self.http) { Some(piece) } else { None }
            }
            () = self.stopping.stopped() => None,
        }
    }
}

fn respond(relayed: RelayedPieces) -> Response {
    streams::unbuffered(volume_copy::MEDIA, streams::pieces(relayed))
}
