//! Notices that a running database refuses the app's new clients, and says so in the lease.
//!
//! Two sources are combined. The archiver's connection reads the limits that apply after a login, and a probe shows whether
//! the server answers a new connection at all. The probe runs beside the archiver, which may be waiting for a frozen server.
//!
//! Invariants:
//! - Nothing here restarts a database or makes it unready. A restart would also end the sessions that work.
//! - While the archiver is connected, the probe takes none of the app's connections.

use super::client::{Client, startup_message};
use crate::{volume_jobs::snapshots_and_commands, volumes::Volume};
use holdfast_types::{
    InstanceId,
    database::{PORT, Refusal},
};
use parking_lot::Mutex;
use std::{collections::VecDeque, io, net::Ipv4Addr, pin::pin, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, sleep_until, timeout},
};

/// The interval of checks while none of the last ones has found a refusal. Each probe makes the server fork.
const QUIET_INTERVAL: Duration = Duration::from_secs(10);
/// The interval of checks after a refusal.
const ALERT_INTERVAL: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// The least time between two readings of the limits. The archiver reads them in every second round.
const READING_INTERVAL: Duration = Duration::from_secs(3);
/// The checks that are remembered. A refusal is over when none of them has found one.
const CHECKS_KEPT: usize = 4;
/// A refusal is lasting when so many of the remembered checks have found one. A busy pool frees a connection now and then.
const CHECKS_TO_REPORT: usize = 3;

/// The message that asks whether the server speaks TLS. The server answers it before it gives the client a connection slot.
pub(super) const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xD2, 0x16, 0x2F];
/// The most that the probe reads of an answer.
const ANSWER_BYTES_MAX: usize = 1024;
/// The start of the SQLSTATE field of an error of class 28, which is about the probe's own role and not about the app.
const INVALID_AUTHORIZATION: &[u8] = b"C28";

/// Watches one database for refusals.
#[derive(Default)]
pub(super) struct RefusalMonitor {
    /// The last reading of the limits; none while the archiver has no connection.
    reading: Mutex<Option<Reading>>,
}

#[derive(Clone, Copy)]
struct Reading {
    at: Instant,
    refusal: Option<Refusal>,
}

/// The results of the last checks, from which the lasting refusal follows.
#[derive(Default)]
struct History {
    checks: VecDeque<Option<Refusal>>,
    lasting: Option<Refusal>,
}

impl RefusalMonitor {
    /// Checks the database regularly, and keeps the lasting refusal in its usage. Never returns.
    pub(super) async fn run(&self, volume: &Volume) {
        let mut history = History::default();
        let mut writer = None;
        let mut next_check = Instant::now() + ALERT_INTERVAL;
        loop {
            sleep_until(next_check).await;
            let began = Instant::now();

            // A database that sleeps, starts or has crashed refuses no client: the state of its instance says all.
            if volume.is_writer_ready() {
                history.record(self.check(volume, &mut writer).await);
            } else {
                history = History::default();
                writer = None;
            }
            volume.jobs.database.send_modify(|usage| usage.refusal = history.lasting);
            next_check = began + history.interval();
        }
    }

    /// Reads the limits over the archiver's connection, unless the last reading is recent.
    pub(super) async fn read_limits(&self, client: &mut Client) {
        let is_recent = self.reading.lock().is_some_and(|reading| reading.at.elapsed() < READING_INTERVAL);
        if is_recent {
            return;
        }
        // After an error the archiver finds its connection closed, and makes a new one.
        let reading = client.refusal().await.ok().map(|refusal| Reading { at: Instant::now(), refusal });
        *self.reading.lock() = reading;
    }

    /// Goes on reading the limits while the archiver waits for the store, which may take minutes.
    pub(super) async fn read_limits_during<T>(
        &self,
        client: &mut Client,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        loop {
            self.read_limits(client).await;
            if let Ok(result) = timeout(READING_INTERVAL, &mut work).await {
                return result;
            }
        }
    }

