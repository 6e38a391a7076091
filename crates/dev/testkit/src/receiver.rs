//! An HTTP server that receives the messages of webhooks.

use crate::{Failure, Outcome};
use parking_lot::Mutex;
use serde_json::Value;
use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::Arc,
};

/// Stores every message in memory. It runs until the process ends.
pub struct Receiver {
    address: SocketAddr,
    messages: Arc<Mutex<Vec<Value>>>,
}

impl Receiver {
    /// Receives messages on this listener.
    ///
    /// # Errors
    /// The listener has no address.
    pub fn start(listener: TcpListener) -> Outcome<Self> {
        let address =
            listener.local_addr().map_err(|error| Failure::new("find the receiver's port", error))?;
        let messages = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&messages);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // A sender that is killed may send an incomplete message.
                let Some(message) = read_message(&stream) else { continue };
                received.lock().push(message);
                let _ = (&stream).write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n");
            }
        });
        Ok(Self { address, messages })
    }

    /// The URL for webhooks.
    pub fn url(&self) -> String {
        format!("http://{}/hook", self.address)
    }

    /// The received messages, oldest first.
    pub fn messages(&self) -> Vec<Value> {
        self.messages.lock().clone()
    }
}

fn read_message(stream: &TcpStream) -> Option<Value> {
    let mut reader = BufReader::new(stream);
    let mut length = 0;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).ok().filter(|read| *read > 0)?;
        match line.trim().to_ascii_lowercase().split_once(':') {
            Some(("content-length", count)) => length = count.trim().parse().ok()?,
            None if line.trim().is_empty() => break,
            _ => {}
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    serde_json::from_slice(&body).ok()
}
