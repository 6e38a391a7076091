//! Copies entries between a member's log and the database, and moves a stopped cluster from one to the other.
//!
//! ```text
//!   to the database:  add what it lacks ─► the member switches ─► it is recorded ─► the last voter opens the log
//!   back:             close the log ─► prove its rows ─► add what the member lacks ─► the member switches
//! ```
//!
//! Servers write only to an open log, and it opens only when every voter has left Raft. So the two never run side by
//! side, and the database has the longest committed log of all. Every step can be repeated.

use super::{
    session::{Contents, DatabaseError, Guard, Mark, PAGE_BYTES, Session},
    target::Target,
};
use crate::{
    Head,
    cluster::{
        members::alone,
        raft_storage::done,
        type_config::{Member, decode_members, encode_members},
    },
    wal::{self, Export, ExportedEntry, LogStopped, MemberLog, OpenError, RawEntry, Vote},
};
use bytes::Bytes;
use futures_util::future;
use holdfast_os::{OsRandom, Random as _, RealDisk, ThreadSpawner};
use holdfast_types::NodeId;
use openraft::Membership;
use std::{io, path::Path, sync::Arc, time::Duration};

/// How long a statement of a command may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Why entries were not copied. The same call can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The database cannot be used.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// The member's log does not open.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The member's disk failed.
    #[error(transparent)]
    Disk(#[from] io::Error),
    /// The two logs do not allow it.
    #[error("{0}")]
    Refused(String),
}

/// The log in a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub cluster: String,
    /// The last entry in the database.
    pub end: Head,
}

/// Appends and commits `entries`, which the database has stored safely, to the member's local copy of the log.
///
/// `done` is called on the writer's thread when the entries are readable.
pub(super) fn store_locally_then(
    log: &Arc<MemberLog>,
    entries: &[ExportedEntry],
    done: impl FnOnce(Result<(), LogStopped>) + Send + 'static,
) {
    let Some(last) = entries.last().map(|last| last.header) else { return done(Ok(())) };

    // Record a vote for the leader of the last entry, so that Raft can take over from this copy at any time.
    let vote = Vote { term: last.term, voted_for: Some(last.leader) };
    if vote.term >= log.vote().term && vote != log.vote() {
        log.save_vote(vote, Box::new(|_| {}));
    }

    let raw_entries = entries.iter().map(|ExportedEntry { header, payload }| RawEntry {
        kind: header.kind,
        term: header.term,
        leader: header.leader,
        payload: payload.clone(),
    });

    let member_log = Arc::clone(log);
    let commit = move |durable: Result<(), LogStopped>| {
        if durable.is_ok() {
            let head = member_log.commit(last.index).expect("it is durable").head;
            assert!(
                head.index > last.index || head.chain == last.chain,
                "the copy has the database's hash chain"
            );
            member_log.announce();
        }
        done(durable);
    };
    log.append(raw_entries.collect(), Box::new(commit)).expect("they follow the hash chain");
}

pub(super) async fn store_locally(log: &Arc<MemberLog>, entries: &[ExportedEntry]) -> io::Result<()> {
    done(|on_done| store_locally_then(log, entries, on_done)).await
}

/// Creates or updates the tables, and grants `role` the rights that servers need. Returns the version before.
///
/// # Errors
/// The database cannot be used; nothing was changed.
pub async fn migrate(target: &Target, role: Option<&str>) -> Result<i32, DatabaseError> {
    let mut session = Session::open(target, 0, TIMEOUT, future::ok).await?;
    let before = session.version;
    session.migrate(role).await.map(|()| before)
}

/// The log in a database that servers can use; none if it has no entries. With `cluster`, it must be that cluster's.
/// With `writes`, the role must be able to write it, and missing tables are created; nothing else is changed.
///
/// # Errors
/// The database cannot be used.
pub async fn check(
    target: &Target,
    cluster: Option<&str>,
    writes: bool,
) -> Result<Option<Stored>, DatabaseError> {
    let (_, found) = open(target, Head::NOTHING, writes).await?;
    cluster.map_or(Ok(()), |cluster| found.check_cluster(cluster))?;
    Ok(found.last.map(|_| Stored { end: found.end(), cluster: found.cluster }))
}

async fn open(target: &Target, own: Head, writes: bool) -> Result<(Session, Contents), DatabaseError> {
    let mut session = Session::open(target, 0, TIMEOUT, future::ok).await?;
    if writes && session.version == 0 {
        session.migrate(None).await?;
    } else if writes {
        session.check_rights().await?;
    }
    let contents = session.inspect(own.into()).await?;
    Ok((session, contents))
}

