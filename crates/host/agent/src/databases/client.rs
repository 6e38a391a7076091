//! The agent's connection to a database, on the loopback of its instance.
//!
//! The other end is a tenant's program, and client libraries trust their server: they look up its types, keep its
//! parameters and log its notices. So this reads only one row for each query, with a bound on its time and its size.

use super::{instance::COPY_ROLE_SETTINGS, settings::SESSION_OPTIONS};
use crate::{
    runtime::{Exec, Streams, timed_command::run_command},
    volume_jobs::Failed,
    volumes::{Volume, error_text},
};
use holdfast_os::{OsRandom, Random as _};
use holdfast_types::{
    DurationMs, InstanceId,
    database::{Lsn, PORT, Refusal, SEGMENT_BYTES, script},
};
use std::{
    io::{self, Write as _},
    net::Ipv4Addr,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};

const QUERY_TIMEOUT: DurationMs = DurationMs::from_secs(30);
/// The most WAL that one query reads. The server needs three times as much memory for it.
const READ_BYTES_MAX: u64 = 1 << 20;
const ANSWER_BYTES_MAX: usize = 2 << 20;

/// Version 3.0 of the protocol, which PostgreSQL's manual describes under "Message Formats".
const PROTOCOL: &str = "\0\x03\0\0";
/// The message `AuthenticationOk`.
const LOGIN_ACCEPTED: [u8; 9] = *b"R\0\0\0\x08\0\0\0\0";
/// The agent's own commits never wait for a standby. It has to get in to end such waits.
const LOCAL_COMMITS: &str = "-c synchronous_commit=local";

/// The statement behind [`Client::refusal`]. Planning it costs more than running it, so each connection prepares it once.
const REFUSAL_QUERY: &str = include_str!("scripts/refusal.sql");

/// It has no connection after a query has failed.
pub(super) struct Client(Option<BufReader<TcpStream>>);

/// The body of a `DataRow` whose values are binary.
pub(super) struct Row(Vec<u8>);

/// The state of a server at one moment.
pub(super) struct Sample {
    /// The end of the WAL that is durable.
    pub(super) flushed: Lsn,
    pub(super) timeline: u32,
    /// From where the slot of the series holds WAL; `None` if the slot is lost or gone.
    pub(super) slot_start: Option<Lsn>,
    /// Whether the slot of the series exists, lost or not.
    pub(super) has_slot: bool,
    /// Whether there are slots of other series.
    pub(super) has_old_slots: bool,
    /// The connections of clients, and their limit.
    pub(super) connections: (u32, u32),
}

/// Where a standby was promoted.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Fork {
    pub(super) at: Lsn,
    /// The timeline that it had followed.
    pub(super) parent: u32,
    /// The start of the oldest file of WAL that it has. It is not after `at`.
    pub(super) oldest: Lsn,
}

impl Fork {
    /// Each line of a timeline's history has an earlier timeline, the position at which that ends, and a reason.
    fn parse(history: &str, oldest_file: &str) -> Option<Self> {
        let mut fields = history.trim_end().lines().last()?.split_whitespace();
        let parent = fields.next()?.parse().ok()?;
        let (high, low) = fields.next()?.split_once('/')?;
        let at = Lsn(u64::from_str_radix(high, 16).ok()? << 32 | u64::from_str_radix(low, 16).ok()?);

        let oldest = Lsn::of_file(oldest_file)?.segment_start();
        if oldest > at { None } else { Some(Self { at, parent, oldest }) }
    }
}

impl Row {
    pub(super) fn bytes(&self, column: usize) -> Option<&[u8]> {
        let mut rest = self.0.get(2..)?;
        let mut value = &rest[..0];
        for _ in 0..=column {
            let (length, after) = rest.split_first_chunk()?;
            // NULL has the length -1.
            let length = i32::from_be_bytes(*length).max(0) as usize;
            (value, rest) = after.split_at_checked(length)?;
        }
        Some(value)
    }

    pub(super) fn number(&self, column: usize) -> Result<u64, Failed> {
        let bytes = self.bytes(column).and_then(|bytes| bytes.try_into().ok());
        Ok(i64::from_be_bytes(bytes.ok_or("the database has not answered with a number")?).unsigned_abs())
    }
}

fn message(kind: &str, body: &str) -> Vec<u8> {
    [kind.as_bytes(), &(body.len() as u32 + 4).to_be_bytes(), body.as_bytes()].concat()
}

