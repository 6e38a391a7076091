//! A connection to a database, through its own command line client.

use super::{Database, postgres_version};
use crate::{Failure, Outcome, net::Host};
use std::{
    io::{BufRead as _, BufReader, Write as _},
    os::{fd::OwnedFd, unix::net::UnixStream},
    process::{Child, Command, Stdio},
    time::Duration,
};

/// How long a statement may take.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The marker line after the rows of a successful statement. Each client exits at the first error.
const DONE: &str = "done";

/// One connection. Its client is killed when it is dropped.
pub struct Session {
    database: Database,
    client: Child,
    stream: BufReader<UnixStream>,
}

impl Session {
    /// Starts `psql` on `host` for the PostgreSQL server at a URL. It is killed when the calling thread exits.
    pub fn open_url(url: &str, host: &Host) -> Outcome<Self> {
        let mut command = Command::new(format!("/usr/lib/postgresql/{}/bin/psql", postgres_version()?));
        host.run_here(command.args(["-XqAt", "-v", "ON_ERROR_STOP=1", url]));
        Self::start(Database::Postgres, command).map_err(|error| Failure::new("start psql", error))
    }

    /// Starts a client on `host` for the database's route there. It is killed when the calling thread exits.
    pub fn open(database: Database, host: &Host) -> Outcome<Self> {
        let address = host.address().to_string();
        let port = database.route().to_string();
        let (program, arguments): (_, &[&str]) = match database {
            Database::Postgres => (
                &*format!("/usr/lib/postgresql/{}/bin/psql", postgres_version()?),
                &["-XqAt", "-v", "ON_ERROR_STOP=1", "-U", "postgres", "-h", &address, "-p", &port],
            ),
            Database::Mariadb => (
                "mariadb",
                &["--no-defaults", "-BNn", "--skip-reconnect", "-h", &address, "-P", &port, "numbers"],
            ),
            Database::Sqlite | Database::Valkey => ("busybox", &["nc", &address, &port]),
        };
        let mut command = Command::new(program);
        host.run_here(command.args(arguments));
        Self::start(database, command).map_err(|error| Failure::new(format!("start {program}"), error))
    }

    fn start(database: Database, mut command: Command) -> std::io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(TIMEOUT))?;
        let end = || theirs.try_clone().map(|end| Stdio::from(OwnedFd::from(end)));
        let client = command.stdin(end()?).stdout(end()?).stderr(end()?).spawn()?;
        Ok(Self { database, client, stream: BufReader::new(ours) })
    }

    /// Runs a statement and returns its rows. When this succeeds, the database has acknowledged it. The rows of
    /// Valkey are the lines of its protocol.
    pub fn query(&mut self, statement: &str) -> Outcome<Vec<String>> {
        let is_valkey = self.database == Database::Valkey;
        let request = if is_valkey {
            format!("{statement}\r\nECHO {DONE}\r\n")
        } else {
            format!("{statement};\nselect '{DONE}';\n")
        };
        let sent = self.stream.get_mut().write_all(request.as_bytes());
        sent.map_err(|_| Failure("the connection has ended".into()))?;
        let mut rows = Vec::new();
        for line in (&mut self.stream).lines().map_while(Result::ok) {
            if line == DONE {
                return Ok(rows);
            }
            // Valkey keeps the connection after an error.
            if is_valkey && line.starts_with('-') {
                return Err(Failure(line));
            }
            rows.push(line);
        }
        Err(Failure(rows.into_iter().next().unwrap_or_else(|| "no answer".into())))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.client.kill().ok();
        self.client.wait().ok();
    }
}
