//! The process of the relay: `holdfast relay DIRECTORY`. Standard input is its control socket.

use super::{NO, RELAY_CONNECT, Request, YES};
use crate::{process::Process, process::helper};
use holdfast_types::{DurationMs, InstanceId};
use parking_lot::Mutex;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendFlags, SocketFlags, accept_with, recvmsg, send,
};
use std::{
    collections::BTreeMap,
    io::{self, IoSliceMut},
    mem::MaybeUninit,
    net::SocketAddr,
    os::fd::{AsFd, OwnedFd},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::copy_bidirectional_with_sizes,
    net::{TcpListener, TcpStream},
    task::AbortHandle,
    time::timeout,
};

/// The relay's buffer per connection and direction.
const RELAY_BUFFER: usize = 16 << 10;
/// After this long the previous version's relay accepts no new connections.
const RELAY_HANDOVER: DurationMs = DurationMs::from_secs(60);

type Key = (InstanceId, u16);

#[derive(Default)]
struct Relay {
    listening: Mutex<BTreeMap<Key, AbortHandle>>,
    connections: AtomicUsize,
}

/// Relays until it is stopped and the last connection has ended.
///
/// # Errors
/// The socket or the directory cannot be used.
pub fn run(directory: &Path) -> io::Result<()> {
    let runtime = helper::enter(directory)?;
    let control = io::stdin().as_fd().try_clone_to_owned()?;
    let relay = Arc::new(Relay::default());
    let (shared, handle) = (Arc::clone(&relay), runtime.handle().clone());
    std::thread::Builder::new().name("control".into()).spawn(move || {
        loop {
            let Ok(agent) = accept_with(&control, SocketFlags::CLOEXEC) else {
                std::thread::sleep(Duration::from_millis(100));
                continue;
            };
            let _guard = handle.enter();
            let answer = shared.handle(&agent).unwrap_or(NO);
            let _ = send(&agent, answer, SendFlags::NOSIGNAL);
        }
    })?;
    holdfast_rt::block_on(&runtime, async {
        if helper::stop_requested().await? {
            tokio::time::sleep(Duration::from(RELAY_HANDOVER)).await;
        }
        // Its successor has its own listeners now.
        for listener in std::mem::take(&mut *relay.listening.lock()).into_values() {
            listener.abort();
        }
        while relay.connections.load(Ordering::Relaxed) > 0 {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    })
}

impl Relay {
    /// Handles one request of the agent.
    fn handle(self: &Arc<Self>, agent: &OwnedFd) -> io::Result<&'static [u8]> {
        let mut text = [0; 512];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut extra = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::CMSG_CLOEXEC;
        let received = recvmsg(agent, &mut [IoSliceMut::new(&mut text)], &mut extra, flags)?;
        let request: Request = serde_json::from_slice(&text[..received.bytes])?;
        let descriptors = extra.drain().filter_map(|message| match message {
            RecvAncillaryMessage::ScmRights(all) => Some(all),
            _ => None,
        });
        let descriptors: Vec<OwnedFd> = descriptors.flatten().collect();
        let key = (request.instance, request.to.port());
        let Ok([listener, process]) = <[OwnedFd; 2]>::try_from(descriptors) else {
            let is_forwarded = self.listening.lock().get(&key).is_some_and(|task| !task.is_finished());
            return Ok(if is_forwarded { YES } else { NO });
        };
        let (process, listener) = (Process::from_pidfd(process)?, std::net::TcpListener::from(listener));
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let own = Arc::clone(self);
        let serving = tokio::spawn(async move {
            tokio::select! {
                () = process.ended() => {}
                () = own.serve(listener, request.to.into()) => {}
            }
        });
        if let Some(before) = self.listening.lock().insert(key, serving.abort_handle()) {
            before.abort();
        }
        Ok(YES)
    }

    async fn serve(self: Arc<Self>, listener: TcpListener, to: SocketAddr) {
        loop {
            let Ok((client, _)) = listener.accept().await else {
                // Probably too many files are open.
                tokio::time::sleep(Duration::from_millis(10)).await;
                continue;
            };
            let own = Arc::clone(&self);
            own.connections.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                let _ = forward(client, to).await;
                own.connections.fetch_sub(1, Ordering::Relaxed);
            });
        }
    }
}

/// Copies bytes in both directions until both sides have closed.
async fn forward(mut client: TcpStream, to: SocketAddr) -> io::Result<()> {
    let connected = timeout(Duration::from(RELAY_CONNECT), TcpStream::connect(to)).await;
    let Ok(Ok(mut app)) = connected else {
        // The client gets a reset, as from a closed port.
        return client.set_zero_linger();
    };
    client.set_nodelay(true)?;
    app.set_nodelay(true)?;
    copy_bidirectional_with_sizes(&mut client, &mut app, RELAY_BUFFER, RELAY_BUFFER).await?;
    Ok(())
}
