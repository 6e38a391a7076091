//! Moves of a volume between two agents. Both use one address on the loopback interface as their place in the overlay.

use super::{
    volumes::{VOLUME, writer},
    *,
};
use holdfast_types::{
    limits::MOVE_PORT,
    manifest::BackupPolicy,
    volume::{Condition, DesiredVolume, Mount, Origin},
    volume_move::{MoveStage, Pace, Progress, Receiving, RoundHash, Sending},
};
use holdfast_volume_pool::stream::write_message;
use std::{
    io::Read as _,
    net::{Ipv6Addr, TcpStream},
};

const NEW_VOLUME: VolumeId = VolumeId::from_u128(2);
const NETWORK: Ipv6Addr = Ipv6Addr::new(0xfd79, 0, 0, 0, 0, 0, 0, 0);
const NODE_ADDRESS: &str = "fd79::1";
const INSTANCE_ADDRESS: &str = "fd79::2";

/// A source on which the instance `old` writes, and a target for the instance `new`.
struct Move {
    source: Host,
    target: Host,
    old: Instance,
    new: Instance,
    /// What the plans of both volumes have in common.
    volume: VolumePlan,
    pace: Pace,
    is_guest_written: bool,
}

impl Move {
    async fn new(volume: VolumePlan) -> Self {
        for address in [NODE_ADDRESS, INSTANCE_ADDRESS] {
            run("ip", &["address", "add", &format!("{address}/128"), "dev", "lo", "nodad"]);
        }
        let mut source = Host::new();
        let old = writer("a", 1);
        source.start_agent().await;
        source.plan_volume(&[&old], |plan| *plan = VolumePlan { writer: Some(old.id), ..volume.clone() });
        source.wait_log("+a").await;

        let mut target = Host::new();
        target.start_agent().await;
        let mut new = writer("b", 1);
        new.spec.volumes = vec![Mount::new(NEW_VOLUME, "/data")];
        Self { source, target, old, new, volume, pace: Pace::Gentle, is_guest_written: false }
    }

    /// Gives both nodes their plans for a stage.
    fn plan(&self, stage: MoveStage) {
        let mut new_volume = self.volume.clone();
        new_volume.origin = Some(Origin::Move { volume: VOLUME });
        new_volume.receiving =
            Some(Receiving { from: VOLUME, peer: NETWORK, stage, is_guest_written: self.is_guest_written });
        if stage == MoveStage::Moved {
            new_volume.origin = None;
            new_volume.writer = Some(self.new.id);
        }
        self.target.control.planned_volumes.lock().insert(NEW_VOLUME, new_volume);
        self.target.control.declare(&[&self.new]);

        let mut old_volume = self.volume.clone();
        old_volume.origin = None;
        old_volume.sending = Some(Sending { to: NEW_VOLUME, peer: NETWORK, stage, pace: self.pace });
        let mut old = self.old.stopped();
        match stage {
            MoveStage::Copying => {
                old_volume.writer = Some(old.id);
                old.desired = Desired::Running;
            }
            MoveStage::Finishing => {}
            MoveStage::Moved => old_volume.desired = DesiredVolume::Fenced,
        }
        self.source.plan_volume(&[&old], |plan| *plan = old_volume);
    }

    fn new_report(&self) -> VolumeReport {
        self.target.control.volumes.lock().get(&NEW_VOLUME).cloned().unwrap_or_default()
    }

    fn progress(&self) -> Progress {
        let lease = self.target.control.leases.lock().last().cloned();
        let usage = lease.and_then(|lease| lease.volumes?.usage.remove(&NEW_VOLUME));
        usage.and_then(|usage| usage.move_progress).unwrap_or_default()
    }

    async fn wait_ready_to_finish(&self) {
        self.target.control.wait_blocked(self.new.id, Reason::VolumeInUse).await;
        eventually!(format!("an estimate: {:?}", self.progress()), self.progress().last_round.is_some());
    }

    async fn wait_received(&self) {
        eventually!(
            format!("ready: {:?}", self.new_report()),
            self.new_report().condition == Condition::Ready
        );
    }

    /// Completes the move, and checks that both nodes have the same hash. Returns the report of the old volume.
    async fn complete(&self, wanted_log: &str) -> VolumeReport {
        self.plan(MoveStage::Moved);
        let log = self.target.paths().pool.join(format!("volumes/{NEW_VOLUME}/data/log"));
        let read_log = || std::fs::read_to_string(&log).unwrap_or_default().replace('\n', "");
        eventually!(format!("{wanted_log}; it is {}", read_log()), read_log() == wanted_log);

        let report = self.source.wait_report("hashed", |report| report.move_hashes.sent.is_some()).await;
        eventually!("the target has hashed", self.new_report().move_hashes.received.is_some());
        assert!(matches!(report.move_hashes.sent, Some(RoundHash::Content(_))), "{report:?}");
        assert_eq!(report.move_hashes.sent, self.new_report().move_hashes.received);
        let kept_round = format!("{NEW_VOLUME}.incoming");
        eventually!("the target drops its round", !subvolumes(&self.target).contains(&kept_round));
        report
    }
}

