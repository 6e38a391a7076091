//! `port-forward`: a port of this machine that leads to one instance, and then to its successor. Each connection is a session
//! of its own.

use super::{Session, exchange, exit_code, io_failure, open};
use crate::{
    commands::short_ids::{self, IdArg},
    context::Context,
    failure::Failure,
    output,
};
use clap::Args;
use futures_util::{StreamExt as _, future::select_all, stream::FuturesUnordered};
use holdfast_api::{
    Code,
    exec::{Action, Frame, Grant, Request},
};
use holdfast_types::{InstanceId, Name};
use serde_json::json;
use std::{
    cell::Cell,
    io,
    net::{Ipv4Addr, Ipv6Addr},
    time::Duration,
};
use tokio::net::{TcpListener, TcpStream};

/// Connections that are forwarded at once; further ones wait.
const CONNECTIONS: usize = 256;

#[derive(Debug, Args)]
pub struct PortForwardArgs {
    /// The process
    #[arg(value_parser = crate::commands::process_name::parse)]
    process: Name,
    /// The port in the instance. To use another port on this machine, write that first, as in 15432:5432. A local port of
    /// 0 picks a free one
    #[arg(value_name = "[LOCAL:]REMOTE", value_parser = ports)]
    ports: (u16, u16),
    /// The instance, as `holdfast ps` lists it [default: a ready one, and another when that has ended]
    #[arg(long, value_name = "ID")]
    instance: Option<IdArg<InstanceId>>,
}

/// Where new connections go.
struct Destination {
    request: Request,
    /// The instance of the last connection. Connections stay with it while it runs.
    instance: Cell<InstanceId>,
}

fn ports(text: &str) -> Result<(u16, u16), &'static str> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    match (local.parse(), remote.parse()) {
        (Ok(local), Ok(remote)) if remote != 0 => Ok((local, remote)),
        _ => Err("must be a port, as in 5432, or LOCAL:REMOTE, as in 15432:5432"),
    }
}

/// Forwards a local port to a port of an instance. Runs until the user interrupts it, the token becomes invalid, or the
/// process or the named instance is gone.
pub async fn run(context: &Context, args: PortForwardArgs) -> Result<(), Failure> {
    let PortForwardArgs { process, ports: (requested_port, remote_port), instance } = args;
    let named_instance = short_ids::instance(context, instance).await?;

    // Start with a dry run. It chooses the instance, and reports a refusal before the local port is opened.
    let action = Action::Port(remote_port);
    let request =
        Request { process: Some(process), instance: named_instance, action, terminal: None, dry_run: true };
    let Grant { instance, process, .. } = open(context, request.clone()).await?.grant;
    let destination =
        Destination { request: Request { dry_run: false, ..request }, instance: Cell::new(instance) };

    let (local_port, listeners) = listen(requested_port).await.map_err(|error| {
        let hint = format!("choose another local port: holdfast port-forward {process} 0:{remote_port}");
        io_failure(&format!("listen on port {requested_port}"), &error).with_hint(hint)
    })?;
    let address = format!("{}:{local_port}", Ipv4Addr::LOCALHOST);
    context.form.result(&json!({ "address": address, "instance": instance, "port": remote_port }), || {
        format!("forwarding {address} to port {remote_port} of {process} {}", output::handle(instance))
    });

    let mut connections = FuturesUnordered::new();
    loop {
        let accept = select_all(listeners.iter().map(|listener| Box::pin(listener.accept())));
        tokio::select! {
            (accepted, ..) = accept, if connections.len() < CONNECTIONS => {
                let (stream, _) = accepted.map_err(|error| io_failure("accept a connection", &error))?;
                connections.push(forward(context, &destination, stream));
            }
            Some(ended) = connections.next() => {
                // A failed connection is only a warning, unless no later connection can succeed either.
                let Err(failure) = ended else { continue };
                if destination.is_unreachable_for_good(failure.problem.code) {
                    return Err(failure);
                }
                output::note(&format!("warning: {}", output::plain(&failure.problem.detail)));
            }
        }
    }
}

impl Destination {
    /// Opens a session. If the instance has ended, and the user has not named it, another one of the process takes its place.
    async fn open(&self, context: &Context) -> Result<Session, Failure> {
        let last = Request { instance: Some(self.instance.get()), ..self.request.clone() };
        let failure = match open(context, last).await {
            Ok(session) => return Ok(session),
            Err(failure) => failure,
        };
        let has_ended = matches!(failure.problem.code, Code::NotFound | Code::Conflict);
        if !has_ended || self.request.instance.is_some() {
            return Err(failure);
        }

        let session = open(context, self.request.clone()).await?;
        let Grant { instance, process, .. } = &session.grant;
        if self.instance.replace(*instance) != *instance {
            output::note(&format!("now forwarding to {process} {}", output::handle(*instance)));
        }
        Ok(session)
    }

    /// Whether later connections would fail in the same way. A process may have no instance for a while.
    const fn is_unreachable_for_good(&self, code: Code) -> bool {
        match code {
            Code::NotFound | Code::NoSuchProcess | Code::Unauthenticated | Code::Forbidden => true,
            Code::Conflict => self.request.instance.is_some(),
            _ => false,
        }
    }
}

/// Listens on both addresses of `localhost`, if this machine has IPv6.
async fn listen(port: u16) -> io::Result<(u16, Vec<TcpListener>)> {
    let ipv4 = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    let port = ipv4.local_addr()?.port();
    match TcpListener::bind((Ipv6Addr::LOCALHOST, port)).await {
        // Clients of `localhost` would reach the other program.
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(error),
        Err(_) => Ok((port, vec![ipv4])),
        Ok(ipv6) => Ok((port, vec![ipv4, ipv6])),
    }
}

async fn forward(context: &Context, destination: &Destination, mut stream: TcpStream) -> Result<(), Failure> {
    let _best_effort = stream.set_nodelay(true);
    let (input, output) = stream.split();
    let forwarded = async {
        let mut session = destination.open(context).await?;
        match session.receiver.next().await {
            Some(Frame::Started) => exchange(session, input, output).await,
            last => exit_code(last),
        }
    };
    forwarded.await.map(drop).inspect_err(|_| {
        // A reset, so that a stream that was cut does not look complete.
        let _best_effort = rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO));
    })
}
