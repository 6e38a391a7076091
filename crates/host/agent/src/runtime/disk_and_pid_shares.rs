//! Shares of the host's disk and process ids for its containers (`docs/internals/isolation.md`).
//!
//! The kernel enforces every limit. The agent only moves them as usage changes, so they also hold while no agent runs.

use holdfast_agent_host::{
    cgroup::Cgroups,
    cleanup::remove_tree,
    disk_pressure::{self, Space},
    kernel_file,
    paths::InstancePaths,
    tenant::Tenant,
};
use holdfast_os::share;
use holdfast_types::{ByteSize, InstanceId, InstanceNote, NoteKind, limits, plan::InstanceSpec};
use holdfast_volume_pool::{Error, Lifetime, Scratch, ScratchUsage};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// The size of a scratch file system is half of the host's disk, within these bounds.
const SCRATCH_MIN_MIB: u64 = 1 << 10;
const SCRATCH_MAX_MIB: u64 = 64 << 10;
/// A container with less room than this, and than a quarter of its limit, counts as full: large writes fail earlier.
const SCRATCH_FULL_BYTES: u64 = 4 << 20;
/// A share of process ids is never lower: the runtime needs some to start a container.
const PIDS_MIN: u64 = 32;
/// Limits are moved at least this often, also if the usage looks the same.
const BALANCE_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// With more containers than this, starts in quick succession share one measurement of the others.
const MANY_CONTAINERS: usize = 32;
/// How long they do so.
const MEASUREMENT_TTL: Duration = Duration::from_secs(1);
/// The room that a container gets is rounded down to so many binary digits, which takes less than a sixteenth of it.
const ROOM_DIGITS: u32 = 5;

/// The containers of a host and their limits.
#[derive(Debug)]
pub(crate) struct Shares {
    /// A directory on the disk that holds the scratch space.
    dir: PathBuf,
    /// The control group that counts the processes of all containers.
    pids_group: Option<PathBuf>,
    /// This agent has made or adopted a scratch file system, so the host supports them.
    has_had_scratch: AtomicBool,
    /// By the directory of the container.
    holders: Mutex<BTreeMap<PathBuf, Holder>>,
    /// The usage for which the limits were moved last. Locked before `holders`.
    balanced: Mutex<Balanced>,
}

/// What the limits were made for. With the default, all of them are moved.
#[derive(Debug, Default)]
struct Balanced {
    /// When all limits were last moved.
    moved_at: Option<Instant>,
    /// What each scratch file system holds, and the free space of the disk.
    scratch_usage: Vec<u64>,
    /// The numbers of all containers' processes for which their limits stay.
    tolerated_pids: Range<u64>,
    /// What the disk would have free without any scratch space, in bytes.
    scratch_room: Option<u64>,
    /// The process ids that all containers together may still take.
    free_pids: Option<u64>,
}

#[derive(Debug)]
struct Holder {
    id: InstanceId,
    tenant: Tenant,
    /// For the log: app, environment and id.
    name: String,
    /// `None` if the host cannot make one.
    scratch: Option<Scratch>,
    /// What its scratch space held when it was last measured.
    scratch_usage: Option<ScratchUsage>,
    /// What its scratch space held when [`Shares::balance`] last named it.
    announced_usage: u64,
    /// The limit of scratch space that was set last.
    scratch_limit: Option<ScratchLimit>,
    pids_group: Option<PathBuf>,
    /// Its processes when they were last counted.
    used_pids: u64,
    declared_pids: u64,
    /// The container's limit of process ids, as last decided.
    pids: u64,
    /// The note while it is at its limit of scratch space.
    scratch_note: Option<String>,
    /// The note while it is at its share of process ids.
    pids_note: Option<String>,
    /// The container was logged as being at a limit; once per run.
    has_logged_limit: bool,
    /// It sleeps, or is between two runs. Its scratch space needs no room then.
    is_asleep: bool,
}

#[derive(Clone, Copy, Debug)]
struct ScratchLimit {
    wanted: u64,
    /// What the file system has made of it.
    effective: u64,
}

/// What the containers of one environment use together.
#[derive(Clone, Copy, Default)]
struct EnvUsage {
    used: u64,
    containers: u64,
}

