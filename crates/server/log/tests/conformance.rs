//! Runs the conformance suite on each log: in memory, embedded with one, three and five members, and on PostgreSQL.

use crate::{
    conformance_suite::{self as conformance, Outcome, Subject},
    fixtures::{TIMEOUT, create, id, open_leader, start_postgres, wait_for_authority, wait_until},
    in_process::{ELECTION, TestCluster, options},
};
use holdfast_log::{
    AppendError, Appended, Batch, Log, MemoryLog, Record,
    cluster::{self, ClusterLog, Failover},
    wal::Options,
};
use holdfast_os::Operation;
use holdfast_testkit::Postgres;
use holdfast_types::{EventId, limits};
use std::{cell::RefCell, sync::Arc, time::Duration};

/// The leader and the follower.
struct Memory(RefCell<[Arc<MemoryLog>; 2]>);

impl Subject for Memory {
    fn leader(&self) -> Arc<dyn Log> {
        self.0.borrow()[0].clone()
    }

    fn follower(&self) -> Arc<dyn Log> {
        self.0.borrow()[1].clone()
    }

    fn replace_leader(&self) {
        self.0.borrow_mut().reverse();
        self.0.borrow()[0].open_epoch();
    }

    fn append_in_fault(&self, batch: Batch, outcome: Outcome) -> Result<Appended, AppendError> {
        let log = Arc::clone(&self.0.borrow()[0]);
        log.hold();
        let answer = log.append(log.head().event, batch);
        match outcome {
            Outcome::Written => log.lose_answers(),
            Outcome::Lost => log.fail_held(AppendError::Unknown),
        }
        log.release();
        self.replace_leader();
        answer.wait()
    }

    fn hide_follower_format(&self) {
        self.0.borrow()[1].limit_format(limits::EVENT_FORMAT - 1);
    }
}

/// The members of a cluster. Only members 1 and 2 lead.
struct Members<'a> {
    cluster: TestCluster,
    database: Option<&'a Postgres>,
}

impl Members<'_> {
    fn is_alone(&self) -> bool {
        self.cluster.network.running().len() == 1
    }

    /// A single member gets a learner.
    fn other_member(&self) -> ClusterLog {
        if self.is_alone() {
            self.cluster.add_learner(id(2));
        }
        self.cluster.member(if self.cluster.leader().node() == id(1) { id(2) } else { id(1) })
    }

    fn restart_alone(&self) {
        self.cluster.stop(id(1));
        self.cluster.start(id(1));
    }

    /// The only member is killed before it writes the entry, or before it syncs it.
    fn append_while_killed(&self, batch: Batch, outcome: Outcome) -> Result<Appended, AppendError> {
        let log = self.cluster.leader();
        self.cluster.kill_before(if outcome == Outcome::Lost { Operation::Write } else { Operation::Sync });
        let answer = log.append(log.head().event, batch).wait();
        self.restart_alone();
        answer
    }

    /// Only the leader gets the entry. It is committed if that member leads next, and truncated otherwise.
    fn append_while_cut(&self, batch: Batch, outcome: Outcome) -> Result<Appended, AppendError> {
        let cluster = &self.cluster;
        let old = cluster.leader();
        let next = self.other_member().node();
        cluster.wait_for_replication(&old);
        cluster.network.cut(old.node());
        let before = old.position().last;
        let answer = old.append(old.head().event, batch);
        wait_until("the leader to have the entry", || old.position().last > before);
        cluster.stop(old.node());
        // A restart ends the lease of the old leader.
        for node in cluster.network.running().iter().map(ClusterLog::node) {
            cluster.stop(node);
            cluster.start(node);
        }
        cluster.network.heal();
        if outcome == Outcome::Lost {
            let next = cluster.member(next);
            wait_until("a promotion", || {
                cluster.block_on(next.promote(b"the leader is gone"));
                next.authority().borrow().is_some()
            });
        }
        cluster.start(old.node());
        answer.wait()
    }

    /// The row is committed, but its wait for the standby is cancelled.
    fn append_without_standby(&self, database: &Postgres, batch: Batch) -> Result<Appended, AppendError> {
        // Otherwise a heartbeat could wait instead of the append.
        let exempt_heartbeats = "CREATE FUNCTION commit_locally() RETURNS trigger LANGUAGE plpgsql \
            AS $$ BEGIN SET LOCAL synchronous_commit = local; RETURN NULL; END $$; \
            CREATE TRIGGER commit_locally AFTER UPDATE ON holdfast_heartbeat EXECUTE FUNCTION commit_locally()";
        database.sql(exempt_heartbeats).expect("a trigger");
        database.set("synchronous_standby_names", "absent").expect("set");
        // Commits wait only after the checkpointer has read the setting.
        database.sql("CHECKPOINT").expect("a checkpoint");
        let log = self.cluster.leader();
        let answer = log.append(log.head().event, batch);
        let cancel =
            "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        wait_until("the commit to wait", || database.sql(cancel).expect("cancels") == "1");
        let answer = answer.wait();
        database.set("synchronous_standby_names", "").expect("set");
        answer
    }

    /// The statement fails with an error that the log does not take for a refusal.
    fn append_with_error(&self, database: &Postgres, batch: Batch) -> Result<Appended, AppendError> {
        let log = self.cluster.leader();
        database.sql("ALTER TABLE holdfast_log ADD CONSTRAINT fails CHECK (false) NOT VALID").expect("added");
        let answer = log.append(log.head().event, batch).wait();
        database.sql("ALTER TABLE holdfast_log DROP CONSTRAINT fails").expect("dropped");
        answer
    }
}

