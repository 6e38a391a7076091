//! One connection to the database, and every statement.
//!
//! Statements are unnamed, commit by themselves and use no state of the session, so they work through a pooler in
//! transaction mode. After an error the connection is dropped.

use super::target::{Endpoint, Target};
use crate::{Chain, EntryHeader, Head, cluster::log::lock, entry::FIELDS, wal::ExportedEntry};
use bytes::Bytes;
use holdfast_types::{Index, limits, tls_in_words};
use serde::{Deserialize, Serialize};
use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio_postgres::{
    AsyncMessage, Client, Row,
    types::{FromSql, ToSql, Type},
};
use tokio_postgres_rustls::MakeRustlsConnect;

/// The version of the tables that this release uses.
pub const SCHEMA_VERSION: i32 = MIGRATIONS.len() as i32;
const MIGRATIONS: [&str; 1] = [include_str!("schema_1.sql")];
/// How many bytes of entries are read or copied at once.
pub(super) const PAGE_BYTES: usize = 2 << 20;
/// A statement gets this much more time for each MiB that it carries.
const TIME_PER_MIB: Duration = Duration::from_millis(500);

/// Makes a commit wait for the standby and report a cancelled wait, whatever the role's settings are. No timeout ends
/// that wait, so a lock that is not released soon belongs to an abandoned write.
const SETTINGS: &str = "settings AS (SELECT set_config('synchronous_commit', 'on', true), \
    set_config('client_min_messages', 'warning', true), set_config('lock_timeout', '1s', true))";
/// One row if the log belongs to cluster $1, `is_open` is $2, its last hash chain is $3, and the schema is $4. The
/// lock makes the closing of the log wait for this write.
const ALLOWED: &str = "allowed AS (SELECT FROM holdfast_cluster c, settings \
    WHERE id = $1 AND is_open = $2 AND version = $4 AND current_setting('fsync') = 'on' AND $3 = coalesce( \
    (SELECT chain FROM holdfast_log ORDER BY index DESC LIMIT 1), decode(repeat('00', 32), 'hex')) FOR SHARE OF c)";

/// Why the database cannot be used. A write that fails with any but [`Self::NotWritten`] may have been committed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DatabaseError {
    /// The database does not answer, or not as a primary. That may pass.
    #[error("the database is unavailable: {0}")]
    Unavailable(String),
    /// A write certainly had no effect.
    #[error("the database did not take the write: {0}")]
    NotWritten(String),
    /// An operator must change the database or the URL.
    #[error("cannot use the database: {0}")]
    Refused(String),
    /// The database lacks entries that it had acknowledged.
    #[error(
        "the database went back: it ends at event {} (entry {}) and lacks entries of this server's copy, which ends at \
         event {} (entry {}); see `holdfast cluster restore-tail --help`",
        database.event, database.index, own.event, own.index
    )]
    WentBack {
        /// The end of the database.
        database: Box<Head>,
        /// The end of this member's copy.
        own: Box<Head>,
    },
}

/// An error with its causes, in one line.
pub(super) fn describe(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(error), _) => format!("{} ({})", error.message(), error.code().code()),
        (None, Some(cause)) => with_hint(format!("{error}: {cause}")),
        (None, None) => error.to_string(),
    }
}

/// Adds what to do to an error of the driver or of TLS.
pub(super) fn with_hint(why: String) -> String {
    let hints = [
        ("password missing", "give it with --log-password-file"),
        (
            "server does not support TLS",
            "turn TLS on there, or accept an open connection with sslmode=disable",
        ),
        ("CaUsedAsEndEntity", "name the database's certificate with sslrootcert=FILE"),
        ("UnknownIssuer", "name the authority of the database's certificate with sslrootcert=FILE"),
        (
            "not valid for name",
            "use a name in its subjectAltName, or sslmode=verify-ca with sslrootcert=FILE",
        ),
        ("UnsupportedCertVersion", "X.509 version 1 cannot be verified: issue it with a subjectAltName"),
    ];
    match hints.iter().find(|(text, _)| why.contains(text)) {
        Some((_, hint)) => format!("{}; {hint}", tls_in_words(&why)),
        None => tls_in_words(&why),
    }
}