impl Shares {
    pub(crate) fn new(dir: PathBuf, cgroups: &Cgroups) -> Self {
        Self {
            dir,
            pids_group: cgroups.pids_group(),
            has_had_scratch: AtomicBool::new(false),
            holders: Mutex::default(),
            balanced: Mutex::default(),
        }
    }

    /// Opens or creates the scratch space for a new container. Returns `spec` with the container's initial limit of process
    /// ids. Blocks on the disk.
    pub(crate) fn admit(
        &self,
        id: InstanceId,
        spec: &InstanceSpec,
        paths: &InstancePaths,
        cgroups: &Cgroups,
        lifetime: Lifetime,
    ) -> io::Result<InstanceSpec> {
        let scratch = match Scratch::resume(&paths.disk) {
            // The first run had a plain directory.
            Ok(None) if paths.scratch.exists() => None,
            Ok(None) => self.create_scratch(id, paths, lifetime)?,
            Ok(scratch) => scratch,
            Err(error @ Error::Damaged(_)) => {
                let aside = paths.dir.join("damaged-layer");
                tracing::error!(instance = %id, %error, aside = %aside.display(), "it starts with an empty layer");
                remove_tree(&aside)?;
                fs::rename(&paths.disk, aside)?;
                self.create_scratch(id, paths, lifetime)?
            }
            Err(error) => return Err(io::Error::other(error)),
        };

        if scratch.is_some() {
            self.has_had_scratch.store(true, Relaxed);
        }
        self.holders.lock().insert(paths.dir.clone(), Holder::new(id, spec, scratch, cgroups));

        self.give_first_limits();
        let pids = self.holders.lock().get(&paths.dir).and_then(|holder| u32::try_from(holder.pids).ok());
        Ok(InstanceSpec { pids_limit: pids, ..spec.clone() })
    }

    /// Makes an empty scratch file system, or a plain directory on a host that has never been able to.
    fn create_scratch(
        &self,
        id: InstanceId,
        paths: &InstancePaths,
        lifetime: Lifetime,
    ) -> io::Result<Option<Scratch>> {
        let total = disk_pressure::space(&self.dir).map_or(0, |space| space.total);
        let half_disk_mib = (total / 2) >> 20;
        let size = ByteSize::from_mib(half_disk_mib.clamp(SCRATCH_MIN_MIB, SCRATCH_MAX_MIB));
        let error = match Scratch::create(&paths.disk, size, lifetime) {
            Ok(scratch) => return Ok(Some(scratch)),
            Err(error) => error,
        };

        Scratch::remove(&paths.disk).map_err(io::Error::other)?;
        match error {
            // A tenant can cause a shortage on purpose, so a shortage must not lead to a start without a limit.
            Error::Io { action, error } if is_shortage(&error) => {
                Err(io::Error::new(error.kind(), format!("cannot {action}: {error}")))
            }
            // Scratch space has worked on this host before, so this is a real failure and not a missing feature.
            error if self.has_had_scratch.load(Relaxed) => Err(io::Error::other(error)),
            error => {
                tracing::warn!(instance = %id, %error, "this host cannot limit scratch space; it runs without a limit");
                fs::create_dir(&paths.disk).map(|()| None)
            }
        }
    }

    /// Recalculates all limits, which includes those of a new container.
    fn give_first_limits(&self) {
        let mut balanced = self.balanced.lock();
        let is_recent = balanced.moved_at.is_some_and(|at| at.elapsed() < MEASUREMENT_TTL);
        if !is_recent || self.holders.lock().len() <= MANY_CONTAINERS {
            *balanced = Balanced::default();
            self.move_limits(&mut balanced);
            return;
        }

        let mut holders = self.holders.lock();
        if let Some(room) = balanced.scratch_room {
            share_scratch(room, &mut holders);
        }
        if let Some(free) = balanced.free_pids {
            share_pids(free, &mut holders);
        }
        // The next balance counts the processes again.
        balanced.tolerated_pids = Range::default();
    }

