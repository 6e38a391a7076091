//! Copies of files into and out of volumes.
//!
//! A copy is a tar archive in frames, which servers pass on unchanged. A frame is a byte for its kind, the length of its
//! content in four bytes (big-endian), and the content. A stream without a last frame is broken, however its connection
//! has ended.

use bytes::{Buf, Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use holdfast_types::{DurationMs, EnvId, InstanceId, Name, VolumeId, limits};
use serde::{Deserialize, Serialize};
use std::{
    fmt::Display,
    io::{self, BufWriter, Read, Write},
    pin::pin,
};
use tokio::{sync::mpsc, time::timeout};

/// The largest piece of such a copy.
const VOLUME_COPY_CHUNK_BYTES: usize = 256 << 10;
/// The media type of frames.
pub const MEDIA: &str = "application/octet-stream";
/// A copy that makes no progress for this long fails.
pub const VOLUME_COPY_STALL: DurationMs = DurationMs::from_secs(300);

/// The parameters of a copy into or out of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CopyQuery {
    /// The path in the volume; its top if empty.
    pub path: String,
    /// Files get the owners that the archive names, not that of the directory that they are copied into.
    pub keep_owners: bool,
    /// Files are copied out of the snapshot with this number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<u32>,
    /// Files are copied out of the backup whose id begins so, or the `latest`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
}

/// What a copy reads instead of the volume as it is now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopySource {
    /// The volume's snapshot with this number.
    Snapshot(u32),
    /// The files come from a backup in the volume's history.
    Backup {
        /// The URL of the repository.
        repository: String,
        /// The id of the backup.
        id: String,
    },
}

/// The direction of a copy, as seen from the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// The client's files are copied into the volume.
    In,
    /// The volume's files are copied to the client.
    Out,
}

/// The parameters of a read of a layer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LayerQuery {
    /// The path in the instance; its root if empty.
    pub path: String,
    /// The files are those that the instance had before it got a fresh layer.
    pub before_reset: bool,
    /// The frames have a listing of the directory, as text, and no archive.
    pub list: bool,
    /// For an instance that has ended: the node that keeps its layer, as the list of layers names it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<Name>,
    /// For such an instance: the number of its release, from the same list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<u32>,
}

/// What has the files of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyOf {
    /// A volume.
    Volume(VolumeId),
    /// The writable layer of an instance. Files are only copied out of it.
    Layer(LayerRead),
}

/// A read of the writable layer of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerRead {
    /// The instance that has written it.
    pub instance: InstanceId,
    /// The environment that the client may read. The agent refuses the layer of another one.
    pub env: EnvId,
    /// The number of the release that the client may read. The agent refuses the layer of another one too.
    pub release: u32,
    /// From [`LayerQuery::before_reset`].
    pub before_reset: bool,
    /// From [`LayerQuery::list`].
    pub list: bool,
}

/// A request to an agent for a copy. It answers with frames, at the same path as for a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyAsk {
    /// The number to respond with.
    pub ask: u64,
    /// What files are copied into or out of.
    #[serde(flatten)]
    pub of: CopyOf,
    /// Whether files go into the volume or out of it.
    pub direction: Direction,
    /// The path in the volume, from [`CopyQuery::path`].
    pub path: String,
    /// Whether files keep their owners, from [`CopyQuery::keep_owners`].
    pub keep_owners: bool,
    /// A snapshot or a backup to read, instead of the present files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<CopySource>,
    /// The server at which the client waits; see [`crate::exec::Ask::server`].
    pub server: Option<String>,
}

/// A part of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// Kind 0: bytes of the archive. Without any it keeps the connection open.
    Data(Bytes),
    /// Kind 1, last: all was sent, or all was stored.
    End,
    /// Kind 2, last: it has failed on the way.
    Failed(String),
    /// Kind 3, last: it was not begun.
    Refused(String),
}

impl Frame {
    fn encode(&self) -> Bytes {
        let (kind, content) = match self {
            Self::Data(bytes) => (0, &bytes[..]),
            Self::End => (1, &[][..]),
            Self::Failed(why) => (2, why.as_bytes()),
            Self::Refused(why) => (3, why.as_bytes()),
        };
        let content = &content[..content.len().min(VOLUME_COPY_CHUNK_BYTES)];
        [&[kind][..], &(content.len() as u32).to_be_bytes(), content].concat().into()
    }
}

/// Encodes frames, with empty ones between them in pauses: proxies close idle connections.
pub fn encode(frames: mpsc::Receiver<Frame>) -> impl Stream<Item = Bytes> + Send + 'static {
    stream::unfold(frames, |mut frames| async move {
        let next = timeout(limits::STREAM_PING.into(), frames.recv()).await;
        Some((next.unwrap_or(Some(Frame::Data(Bytes::new())))?.encode(), frames))
    })
}

/// Reads the next frame. `buffer` has what was read beyond the last one.
///
/// # Errors
/// Why the stream is broken.
pub async fn next_frame<E: Display>(
    bytes: &mut (impl Stream<Item = Result<Bytes, E>> + Unpin),
    buffer: &mut BytesMut,
) -> Result<Frame, String> {
    loop {
        if let Some(frame) = take_frame(buffer)? {
            return Ok(frame);
        }
        match timeout(VOLUME_COPY_STALL.into(), bytes.next()).await {
            Ok(Some(piece)) => buffer.extend_from_slice(&piece.map_err(|error| error.to_string())?),
            Ok(None) => return Err("the stream ended unexpectedly".into()),
            Err(_) => return Err(format!("no data received for {VOLUME_COPY_STALL}")),
        }
    }
}