/// The log of a stopped member. It is closed when this is dropped.
struct Offline {
    log: Arc<MemberLog>,
    cluster: String,
}

impl Offline {
    fn open(dir: &Path, own: Member) -> Result<Self, OpenError> {
        let owner = wal::owner(&RealDisk, dir)?;
        let (cluster, node) = owner.ok_or_else(|| OpenError::NotCreated { dir: dir.into() })?;
        let founding = encode_members(&alone(node, own));
        let fatal = Box::new(|_: &_| {});
        let options = wal::Options::default();
        let nonce = OsRandom.u128();
        let (log, _) =
            MemberLog::open(Arc::new(RealDisk), dir, options, founding, nonce, &ThreadSpawner, fatal)?;
        log.stop_waiting_for_space();
        Ok(Self { log: Arc::new(log), cluster })
    }
}

impl Drop for Offline {
    fn drop(&mut self) {
        self.log.close();
    }
}

fn diverged(end: Head, own: Head) -> CopyError {
    CopyError::Refused(format!(
        "the database, which ends at event {}, and this server's log, which ends at event {}, have different entries",
        end.event, own.event
    ))
}

/// The next entries of the member's log after `after`, which it must have.
async fn export(log: &Arc<MemberLog>, after: Head, until: Head) -> Result<Vec<ExportedEntry>, CopyError> {
    let log = Arc::clone(log);
    let page = holdfast_os::blocking(move || log.export(&after, until.index, PAGE_BYTES)).await;
    let Export::Entries(page) = page.map_err(io::Error::other)?.map_err(OpenError::from)? else {
        return Err(diverged(after, until));
    };
    let mut page = Bytes::from(page);
    let mut entries = Vec::new();
    while !page.is_empty() {
        entries.push(ExportedEntry::take(&mut page).expect("it was just encoded"));
    }
    Ok(entries)
}

/// Appends the member's entries after `end`, up to `until`.
async fn push(
    log: &Arc<MemberLog>,
    session: &Session,
    guard: Guard<'_>,
    mut end: Head,
    until: Head,
) -> Result<(), CopyError> {
    while end != until {
        let entries = export(log, end, until).await?;
        session.append(guard, end.into(), &entries).await?;
        end = entries.last().expect("there is at least one").header.head();
    }
    Ok(())
}

pub(super) async fn restore_tail(
    log: &Arc<MemberLog>,
    target: &Target,
    guard: Guard<'_>,
) -> Result<Head, CopyError> {
    let own = log.tail();
    let (session, found) = open(target, own, false).await?;
    found.check_cluster(guard.cluster)?;
    if !found.has_requested_entry {
        push(log, &session, guard, found.end(), own).await?;
    }
    Ok(own)
}