    /// Takes over the limits of an instance that an earlier agent started, if it has any.
    pub(crate) fn adopt(
        &self,
        id: InstanceId,
        spec: &InstanceSpec,
        paths: &InstancePaths,
        cgroups: &Cgroups,
    ) {
        match Scratch::open(&paths.disk) {
            // The host has restarted.
            Ok(None) if !paths.scratch.exists() => {}
            Ok(scratch) => {
                self.has_had_scratch.fetch_or(scratch.is_some(), Relaxed);
                let is_asleep = cgroups.processes(id).is_empty();
                // Zero is no limit that is ever decided, so the next one is written.
                let holder = Holder { pids: 0, is_asleep, ..Holder::new(id, spec, scratch, cgroups) };
                self.holders.lock().insert(paths.dir.clone(), holder);
            }
            Err(error) => {
                tracing::warn!(instance = %id, %error, "its limits stay as they are until its next start")
            }
        }
    }

    /// Notes that the run of a container has ended.
    pub(crate) fn pause(&self, paths: &InstancePaths) {
        self.holders.lock().entry(paths.dir.clone()).and_modify(|holder| holder.is_asleep = true);
    }

    /// Deletes the scratch space of a container whose root is unmounted. Continues if the caller is cancelled.
    pub(crate) async fn release(&self, paths: &InstancePaths) -> io::Result<()> {
        let holder = self.holders.lock().remove(&paths.dir);
        let disk = paths.disk.clone();
        let work = tokio::task::spawn_blocking(move || {
            drop(holder);
            Scratch::remove(&disk).map_err(io::Error::other)
        });
        work.await.unwrap_or_else(|error| Err(io::Error::other(error)))
    }

    /// Notes for users about the limits of a container.
    pub(crate) fn notes(&self, paths: &InstancePaths) -> Vec<InstanceNote> {
        let holders = self.holders.lock();
        let Some(holder) = holders.get(&paths.dir) else { return Vec::new() };

        let mut notes = Vec::new();
        if let Some(text) = &holder.scratch_note {
            notes.push(InstanceNote::new(NoteKind::ScratchFull, text));
        }
        if let Some(text) = &holder.pids_note {
            notes.push(InstanceNote::info(text.clone()));
        }
        if holder.scratch.is_none() {
            let text = "its scratch space has no limit: the host needs loop devices and e2fsprogs; see the agent's log";
            notes.push(InstanceNote::info(text.to_owned()));
        }
        notes
    }

    /// Moves the limits if the usage has changed. On an idle host this is one system call for each container.
    /// Returns the instances whose scratch space holds more or less than before. Blocks.
    pub(crate) fn balance(&self) -> Vec<InstanceId> {
        let mut balanced = self.balanced.lock();
        if balanced.moved_at.is_some_and(|at| at.elapsed() > BALANCE_INTERVAL_MAX) {
            *balanced = Balanced::default();
        }
        self.move_limits(&mut balanced);

        let mut changed = Vec::new();
        for holder in self.holders.lock().values_mut() {
            let used = holder.scratch_usage.map_or(0, |usage| usage.used);
            if std::mem::replace(&mut holder.announced_usage, used) != used {
                changed.push(holder.id);
            }
        }
        changed
    }

    /// Recalculates the containers' limits of scratch space and process ids, if their usage has changed since the
    /// measurement in `balanced`.
    fn move_limits(&self, balanced: &mut Balanced) {
        let mut holders = self.holders.lock();
        if holders.is_empty() {
            return;
        }
        balanced.moved_at.get_or_insert_with(Instant::now);

        let mut measurement = Vec::new();
        for holder in holders.values().filter(|holder| !holder.is_asleep) {
            if let Some(file_system) = &holder.scratch
                && let Ok(used) = file_system.used()
            {
                measurement.push(used);
            }
        }
        // The free space counts in steps of 16 MiB, because logs and other programs change it a little all the time.
        if let Some(space) = disk_pressure::space(&self.dir) {
            measurement.push(space.free / ByteSize::from_mib(16).bytes());
        }
        if balanced.scratch_usage != measurement {
            balanced.scratch_usage = measurement;
            balanced.scratch_room = self.measure_scratch(&mut holders);
            if let Some(room) = balanced.scratch_room {
                share_scratch(room, &mut holders);
            }
        }

        // The limits of process ids stay as they are while the total number of processes is within a tolerated range.
        if let Some(group) = &self.pids_group {
            let total_pids = current_pids(group);
            if !balanced.tolerated_pids.contains(&total_pids) {
                balanced.free_pids = count_pids(group, &mut holders);
                let least_room = balanced.free_pids.map_or(0, |free| share_pids(free, &mut holders));
                balanced.tolerated_pids = tolerated_range(total_pids, least_room);
            }
        }

        // Log once for each container that it has reached a limit.
        for holder in holders.values_mut().filter(|holder| !holder.has_logged_limit) {
            if let Some(note) = holder.scratch_note.as_ref().or(holder.pids_note.as_ref()) {
                tracing::warn!(holder = %holder.name, "{note}");
                holder.has_logged_limit = true;
            }
        }
    }

