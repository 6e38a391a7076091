//! The agent's end of the connection to a builder.
//!
//! Once a step of the project has run, nothing in the build can be trusted. From then on the builder can only upload
//! images, and download the base images that it has named. It gets no credential and no secret, and cannot change the
//! manifest that it has read.

use super::{
    base_images::BaseImages,
    server_calls::{reason, with_retries},
};
use crate::runtime::Runtime;
use bytes::BytesMut;
use holdfast_api::{
    ClientError, NodeClient,
    builds::{AGENT_PORT, AgentCall, BuildCall, CommitApply, HostSettings, MESSAGE_BYTES_MAX, receive, send},
};
use holdfast_types::{Digest, InstanceId};
use serde_json::{Value, json};
use std::{net::Ipv4Addr, time::Duration};
use tokio::{
    io::AsyncReadExt as _,
    net::TcpStream,
    time::{Instant, sleep},
};

/// How long a builder may take to listen. An emulated guest is slow.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(120);
const LISTEN_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The calls of one build. They count towards this node's share of a server.
const CALLS_MAX: usize = 5000;
/// The bytes of a blob that are passed on at once.
const CHUNK_BYTES: usize = 256 << 10;

/// The agent cannot serve a builder.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error("its agent has no server")]
    NoServer,
    #[error("the builder does not answer: {0}")]
    Unreachable(std::io::Error),
}

struct Session<'a> {
    id: InstanceId,
    client: &'a NodeClient,
    builder: TcpStream,
    settings: HostSettings,
    base_images: BaseImages<'a>,
    has_begun: bool,
    /// The apply that the builder read from a commit before it began.
    request: Option<Box<CommitApply>>,
    failure: Option<String>,
}

/// See [`super::Builds::serve`].
pub(super) async fn serve(
    id: InstanceId,
    runtime: &dyn Runtime,
    client: &NodeClient,
    settings: HostSettings,
    base_images: BaseImages<'_>,
) -> Result<Option<String>, ServeError> {
    let deadline = Instant::now() + LISTEN_TIMEOUT;
    let builder = loop {
        match runtime.connect(id, (Ipv4Addr::LOCALHOST, AGENT_PORT).into()).await {
            Ok(builder) => break builder,
            Err(error) if Instant::now() > deadline => {
                return Err(ServeError::Unreachable(error));
            }
            Err(_) => sleep(LISTEN_POLL_INTERVAL).await,
        }
    };

    let mut session = Session {
        id,
        client,
        builder,
        settings,
        base_images,
        has_begun: false,
        request: None,
        failure: None,
    };
    for _ in 0..CALLS_MAX {
        let Ok(call) = receive(&mut session.builder, MESSAGE_BYTES_MAX).await else { break };
        let answer = session.answer(call).await;
        // After a failure the builder waits until the connection is closed, so its reason is known before its exit.
        if session.failure.is_some() || send(&mut session.builder, &answer).await.is_err() {
            break;
        }
    }
    Ok(session.failure)
}

impl Session<'_> {
    /// Handles one call from the builder. Calls without a result are answered with `null`.
    async fn answer(&mut self, call: AgentCall) -> Result<Value, String> {
        let Self { id, client, .. } = *self;
        match call {
            AgentCall::Server(_) | AgentCall::BaseImage(_) | AgentCall::Begin(_) if self.has_begun => {
                return Err("the build has begun".into());
            }
            AgentCall::Settings => return Ok(json!(self.settings)),
            AgentCall::Server(call) if !is_for_builder(&call) => {
                return Err("only an agent may ask that".into());
            }
            AgentCall::Server(call) => return with_retries(|| client.build_call(id, &call)).await,
            AgentCall::BaseImage(reference) => return Ok(json!(self.base_images.allow(reference).await?)),
            AgentCall::BaseBlob(digest) => self.base_images.send_blob(&digest, &mut self.builder).await?,
            AgentCall::HasBlob(digest) => {
                return with_retries(|| client.has_built_blob(id, &digest)).await.map(Value::from);
            }
            AgentCall::Begin(request) => {
                self.has_begun = true;
                self.request = request;
            }
            AgentCall::Blob(digest, size) => {
                self.upload(&digest, size).await.map_err(|error| reason(&error))?
            }
            AgentCall::Manifest(digest, text) => {
                with_retries(|| client.push_built_image(id, &digest, &text)).await?
            }
            AgentCall::Built(images) => {
                let request = self.request.take().ok_or("no commit is built")?;
                let call = BuildCall::Built { request, images };
                with_retries(|| client.build_call(id, &call)).await?;
            }
            AgentCall::Failed(why) => self.failure = Some(why),
        }
        Ok(Value::Null)
    }

    /// Passes a blob on. All of it is read even if the server refuses it, so that the next message is found.
    async fn upload(&mut self, digest: &Digest, size: u64) -> Result<(), ClientError> {
        let (chunks, mut queue) = tokio::sync::mpsc::channel(2);
        let mut blob = (&mut self.builder).take(size);
        let read = async move {
            let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
            while blob.read_buf(&mut chunk).await.is_ok_and(|bytes| bytes > 0) {
                let _upload_has_ended = chunks.send(Ok(chunk.split().freeze())).await;
                chunk.reserve(CHUNK_BYTES);
            }
        };
        let body = futures_util::stream::poll_fn(move |context| queue.poll_recv(context));
        tokio::join!(self.client.push_built_blob(self.id, digest, body), read).0
    }
}

/// Whether a builder may get the server's answer to a call.
const fn is_for_builder(call: &BuildCall) -> bool {
    match call {
        BuildCall::Job
        | BuildCall::Credentials
        | BuildCall::Fetched { .. }
        | BuildCall::Secrets(_)
        | BuildCall::Urls(_)
        | BuildCall::Built { .. } => true,
        // The answer has the login of a registry.
        BuildCall::BaseImage { .. } => false,
    }
}
