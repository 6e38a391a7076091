//! Volumes with a real pool and real instances.

use super::*;
use holdfast_agent_host::start_and_reconcile_limits::AGENT_STARTS;
use holdfast_golden::assert_wording;
use holdfast_types::volume::{Condition, DesiredVolume, Mount};
use std::os::unix::fs::{FileExt, MetadataExt};

pub(super) const VOLUME: VolumeId = VolumeId::from_u128(1);

/// An instance that notes its start and its end in `/data/log`. It ends on its stop signal once `/data/hold` is gone.
pub(super) fn writer(name: &str, release: u32) -> Instance {
    let stop = format!(
        "touch /data/stopping; while [ -e /data/hold ]; do sleep 0.01; done; echo -{name} >> /data/log"
    );
    let run = format!(
        "echo +{name} >> /data/log; busybox sync /data/log /data; while :; do sleep 1000 & wait; done"
    );
    let mut app = script(&format!("trap '{stop}; exit' TERM; {run}"));
    app.spec.volumes = vec![Mount::new(VOLUME, "/data")];
    app.spec.release = Some(release);
    app.spec.stop_grace = DurationMs::from_secs(60);
    app
}

impl Host {
    /// Declares the next plan, with a change of the volume.
    pub(super) fn plan_volume(&self, instances: &[&Instance], change: impl FnOnce(&mut VolumePlan)) {
        change(self.control.planned_volumes.lock().entry(VOLUME).or_insert_with(fixtures::volume_plan));
        self.control.declare(instances);
    }

    /// A file in the volume, while that is mounted.
    pub(super) fn in_volume(&self, name: &str) -> PathBuf {
        self.paths().pool.join(format!("volumes/{VOLUME}/data/{name}"))
    }

    fn volume_image(&self) -> PathBuf {
        self.paths().pool.join(format!("mnt/{VOLUME}/image"))
    }

    fn starts_and_ends(&self) -> String {
        std::fs::read_to_string(self.in_volume("log")).unwrap_or_default().replace('\n', "")
    }

    pub(super) async fn wait_log(&self, text: &str) {
        eventually!(format!("{text}; it is {}", self.starts_and_ends()), self.starts_and_ends() == text);
    }

    pub(super) async fn wait_report(
        &self,
        what: &str,
        condition: impl Fn(&VolumeReport) -> bool,
    ) -> VolumeReport {
        let report = || self.control.volumes.lock().get(&VOLUME).cloned();
        eventually!(
            format!("{what}; it is {:?}", report()),
            report().is_some_and(|report| condition(&report))
        );
        report().expect("it was reported")
    }

    /// The detail of the wait that an instance reports now.
    pub(super) async fn wait_waiting(&self, id: InstanceId, wanted: Reason) -> String {
        let now = || match self.control.seen(id).pop() {
            Some(Change::Waiting { reason, detail }) if reason == wanted => Some(detail),
            _ => None,
        };
        eventually!(format!("{wanted}; it was {:?}", self.control.seen(id)), now().is_some());
        now().expect("it waits")
    }

    async fn wait_unmounted(&self) {
        wait_until("it is unmounted", || !exists(&self.in_volume(""))).await;
    }

    /// Kills the agent, and waits until its threads, which a real kill would end too, have dropped the control plane.
    pub(super) async fn kill_agent_and_threads(&mut self) {
        self.kill_agent().await;
        wait_until("the threads of the agent have ended", || Arc::strong_count(&self.control) == 1).await;
    }

    /// Ends the agent and an instance as a power cut would.
    async fn cut_power_with_pool(&mut self, id: InstanceId) {
        self.kill_agent_and_threads().await;
        self.cut_power(id);
        let paths = self.paths();
        wait_until("the pool is released", || holdfast_volume_pool::cut_power(&paths.pool).is_ok()).await;
    }
}

/// A host with the running instance `a`.
pub(super) async fn host_with_writer() -> (Host, Instance) {
    let mut host = Host::new();
    let a = writer("a", 1);
    host.start_agent().await;
    host.plan_volume(&[&a], |plan| plan.writer = Some(a.id));
    host.wait_log("+a").await;
    host.control.wait_ready(a.id).await;
    (host, a)
}

