//! The contract of [`Log`], as tests. Run [`all`] with a function that creates a [`Subject`].
//!
//! The suite uses only these two traits, from its own threads, and panics on a violation. The simulator covers
//! crashes.

use crate::fixtures::wait_until;
use bytes::Bytes;
use holdfast_log::{AppendError, Appended, Batch, Log, ReadError, Record, SnapshotError};
use holdfast_types::{Epoch, EventId, limits};
use std::sync::{Arc, Mutex};

/// An empty log with its members.
pub trait Subject {
    /// Waits for the handle that has authority.
    fn leader(&self) -> Arc<dyn Log>;

    /// The handle of another member.
    fn follower(&self) -> Arc<dyn Log>;

    /// Ends the leader's authority, and starts a new one.
    fn replace_leader(&self);

    /// Appends at the leader's head during a fault that hides the outcome, then ends the fault. Returns the answer.
    fn append_in_fault(&self, batch: Batch, outcome: Outcome) -> Result<Appended, AppendError>;

    /// Keeps the leader from knowing that the follower reads the current event format.
    fn hide_follower_format(&self);
}

/// What a fault does to an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Written,
    Lost,
}

/// Runs every check.
pub fn all<S: Subject>(new: impl Fn() -> S) {
    starts_empty(&*new().leader());
    appends_in_order(&*new().leader());
    refuses_what_was_decided_on_another_head(&*new().leader());
    takes_a_batch_whole_or_not(&*new().leader());
    takes_pipelined_appends(&*new().leader());
    bounds_its_queue(&*new().leader());
    reads_from_every_cursor(&*new().leader());
    reads_large_histories(&*new().leader());
    bounds_what_one_read_gives(&*new().leader());
    notifies_subscribers(&*new().leader());
    keeps_order_under_many_writers(new().leader());
    keeps_the_last_good_snapshots(&*new().leader());
    refuses_a_snapshot_of_the_future(&*new().leader());
    appends_while_a_snapshot_is_written(new().leader());

    // These work on any history, so they share a log.
    let subject = new();
    next_authority_settles_unknown_outcomes(&subject);
    authority_ends_before_the_next_one_writes(&subject);
    follower_reads_the_same_and_cannot_append(&subject);
    format_needs_every_member(&subject);
}

fn batch<const N: usize>(events: [&str; N]) -> Batch {
    Batch::new(events.iter().map(|event| Bytes::copy_from_slice(event.as_bytes())).collect())
}

fn id(event: u64) -> EventId {
    EventId::new(event)
}

fn append(log: &dyn Log, expected: u64, batch: Batch) -> Appended {
    log.append(id(expected), batch).wait().expect("it is appended")
}

fn everything(log: &dyn Log) -> Vec<Record> {
    let mut all: Vec<Record> = Vec::new();
    loop {
        let cursor = all.last().map_or(EventId::ZERO, |record| record.id);
        let more = log.read(cursor, 1000).expect("it reads");
        if more.is_empty() {
            return all;
        }
        all.extend(more);
    }
}

/// Asserts `gapless_order` for records read from the start of the log.
pub fn assert_gapless(records: &[Record]) {
    for (index, record) in records.iter().enumerate() {
        assert_eq!(record.id.get(), index as u64 + 1, "ids are 1, 2, 3, …");
    }
}

/// An empty log has an epoch, no events, and no snapshot.
pub fn starts_empty(log: &dyn Log) {
    let head = log.head();
    assert_eq!(head.event, EventId::ZERO);
    assert!(head.epoch >= Epoch::new(1), "an epoch is open");
    assert!(log.read(EventId::ZERO, 10).expect("it reads").is_empty());
    assert_eq!(*log.subscribe().borrow(), EventId::ZERO);
    assert_eq!(log.load_snapshot().expect("it answers"), None);
}

