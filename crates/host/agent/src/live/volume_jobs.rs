//! Snapshots, backups, verifications and restores, with a real pool, real instances and a directory as the store.

use super::{
    volumes::{VOLUME, host_with_writer, writer},
    *,
};
use holdfast_types::{
    manifest::{BackupPolicy, SnapshotPolicy},
    volume::{Backup, Condition, DesiredVolume, Origin, Task, TaskResult},
};

const PASSWORD: &str = "the password of this test";

fn sh(text: &str) -> Vec<String> {
    ["/bin/sh", "-c", text].map(str::to_owned).into()
}

/// A policy whose first backup is not due before the test ends, unless `every` is short.
fn policy(every: u64, verify: &[String]) -> Option<BackupPolicy> {
    let every = DurationMs::from_secs(every);
    Some(BackupPolicy { every, keep: 2, verify: verify.to_vec(), ..BackupPolicy::default() })
}

#[track_caller]
fn assert_failed(result: &TaskResult, words: &[&str]) {
    let has_all = matches!(result, TaskResult::Failed(why) if words.iter().all(|word| why.contains(word)));
    assert!(has_all, "not a failure with {words:?}: {result:?}");
}

/// Bytes that do not compress.
fn noise(length: usize) -> Vec<u8> {
    use holdfast_os::Random;
    let random = holdfast_os::SimRandom::new(1);
    (0..length / 16).flat_map(|_| random.u128().to_le_bytes()).collect()
}

impl Host {
    /// Makes a directory the backup store, and returns the volume's repository.
    pub(super) fn set_store(&self, name: &str, password: &str) -> PathBuf {
        let dir = self.dir.path().join(name);
        std::fs::create_dir_all(&dir).expect("made");
        let url = dir.display().to_string();
        *self.control.store.lock() =
            Some(BackupStore { url, password: password.into(), variables: [].into() });
        dir.join(VOLUME.to_string())
    }

    /// Declares the next plan with the same instances.
    fn change_volume(&self, change: impl FnOnce(&mut VolumePlan)) {
        let planned = self.control.plan.borrow().clone().map(|plan| plan.instances).unwrap_or_default();
        let all: Vec<Instance> = planned
            .into_iter()
            .map(|(id, one)| Instance { id, desired: one.desired, spec: one.spec })
            .collect();
        self.plan_volume(&all.iter().collect::<Vec<_>>(), change);
    }

    fn submit(&self, task: Task) -> u64 {
        let mut number = 0;
        self.change_volume(|plan| {
            number = plan.tasks.keys().last().map_or(1, |last| last + 1);
            plan.tasks.insert(number, task);
        });
        number
    }

    async fn result(&self, number: u64) -> TaskResult {
        self.wait_report("a result", |report| report.results.contains_key(&number)).await.results[&number]
            .clone()
    }

    async fn task(&self, task: Task) -> TaskResult {
        self.result(self.submit(task)).await
    }

    fn report(&self) -> VolumeReport {
        self.control.volumes.lock()[&VOLUME].clone()
    }

    async fn back_up(&self) -> Backup {
        let result = self.task(Task::Backup).await;
        let newest = self.report().backups.pop().unwrap_or_else(|| panic!("{result:?}"));
        assert_eq!(result, TaskResult::Backup(newest.id.clone()));
        newest
    }

    async fn prove(&self) -> Backup {
        let result = self.task(Task::Verify).await;
        let newest = self.report().backups.pop().expect("a backup");
        assert_eq!((result, self.report().verify_failure), (TaskResult::Backup(newest.id.clone()), None));
        assert!(newest.proof.is_some());
        newest
    }

    fn newest_is_proven(&self) -> bool {
        self.report().backups.last().is_some_and(|newest| newest.proof.is_some())
    }

    fn read_in_volume(&self, name: &str) -> String {
        std::fs::read_to_string(self.in_volume(name)).unwrap_or_default().replace('\n', " ")
    }

    /// Plans another volume, and waits until it is ready or has failed.
    async fn restore(&self, number: u128, origin: Origin) -> (PathBuf, VolumeReport) {
        let id = VolumeId::from_u128(number);
        let plan = VolumePlan { origin: Some(origin), ..fixtures::volume_plan() };
        self.control.planned_volumes.lock().insert(id, plan);
        self.change_volume(|_| ());
        let report = || self.control.volumes.lock().get(&id).cloned().unwrap_or_default();
        eventually!("the restore ends", report().condition != Condition::Creating);
        (self.paths().pool.join(format!("mnt/{id}/image")), report())
    }