#[tokio::test]
async fn new_release_prepares_early_and_starts_after_old_stops() {
    let (host, a) = host_with_writer().await;
    let b = writer("b", 2);
    host.plan_volume(&[&a, &b], |plan| plan.origin = None);
    host.wait_waiting(b.id, Reason::VolumeInUse).await;
    let prepared = host.pid(b.id);
    assert!(
        holdfast_agent_network::veth::exists(&holdfast_agent_network::veth::host_end(b.id)),
        "its network is ready"
    );
    host.plan_volume(&[&a.stopped(), &b], |plan| plan.writer = Some(b.id));
    host.wait_log("+a-a+b").await;
    assert_eq!(host.pid(b.id), prepared, "the container that waited");
    let report = host
        .wait_report("handed over", |report| report.handover.is_some() && !report.snapshots.is_empty())
        .await;
    assert_eq!(report.handover.map(|handover| handover.to), Some(b.id));
    // The release fails, and the previous one returns to the volume as it is.
    let again = writer("a", 1);
    host.plan_volume(&[&b.stopped(), &again], |plan| plan.writer = Some(again.id));
    host.wait_log("+a-a+b-b+a").await;
    let report = host
        .wait_report("handed back", |report| report.handover.is_some_and(|last| last.to == again.id))
        .await;
    assert_eq!(report.snapshots.iter().map(|one| one.before_release).collect::<Vec<_>>(), [Some(2)]);
}

#[tokio::test]
async fn single_writer_holds_across_plans_and_agent_restart() {
    let (mut host, a) = host_with_writer().await;
    std::fs::write(host.in_volume("hold"), "").expect("written");
    let b = writer("b", 1);
    let pid = host.pid(a.id);
    host.plan_volume(&[&a, &b], |plan| plan.writer = Some(b.id));
    host.wait_waiting(b.id, Reason::VolumeInUse).await;
    host.control.declare(&[&a.stopped(), &b]);
    wait_until("it has its stop signal", || exists(&host.in_volume("stopping"))).await;
    host.kill_agent_and_threads().await;
    // Nothing that the agent has stored says who has the volume.
    std::fs::remove_dir_all(host.paths().volumes).expect("it had records");
    std::fs::remove_file(host.paths().instance(a.id).spec).expect("it was started");
    for name in ["reports", "reports.previous"] {
        std::fs::remove_file(host.data().join(name)).expect("it had reports");
    }
    host.control.reports.lock().clear();
    host.start_agent().await;
    host.wait_waiting(b.id, Reason::VolumeInUse).await;
    assert_eq!((host.starts_and_ends().as_str(), host.pid(a.id)), ("+a", pid));
    std::fs::remove_file(host.in_volume("hold")).expect("removed");
    eventually!("b starts", host.starts_and_ends().ends_with("-a+b"));
}

#[tokio::test]
async fn waiting_instances_do_not_keep_others_from_starting() {
    let mut host = Host::new();
    let other = script("exec sleep 1000");
    let waiting: Vec<Instance> = (0..AGENT_STARTS).map(|_| writer("w", 1)).collect();
    host.start_agent().await;
    host.plan_volume(&waiting.iter().collect::<Vec<_>>(), |_| ());
    for app in &waiting {
        host.wait_waiting(app.id, Reason::VolumeInUse).await;
    }
    host.control.declare(&waiting.iter().chain([&other]).collect::<Vec<_>>());
    host.control.wait_ready(other.id).await;
    assert_eq!(host.starts_and_ends(), "", "the plan names no writer");
    host.plan_volume(&[&waiting[0]], |plan| plan.writer = Some(waiting[0].id));
    host.wait_log("+w").await;
    host.control.wait_collected(waiting[1].id).await;
}

#[tokio::test]
async fn fm_a2_volume_instance_survives_crash_and_power_loss() {
    let (mut host, a) = host_with_writer().await;
    host.wait_report("ready", |report| report.condition == Condition::Ready).await;
    let pid = host.pid(a.id);
    host.kill_agent_and_threads().await;
    host.control.volumes.lock().clear();
    host.control.leases.lock().clear();
    host.start_agent().await;
    host.wait_report("reported again", |report| report.size == ByteSize::from_mib(16)).await;
    host.control.wait_adopted(a.id).await;
    let first = host.control.leases.lock()[0].volumes.clone().expect("each lease has them");
    assert!(first.room.bytes() > 0 && first.usage[&VOLUME].free > ByteSize::from_mib(8), "{first:?}");
    assert!(host.metrics().await.contains("holdfast_agent_volumes{condition=\"ready\"} 1"));
    // Also the loss of its record does not stop it.
    host.kill_agent_and_threads().await;
    std::fs::remove_dir_all(host.paths().volumes).expect("it had records");
    let last = host.control.volumes.lock()[&VOLUME].sequence;
    host.start_agent().await;
    host.wait_report("ready again", |report| report.sequence > last && report.condition == Condition::Ready)
        .await;
    assert_eq!((host.starts_and_ends().as_str(), host.pid(a.id)), ("+a", pid));
    host.control.is_gone.store(true, Ordering::Relaxed);
    kill(pid);
    host.wait_log("+a+a").await;
    std::fs::File::open(host.in_volume("log")).and_then(|log| log.sync_all()).expect("synced");
    host.cut_power_with_pool(a.id).await;
    host.start_agent().await;
    host.wait_log("+a+a+a").await;
}