    /// Drops the last reading, because the archiver has lost its connection.
    pub(super) fn forget_limits(&self) {
        *self.reading.lock() = None;
    }

    /// Finds out why a new client would be refused now. `writer` remembers the instance, which is slow to look up.
    async fn check(&self, volume: &Volume, writer: &mut Option<InstanceId>) -> Option<Refusal> {
        if writer.is_none() {
            *writer = snapshots_and_commands::writer(volume);
        }
        let instance = (*writer)?;

        // Without the archiver's connection, only the answer to a startup message shows a server that refuses all clients.
        let is_connected = self.reading.lock().is_some();
        let request = if is_connected { SSL_REQUEST.to_vec() } else { startup_message() };
        let probe = async {
            let stream = volume.context.runtime.connect(instance, (Ipv4Addr::LOCALHOST, PORT).into()).await?;
            handshake(stream, &request).await
        };

        let refusal = match timeout(PROBE_TIMEOUT, probe).await {
            Ok(Ok(refusal)) => refusal,
            // The instance's own probe notices a closed port.
            Ok(Err(_)) => {
                *writer = None;
                None
            }
            Err(_) => Some(Refusal::NoAnswer),
        };
        refusal.or(self.reading.lock().and_then(|reading| reading.refusal))
    }
}

impl History {
    fn record(&mut self, check: Option<Refusal>) {
        if self.checks.len() == CHECKS_KEPT {
            self.checks.pop_front();
        }
        self.checks.push_back(check);

        let count = self.checks.iter().flatten().count();
        if self.lasting.is_some() || count >= CHECKS_TO_REPORT {
            self.lasting = self.checks.iter().rev().flatten().next().copied();
        }
    }

    /// The time from the last check to the next.
    fn interval(&self) -> Duration {
        if self.checks.iter().any(Option::is_some) { ALERT_INTERVAL } else { QUIET_INTERVAL }
    }
}

/// Sends the first message of a connection, and judges the start of the answer. PostgreSQL logs no error for a client that
/// leaves at this point.
async fn handshake(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &[u8],
) -> io::Result<Option<Refusal>> {
    stream.write_all(request).await?;

    // The server sends its short answer at once. Leaving a part of it unread would reset the connection, which is logged.
    let mut answer = [0; ANSWER_BYTES_MAX];
    let length = stream.read(&mut answer).await?;
    let Some(error) = answer[..length].strip_prefix(b"E") else { return Ok(None) };

    let is_about_probe = error.split(|byte| *byte == 0).any(|field| field.starts_with(INVALID_AUTHORIZATION));
    Ok(if is_about_probe { None } else { Some(Refusal::Unavailable) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is reported after each check. An `x` is a refusal, and a dot is none.
    fn reports(checks: &str) -> String {
        let mut history = History::default();
        let mut reports = String::new();
        for check in checks.chars() {
            history.record(if check == 'x' { Some(Refusal::NoAnswer) } else { None });
            reports.push(if history.lasting.is_some() { 'x' } else { '.' });
        }
        reports
    }

    #[test]
    fn only_a_lasting_refusal_is_reported_and_it_does_not_flap() {
        assert_eq!(reports(".xx...x.x.."), "...........");
        assert_eq!(reports("xxx....x"), "..xxxx..");
        assert_eq!(reports("x.xx..x...xx."), "...xxxxxxxxxx");
    }

    #[tokio::test]
    async fn handshake_tells_a_refusal_from_an_answer() {
        let answers: [(&[u8], _); 4] = [
            (b"N", None),
            (b"R\0\0\0\x08\0\0\0\x03", None),
            (b"E\0\0\0\x13SFATAL\0C28000\0\0", None),
            (b"E\0\0\0\x13SFATAL\0C57P03\0\0", Some(Refusal::Unavailable)),
        ];
        for (answer, expected) in answers {
            let stream = tokio::io::join(answer, tokio::io::sink());
            assert_eq!(handshake(stream, &SSL_REQUEST).await.expect("an answer"), expected);
        }
    }
}
