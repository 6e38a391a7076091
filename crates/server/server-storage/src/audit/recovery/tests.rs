use super::*;
use crate::{
    audit::journal::JOURNAL_CACHED_LINES_MAX,
    audit::{LogPosition, Note},
};
use holdfast_api::{AuditRequest, AuditType, Outcome};
use holdfast_golden::assert_wording;
use holdfast_os::{Fault, SimDisk};
use holdfast_types::Timestamp;
use std::ops::RangeInclusive;

const DIR: &str = "/data";
const AT: Timestamp = Timestamp::from_ms(1);

struct JournalFixture {
    sim: SimDisk,
    disk: Arc<dyn Disk>,
    /// The file in use.
    path: std::path::PathBuf,
}

impl JournalFixture {
    fn new(seed: u64) -> Self {
        let sim = SimDisk::new(seed);
        sim.create_dir(Path::new(DIR)).expect("a directory");
        Self { disk: Arc::new(sim.clone()), sim, path: Path::new(DIR).join("audit").join(NAME) }
    }

    /// A journal with so many lines.
    fn with(lines: u64) -> (Self, Journal) {
        let fixture = Self::new(1);
        let journal = fixture.open();
        for some in (1..=lines).collect::<Vec<_>>().chunks(200) {
            journal.append_all(some.iter().map(|nth| line(&nth.to_string())).collect()).expect("written");
        }
        (fixture, journal)
    }

    fn open(&self) -> Journal {
        Journal::open(&self.disk, Path::new(DIR)).expect("it opens").0
    }

    fn verify(&self) -> Verified {
        Journal::verify(self.disk.as_ref(), Path::new(DIR)).expect("nothing differs")
    }

    /// The acts of all lines, and for lines about the files their reason.
    fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        Journal::read(self.disk.as_ref(), Path::new(DIR), |entry| {
            lines.push(entry.act.unwrap_or(entry.reason))
        })
        .expect("nothing differs");
        lines
    }

    fn put(&self, name: &str, content: &[u8]) {
        let file = self.disk.create(&self.path.with_file_name(name)).expect("created");
        file.write_at(0, content).expect("written");
        file.sync_data().expect("durable");
    }

    fn moved(&self) -> Vec<u8> {
        let content = self.disk.read(&self.path).expect("there");
        self.disk.remove(&self.path).expect("removed");
        content
    }
}

fn line(act: &str) -> (Timestamp, LogPosition, Note) {
    let note = Note::new(AuditType::Denied, "ann", AuditRequest::default(), Outcome::NotExecuted);
    (AT, LogPosition::default(), Note { act: Some(act.to_owned()), ..note })
}

fn append(journal: &Journal, act: &str) -> u64 {
    journal.append_all(vec![line(act)]).expect("written")
}