impl From<tokio_postgres::Error> for DatabaseError {
    fn from(error: tokio_postgres::Error) -> Self {
        let why = describe(&error);
        // Poolers and the driver report these without a code of their own.
        let of_login = [
            "authentication failed",
            "password missing",
            "peer certificate",
            "not support TLS",
            "no such database",
        ];
        match error.code().map(|code| code.code()) {
            // A duplicate key, a read-only transaction, a lock timeout.
            Some("23505" | "25006" | LOCKED) => Self::NotWritten(why),
            // Rights, or no schema to create the tables in.
            Some("42501" | "3F000") => Self::Refused(format!("{why}; {GRANT_HINT}")),
            // The login, the name of the database, a table, a role.
            Some("28000" | "28P01" | "3D000" | "42P01" | "42704") => Self::Refused(why),
            _ if of_login.iter().any(|text| why.contains(text)) => Self::Refused(why),
            _ => Self::Unavailable(why),
        }
    }
}

const LOCKED: &str = "55P03";

/// An entry, and with it all before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub index: Index,
    pub chain: Chain,
}

impl From<Head> for Mark {
    fn from(Head { index, chain, .. }: Head) -> Self {
        Self { index, chain }
    }
}

/// What the database has at one moment.
#[derive(Clone, Debug)]
pub(super) struct Contents {
    pub cluster: String,
    pub is_open: bool,
    /// The members that have moved their log here.
    pub copied: Vec<String>,
    pub beats: i64,
    pub proven: Option<Mark>,
    /// The last row, proven or not.
    pub last: Option<EntryHeader>,
    /// Whether it has the entry that was asked for.
    pub has_requested_entry: bool,
    /// The database's `synchronous_standby_names`.
    pub standbys: String,
    pub address: Option<IpAddr>,
}

impl Contents {
    pub fn end(&self) -> Head {
        self.last.map_or(Head::NOTHING, |last| last.head())
    }

    pub fn check_cluster(&self, cluster: &str) -> Result<(), DatabaseError> {
        match &*self.cluster {
            found if found == cluster => Ok(()),
            "" => Err(no_log()),
            other => Err(DatabaseError::Refused(format!(
                "it holds the log of cluster {other}; each cluster needs a database or schema of its own"
            ))),
        }
    }

    pub fn check_history(&self, own: Head) -> Result<(), DatabaseError> {
        let went_back = || DatabaseError::WentBack { database: self.end().into(), own: own.into() };
        if self.has_requested_entry { Ok(()) } else { Err(went_back()) }
    }
}

fn no_log() -> DatabaseError {
    let why =
        "it holds no log; check the URL, or fill it from the servers' copies: holdfast log copy --to URL";
    DatabaseError::Refused(why.into())
}

fn damaged(why: impl std::fmt::Display) -> DatabaseError {
    DatabaseError::Refused(format!("its log is damaged: {why}"))
}

fn column<'a, T: FromSql<'a>>(row: &'a Row, index: usize) -> Result<T, DatabaseError> {
    row.try_get(index).map_err(|error| damaged(describe(&error)))
}

fn number(index: Index) -> i64 {
    index.get().cast_signed()
}

type Parameters<'a> = [(&'a (dyn ToSql + Sync), Type)];

/// A connection to a primary.
pub(super) struct Session {
    client: Client,
    tls: MakeRustlsConnect,
    timeout: Duration,
    /// The last warning. The driver reports it beside the results, before that of its statement.
    warning: Arc<Mutex<Option<String>>>,
    connection: holdfast_os::JoinHandle<()>,
    /// The version of its tables; 0 if there are none.
    pub version: i32,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

impl Session {
    /// Connects to the first primary that passes `check`, beginning with host number `first`. Each step gets `timeout`.
    pub async fn open<F: Future<Output = Result<Self, DatabaseError>>>(
        target: &Target,
        first: usize,
        timeout: Duration,
        check: impl Fn(Self) -> F,
    ) -> Result<Self, DatabaseError> {
        let mut endpoints = target.endpoints().map_err(|error| DatabaseError::Refused(error.to_string()))?;
        let first = first % endpoints.len();
        endpoints.rotate_left(first);

        let mut unavailable = Vec::new();
        let mut decisive = None;
        for endpoint in endpoints {
            let checked = match Self::connect(target, &endpoint, timeout).await {
                Ok(session) => check(session).await,
                Err(error) => Err(error),
            };
            match checked {
                Ok(opened) => return Ok(opened),
                Err(DatabaseError::Unavailable(why)) => unavailable.push(format!("{endpoint}: {why}")),
                Err(DatabaseError::Refused(why)) if decisive.is_none() => {
                    decisive = Some(DatabaseError::Refused(format!("{endpoint}: {why}")));
                }
                Err(DatabaseError::Refused(_)) => {}
                Err(error) => decisive = Some(error),
            }
        }

        unavailable.sort();
        Err(decisive.unwrap_or_else(|| DatabaseError::Unavailable(unavailable.join("; "))))
    }

