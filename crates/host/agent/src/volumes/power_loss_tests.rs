//! Records and the life of volumes on a disk that loses, tears and reorders writes that were not synced. The pool is a
//! model with one file per volume on the same disk, so that failures also hit the middle of its calls.
//!
//! `SEEDS=5000` runs more seeds.

use super::{
    lifecycle::{Lifecycle, Load, Next, StepError, Storage},
    record::RecordStore,
};
use holdfast_os::{Disk, DiskError, Fault, Random, SimClock, SimDisk, SimRandom, if_exists, replace_file};
use holdfast_types::{
    ByteSize, Timestamp, VolumeId,
    volume::{Condition, DesiredVolume, Origin, VolumePlan, VolumeReport},
};
use serde::{Deserialize, Serialize};
use std::{
    cell::Cell,
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

const POOL: &str = "/pool";
const SEEDS: u64 = 150;
const RESTARTS: u64 = 12;
const STEPS: u64 = 10;

/// A volume in the model.
#[derive(Serialize, Deserialize)]
struct Image {
    size: ByteSize,
    /// The number of writes of its app.
    writes: u64,
}

/// The model of the pool.
struct Pool {
    disk: SimDisk,
    /// A change may be visible and not durable. The real pool answers nothing in that state either.
    is_dirty: Cell<bool>,
    is_mounted: Cell<bool>,
}

fn path(id: VolumeId) -> PathBuf {
    Path::new(POOL).join(id.to_string())
}

fn broken(error: DiskError) -> holdfast_volume_pool::Error {
    holdfast_volume_pool::Error::Unsupported(error.to_string())
}

fn read(disk: &SimDisk, id: VolumeId) -> Result<Option<Image>, DiskError> {
    Ok(if_exists(disk.read(&path(id)))?.map(|bytes| serde_json::from_slice(&bytes).expect("it is whole")))
}

impl Pool {
    fn get(&self, id: VolumeId) -> Result<Option<Image>, holdfast_volume_pool::Error> {
        if self.is_dirty.get() {
            self.disk.sync_dir(Path::new(POOL)).map_err(broken)?;
            self.is_dirty.set(false);
        }
        read(&self.disk, id).map_err(broken)
    }

    fn set(&self, id: VolumeId, image: Option<Image>) -> Result<(), holdfast_volume_pool::Error> {
        self.is_dirty.set(true);
        match image {
            Some(image) => {
                replace_file(&self.disk, &path(id), &serde_json::to_vec(&image).expect("plain data"))
            }
            None => if_exists(self.disk.remove(&path(id))).map(drop),
        }
        .map_err(broken)?;
        self.get(id).map(drop)
    }
}

impl Storage for Pool {
    fn size(&self, id: VolumeId) -> Result<Option<ByteSize>, holdfast_volume_pool::Error> {
        Ok(self.get(id)?.map(|image| image.size))
    }

    /// Unlike the real pool it replaces what is there, so that a wrong call shows.
    fn create(&self, id: VolumeId, size: ByteSize) -> Result<(), holdfast_volume_pool::Error> {
        self.set(id, Some(Image { size, writes: 0 }))
    }

    fn create_from_snapshot(
        &self,
        id: VolumeId,
        _: VolumeId,
        _: u32,
    ) -> Result<(), holdfast_volume_pool::Error> {
        self.create(id, ByteSize::from_mib(16))
    }

    fn grow(&self, id: VolumeId, size: ByteSize) -> Result<(), holdfast_volume_pool::Error> {
        let image = self.get(id)?.ok_or_else(|| holdfast_volume_pool::Error::NotFound(id.to_string()))?;
        if self.is_mounted.get() {
            Err(holdfast_volume_pool::Error::NeedsUnmount)
        } else {
            self.set(id, Some(Image { size: size.max(image.size), ..image }))
        }
    }

    fn unmount(&self, _: VolumeId) -> Result<(), holdfast_volume_pool::Error> {
        self.is_mounted.set(false);
        Ok(())
    }

    fn delete(&self, id: VolumeId) -> Result<(), holdfast_volume_pool::Error> {
        self.set(id, None)
    }
}

/// What the world outside the node knows of a volume.
struct VolumeModel {
    id: VolumeId,
    plan: VolumePlan,
    /// Every report that the agent could have sent.
    reports: BTreeMap<u64, VolumeReport>,
    /// Writes that its app has acknowledged.
    writes: u64,
    was_ready: bool,
    was_fenced: bool,
    /// An operator has removed it from the pool.
    is_lost: bool,
}

/// One life of an agent.
struct Agent {
    pool: Pool,
    records: Vec<RecordStore>,
}

struct SimHost {
    seed: u64,
    disk: SimDisk,
    rng: SimRandom,
    volumes: Vec<VolumeModel>,
}

impl SimHost {
    fn new(seed: u64) -> Self {
        let origins = [
            Origin::Empty,
            Origin::Snapshot { volume: VolumeId::from_u128(9), number: 1 },
            Origin::Backup {
                repository: "/backups".into(),
                id: "latest".into(),
                cluster: None,
                replay: None,
                sequels: Vec::new(),
            },
        ];
        let known = |(origin, number)| VolumeModel {
            id: VolumeId::from_u128(number),
            plan: VolumePlan {
                database: None,
                is_disposable: false,
                size: ByteSize::from_mib(32),
                origin: Some(origin),
                ..crate::fixtures::volume_plan()
            },
            reports: BTreeMap::new(),
            writes: 0,
            was_ready: false,
            was_fenced: false,
            is_lost: false,
        };
        let disk = SimDisk::new(seed);
        disk.create_dir(Path::new(POOL)).expect("no fault is injected");
        Self {
            seed,
            disk,
            rng: SimRandom::new(seed ^ 0x20),
            volumes: origins.into_iter().zip(1..).map(known).collect(),
        }
    }

    fn roll(&self, sides: u64) -> u64 {
        self.rng.u128() as u64 % sides
    }

    fn start(&mut self) -> Agent {
        // The clock stands still: sequence numbers must not depend on it.
        let clock = Arc::new(SimClock::new(Timestamp::ZERO));
        let open = |known: &VolumeModel| {
            RecordStore::open(Arc::new(self.disk.clone()), clock.clone(), Path::new("/volumes"), known.id)
                .expect("a crash never spoils a record")
        };
        let pool = Pool { disk: self.disk.clone(), is_dirty: Cell::new(true), is_mounted: Cell::new(false) };
        let agent = Agent { pool, records: self.volumes.iter().map(open).collect() };
        for (known, record) in self.volumes.iter_mut().zip(&agent.records) {
            known.record_report(self.seed, record);
            known.check(self.seed, record, read(&self.disk, known.id).expect("no fault is injected"));
        }
        agent
    }

    fn step(&mut self, agent: &Agent) {
        let index = self.roll(3) as usize;
        let event = self.roll(60);
        let load = if self.roll(2) == 0 { Load::Idle } else { Load::InUse };
        let known = &mut self.volumes[index];
        let record = &agent.records[index];
        let is_deleted = known.plan.desired == DesiredVolume::Deleted;
        match event {
            0 => known.plan.desired = DesiredVolume::Deleted,
            1 | 2 if !is_deleted => known.plan.desired = DesiredVolume::Fenced,
            // The plan of a log that was restored from an old backup.
            3..=6 if !is_deleted => {
                (known.plan.desired, known.plan.origin) = (DesiredVolume::Active, Some(Origin::Empty))
            }
            7..=12 if known.was_ready => known.plan.origin = None,
            13..=20 => known.plan.size = ByteSize::from_bytes(known.plan.size.bytes() + (1 << 20)),
            21 if known.was_ready => {
                known.is_lost = true;
                let _may_fail = agent.pool.delete(known.id);
            }
            22..=40 if record.get().report.condition == Condition::Ready && !record.get().is_fenced => {
                agent.pool.is_mounted.set(true);
                if let Ok(Some(image)) = agent.pool.get(known.id)
                    && agent.pool.set(known.id, Some(Image { writes: image.writes + 1, ..image })).is_ok()
                {
                    known.writes = image.writes + 1;
                }
            }
            _ => {}
        }
        let was_there = known.is_lost.then(|| read(&self.disk, known.id).map(|image| image.is_some()));
        let _repeated_later = known.advance(&agent.pool, record, load);
        if let (Some(Ok(false)), Ok(Some(_))) = (was_there, read(&self.disk, known.id)) {
            panic!("seed {}: a lost volume was made again", self.seed);
        }
        known.record_report(self.seed, record);
    }

    /// Without further failures each volume becomes what its plan says.
    fn settle(&mut self) {
        let agent = self.start();
        for (known, record) in self.volumes.iter_mut().zip(&agent.records) {
            known.advance(&agent.pool, record, Load::Idle).expect("no fault is injected");
            let record = record.get();
            let exists = agent.pool.get(known.id).expect("read").is_some();
            let is_right = match (&record.report.condition, known.plan.desired) {
                (condition, DesiredVolume::Deleted) => *condition == Condition::Deleted && !exists,
                (_, DesiredVolume::Fenced) if !record.is_fenced => false,
                (Condition::Ready, _) => {
                    exists && (record.is_fenced || record.report.size == known.plan.size)
                }
                (Condition::Damaged(_), _) => known.is_lost && !exists,
                _ => record.is_fenced && !known.was_ready,
            };
            assert!(is_right, "seed {}: {record:?} for {:?}", self.seed, known.plan);
        }
    }
}

impl VolumeModel {
    /// What the worker of a volume does.
    fn advance(&mut self, pool: &Pool, record: &RecordStore, load: Load) -> Result<Next, StepError> {
        let life = Lifecycle { id: self.id, plan: &self.plan, storage: pool, record, now: Timestamp::ZERO };
        if life.advance(load)? == Next::Restore {
            pool.create(self.id, ByteSize::from_mib(16))
                .or_else(|error| life.failed(error.into()).map(drop))?;
            life.advance(load)?;
        }
        self.was_fenced |= self.plan.desired == DesiredVolume::Fenced;
        Ok(Next::Nothing)
    }

    /// Takes the report that the agent would send now.
    fn record_report(&mut self, seed: u64, record: &RecordStore) {
        let report = record.get().report.clone();
        let newest = self.reports.keys().next_back().copied().unwrap_or(0);
        assert!(report.sequence >= newest, "seed {seed}: report {newest} was sent, {report:?} is here");
        self.was_ready |= report.condition == Condition::Ready;
        let known = self.reports.entry(report.sequence).or_insert_with(|| report.clone());
        assert_eq!(*known, report, "seed {seed}: one number, two reports");
    }

    /// Compares all that was reported and acknowledged with what has survived.
    fn check(&self, seed: u64, record: &RecordStore, image: Option<Image>) {
        let record = record.get();
        assert!(record.is_fenced || !self.was_fenced, "seed {seed}: a fence was forgotten");
        if record.report.condition == Condition::Deleted {
            assert!(image.is_none(), "seed {seed}: it was reported deleted, and is there");
        }
        if self.was_ready && !self.is_lost && self.plan.desired != DesiredVolume::Deleted {
            let image = image.unwrap_or_else(|| panic!("seed {seed}: it was reported ready, and is gone"));
            assert!(image.writes >= self.writes, "seed {seed}: acknowledged writes are lost");
            assert!(image.size >= record.report.size, "seed {seed}: it is smaller than reported");
        }
    }
}

#[test]
fn fm_j1_volumes_and_reports_survive_power_loss() {
    let seeds = std::env::var("SEEDS").map_or(SEEDS, |text| text.parse().expect("SEEDS is a number"));
    let mut faults = 0;
    for seed in 0..seeds {
        let mut host = SimHost::new(seed);
        for _ in 0..RESTARTS {
            let agent = host.start();
            let fault = [Fault::NoSpace, Fault::Io, Fault::Crash, Fault::Crash][host.roll(4) as usize];
            host.disk.fail_in(1 + host.roll(60), fault);
            let before = host.disk.faulted();
            // Half of the agents end at their first failure.
            let is_killed = host.roll(2) == 0;
            for _ in 0..host.roll(STEPS) {
                if !host.disk.is_powered() || is_killed && host.disk.faulted() > before {
                    break;
                }
                host.step(&agent);
            }
            drop(agent);
            if is_killed && host.disk.is_powered() { host.disk.kill() } else { host.disk.restart() }
        }
        host.settle();
        faults += host.disk.faulted();
    }
    assert!(faults > seeds, "only {faults} failures hit anything");
}

#[test]
fn corrupt_record_is_rebuilt_with_numbers_servers_accept() {
    let mut host = SimHost::new(1);
    let agent = host.start();
    let known = &mut host.volumes[0];
    let disk = &host.disk;
    known.advance(&agent.pool, &agent.records[0], Load::Idle).expect("created");
    agent.pool.set(known.id, Some(Image { size: known.plan.size, writes: 7 })).expect("written");
    disk.damage(&Path::new("/volumes").join(known.id.to_string()), |bytes| bytes.fill(0));
    let clock = Arc::new(SimClock::new(Timestamp::from_ms(5000)));
    let record =
        RecordStore::open(Arc::new(disk.clone()), clock, Path::new("/volumes"), known.id).expect("opened");
    known.advance(&agent.pool, &record, Load::Idle).expect("adopted");
    assert_eq!((&record.get().report.condition, record.get().report.sequence), (&Condition::Ready, 5000));
    assert_eq!(agent.pool.get(known.id).expect("read").expect("it exists").writes, 7);
}
