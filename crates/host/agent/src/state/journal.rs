//! The reports of an agent: changes of instances that the server has not confirmed yet.
//!
//! Invariants:
//!
//! - A report is sent only after it is durable, so its sequence number is never used for another.
//! - A report is kept until the server confirms it. If it is sent twice, the server ignores the second one.
//! - If the agent crashes before a report is durable, only its time is lost: at the next start the state of each instance is
//!   compared with its last report.
//! - When another log takes over the node, which does not know the confirmed reports, the state of each instance is reported
//!   again. So the journal stores the log to which it reports.
//! - Each instance has at most [`REPORTS_PER_INSTANCE`] reports. The oldest are dropped: each has a complete state.
//! - Damage never prevents the agent from starting. Unreadable content is moved aside, and the journal starts with the
//!   previous content or empty.
//!
//! After damage the last sequence numbers are unknown, and the server ignores reports whose number is not higher than the
//! last one. So the numbers continue above the current time in milliseconds since 1970, which no instance has reached. This
//! number is stored as the minimum for all later ones.

use holdfast_os::{Disk, Slot, SlotError};
use holdfast_types::{
    Generation, InstanceId, Timestamp,
    layer::DataPath,
    limits,
    plan::{Change, NodePlan, Reason, Transition},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, VecDeque},
    path::Path,
    sync::Arc,
};
use tokio::sync::Notify;

/// Unsent reports that an agent keeps per instance. Beyond that the oldest are dropped, since each report has the full
/// state.
const REPORTS_PER_INSTANCE: usize = 32;
/// The version of the stored form.
const VERSION: u32 = 1;

/// The stored reports cannot be read. Damaged content is not an error.
#[derive(Debug, thiserror::Error)]
#[error("the stored reports cannot be read: {0}")]
pub struct JournalError(#[from] SlotError);

/// The stored form.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Book {
    version: u32,
    /// The minimum of new sequence numbers; 0 if no report was ever lost.
    #[serde(default)]
    floor: u64,
    /// The boot id of the host when this was stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    boot: Option<String>,
    /// The log that gets the reports, and the generation of its last adoption. Missing before the first plan.
    #[serde(rename = "told", default, skip_serializing_if = "Option::is_none")]
    reports_to: Option<(String, Generation)>,
    /// Whether that log takes reports of data. Those of an upgrade that is not finalised do not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    reports_data: bool,
    instances: BTreeMap<InstanceId, Account>,
}

/// The reports of one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Account {
    /// The sequence number of the newest report.
    sequence: u64,
    /// How often it has crashed.
    restarts: u32,
    /// The newest report of its state, also if it is confirmed.
    last: Option<Change>,
    /// The newest report of its data outside of volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    data: Vec<DataPath>,
    /// Reports that are not confirmed yet, oldest first.
    pending: VecDeque<Transition>,
    /// The sequence number up to which reports are durable.
    #[serde(skip)]
    durable: u64,
}

/// The reports.
#[derive(Debug)]
pub(crate) struct Journal {
    book: Mutex<Book>,
    slot: Mutex<Slot>,
    /// Notified when there are reports to store.
    needs_storing: Notify,
    /// Notified when there are reports to send.
    needs_sending: Notify,
    /// Whether the host was restarted since these reports were stored.
    is_new_boot: bool,
}