type Tampering = (&'static str, fn(&JournalFixture));

/// What people and their tools do to a file of a log.
const TAMPERINGS: [Tampering; 7] = [
    ("moved", |fixture| {
        fixture.disk.rename(&fixture.path, &fixture.path.with_extension("1")).expect("renamed")
    }),
    ("deleted", |fixture| drop(fixture.moved())),
    ("moved, and made anew", |fixture| {
        fixture.disk.rename(&fixture.path, &fixture.path.with_extension("1")).expect("renamed");
        fixture.put(NAME, b"");
    }),
    ("another in its place", |fixture| {
        let content = fixture.moved();
        fixture.put(NAME, &content[..content.len() / 2]);
    }),
    ("a strange one in its place", |fixture| {
        fixture.moved();
        fixture.put(NAME, b"not a line\n");
    }),
    ("emptied", |fixture| fixture.sim.damage(&fixture.path, Vec::clear)),
    ("cut short", |fixture| fixture.sim.damage(&fixture.path, |bytes| bytes.truncate(bytes.len() / 2))),
];

#[test]
fn fm_m2_deleted_file_is_rewritten_before_next_ack() {
    for (case, tamper) in TAMPERINGS {
        let (fixture, journal) = JournalFixture::with(3);
        tamper(&fixture);
        assert_eq!(append(&journal, "next"), 5, "{case}");
        let lines = fixture.lines();
        assert_eq!([&lines[..3], &lines[4..]].concat(), ["1", "2", "3", "next"], "{case}");
        assert_wording!(case, lines[3]);
        // While nothing is attempted as well.
        tamper(&fixture);
        let files = journal.check_files(AT, LogPosition::default()).expect("the disk is well");
        assert_eq!((files.taken, files.missing), (2, 0), "{case}");
        assert_eq!((fixture.verify().entries, fixture.verify().lacks()), (6, None), "{case}");
        assert_eq!(journal.verify_now().expect("whole"), fixture.verify(), "{case}");
        let (last, head) = journal.last();
        drop(journal);
        assert_eq!(fixture.open().last(), (last, head), "{case}");
    }
}

#[test]
fn fm_m2_failed_rewrite_rejects_dependent_writes() {
    let (fixture, journal) = JournalFixture::with(3);
    fixture.moved();
    fixture.sim.set_capacity(Some(fixture.sim.used() + 10));
    journal.append_all(vec![line("refused")]).expect_err("the disk is full");
    journal.check_files(AT, LogPosition::default()).expect_err("and that is known before");
    fixture.sim.set_capacity(None);
    append(&journal, "next");
    let lines = fixture.lines();
    assert_eq!([&lines[..3], &lines[4..]].concat(), ["1", "2", "3", "next"]);
}

/// More than memory has, copied and emptied as `copytruncate` does it.
#[test]
fn fm_m2_missing_lines_are_reported_until_restored_or_moved() {
    const MANY: u64 = JOURNAL_CACHED_LINES_MAX as u64 + 100;
    let (fixture, journal) = JournalFixture::with(MANY);
    let copy = fixture.disk.read(&fixture.path).expect("there");
    fixture.sim.damage(&fixture.path, Vec::clear);
    assert_eq!(append(&journal, "next"), MANY + 2);
    let files = journal.check_files(AT, LogPosition::default()).expect("the disk is well");
    let is = |missing: &[RangeInclusive<u64>]| {
        let now = journal.verify_now().expect("nothing differs");
        assert_eq!((&now.missing[..], now.entries), (missing, MANY + 2));
        assert_eq!(fixture.verify(), now);
    };
    is(&[1..=101]);
    let name = "journal.00000000000000000001";
    let message = fixture.verify().lacks().expect("some are missing");
    assert_eq!(message, format!("missing: lines 1 to 101; restore a copy of the file as audit/{name}"));
    assert_eq!((files.missing, files.taken), (101, 1));
    assert_eq!(journal.after(0).expect("read")[0].seq, 102, "readers pass over them");
    // Also a copy that was made too early: then the rest is missing.
    let few: usize = copy.split_inclusive(|byte| *byte == b'\n').take(40).map(<[u8]>::len).sum();
    fixture.put(name, &copy[..few + 7]);
    is(&[41..=101]);
    fixture.disk.remove(&fixture.path.with_file_name(name)).expect("removed");
    fixture.put(name, &copy);
    is(&[]);
    assert_eq!(fixture.lines().len() as u64, MANY + 2);
    let seqs = journal.after(0).expect("read").iter().map(|line| line.seq).collect::<Vec<_>>();
    assert_eq!(seqs, (1..=seqs.len() as u64).collect::<Vec<_>>());
    assert_eq!(journal.check_files(AT, LogPosition::default()).expect("well").missing, 0);
    // Without them: what stands up to there is moved away, as is done with old segments.
    fixture.disk.remove(&fixture.path.with_file_name(name)).expect("removed");
    is(&[1..=101]);
    for sealed in segments::sealed(fixture.disk.as_ref(), &journal.dir).expect("listed") {
        fixture.disk.remove(&sealed.path).expect("removed");
    }
    is(&[]);
    append(&journal, "on");
    drop(journal);
    let journal = fixture.open();
    assert_eq!(append(&journal, "after a start"), MANY + 4);
    assert_eq!(fixture.lines(), ["on", "after a start"]);
}

/// The loss was not detected before the server was killed.
#[test]
fn fm_m2_startup_reports_missing_lines_and_continues() {
    for (case, tamper) in TAMPERINGS {
        let (fixture, journal) = JournalFixture::with(4);
        let copy = fixture.disk.read(&fixture.path).expect("there");
        tamper(&fixture);
        fixture.sim.kill();
        drop(journal);
        if case == "a strange one in its place" {
            let error =
                Journal::open(&fixture.disk, Path::new(DIR)).expect_err("nothing is written behind it");
            assert!(matches!(error, JournalError::Damaged { seq: 1, .. }), "{error}");
            continue;
        }
        // Not even that it was noticed has to be written down before the next kill.
        drop(fixture.open());
        let journal = fixture.open();
        journal.check_files(AT, LogPosition::default()).expect("the disk is well");
        assert_eq!(append(&journal, "next"), 6, "{case}");
        let verified = fixture.verify();
        let [gone] = &verified.missing[..] else { panic!("{case}: {verified:?}") };
        assert_eq!((*gone.end(), verified.entries), (4, 6), "{case}");
        let lines = fixture.lines();
        let [.., notice, next] = &lines[..] else { panic!("{case}: {lines:?}") };
        assert!(
            notice.contains(&verified.lacks().expect("some are missing")) && next == "next",
            "{case}: {notice}"
        );
        assert_eq!(
            journal.check_files(AT, LogPosition::default()).expect("well").missing,
            5 - gone.start(),
            "{case}"
        );
        let begins = copy.split_inclusive(|byte| *byte == b'\n').take(*gone.start() as usize - 1);
        let skipped: usize = begins.map(<[u8]>::len).sum();
        fixture.put(&segments::put_back_as(*gone.start()), &copy[skipped..]);
        assert_eq!((fixture.verify().missing, fixture.lines().len()), (Vec::new(), 6), "{case}");
    }
}

/// The server is killed at any step of writing the file anew: all before that step is done, and nothing after it.
#[test]
fn fm_m2_journal_opens_and_reports_gaps_after_any_kill() {
    let mut lost = 0;
    let mut whole = 0;
    let many = JOURNAL_CACHED_LINES_MAX as u64 + 100;
    let cases = [
        (TAMPERINGS[0], 3),
        (TAMPERINGS[1], 3),
        (TAMPERINGS[5], 3),
        (TAMPERINGS[6], 3),
        (TAMPERINGS[5], many),
    ];
    for ((case, tamper), lines) in cases {
        for step in 1..40 {
            let (fixture, journal) = JournalFixture::with(lines);
            tamper(&fixture);
            (step..step + 80).for_each(|nth| fixture.sim.fail_in(nth, Fault::Io));
            let _killed = journal.append_all(vec![line("next")]);
            fixture.sim.kill();
            drop(journal);
            let journal = fixture.open();
            let last = append(&journal, "on");
            let verified = journal.verify_now().expect("nothing differs");
            assert!(last > lines && verified.entries == last, "{case}, step {step}: {verified:?}");
            let missing: u64 = verified.missing.iter().map(|gone| gone.end() - gone.start() + 1).sum();
            assert_eq!(fixture.lines().len() as u64 + missing, last, "{case}, step {step}: {verified:?}");
            lost += u32::from(missing > 0);
            whole += u32::from(missing == 0);
        }
    }
    assert!(lost > 10 && whole > 10, "{lost} lost some, {whole} none");
}

#[test]
fn ignores_foreign_files_next_to_segments() {
    let (fixture, journal) = JournalFixture::with(3);
    let copy = fixture.disk.read(&fixture.path).expect("there");
    let sealed = Start { first: 1, chain_before: Some([0; 32]), first_lost: None }.name();
    for name in ["journal.1", "journal.1.gz", "journal-20261222", "journal.2", &format!("{sealed}.1")] {
        fixture.put(name, &copy);
    }
    append(&journal, "next");
    drop(journal);
    assert_eq!((fixture.open().last().0, fixture.lines().len()), (4, 4));
}
