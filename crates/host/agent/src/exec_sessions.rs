//! Exec sessions: runs the command of a grant, or connects to its port, and passes the streams. See [`holdfast_api::exec`].

use crate::{
    instance::subsystems::Subsystems,
    runtime::{Exec, Execution, INPUT_BYTES, Resize, SessionStreams, Streams, Unrunnable},
};
use bytes::{Bytes, BytesMut};
use futures_util::future::OptionFuture;
use holdfast_agent_host::{
    command::AGENT_COMMAND_TIMEOUT,
    started::Started,
    tenant::{Slot, Tenant, TenantPool},
};
use holdfast_api::{
    Code, Problem,
    exec::{Action, CHUNK_BYTES, Frame, Grant, Receiver, Sender, Session},
};
use holdfast_os::{OsRandom, OverShare, Random as _};
use holdfast_types::{
    DurationMs,
    plan::InstanceSpec,
    run::Attached,
    sleep::{WAKE_TIMEOUT, WakeAnswer, WakeCause},
};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Commands that an agent runs for users at once.
const COMMANDS: usize = 64;
/// Connections that an agent forwards at once.
const CONNECTIONS: usize = 256;
/// How long a port may take to accept a connection.
const CONNECT_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// How long to wait for the end of the output after a command has ended. It may have given its streams to the app.
const OUTPUT_WAIT: Duration = Duration::from_millis(200);
/// The shells that are tried, in this order.
const SHELLS: [&str; 3] = ["bash", "sh", "/bin/sh"];

/// The sessions of an agent. Orgs, apps and environments have shares, and users within those.
#[derive(Clone)]
pub(crate) struct Sessions {
    commands: TenantPool,
    connections: TenantPool,
}

impl Default for Sessions {
    fn default() -> Self {
        Self {
            commands: TenantPool::new("exec commands on this node", COMMANDS),
            connections: TenantPool::new("forwarded connections on this node", CONNECTIONS),
        }
    }
}

impl Sessions {
    /// Serves a session until its client has left.
    pub(crate) async fn serve(&self, shared: &Subsystems, Session { grant, sender, mut receiver }: Session) {
        let mut slot = None;
        let work = async {
            let started = Started::read(&shared.paths.instance(grant.instance));
            let Some(Started { spec, .. }) = started else {
                return not_running(&grant);
            };
            match self.take(&grant, &spec) {
                Ok(taken) => slot = Some(taken),
                Err(over) => {
                    return Problem::new(Code::StreamLimit, over.to_string()).with_hint("close one").into();
                }
            }
            let mut hold = shared.sleepers.hold(spec.env_id, WakeCause::Session);
            match timeout(WAKE_TIMEOUT.into(), hold.answer_after(WakeAnswer::Waking)).await {
                _ if shared.runtime.has_processes(grant.instance) => {}
                Ok(WakeAnswer::PoolFull) => return pool_full(),
                _ => return not_running(&grant),
            }
            let ended = match &grant.action {
                Action::Port(port) => forward(shared, &grant, &spec, *port, (&sender, &mut receiver)).await,
                Action::Import => {
                    let import =
                        shared.imports.run(&shared.volumes, grant.instance, &spec, &sender, &mut receiver);
                    Ok(Box::pin(import).await)
                }
                _ => match start(shared, &grant, &spec).await {
                    Ok(execution) => run(execution, &sender, &mut receiver).await,
                    Err(error) => return not_started(&grant, &error),
                },
            };
            ended.unwrap_or_else(|error| Problem::new(Code::Unavailable, error.to_string()).into())
        };
        tokio::select! {
            last = work => sender.send(last).await,
            // An import has to clean up when its client leaves.
            () = sender.closed(), if grant.action != Action::Import => return,
        }
        // Closing first could discard what the client has not read.
        sender.closed().await;
        drop(slot);
    }

    fn take(&self, grant: &Grant, spec: &InstanceSpec) -> Result<Slot, OverShare> {
        let mut holders = Tenant::of(spec).holders().to_vec();
        holders.push(format!("{} in {}/{}/{}", grant.user, spec.org, spec.app, spec.env));
        let pool = if matches!(grant.action, Action::Port(_)) { &self.connections } else { &self.commands };
        pool.try_take_nested(&holders)
    }
}