/// The first message of the agent's connections. It is the only one without a type.
pub(super) fn startup_message() -> Vec<u8> {
    let options = format!("{SESSION_OPTIONS} {LOCAL_COMMITS}");
    message("", &format!("{PROTOCOL}user\0holdfast\0database\0postgres\0options\0{options}\0\0"))
}

/// The message that prepares a statement. The empty name is that of the unnamed statement.
fn parse_message(name: &str, query: &str) -> Vec<u8> {
    message("P", &format!("{name}\0{query}\0\0\0"))
}

/// The messages that run a prepared statement, and ask for binary values.
fn execute_messages(name: &str) -> Vec<u8> {
    let bind = message("B", &format!("\0{name}\0\0\0\0\0\0\x01\0\x01"));
    [bind, message("E", "\0\0\0\0\0"), message("S", "")].concat()
}

/// Reads messages until the server is ready for the next query, and returns the last row among them.
async fn read_answer(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Row> {
    let mut row = Row(Vec::new());
    let mut room = ANSWER_BYTES_MAX;
    loop {
        let kind = stream.read_u8().await?;
        let length = stream.read_u32().await?.max(4) as usize;
        room = room.checked_sub(length).ok_or_else(|| io::Error::other("its answer is too large"))?;
        let mut body = vec![0; length - 4];
        stream.read_exact(&mut body).await?;
        match kind {
            b'D' => row = Row(body),
            b'Z' => return Ok(row),
            b'E' => {
                let text = body
                    .split(|byte| *byte == 0)
                    .find_map(|field| field.strip_prefix(b"M"))
                    .unwrap_or_default();
                return Err(io::Error::other(error_text(
                    &String::from_utf8_lossy(text).replace(char::is_control, " "),
                )));
            }
            _ => {}
        }
    }
}

async fn in_time<T>(work: impl Future<Output = Result<T, Failed>>) -> Result<T, Failed> {
    match timeout(QUERY_TIMEOUT.into(), work).await {
        Ok(result) => result,
        Err(_) => Err(format!("the database has not answered within {QUERY_TIMEOUT}").into()),
    }
}

fn connect_failed(error: io::Error) -> Failed {
    Failed::Other(format!("cannot connect to the database: {error}"))
}

fn exchange_failed(error: io::Error) -> Failed {
    Failed::Other(format!("the database cannot be read: {error}"))
}

impl Client {
    /// Connects to the database as the role `holdfast`.
    pub(super) async fn connect(volume: &Volume, instance: InstanceId) -> Result<Self, Failed> {
        let may_be_standby = volume.plan.borrow().replication.is_some();
        if may_be_standby && let Some(client) = Self::connect_to_standby(volume, instance).await? {
            return Ok(client);
        }
        Self::connect_with_password(volume, instance).await
    }

    /// A standby cannot store a password. It admits no other client, so it asks for none. `None` if the server does ask.
    async fn connect_to_standby(volume: &Volume, instance: InstanceId) -> Result<Option<Self>, Failed> {
        let address = (Ipv4Addr::LOCALHOST, PORT).into();
        let login = async {
            let mut stream = BufReader::new(volume.context.runtime.connect(instance, address).await?);
            stream.write_all(&startup_message()).await?;

            let mut first_message = [0; LOGIN_ACCEPTED.len()];
            stream.read_exact(&mut first_message).await?;
            if first_message[0] == b'E' {
                return Err(io::Error::other("it admits no sessions yet"));
            }
            if first_message != LOGIN_ACCEPTED {
                return Ok(None);
            }
            read_answer(&mut stream).await?;
            Ok(Some(Self(Some(stream))))
        };
        in_time(async { login.await.map_err(connect_failed) }).await
    }

    /// The role first gets a new random password, so the agent never has to store one.
    async fn connect_with_password(volume: &Volume, instance: InstanceId) -> Result<Self, Failed> {
        let _one_password_at_a_time = volume.jobs.logging_in.lock().await;
        let runtime = &volume.context.runtime;
        let password = format!("{:032x}", OsRandom.u128());
        let (input, mut writer) = io::pipe().map_err(connect_failed)?;
        writeln!(writer, "{password}").map_err(connect_failed)?;
        drop(writer);

        let options = format!("HOLDFAST_PG_SESSION_OPTIONS={SESSION_OPTIONS} {LOCAL_COMMITS}");
        let command = [vec!["env".to_owned(), options], script(&["set-password", "holdfast"])].concat();
        let set_password = run_command(
            "the login to the database",
            |streams: Streams| {
                let streams = streams.redirected(Some(input.into()), None);
                runtime.exec(instance, Exec { name: "archiver", command: &command, streams })
            },
            QUERY_TIMEOUT,
        );
        set_password.await.map_err(|error| error.to_string())?;

        let address = (Ipv4Addr::LOCALHOST, PORT).into();
        let stream =
            in_time(async { runtime.connect(instance, address).await.map_err(connect_failed) }).await?;
        let mut client = Self(Some(BufReader::new(stream)));

        let login = message("p", &format!("{password}\0"));
        client.exchange(&[startup_message(), login]).await?;
        client.exchange(&[parse_message("refusal", REFUSAL_QUERY), message("S", "")]).await?;
        Ok(client)
    }

    /// Whether a query has failed, or the server has ended the connection. An idle server sends nothing else.
    pub(super) fn is_closed(&self) -> bool {
        self.0.as_ref().is_none_or(|stream| stream.get_ref().try_read(&mut [0]).is_ok())
    }

    async fn exchange(&mut self, messages: &[Vec<u8>]) -> Result<Row, Failed> {
        let mut stream = self.0.take().ok_or("the connection to the database is closed")?;
        let answer = in_time(async {
            stream.write_all(&messages.concat()).await.map_err(exchange_failed)?;
            read_answer(&mut stream).await.map_err(exchange_failed)
        });
        let row = answer.await?;

        // After an error the stream may be amid a message, so it is kept only here.
        self.0 = Some(stream);
        Ok(row)
    }

    /// Runs one statement, and returns its last row.
    pub(super) async fn row(&mut self, query: &str) -> Result<Row, Failed> {
        self.exchange(&[parse_message("", query), execute_messages("")]).await
    }

    /// Why the server would refuse a new client of the app after its login, by its catalogs and its present sessions.
    pub(super) async fn refusal(&mut self) -> Result<Option<Refusal>, Failed> {
        let row = self.exchange(&[execute_messages("refusal")]).await?;
        if row.0.is_empty() {
            return Ok(None);
        }

        let open = row.number(1)? as u32;
        let max = row.number(2)? as u32;
        Ok(match row.number(0)? {
            1 => Some(Refusal::Missing),
            2 => Some(Refusal::Forbidden),
            3 => Some(Refusal::ServerLimit { open, max }),
            4 => Some(Refusal::DatabaseLimit { open, max }),
            5 => Some(Refusal::RoleLimit { open, max }),
            _ => None,
        })
    }

    pub(super) async fn sample(&mut self, series: Option<u64>) -> Result<Sample, Failed> {
        let slot = series.map(slot_name).unwrap_or_default();
        let query = format!(
            "select (pg_current_wal_flush_lsn() - '0/0')::int8, ('x' || pg_walfile_name('0/1'))::bit(32)::int8,
                (select (restart_lsn - '0/0')::int8 from pg_replication_slots where slot_name = '{slot}' and wal_status <> 'lost'),
                (select count(*) from pg_replication_slots where slot_name ^@ 'holdfast_' and slot_name <> '{slot}'),
                (select count(*) from pg_stat_get_activity(null) where client_addr is not null and usesysid <> to_regrole('holdfast')),
                current_setting('max_connections')::int8,
                (select count(*) from pg_replication_slots where slot_name = '{slot}')"
        );
        let row = self.row(&query).await?;
        Ok(Sample {
            flushed: Lsn(row.number(0)?),
            timeline: row.number(1)? as u32,
            slot_start: row.number(2).ok().map(Lsn),
            has_slot: row.number(6)? > 0,
            has_old_slots: row.number(3)? > 0,
            connections: (row.number(4)? as u32, row.number(5)? as u32),
        })
    }

    /// Gives the login roles what the app has set for its role.
    pub(super) async fn copy_role_settings(&mut self) -> Result<(), Failed> {
        self.row(COPY_ROLE_SETTINGS).await.map(drop)
    }

    /// The end of the WAL that is durable.
    pub(super) async fn flushed(&mut self) -> Result<Lsn, Failed> {
        self.row("select (pg_current_wal_flush_lsn() - '0/0')::int8").await?.number(0).map(Lsn)
    }

    /// The bytes of all databases of the app.
    pub(super) async fn size(&mut self) -> Result<u64, Failed> {
        let query = "select coalesce(sum(pg_database_size(oid)), 0)::int8 from pg_database \
                     where not datistemplate and datname <> 'postgres'";
        self.row(query).await?.number(0)
    }

    /// Makes the slot of a series, and returns from where it holds WAL.
    pub(super) async fn create_slot(&mut self, series: u64) -> Result<Lsn, Failed> {
        self.row(&format!(
            "select 1 from pg_create_physical_replication_slot('{}', true)",
            slot_name(series)
        ))
        .await?;
        let flushed = self.sample(None).await?.flushed;
        self.release(series, flushed).await.map(|()| flushed)
    }

    /// Drops the slots of all series but this one.
    pub(super) async fn drop_old_slots(&mut self, series: Option<u64>) -> Result<(), Failed> {
        let query = format!(
            "select count(pg_drop_replication_slot(slot_name)) from pg_replication_slots \
             where slot_name ^@ 'holdfast_' and slot_name <> '{}'",
            series.map(slot_name).unwrap_or_default()
        );
        self.row(&query).await.map(drop)
    }

    /// Lets the server remove the WAL before a position.
    pub(super) async fn release(&mut self, series: u64, before: Lsn) -> Result<(), Failed> {
        let query = format!(
            "select count(pg_replication_slot_advance(slot_name, '{before}')) from pg_replication_slots \
             where slot_name = '{}' and restart_lsn < '{before}'",
            slot_name(series)
        );
        self.row(&query).await.map(drop)
    }

    /// Finds the promotion with which a timeline began, if the server still has the WAL at that position.
    pub(super) async fn fork(&mut self, timeline: u32) -> Result<Option<Fork>, Failed> {
        let history =
            self.row(&format!("select pg_read_file('pg_wal/{timeline:08X}.history', true)")).await?;
        let oldest = self.row("select min(name) from pg_ls_waldir() where name ~ '^[0-9A-F]{24}$'").await?;
        let text = |row: &Row| String::from_utf8_lossy(row.bytes(0).unwrap_or_default()).into_owned();
        Ok(Fork::parse(&text(&history), &text(&oldest)))
    }

    /// Appends durable WAL of one segment to `bytes`.
    pub(super) async fn read(
        &mut self,
        timeline: u32,
        from: Lsn,
        to: Lsn,
        bytes: &mut Vec<u8>,
    ) -> Result<(), Failed> {
        for at in (from.0..to.0).step_by(READ_BYTES_MAX as usize) {
            let length = READ_BYTES_MAX.min(to.0 - at);
            let file = from.file_name(timeline);
            let row = self
                .row(&format!(
                    "select pg_read_binary_file('pg_wal/{file}', {}, {length})",
                    at % SEGMENT_BYTES
                ))
                .await?;
            let read = row.bytes(0).unwrap_or_default();
            if read.len() as u64 != length {
                return Err(format!("the WAL file {file} is too short").into());
            }
            bytes.extend_from_slice(read);
        }
        Ok(())
    }
}

fn slot_name(series: u64) -> String {
    format!("holdfast_{series}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fork_is_the_last_line_of_the_history_unless_its_wal_is_gone() {
        let history =
            "1\t0/3000148\tno recovery target specified\n\n2\t1/5000A0\tno recovery target specified\n";
        let fork = Fork { at: Lsn(0x1_0050_00A0), parent: 2, oldest: Lsn(0xFF00_0000) };
        assert_eq!(Fork::parse(history, "0000000200000000000000FF"), Some(fork));
        assert_eq!(Fork::parse(history, "000000030000000100000001"), None);
        assert_eq!(Fork::parse("", "000000010000000000000001"), None);
    }

    #[tokio::test]
    async fn answer_is_one_row_and_its_notices_count_against_its_size() {
        let answer = |notices| {
            let row = message("D", "\0\x01\0\0\0\x02hi");
            [message("N", &"n".repeat(1024)).repeat(notices), row, message("Z", "I")].concat()
        };
        let row = read_answer(&mut &answer(1)[..]).await.expect("a row");
        assert_eq!([row.bytes(0), row.bytes(1)], [Some(&b"hi"[..]), None]);
        assert!(row.number(0).is_err());
        assert!(read_answer(&mut &answer(ANSWER_BYTES_MAX / 1024)[..]).await.is_err());
    }
}
