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
struct RunningBuild<'a> {
    context: &'a Context,
    env: &'a EnvironmentName,
    run: InstanceId,
}

/// Builds an image for the environment `env` on a builder in the cluster, and returns the image's digest.
pub(super) async fn build(
    context: &Context,
    env: &EnvironmentName,
    request: &BuildRequest,
    inputs: &Inputs,
    consent: &Consent,
) -> Result<Digest, Failure> {
    let started_at = Instant::now();
    let scratch = layers::scratch()?;
    let context_copy = inputs.copy_context(scratch.path(), consent)?;
    let entries = file_sync::list(&context_copy).map_err(|error| {
        let what = format!("{} cannot be sent: {error}", inputs.context.display());
        failed(what, "name what the build does not need in .dockerignore")
    })?;
    let order = Order { recipe: inputs.recipe(), entries, reads_notes: true };

    let build = RunningBuild::start(context, env, request).await?;
    let name = inputs.name();
    let mut steps = Steps::new(context.form, format!("Building {name} on the cluster"));

    // There is no session if the build has ended before its builder could be reached.
    let session = build.connect().await?;
    let hint = if session.is_some() { AFTER_FAILURE } else { NOT_STARTED };
    let result = match session {
        Some(session) => {
            with_stream(session, async |stream| {
                exchange(stream, &order, &context_copy, context.form, &mut steps).await
            })
            .await
        }
        None => Err(io::ErrorKind::NotConnected.into()),
    };

    match result {
        Ok(digest) => {
            // Dropping the steps removes them from the terminal.
            drop(steps);
            let took = DurationMs::from_ms(started_at.elapsed().as_millis() as u64);
            context.form.note(&format!("Built {name} in {}", output::span(took)));
            Ok(digest)
        }
        Err(error) => {
            steps.print_all();
            let reported = build.failure_reason().await;
            let why = reported.unwrap_or_else(|| format!("the connection to the builder was lost: {error}"));
            Err(failed(format!("{name} could not be built: {why}"), hint))
        }
    }
}

impl<'a> RunningBuild<'a> {
    async fn start(
        context: &'a Context,
        env: &'a EnvironmentName,
        request: &BuildRequest,
    ) -> Result<Self, Failure> {
        // The build gets a new request id, because one that the user has named is for the apply.
        let receipt =
            context.client.write(routes::BUILD_START, &env.names(), fresh_request_id(), request).await;
        let Some(run) = receipt.map_err(Failure::of_read)?.result.run else {
            return Err(failed("the id of the build could not be read", "run the same command again"));
        };
        Ok(Self { context, env, run })
    }

    async fn row(&self) -> Result<RunRow, Failure> {
        let Self { context, env, run } = self;
        context.client.read(routes::RUN, &[&env.org, &env.app, &env.env, run]).await.map_err(Failure::of_read)
    }

    /// Waits until the build runs, and connects to its builder. Returns `None` if the build ends before that.
    async fn connect(&self) -> Result<Option<Session>, Failure> {
        let started_at = Instant::now();
        let mut running_since = None;
        let mut last_detail = None;
        loop {
            let row = self.row().await?;
            if row.state.has_ended() {
                return Ok(None);
            }

            let is_slow = started_at.elapsed() > NOTE_DELAY;
            if row.state == RunState::Running {
                let Some(mut session) = self.open_session().await? else { return Ok(None) };
                if let Some(Frame::Started) = session.receiver.next().await {
                    return Ok(Some(session));
                }

                // The builder is running but not listening yet. Keep trying for a while after the first attempt.
                let first_attempt = *running_since.get_or_insert_with(Instant::now);
                if first_attempt.elapsed() > SETTLE_TIMEOUT {
                    return Err(Failure::new(
                        Code::Unavailable,
                        "the builder does not answer",
                        "holdfast tasks runs",
                    ));
                }
            } else if is_slow && row.detail != last_detail {
                // The build has been waiting for a while. Tell the user why, each time that the reason changes.
                if let Some(why) = &row.detail {
                    self.context.form.note(&format!("The build waits: {why}"));
                }
                last_detail = row.detail;
            }

            let pause = if is_slow { 5 * POLL_INTERVAL } else { POLL_INTERVAL };
            tokio::time::sleep(pause).await;
        }
    }

    /// Opens a session to the builder's port. Returns `None` if that fails because the build has ended.
    async fn open_session(&self) -> Result<Option<Session>, Failure> {
        let error = match self.context.client.exec(&self.env.names(), self.port_request()).await {
            Ok(session) => return Ok(Some(session)),
            Err(error) => error,
        };

        let row = self.row().await?;
        if row.state.has_ended() { Ok(None) } else { Err(Failure::of_read(error)) }
    }

    /// The request for a connection to the port on which the builder receives files.
    fn port_request(&self) -> Request {
        Request {
            process: None,
            instance: Some(self.run),
            action: Action::Port(FILES_PORT),
            terminal: None,
            dry_run: false,
        }
    }

    /// Why the build has failed, if its host reports that soon.
    async fn failure_reason(&self) -> Option<String> {
        let began = Instant::now();
        while began.elapsed() < SETTLE_TIMEOUT {
            let row = self.row().await.ok()?;
            if row.state.has_ended() {
                return if row.state == RunState::Succeeded { None } else { row.detail };
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        None
    }
}

/// Lets `talk` use a session as a stream of bytes.
async fn with_stream<T>(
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
                    // Exactly `size` bytes are sent. If the file has changed, the builder notices that by its digest.
                    let file = tokio::fs::File::open(copy.join(path)).await?;
                    let mut content = file.chain(tokio::io::repeat(0)).take(*size);
                    bytes += tokio::io::copy(&mut content, &mut builder).await?;
                }

                let file_count =
                    order.entries.iter().filter(|(_, entry)| matches!(entry, Entry::File { .. })).count();
                form.note(&format!("Sent {} of {file_count} files ({})", indices.len(), push::size(bytes)));
            }
            Update::Line(line) => steps.add(line),
            Update::Note(text) => steps.note(&text),
            Update::Built(digest) => return Ok(digest),
        }
    }
}