impl Journal {
    /// Reads the stored reports. After damage the sequence numbers continue at `now`.
    ///
    /// # Errors
    /// The disk failed.
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: &Path, now: Timestamp) -> Result<Self, JournalError> {
        Self::open_in(holdfast_agent_host::boot::boot_id(), disk, dir, now)
    }

    /// Opens the journal in `dir`. `boot` is the id of the host's current boot, if it is known.
    fn open_in(
        boot: Option<String>,
        disk: Arc<dyn Disk>,
        dir: &Path,
        now: Timestamp,
    ) -> Result<Self, JournalError> {
        let slot = Slot::open(disk, dir, "reports")?;
        let (mut book, is_damaged) = read(&slot, now)?;

        // The new boot id is only kept in memory here. It reaches the disk with the next write of the journal. If the
        // agent crashes before then, it detects the reboot again at its next start.
        let is_new_boot =
            matches!((&book.boot, &boot), (Some(previous), Some(current)) if previous != current);
        let is_boot_stored = book.boot == boot;
        book.boot = boot;

        // All reports that were just read from disk are durable.
        for account in book.instances.values_mut() {
            account.durable = account.sequence;
        }

        let journal = Self {
            book: Mutex::new(book),
            slot: Mutex::new(slot),
            needs_storing: Notify::new(),
            needs_sending: Notify::new(),
            is_new_boot,
        };
        journal.needs_sending.notify_one();
        if !is_boot_stored {
            journal.needs_storing.notify_one();
        }

        // Store a recovered journal at once, so that the next start does not reuse the lost sequence numbers.
        if is_damaged && let Err(error) = journal.store() {
            tracing::warn!(%error, "the remaining reports cannot be stored; retrying");
            journal.needs_storing.notify_one();
        }
        Ok(journal)
    }

    /// Whether the host was restarted since the reports were stored.
    pub(crate) fn is_new_boot(&self) -> bool {
        self.is_new_boot
    }

    /// The last report about an instance.
    pub(crate) fn last(&self, id: InstanceId) -> Option<Change> {
        self.book.lock().instances.get(&id).and_then(|account| account.last.clone())
    }

    /// Adds a report, unless it repeats the last one.
    pub(crate) fn note(&self, id: InstanceId, at: Timestamp, change: Change) {
        let mut book = self.book.lock();
        let account = book.account(id);
        if account.last.as_ref() != Some(&change) {
            account.add(id, at, change);
            drop(book);
            self.needs_storing.notify_one();
        }
    }

    /// Whether the log takes reports of data.
    pub(crate) fn reports_data(&self) -> bool {
        self.book.lock().reports_data
    }

    /// Notes whether it does. Returns whether that is news.
    pub(crate) fn set_reports_data(&self, is_wanted: bool) -> bool {
        let has_changed = std::mem::replace(&mut self.book.lock().reports_data, is_wanted) != is_wanted;
        if has_changed {
            self.needs_storing.notify_one();
        }
        has_changed
    }

    /// Adds a report of the data that an instance has outside of volumes, unless it repeats the last one or comes too late.
    pub(crate) fn note_data(&self, id: InstanceId, at: Timestamp, data: &[DataPath]) {
        let mut book = self.book.lock();
        let is_news = book.instances.get(&id).is_some_and(|account| {
            account.data != data && !matches!(account.last, Some(Change::Stopped | Change::Collected))
        });
        if book.reports_data && is_news {
            book.account(id).add(id, at, Change::Wrote(data.to_vec()));
            drop(book);
            self.needs_storing.notify_one();
        }
    }

    /// Adds a report about a crash, and counts it.
    pub(crate) fn note_crash(&self, id: InstanceId, at: Timestamp, reason: Reason, detail: String) {
        let mut book = self.book.lock();
        let account = book.account(id);
        account.restarts = account.restarts.saturating_add(1);
        let restarts = account.restarts;
        account.add(id, at, Change::Crashed { reason, detail, restarts });
        drop(book);
        self.needs_storing.notify_one();
    }

    /// Sends reports to the log of this plan from now on. If that log has taken over the node, the state of each running
    /// instance is reported again, and unconfirmed reports for the previous log are dropped. Instances that were stopped
    /// for the previous log get no report, because this log may want them to run.
    pub(crate) fn report_to(&self, plan: &NodePlan, at: Timestamp) {
        let since = plan.adoption.as_ref().map_or(Generation::ZERO, |adoption| adoption.since);
        let reports_to = (plan.cluster.clone(), since);
        let mut book = self.book.lock();
        if book.reports_to.as_ref() == Some(&reports_to) {
            return;
        }
        book.reports_to = Some(reports_to);
        if since > Generation::ZERO {
            for (id, account) in &mut book.instances {
                account.pending.clear();
                account.data.clear();
                match account.last.take() {
                    None | Some(Change::Stopped | Change::Collected) => {}
                    // The instance is being restarted.
                    Some(Change::Crashed { .. }) => account.add(*id, at, Change::Booting),
                    Some(last) => account.add(*id, at, last),
                }
            }
        }
        drop(book);
        self.needs_storing.notify_one();
    }

    /// Forgets instances for which `keep` returns false, if all their reports are confirmed.
    pub(crate) fn retain(&self, keep: impl Fn(InstanceId) -> bool) {
        let mut book = self.book.lock();
        let before = book.instances.len();
        book.instances.retain(|id, account| keep(*id) || !account.pending.is_empty());
        if book.instances.len() < before {
            self.needs_storing.notify_one();
        }
    }

    /// Makes all reports durable. Blocks on the disk.
    ///
    /// # Errors
    /// The disk failed. New reports are not sent until a later call succeeds.
    pub(crate) fn store(&self) -> Result<(), SlotError> {
        let mut slot = self.slot.lock();
        let (bytes, reached) = {
            let book = self.book.lock();
            let bytes = serde_json::to_vec(&*book).expect("reports have only text keys");
            let reached: Vec<(InstanceId, u64)> =
                book.instances.iter().map(|(id, account)| (*id, account.sequence)).collect();
            (bytes, reached)
        };
        slot.store(&bytes)?;
        let mut book = self.book.lock();
        for (id, sequence) in reached {
            if let Some(account) = book.instances.get_mut(&id) {
                account.durable = account.durable.max(sequence);
            }
        }
        drop(book);
        self.needs_sending.notify_one();
        Ok(())
    }

    /// Durable reports that are not confirmed, oldest first for each instance.
    pub(crate) fn unconfirmed(&self) -> Vec<Transition> {
        let book = self.book.lock();
        let mut queued = Vec::new();
        for account in book.instances.values() {
            let durable = account.pending.iter().filter(|report| report.sequence <= account.durable);
            queued.extend(durable.enumerate());
        }

        // Instances take turns, so that those which flap cannot fill every batch.
        if queued.len() > limits::REPORT_BATCH {
            queued.sort_by_key(|(position, _)| *position);
        }
        queued.into_iter().take(limits::REPORT_BATCH).map(|(_, report)| report.clone()).collect()
    }

    /// Removes confirmed reports. Returns their number.
    pub(crate) fn confirm(&self, accepted: &BTreeMap<InstanceId, u64>) -> u64 {
        let mut book = self.book.lock();
        let mut confirmed = 0;
        for (id, upto) in accepted {
            if let Some(account) = book.instances.get_mut(id) {
                let before = account.pending.len();
                account.pending.retain(|report| report.sequence > *upto);
                confirmed += (before - account.pending.len()) as u64;
                // The server may know higher numbers, which must not be used again.
                account.sequence = account.sequence.max(*upto);
            }
        }
        confirmed
    }

    /// Waits until there are new reports to store.
    pub(crate) async fn dirty(&self) {
        self.needs_storing.notified().await;
    }

    /// Waits until there are new durable reports to send.
    pub(crate) async fn ready(&self) {
        self.needs_sending.notified().await;
    }
}