    /// Measures the scratch space of each container. Returns the bytes that the disk would have free without any.
    fn measure_scratch(&self, holders: &mut BTreeMap<PathBuf, Holder>) -> Option<u64> {
        let mut total_written = 0;
        for holder in holders.values_mut() {
            holder.scratch_usage = holder.scratch.as_ref().and_then(|scratch| scratch.usage().ok());
            total_written += holder.scratch_usage.map_or(0, |usage| usage.written);
        }

        // Measure the disk after the containers. Data that is written in between then makes the limits too low, which
        // is safer than too high.
        let Space { free, .. } = disk_pressure::space(&self.dir)?;
        Some(free.saturating_add(total_written))
    }
}

/// Sets new limits of scratch space for the containers that are awake, by their last measurement.
fn share_scratch(room: u64, holders: &mut BTreeMap<PathBuf, Holder>) {
    let mut awake_holders = Vec::new();
    let mut awake_usage = Vec::new();
    let mut asleep_usage = Vec::new();
    for holder in holders.values_mut() {
        let Some(usage) = holder.scratch_usage else { continue };
        if holder.is_asleep {
            asleep_usage.push((holder.tenant.clone(), usage.used));
        } else {
            awake_usage.push((holder.tenant.clone(), usage.used));
            awake_holders.push(holder);
        }
    }

    let limits = scratch_limits(room, &awake_usage, &asleep_usage);
    for (index, holder) in awake_holders.into_iter().enumerate() {
        let (_, used) = awake_usage[index];
        let Some(limit) = holder.limit_scratch(rounded_limit(limits[index], used)) else {
            continue;
        };
        let margin = SCRATCH_FULL_BYTES.min(limit / 4);
        let is_full = used + margin > limit;
        holder.scratch_note = is_full.then(|| {
            let used = ByteSize::from_mib(used.div_ceil(1 << 20));
            format!("its scratch space is full at {used}; delete files, or write them to a volume")
        });
    }
}

impl Holder {
    fn new(id: InstanceId, spec: &InstanceSpec, scratch: Option<Scratch>, cgroups: &Cgroups) -> Self {
        // A guest limits the processes of its app itself. On the host it has only the threads of QEMU.
        let declared_pids = match spec.pids_limit {
            Some(limit) if spec.microvm.is_none() => u64::from(limit),
            _ => u64::from(limits::INSTANCE_PIDS),
        };
        Self {
            id,
            announced_usage: 0,
            tenant: Tenant::of(spec),
            name: format!("{}/{} {id}", spec.app, spec.env),
            scratch_usage: scratch.as_ref().and_then(|scratch| scratch.usage().ok()),
            scratch,
            scratch_limit: None,
            pids_group: cgroups.pids_group().map(|all| all.join(id.to_string())),
            used_pids: 0,
            declared_pids,
            pids: declared_pids,
            scratch_note: None,
            pids_note: None,
            has_logged_limit: false,
            is_asleep: false,
        }
    }

    /// Sets the limit of scratch space if it has changed. Returns the limit that holds.
    fn limit_scratch(&mut self, wanted: u64) -> Option<u64> {
        if self.scratch_limit.is_none_or(|last| last.wanted != wanted) {
            let set = self.scratch.as_ref()?.set_limit(wanted);
            self.scratch_limit = set.ok().map(|effective| ScratchLimit { wanted, effective });
        }
        self.scratch_limit.map(|limit| limit.effective)
    }
}