#[tokio::test]
async fn an_empty_volume_gets_the_content_and_owner_of_the_image() {
    let mut host = Host::new();
    let a = writer("a", 1);
    let data = host.dir.path().join("image/data");
    std::fs::create_dir(&data).expect("made");
    std::fs::write(data.join("log"), "image\n").expect("written");
    for path in [data.join("log"), data] {
        std::os::unix::fs::chown(path, Some(70), Some(71)).expect("changed");
    }
    host.start_agent().await;
    host.plan_volume(&[&a], |plan| plan.writer = Some(a.id));
    host.wait_log("image+a").await;
    let owner = || std::fs::metadata(host.in_volume("")).map(|top| (top.uid(), top.gid())).expect("mounted");
    assert_eq!(owner(), (70, 71));
    let mut b = writer("b", 1);
    b.spec.volumes[0].owner = Some("5:6".into());
    host.control.declare(&[&a, &b]);
    host.wait_waiting(b.id, Reason::VolumeInUse).await;
    assert_eq!(owner(), (70, 71), "not while another has it");
    host.plan_volume(&[&b], |plan| plan.writer = Some(b.id));
    host.wait_log("image+a-a+b").await;
    let users =
        ["log", "stopping"].map(|name| std::fs::metadata(host.in_volume(name)).expect("a file").uid());
    assert_eq!((owner(), users), ((5, 6), [5, 0]), "only the old owner's files pass");
    host.wait_report("a snapshot", |report| report.snapshots.len() == 1).await;
    let mut stat = std::process::Command::new("debugfs");
    stat.args(["-R", "ls -p /data"]).arg(host.paths().pool.join(format!("mnt/{VOLUME}.1/image")));
    let before = String::from_utf8(stat.output().expect("e2fsprogs is installed").stdout).expect("text");
    assert!(before.contains("/70/71/log/"), "the snapshot is from before: {before}");
}

#[tokio::test]
async fn a_volume_grows_in_use_or_at_the_next_hand_over() {
    let (host, a) = host_with_writer().await;
    let size = ByteSize::from_mib(48);
    let b = writer("b", 1);
    host.plan_volume(&[&a, &b], |plan| plan.size = size);
    let report = host.wait_report("tried", |report| report.size == size || report.grow_error.is_some()).await;
    assert!(report.grow_error.as_ref().is_none_or(|why| why.contains("holdfast restart")), "{report:?}");
    host.wait_waiting(b.id, Reason::VolumeInUse).await;
    host.plan_volume(&[&b], |plan| plan.writer = Some(b.id));
    host.wait_log("+a-a+b").await;
    host.wait_report("grown", |report| report.size == size && report.grow_error.is_none()).await;
    std::fs::write(host.in_volume("large"), vec![1; 24 << 20]).expect("it fits now");
}

#[tokio::test]
async fn fenced_volume_is_never_written_and_kept_until_deleted() {
    let (mut host, a) = host_with_writer().await;
    host.plan_volume(&[&a], |plan| plan.desired = DesiredVolume::Fenced);
    assert_wording!("writer of a fenced volume", host.wait_waiting(a.id, Reason::VolumeUnavailable).await);
    host.wait_unmounted().await;
    let b = writer("b", 1);
    host.plan_volume(&[&b], |plan| (plan.desired, plan.writer) = (DesiredVolume::Active, Some(b.id)));
    assert_wording!(
        "new writer of a volume that was fenced",
        host.wait_waiting(b.id, Reason::VolumeUnavailable).await
    );
    host.control.planned_volumes.lock().clear();
    host.control.declare(&[]);
    host.control.wait_plan_stored().await;
    host.kill_agent_and_threads().await;
    host.control.leases.lock().clear();
    host.start_agent().await;
    let is_listed = |lease: &Lease| lease.volumes.as_ref().is_some_and(|it| it.usage.contains_key(&VOLUME));
    host.control.wait_lease("the lease lists it", is_listed).await;
    assert!(exists(&host.volume_image()), "what is not in the plan is left alone");
    host.plan_volume(&[&b], |plan| plan.desired = DesiredVolume::Deleted);
    host.wait_report("deleted", |report| report.condition == Condition::Deleted).await;
    assert!(!exists(&host.volume_image()));
    host.control.planned_volumes.lock().clear();
    host.control.declare(&[]);
    let records = || std::fs::read_dir(host.paths().volumes).expect("listed").count();
    wait_until("its record is removed", || records() == 0).await;
}

