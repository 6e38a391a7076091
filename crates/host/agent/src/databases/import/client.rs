//! The agent's end of the conversation with the client of an import.

use super::error::Error;
use bytes::Bytes;
use holdfast_api::exec::{CHUNK_BYTES, Frame, Receiver, Sender};
use holdfast_dump::{ClientReply, Message};
use holdfast_types::DurationMs;
use tokio::time::timeout;

/// How long a client may take to send the next part of its dump, or to answer a question.
const CLIENT_TIMEOUT: DurationMs = DurationMs::from_secs(1800);

pub(super) struct Client<'a> {
    pub(super) sender: &'a Sender,
    pub(super) receiver: &'a mut Receiver,
}

impl Client<'_> {
    /// The next part of the dump; `None` at its end.
    pub(super) async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        match timeout(CLIENT_TIMEOUT.into(), self.receiver.next()).await {
            Ok(Some(Frame::Data(chunk))) => Ok(Some(chunk)),
            Ok(Some(Frame::Eof)) => Ok(None),
            Ok(_) => Err(Error::ClientLeft),
            Err(_) => Err(Error::TimedOut { what: "the client", limit: CLIENT_TIMEOUT }),
        }
    }

    pub(super) async fn ask(&mut self, question: &Message) -> Result<ClientReply, Error> {
        self.tell(question).await;
        let answer = self.next_chunk().await?.unwrap_or_default();
        serde_json::from_slice(&answer).map_err(|_| Error::ClientLeft)
    }

    pub(super) async fn show_progress(&self, text: &str) {
        self.tell(&Message::Progress(text.to_owned())).await;
    }

    /// Sends a message. A client that does not read it cannot hold up the import for long.
    pub(super) async fn tell(&self, message: &Message) {
        let mut line = serde_json::to_vec(message).expect("it is plain data");
        line.push(b'\n');

        let send = async {
            for chunk in line.chunks(CHUNK_BYTES) {
                self.sender.send(Frame::Data(Bytes::copy_from_slice(chunk))).await;
            }
        };
        let _is_late = timeout(CLIENT_TIMEOUT.into(), send).await;
    }
}