    /// Nothing is left of backups and verifications.
    fn assert_tidy(&self) {
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("proc is mounted");
        let own = mounts.lines().filter(|line| line.contains(&*self.data().to_string_lossy()));
        let left: Vec<_> = own.filter(|line| line.contains("one-offs") || line.contains("aside")).collect();
        assert_eq!(left, [""; 0]);
        let names = self.pool_entries();
        assert!(!names.contains("aside") && !names.contains("backup"), "{names}");
    }

    /// The names of the volumes, snapshots and copies in the pool.
    fn pool_entries(&self) -> String {
        let dir = self.paths().pool.join("mnt");
        holdfast_os::Disk::list(&holdfast_os::RealDisk, &dir).expect("listed").join(" ")
    }
}

/// A file of a volume in an image that is not mounted.
fn in_image(image: &Path, name: &str) -> Vec<u8> {
    let read =
        std::process::Command::new("debugfs").args(["-R", &format!("cat /data/{name}")]).arg(image).output();
    read.expect("e2fsprogs is installed").stdout
}

#[tokio::test]
async fn snapshot_runs_between_hooks_and_post_hook_always_runs() {
    let (mut host, a) = host_with_writer().await;
    let before = sh("cd /data; echo before >> notes; while [ -e hold ]; do sleep 0.01; done; \
                     if [ -e refuse ]; then seq 5000; echo not now; exit 3; fi; echo flushed >> notes");
    let after = sh("echo after >> /data/notes");
    host.change_volume(|plan| plan.snapshot = SnapshotPolicy { before, after, timeout: None });
    assert_eq!(host.task(Task::Snapshot).await, TaskResult::Snapshot(1));
    assert_eq!(host.read_in_volume("notes"), "before flushed after ");
    let (image, _) = host.restore(2, Origin::Snapshot { volume: VOLUME, number: 1 }).await;
    assert_eq!(in_image(&image, "notes"), b"before\nflushed\n");
    assert_failed(&host.task(Task::DeleteSnapshot(1)).await, &["is being restored"]);
    host.control.planned_volumes.lock().values_mut().for_each(|plan| plan.origin = None);
    assert_eq!(host.task(Task::DeleteSnapshot(1)).await, TaskResult::Snapshot(1));

    std::fs::rename(host.in_volume("notes"), host.in_volume("refuse")).expect("renamed");
    assert_failed(&host.task(Task::Snapshot).await, &["snapshot.before", "exit status 3", "not now"]);
    assert_eq!((host.read_in_volume("notes").as_str(), host.report().snapshots), ("before after ", vec![]));

    std::fs::remove_file(host.in_volume("notes")).expect("removed");
    std::fs::rename(host.in_volume("refuse"), host.in_volume("hold")).expect("renamed");
    let interrupted = host.submit(Task::Snapshot);
    let pid_file = host.paths().instance(a.id).bundle.join(format!("{VOLUME}.pid"));
    wait_until("the first command runs", || exists(&pid_file)).await;
    // After SIGKILL the command goes on. An agent that is only dropped would kill it, if it found its process id.
    let hidden = pid_file.with_extension("hidden");
    std::fs::rename(&pid_file, &hidden).expect("renamed");
    host.kill_agent().await;
    wait_until("runc has ended", || processes_with(&pid_file.to_string_lossy()).is_empty()).await;
    std::fs::rename(&hidden, &pid_file).expect("renamed");
    // What runc leaves if it is killed a moment earlier.
    std::fs::write(pid_file.with_file_name(format!(".{VOLUME}.pid")), "").expect("written");
    host.control.leases.lock().clear();
    host.start_agent().await;
    host.control.wait_adopted(a.id).await;
    std::fs::remove_file(host.in_volume("hold")).expect("removed");
    assert_eq!(host.result(interrupted).await, TaskResult::Snapshot(4), "no number is used twice");
    assert_eq!(host.read_in_volume("notes"), "before flushed after before flushed after ");

    std::fs::write(host.in_volume("hold"), "").expect("written");
    host.change_volume(|plan| {
        (plan.snapshot.after, plan.snapshot.timeout) = (Vec::new(), Some(DurationMs::from_secs(1)))
    });
    assert_failed(&host.task(Task::Snapshot).await, &["within 1s", "snapshot.timeout"]);
}

