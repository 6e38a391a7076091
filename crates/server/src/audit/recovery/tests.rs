use super::*;
use crate::{
    audit::journal::JOURNAL_RECENT,
    audit::{LogPosition, Note},
};
use holdfast_api::{AuditRequest, AuditType, Outcome};
use holdfast_rt::{Fault, SimDisk};
use holdfast_types::Timestamp;
use std::ops::RangeInclusive;

const DIR: &str = "/data";
const AT: Timestamp = Timestamp::from_ms(1);

struct World {
    sim: SimDisk,
    disk: Arc<dyn Disk>,
    /// The file in use.
    path: std::path::PathBuf,
}

impl World {
    fn new(seed: u64) -> Self {
        let sim = SimDisk::new(seed);
        sim.create_dir(Path::new(DIR)).expect("a directory");
        Self { disk: Arc::new(sim.clone()), sim, path: Path::new(DIR).join("audit").join(NAME) }
    }

    /// A journal with so many lines.
    fn with(lines: u64) -> (Self, Journal) {
        let world = Self::new(1);
        let journal = world.open();
        for some in (1..=lines).collect::<Vec<_>>().chunks(200) {
            journal.append_all(some.iter().map(|nth| line(&nth.to_string())).collect()).expect("written");
        }
        (world, journal)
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

type Way = (&'static str, fn(&World));

/// What people and their tools do to a file of a log.
const WAYS: [Way; 7] = [
    ("moved", |world| world.disk.rename(&world.path, &world.path.with_extension("1")).expect("renamed")),
    ("deleted", |world| drop(world.moved())),
    ("moved, and made anew", |world| {
        world.disk.rename(&world.path, &world.path.with_extension("1")).expect("renamed");
        world.put(NAME, b"");
    }),
    ("another in its place", |world| {
        let content = world.moved();
        world.put(NAME, &content[..content.len() / 2]);
    }),
    ("a strange one in its place", |world| {
        world.moved();
        world.put(NAME, b"not a line\n");
    }),
    ("emptied", |world| world.sim.damage(&world.path, Vec::clear)),
    ("cut short", |world| world.sim.damage(&world.path, |bytes| bytes.truncate(bytes.len() / 2))),
];

#[test]
fn fm_m2_a_file_that_is_taken_away_is_written_anew_before_anything_else_is_said_to_be_written() {
    for (way, take) in WAYS {
        let (world, journal) = World::with(3);
        take(&world);
        assert_eq!(append(&journal, "next"), 5, "{way}");
        let lines = world.lines();
        assert_eq!([&lines[..3], &lines[4..]].concat(), ["1", "2", "3", "next"], "{way}");
        assert!(lines[3].contains("none is missing"), "{way}: {}", lines[3]);
        // While nothing is attempted as well.
        take(&world);
        let files = journal.check_files(AT, LogPosition::default()).expect("the disk is well");
        assert_eq!((files.taken, files.missing), (2, 0), "{way}");
        assert_eq!((world.verify().entries, world.verify().lacks()), (6, None), "{way}");
        assert_eq!(journal.verify_now().expect("whole"), world.verify(), "{way}");
        let (last, head) = journal.last();
        drop(journal);
        assert_eq!(world.open().last(), (last, head), "{way}");
    }
}

#[test]
fn fm_m2_a_file_that_cannot_be_written_anew_refuses_what_rests_on_it() {
    let (world, journal) = World::with(3);
    world.moved();
    world.sim.set_capacity(Some(world.sim.used() + 10));
    journal.append_all(vec![line("refused")]).expect_err("the disk is full");
    journal.check_files(AT, LogPosition::default()).expect_err("and that is known before");
    world.sim.set_capacity(None);
    append(&journal, "next");
    let lines = world.lines();
    assert_eq!([&lines[..3], &lines[4..]].concat(), ["1", "2", "3", "next"]);
}

/// More than memory has, copied and emptied as `copytruncate` does it.
#[test]
fn fm_m2_lines_that_are_gone_are_named_until_they_are_put_back_or_moved_away() {
    const MANY: u64 = JOURNAL_RECENT as u64 + 100;
    let (world, journal) = World::with(MANY);
    let copy = world.disk.read(&world.path).expect("there");
    world.sim.damage(&world.path, Vec::clear);
    assert_eq!(append(&journal, "next"), MANY + 2);
    let files = journal.check_files(AT, LogPosition::default()).expect("the disk is well");
    let is = |missing: &[RangeInclusive<u64>]| {
        let now = journal.verify_now().expect("nothing differs");
        assert_eq!((&now.missing[..], now.entries), (missing, MANY + 2));
        assert_eq!(world.verify(), now);
    };
    is(&[1..=101]);
    let name = "journal.00000000000000000001";
    let said = world.verify().lacks().expect("some are missing");
    assert_eq!(said, format!("missing: lines 1 to 101; restore a copy of the file as audit/{name}"));
    assert_eq!((files.missing, files.taken), (101, 1));
    assert_eq!(journal.after(0).expect("read")[0].seq, 102, "readers pass over them");
    // Also a copy that was made too early: then the rest is missing.
    let few: usize = copy.split_inclusive(|byte| *byte == b'\n').take(40).map(<[u8]>::len).sum();
    world.put(name, &copy[..few + 7]);
    is(&[41..=101]);
    world.disk.remove(&world.path.with_file_name(name)).expect("removed");
    world.put(name, &copy);
    is(&[]);
    assert_eq!(world.lines().len() as u64, MANY + 2);
    let seqs = journal.after(0).expect("read").iter().map(|line| line.seq).collect::<Vec<_>>();
    assert_eq!(seqs, (1..=seqs.len() as u64).collect::<Vec<_>>());
    assert_eq!(journal.check_files(AT, LogPosition::default()).expect("well").missing, 0);
    // Without them: what stands up to there is moved away, as is done with old segments.
    world.disk.remove(&world.path.with_file_name(name)).expect("removed");
    is(&[1..=101]);
    for sealed in segments::sealed(world.disk.as_ref(), &journal.dir).expect("listed") {
        world.disk.remove(&sealed.path).expect("removed");
    }
    is(&[]);
    append(&journal, "on");
    drop(journal);
    let journal = world.open();
    assert_eq!(append(&journal, "after a start"), MANY + 4);
    assert_eq!(world.lines(), ["on", "after a start"]);
}

/// The loss was not detected before the server was killed.
#[test]
fn fm_m2_a_start_says_which_lines_are_gone_and_goes_on() {
    for (way, take) in WAYS {
        let (world, journal) = World::with(4);
        let copy = world.disk.read(&world.path).expect("there");
        take(&world);
        world.sim.kill();
        drop(journal);
        if way == "a strange one in its place" {
            let error = Journal::open(&world.disk, Path::new(DIR)).expect_err("nothing is written behind it");
            assert!(matches!(error, JournalError::Damaged { seq: 1, .. }), "{error}");
            continue;
        }
        // Not even that it was noticed has to be written down before the next kill.
        drop(world.open());
        let journal = world.open();
        journal.check_files(AT, LogPosition::default()).expect("the disk is well");
        assert_eq!(append(&journal, "next"), 6, "{way}");
        let found = world.verify();
        let [gone] = &found.missing[..] else { panic!("{way}: {found:?}") };
        assert_eq!((*gone.end(), found.entries), (4, 6), "{way}");
        let lines = world.lines();
        let [.., told, next] = &lines[..] else { panic!("{way}: {lines:?}") };
        assert!(told.contains(&found.lacks().expect("some are missing")) && next == "next", "{way}: {told}");
        assert_eq!(
            journal.check_files(AT, LogPosition::default()).expect("well").missing,
            5 - gone.start(),
            "{way}"
        );
        let begins = copy.split_inclusive(|byte| *byte == b'\n').take(*gone.start() as usize - 1);
        let skipped: usize = begins.map(<[u8]>::len).sum();
        world.put(&segments::put_back_as(*gone.start()), &copy[skipped..]);
        assert_eq!((world.verify().missing, world.lines().len()), (Vec::new(), 6), "{way}");
    }
}

/// The server is killed at any step of writing the file anew: all before that step is done, and nothing after it.
#[test]
fn fm_m2_a_kill_at_any_step_leaves_a_journal_that_opens_and_knows_what_it_lacks() {
    let (mut lost, mut whole) = (0, 0);
    let many = JOURNAL_RECENT as u64 + 100;
    let ways = [(WAYS[0], 3), (WAYS[1], 3), (WAYS[5], 3), (WAYS[6], 3), (WAYS[5], many)];
    for ((way, take), lines) in ways {
        for step in 1..40 {
            let (world, journal) = World::with(lines);
            take(&world);
            (step..step + 80).for_each(|nth| world.sim.fail_in(nth, Fault::Io));
            let _killed = journal.append_all(vec![line("next")]);
            world.sim.kill();
            drop(journal);
            let journal = world.open();
            let last = append(&journal, "on");
            let found = journal.verify_now().expect("nothing differs");
            assert!(last > lines && found.entries == last, "{way}, step {step}: {found:?}");
            let missing: u64 = found.missing.iter().map(|gone| gone.end() - gone.start() + 1).sum();
            assert_eq!(world.lines().len() as u64 + missing, last, "{way}, step {step}: {found:?}");
            (lost, whole) = (lost + u32::from(missing > 0), whole + u32::from(missing == 0));
        }
    }
    assert!(lost > 10 && whole > 10, "{lost} lost some, {whole} none");
}

#[test]
fn what_other_tools_leave_beside_the_segments_is_none_of_them() {
    let (world, journal) = World::with(3);
    let copy = world.disk.read(&world.path).expect("there");
    let sealed = Start { first: 1, before: Some([0; 32]), lost: None }.name();
    for name in ["journal.1", "journal.1.gz", "journal-20261222", "journal.2", &format!("{sealed}.1")] {
        world.put(name, &copy);
    }
    append(&journal, "next");
    drop(journal);
    assert_eq!((world.open().last().0, world.lines().len()), (4, 4));
}