/// Events get the next ids, and the head and its chain move with every entry.
pub fn appends_in_order(log: &dyn Log) {
    let empty = log.head();
    let first_append = append(log, 0, batch(["a"]));
    let after_first = log.head();
    let second_append = append(log, 1, batch(["b", "", "c"]));
    assert_eq!((first_append.first, first_append.last), (id(1), id(1)));
    assert_eq!((second_append.first, second_append.last), (id(2), id(4)));
    assert_eq!(second_append.index, first_append.index.next());

    let head = log.head();
    assert_eq!((head.event, head.index), (id(4), second_append.index));
    assert!(empty.chain != after_first.chain && after_first.chain != head.chain);

    let records = everything(log);
    assert_gapless(&records);
    let texts: Vec<&[u8]> = records.iter().map(|record| &*record.bytes).collect();
    assert_eq!(texts, [b"a".as_slice(), b"b", b"", b"c"]);
    assert!(records.iter().all(|record| record.epoch == head.epoch));
}

/// Append is a compare-and-set: with an older or a later expected head it fails and writes nothing.
pub fn refuses_what_was_decided_on_another_head(log: &dyn Log) {
    append(log, 0, batch(["a", "b"]));
    for expected in [0, 1, 3] {
        let refused = log.append(id(expected), batch(["x"])).wait();
        assert_eq!(refused, Err(AppendError::HeadMoved { head: id(2) }));
    }
    assert_eq!(everything(log).len(), 2);
    append(log, 2, batch(["c"]));
}

/// An empty or oversized batch is rejected; one just under the limit is accepted.
pub fn takes_a_batch_whole_or_not(log: &dyn Log) {
    assert_eq!(log.append(id(0), batch([])).wait(), Err(AppendError::Empty));
    let refused = log.append(id(0), batch_of_size(limits::BATCH_BYTES)).wait();
    assert!(matches!(refused, Err(AppendError::TooLarge { limit, .. }) if limit == limits::BATCH_BYTES));
    assert_eq!(log.head().event, EventId::ZERO);

    let largest = limits::BATCH_BYTES - 4096;
    append(log, 0, batch_of_size(largest));
    append(log, 1, batch(["small"]));
    let records = everything(log);
    assert_eq!(records[0].bytes.len(), largest);
    assert_eq!(&*records[1].bytes, b"small");
}

fn batch_of_size(bytes: usize) -> Batch {
    Batch::new(vec![Bytes::from(vec![7; bytes])])
}

/// An append may be queued on a head that is not durable yet.
pub fn takes_pipelined_appends(log: &dyn Log) {
    let futures: Vec<_> =
        (0..limits::BATCHES_IN_FLIGHT as u64).map(|index| log.append(id(index), batch(["e"]))).collect();
    let mut last = None;
    for (index, future) in futures.into_iter().enumerate() {
        let appended = future.wait().expect("it is appended");
        assert_eq!(appended.first.get(), index as u64 + 1);
        assert!(log.head().event >= appended.last, "an acknowledged event is readable");
        last = Some(appended);
    }
    assert_eq!(log.head().event, last.expect("there was one").last);
}

/// A full queue rejects an append instead of blocking, and rejected appends are not written.
pub fn bounds_its_queue(log: &dyn Log) {
    let mut head = 0;
    let mut accepted = Vec::new();
    let mut busy = 0;
    for _ in 0..20 * limits::BATCHES_IN_FLIGHT {
        let mut future = std::pin::pin!(log.append(id(head), batch(["e", "f"])));
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        match future.as_mut().poll(&mut context) {
            std::task::Poll::Ready(Err(AppendError::Busy { waiting })) => {
                assert_eq!(waiting, limits::BATCHES_IN_FLIGHT);
                busy += 1;
                std::thread::yield_now();
            }
            std::task::Poll::Ready(result) => {
                accepted.push(result.expect("only a full queue refuses").last);
                head += 2;
            }
            // Dropping the future does not cancel the append.
            std::task::Poll::Pending => head += 2,
        }
    }

    while log.head().event < id(head) {
        let mut subscription = log.subscribe();
        if *subscription.borrow_and_update() < id(head) {
            std::thread::yield_now();
        }
    }

    let records = everything(log);
    assert_gapless(&records);
    assert_eq!(records.len() as u64, head, "{busy} were refused, and only those");
}