#[tokio::test]
async fn only_the_last_snapshots_of_handovers_are_kept() {
    let (host, mut old) = host_with_writer().await;
    assert_eq!(host.task(Task::Snapshot).await, TaskResult::Snapshot(1));
    for release in 2..=4 {
        let new = writer("b", release);
        host.plan_volume(&[&old.stopped(), &new], |plan| plan.writer = Some(new.id));
        host.control.wait_ready(new.id).await;
        old = new;
    }
    let listed =
        |report: &VolumeReport| report.snapshots.iter().map(|one| one.before_release).collect::<Vec<_>>();
    host.wait_report("expired", |report| listed(report) == [None, Some(3), Some(4)]).await;
}

#[tokio::test]
async fn a_backup_is_verified_in_a_container_of_the_app_and_restored() {
    let mut host = Host::new();
    let mut a = writer("a", 1);
    a.spec.secrets = Some(1);
    a.spec.variables = [("MODE".into(), "fast".into())].into();
    host.control.set_secret(1, "secret");
    host.start_agent().await;
    host.plan_volume(&[&a], |plan| (plan.writer, plan.size) = (Some(a.id), ByteSize::from_mib(24)));
    host.wait_log("+a").await;
    assert_failed(&host.task(Task::Backup).await, &["holdfast volumes store set"]);
    assert!(host.report().backup_failure.is_some());
    assert_failed(&host.task(Task::Verify).await, &["no backup"]);

    host.set_store("store", PASSWORD);
    std::fs::write(host.in_volume("table"), "old").expect("written");
    let backup = host.back_up().await;
    assert_eq!(host.report().backup_failure, None);
    std::fs::write(host.in_volume("table"), "new").expect("written");
    let check = sh(
        "set -ex; . /run/secrets/platform.env; test $API_KEY-$MODE-$(cat /data/table) = secret-fast-old; \
                    test $(ip -o link show up | busybox wc -l) = 1; echo changed > /data/table",
    );
    host.change_volume(|plan| plan.backup = policy(3600, &check));
    assert!(host.prove().await.proof.is_some_and(|proof| proof.with_command));
    assert_eq!(host.read_in_volume("table"), "new");
    host.change_volume(|plan| plan.backup = policy(3600, &["/bin/missing".into()]));
    assert_failed(&host.task(Task::Verify).await, &["could not run", "/bin/missing"]);
    assert!(host.newest_is_proven());
    host.change_volume(|plan| plan.backup = policy(3600, &sh("echo a table is missing >&2; exit 1")));
    assert_failed(&host.task(Task::Verify).await, &["is bad", "a table is missing"]);
    assert!(!host.newest_is_proven() && host.report().verify_failure.is_some());
    // Without a writer, its secrets and a server.
    host.change_volume(|plan| plan.backup = policy(3600, &sh("test $MODE-$(cat /data/table) = fast-old")));
    host.plan_volume(&[], |plan| plan.writer = None);
    host.control.wait_collected(a.id).await;
    host.control.secrets.lock().clear();
    assert!(host.prove().await.proof.is_some_and(|proof| proof.with_command));
    host.assert_tidy();
    assert!(host.metrics().await.contains("holdfast_agent_volume_backups_total 2"));

    let origin = |cluster: &str| Origin::Backup {
        replay: None,
        repository: backup.repository.clone(),
        id: "latest".into(),
        cluster: Some(cluster.into()),
        sequels: Vec::new(),
    };
    let (image, report) = host.restore(2, origin("test")).await;
    assert_eq!(
        (report.condition, report.size),
        (Condition::Ready, ByteSize::from_mib(24)),
        "larger than planned"
    );
    assert_eq!(in_image(&image, "table"), b"old");
    let (image, report) = host.restore(3, origin("other")).await;
    assert!(matches!(&report.condition, Condition::Failed(why) if why.contains("--foreign")), "{report:?}");
    assert!(!exists(&image));
    host.set_store("store", "another password");
    let (_, report) = host.restore(4, origin("test")).await;
    assert!(matches!(&report.condition, Condition::Failed(why) if why.contains("password")), "{report:?}");
}