/// Copies the log in `dir` to the database `target`. The member that owns the log must be stopped.
///
/// `own` holds the member's addresses, which are needed if the log has no members yet. `from` is the database that the
/// member has used so far, if any. `switch` must configure the member to use `target` from its next start.
///
/// Returns the head of the copied log, and the names of the voters that have not moved to `target` yet.
///
/// # Errors
/// See [`CopyError`].
pub async fn copy_to(
    dir: &Path,
    own: Member,
    from: Option<&Target>,
    target: &Target,
    switch: impl FnOnce() -> io::Result<()>,
) -> Result<(Head, Vec<String>), CopyError> {
    let Offline { log, cluster } = &Offline::open(dir, own)?;

    // If the log mirrors a database, or this member is the only voter, every entry is known to be committed.
    if from.is_some() || members_of(log).voter_ids().eq([log.node()]) {
        log.commit(log.tail().index);
    }

    let head = log.head();
    let tail = log.tail();
    let members = members_of(log);
    let node = log.node().to_string();
    let voters: Vec<String> = members.voter_ids().map(|id| id.to_string()).collect();
    let member_names = |is_wanted: &dyn Fn(&String) -> bool| -> Vec<String> {
        members
            .nodes()
            .filter(|(id, _)| is_wanted(&id.to_string()))
            .map(|(_, member)| member.name.clone())
            .collect()
    };

    let will_write = !is_learner(log);
    let (session, contents) = open(target, head, will_write).await?;

    // A learner copies nothing. It only switches to the database, which must already contain the learner's log.
    if is_learner(log) {
        if contents.cluster != *cluster || !contents.has_requested_entry {
            return Err(CopyError::Refused(
                "this server is a learner: copy the logs of the voters first".into(),
            ));
        }
        return cut_uncommitted(log)
            .await
            .and_then(|()| switch())
            .map(|()| (head, Vec::new()))
            .map_err(Into::into);
    }

    let uncopied_voters =
        member_names(&|id| voters.contains(id) && *id != node && !contents.copied.contains(id));

    // The end of the local log may have events that are neither known to be committed nor in the database. If they
    // are committed, another voter has them too. So the other voters must be copied first.
    let has_uncertain_events = tail.event > head.event.max(contents.end().event);
    if has_uncertain_events && !uncopied_voters.is_empty() && !contents.is_open {
        return Err(CopyError::Refused(format!(
            "this server does not know whether events after {} are committed; copy the logs of {} first. If none \
             of them works, undo the move with --to embedded, start all servers and stop them again",
            head.event,
            uncopied_voters.join(", ")
        )));
    }

    // The database may have another cluster id, as it does after a recovery. It gets this cluster's id only if its
    // log is closed and the local log continues that log.
    if contents.cluster != *cluster {
        let continues_stored_log = contents.last.is_none() || export(log, contents.end(), head).await.is_ok();
        if contents.is_open || !continues_stored_log {
            // The ids differ, so this returns the error for a database of another cluster.
            contents.check_cluster(cluster)?;
        }
        session.close(Guard { cluster: &contents.cluster, is_open: false }, cluster).await?;
    }

    // Copy the committed entries, unless the database already contains this member's head.
    if !contents.has_requested_entry {
        if from.is_some() && contents.is_open {
            // This member has used a database before, so an open log must have all of its entries. This log lacks
            // some, and `check_history` returns the error for that.
            contents.check_history(head)?;
        }
        push(log, &session, Guard { cluster, is_open: contents.is_open }, contents.end(), head).await?;
    }

    // The local entries after `head` are not known to be committed. A log that is not open yet has them only if
    // another voter has copied them as committed entries. In that case they are kept, and otherwise they are cut.
    if tail != head && session.inspect(tail.into()).await?.has_requested_entry && !contents.is_open {
        log.commit(tail.index);
    }
    cut_uncommitted(log).await?;

    // Leave the former database, so that its log does not stay open as well. Errors are ignored, because the former
    // database may be gone, or may be the same as `target` under another URL.
    if let Some(from) = from.filter(|from| from.url() != target.url())
        && let Ok(old) = Session::open(from, 0, TIMEOUT, future::ok).await
    {
        let _not_this_log = old.leave(cluster, &node).await;
    }

    switch()?;
    let missing = session.add_copy(cluster, &node, &voters).await?;
    Ok((log.head(), member_names(&|id| missing.contains(id))))
}

fn members_of(log: &MemberLog) -> Membership<NodeId, Member> {
    log.members().and_then(|(.., payload)| decode_members(&payload).ok()).unwrap_or_default()
}

/// A learner cannot lead, so a move does not wait for it, and it needs no right to write.
fn is_learner(log: &MemberLog) -> bool {
    members_of(log).non_write_voter_ids().any(|id| id == log.node())
}

async fn cut_uncommitted(log: &MemberLog) -> io::Result<()> {
    if log.tail() == log.head() {
        return Ok(());
    }
    // In a later term, or other members would take the shorter log for an older copy of the directory.
    let vote = Vote { term: log.vote().term.next(), voted_for: Some(log.node()) };
    done(|on_done| log.save_vote(vote, on_done)).await?;
    done(|on_done| log.cut(log.head().index, on_done)).await
}

/// Closes the log in a database, so that no server can write to it, and completes the copy in `dir`, whose member is
/// stopped. `switch` must make the member use the embedded log from its next start. Returns the end of the log.
///
/// # Errors
/// See [`CopyError`].
pub async fn copy_from(
    dir: &Path,
    target: &Target,
    switch: impl FnOnce() -> io::Result<()>,
) -> Result<Head, CopyError> {
    let Offline { log, cluster } = &Offline::open(dir, Member::default())?;
    log.commit(log.tail().index);
    if is_learner(log) {
        return Ok(switch().map(|()| log.head())?);
    }
    let (session, found) = open(target, log.head(), false).await?;
    found.check_cluster(cluster)?;
    found.check_history(log.head())?;
    session.close(Guard { cluster, is_open: found.is_open }, cluster).await?;
    let end = Mark::from(session.inspect(log.head().into()).await?.end());
    session.beat(Guard { cluster, is_open: false }, end, log.head().index).await?;
    while log.head().index < end.index {
        store_locally(log, &session.read(log.head(), end).await?).await?;
    }
    log.note_committed().map_err(io::Error::other)?;
    switch()?;
    Ok(log.head())
}