#[tokio::test]
async fn container_waits_for_trust_in_what_a_guest_has_written() {
    let (host, _) = host_with_writer().await;
    host.control.declare(&[]);
    host.wait_unmounted().await;
    std::os::unix::fs::chown(host.volume_image(), Some(holdfast_volume_pool::GUEST_OWNER), None)
        .expect("marked");

    let b = writer("b", 1);
    host.plan_volume(&[&b], |plan| plan.writer = Some(b.id));
    let why = host.wait_waiting(b.id, Reason::VolumeUnavailable).await;
    assert!(why.contains("`holdfast volumes trust data`") && !exists(&host.in_volume("")), "{why}");
    host.plan_volume(&[&b], |plan| (plan.writer, plan.is_trusted) = (None, true));
    host.wait_waiting(b.id, Reason::VolumeInUse).await;
    assert!(holdfast_volume_pool::is_marked(&host.volume_image()), "a guest may have it until the hand-over");
    host.plan_volume(&[&b], |plan| plan.writer = Some(b.id));
    host.wait_log("+a-a+b").await;
    assert!(!holdfast_volume_pool::is_marked(&host.volume_image()));
}

#[tokio::test]
async fn reports_volume_that_does_not_fit() {
    let mut host = Host::new();
    let a = writer("a", 1);
    host.small_disk = Some(SmallDisk::mount(host.paths().pool));
    host.start_agent().await;
    host.plan_volume(&[&a], |plan| plan.writer = Some(a.id));
    host.wait_report("failed", |report| matches!(report.condition, Condition::Failed(_))).await;
    assert!(host.wait_waiting(a.id, Reason::VolumeUnavailable).await.contains("cannot be created"));
    host.small_disk = None;
    host.wait_log("+a").await;
}

#[tokio::test]
async fn fm_j2_missing_or_corrupt_volume_is_not_created_or_mounted() {
    let (mut host, a) = host_with_writer().await;
    std::fs::File::open(host.in_volume("log")).and_then(|log| log.sync_all()).expect("synced");
    host.cut_power_with_pool(a.id).await;
    let pool = host.paths().pool;
    let aside = host.dir.path().join("aside");
    std::fs::rename(&pool, &aside).expect("moved");
    host.start_agent().await;
    // The plan still has its origin.
    host.wait_report("missing", |report| matches!(report.condition, Condition::Damaged(_))).await;
    assert!(host.wait_waiting(a.id, Reason::VolumeDamaged).await.contains("missing"));
    std::fs::rename(&aside, &pool).expect("its disk is back");
    host.wait_log("+a+a").await;
    host.control.declare(&[]);
    host.wait_unmounted().await;
    let image = std::fs::File::options().write(true).open(host.volume_image()).expect("opened");
    let is_attached = || {
        let all = std::fs::read_dir("/sys/block").expect("listed").flatten();
        let mut files =
            all.filter_map(|device| std::fs::read_to_string(device.path().join("loop/backing_file")).ok());
        files.any(|file| Path::new(file.trim()) == host.volume_image())
    };
    wait_until("it is detached", || !is_attached()).await;
    image.write_all_at(&vec![0; 1 << 20], 4096).and_then(|()| image.sync_all()).expect("zeroed");
    drop(image);
    let b = writer("b", 1);
    host.plan_volume(&[&b], |plan| plan.writer = Some(b.id));
    host.wait_waiting(b.id, Reason::VolumeDamaged).await;
    host.wait_report("damaged", |report| matches!(report.condition, Condition::Damaged(_))).await;
    assert!(exists(&host.volume_image()) && !exists(&host.in_volume("")), "kept, and not mounted");
}

#[tokio::test]
async fn fm_j2_filesystem_error_stops_instance_permanently() {
    let (mut host, a) = host_with_writer().await;
    let pid = host.pid(a.id);
    let device = std::fs::metadata(host.in_volume("")).expect("mounted").dev();
    let device = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let device = std::fs::read_link(device).expect("a block device");
    let switch = Path::new("/sys/fs/ext4").join(device.file_name().expect("a name")).join("trigger_fs_error");
    std::fs::write(switch, "a test").expect("ext4 records an error");
    assert!(host.wait_waiting(a.id, Reason::VolumeDamaged).await.contains("holdfast volumes restore"));
    assert!(!is_in(pid, a.id), "its process has ended");
    host.wait_report("damaged", |report| matches!(report.condition, Condition::Damaged(_))).await;
    host.wait_unmounted().await;
    host.kill_agent_and_threads().await;
    host.start_agent().await;
    let b = writer("b", 1);
    host.plan_volume(&[&a, &b], |plan| plan.writer = Some(b.id));
    host.wait_waiting(b.id, Reason::VolumeDamaged).await;
    assert_eq!(host.control.count(a.id, |change| *change == Change::Booting), 1);
    assert!(exists(&host.volume_image()));
}
