//! Runs the script in an instance without a network, and collects its findings.

use crate::runtime::{
    admission::Reservation,
    one_off::{OneOff, OneOffError, OneOffs, Piped},
};
use holdfast_types::database::script;
use std::{io, os::fd::OwnedFd, time::Duration};
use tokio::{io::AsyncReadExt as _, net::unix::pipe, time::timeout};
use tokio_util::sync::CancellationToken;

/// Room for a finding about each of 10,000 relations.
const FINDINGS_BYTES_MAX: u64 = 4 << 20;
/// How long the end of the findings may take to arrive after the instance is removed.
const FINDINGS_TIMEOUT: Duration = Duration::from_secs(30);

/// How a run of the script has ended.
pub(crate) struct ScriptRun {
    /// The lines that [`super::findings`] reads.
    pub(crate) findings: String,
    /// It is an error too if findings may be missing.
    pub(crate) ended: Result<(), OneOffError>,
}

/// Runs the script with these arguments, beside the command of `one_off`.
pub(crate) async fn run_script(
    one_offs: &OneOffs,
    one_off: OneOff,
    reservation: Reservation,
    arguments: &[&str],
    stdin: Option<OwnedFd>,
    cancel: &CancellationToken,
) -> ScriptRun {
    let (reader, writer) = match io::pipe() {
        Ok(pipe) => pipe,
        Err(error) => return ScriptRun::unread(&error),
    };
    let mut reading = tokio::spawn(read_findings(reader.into()));

    let piped = Some(Piped { command: script(arguments), stdin, stdout: Some(writer.into()) });
    let ended = one_offs.run(OneOff { piped, ..one_off }, reservation, cancel).await;

    let read = timeout(FINDINGS_TIMEOUT, &mut reading).await;
    reading.abort();
    match read {
        Ok(Ok(Ok(findings))) => ScriptRun { findings, ended },
        Ok(Ok(Err(error))) => ScriptRun::unread(&error),
        Ok(Err(error)) => ScriptRun::unread(&error),
        Err(error) => ScriptRun::unread(&error),
    }
}

impl ScriptRun {
    fn unread(error: &dyn std::fmt::Display) -> Self {
        let ended = Err(OneOffError::NotRun(format!("its results cannot be read: {error}")));
        Self { findings: String::new(), ended }
    }
}

async fn read_findings(reader: OwnedFd) -> io::Result<String> {
    let mut bytes = Vec::new();
    pipe::Receiver::from_owned_fd(reader)?.take(FINDINGS_BYTES_MAX).read_to_end(&mut bytes).await?;
    if bytes.len() as u64 == FINDINGS_BYTES_MAX {
        // A last line that is no finding keeps the verdict from being "sound".
        bytes.extend_from_slice(b"\ntoo many checks have failed\n");
    }

    let text = String::from_utf8_lossy(&bytes);
    Ok(text.replace(|it: char| it.is_control() && it != '\n', " "))
}
