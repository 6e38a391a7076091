use super::*;
use crate::audit::{FLOOD_LINES, FLOOD_WINDOW};
use holdfast_golden::assert_wording;
use holdfast_log::MemoryLog;
use holdfast_os::{Clock as _, Disk, Fault, Operation, OsRandom, SimClock, SimDisk};
use holdfast_types::{
    DurationMs,
    limits::{CONFIRMATION_TTL, CONFIRMATIONS},
};
use std::path::Path;

const DIR: &str = "/data";

struct RecorderFixture {
    disk: SimDisk,
    clock: Arc<SimClock>,
    core: Core,
    audit: Audit,
    stop: CancellationToken,
    running: tokio::task::JoinHandle<()>,
}

impl RecorderFixture {
    fn start() -> Self {
        let disk = SimDisk::new(1);
        disk.create_dir(Path::new(DIR)).expect("a directory");
        let shared_disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let (journal, _) = Journal::open(&shared_disk, Path::new(DIR)).expect("a journal");
        let clock = Arc::new(SimClock::new(Timestamp::from_ms(1_763_673_600_000)));
        let (core, _driver) =
            Core::open(Arc::new(MemoryLog::new()), clock.clone(), Arc::new(OsRandom)).expect("a log");
        let (audit, recorder) = Audit::of(Ok(Arc::new(journal)), Some(NodeId::from_u128(7)), core.clone());
        let stop = CancellationToken::new();
        let running = tokio::spawn(recorder.run(stop.clone()));
        Self { disk, clock, core, audit, stop, running }
    }

    fn attempt(&self, actor: &str, flood: Option<&str>) -> AuditedAttempt {
        let note = Note::new(AuditType::Denied, actor, AuditRequest::default(), Outcome::NotExecuted);
        AuditedAttempt { at: self.clock.now(), note, flood: flood.map(str::to_owned) }
    }

    async fn record(&self, actor: &str, flood: Option<&str>) {
        self.audit.record(&self.core, self.attempt(actor, flood)).await;
    }

    fn lines(&self) -> Vec<(AuditType, String, String)> {
        let mut lines = Vec::new();
        Journal::read(&self.disk, Path::new(DIR), |entry| {
            lines.push((entry.ended, entry.actor, entry.reason))
        })
        .expect("a sound journal");
        lines
    }

