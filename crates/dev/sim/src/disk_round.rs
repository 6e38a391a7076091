//! One round: a process that restarts repeatedly on one faulty disk.

use crate::{
    cluster::coverage_counters::tally,
    history::{Answered, History, Violation},
    invariants::{acked_is_durable, append_only, gapless_order, request_runs_once},
    workload,
};
use holdfast_domain::{State, codec};
use holdfast_log::{
    Kind, Record,
    wal::{self, GroupError, Mistake, OpenError, Options, RawEntry, Wal, epoch_payload},
};
use holdfast_os::{Disk, Fault, Operation, Random, SimDisk, SimRandom};
use holdfast_server_core::{CommandResult, Proposal, Sequencer};
use holdfast_types::{DurationMs, EventId, NodeId, Timestamp};
use std::{collections::BTreeMap, ops::Range, path::Path, sync::Arc};

const DIR: &str = "/log";
const NODE: NodeId = NodeId::from_u128(1);

tally! {
    /// Process kills and power losses.
    crashes,
    /// Of these, during recovery.
    crashes_in_recovery,
    /// Recoveries that truncated a torn tail.
    tails_cut,
    /// Events acknowledged.
    acked,
    /// Appends refused for lack of space.
    no_space,
    /// Appends with an unknown outcome.
    unknown,
    /// Of these, found in the log after recovery.
    unknown_kept,
    /// Segments sealed.
    sealed,
}

/// Runs the rounds of all these seeds. Returns the totals of those that passed, and the violations by seed.
pub fn rounds(seeds: Range<u64>, mistake: Option<Mistake>) -> (Tally, BTreeMap<u64, Violation>) {
    let mut sum = Tally::default();
    let mut failures = BTreeMap::new();
    for seed in seeds {
        match round(seed, mistake) {
            Ok(tally) => sum = sum.plus(&tally),
            Err(violation) => drop(failures.insert(seed, violation)),
        }
    }
    (sum, failures)
}

/// Runs one round on a single simulated disk: starts and crashes a log several times, and checks that it recovers.
pub fn round(seed: u64, mistake: Option<Mistake>) -> Result<Tally, Violation> {
    let random = SimRandom::new(seed);
    let disk = SimDisk::new(random.u64());
    let options = Options {
        segment_bytes: 1500 + random.below(8000),
        reserve_bytes: random.below(3) * 1500,
        recent_bytes: random.below(2) as usize * 20_000,
        mistake,
    };
    let mut machine = Machine {
        disk,
        random,
        options,
        history: History::default(),
        sent: Vec::new(),
        now: Timestamp::from_ms(1_800_000_000_000),
        in_doubt: None,
        tally: Tally::default(),
    };

    machine.create()?;
    let starts = 3 + machine.random.below(4);
    for _ in 0..starts {
        let Some((wal, state)) = machine.start()? else { continue };
        machine.run_process(wal, state)?;
    }

    // The last start has no faults: every acknowledged write must be present.
    machine.disk.clear_faults();
    machine.disk.set_capacity(None);
    machine.start_quietly()?;
    Ok(machine.tally)
}

/// The machine and its observed history.
struct Machine {
    disk: SimDisk,
    random: SimRandom,
    options: Options,
    history: History,
    sent: Vec<Proposal>,
    now: Timestamp,
    /// An append whose outcome is unknown, and the head it would have led to.
    in_doubt: Option<EventId>,
    tally: Tally,
}

/// Why a process ended.
enum End {
    /// The process exited because the disk failed.
    Died,
    Killed,
    /// The process shut down cleanly.
    Stopped,
}