/// Reads the stored reports from `slot`. Also returns whether any were lost to damage.
fn read(slot: &Slot, now: Timestamp) -> Result<(Book, bool), SlotError> {
    let mut is_damaged = false;

    // The slot keeps two files. If one is unusable, it is moved aside, and the next iteration tries the other.
    let mut book = loop {
        let loaded = match slot.load() {
            Ok(None) => break Book::empty(),
            Ok(Some(loaded)) => loaded,
            Err(damaged @ SlotError::Damaged { .. }) => {
                tracing::error!(error = %damaged, "reports are lost");
                is_damaged = true;
                continue;
            }
            Err(error) => return Err(error),
        };

        is_damaged |= loaded.fallback.is_some();
        match serde_json::from_slice::<Book>(&loaded.bytes) {
            Ok(book) if book.version == VERSION => break book,
            Ok(Book { version, .. }) => {
                let aside = slot.put_newest_aside()?;
                tracing::error!(version, ?aside, "the stored reports have an unknown version");
            }
            Err(error) => {
                let aside = slot.put_newest_aside()?;
                tracing::error!(%error, ?aside, "the stored reports are invalid");
            }
        }
        is_damaged = true;
    };

    // The sequence numbers of lost reports must not be reused. So raise the floor for new numbers to the current time
    // in milliseconds, which is higher than all of them.
    if is_damaged {
        book.floor = book.floor.max(now.as_ms());
        tracing::warn!(
            floor = book.floor,
            known = book.instances.len(),
            "continuing with the remaining reports"
        );
    }
    Ok((book, is_damaged))
}