/// Starts the command or shell that `grant` allows in an instance, or attaches to the instance's own program.
async fn start(shared: &Subsystems, grant: &Grant, spec: &InstanceSpec) -> io::Result<Box<dyn Execution>> {
    let tenant = Tenant::of(spec);
    let commands = match &grant.action {
        Action::Command(command) => vec![command.clone()],
        _ => SHELLS.map(|shell| vec![shell.to_owned()]).into(),
    };
    let starting = async {
        let _turn = shared.starts.take(tenant.holders()).await;
        if grant.action == Action::Attach {
            let has_terminal = spec.attached() == Some(Attached::Terminal);
            let terminal = if has_terminal { grant.terminal.as_ref() } else { None };
            return shared.runtime.attach(grant.instance, terminal.map(|terminal| terminal.size)).await;
        }

        // The next shell is tried only if the image cannot run this one.
        let mut result = Err(io::ErrorKind::NotFound.into());
        for command in &commands {
            let name = format!("exec-{:x}", OsRandom.u128());
            let streams = Streams::Session(grant.terminal.clone());
            result = shared.runtime.exec(grant.instance, Exec { name: &name, command, streams }).await;
            let is_unrunnable = result.as_ref().is_err_and(|error| Unrunnable::of(error).is_some());
            if !is_unrunnable {
                break;
            }
        }
        result
    };
    timeout(AGENT_COMMAND_TIMEOUT.into(), starting).await?
}

/// The last frame for an instance that has ended.
fn not_running(grant: &Grant) -> Frame {
    Problem::new(Code::Conflict, format!("instance {} is not running", grant.instance)).into()
}

/// The last frame for an instance that cannot wake.
fn pool_full() -> Frame {
    let detail =
        "the app is asleep, and other apps of your org use all memory that its host has for sleeping apps";
    Problem::new(Code::Unavailable, detail).with_hint("try again when one of them is idle").into()
}

/// The last frame for a command that was not started.
fn not_started(grant: &Grant, error: &io::Error) -> Frame {
    match Unrunnable::of(error) {
        Some(_) if grant.action == Action::Shell => {
            let process = &grant.process;
            let detail = format!(
                "the image of {process} has no shell (bash or sh); run one of its programs: holdfast exec {process} -- CMD"
            );
            Frame::Unrunnable { code: 127, detail }
        }
        Some(why) => Frame::Unrunnable { code: why.exit_code(), detail: why.to_string() },
        None => Problem::new(Code::Unavailable, format!("the command was not started: {error}")).into(),
    }
}

/// A command with a client. A run outlives its server and its agent, unless that cuts off the input that it was reading.
struct Attended<'a> {
    execution: Box<dyn Execution>,
    sender: &'a Sender,
    is_amid_input: &'a AtomicBool,
}

impl Drop for Attended<'_> {
    fn drop(&mut self) {
        if !self.sender.has_left() && !self.is_amid_input.load(Relaxed) {
            self.execution.detach();
        }
    }
}

/// Relays the input and output of a command until it has exited and all of its output is sent. Returns the exit frame.
async fn run(mut started: Box<dyn Execution>, sender: &Sender, receiver: &mut Receiver) -> io::Result<Frame> {
    let SessionStreams { input, output, errors, resize } =
        started.take_streams().ok_or(io::ErrorKind::Unsupported)?;
    let mut input = Some(input);
    let is_amid_input = AtomicBool::new(false);

    // `attended` is declared after `input`, so it is dropped first. If the client vanishes, the command is therefore
    // killed before its input closes, and cannot mistake a truncated input for a complete one.
    let mut attended = Attended { execution: started, sender, is_amid_input: &is_amid_input };

    sender.send(Frame::Started).await;
    let exited = CancellationToken::new();
    let hung_up = CancellationToken::new();

    // The four futures below run concurrently. `feed` never finishes, so only the other three end the session.
    let exit = async {
        let code = attended.execution.wait().await;
        exited.cancel();
        code
    };
    let output = async {
        send_output(output, Frame::Data, sender, &exited).await;
        // Stop feeding a terminal when its output ends. No process has it open any more, so writes would spin.
        let has_terminal = resize.is_some();
        if has_terminal {
            hung_up.cancel();
        }
    };
    let errors = OptionFuture::from(errors.map(|errors| send_output(errors, Frame::Stderr, sender, &exited)));
    let feed = async {
        hung_up.run_until_cancelled(feed(&mut input, &is_amid_input, resize.as_ref(), receiver)).await;
        std::future::pending().await
    };

    tokio::select! {
        (exit_code, (), _) = futures_util::future::join3(exit, output, errors) => {
            let exit_code = exit_code?;
            Ok(Frame::Exit(exit_code.0 as u8))
        }
        never = feed => never,
    }
}

async fn send_output(
    mut from: impl AsyncRead + Unpin,
    stream: fn(Bytes) -> Frame,
    sender: &Sender,
    exited: &CancellationToken,
) {
    loop {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        let late = async {
            exited.cancelled().await;
            sleep(OUTPUT_WAIT).await;
        };
        let read = tokio::select! {
            biased;
            read = from.read_buf(&mut chunk) => read,
            () = late => return,
        };
        // A terminal ends with an error.
        let Ok(1..) = read else { return };
        sender.send(stream(chunk.freeze())).await;
    }
}