    /// Waits until the journal is as wanted.
    async fn until(&self, what: &str, fits: impl Fn(&[(AuditType, String, String)]) -> bool) {
        for _ in 0..1000 {
            if fits(&self.lines()) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("{what}: {:?}", self.lines());
    }
}

#[tokio::test]
async fn attempts_share_a_sync_and_are_durable_when_acked() {
    let fixture = RecorderFixture::start();
    let before = fixture.disk.operations();
    let all = (0..200).map(|nth| {
        let actor = format!("tok_{nth}");
        let attempt = fixture.attempt(&actor, None);
        async { fixture.audit.record(&fixture.core, attempt).await }
    });
    futures_util::future::join_all(all).await;
    let operations = fixture.disk.operations() - before;
    fixture.disk.restart();
    let verified = Journal::verify(&fixture.disk, Path::new(DIR)).expect("sound");
    assert_eq!(verified.entries, 200, "none of them is lost with the power");
    assert!(operations < 40, "{operations} writes and syncs for 200 lines");
}

#[tokio::test]
async fn flood_summary_is_written_on_window_close_or_shutdown() {
    let fixture = RecorderFixture::start();
    for _ in 0..FLOOD_LINES + 3 {
        fixture.record("nobody", Some("10.0.0.1")).await;
    }
    assert_eq!(fixture.lines().len() as u64, FLOOD_LINES);
    assert_eq!(fixture.audit.metrics().counted, 3);
    fixture.clock.advance(FLOOD_WINDOW);
    let last =
        |lines: &[(AuditType, String, String)]| lines.last().is_some_and(|line| line.0 == AuditType::More);
    fixture.until("the window closes", last).await;
    let (_, _, reason) = fixture.lines().pop().expect("a line");
    assert_wording!("summary of a flood", reason);
    assert!(reason.contains(" 3 ") && reason.contains("10.0.0.1") && reason.contains("2025-"), "{reason}");
    for _ in 0..FLOOD_LINES + 1234 {
        fixture.record("nobody", Some("10.0.0.1")).await;
    }
    fixture.stop.cancel();
    let RecorderFixture { running, disk, .. } = fixture;
    running.await.expect("it ends well");
    let mut reasons = Vec::new();
    Journal::read(&disk, Path::new(DIR), |entry| reasons.push(entry.reason)).expect("sound");
    assert_eq!(reasons.len() as u64, 2 * FLOOD_LINES + 2);
    assert!(reasons.last().expect("a line").starts_with("and 1,234 more"), "{reasons:?}");
}

#[tokio::test]
async fn unconfirmed_action_is_recorded_as_abandoned() {
    let fixture = RecorderFixture::start();
    let note =
        |actor: &str| Note::new(AuditType::Abandoned, actor, AuditRequest::default(), Outcome::NotExecuted);
    let until = fixture.clock.now().plus(CONFIRMATION_TTL);
    fixture.audit.add_explained(&fixture.core, [1; 32], note("ann"), until);
    fixture.audit.add_explained(&fixture.core, [2; 32], note("bob"), until);
    fixture.audit.add_explained(&fixture.core, [3; 32], note("vic"), until.plus(DurationMs::from_secs(1000)));
    fixture.audit.forget_explained(&[2; 32]);
    fixture.clock.advance(CONFIRMATION_TTL);
    fixture.until("it is over", |lines| lines.len() == 1).await;
    let (kind, actor, reason) = fixture.lines().remove(0);
    assert_eq!((kind, actor.as_str()), (AuditType::Abandoned, "ann"));
    assert_wording!("expired confirmation", reason);
    assert!(reason.contains("2m"), "{reason}");
    fixture.stop.cancel();
    let RecorderFixture { running, disk, .. } = fixture;
    running.await.expect("it ends well");
    let mut last = None;
    Journal::read(&disk, Path::new(DIR), |entry| last = Some((entry.actor, entry.reason))).expect("sound");
    let (actor, reason) = last.expect("a line");
    assert_wording!("confirmation open at the stop", reason);
    assert_eq!(actor, "vic");
}

#[tokio::test]
async fn entries_dropped_on_full_disk_are_counted_and_recorded() {
    let fixture = RecorderFixture::start();
    fixture.disk.set_capacity(Some(fixture.disk.used()));
    // This write bypasses the recorder. If it came last, it could miss a count that the recorder is already writing.
    let refused = fixture.audit.write(&fixture.core, fixture.attempt("ann", None).note).await;
    refused.expect_err("a guarded act is not let through");
    fixture.record("nobody", None).await;
    fixture.record("nobody", None).await;
    assert!(fixture.audit.error().is_some() && !fixture.audit.metrics().is_writable);
    assert_eq!(fixture.audit.metrics().lost, 3);
    fixture.disk.set_capacity(None);
    fixture.until("space is back", |lines| lines.len() == 1).await;
    let (kind, _, reason) = fixture.lines().remove(0);
    assert_eq!(kind, AuditType::Lost);
    assert_wording!("attempts lost to a full disk", reason);
    assert!(reason.starts_with("3 "), "{reason}");
    for _ in 0..1000 {
        if fixture.audit.error().is_none() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(fixture.audit.error(), None, "it says that it is well again");
    fixture.record("ann", None).await;
    assert_eq!(fixture.lines().len(), 2);
}

#[tokio::test]
async fn failed_sync_blocks_writes_until_disk_recovers() {
    let fixture = RecorderFixture::start();
    fixture.disk.fail_next(Operation::Sync, Fault::Io);
    fixture.record("nobody", None).await;
    assert_eq!(fixture.audit.metrics().lost, 1);
    // Until then what the disk did not make durable may still be read.
    let resumed = |lines: &[(AuditType, String, String)]| lines.iter().any(|line| line.0 == AuditType::Lost);
    fixture.until("the journal is gone on with", resumed).await;
    let [(kind, _, reason)] = &fixture.lines()[..] else { panic!("{:?}", fixture.lines()) };
    assert!(*kind == AuditType::Lost && reason.starts_with("1 "), "{reason}");
    fixture
        .audit
        .write(&fixture.core, fixture.attempt("ann", None).note)
        .await
        .expect("a guarded act is let through");
}

#[tokio::test]
async fn dropped_count_survives_failed_write() {
    let fixture = RecorderFixture::start();
    for _ in 0..FLOOD_LINES + 1234 {
        fixture.record("nobody", Some("10.0.0.1")).await;
    }
    fixture.disk.set_capacity(Some(fixture.disk.used()));
    fixture.clock.advance(FLOOD_WINDOW);
    for _ in 0..1000 {
        if fixture.audit.metrics().lost > 0 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(fixture.audit.metrics().lost, 1234);
    fixture.disk.set_capacity(None);
    let lost = |lines: &[(AuditType, String, String)]| lines.iter().any(|line| line.0 == AuditType::Lost);
    fixture.until("space is back", lost).await;
    let (_, _, reason) = fixture.lines().pop().expect("a line");
    assert!(reason.starts_with("1,234 "), "{reason}");
}

#[tokio::test]
async fn repeated_explain_requests_are_bounded_and_counted() {
    let fixture = RecorderFixture::start();
    let note = || Note::new(AuditType::Abandoned, "ann", AuditRequest::default(), Outcome::NotExecuted);
    let until = fixture.clock.now().plus(CONFIRMATION_TTL);
    let many = CONFIRMATIONS as u64 + FLOOD_LINES + 7;
    for nth in 0..many {
        let mut token = [0; 32];
        token[..8].copy_from_slice(&nth.to_be_bytes());
        fixture.audit.add_explained(&fixture.core, token, note(), until);
    }
    assert_eq!(fixture.audit.0.state.lock().explained.len(), CONFIRMATIONS);
    fixture.until("they are written", |lines| lines.len() as u64 >= FLOOD_LINES).await;
    for _ in 0..1000 {
        if fixture.audit.metrics().counted == 7 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!((fixture.lines().len() as u64, fixture.audit.metrics().counted), (FLOOD_LINES, 7));
    for (_, _, reason) in fixture.lines() {
        assert_wording!("too many open confirmations", reason);
    }
}

#[tokio::test]
async fn startup_truncation_is_recorded_before_any_attempt() {
    let fixture = RecorderFixture::start();
    fixture.record("ann", None).await;
    fixture.stop.cancel();
    let RecorderFixture { running, disk, core, audit, .. } = fixture;
    running.await.expect("it ends well");
    drop(audit);
    let path = Path::new(DIR).join("audit/journal");
    disk.damage(&path, |bytes| bytes.extend_from_within(..70));
    let shared_disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let (journal, verified) = Journal::open(&shared_disk, Path::new(DIR)).expect("a journal");
    assert!(verified.torn > 0);
    let (_audit, recorder) = Audit::of(Ok(Arc::new(journal)), None, core);
    let stop = CancellationToken::new();
    stop.cancel();
    recorder.run(stop).await;
    let mut lines = Vec::new();
    Journal::read(&disk, Path::new(DIR), |entry| lines.push((entry.ended, entry.reason))).expect("sound");
    let [_, (kind, reason)] = &lines[..] else { panic!("{lines:?}") };
    assert_wording!("torn end", reason);
    assert!(reason.starts_with("70 ") && reason.contains("line 1"), "{reason}");
    assert_eq!(*kind, AuditType::Lost);
}

#[tokio::test]
async fn attempts_are_counted_when_journal_is_missing() {
    let clock = Arc::new(SimClock::new(Timestamp::from_ms(1_763_673_600_000)));
    let (core, _driver) =
        Core::open(Arc::new(MemoryLog::new()), clock.clone(), Arc::new(OsRandom)).expect("a log");
    let broken = JournalError::Broken { path: "/data/audit/journal".into(), why: "the disk is gone".into() };
    let (audit, _recorder) = Audit::of(Err(broken), None, core.clone());
    let note = Note::new(AuditType::Denied, "ann", AuditRequest::default(), Outcome::NotExecuted);
    audit.record(&core, AuditedAttempt { at: clock.now(), note, flood: None }).await;
    assert_eq!((audit.metrics().lost, audit.metrics().is_writable), (1, false));
    assert!(audit.error().is_some_and(|why| why.contains("the disk is gone")));
}
