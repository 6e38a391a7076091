//! The connection between the two agents of a move, and the messages on it.

use crate::{volume_jobs::background, volumes::RecordError};
use holdfast_agent_host::blocking::blocking;
use holdfast_types::{DurationMs, VolumeId, limits::MOVE_PORT};
use holdfast_volume_pool::stream::{Header, Position, TransferError, read_message, write_message};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use socket2::{SockRef, TcpKeepalive};
use std::{
    io,
    net::{Ipv6Addr, Shutdown, SocketAddr, TcpStream},
    sync::Arc,
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// A connection ends when the other host has acknowledged nothing for this long.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(6);
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(1)).with_interval(Duration::from_secs(1));
/// How long an agent whose host answers may be silent, as while it trims a large volume.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(300);
/// The most that waits in the kernel to be sent. With more, the link would stay busy while the sender rests.
const UNSENT_BYTES: u32 = 512 << 10;

/// Asks for the next round.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) from: VolumeId,
    pub(super) to: VolumeId,
    /// What the receiver has durably; `None` if it has nothing.
    pub(super) position: Option<Position>,
}

/// What the source says after a request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Answer {
    /// No round is due yet. Another answer follows.
    Waiting { last_round: Option<DurationMs> },
    /// The records of this round follow.
    Round { header: Header, priority: Priority },
    /// The connection ends for this reason, and the target should try again.
    Refused(String),
    /// The move cannot succeed.
    Failed(String),
}

/// The priority for processor and disk with which both sides work on a round.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Priority {
    Normal,
    /// That of backups.
    Low,
}

/// Why a connection of a move has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum MoveError {
    #[error(transparent)]
    Transfer(#[from] TransferError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Failed(String),
}

/// A connection, which threads use with calls that block. Dropping it makes those calls fail.
pub(super) struct Link(Arc<TcpStream>);

impl MoveError {
    /// Whether another attempt is of no use.
    pub(super) fn is_final(&self) -> bool {
        use holdfast_volume_pool::Error::{Damaged, NoRoom, Unsupported};
        match self {
            Self::Transfer(TransferError::Pool(error)) => {
                matches!(error, Damaged(_) | NoRoom { .. } | Unsupported(_))
            }
            Self::Transfer(TransferError::TooLarge { .. }) | Self::Failed(_) => true,
            Self::Transfer(_) | Self::Record(_) | Self::Refused(_) => false,
        }
    }
}

impl From<holdfast_volume_pool::Error> for MoveError {
    fn from(error: holdfast_volume_pool::Error) -> Self {
        Self::Transfer(error.into())
    }
}

impl From<io::Error> for MoveError {
    fn from(error: io::Error) -> Self {
        Self::Transfer(error.into())
    }
}

impl Priority {
    /// Runs work that blocks at this priority.
    pub(super) async fn run(
        self,
        work: impl FnOnce() -> Result<(), TransferError> + Send + 'static,
    ) -> Result<(), MoveError> {
        let result = match self {
            Self::Normal => Ok(blocking(work).await),
            Self::Low => background(move || Ok(work())).await,
        };
        Ok(result.map_err(|panic| MoveError::Failed(panic.text()))??)
    }
}

impl Link {
    pub(super) fn new(stream: tokio::net::TcpStream) -> io::Result<Self> {
        let stream = stream.into_std()?;
        stream.set_nonblocking(false)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(SILENCE_TIMEOUT))?;
        stream.set_write_timeout(Some(SILENCE_TIMEOUT))?;

        let socket = SockRef::from(&stream);
        socket.set_tcp_keepalive(&KEEPALIVE)?;
        socket.set_tcp_user_timeout(Some(DEAD_PEER_TIMEOUT))?;
        socket.set_tcp_notsent_lowat(UNSENT_BYTES)?;
        Ok(Self(Arc::new(stream)))
    }

    pub(super) fn stream(&self) -> Arc<TcpStream> {
        Arc::clone(&self.0)
    }

    pub(super) async fn read<T: DeserializeOwned + Send + 'static>(&self) -> Result<T, TransferError> {
        let stream = self.stream();
        blocking(move || read_message(&*stream)).await
    }

    pub(super) async fn write(&self, message: impl Serialize + Send + 'static) -> io::Result<()> {
        let stream = self.stream();
        blocking(move || write_message(&*stream, &message)).await
    }

    /// Runs `work` to its end, so that none of its threads is left. After `cancel` its uses of the connection fail.
    pub(super) async fn closing_on<T>(&self, cancel: &CancellationToken, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        if let Some(result) = cancel.run_until_cancelled(&mut work).await {
            return result;
        }
        self.close();
        work.await
    }

    fn close(&self) {
        let _closed_already = self.0.shutdown(Shutdown::Both);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}

/// The address and the port for moves of the node that has this /64. No instance has that address.
pub(super) fn node_address(network: Ipv6Addr) -> SocketAddr {
    (Ipv6Addr::from_bits(network.to_bits() >> 64 << 64 | 1), MOVE_PORT).into()
}
