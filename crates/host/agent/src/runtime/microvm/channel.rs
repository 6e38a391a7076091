//! The agent's requests to a guest, each on a connection of its own. Callers bound how long they wait.

use crate::runtime::{Exec, Execution, ExitCode, Namespace, SessionStreams, Streams};
use async_trait::async_trait;
use holdfast_agent_host::pidfd::Process;
use holdfast_api::exec::Size;
use holdfast_guest::protocol::{self, Command, Reply, Request};
use rustix::net::SendFlags;
use socket2::{SockRef, TcpKeepalive};
use std::{
    fs::File,
    io::{self, BufReader},
    net::Shutdown,
    os::fd::OwnedFd,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, unix::pipe},
    sync::watch,
};

/// A guest that is gone closes nothing. Its connections end after 40 s, which is longer than one may be silent.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(5))
    .with_interval(Duration::from_secs(5))
    .with_retries(7);

async fn send(namespace: &Namespace, request: &Request) -> io::Result<TcpStream> {
    let mut stream = namespace.connect(protocol::GUEST.into()).await?;
    let mut bytes = Vec::new();
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
    protocol::send(&mut bytes, request)?;
    stream.write_all(&bytes).await.map(|()| stream)
}

/// Sends a request, and returns its connection if it has worked.
pub(super) async fn open(namespace: &Namespace, request: &Request) -> io::Result<TcpStream> {
    let mut stream = send(namespace, request).await?;
    let mut header = [0; protocol::HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let mut payload = vec![0; protocol::length(header, protocol::FROM_GUEST_BYTES)?];
    stream.read_exact(&mut payload).await?;
    protocol::parse::<Reply>(&payload)?.into_result().map(|()| stream)
}

fn into_blocking(stream: TcpStream) -> io::Result<Arc<std::net::TcpStream>> {
    let stream = stream.into_std()?;
    stream.set_nonblocking(false).map(|()| Arc::new(stream))
}

/// A command in a guest. Threads pass its streams, which are pipes that may block.
pub(super) struct GuestExec {
    shim: Process,
    /// The command's connection, then that of its input.
    connections: Vec<Arc<std::net::TcpStream>>,
    /// Set when all of its output is in the pipes.
    exit: watch::Receiver<Option<Result<ExitCode, String>>>,
    streams: Option<SessionStreams>,
}

/// The ends of a command's pipes that the agent's threads read and write for the guest.
struct CommandEnds {
    stdin: Option<OwnedFd>,
    stdout: OwnedFd,
    stderr: OwnedFd,
}

impl GuestExec {
    /// Starts a command in a guest, and the threads that pass its input and output.
    pub(super) async fn start(shim: Process, namespace: &Namespace, exec: Exec<'_>) -> io::Result<Self> {
        let mut command =
            Command { name: exec.name.to_owned(), args: exec.command.to_vec(), ..Command::default() };
        let (ends, mut streams) = match exec.streams {
            Streams::Pipes { stdin, stdout, stderr } => (CommandEnds { stdin, stdout, stderr }, None),
            Streams::Session(terminal) => {
                command.is_session = true;
                if let Some(terminal) = terminal {
                    command.terminal = Some((terminal.size.rows, terminal.size.columns));
                    command.term = Some(terminal.term);
                }
                let (ends, streams) = session_pipes()?;
                (ends, Some(streams))
            }
        };
        let CommandEnds { stdin, stdout, stderr } = ends;
        command.has_input = stdin.is_some();
        let has_terminal = command.terminal.is_some();

        // The threads below use blocking sockets.
        let stream = open(namespace, &Request::Exec(command)).await?;
        let connection = into_blocking(stream)?;
        if has_terminal && let Some(streams) = &mut streams {
            let connection = Arc::clone(&connection);
            streams.resize = Some(Box::new(move |size| send_resize(&connection, size)));
        }

        // One thread relays the output, and then publishes how the command has ended.
        let (exit_sender, exit) = watch::channel(None);
        let mut started = Self { shim, connections: vec![Arc::clone(&connection)], exit, streams };
        thread().spawn(move || {
            let outcome = relay(&connection, stdout, stderr);
            exit_sender.send(Some(outcome))
        })?;

        // The input has a connection and a thread of its own.
        if let Some(stdin) = stdin {
            let stream = send(namespace, &Request::Input(exec.name.to_owned())).await?;
            let input = into_blocking(stream)?;
            // With a linger time of zero, the connection is reset if the agent is killed. The command can then tell
            // that its input is incomplete.
            SockRef::from(&*input).set_linger(Some(Duration::ZERO))?;
            started.connections.push(Arc::clone(&input));
            thread().spawn(move || {
                copy(stdin, &input)?;
                input.shutdown(Shutdown::Write)
            })?;
        }
        Ok(started)
    }

    fn close(&self) {
        for connection in &self.connections {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}

/// Makes the pipes between a session and its command.
fn session_pipes() -> io::Result<(CommandEnds, SessionStreams)> {
    let (input, stdin) = pipe::pipe()?;
    let (stdout, output) = pipe::pipe()?;
    let (stderr, errors) = pipe::pipe()?;
    let ends = CommandEnds {
        stdin: Some(stdin.into_blocking_fd()?),
        stdout: stdout.into_blocking_fd()?,
        stderr: stderr.into_blocking_fd()?,
    };
    let streams = SessionStreams {
        input: Box::new(input),
        output: Box::new(output),
        errors: Some(Box::new(errors)),
        resize: None,
    };
    Ok((ends, streams))
}

fn send_resize(connection: &std::net::TcpStream, Size { rows, columns }: Size) {
    let mut bytes = Vec::new();
    let _ = protocol::send(&mut bytes, &Request::Resize(rows, columns));
    // A guest that does not read must not hold up the agent.
    let _ = rustix::net::send(connection, &bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
}

fn thread() -> std::thread::Builder {
    std::thread::Builder::new().name("guest-exec".into()).stack_size(256 << 10)
}

fn relay(from: &std::net::TcpStream, stdout: OwnedFd, stderr: OwnedFd) -> Result<ExitCode, String> {
    match protocol::relay(&mut BufReader::new(from), &mut File::from(stdout), &mut File::from(stderr)) {
        Ok(Reply::Exited(code)) => Ok(ExitCode(code.into())),
        Ok(_) => Err("its microVM has not reported its end".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Not `io::copy`, whose `splice` would keep the pipe locked while the guest does not read.
fn copy(from: OwnedFd, mut to: &std::net::TcpStream) -> io::Result<()> {
    let mut from = File::from(from);
    let mut chunk = vec![0; crate::runtime::INPUT_BYTES];
    loop {
        match io::Read::read(&mut from, &mut chunk)? {
            0 => return Ok(()),
            length => io::Write::write_all(&mut to, &chunk[..length])?,
        }
    }
}

#[async_trait]
impl Execution for GuestExec {
    async fn wait(&mut self) -> io::Result<ExitCode> {
        let mut exit = self.exit.clone();
        tokio::select! {
            _ = exit.wait_for(Option::is_some) => {}
            // What has arrived is still read.
            () = self.shim.ended() => self.close(),
        }
        let ended = exit.wait_for(Option::is_some).await.map_err(io::Error::other)?.clone();
        match ended.expect("it was waited for") {
            Err(_) if self.shim.has_ended() => Ok(ExitCode(128 + libc::SIGKILL)),
            ended => ended.map_err(io::Error::other),
        }
    }

    fn take_streams(&mut self) -> Option<SessionStreams> {
        self.streams.take()
    }
}

impl Drop for GuestExec {
    fn drop(&mut self) {
        self.close();
    }
}