    /// Connects to one database host, and checks that it can hold the log.
    ///
    /// The host must be writable and have `fsync` on, and its schema must not be newer than this server supports.
    async fn connect(target: &Target, endpoint: &Endpoint, timeout: Duration) -> Result<Self, DatabaseError> {
        let (config, tls) =
            endpoint.load(target).map_err(|error| DatabaseError::Refused(error.to_string()))?;
        let wait = config.get_connect_timeout().map_or(timeout, |given| timeout.max(*given));
        let connected = tokio::time::timeout(wait, config.connect(tls.clone())).await;
        let (client, mut connection) = connected.map_err(|_| timeout_error(wait))??;

        // This task drives the connection, and keeps the last notice from the server.
        let warning = Arc::new(Mutex::new(None));
        let last_notice = Arc::clone(&warning);
        let connection = holdfast_os::spawn(async move {
            while let Some(Ok(message)) =
                std::future::poll_fn(|context| connection.poll_message(context)).await
            {
                if let AsyncMessage::Notice(notice) = message {
                    *lock(&last_notice) = Some(notice.message().to_owned());
                }
            }
        });
        let mut session = Self { client, tls, timeout, warning, connection, version: 0 };

        // The settings are queried, because a connection pooler may report stale values in the startup handshake.
        let sql = "SELECT current_setting('transaction_read_only') = 'on', current_setting('fsync') = 'off', \
            to_regclass('holdfast_cluster') IS NOT NULL";
        let row = session.query_one(sql, &[]).await?;
        let is_read_only: bool = column(&row, 0)?;
        if is_read_only {
            return Err(DatabaseError::Unavailable("it is read-only".into()));
        }
        let is_fsync_off: bool = column(&row, 1)?;
        if is_fsync_off {
            return Err(DatabaseError::Refused(
                "a power cut can lose commits with fsync = off; turn it on".into(),
            ));
        }

        let has_schema: bool = column(&row, 2)?;
        if has_schema {
            // Earlier, unreleased builds also wrote schema version 1. They are recognized by the missing column
            // `created`.
            let sql = "SELECT version, (to_jsonb(c) -> 'created') IS NULL FROM holdfast_cluster c";
            let cluster = session.query_one(sql, &[]).await?;
            let is_prerelease: bool = column(&cluster, 1)?;
            if is_prerelease {
                let why = "it holds a log from an earlier, unreleased build of Holdfast, which this version cannot read; \
                           nothing was changed. Use an empty database";
                return Err(DatabaseError::Refused(why.into()));
            }
            session.version = column(&cluster, 0)?;
        }

        if session.version > SCHEMA_VERSION {
            let why =
                format!("its schema has version {}, which is newer than {SCHEMA_VERSION}", session.version);
            return Err(DatabaseError::Refused(format!("{why}; upgrade this server")));
        }
        Ok(session)
    }