/// Passes the client's frames to a command. Input that the command does not want any more is dropped.
async fn feed(
    input: &mut Option<impl AsyncWrite + Unpin>,
    is_amid_input: &AtomicBool,
    resize: Option<&Resize>,
    receiver: &mut Receiver,
) {
    while let Some(frame) = receiver.next().await {
        match (frame, input.as_mut(), resize) {
            (Frame::Data(bytes), Some(input), _) => {
                is_amid_input.store(resize.is_none(), Relaxed);
                for chunk in bytes.chunks(INPUT_BYTES) {
                    let _not_wanted = input.write_all(chunk).await;
                }
            }
            (Frame::Eof, ..) => {
                is_amid_input.store(false, Relaxed);
                *input = None;
            }
            (Frame::Resize(size), _, Some(resize)) => resize(size),
            _ => {}
        }
    }
}

/// Connects to a port of an instance, and relays the connection until both sides have closed it.
async fn forward(
    shared: &Subsystems,
    grant: &Grant,
    spec: &InstanceSpec,
    port: u16,
    (sender, receiver): (&Sender, &mut Receiver),
) -> io::Result<Frame> {
    let in_time = timeout(CONNECT_TIMEOUT.into(), connect(shared, grant, spec, port)).await;
    let connected = in_time.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let mut stream = match connected {
        Ok(stream) => stream,
        Err(_) if !shared.runtime.has_processes(grant.instance) => return Ok(not_running(grant)),
        Err(error) => return Err(port_error(grant, port, &error)),
    };
    stream.set_nodelay(true)?;

    // With a linger time of zero, closing the socket sends a reset. The app can then tell an interrupted stream from a
    // complete one. The normal close is restored at the end.
    rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
    sender.send(Frame::Started).await;

    let (from_app, mut to_app) = stream.split();
    let output = async {
        sender.copy(from_app, Frame::Data).await?;
        sender.send(Frame::Eof).await;
        Ok(())
    };
    let input = async {
        loop {
            let Some(frame) = receiver.next().await else {
                return Err(io::Error::from(io::ErrorKind::ConnectionAborted));
            };
            // Any other frame ends the client's input.
            let Frame::Data(bytes) = frame else { break };

            // A failed write is no error: the app has closed the connection, and its output must still be delivered.
            if to_app.write_all(&bytes).await.is_err() {
                break;
            }
        }
        let _ = to_app.shutdown().await;
        Ok(())
    };
    tokio::try_join!(output, input).map_err(|error| port_error(grant, port, &error))?;

    rustix::net::sockopt::set_socket_linger(&stream, None)?;
    Ok(Frame::Exit(0))
}

fn port_error(grant: &Grant, port: u16, error: &io::Error) -> io::Error {
    io::Error::other(format!("port {port} of {} {}: {error}", grant.process, grant.instance))
}

/// Connects to the first address of the instance that has a listener on this port.
async fn connect(
    shared: &Subsystems,
    grant: &Grant,
    spec: &InstanceSpec,
    port: u16,
) -> io::Result<TcpStream> {
    let mut other_addresses = vec![IpAddr::from(Ipv6Addr::LOCALHOST), spec.address.into()];
    if let Some(endpoint) = shared.network.addresses.of(grant.instance) {
        other_addresses.push(endpoint.address.into());
    }

    // If all addresses fail, the error of the first one is returned.
    let mut connected = shared.runtime.connect(grant.instance, (Ipv4Addr::LOCALHOST, port).into()).await;
    for address in other_addresses {
        if connected.is_err()
            && let Ok(stream) = shared.runtime.connect(grant.instance, (address, port).into()).await
        {
            connected = Ok(stream);
        }
    }

    if connected.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        // The container's first process leaves the namespace before the others have ended, and QEMU takes a while.
        shared.runtime.wait(grant.instance).await;
    }
    connected
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::InstanceId;

    #[test]
    fn user_at_its_share_leaves_room_for_others() {
        let sessions = Sessions::default();
        let spec = crate::fixtures::spec(5);
        let take = |user: &str, action| {
            let instance = InstanceId::from_u128(1);
            let process = spec.process.clone();
            sessions.take(&Grant { instance, process, user: user.into(), action, terminal: None }, &spec)
        };
        let _held: Vec<_> = std::iter::from_fn(|| take("ann", Action::Shell).ok()).collect();
        assert!(take("ann", Action::Shell).expect_err("at its share").holder.starts_with("ann "));
        assert!(take("bob", Action::Shell).is_ok() && take("ann", Action::Port(80)).is_ok());
    }
}