/// Lowers a limit a little, so that it stays the same while other containers start or write. Otherwise each of their
/// changes would rewrite the limits of all.
fn rounded_limit(limit: u64, used: u64) -> u64 {
    let room = limit.saturating_sub(used);
    let dropped_digits = (u64::BITS - room.leading_zeros()).saturating_sub(ROOM_DIGITS);
    limit - room % (1 << dropped_digits)
}

/// Whether something was used up, so that another attempt may work.
fn is_shortage(error: &io::Error) -> bool {
    use libc::{EAGAIN, EDQUOT, EIO, EMFILE, ENFILE, ENOMEM, ENOSPC};
    matches!(error.raw_os_error(), Some(ENOSPC | EDQUOT | ENOMEM | EAGAIN | EMFILE | ENFILE | EIO))
}

fn read_number(path: &Path) -> Option<u64> {
    kernel_file::read(path).trim().parse().ok()
}

fn current_pids(group: &Path) -> u64 {
    read_number(&group.join("pids.current")).unwrap_or(0)
}

/// The most process ids that the host's kernel gives out.
fn host_pids() -> Option<u64> {
    let bounds = ["pid_max", "threads-max"].into_iter();
    bounds.filter_map(|name| read_number(&Path::new("/proc/sys/kernel").join(name))).min()
}

/// Limits all containers together to half of the host's process ids, and counts the processes of each. Returns what is
/// free of that half.
fn count_pids(group: &Path, holders: &mut BTreeMap<PathBuf, Holder>) -> Option<u64> {
    let pool = host_pids()? / 2;
    if read_number(&group.join("pids.max")) != Some(pool) {
        // Before the first container, the group or its controller may be missing.
        let written =
            fs::create_dir_all(group).and_then(|()| fs::write(group.join("pids.max"), pool.to_string()));
        if let Err(error) = written {
            tracing::debug!(%error, "cannot limit the process ids of all instances; retrying");
        }
    }

    for holder in holders.values_mut().filter(|holder| !holder.is_asleep) {
        holder.used_pids = holder.pids_group.as_deref().map_or(0, current_pids);
    }
    Some(pool.saturating_sub(current_pids(group)))
}

/// Gives each container that is awake its share of the process ids, by its last count.
///
/// Returns the smallest number of further processes that any container may start.
fn share_pids(free: u64, holders: &mut BTreeMap<PathBuf, Holder>) -> u64 {
    let holders: Vec<_> = holders.values_mut().filter(|holder| !holder.is_asleep).collect();
    let usage: Vec<_> = holders.iter().map(|holder| (holder.tenant.clone(), holder.used_pids)).collect();
    let shares = pids_limits(free, &usage);
    let least_room = shares.iter().zip(&usage).map(|(share, (_, used))| share.saturating_sub(*used)).min();

    let apps = by_app(&usage);
    let total_used = usage.iter().map(|(_, used)| used).sum::<u64>();
    for ((holder, &(_, used)), share) in holders.into_iter().zip(&usage).zip(shares) {
        let limit =
            if share < holder.declared_pids { rounded_limit(share, used) } else { holder.declared_pids };
        if limit != holder.pids
            && let Some(own_group) = &holder.pids_group
        {
            // The write fails if the container is not created yet. It then gets the limit from its specification.
            let _ = fs::write(own_group.join("pids.max"), limit.to_string());
        }
        holder.pids = limit;

        // An even share is `total_used / share_count`: the total, divided among the apps and then among this app's
        // environments. The comparison multiplies instead, so that nothing is rounded.
        let envs = &apps[holder.tenant.app()];
        let share_count = (apps.len() * envs.len()) as u64;
        let uses_even_share = envs[&holder.tenant].used * share_count >= total_used;

        // If the share is what limits the container, tell the user whether other environments crowd it out.
        let is_at_share = limit < holder.declared_pids && used >= limit;
        holder.pids_note = if !is_at_share {
            None
        } else if uses_even_share {
            Some(format!(
                "its environment has its share of the host's process ids, with {used} in this instance"
            ))
        } else {
            Some("other environments leave it no more of the host's process ids".to_owned())
        };
    }
    least_room.unwrap_or(0)
}

/// The numbers of processes around `all` that bring no container near its share. Apps that fork for each request change
/// the number a little all the time.
fn tolerated_range(all: u64, least_room: u64) -> Range<u64> {
    let margin = least_room / 8;
    all.saturating_sub(margin)..all + margin + 1
}