    /// Waits for an answer. A statement that is given up is cancelled, or waiting backends would pile up.
    async fn within<T>(
        &self,
        bytes: usize,
        answer: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, DatabaseError> {
        Ok(self.answer_in_time(bytes, answer).await.map_err(timeout_error)??)
    }

    /// The answer to a statement. Otherwise the statement is cancelled, and the error is the time that has passed.
    async fn answer_in_time<T>(&self, bytes: usize, answer: impl Future<Output = T>) -> Result<T, Duration> {
        let timeout = self.timeout + TIME_PER_MIB * (bytes >> 20) as u32;
        let Ok(answer) = tokio::time::timeout(timeout, answer).await else {
            let token = self.client.cancel_token();
            let tls = self.tls.clone();
            holdfast_os::spawn(async move { tokio::time::timeout(timeout, token.cancel_query(tls)).await });
            return Err(timeout);
        };
        Ok(answer)
    }

    async fn query_one(&self, sql: &str, parameters: &Parameters<'_>) -> Result<Row, DatabaseError> {
        let row = self.within(0, self.client.query_typed(sql, parameters)).await?.pop();
        row.ok_or_else(|| DatabaseError::Unavailable("its settings or tables have changed".into()))
    }

    /// Runs a write with [`SETTINGS`], once. Returns its last row if the commit was clean.
    async fn commit(
        &self,
        sql: &str,
        parameters: &Parameters<'_>,
        bytes: usize,
    ) -> Result<Row, DatabaseError> {
        let take_warning = || lock(&self.warning).take();
        take_warning();
        let result = self
            .answer_in_time(bytes, self.client.query_typed(&format!("WITH {SETTINGS} {sql}"), parameters))
            .await;
        match (result, take_warning()) {
            (_, Some(warning)) => Err(DatabaseError::Unavailable(warning)),
            (Ok(Ok(mut rows)), None) => {
                rows.pop().ok_or_else(|| DatabaseError::NotWritten("another server has written first".into()))
            }
            (Ok(Err(error)), None) if error.code().is_some_and(|code| code.code() == LOCKED) => {
                // Ending a write is safe: its sender takes the outcome for unknown.
                let sql = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
                    WHERE usename = current_user AND datname = current_database() AND pid IN (SELECT pid FROM pg_locks \
                    WHERE relation = 'holdfast_cluster'::regclass AND mode = 'RowShareLock')";
                let _tried_again_later = self.query_one(sql, &[]).await;
                Err(DatabaseError::NotWritten(format!("an earlier write is still waiting; {STANDBY_HINT}")))
            }
            (Err(timeout), None) => Err(DatabaseError::Unavailable(format!(
                "no answer within {timeout:?} to a write; {STANDBY_HINT}"
            ))),
            (Ok(Err(error)), None) => Err(error.into()),
        }
    }

    /// Creates or updates the tables, in one transaction, and grants `role` what servers need.
    pub async fn migrate(&mut self, role: Option<&str>) -> Result<(), DatabaseError> {
        let mut sql = MIGRATIONS[self.version.max(0) as usize..].concat();
        if self.version < SCHEMA_VERSION {
            sql += &format!("UPDATE holdfast_cluster SET version = {SCHEMA_VERSION};");
        }
        if let Some(role) = role.map(|role| role.replace('"', "\"\"")) {
            sql += &format!(
                "GRANT SELECT, INSERT ON holdfast_log TO \"{role}\"; \
                 GRANT SELECT, UPDATE (id, is_open, copied) ON holdfast_cluster TO \"{role}\"; \
                 GRANT SELECT, UPDATE ON holdfast_heartbeat TO \"{role}\";"
            );
        }
        self.within(0, self.client.batch_execute(&sql)).await?;
        self.version = SCHEMA_VERSION;
        Ok(())
    }

    pub async fn check_rights(&self) -> Result<(), DatabaseError> {
        let sql = "SELECT has_table_privilege('holdfast_log', 'INSERT') AND has_table_privilege('holdfast_heartbeat', \
            'UPDATE') AND has_column_privilege('holdfast_cluster', 'copied', 'UPDATE')";
        let may_write = column(&self.query_one(sql, &[]).await?, 0)?;
        if may_write {
            Ok(())
        } else {
            Err(DatabaseError::Refused(format!("no right to write the log; {GRANT_HINT}")))
        }
    }

    /// Reads the state of the log in the database, and checks whether that log contains the entry `own`.
    pub async fn inspect(&self, own: Mark) -> Result<Contents, DatabaseError> {
        match self.version {
            0 => return Err(no_log()),
            SCHEMA_VERSION => {}
            old => {
                return Err(DatabaseError::Refused(format!(
                    "its schema has version {old}; run holdfast log migrate"
                )));
            }
        }

        // The columns are:
        // 0: the cluster id
        // 1: whether the log is open
        // 2: the members that were copied
        // 3: the heartbeat count
        // 4, 5: the index and the hash of the last proven entry
        // 6: the header of the last entry
        // 7: whether `own` is in the log
        // 8: the synchronous standbys
        // 9: the server's address
        let sql = "SELECT id, is_open, copied, beats, proven, (SELECT chain FROM holdfast_log WHERE index = proven), \
            (SELECT substring(entry FOR $4) FROM holdfast_log ORDER BY index DESC LIMIT 1), \
            $1 = 0 OR EXISTS (SELECT FROM holdfast_log WHERE index = $1 AND chain = $2), \
            current_setting('synchronous_standby_names'), inet_server_addr() FROM holdfast_cluster, holdfast_heartbeat \
            WHERE version = $3 AND current_setting('transaction_read_only') = 'off' AND current_setting('fsync') = 'on'";
        let index = number(own.index);
        let chain = &own.chain[..];
        let header_length = (FIELDS + own.chain.len()) as i32;
        let parameters: &Parameters = &[
            (&index, Type::INT8),
            (&chain, Type::BYTEA),
            (&SCHEMA_VERSION, Type::INT4),
            (&header_length, Type::INT4),
        ];
        let row = self.query_one(sql, parameters).await?;

        let decode_header = |header_bytes: &[u8]| {
            let (fields, chain) = header_bytes.split_at_checked(FIELDS)?;
            Some(EntryHeader { chain: chain.try_into().ok()?, ..EntryHeader::from_fields(fields)? })
        };
        let last = column::<Option<&[u8]>>(&row, 6)?
            .map(|header_bytes| decode_header(header_bytes).ok_or_else(|| damaged("its last row")));
        let proven_index = Index::new(column::<i64>(&row, 4)?.cast_unsigned());
        let proven = column::<Option<&[u8]>>(&row, 5)?
            .and_then(|chain| Some(Mark { index: proven_index, chain: chain.try_into().ok()? }));

        Ok(Contents {
            cluster: column(&row, 0)?,
            is_open: column(&row, 1)?,
            copied: column(&row, 2)?,
            beats: column(&row, 3)?,
            proven,
            last: last.transpose()?,
            has_requested_entry: column(&row, 7)?,
            standbys: column(&row, 8)?,
            address: column(&row, 9)?,
        })
    }

    /// The next entries after `after`, at least one, if the database has `until`. It may be a former primary.
    pub async fn read(&self, mut after: Head, until: Mark) -> Result<Vec<ExportedEntry>, DatabaseError> {
        let sql = "SELECT entry FROM (SELECT index, entry, sum(length(entry)) OVER (ORDER BY index) - length(entry) AS ahead \
            FROM holdfast_log WHERE index > $1 AND index <= least($2, $1 + 1024)) page \
            WHERE ahead < $4 AND EXISTS (SELECT FROM holdfast_log WHERE index = $2 AND chain = $3) ORDER BY index";
        let from = number(after.index);
        let to = number(until.index);
        let chain = &until.chain[..];
        let bytes = PAGE_BYTES as i64;
        let parameters: &Parameters =
            &[(&from, Type::INT8), (&to, Type::INT8), (&chain, Type::BYTEA), (&bytes, Type::INT8)];
        let mut entries = Vec::new();
        for row in self.within(limits::BATCH_BYTES, self.client.query_typed(sql, parameters)).await? {
            let entry =
                ExportedEntry::take(&mut Bytes::from(column::<Vec<u8>>(&row, 0)?)).map_err(damaged)?;
            after = entry
                .follows(&after)
                .map_err(|why| damaged(format!("entry {}: {why}", after.index.next())))?;
            entries.push(entry);
        }
        let lacks = || DatabaseError::Unavailable(format!("it lacks entry {}, which is proven", until.index));
        if entries.is_empty() { Err(lacks()) } else { Ok(entries) }
    }

    /// Appends entries if `last` is the last row. Success proves them, and all before them.
    pub async fn append(
        &self,
        log: Guard<'_>,
        last: Mark,
        entries: &[ExportedEntry],
    ) -> Result<(), DatabaseError> {
        let indexes: Vec<i64> = entries.iter().map(|entry| number(entry.header.index)).collect();
        let chains: Vec<&[u8]> = entries.iter().map(|entry| &entry.header.chain[..]).collect();
        let encode = |entry: &ExportedEntry| {
            let mut encoded = Vec::with_capacity(entry.size());
            entry.put(&mut encoded);
            encoded
        };
        let encoded: Vec<Vec<u8>> = entries.iter().map(encode).collect();
        let sql =
            "INSERT INTO holdfast_log SELECT added.* FROM allowed, unnest($5, $6, $7) added RETURNING index";
        let more: &Parameters =
            &[(&indexes, Type::INT8_ARRAY), (&chains, Type::BYTEA_ARRAY), (&encoded, Type::BYTEA_ARRAY)];
        self.write(log, last, sql, more, encoded.iter().map(Vec::len).sum()).await.map(drop)
    }

    /// Writes a heartbeat if `last` is the last row, and returns their count. Success proves all rows.
    pub async fn beat(&self, log: Guard<'_>, last: Mark, proven: Index) -> Result<i64, DatabaseError> {
        let sql = "UPDATE holdfast_heartbeat SET beats = beats + 1, proven = greatest(proven, $5) FROM allowed \
            RETURNING beats";
        self.write(log, last, sql, &[(&number(proven), Type::INT8)], 0).await
    }

    async fn write(
        &self,
        log: Guard<'_>,
        last: Mark,
        sql: &str,
        more: &Parameters<'_>,
        bytes: usize,
    ) -> Result<i64, DatabaseError> {
        let chain = &last.chain[..];
        let conditions: &Parameters = &[
            (&log.cluster, Type::TEXT),
            (&log.is_open, Type::BOOL),
            (&chain, Type::BYTEA),
            (&SCHEMA_VERSION, Type::INT4),
        ];
        column(&self.commit(&format!(", {ALLOWED} {sql}"), &[conditions, more].concat(), bytes).await?, 0)
    }

    /// Stops all writes of servers, and gives the log to the cluster `to`.
    pub async fn close(&self, from: Guard<'_>, to: &str) -> Result<(), DatabaseError> {
        let sql = "UPDATE holdfast_cluster SET id = $3, is_open = false, copied = '{}' FROM settings \
            WHERE id = $1 AND is_open = $2 RETURNING id";
        let parameters: &Parameters =
            &[(&from.cluster, Type::TEXT), (&from.is_open, Type::BOOL), (&to, Type::TEXT)];
        self.commit(sql, parameters, 0).await.map(drop)
    }

    /// Records that a member has moved here, and opens the log with the last of `voters`. Returns those still missing.
    pub async fn add_copy(
        &self,
        cluster: &str,
        node: &str,
        voters: &[String],
    ) -> Result<Vec<String>, DatabaseError> {
        let sql = "UPDATE holdfast_cluster SET copied = array_remove(copied, $2) || $2, \
            is_open = is_open OR (cardinality($3) > 0 AND $3 <@ (copied || $2)) FROM settings WHERE id = $1 \
            RETURNING array(SELECT voter FROM unnest($3) voter WHERE NOT is_open AND voter <> ALL (copied))";
        let parameters: &Parameters =
            &[(&cluster, Type::TEXT), (&node, Type::TEXT), (&voters, Type::TEXT_ARRAY)];
        column(&self.commit(sql, parameters, 0).await?, 0)
    }

    /// Closes the log because a member leaves it. It opens again only when that member has come back.
    pub async fn leave(&self, cluster: &str, node: &str) -> Result<(), DatabaseError> {
        let sql = "UPDATE holdfast_cluster SET is_open = false, \
            copied = CASE WHEN is_open THEN '{}' ELSE array_remove(copied, $2) END FROM settings WHERE id = $1 RETURNING id";
        self.commit(sql, &[(&cluster, Type::TEXT), (&node, Type::TEXT)], 0).await.map(drop)
    }
}

/// The state of the log that a write requires.
#[derive(Clone, Copy, Debug)]
pub(super) struct Guard<'a> {
    pub cluster: &'a str,
    pub is_open: bool,
}

const GRANT_HINT: &str = "as the owner of the database run: holdfast log migrate --log URL --grant ROLE";
const STANDBY_HINT: &str = "is its synchronous standby running?";

fn timeout_error(timeout: Duration) -> DatabaseError {
    DatabaseError::Unavailable(format!("no answer within {timeout:?}"))
}