#[tokio::test]
async fn corrupt_backup_loses_verification_unreachable_keeps_it() {
    let (host, _) = host_with_writer().await;
    let repository = host.set_store("store", PASSWORD);
    std::fs::write(host.in_volume("table"), noise(1 << 20)).expect("written");
    for _ in 0..2 {
        host.back_up().await;
        host.prove().await;
    }

    host.set_store("store", "another password");
    assert_failed(&host.task(Task::Verify).await, &["password"]);
    host.set_store("store", PASSWORD);
    let store = host.dir.path().join("store");
    let away = host.dir.path().join("away");
    std::fs::rename(&store, &away).expect("renamed");
    assert_failed(&host.task(Task::Verify).await, &["store"]);
    assert!(host.newest_is_proven());
    std::fs::rename(&away, &store).expect("renamed");

    let list = |dir: PathBuf| std::fs::read_dir(dir).expect("listed").flatten().map(|entry| entry.path());
    let packs = list(repository.join("data")).flat_map(list);
    let pack = packs.max_by_key(|path| path.metadata().expect("it exists").len()).expect("a pack");
    let mut bytes = std::fs::read(&pack).expect("read");
    bytes[1 << 19..][..4096].fill(0);
    std::fs::write(&pack, bytes).expect("written");
    assert_failed(&host.task(Task::Verify).await, &["damaged"]);
    assert!(host.report().backups.iter().all(|backup| backup.proof.is_none()), "both have that data");
    // The same data is uploaded again, without waiting for the interval.
    host.change_volume(|plan| plan.backup = policy(3600, &[]));
    host.wait_report("a new backup", |report| report.backups.len() >= 2 && report.verify_failure.is_none())
        .await;
    assert!(host.newest_is_proven());

    // As if the store were not mounted.
    std::fs::rename(&repository, &away).expect("renamed");
    host.change_volume(|plan| plan.backup = policy(1, &[]));
    let report = host.wait_report("a failure", |report| report.backup_failure.is_some()).await;
    assert!(
        report.backup_failure.is_some_and(|failure| failure.error.contains("is gone"))
            && !exists(&repository)
    );
    host.change_volume(|plan| plan.backup = None);
    host.task(Task::Verify).await;
    assert!(host.newest_is_proven());
    std::fs::rename(&away, &repository).expect("renamed");
    let newest = host.report().backups.pop().expect("a backup");
    std::fs::remove_file(repository.join("snapshots").join(newest.id)).expect("removed");
    assert_failed(&host.task(Task::Verify).await, &["gone from the repository"]);

    host.set_store("store", "another password");
    assert_failed(&host.task(Task::Backup).await, &["password"]);
    back_up_to_another_store(&host).await;
}

/// Only the new backup is proven there, and not a snapshot that another program adds.
async fn back_up_to_another_store(host: &Host) {
    let moved = host.set_store("other", PASSWORD);
    let backup = host.back_up().await;
    assert_eq!(Path::new(&backup.repository), moved.as_path());

    // With the right password and tags, but the volume's agent did not make it.
    let mut restic = std::process::Command::new("restic");
    restic.env("RESTIC_PASSWORD", PASSWORD).args(["--no-cache", "--repo", &backup.repository]);
    let original = moved.join("snapshots").join(&backup.id);
    let bytes = std::fs::read(&original).expect("read");
    assert!(restic.args(["tag", "--add", "copy"]).output().expect("restic is installed").status.success());
    std::fs::write(&original, bytes).expect("written");
    assert_eq!(host.prove().await.id, backup.id);
    assert_eq!(host.report().backups.iter().filter(|it| it.repository == backup.repository).count(), 1);
}

#[tokio::test]
async fn interrupted_jobs_rerun_without_blocking_snapshots() {
    let (mut host, _) = host_with_writer().await;
    host.set_store("store", PASSWORD);
    std::fs::write(host.in_volume("table"), noise(4 << 20)).expect("written");
    let slow =
        policy(3600, &[]).map(|policy| BackupPolicy { rate: Some(ByteSize::from_bytes(16 << 10)), ..policy });
    host.change_volume(|plan| plan.backup = slow);
    let backup = host.submit(Task::Backup);
    wait_until("the backup runs", || host.pool_entries().contains("backup")).await;
    assert_eq!(host.task(Task::Snapshot).await, TaskResult::Snapshot(1));
    assert!(!host.report().results.contains_key(&backup));
    let marker = format!("verifying-{}", number());
    host.change_volume(|plan| plan.backup = policy(3600, &sh(&format!("sleep 1000; echo {marker}"))));
    host.control.wait_plan_stored().await;
    host.kill_agent().await;
    host.start_agent().await;
    assert!(matches!(host.result(backup).await, TaskResult::Backup(_)));

    wait_until("the command runs", || !processes_with(&marker).is_empty()).await;
    let first = processes_with(&marker);
    host.kill_agent().await;
    host.start_agent().await;
    let is_again = |now: Vec<i32>| !now.is_empty() && now.iter().all(|pid| !first.contains(pid));
    wait_until("it runs again", || is_again(processes_with(&marker))).await;
    assert_eq!(host.read_in_volume("log"), "+a ", "the instance was left alone");
    host.change_volume(|plan| plan.desired = DesiredVolume::Fenced);
    wait_until("it is cancelled", || processes_with(&marker).is_empty()).await;
    wait_until("its copy is removed", || !host.pool_entries().contains("aside")).await;
    host.assert_tidy();
    assert_eq!((host.report().verify_failure, host.report().snapshots.len()), (None, 1));
}

