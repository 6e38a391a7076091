//! Who may connect to the server of a pair: Holdfast's lines at the top of `pg_hba.conf`.
//!
//! The server itself writes the file, because an instance that has run since before an upgrade has an older script.

use crate::{databases::client::Client, volume_jobs::Failed};
use std::net::Ipv6Addr;

/// Ends each of those lines. `postgres.sh` knows it too.
const MARK: &str = "# holdfast";
/// The role with which agents and standbys log in.
const AGENT_ROLE: &str = "holdfast";
const END_LOGINS_SCRIPT: &str = include_str!("../scripts/end_logins.sh");

/// The clients that a server admits over the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Admission {
    /// The instance that may read the WAL. The firewall lets no other use its address.
    pub(super) standby: Option<Ipv6Addr>,
    /// Whether all but the agent and the standby are refused.
    pub(super) is_closed: bool,
}

impl Admission {
    fn lines(self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(address) = self.standby {
            lines.push(format!("host replication {AGENT_ROLE} {address}/128 trust {MARK}"));
        }
        if self.is_closed {
            lines.push(format!("host all {AGENT_ROLE} 127.0.0.1/32 password {MARK}"));
            lines.push(format!("host all all all reject {MARK}"));
        }
        lines
    }

    /// Durably replaces Holdfast's lines, and has the server read them.
    pub(super) async fn apply(self, client: &mut Client) -> Result<(), Failed> {
        let lines = self.lines();
        let file = client.row("select pg_read_file('pg_hba.conf')").await?;
        let text = String::from_utf8_lossy(file.bytes(0).unwrap_or_default());

        // Without a change this also works on a full disk.
        if !text.lines().filter(|line| line.ends_with(MARK)).eq(&lines) {
            let program = format!(
                r#"cat >pg_hba.new && sed "/{MARK}$/d" pg_hba.conf >>pg_hba.new && sync pg_hba.new && mv pg_hba.new pg_hba.conf && sync ."#
            );
            let rows = lines.join("|");
            client
                .row(&format!("copy (select string_to_table('{rows}', '|')) to program '{program}'"))
                .await?;
        }
        client.row("select pg_reload_conf()").await.map(drop)
    }
}

/// Ends the connections that have not logged in yet. They keep the `pg_hba.conf` of the moment at which they were accepted.
///
/// PostgreSQL 17 lists them nowhere, so this signals each child of the server that is neither a session nor a worker.
pub(super) async fn end_logins(client: &mut Client) -> Result<(), Failed> {
    let known =
        "select pid from pg_stat_activity where usename is not null or backend_type <> 'client backend'";
    client.row(&format!("copy ({known}) to program $script${END_LOGINS_SCRIPT}$script$")).await.map(drop)
}
