//! The storage encoding of volume events.

use super::{backup, proven, snapshot};
use crate::sim_cluster::{SimCluster, name};
use holdfast_domain::volumes::{EnvPoint, PointChange};
use holdfast_domain::{
    Alert, Event,
    state::Predecessors,
    volumes::{
        Restored, VolumeChange as Change, VolumeEvent,
        moves::{Abandonment, MoveChange, MoveOptions, MovedVolume},
    },
};
use holdfast_types::{
    ByteSize, DeployId, DurationMs, EnvId, InstanceId, NodeId, OrgId, Timestamp, VolumeId,
    database::{ArchiveReport, Lsn, WalBreak, WalEnd},
    volume::{Condition, Damage, Failure, Handover, Origin, PointFailure, Task, TaskResult},
    volume_move::{MoveHashes, RoundHash},
};

const AT: Timestamp = Timestamp::from_ms(1_800_000_000_000);
const END: WalEnd = WalEnd { lsn: Lsn(64), at: AT };
const SIZE: ByteSize = ByteSize::from_mib(64);

fn changes() -> Vec<Change> {
    let failure = Some(Failure { at: AT, error: "why".into() });
    let results =
        [TaskResult::Snapshot(1), TaskResult::Backup("ab".into()), TaskResult::Failed("why".into())];
    vec![
        Change::Condition(Condition::Creating),
        Change::Condition(Condition::Failed("why".into())),
        Change::Condition(Condition::Ready),
        Change::Condition(Condition::Damaged("why".into())),
        Change::Condition(Condition::Deleted),
        Change::Size(SIZE, None),
        Change::Size(SIZE, Some("why".into())),
        Change::SnapshotsTaken(vec![snapshot(1, AT)]),
        Change::SnapshotsRemoved(vec![1]),
        Change::BackedUp(vec![backup(1, AT)]),
        Change::BackupsRemoved(vec!["ab".into()]),
        Change::Verified([("ab".into(), proven(1, AT).proof.expect("proven"))].into()),
        Change::ProofsWithdrawn(vec!["ab".into()]),
        Change::BackupFailure(failure.clone()),
        Change::BackupFailure(None),
        Change::VerifyFailure(failure),
        Change::VerifyFailure(None),
        Change::HandedOver(Handover { to: InstanceId::from_u128(7), at: AT, gap: DurationMs::from_ms(90) }),
        Change::TasksEnded((1..).zip(results).collect()),
        Change::Archive(ArchiveReport { open: Some(3), gap: Some("why".into()), ..ArchiveReport::default() }),
        Change::Damage(Damage { backups: ["ab".into()].into(), wal: vec![WalBreak { series: 3, end: END }] }),
        Change::Replayed(END),
    ]
}

/// One of each kind.
pub fn events() -> Vec<Event> {
    let volume = VolumeId::from_u128(40);
    let old = VolumeId::from_u128(39);
    let instance = InstanceId::from_u128(7);
    let env = EnvId::from_u128(4);
    let node = NodeId::from_u128(9);
    let confirmed = SimCluster::new().confirmed(&[]);
    let restore = Box::new(Restored {
        database: None,
        env,
        name: name("data"),
        replica: 1,
        node,
        size: SIZE,
        origin: Origin::Backup {
            repository: "/store/a".into(),
            id: "ab".into(),
            cluster: None,
            replay: None,
            sequels: Vec::new(),
        },
        as_of: Some(AT),
        source: Some(proven(1, AT)),
        replaces: Some(old),
    });
    let before = InstanceId::from_u128(6);
    let predecessors = Predecessors { awaited: vec![before], memory_of: Some(before) };
    let moved = Box::new(Restored {
        origin: Origin::Move { volume: old },
        as_of: None,
        source: None,
        ..*restore.clone()
    });
    let all = [
        VolumeEvent::Created { volume, env, name: name("data"), replica: 1, node, size: SIZE },
        VolumeEvent::CopyStarted { volume, restore: restore.clone() },
        VolumeEvent::RestoreStarted { volume, restore, confirmed: confirmed.clone() },
        VolumeEvent::Attached { volume, instance },
        VolumeEvent::Queued { volume, instance, predecessors },
        VolumeEvent::Resized { volume, size: SIZE },
        VolumeEvent::TaskRequested { volume, number: 3, task: Task::DeleteSnapshot(2) },
        VolumeEvent::Fenced { volume: old, by: volume },
        VolumeEvent::Deleted { volume, forced: true, confirmed },
        VolumeEvent::StoreSet { org: OrgId::from_u128(2), url: "/store".into(), sealed: vec![1, 2].into() },
        VolumeEvent::RepositoriesRemoved { volume, was_gone: true },
        VolumeEvent::AlertRaised { volume, alert: Alert::VolumeNodeLost, text: "why".into() },
        VolumeEvent::AlertCleared { volume, alert: Alert::VolumeBackupFailed },
    ];
    let changed = changes().into_iter().map(|change| VolumeEvent::Changed { volume, report: 5, change });
    let later = move_events(volume, old, moved).into_iter().chain(point_events(volume));
    all.into_iter().chain(changed).chain(later).map(Event::Volume).collect()
}

fn point_events(volume: VolumeId) -> Vec<VolumeEvent> {
    let point = EnvPoint { at: AT, before_release: Some(2), volumes: vec![volume] };
    let steps = [
        PointChange::Requested { point, deploy: Some(DeployId::from_u128(7)) },
        PointChange::Skipped { point: AT, why: "why".into() },
        PointChange::Expired { point: AT },
    ];
    let failure = PointFailure { point: AT, error: "why".into() };

    let mut events = Vec::from(steps.map(|change| VolumeEvent::Point { volume, change }));
    events.push(VolumeEvent::Changed { volume, report: 5, change: Change::PointFailed(failure) });
    events
}

fn move_events(volume: VolumeId, old: VolumeId, restore: Box<Restored>) -> Vec<VolumeEvent> {
    let volumes = vec![MovedVolume { source: old, target: volume }];
    let steps = [
        MoveChange::Requested { volumes, options: MoveOptions::default(), is_of_drain: true },
        MoveChange::Started,
        MoveChange::PauseAllowed { max_pause: DurationMs::from_secs(90) },
        MoveChange::Paused { processes: [name("db")].into(), holds_requests: true },
        MoveChange::Moved,
        MoveChange::Abandoned(Abandonment::Obstacle("why".into())),
        MoveChange::Resumed,
    ];
    let hashes = MoveHashes { received: Some(RoundHash::Unreadable("why".into())), sent: None };

    let mut events = vec![VolumeEvent::MoveTargetCreated { volume, restore }];
    events.extend(steps.map(|change| VolumeEvent::Move { volume, change }));
    events.push(VolumeEvent::Changed { volume, report: 5, change: Change::MoveHashed(hashes) });
    events.push(VolumeEvent::MoveSourceDeleted { volume: old });
    events
}
