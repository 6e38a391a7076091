//! A builder's connection to the agent of its host.

use super::build_engine::failure;
use crate::failure::Failure;
use holdfast_api::builds::{AgentCall, BuildCall, receive, send};
use serde::de::DeserializeOwned;
use std::{io, path::Path};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::Mutex,
};

/// The connection. It carries one call at a time.
pub(super) struct AgentLink(pub(super) Mutex<TcpStream>);

impl AgentLink {
    pub(super) async fn call<T: DeserializeOwned>(&self, call: AgentCall) -> Result<T, Failure> {
        self.call_with(call, None).await
    }

    pub(super) async fn ask_server<T: DeserializeOwned>(&self, call: BuildCall) -> Result<T, Failure> {
        self.call(AgentCall::Server(call)).await
    }

    /// Writes the chunks that come before the answer into a new file.
    pub(super) async fn download(&self, call: AgentCall, path: &Path) -> Result<(), Failure> {
        let stream = &mut *self.0.lock().await;
        let exchange = async {
            let mut file = tokio::fs::File::create(path).await?;
            send(stream, &call).await?;

            let mut chunk = Vec::new();
            while let length @ 1.. = stream.read_u32().await? {
                chunk.resize(length as usize, 0);
                stream.read_exact(&mut chunk).await?;
                file.write_all(&chunk).await?;
            }
            file.flush().await?;
            receive::<Result<(), String>>(stream, u32::MAX).await
        };
        exchange.await.map_err(|error: io::Error| failure(error.to_string()))?.map_err(failure)
    }

    /// Sends the content of a file after the call.
    pub(super) async fn call_with<T: DeserializeOwned>(
        &self,
        call: AgentCall,
        file: Option<&Path>,
    ) -> Result<T, Failure> {
        let stream = &mut *self.0.lock().await;
        let exchange = async {
            send(stream, &call).await?;
            if let Some(path) = file {
                let file = tokio::fs::File::open(path).await?;
                tokio::io::copy_buf(&mut tokio::io::BufReader::with_capacity(1 << 20, file), stream).await?;
            }
            receive::<Result<T, String>>(stream, u32::MAX).await
        };
        let response = exchange
            .await
            .map_err(|error: io::Error| failure(format!("the agent does not answer: {error}")))?;
        response.map_err(failure)
    }
}