#[tokio::test]
async fn backups_are_made_verified_and_expired_without_a_server() {
    let (mut host, _) = host_with_writer().await;
    let repository = host.set_store("store", PASSWORD);
    host.change_volume(|plan| plan.backup = policy(1, &sh("cat /data/log")));
    let first = host.wait_report("a backup", |report| !report.backups.is_empty()).await.backups.remove(0);
    host.control.is_gone.store(true, Ordering::Relaxed);
    host.kill_agent().await;
    host.start_agent().await;
    eventually!("the first backup is pruned", !exists(&repository.join("snapshots").join(&first.id)));
    assert_eq!(secrets::files_containing(&host.data(), PASSWORD), Vec::<PathBuf>::new());
    host.control.is_gone.store(false, Ordering::Relaxed);
    let report =
        host.wait_report("expired", |report| report.backups.iter().all(|one| one.id != first.id)).await;
    assert!(report.backups.len() == 2 && report.backups.iter().any(|one| one.proof.is_some()), "{report:?}");
    assert_eq!((report.backup_failure, report.verify_failure), (None, None));
    // The volume's threads have ended before the directory is removed.
    host.plan_volume(&[], |plan| plan.desired = DesiredVolume::Deleted);
    host.wait_report("deleted", |report| report.condition == Condition::Deleted).await;
    assert!(!exists(&host.paths().stores.join(VOLUME.to_string())) && exists(&repository));
}

/// Changes the blocks of the pool that begin with a text, as a failing disk would.
fn rot(host: &Host, text: &str) {
    use std::os::unix::fs::FileExt;
    let path = host.paths().pool.join("pool.img");
    let disk = std::fs::File::options().read(true).write(true).open(path).expect("opened");
    let mut block = [0; 4096];
    for offset in (0..disk.metadata().expect("it exists").len()).step_by(block.len()) {
        disk.read_exact_at(&mut block, offset).expect("read");
        if block.starts_with(text.as_bytes()) {
            disk.write_all_at(b"rotten", offset).expect("written");
        }
    }
    disk.sync_all().expect("synced");
}

#[tokio::test]
async fn backup_reads_only_changes_and_a_full_read_reports_a_mismatch() {
    const MARKER: &str = "a row in the middle of the table";
    let (mut host, a) = host_with_writer().await;
    host.set_store("store", PASSWORD);
    let table = [noise(1 << 19), MARKER.into(), noise(1 << 19)].concat();
    std::fs::write(host.in_volume("table"), &table).expect("written");
    host.change_volume(|plan| plan.keeps_backup_base = false);
    host.back_up().await;
    assert_eq!(
        host.pool_entries(),
        VOLUME.to_string(),
        "the pool has nothing that version 1.0 does not know"
    );

    host.change_volume(|plan| plan.keeps_backup_base = true);
    host.back_up().await;
    host.control.wait_plan_stored().await;
    host.kill_agent().await;
    host.control.leases.lock().clear();
    host.start_agent().await;
    host.control.wait_adopted(a.id).await;

    // The next backup has the table as it was, so it has not read the table.
    rot(&host, MARKER);
    std::fs::write(host.in_volume("notes"), "new").expect("written");
    host.back_up().await;
    let Backup { repository, id, .. } = host.prove().await;
    let (image, _) = host
        .restore(2, Origin::Backup { repository, id, cluster: None, replay: None, sequels: Vec::new() })
        .await;
    assert!(in_image(&image, "table") == table && in_image(&image, "notes") == b"new");
    assert_eq!(host.report().backup_failure, None);

    // A bad backup is a reason to read everything. What that finds stays in the report.
    host.change_volume(|plan| plan.backup = policy(3600, &sh("exit 1")));
    assert_failed(&host.task(Task::Verify).await, &["is bad"]);
    for _ in 0..2 {
        host.back_up().await;
        let failure = host.report().backup_failure.expect("a mismatch");
        assert!(failure.error.contains("where nothing was written"), "{failure:?}");
    }

    assert_eq!(host.pool_entries().matches(".base-").count(), 1);
    host.change_volume(|plan| (plan.desired, plan.keeps_backup_base) = (DesiredVolume::Fenced, false));
    wait_until("the base is removed", || !host.pool_entries().contains(".base-")).await;
}