fn subvolumes(host: &Host) -> Vec<String> {
    let entries = std::fs::read_dir(host.paths().pool.join("mnt")).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// Asks the source for its volume as `to` from this address, and returns all that it answers.
fn ask(from: &str, to: VolumeId) -> String {
    let address =
        |text: &str, port| std::net::SocketAddr::new(text.parse().expect("an address"), port).into();
    let socket = socket2::Socket::new(socket2::Domain::IPV6, socket2::Type::STREAM, None).expect("a socket");
    socket.bind(&address(from, 0)).expect("bound");
    socket.connect(&address(NODE_ADDRESS, MOVE_PORT)).expect("the source listens");

    let stream = TcpStream::from(socket);
    let _may_be_closed = write_message(&stream, &serde_json::json!({ "from": VOLUME, "to": to }));
    let mut answer = Vec::new();
    let _may_be_reset = (&stream).take(1000).read_to_end(&mut answer);
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn move_waits_for_exit_and_survives_restarts_of_both_agents() {
    let backup = Some(BackupPolicy::default());
    let mut setup = Move::new(VolumePlan { backup, ..fixtures::volume_plan() }).await;
    let repository = setup.target.set_store("store", "secret").with_file_name(NEW_VOLUME.to_string());
    std::fs::write(setup.source.in_volume("hold"), "").expect("written");
    setup.plan(MoveStage::Copying);
    setup.wait_ready_to_finish().await;

    assert_eq!(ask(INSTANCE_ADDRESS, NEW_VOLUME), "");
    assert!(ask(NODE_ADDRESS, VolumeId::from_u128(3)).contains("its plan does not have this move"));

    // The app takes its time to stop, and what it writes meanwhile moves too.
    setup.plan(MoveStage::Finishing);
    wait_until("it has its stop signal", || exists(&setup.source.in_volume("stopping"))).await;
    setup.source.kill_agent_and_threads().await;
    setup.target.kill_agent_and_threads().await;
    setup.source.start_agent().await;
    setup.target.start_agent().await;
    setup.source.control.wait_plan_stored().await;
    assert_eq!(setup.new_report().condition, Condition::Creating);
    std::fs::remove_file(setup.source.in_volume("hold")).expect("removed");

    setup.wait_received().await;
    assert!(setup.source.control.volumes.lock()[&VOLUME].snapshots.is_empty());
    assert!(!exists(&repository), "no job runs before the move is complete");
    let report = setup.complete("+a-a+b").await;
    eventually!(format!("a first backup: {:?}", setup.new_report()), !setup.new_report().backups.is_empty());
    assert_eq!(report.snapshots.iter().map(|snapshot| snapshot.number).collect::<Vec<_>>(), [1]);
    eventually!("no round is left", subvolumes(&setup.source) == [VOLUME.to_string(), format!("{VOLUME}.1")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn bar_of_a_move_outlasts_power_cut_and_ends_with_the_move() {
    let mut setup = Move::new(fixtures::volume_plan()).await;
    setup.is_guest_written = true;
    setup.plan(MoveStage::Finishing);
    setup.wait_received().await;
    let new_image = setup.target.paths().pool.join(format!("mnt/{NEW_VOLUME}/image"));
    assert!(holdfast_volume_pool::is_marked(&new_image), "the plan gives the mark that the sender lacks");

    // Even a plan that names a writer does not lift the bar.
    setup.source.kill_agent_and_threads().await;
    wait_until("it is released", || holdfast_volume_pool::cut_power(&setup.source.paths().pool).is_ok())
        .await;
    let again = writer("c", 1);
    setup.source.plan_volume(&[&again], |plan| plan.writer = Some(again.id));
    setup.source.start_agent().await;
    let detail = setup.source.wait_waiting(again.id, Reason::VolumeUnavailable).await;
    assert!(detail.contains("is being moved"), "{detail}");

    // The move is abandoned while the source's agent is down.
    setup.source.kill_agent_and_threads().await;
    setup.source.plan_volume(&[&again], |plan| plan.sending = None);
    setup.source.start_agent().await;
    setup.source.wait_log("+a-a+c").await;
    eventually!("no round is left", subvolumes(&setup.source) == [VOLUME.to_string()]);

    setup.target.control.planned_volumes.lock().get_mut(&NEW_VOLUME).expect("planned").desired =
        DesiredVolume::Deleted;
    setup.target.control.declare(&[]);
    eventually!("the new volume is deleted", setup.new_report().condition == Condition::Deleted);
    assert!(!exists(&setup.target.paths().pool.join("pool.img")));
}

#[tokio::test(flavor = "multi_thread")]
async fn disposable_volume_moves_once_while_stopped() {
    let mut setup = Move::new(VolumePlan { is_disposable: true, ..fixtures::volume_plan() }).await;
    setup.pace = Pace::Limited(ByteSize::from_mib(1));
    setup.plan(MoveStage::Copying);
    setup.wait_ready_to_finish().await;
    assert_eq!(setup.progress().round, 0);

    setup.plan(MoveStage::Finishing);
    setup.wait_received().await;
    assert!(setup.complete("+a-a+b").await.snapshots.is_empty());
}