impl Subject for Members<'_> {
    fn leader(&self) -> Arc<dyn Log> {
        Arc::new(self.cluster.leader())
    }

    fn follower(&self) -> Arc<dyn Log> {
        Arc::new(self.other_member())
    }

    fn replace_leader(&self) {
        if self.is_alone() {
            return self.restart_alone();
        }
        let old = self.cluster.leader();
        let next = self.other_member();
        self.cluster.block_on(old.hand_over(next.node(), b"replaced", TIMEOUT)).expect("handed over");
        wait_for_authority(&next);
    }

    fn append_in_fault(&self, batch: Batch, outcome: Outcome) -> Result<Appended, AppendError> {
        match (self.database, outcome) {
            (Some(database), Outcome::Written) => self.append_without_standby(database, batch),
            (Some(database), Outcome::Lost) => self.append_with_error(database, batch),
            (None, _) if self.is_alone() => self.append_while_killed(batch, outcome),
            (None, _) => self.append_while_cut(batch, outcome),
        }
    }

    fn hide_follower_format(&self) {
        self.cluster.network.cut(self.other_member().node());
    }
}

/// Uses manual failover, so that the leader does not change on a busy machine. The lease is long because the
/// largest batch can take seconds there, and a leader rejects writes once its lease has expired.
fn stable_leader() -> cluster::Options {
    cluster::Options { election: (10 * ELECTION.0, 10 * ELECTION.1), ..options(Failover::Operator) }
}

fn embedded(cluster: TestCluster) -> Members<'static> {
    Members { cluster, database: None }
}

/// Everything small, so that segments rotate, nothing is served from memory, and much is archived.
fn tight() -> Options {
    Options { segment_bytes: 4096, reserve_bytes: 1024, recent_bytes: 0, ..Options::default() }
}

#[test]
fn memory_log() {
    conformance::all(|| {
        let log = MemoryLog::new();
        let follower = log.follower();
        Memory(RefCell::new([log, follower].map(Arc::new)))
    });
}

#[test]
fn one_member() {
    conformance::all(|| embedded(TestCluster::on_sim_disks(1, stable_leader())));
}

#[test]
fn one_member_with_small_limits() {
    let options = || cluster::Options { wal: tight(), ..stable_leader() };
    conformance::all(|| embedded(TestCluster::on_sim_disks(1, options())));
}

#[test]
fn three_members() {
    conformance::all(|| embedded(TestCluster::on_real_disk(3, stable_leader())));
}

#[test]
fn five_members() {
    conformance::all(|| embedded(TestCluster::on_real_disk(5, stable_leader())));
}

#[test]
fn two_members_on_postgres() {
    let database = start_postgres();
    // The first is the pause after a failed write; the second bounds statements.
    let election = (Duration::from_millis(300), 10 * ELECTION.1);
    conformance::all(|| Members {
        cluster: TestCluster::on_postgres(2, cluster::Options { election, ..stable_leader() }, &database),
        database: Some(&database),
    });
}

/// The same history from memory, from segments and from the archive, across restarts.
#[test]
fn history_matches_across_memory_segments_and_archive() {
    let disk = create(2);
    let (log, _) = open_leader(&disk, Options::default());
    conformance::reads_large_histories(&log);
    let head = log.head().event;
    let read = |log: &ClusterLog| {
        let mut all: Vec<Record> = Vec::new();
        loop {
            let more = log.read(all.last().map_or(EventId::ZERO, |record| record.id), 100).expect("reads");
            if more.is_empty() {
                return all;
            }
            all.extend(more);
        }
    };
    let from_memory = read(&log);
    drop(log);
    let (log, _) = open_leader(&disk, tight());
    assert_eq!(log.head().event, head);
    assert_eq!(read(&log), from_memory);
    // After two snapshots at the head, all but the last segment are archived.
    for at in [head.get(), head.get() + 1] {
        let next = log.append(log.head().event, Batch::new(vec!["more".into()]));
        next.wait().expect("is appended");
        log.save_snapshot(EventId::new(at), Box::new(|out| out.write_all(b"state"))).expect("is saved");
    }
    let archived = disk.files().iter().filter(|(path, _)| path.starts_with("/log/archive")).count();
    assert!(archived > 0, "{:?}", disk.files());
    assert_eq!(read(&log)[..from_memory.len()], from_memory[..]);
    drop(log);
    let (log, _) = open_leader(&disk, tight());
    assert_eq!(log.read(EventId::ZERO, usize::MAX).expect("reads")[..from_memory.len()], from_memory[..]);
}