/// Sums up the usage of containers by app, and within each app by environment.
fn by_app(usage: &[(Tenant, u64)]) -> BTreeMap<&str, BTreeMap<&Tenant, EnvUsage>> {
    let mut apps: BTreeMap<&str, BTreeMap<&Tenant, EnvUsage>> = BTreeMap::new();
    for (tenant, used) in usage {
        let env = apps.entry(tenant.app()).or_default().entry(tenant).or_default();
        env.used += used;
        env.containers += 1;
    }
    apps
}

/// What a holder may add of what is free.
fn more(held: u64, free: u64) -> u64 {
    share(held, free).saturating_sub(held)
}

/// The limit of each container's scratch space. `room`: what the disk would have free without any.
///
/// Half of the room is shared, and what is free of it is handed out only once: all may use their limits at the same
/// time. An eighth of what the disk has left is a minimum that others cannot take. Both are divided evenly among apps,
/// and then among their environments. Containers that are `asleep` get nothing of the shared half. They do count for the
/// minimum, or one after another could fill the disk with it.
fn scratch_limits(room: u64, usage: &[(Tenant, u64)], asleep: &[(Tenant, u64)]) -> Vec<u64> {
    let apps = by_app(usage);
    let with_asleep = [usage, asleep].concat();
    let all_apps = by_app(&with_asleep);
    let all: u64 = with_asleep.iter().map(|(_, used)| used).sum();
    let free = (room / 2).saturating_sub(all);
    let minimum = room.saturating_sub(all) / 8;

    let mut limits = Vec::new();
    for (tenant, used) in usage {
        let envs = &apps[tenant.app()];
        let env = envs[tenant];
        let awake_parts = (apps.len() * envs.len()) as u64;
        let all_parts = (all_apps.len() * all_apps[tenant.app()].len()) as u64;

        let growth = more(env.used, free).min(free / awake_parts) / env.containers;
        let own_minimum = minimum / all_parts / env.containers;
        limits.push((used + growth).max(own_minimum));
    }
    limits
}