/// Takes the first frame out of the buffer, if all of it is there.
fn take_frame(buffer: &mut BytesMut) -> Result<Option<Frame>, &'static str> {
    /// One byte for the kind, and four for the length.
    const HEADER: usize = 5;

    let Some(&[kind, length_bytes @ ..]) = buffer.first_chunk::<HEADER>() else { return Ok(None) };
    let length = u32::from_be_bytes(length_bytes) as usize;
    if kind > 3 || length > VOLUME_COPY_CHUNK_BYTES {
        return Err("invalid frame in the copy stream");
    }
    if buffer.len() < HEADER + length {
        return Ok(None);
    }

    let content = buffer.split_to(HEADER + length).freeze().slice(HEADER..);
    Ok(Some(match kind {
        0 => Frame::Data(content),
        1 => Frame::End,
        2 => Frame::Failed(String::from_utf8_lossy(&content).into_owned()),
        _ => Frame::Refused(String::from_utf8_lossy(&content).into_owned()),
    }))
}

/// The frames of what `write` writes on a thread of its own. Its writes fail once the stream is dropped.
pub fn produce(
    write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> impl Stream<Item = Bytes> + Send + 'static {
    let (sender, frames) = mpsc::channel(limits::AGENT_BUFFERED_CHUNKS_MAX);
    std::thread::spawn(move || {
        let mut writer = BufWriter::with_capacity(VOLUME_COPY_CHUNK_BYTES, FrameWriter(&sender));
        let written = write(&mut writer).and_then(|()| writer.flush());
        // After a failure, what is buffered must not make the archive look whole.
        drop(writer.into_parts());
        let last_frame = match written {
            Ok(()) => Frame::End,
            Err(error) => Frame::Failed(error.to_string()),
        };
        let _receiver_dropped = sender.blocking_send(last_frame);
    });
    encode(frames)
}

struct FrameWriter<'a>(&'a mpsc::Sender<Frame>);

impl Write for FrameWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(VOLUME_COPY_CHUNK_BYTES)];
        let sent = self.0.blocking_send(Frame::Data(Bytes::copy_from_slice(piece)));
        sent.map(|()| piece.len()).map_err(|_| io::Error::other("the receiver of the copy is gone"))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Decodes a stream of frames, and lets `read` consume their data on a blocking thread.
///
/// # Errors
/// The stream broke, its sender reported a failure, or `read` failed.
pub async fn consume<E: Display>(
    bytes: impl Stream<Item = Result<Bytes, E>>,
    read: impl FnOnce(&mut dyn Read) -> io::Result<()> + Send + 'static,
) -> Result<(), String> {
    let (sender, pieces) = mpsc::channel(limits::AGENT_BUFFERED_CHUNKS_MAX);
    let reading = tokio::task::spawn_blocking(move || {
        let mut reader = Receiving { pieces, piece: Bytes::new() };
        read(&mut reader)?;
        // The rest of the stream is read too, so that a late failure of its sender is seen.
        io::copy(&mut reader, &mut io::sink())
    });

    let mut bytes = pin!(bytes);
    let mut buffer = BytesMut::new();
    let stream_result = loop {
        match next_frame(&mut bytes, &mut buffer).await {
            Ok(Frame::Data(piece)) => {
                // Sending fails only if `read` has failed, whose error is returned below.
                if sender.send(piece).await.is_err() {
                    break Ok(());
                }
            }
            Ok(Frame::End) => break Ok(()),
            Ok(Frame::Failed(why) | Frame::Refused(why)) | Err(why) => break Err(why),
        }
    };
    drop(sender);

    // An error of the stream is reported first, because it may be the cause of an error in `read`.
    let read_result = reading.await.map_err(|error| error.to_string())?;
    stream_result?;
    read_result.map(drop).map_err(|error| error.to_string())
}

struct Receiving {
    pieces: mpsc::Receiver<Bytes>,
    piece: Bytes,
}

impl Read for Receiving {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            let Some(piece) = self.pieces.blocking_recv() else { return Ok(0) };
            self.piece = piece;
        }
        let length = into.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut into[..length]);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(bytes: &[u8]) -> Result<(), String> {
        let pieces =
            bytes.chunks(3).map(|piece| Ok::<_, std::convert::Infallible>(Bytes::copy_from_slice(piece)));
        consume(stream::iter(pieces), |from| from.read_exact(&mut [0; 4])).await
    }

    #[tokio::test]
    async fn truncated_stream_is_an_error() {
        let whole = produce(|to| to.write_all(b"some bytes")).collect::<Vec<_>>().await.concat();
        assert_eq!(read(&whole).await, Ok(()));
        for length in 0..whole.len() {
            assert_eq!(read(&whole[..length]).await, Err("the stream ended unexpectedly".into()));
        }
    }

    #[tokio::test]
    async fn sender_error_reaches_receiver() {
        let frames = produce(|to| to.write_all(b"some bytes").and(Err(io::Error::other("no such file"))));
        assert_eq!(read(&frames.collect::<Vec<_>>().await.concat()).await, Err("no such file".into()));
    }
}