/// A cursor anywhere gives exactly what comes after it; one past the head is an error.
pub fn reads_from_every_cursor(log: &dyn Log) {
    append(log, 0, batch(["1", "2", "3"]));
    append(log, 3, batch(["4"]));
    append(log, 4, batch(["5", "6"]));
    for after in 0..=6_u64 {
        for max in 0..=7_usize {
            let records = log.read(id(after), max).expect("it reads");
            let wanted: Vec<u64> = (after + 1..=6).take(max).collect();
            assert_eq!(records.iter().map(|record| record.id.get()).collect::<Vec<_>>(), wanted);
            for record in records {
                assert_eq!(&*record.bytes, record.id.to_string().as_bytes());
            }
        }
    }
    assert!(matches!(log.read(id(7), 1), Err(ReadError::Ahead { head, .. }) if head == id(6)));
}

/// A history larger than the in-memory cache reads back unchanged, twice.
pub fn reads_large_histories(log: &dyn Log) {
    let mut head = 0;
    for count in 1..=60 {
        let events = (1..=count).map(|index| numbered_event(head + index)).collect();
        head = append(log, head, Batch::new(events)).last.get();
    }

    for _ in 0..2 {
        let records = everything(log);
        assert_gapless(&records);
        assert_eq!(records.len() as u64, head);
        for record in records {
            assert_eq!(record.bytes, numbered_event(record.id.get()), "event {}", record.id);
        }
    }
}

/// An event whose content and length depend on its number.
fn numbered_event(number: u64) -> Bytes {
    let repeats = number as usize % 400 + 1;
    Bytes::from(format!("{number}:").repeat(repeats).into_bytes())
}

/// A read is limited to `READ_BYTES`, but always returns the next event, however large.
pub fn bounds_what_one_read_gives(log: &dyn Log) {
    let small = holdfast_log::READ_BYTES / 4;
    let large = holdfast_log::READ_BYTES + 1;
    let sizes = [small, small, small, small, small, large, small];
    for (index, size) in sizes.iter().enumerate() {
        append(log, index as u64, Batch::new(vec![Bytes::from(vec![index as u8; *size])]));
    }

    for (after, count) in [(0, 4), (2, 3), (5, 1), (6, 1)] {
        let records = log.read(id(after), usize::MAX).expect("it reads");
        let read_sizes: Vec<usize> = records.iter().map(|record| record.bytes.len()).collect();
        assert_eq!(read_sizes, sizes[after as usize..][..count], "after {after}");
    }

    assert_gapless(&everything(log));
    assert_eq!(everything(log).len(), sizes.len());
}

/// A subscriber sees the head move, never past what can be read.
pub fn notifies_subscribers(log: &dyn Log) {
    let mut subscription = log.subscribe();
    let appended = append(log, 0, batch(["a", "b"]));
    assert!(subscription.has_changed().expect("the log is open"));
    assert_eq!(*subscription.borrow_and_update(), appended.last);
    assert!(log.append(id(0), batch(["x"])).wait().is_err());
    assert!(!subscription.has_changed().expect("the log is open"), "nothing happened");
}