impl Machine {
    fn create(&mut self) -> Result<(), Violation> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        if self.random.percent(30) {
            self.disk.fail_in(1 + self.random.below(25), Fault::Crash);
        }
        while Wal::create(&disk, Path::new(DIR), "sim", NODE).is_err() {
            // Creation can be retried until it succeeds.
            self.disk.restart();
            if Wal::exists(&*disk, Path::new(DIR)).is_ok_and(|exists| exists) {
                break;
            }
            self.tally.crashes += 1;
        }
        self.disk.clear_faults();
        Ok(())
    }

    /// Starts the process, sometimes after a crash during recovery.
    fn start(&mut self) -> Result<Option<(Wal, State)>, Violation> {
        if self.random.percent(25) {
            self.disk.fail_in(1 + self.random.below(30), Fault::Crash);
            let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
            let opened = Wal::open(disk, Path::new(DIR), self.options);
            if let Err(error) = &opened
                && !matches!(error, OpenError::Disk(_))
            {
                return Err(Violation::new("recovery", format!("refuses to start: {error}")));
            }
            drop(opened);
            self.tally.crashes += 1;
            self.tally.crashes_in_recovery += 1;
            self.disk.restart();
        }
        self.start_quietly().map(Some)
    }

    /// Starts, reads everything, and checks it against the history.
    fn start_quietly(&mut self) -> Result<(Wal, State), Violation> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let (wal, recovered) = Wal::open(disk, Path::new(DIR), self.options)
            .map_err(|error| Violation::new("recovery", format!("refuses to start: {error}")))?;
        self.tally.tails_cut += u64::from(recovered.dropped.is_some());
        let records = self.read_all(&wal)?;
        append_only::check(&self.history, &records)?;
        request_runs_once::event_ranges(&records)?;
        let state = fold(&records)?;
        let snapshot = self.load_snapshot(&wal)?;
        acked_is_durable::check(&self.history, &state, snapshot)?;
        if let Some(doubtful) = self.in_doubt.take() {
            self.tally.unknown_kept += u64::from(wal.head().event >= doubtful);
        }
        if self.random.percent(10) {
            let report = wal::verify(&self.disk, Path::new(DIR));
            let report = report.map_err(|error| Violation::new("verify", error.to_string()))?;
            if !report.is_good() {
                return Err(Violation::new("verify", format!("{:?}", report.problems)));
            }
        }
        self.history.saw(&records);
        Ok((wal, state))
    }

    fn read_all(&self, wal: &Wal) -> Result<Vec<Record>, Violation> {
        let pages = 1 + self.random.below(300);
        gapless_order::read_all(
            wal.head(),
            |after, max| wal.read(after, max),
            || 1 + self.random.below(pages) as usize,
        )
    }

    fn load_snapshot(&self, wal: &Wal) -> Result<EventId, Violation> {
        match wal.load_snapshot() {
            Ok(None) => Ok(EventId::ZERO),
            Ok(Some((at, content))) if content == snapshot_content(at) => Ok(at),
            Ok(Some((at, _))) => {
                Err(Violation::new("snapshot", format!("the one at {at} has other content")))
            }
            Err(error) => Err(Violation::new("snapshot", error.to_string())),
        }
    }

    /// Runs the process from its start to its end: it takes random actions until it is stopped, is killed or fails.
    fn run_process(&mut self, mut wal: Wal, state: State) -> Result<(), Violation> {
        self.plan_faults();
        let mut sequencer = Sequencer::new(state.clone(), wal.head().epoch);
        let mut durable = state;

        loop {
            self.now = self.now.plus(DurationMs::from_ms(self.random.below(2000)));
            let end = match self.random.below(100) {
                0..80 => self.append(&mut wal, &mut sequencer, &mut durable)?,
                80..90 => self.snapshot(&wal)?,
                90..93 => self.read_and_check(&wal)?,
                93..95 => open_next_epoch(&mut wal, &mut sequencer, &durable),
                95..97 => Some(End::Stopped),
                _ => Some(End::Killed),
            };
            if let Some(end) = end {
                self.end(wal, &end);
                return Ok(());
            }
        }
    }

    /// Reads the whole log, and checks it against the history.
    fn read_and_check(&mut self, wal: &Wal) -> Result<Option<End>, Violation> {
        let records = match wal.read(EventId::ZERO, usize::MAX) {
            Ok(records) => records,
            Err(_) if !self.disk.is_powered() => return Ok(Some(End::Killed)),
            Err(holdfast_log::ReadError::Disk(_)) => return Ok(Some(End::Killed)),
            Err(error) => return Err(Violation::new(gapless_order::NAME, error.to_string())),
        };
        append_only::check(&self.history, &records)?;
        self.history.saw(&records);
        Ok(None)
    }

    fn plan_faults(&self) {
        self.disk.set_capacity(None);
        match self.random.below(10) {
            0..5 => self.disk.fail_in(1 + self.random.below(120), Fault::Crash),
            5 => self.disk.fail_next(Operation::Sync, Fault::Io),
            6 => self.disk.fail_in(1 + self.random.below(120), Fault::Io),
            7 => self.disk.fail_in(1 + self.random.below(120), Fault::NoSpace),
            8 => self.disk.set_capacity(Some(self.disk.used() + self.random.below(6000))),
            _ => {}
        }
    }

    /// Decides a few batches of random proposals, and appends them to the log as one group.
    ///
    /// Returns `Some` if a failed write ends the process.
    fn append(
        &mut self,
        wal: &mut Wal,
        sequencer: &mut Sequencer,
        durable: &mut State,
    ) -> Result<Option<End>, Violation> {
        let mut entries = Vec::new();
        let mut answers = Vec::new();
        let mut new_state = durable.clone();
        let batch_count = 1 + self.random.below(3);
        for _ in 0..batch_count {
            let proposals = workload::proposals(&new_state, &self.random, self.now, &mut self.sent);
            let decided = sequencer.decide(&proposals, self.now, || self.random.u128());
            assert_eq!(decided.answers.len(), proposals.len(), "so few proposals fit one batch");
            answers.extend(proposals.into_iter().zip(decided.answers));
            new_state = decided.state;
            if !decided.batch.events.is_empty() {
                entries.push(RawEntry::batch(wal.tail().term, NODE, &decided.batch.events));
            }
        }

        match wal.append(&entries) {
            Ok(()) => {
                wal.commit();
                self.history.last_acked_event = wal.head().event;
                let new_event_count = new_state.head.get() - durable.head.get();
                self.tally.acked += new_event_count;
                *durable = new_state;
                for (proposal, outcome) in answers {
                    if proposal.request.is_some() && in_log(&outcome) {
                        self.history.answered.push(Answered { proposal, outcome });
                    }
                }
                Ok(None)
            }
            Err(GroupError::NoSpace(_)) => {
                self.tally.no_space += 1;
                sequencer.reset(durable.clone());
                if wal.head().event != durable.head {
                    return Err(Violation::new(append_only::NAME, "a refused append moved the head"));
                }
                if self.random.percent(30) {
                    self.disk.set_capacity(None);
                }
                Ok(None)
            }
            Err(GroupError::Failed(_) | GroupError::Stopped) => {
                self.tally.unknown += 1;
                self.in_doubt = Some(new_state.head);

                // After a failed write, the log must refuse every further one.
                let next_append = wal.append(&[opening(wal)]);
                if !matches!(next_append, Err(GroupError::Stopped)) {
                    return Err(Violation::new(acked_is_durable::NAME, "appends go on after a failure"));
                }
                Ok(Some(End::Died))
            }
        }
    }

    fn snapshot(&mut self, wal: &Wal) -> Result<Option<End>, Violation> {
        let head = wal.head().event;
        let at = EventId::new(head.get() - self.random.below(head.get() + 1).min(40));
        let purged = wal.last_archived();
        let saved = wal.save_snapshot(at, Box::new(move |out| out.write_all(&snapshot_content(at))));
        if saved.is_ok() {
            self.history.snapshot = self.history.snapshot.max(at);
        }
        self.tally.sealed += u64::from(wal.last_archived() > purged);
        Ok((!self.disk.is_powered()).then_some(End::Killed))
    }

    /// Ends the process, with or without a power loss.
    fn end(&mut self, wal: Wal, end: &End) {
        if matches!(end, End::Stopped) {
            // A failed close is equivalent to a crash.
            let _best_effort = wal.close();
        } else {
            drop(wal);
            self.tally.crashes += 1;
        }
        if self.disk.is_powered() && self.random.percent(40) {
            self.disk.kill();
        } else {
            self.disk.restart();
        }
        self.disk.set_capacity(None);
    }
}

