//! Runs the programs of an import in an instance, with bounded output.

use super::error::Error;
use crate::runtime::{Exec, Runtime, Streams, timed_command::run_step};
use holdfast_api::exec::CHUNK_BYTES;
use holdfast_dump::Refusal;
use holdfast_os::{OsRandom, Random as _};
use holdfast_types::{DurationMs, InstanceId};
use serde::de::DeserializeOwned;
use std::{future::pending, io, os::fd::OwnedFd};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::unix::pipe,
};

/// How long one import may take, with its upload.
pub(super) const IMPORT_TIMEOUT: DurationMs = DurationMs::from_secs(24 * 3600);
/// The most output of one program that is kept in memory. The table of contents of 100,000 objects fits.
const OUTPUT_BYTES_MAX: usize = 16 << 20;

/// A running instance.
#[derive(Clone, Copy)]
pub(super) struct Instance<'a> {
    pub(super) runtime: &'a dyn Runtime,
    pub(super) id: InstanceId,
}

/// A command for an instance. It is killed when the future that runs it is dropped.
pub(super) struct Program<'a> {
    instance: Instance<'a>,
    /// What errors call it.
    name: &'static str,
    command: Vec<String>,
}

impl<'a> Instance<'a> {
    pub(super) const fn program(self, name: &'static str, command: Vec<String>) -> Program<'a> {
        Program { instance: self, name, command }
    }
}

impl Program<'_> {
    /// Runs it with these ends of pipes.
    pub(super) async fn run(&self, stdin: Option<OwnedFd>, stdout: Option<OwnedFd>) -> Result<(), Error> {
        let name = format!("import-{:x}", OsRandom.u128());
        let step = run_step(
            self.name,
            |streams: Streams| {
                let exec =
                    Exec { name: &name, command: &self.command, streams: streams.redirected(stdin, stdout) };
                self.instance.runtime.exec(self.instance.id, exec)
            },
            IMPORT_TIMEOUT,
        );
        step.await.map_err(|error| Error::Program(error.to_string()))
    }

    /// Runs the program with `input` on its standard input. Passes all of its output to `consume`, even if it fails.
    pub(super) async fn stream(
        &self,
        input: &str,
        mut consume: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (stdin, input_writer) = io::pipe()?;
        let (output_reader, stdout) = io::pipe()?;
        let mut input_writer = pipe::Sender::from_owned_fd(input_writer.into())?;
        let mut output_reader = pipe::Receiver::from_owned_fd(output_reader.into())?;

        let write = async move {
            // A failed write is ignored, because the program's exit code explains why it stopped reading.
            let _ = input_writer.write_all(input.as_bytes()).await;
            drop(input_writer);
            // This future never finishes, so the `select!` below always ends with the program's result.
            pending().await
        };
        // The program's result is wrapped in `Ok`, so that its failure does not stop `read` before the output ends.
        let run = async {
            tokio::select! {
                result = self.run(Some(stdin.into()), Some(stdout.into())) => Ok::<_, Error>(result),
                never = write => never,
            }
        };
        let read = async {
            let mut chunk = vec![0; CHUNK_BYTES];
            loop {
                let length = output_reader.read(&mut chunk).await?;
                if length == 0 {
                    return Ok(());
                }
                consume(&chunk[..length])?;
                tokio::task::yield_now().await;
            }
        };
        let (program_result, ()) = tokio::try_join!(run, read)?;
        program_result
    }

    /// Runs it with this input, and appends what it prints to `output`, also if it fails.
    pub(super) async fn collect(&self, input: &str, output: &mut Vec<u8>) -> Result<(), Error> {
        self.stream(input, |chunk| {
            if output.len() + chunk.len() > OUTPUT_BYTES_MAX {
                return Err(Error::TooMuchOutput(self.name));
            }
            output.extend_from_slice(chunk);
            Ok(())
        })
        .await
    }

    /// Runs it with this input, and returns what it prints.
    pub(super) async fn output(&self, input: &str) -> Result<Vec<u8>, Error> {
        let mut output = Vec::new();
        self.collect(input, &mut output).await?;
        Ok(output)
    }

    /// Runs it with this input, and reads what it prints as JSON.
    pub(super) async fn json<T: DeserializeOwned>(&self, input: &str) -> Result<T, Error> {
        let output = self.output(input).await?;
        serde_json::from_slice(&output).map_err(|_| Refusal::UnreadableAnswer.into())
    }
}
