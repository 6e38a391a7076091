//! What an agent and a client say to each other in the exec session of an import.
//!
//! The client sends the dump as `Data` frames, and then `Eof`. The agent's `Data` is one [`Message`] on each line, in JSON. The
//! client answers each question with one [`ClientReply`] in one frame, or leaves. The last frame of the agent is `Exit` or `Failed`.

use crate::report::{Report, Table};
use serde::{Deserialize, Serialize};

/// What the agent tells the client, or asks it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// A step has begun. The text is for users.
    Progress(String),
    /// Asks which database of the dump is wanted. It is also asked if there is only one, since the user may expect another.
    WhichDatabase(Vec<String>),
    /// Asks whether the dump is whole, because nothing in it shows that. These tables were loaded from it.
    IsComplete(Vec<Table>),
    /// The database was replaced.
    Imported(Report),
}

/// What the client answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientReply {
    /// The answer to [`Message::WhichDatabase`].
    Database(String),
    /// The answer to [`Message::IsComplete`].
    Complete,
}