/// Opens the next epoch, as a new leader would. Returns how the process ends, if it does.
fn open_next_epoch(wal: &mut Wal, sequencer: &mut Sequencer, durable: &State) -> Option<End> {
    match wal.append(&[opening(wal)]) {
        Ok(()) => {
            wal.commit();
            *sequencer = Sequencer::new(durable.clone(), wal.head().epoch);
            None
        }
        Err(GroupError::NoSpace(_)) => None,
        Err(_) => Some(End::Died),
    }
}

/// An entry that opens the next epoch.
fn opening(wal: &Wal) -> RawEntry {
    let payload = epoch_payload(NODE, b"another life");
    RawEntry { kind: Kind::Epoch, term: wal.tail().term, leader: NODE, payload }
}

/// Whether the response is recorded in the log, so that every retry must return it.
fn in_log(outcome: &CommandResult) -> bool {
    matches!(outcome, CommandResult::Executed { .. } | CommandResult::Refused { event: Some(_), .. })
}

fn snapshot_content(at: EventId) -> Vec<u8> {
    format!("the state at {at};").repeat(1 + at.get() as usize % 60).into_bytes()
}

fn fold(records: &[Record]) -> Result<State, Violation> {
    let mut state = State::default();
    for record in records {
        let envelope = codec::decode(record.id, record.epoch, &record.bytes)
            .map_err(|error| Violation::new(append_only::NAME, format!("event {}: {error}", record.id)))?;
        state.apply(&envelope);
    }
    Ok(state)
}