/// Many threads append; each event is there once, in one order.
pub fn keeps_order_under_many_writers(log: Arc<dyn Log>) {
    const WRITERS: u64 = 8;
    const EACH: u64 = 50;
    let next = Mutex::new(0);
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let log = &log;
            let next = &next;
            scope.spawn(move || {
                for number in 0..EACH {
                    let event = format!("{writer}/{number}");
                    let future = {
                        let mut next = next.lock().expect("no writer panics");
                        let future = log.append(id(*next), batch([event.as_str(), "pair"]));
                        *next += 2;
                        future
                    };
                    let appended = future.wait().expect("it is appended");
                    let read = log.read(EventId::new(appended.first.get() - 1), 1).expect("it reads");
                    assert_eq!(&*read[0].bytes, event.as_bytes(), "the response has the event's id");
                }
            });
        }
    });

    let records = everything(&*log);
    assert_gapless(&records);
    assert_eq!(records.len() as u64, WRITERS * EACH * 2);

    for writer in 0..WRITERS {
        let prefix = format!("{writer}/");
        let own_records: Vec<_> =
            records.iter().filter(|record| record.bytes.starts_with(prefix.as_bytes())).collect();
        for (number, record) in own_records.iter().enumerate() {
            assert_eq!(&*record.bytes, format!("{writer}/{number}").as_bytes());
        }
    }
}

/// The newest snapshot is loaded, also when it was not the last to be saved.
pub fn keeps_the_last_good_snapshots(log: &dyn Log) {
    append(log, 0, batch(["1", "2", "3", "4", "5"]));
    save_snapshot(log, 1, b"at one");
    save_snapshot(log, 4, b"at four");
    assert_eq!(log.load_snapshot().expect("it loads"), Some((id(4), b"at four".to_vec())));

    save_snapshot(log, 3, b"");
    assert_eq!(log.load_snapshot().expect("it loads"), Some((id(4), b"at four".to_vec())));

    save_snapshot(log, 5, b"at five");
    save_snapshot(log, 5, b"at five again");
    assert_eq!(log.load_snapshot().expect("it loads"), Some((id(5), b"at five again".to_vec())));

    let failing_writer: holdfast_log::SnapshotWriter = Box::new(|_| Err(std::io::Error::other("gave up")));
    assert!(matches!(log.save_snapshot(id(5), failing_writer), Err(SnapshotError::Content(_))));
    assert_eq!(log.load_snapshot().expect("it loads"), Some((id(5), b"at five again".to_vec())));
    assert_gapless(&everything(log));
}

fn save_snapshot(log: &dyn Log, event: u64, content: &'static [u8]) {
    log.save_snapshot(id(event), Box::new(move |out| out.write_all(content))).expect("it is saved");
}

/// A snapshot reflects durable events only.
pub fn refuses_a_snapshot_of_the_future(log: &dyn Log) {
    append(log, 0, batch(["1"]));
    let refused = log.save_snapshot(id(2), Box::new(|_| panic!("the writer must not be called")));
    assert!(matches!(refused, Err(SnapshotError::Ahead { at, head }) if at == id(2) && head == id(1)));
}

/// A slow snapshot does not block appends.
pub fn appends_while_a_snapshot_is_written(log: Arc<dyn Log>) {
    append(&*log, 0, batch(["1"]));
    let (begun_sender, begun) = std::sync::mpsc::sync_channel(1);
    let (resume_sender, resume) = std::sync::mpsc::sync_channel::<()>(1);
    let slow: holdfast_log::SnapshotWriter = Box::new(move |out| {
        out.write_all(b"begun, ")?;
        begun_sender.send(()).map_err(std::io::Error::other)?;
        resume.recv().map_err(std::io::Error::other)?;
        out.write_all(b"ended")
    });

    std::thread::scope(|scope| {
        let saved = scope.spawn(|| log.save_snapshot(id(1), slow));
        begun.recv().expect("the snapshot begins");
        append(&*log, 1, batch(["2"]));
        assert_eq!(everything(&*log).len(), 2);
        resume_sender.send(()).expect("the snapshot waits");
        saved.join().expect("no panic").expect("it is saved");
    });

    assert_eq!(log.load_snapshot().expect("it loads"), Some((id(1), b"begun, ended".to_vec())));
}