impl Book {
    fn empty() -> Self {
        Self {
            version: VERSION,
            floor: 0,
            boot: None,
            reports_to: None,
            reports_data: false,
            instances: BTreeMap::new(),
        }
    }

    fn account(&mut self, id: InstanceId) -> &mut Account {
        let account = self.instances.entry(id).or_default();
        account.sequence = account.sequence.max(self.floor);
        account
    }
}

impl Account {
    fn add(&mut self, instance: InstanceId, at: Timestamp, change: Change) {
        self.sequence += 1;
        if let Change::Wrote(data) = &change {
            self.data.clone_from(data);
            self.pending.retain(|report| !is_of_data(report));
        } else {
            self.last = Some(change.clone());
        }

        self.pending.push_back(Transition { instance, sequence: self.sequence, at, change });
        while self.pending.len() > REPORTS_PER_INSTANCE {
            // No later report repeats the one of its data.
            self.pending.remove(usize::from(is_of_data(&self.pending[0])));
        }
    }
}

fn is_of_data(report: &Transition) -> bool {
    matches!(report.change, Change::Wrote(_))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_os::SimDisk;

    const ID: InstanceId = InstanceId::from_u128(5);

    fn open(disk: &Arc<SimDisk>) -> Journal {
        let now = Timestamp::from_ms(1_000_000);
        Journal::open(Arc::clone(disk) as Arc<dyn Disk>, Path::new("/data"), now).expect("it opens")
    }

    #[test]
    fn a_boot_id_changes_only_with_a_boot() {
        let disk = Arc::new(SimDisk::new(1));
        let open = |boot: Option<&str>| {
            let disk = Arc::clone(&disk) as Arc<dyn Disk>;
            let journal =
                Journal::open_in(boot.map(str::to_owned), disk, Path::new("/data"), Timestamp::from_ms(1));
            let journal = journal.expect("it opens");
            journal.store().expect("stored");
            journal.is_new_boot()
        };
        assert!(!open(None), "nothing was stored before");
        assert!(!open(Some("one")), "which boot it was is not known");
        assert!(!open(Some("one")), "only the agent was started again");
        assert!(open(Some("two")), "the host was");
        assert!(!open(Some("two")));
    }

    #[test]
    fn a_report_is_sent_only_when_durable_and_kept_until_confirmed() {
        let disk = Arc::new(SimDisk::new(1));
        let journal = open(&disk);
        journal.note(ID, Timestamp::from_ms(1), Change::Booting);
        assert!(journal.unconfirmed().is_empty(), "not durable yet");
        journal.store().expect("stored");
        journal.note(ID, Timestamp::from_ms(2), Change::Booting);
        journal.note(ID, Timestamp::from_ms(3), Change::Ready);
        assert_eq!(journal.unconfirmed().len(), 1, "the same state is not reported twice");
        journal.store().expect("stored");
        drop(journal);
        let journal = open(&disk);
        let sequences: Vec<u64> = journal.unconfirmed().iter().map(|report| report.sequence).collect();
        assert_eq!(sequences, [1, 2]);
        journal.confirm(&[(ID, 1)].into());
        assert_eq!(journal.unconfirmed().len(), 1);
        assert_eq!(journal.last(ID), Some(Change::Ready));
        journal.note_crash(ID, Timestamp::from_ms(4), Reason::Exited, String::new());
        journal.store().expect("stored");
        assert_eq!(journal.unconfirmed().last().map(|report| report.sequence), Some(3));
    }

    #[test]
    fn flapping_instances_do_not_fill_a_batch() {
        let journal = open(&Arc::new(SimDisk::new(1)));
        let at = Timestamp::from_ms(1);
        let quiet = InstanceId::from_u128(100);
        for nth in 0..2 * limits::REPORT_BATCH as u128 {
            journal.note_crash(InstanceId::from_u128(nth % 16), at, Reason::Exited, String::new());
        }
        journal.note(quiet, at, Change::Ready);
        journal.store().expect("stored");
        assert!(journal.unconfirmed().iter().any(|report| report.instance == quiet));
    }

    #[test]
    fn reports_are_limited_to_the_newest() {
        let journal = open(&Arc::new(SimDisk::new(1)));
        for round in 0..1000 {
            journal.note_crash(ID, Timestamp::from_ms(round), Reason::Exited, String::new());
        }
        journal.store().expect("stored");
        let kept = journal.unconfirmed();
        assert_eq!(kept.len(), REPORTS_PER_INSTANCE);
        assert_eq!(kept.last().map(|report| report.sequence), Some(1000));
        journal.retain(|_| false);
        assert_eq!(journal.unconfirmed().len(), kept.len(), "unconfirmed reports are not dropped");
        journal.confirm(&[(ID, 1000)].into());
        journal.retain(|_| false);
        assert_eq!(journal.last(ID), None);
    }

    /// As the real one: takes what is above the highest it has, and confirms whatever it is sent.
    fn send(journal: &Journal, server: &mut Vec<Transition>) {
        journal.store().expect("stored");
        let sent = journal.unconfirmed();
        for report in &sent {
            let known = server.iter().filter(|known| known.instance == report.instance);
            if known.map(|known| known.sequence).max().is_none_or(|highest| report.sequence > highest) {
                server.push(report.clone());
            }
        }
        journal.confirm(&sent.iter().map(|report| (report.instance, report.sequence)).collect());
    }

    #[test]
    fn agent_starts_and_sends_new_reports_after_corruption() {
        type Corrupt = fn(&mut Vec<u8>);
        let corruptions: [Corrupt; 3] = [
            |bytes| bytes[40] ^= 1,
            |bytes| bytes.truncate(3),
            // Whole by its checksum, and no book: the length and the sum are of other content.
            |bytes| {
                let disk = Arc::new(SimDisk::new(9));
                let mut slot = Slot::open(disk.clone(), Path::new("/other"), "reports").expect("opens");
                slot.store(br#"{"version":99,"instances":{}}"#).expect("stored");
                *bytes = disk.read(Path::new("/other/reports")).expect("read");
            },
        ];
        for names in [&["reports"][..], &["reports", "reports.previous"]] {
            for corrupt in corruptions {
                let disk = Arc::new(SimDisk::new(1));
                let mut server = Vec::new();
                let journal = open(&disk);
                for round in 0..20 {
                    journal.note(ID, Timestamp::from_ms(round), Change::Booting);
                    journal.note(ID, Timestamp::from_ms(round), Change::Ready);
                    send(&journal, &mut server);
                }
                drop(journal);
                for name in names {
                    disk.damage(&Path::new("/data").join(name), corrupt);
                }
                let journal = open(&disk);
                journal.note_crash(ID, Timestamp::from_ms(50), Reason::Exited, String::new());
                send(&journal, &mut server);
                drop(journal);
                let journal = open(&disk);
                journal.note(InstanceId::from_u128(6), Timestamp::from_ms(51), Change::Booting);
                journal.note(ID, Timestamp::from_ms(52), Change::Booting);
                send(&journal, &mut server);
                let of = |report: &&Transition| report.instance == ID && report.at.as_ms() >= 50;
                let received: Vec<&Change> = server.iter().filter(of).map(|report| &report.change).collect();
                assert!(
                    matches!(received[..], [Change::Crashed { .. }, Change::Booting]),
                    "{names:?}: the server received {received:?}"
                );
                let aside = disk.list(Path::new("/data")).expect("listed");
                let kept = aside.iter().filter(|name| name.contains("damaged")).count();
                assert_eq!(kept, names.len(), "what was damaged is kept: {aside:?}");
            }
        }
    }
}