/// The limit of each container's process ids. Up to the default limit, what is `free` is offered to every app, so that a
/// burst of threads need not wait: the group of all containers bounds the sum. Above that it is handed out only once.
fn pids_limits(free: u64, usage: &[(Tenant, u64)]) -> Vec<u64> {
    let apps = by_app(usage);

    let mut shares = Vec::new();
    for (tenant, used) in usage {
        let envs = &apps[tenant.app()];
        let env = envs[tenant];
        let free_for_app = more(envs.values().map(|env| env.used).sum(), free);
        let offered = more(env.used, free_for_app) / envs.len() as u64 / env.containers;

        let for_burst = (used + offered).min(u64::from(limits::INSTANCE_PIDS));
        let exclusive = used + offered / apps.len() as u64;
        shares.push(exclusive.max(for_burst).max(PIDS_MIN));
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    /// Containers by their environment. The tens are its app.
    fn idle(envs: &[u32]) -> Vec<(Tenant, u64)> {
        envs.iter().map(|env| (Tenant::new("acme", env / 10, env), 0)).collect()
    }

    /// Lets all containers but the last use their limits, again and again. Returns the sum, and the last one's limit.
    fn exhaust(mut usage: Vec<(Tenant, u64)>, limits: impl Fn(&[(Tenant, u64)]) -> Vec<u64>) -> (u64, u64) {
        let greedy = usage.len() - 1;
        for _ in 0..100 {
            let next = limits(&usage);
            for ((_, used), limit) in usage.iter_mut().zip(next).take(greedy) {
                *used = limit;
            }
        }
        (usage.iter().map(|(_, used)| used).sum(), limits(&usage)[greedy])
    }

    #[test]
    fn only_a_host_that_never_made_scratch_space_runs_without_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let id = InstanceId::from_u128(1);
        let paths = holdfast_agent_host::paths::AgentPaths::new(dir.path()).instance(id);
        let cgroups = Cgroups::detect("unused".into()).expect("control groups");
        let shares = Shares { pids_group: None, ..Shares::new(dir.path().to_owned(), &cgroups) };
        let admit = |has_had_scratch| {
            // A directory in the place of the image makes the attempt fail.
            fs::create_dir_all(paths.disk.join("image")).expect("made");
            shares.has_had_scratch.store(has_had_scratch, Relaxed);
            shares.admit(id, &crate::fixtures::spec(1), &paths, &cgroups, Lifetime::Instance)
        };
        admit(true).expect_err("it gets no unlimited space");
        admit(false).expect("it runs");
        assert_wording!("scratch space without a limit", shares.notes(&paths)[0].text);
    }

    #[test]
    fn start_among_many_containers_gets_the_share_that_a_new_count_gives() {
        let dir = tempfile::tempdir().expect("a directory");
        let cgroups = Cgroups::detect("unused".into()).expect("control groups");
        let pids_group = Some(dir.path().join("pids"));
        let shares = Shares { pids_group, ..Shares::new(dir.path().to_owned(), &cgroups) };
        let spec = InstanceSpec { pids_limit: Some(u32::MAX), ..crate::fixtures::spec(1) };
        let limits = || shares.holders.lock().values().map(|holder| holder.pids).collect::<Vec<_>>();

        for number in 0..2 * MANY_CONTAINERS {
            let holder = Holder::new(InstanceId::from_u128(number as u128), &spec, None, &cgroups);
            shares.holders.lock().insert(number.to_string().into(), holder);
            shares.give_first_limits();
        }
        let first_limits = limits();
        assert!(first_limits.iter().all(|limit| *limit < u64::from(u32::MAX)), "{first_limits:?}");

        shares.move_limits(&mut Balanced::default());
        assert_eq!(limits(), first_limits);
    }

    #[test]
    fn greedy_environments_leave_scratch_space_for_others() {
        const ROOM: u64 = 100 << 30;
        for envs in [vec![1, 0], vec![1, 1, 1, 1, 0], (0..20).rev().collect(), (10..20).chain([0]).collect()]
        {
            let (taken, left) = exhaust(idle(&envs), |usage| scratch_limits(ROOM, usage, &[]));
            assert!((ROOM * 2 / 5..=ROOM * 5 / 8).contains(&taken), "{envs:?}: {taken}");
            assert!(left >= 256 << 20, "{envs:?}: {left}");
        }
    }

    #[test]
    fn greedy_environments_leave_process_ids_for_others() {
        const POOL: u64 = 16_384;
        let limits = |usage: &[(Tenant, u64)]| {
            pids_limits(POOL - usage.iter().map(|(_, used)| used).sum::<u64>(), usage)
        };
        for envs in [&[1, 0][..], &[10, 10, 10, 10, 0], &[10, 11, 12, 13, 0], &[10, 20, 0]] {
            let (taken, left) = exhaust(idle(envs), limits);
            assert!(taken >= POOL * 3 / 4 && left >= 256, "{envs:?}: {taken}, {left}");
        }
    }

    #[test]
    fn a_start_rewrites_few_scratch_limits_of_others() {
        let envs: Vec<u32> = (0..200).map(|number| number % 20 * 10).collect();
        let mut before = Vec::new();
        let mut writes = 0;
        for count in 1..=envs.len() {
            // Each start takes a little of the disk.
            let exact = scratch_limits((100 << 30) - ((count as u64) << 20), &idle(&envs[..count]), &[]);
            let limits: Vec<u64> = exact.iter().map(|limit| rounded_limit(*limit, 0)).collect();
            assert!(exact.iter().zip(&limits).all(|(exact, it)| (exact - exact / 16..=*exact).contains(it)));
            writes += limits.iter().zip(&before).filter(|(new, old)| new != old).count();
            before = limits;
        }
        assert!(writes < 10 * envs.len(), "{writes}");
    }

    #[test]
    fn few_forks_move_limits_only_if_a_container_is_short_of_room() {
        assert!(tolerated_range(400, 1000).contains(&410) && !tolerated_range(400, 1000).contains(&600));
        assert_eq!(tolerated_range(400, 0), 400..401);
    }

    #[test]
    fn sleeping_apps_take_no_room_from_those_that_run() {
        let asleep = idle(&Vec::from_iter(10..500));
        assert_eq!(scratch_limits(1 << 30, &idle(&[0]), &asleep), scratch_limits(1 << 30, &idle(&[0]), &[]));
    }
}