/// After an unknown outcome, the next authority shows the whole batch or none of it, and a retry cannot repeat it.
pub fn next_authority_settles_unknown_outcomes(subject: &dyn Subject) {
    for outcome in [Outcome::Written, Outcome::Lost] {
        let old = subject.leader();
        append(&*old, old.head().event.get(), batch(["before"]));
        let before = old.head();
        let history = everything(&*old);
        drop(old);

        let result = subject.append_in_fault(batch(["one", "two"]), outcome);
        assert_eq!(result, Err(AppendError::Unknown), "{outcome:?}");

        let log = subject.leader();
        let settled = log.head();
        assert!(settled.epoch > before.epoch, "{outcome:?}: only a new epoch settles it");

        let retry = log.append(before.event, batch(["retry"])).wait().map(|appended| appended.last);
        let records = everything(&*log);
        assert_gapless(&records);
        let (earlier, added) = records.split_at(history.len());
        assert_eq!(earlier, history);
        let added: Vec<_> = added.iter().map(|record| (&*record.bytes, record.epoch)).collect();

        match outcome {
            Outcome::Written => {
                assert_eq!(retry, Err(AppendError::HeadMoved { head: before.event.plus(2) }));
                assert_eq!(added, [(b"one".as_slice(), before.epoch), (b"two".as_slice(), before.epoch)]);
            }
            Outcome::Lost => {
                assert_eq!(retry, Ok(before.event.next()));
                assert_eq!(added, [(b"retry".as_slice(), settled.epoch)]);
            }
        }
    }
}

/// A replaced leader reports it and writes nothing. The next one has all earlier events, and a later epoch.
pub fn authority_ends_before_the_next_one_writes(subject: &dyn Subject) {
    let old = subject.leader();
    let authority = old.authority();
    assert!(authority.has_changed().is_ok(), "an open log reports changes of its authority");
    let before = authority.borrow().expect("it leads");
    let last = append(&*old, old.head().event.get(), batch(["old"])).last;

    subject.replace_leader();
    let new = subject.leader();
    let after = new.authority().borrow().expect("it leads");
    let head = new.head();
    assert!(after.epoch > before.epoch);
    assert_eq!((head.event, head.epoch, head.term), (last, after.epoch, after.term));

    wait_until("the old authority to end", || {
        authority.has_changed().is_err() || authority.borrow().is_none()
    });
    let refused = old.append(last, batch(["late"])).wait();
    assert!(matches!(refused, Err(AppendError::NoAuthority { .. } | AppendError::Stopped)), "{refused:?}");

    append(&*new, last.get(), batch(["new"]));
    let records = new.read(id(last.get() - 1), 10).expect("it reads");
    let events: Vec<_> = records.iter().map(|record| (&*record.bytes, record.epoch)).collect();
    assert_eq!(events, [(b"old".as_slice(), before.epoch), (b"new".as_slice(), after.epoch)]);
}

/// A second handle has no authority, is notified of the leader's events, and has the same history and hash chain.
pub fn follower_reads_the_same_and_cannot_append(subject: &dyn Subject) {
    let leader = subject.leader();
    let follower = subject.follower();
    let subscription = follower.subscribe();
    let head = leader.head().event;
    assert_eq!(*follower.authority().borrow(), None);
    let refused = follower.append(head, batch(["refused"])).wait();
    assert!(matches!(refused, Err(AppendError::NoAuthority { .. })), "{refused:?}");
    let last = append(&*leader, head.get(), batch(["a", "b"])).last;
    wait_until("the follower's notification", || *subscription.borrow() == last);
    assert_eq!(follower.head(), leader.head());
    assert_eq!(everything(&*follower), everything(&*leader));
}

/// An event format may be written only while every member is known to read it.
pub fn format_needs_every_member(subject: &dyn Subject) {
    let leader = subject.leader();
    wait_until("all members to read the current format", || leader.all_read(limits::EVENT_FORMAT));
    assert!(!leader.all_read(limits::EVENT_FORMAT + 1));
    subject.hide_follower_format();
    wait_until("the format to be held back", || !leader.all_read(limits::EVENT_FORMAT));
}
