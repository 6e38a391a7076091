//! Makes a task that reads many bytes yield to the other tasks of its thread.
//!
//! Tokio lets a task do 128 operations in one turn, whatever their size. With the buffers of an HTTP connection those can
//! be tens of megabytes, so one fast peer could keep a thread from all other connections and from their timers.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, ReadBuf},
    task::coop,
};

/// How many bytes count as one operation. A turn therefore ends with the read that passes 128 KiB.
const BYTES_PER_OPERATION: usize = 1024;

/// Reads as [`AsyncRead::poll_read`] does, and charges the bytes to the budget of the task's turn.
///
/// # Errors
/// Those of the stream, which must rest on one of Tokio's own: only they wait when the budget is spent.
pub fn poll_read_fairly(
    stream: &mut (impl AsyncRead + Unpin),
    context: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    let start = buffer.filled().len();
    ready!(Pin::new(stream).poll_read(context, buffer))?;

    let operations = (buffer.filled().len() - start) / BYTES_PER_OPERATION;
    for _ in 0..operations {
        let Poll::Ready(operation) = coop::poll_proceed(context) else { break };
        operation.made_progress();
    }
    Poll::Ready(Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use tokio::io::{AsyncWriteExt as _, duplex};

    #[tokio::test]
    async fn megabyte_is_read_in_eight_turns() {
        let (mut near, mut far) = duplex(1 << 20);
        far.write_all(&vec![7; 1 << 20]).await.expect("there is room");

        let mut space = vec![0; 64 << 10];
        for _ in 0..8 {
            crate::yield_now().await;
            let reads = poll_fn(|context| {
                let mut reads = 0;
                while poll_read_fairly(&mut near, context, &mut ReadBuf::new(&mut space)).is_ready() {
                    reads += 1;
                }
                Poll::Ready(reads)
            });
            assert_eq!(reads.await, 2);
        }
    }
}
