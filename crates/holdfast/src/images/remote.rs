//! Builds an image on the cluster from files on this machine.

use super::{
    build_engine::{AFTER_FAILURE, failed},
    build_inputs::Inputs,
    build_output::Steps,
    file_sync::{self, Entry, MESSAGE_BYTES_MAX, Order, Update},
    layers, push,
};
use crate::{
    consent::Consent,
    context::{Context, EnvironmentName, fresh_request_id},
    failure::Failure,
    output::{self, Form},
};
use holdfast_api::{
    Code, RunRow, RunState,
    builds::{BuildRequest, FILES_PORT, receive, send},
    exec::{Action, CHUNK_BYTES, Frame, Request, Session},
    routes,
};
use holdfast_types::{Digest, DurationMs, InstanceId};
use std::{
    io,
    path::Path,
    time::{Duration, Instant},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

/// The time between looks at a build that is about to start or to end.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After this long, the user reads what the build waits for, and it is looked at less often.
const NOTE_DELAY: Duration = Duration::from_secs(2);
/// How long a builder that has started may take to listen, and one that has failed to end.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const NOT_STARTED: &str =
    "the builder did not start, and nothing was deployed; to check the hosts, run: holdfast doctor";

/// A build that has been started.
struct Started<'a> {
    context: &'a Context,
    env: &'a EnvironmentName,
    run: InstanceId,
}

/// Builds an image for an environment, and returns its digest.
pub(super) async fn build(
    context: &Context,
    env: &EnvironmentName,
    request: &BuildRequest,
    inputs: &Inputs,
    consent: &Consent,
) -> Result<Digest, Failure> {
    let began = Instant::now();
    let scratch = layers::scratch()?;
    let copy = inputs.copy_context(scratch.path(), consent)?;
    let entries = file_sync::list(&copy).map_err(|error| {
        let what = format!("{} cannot be sent: {error}", inputs.context.display());
        failed(what, "name what the build does not need in .dockerignore")
    })?;
    let order = Order { recipe: inputs.recipe(), entries };
    // A request id that the user has named is for the apply.
    let receipt = context.client.write(routes::BUILD_START, &env.names(), fresh_request_id(), request).await;
    let run = receipt.map_err(Failure::of_read)?.result.run;
    let run =
        run.ok_or_else(|| failed("the id of the build could not be read", "run the same command again"))?;
    let started = Started { context, env, run };
    let name = inputs.name();
    let mut steps = Steps::new(context.form, format!("Building {name} on the cluster"));
    let session = started.connect().await?;
    let hint = if session.is_some() { AFTER_FAILURE } else { NOT_STARTED };
    let built = match session {
        Some(session) => {
            over(session, async |stream| exchange(stream, &order, &copy, context.form, &mut steps).await)
                .await
        }
        None => Err(io::ErrorKind::NotConnected.into()),
    };
    let error = match built {
        Ok(digest) => {
            drop(steps);
            let took = DurationMs::from_ms(began.elapsed().as_millis() as u64);
            context.form.note(&format!("Built {name} in {}", output::span(took)));
            return Ok(digest);
        }
        Err(error) => error,
    };
    steps.print_all();
    let why =
        started.end().await.unwrap_or_else(|| format!("the connection to the builder was lost: {error}"));
    Err(failed(format!("{name} could not be built: {why}"), hint))
}

impl Started<'_> {
    async fn row(&self) -> Result<RunRow, Failure> {
        let Self { context, env, run } = self;
        context.client.read(routes::RUN, &[&env.org, &env.app, &env.env, run]).await.map_err(Failure::of_read)
    }

    /// Waits for the build's turn, and connects to it; none if it has ended first.
    async fn connect(&self) -> Result<Option<Session>, Failure> {
        let began = Instant::now();
        let mut running_since = None;
        let mut noted = None;
        loop {
            let row = self.row().await?;
            if row.state.has_ended() {
                return Ok(None);
            }
            let is_slow = began.elapsed() > NOTE_DELAY;
            if row.state == RunState::Running {
                let action = Action::Port(FILES_PORT);
                let request = Request {
                    process: None,
                    instance: Some(self.run),
                    action,
                    terminal: None,
                    dry_run: false,
                };
                let mut session = match self.context.client.exec(&self.env.names(), request).await {
                    Err(_) if self.row().await?.state.has_ended() => return Ok(None),
                    session => session.map_err(Failure::of_read)?,
                };
                if let Some(Frame::Started) = session.receiver.next().await {
                    return Ok(Some(session));
                }
                if running_since.get_or_insert_with(Instant::now).elapsed() > SETTLE_TIMEOUT {
                    return Err(Failure::new(
                        Code::Unavailable,
                        "the builder does not answer",
                        "holdfast tasks runs",
                    ));
                }
            } else if is_slow && row.detail != noted {
                noted = row.detail;
                noted.iter().for_each(|why| self.context.form.note(&format!("The build waits: {why}")));
            }
            tokio::time::sleep(if is_slow { 5 * POLL_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }

    /// Why the build has failed, if its host reports that soon.
    async fn end(&self) -> Option<String> {
        let began = Instant::now();
        while began.elapsed() < SETTLE_TIMEOUT {
            let row = self.row().await.ok()?;
            if row.state.has_ended() {
                return row.detail.filter(|_| row.state != RunState::Succeeded);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        None
    }
}

/// Lets `talk` use a session as a stream of bytes.
async fn over<T>(
    Session { sender, mut receiver, .. }: Session,
    talk: impl AsyncFnOnce(DuplexStream) -> T,
) -> T {
    let (near, far) = tokio::io::duplex(4 * CHUNK_BYTES);
    let relay = async {
        let (from, mut to) = tokio::io::split(far);
        let receive = async move {
            while let Some(Frame::Data(bytes)) = receiver.next().await
                && to.write_all(&bytes).await.is_ok()
            {}
            let _talk_has_ended = to.shutdown().await;
        };
        let _ended = tokio::join!(sender.copy(from, Frame::Data), receive);
        std::future::pending().await
    };
    tokio::select! { result = talk(near) => result, never = relay => never }
}

async fn exchange(
    mut builder: DuplexStream,
    order: &Order,
    copy: &Path,
    form: Form,
    steps: &mut Steps,
) -> io::Result<Digest> {
    send(&mut builder, order).await?;
    loop {
        match receive(&mut builder, MESSAGE_BYTES_MAX).await? {
            Update::Wanted(indices) => {
                let mut bytes = 0;
                for index in &indices {
                    let Some((path, Entry::File { size, .. })) = order.entries.get(*index) else { continue };
                    // If the file has changed meanwhile, the builder notices that by its digest.
                    let file = tokio::fs::File::open(copy.join(path)).await?;
                    bytes += tokio::io::copy(&mut file.chain(tokio::io::repeat(0)).take(*size), &mut builder)
                        .await?;
                }
                let all = order.entries.iter().filter(|(_, it)| matches!(it, Entry::File { .. })).count();
                form.note(&format!("Sent {} of {all} files ({})", indices.len(), push::size(bytes)));
            }
            Update::Line(line) => steps.add(line),
            Update::Built(digest) => return Ok(digest),
        }
    }
}
