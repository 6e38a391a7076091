//! A model of PostgreSQL's streaming replication, with the behaviour that the protocol has to allow for.

use holdfast_types::VolumeId;
use std::net::Ipv6Addr;

/// The server of one volume. Its WAL and its settings survive a loss of power.
#[derive(Debug, Default)]
pub(super) struct Server {
    /// The numbers of its commits. A position is a length of this.
    pub wal: Vec<u64>,
    pub is_in_recovery: bool,
    /// `primary_conninfo`
    pub source: Option<Ipv6Addr>,
    /// `synchronous_standby_names`
    pub synchronous: Option<VolumeId>,
    /// Whether it refuses clients.
    pub is_closed: bool,
    /// The address of its instance, while that runs and answers.
    pub address: Option<Ipv6Addr>,
    /// The standby that has answered in this tick, and its position.
    pub confirmed: Option<(VolumeId, usize)>,
    /// How many checkpoints have ended.
    pub checkpoints: u64,
    /// Whether the checkpointer has read that commits are to wait. Until then they do not.
    do_commits_wait: bool,
    /// The commits whose clients wait, each with the position after it.
    waiting: Vec<(u64, usize)>,
}

impl Server {
    pub fn with_wal(wal: Vec<u64>, is_in_recovery: bool) -> Self {
        Self { wal, is_in_recovery, is_closed: is_in_recovery, ..Self::default() }
    }

    /// Notes where it runs now. A server that starts has read its settings, and has no clients.
    pub fn run_at(&mut self, address: Option<Ipv6Addr>) {
        if self.address != address {
            self.address = address;
            self.waiting.clear();
            self.do_commits_wait = self.synchronous.is_some();
        }
        self.confirmed = None;
    }

    pub fn checkpoint(&mut self) {
        self.checkpoints += 1;
        self.do_commits_wait = self.synchronous.is_some();
    }

    /// Takes a commit of a client, if it admits clients.
    pub fn commit(&mut self, number: u64) {
        if self.address.is_some() && !self.is_in_recovery && !self.is_closed {
            self.wal.push(number);
            self.waiting.push((number, self.wal.len()));
        }
    }

    /// Ends the sessions of clients, which then get no answer.
    pub fn close(&mut self) {
        self.is_closed = true;
        self.waiting.clear();
    }

    /// Answers the commits that need not wait any more, and returns them.
    pub fn acknowledge(&mut self) -> Vec<u64> {
        let released = match (self.synchronous, self.confirmed) {
            _ if !self.do_commits_wait => usize::MAX,
            (None, _) => usize::MAX,
            (Some(named), Some((standby, position))) if named == standby => position,
            _ => 0,
        };
        self.waiting.extract_if(.., |(_, position)| *position <= released).map(|(number, _)| number).collect()
    }
}
