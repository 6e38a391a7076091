//! Checks of `[[volumes]]`.

use super::{
    BackupPolicy, Manifest, Process, Runtime, ValidationError, Volume, When,
    check::{Errors, invalid},
};
use crate::{ByteSize, DurationMs, Name, limits};
use std::collections::{BTreeMap, BTreeSet};

/// The shortest time between two scheduled backups or verifications.
const VOLUME_BACKUP_INTERVAL_MIN: DurationMs = DurationMs::from_secs(1);
/// What Holdfast mounts in instances. A volume may be neither in one of these nor above it.
pub(super) const RESERVED: [&str; 8] = [
    "/proc",
    "/sys",
    "/dev",
    "/run/secrets",
    "/run/config",
    "/etc/hosts",
    "/etc/hostname",
    "/etc/resolv.conf",
];
/// Bytes of a mount path.
const PATH_BYTES: usize = 255;
/// Bytes of the name of a user or a group.
const OWNER_BYTES: usize = 32;
/// The longest time between two backups or verifications.
const INTERVAL_MAX: DurationMs = DurationMs::from_secs(366 * 86_400);
/// The shortest and the longest time that a command of the app may be given.
const COMMAND_TIMEOUT: (DurationMs, DurationMs) = (DurationMs::from_secs(1), DurationMs::from_secs(86_400));
/// The lowest limit of a backup's rate.
const RATE_MIN: ByteSize = ByteSize::from_bytes(64 << 10);

impl Manifest {
    /// The volumes that each replica of a process has to itself.
    pub fn volumes_of<'a>(&'a self, process: &'a Name) -> impl Iterator<Item = &'a Volume> {
        self.volumes.iter().filter(move |volume| volume.process.as_ref() == Some(process))
    }

    /// The volumes of a process whose data a second replica would split.
    pub fn single_volumes_of<'a>(&'a self, process: &'a Name) -> impl Iterator<Item = &'a Volume> {
        self.volumes_of(process).filter(|volume| !volume.per_replica)
    }

    /// The shared volumes that a process or a task mounts.
    pub fn shared_volumes_of<'a>(&'a self, name: &'a Name) -> impl Iterator<Item = &'a Volume> {
        self.volumes.iter().filter(move |volume| volume.mounts.iter().any(|mount| mount.process == *name))
    }

    /// The process whose own volumes a run of this name can get: the process of that name, or the `volumes_from` of the
    /// task. None if there are no such volumes.
    pub fn volume_holder<'a>(&'a self, name: &'a Name) -> Option<&'a Name> {
        let holder = self.tasks.get(name).map_or(Some(name), |task| task.volumes_from.as_ref())?;
        self.volumes_of(holder).next().map(|_| holder)
    }

    /// Whether a task gets this volume by a hand-over from its process.
    pub fn borrows(&self, task: &Name, volume: &Volume) -> bool {
        volume.process.is_some()
            && self.tasks.get(task).is_some_and(|task| task.volumes_from == volume.process)
    }

    /// The volumes of either kind that a process or a task mounts or borrows, each with its path there.
    pub fn mounts_of<'a>(&'a self, name: &'a Name) -> impl Iterator<Item = (&'a Volume, &'a str)> {
        self.volumes.iter().flat_map(move |volume| {
            let own = volume.users().filter(move |(user, _)| *user == name || self.borrows(name, volume));
            own.map(move |(_, path)| (volume, path))
        })
    }

    /// Checks each volume of the manifest, and each place where it is mounted.
    pub(super) fn check_volumes(&self, errors: &mut Errors) {
        let mut names = BTreeSet::new();
        // Maps each process or task to the volume names and mount paths seen for it so far.
        let mut mounted = BTreeMap::<&Name, Vec<(&Name, &str)>>::new();

        for (index, volume) in self.volumes.iter().enumerate() {
            let volume_key = format!("volumes[{index}]");
            errors.add_if_failed(volume.check_mount_keys(&volume_key));
            volume.check(&volume_key, errors);
            errors.add_if_failed(self.check_renamed_from(index));

            let is_new_name = names.insert(&volume.name);
            if !is_new_name {
                let problem = format!(
                    "an earlier volume is named {}; choose another name, or share it: declare it once, with mounts = \
                     [{{ process = \"…\", path = \"…\" }}, …] instead of process and path",
                    volume.name
                );
                errors.add(format!("{volume_key}.name"), problem);
            }

            let has_commands = !volume.snapshot.before.is_empty() || !volume.snapshot.after.is_empty();
            let is_task_first =
                volume.mounts.first().is_some_and(|first| self.tasks.contains_key(&first.process));
            if has_commands && is_task_first {
                let problem = "snapshot commands run in the first of the mounts; put a process first";
                errors.add(format!("{volume_key}.mounts[0].process"), problem);
            }

            for (mount_index, (workload, mount_path)) in volume.users().enumerate() {
                // A volume names either a single `process` or a list of `mounts`.
                let mount_key = if volume.process.is_some() {
                    volume_key.clone()
                } else {
                    format!("{volume_key}.mounts[{mount_index}]")
                };
                let earlier_mounts = mounted.entry(workload).or_default();
                let result = self
                    .check_can_mount(&mount_key, volume, workload)
                    .and_then(|()| check_path(&mount_key, mount_path, earlier_mounts));
                errors.add_if_failed(result);

                // Bound the list, so that a huge manifest cannot make the comparisons slow.
                if earlier_mounts.len() < limits::PROCESS_VOLUMES {
                    earlier_mounts.push((&volume.name, mount_path));
                }
            }
        }
    }

    /// Checks that only the volume with this index claims the data of its earlier name.
    fn check_renamed_from(&self, index: usize) -> Result<(), ValidationError> {
        let Some(old) = &self.volumes[index].renamed_from else { return Ok(()) };
        let path = format!("volumes[{index}].renamed_from");

        if self.volumes.iter().any(|other| other.name == *old) {
            return invalid(path, format!("{old} is still declared; remove that declaration, or this key"));
        }
        match self.volumes[..index].iter().find(|other| other.renamed_from.as_ref() == Some(old)) {
            Some(other) => {
                invalid(path, format!("{} is renamed from {old} too; remove one of the two", other.name))
            }
            None => Ok(()),
        }
    }

    /// Gives the volumes of a process to each task of a deploy that has its image and can borrow them, as `like` does.
    pub fn lend_to_deploy_tasks(&mut self, holder: &Name) {
        let image = self.processes.get(holder).map(|process| self.reference_of(process));
        let mut borrowers = Vec::new();
        for (name, task) in &self.tasks {
            if task.when == Some(When::Deploy)
                && task.volumes_from.is_none()
                && image == Some(self.reference_of(&task.process))
                && self.borrowing_problem(name, &task.process, holder).is_none()
            {
                borrowers.push(name.clone());
            }
        }

        for (_, task) in self.tasks.iter_mut().filter(|(name, _)| borrowers.contains(name)) {
            task.volumes_from = Some(holder.clone());
        }
    }

    /// Checks the `volumes_from` of each task.
    pub(super) fn check_borrowed_volumes(&self, errors: &mut Errors) {
        for (name, task) in &self.tasks {
            let holder = task.volumes_from.as_ref();
            if let Some(problem) =
                holder.and_then(|holder| self.borrowing_problem(name, &task.process, holder))
            {
                let way_on = "to run the task without those volumes, write volumes_from = false";
                errors.add(format!("tasks.{name}.volumes_from"), format!("{problem}; {way_on}"));
            }
        }
    }

    /// Returns the reason why the task `name` cannot borrow the volumes of the process `holder`, or `None` if it can.
    fn borrowing_problem(&self, name: &Name, task: &Process, holder: &Name) -> Option<String> {
        let has_own_volume = self.volumes_of(holder).next().is_some();
        let process = match self.processes.get(holder) {
            Some(process) if has_own_volume => process,
            _ => return Some(format!("there is no process {holder} with a volume of its own")),
        };

        if process.replicas > 1 {
            return Some(format!(
                "each replica of {holder} has its own volumes, and {name} could change only those of one"
            ));
        }
        if self.dependencies(name).contains(&holder) {
            return Some(format!(
                "{name} depends on {holder}, which is stopped while {name} has its volumes"
            ));
        }
        if task.runtime != process.runtime {
            return Some(format!("{name} gets the volumes of {holder}, so both need the same runtime"));
        }

        // The task's shared volumes must not overlap with the paths of the borrowed ones.
        let borrowed_paths: Vec<&str> =
            self.volumes_of(holder).flat_map(Volume::users).map(|(_, path)| path).collect();
        let overlapping_mount = self
            .mounts_of(name)
            .filter(|(volume, _)| volume.is_shared())
            .find(|(_, path)| borrowed_paths.iter().any(|borrowed| Volume::overlap(borrowed, path)));
        let (volume, path) = overlapping_mount?;
        Some(format!(
            "{name} mounts volume {} at {path}, where it also gets a volume of {holder}",
            volume.name
        ))
    }

    /// Checks that the process or task named `name` exists and is able to mount `volume`.
    fn check_can_mount(&self, mount_key: &str, volume: &Volume, name: &Name) -> Result<(), ValidationError> {
        let path = format!("{mount_key}.process");
        let Some(workload) = self.workload(name) else {
            // Suggest all processes, and also the tasks if the volume is shared.
            let candidates = self
                .workloads()
                .map(|(other, _)| other)
                .filter(|other| volume.is_shared() || self.processes.contains_key(*other));
            let names: Vec<&str> = candidates.map(Name::as_str).collect();
            return invalid(path, format!("no process {name:?}; available: {}", names.join(", ")));
        };

        let is_task = !self.processes.contains_key(name);
        if is_task && !volume.is_shared() {
            let problem = format!(
                "{name} is a task, which mounts only shared volumes; use mounts instead of process and path"
            );
            return invalid(path, problem);
        }

        if volume.is_shared() && workload.runtime == Runtime::Microvm {
            let problem = format!(
                "{name} runs in a microVM, which cannot share a volume; give it a volume of its own with process \
                 and path, or set its runtime to \"container\""
            );
            return invalid(path, problem);
        }

        let needs_several_hosts = workload.placement.one_per_host || workload.placement.spare_host;
        if volume.is_shared() && needs_several_hosts {
            let problem = format!(
                "all instances of {name} run on the node of this volume; remove its one_per_host and spare_host"
            );
            return invalid(path, problem);
        }
        Ok(())
    }
}

/// Checks the path of a mount. `earlier` has the other volumes of its process, with their paths.
fn check_path(mount_key: &str, path: &str, earlier: &[(&Name, &str)]) -> Result<(), ValidationError> {
    if earlier.len() >= limits::PROCESS_VOLUMES {
        let problem = format!("a process has at most {} volumes", limits::PROCESS_VOLUMES);
        return invalid(format!("{mount_key}.process"), problem);
    }
    if let Some(problem) = Volume::path_problem(path) {
        return invalid(format!("{mount_key}.path"), problem);
    }
    if let Some((name, path)) = earlier.iter().find(|(_, other)| Volume::overlap(other, path)) {
        let problem = format!(
            "volume {name} is at {path}, and one volume cannot be in another; choose a path beside it"
        );
        return invalid(format!("{mount_key}.path"), problem);
    }
    Ok(())
}

/// Whether a path is `outer`, or is below it.
fn is_within(path: &str, outer: &str) -> bool {
    path.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether a relative path has no `.`, `..` or empty segment.
fn is_normalized(path: &str) -> bool {
    path.split('/').all(|segment| !matches!(segment, "" | "." | ".."))
}

fn is_valid_subdir(subdir: &str) -> bool {
    subdir.len() <= PATH_BYTES && !subdir.contains(char::is_control) && is_normalized(subdir)
}

/// Whether a text is the number or the name of a user or a group.
fn is_user_or_group(text: &str) -> bool {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        // The largest number means "unchanged" to chown.
        return text.parse::<u32>().is_ok_and(|id| id < u32::MAX);
    }
    let has_valid_characters =
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
    has_valid_characters && text.len() <= OWNER_BYTES && !text.starts_with('-')
}

impl Volume {
    /// Whether two mount paths are the same, or one is below the other.
    pub fn overlap(one: &str, other: &str) -> bool {
        is_within(one, other) || is_within(other, one)
    }

    /// Says why no volume can be mounted at this path, and what to do instead. Returns `None` for a valid path.
    pub fn path_problem(path: &str) -> Option<String> {
        let problem = match path.strip_prefix('/') {
            None => "expected an absolute path, as in \"/data\"",
            Some("") => "a volume cannot replace the whole image; choose a directory, as in \"/data\"",
            Some(rest) if !is_normalized(rest) => "expected a path without ., .., // or a trailing /",
            Some(_) if path.contains(char::is_control) => "expected a path without control characters",
            Some(_) if path.len() > PATH_BYTES => {
                return Some(format!("expected at most {PATH_BYTES} bytes"));
            }
            Some(_) => {
                let taken = RESERVED.into_iter().find(|taken| Self::overlap(taken, path))?;
                return Some(format!("Holdfast mounts {taken} in instances; choose a path beside it"));
            }
        };
        Some(problem.to_owned())
    }

    /// Why this is no owner of a volume; none if it is one.
    pub fn owner_problem(owner: &str) -> Option<String> {
        if owner.splitn(2, ':').all(is_user_or_group) {
            return None;
        }
        let problem =
            "expected USER or USER:GROUP, as numbers or as names of the image: \"999:999\", \"postgres\"";
        Some(problem.to_owned())
    }

    fn check_mount_keys(&self, path: &str) -> Result<(), ValidationError> {
        match (&self.process, &self.path, self.is_shared()) {
            (Some(_), Some(_), false) | (None, None, true) => {}
            (_, _, true) => {
                return invalid(format!("{path}.mounts"), "expected either mounts, or process and path");
            }
            (_, _, false) => {
                return invalid(path, "expected process and path, or mounts for a shared volume");
            }
        }

        let Some(nth) = self
            .mounts
            .iter()
            .position(|mount| mount.subdir.as_deref().is_some_and(|subdir| !is_valid_subdir(subdir)))
        else {
            return Ok(());
        };
        let problem = format!(
            "expected a relative path without . or .., of at most {PATH_BYTES} bytes, as in \"static\""
        );
        invalid(format!("{path}.mounts[{nth}].subdir"), problem)
    }

    fn check(&self, path: &str, errors: &mut Errors) {
        if !(limits::VOLUME_MIN..=limits::VOLUME_MAX).contains(&self.size) {
            let problem =
                format!("is {}; expected {} to {}", self.size, limits::VOLUME_MIN, limits::VOLUME_MAX);
            errors.add(format!("{path}.size"), problem);
        }
        if self.per_replica && self.is_shared() {
            let problem =
                "all replicas share a volume with mounts; remove this, or give the volume to one process";
            errors.add(format!("{path}.per_replica"), problem);
        }
        if let Some(problem) = self.owner.as_deref().and_then(Self::owner_problem) {
            errors.add(format!("{path}.owner"), problem);
        }

        errors.add_if_failed(check_command(format!("{path}.snapshot.before"), &self.snapshot.before));
        errors.add_if_failed(check_command(format!("{path}.snapshot.after"), &self.snapshot.after));
        errors.add_if_failed(check_timeout(format!("{path}.snapshot.timeout"), self.snapshot.timeout));

        if let Some(policy) = &self.backup {
            policy.check(&format!("{path}.backup"), errors);
            if self.disposable {
                errors.add(
                    format!("{path}.disposable"),
                    "a disposable volume is not backed up; remove this or `backup`",
                );
            }
        }
    }
}

impl BackupPolicy {
    /// Checks a backup policy. `path` locates the policy in the manifest.
    fn check(&self, path: &str, errors: &mut Errors) {
        let allowed_intervals = VOLUME_BACKUP_INTERVAL_MIN..=INTERVAL_MAX;
        for (key, interval) in [("every", Some(self.every)), ("verify_every", self.verify_every)] {
            if interval.is_some_and(|interval| !allowed_intervals.contains(&interval)) {
                errors.add(
                    format!("{path}.{key}"),
                    format!("expected {} to {INTERVAL_MAX}", VOLUME_BACKUP_INTERVAL_MIN),
                );
            }
        }

        let kept_backups: u64 = self.counts().into_iter().map(u64::from).sum();
        if !(1..=u64::from(limits::VOLUME_BACKUPS)).contains(&kept_backups) {
            let problem = format!(
                "is {kept_backups}; expected 1 to {}, together with keep_hourly, keep_daily, keep_weekly and keep_monthly",
                limits::VOLUME_BACKUPS
            );
            errors.add(format!("{path}.keep"), problem);
        }

        if self.rate.is_some_and(|rate| rate < RATE_MIN) {
            errors.add(
                format!("{path}.rate"),
                format!("expected at least {RATE_MIN}; leave it out for no limit"),
            );
        }
        errors.add_if_failed(check_command(format!("{path}.verify"), &self.verify));
        errors.add_if_failed(check_timeout(format!("{path}.verify_timeout"), self.verify_timeout));
    }
}

fn check_timeout(path: String, timeout: Option<DurationMs>) -> Result<(), ValidationError> {
    let (least, most) = COMMAND_TIMEOUT;
    if timeout.is_some_and(|timeout| !(least..=most).contains(&timeout)) {
        return invalid(path, format!("expected {least} to {most}"));
    }
    Ok(())
}

fn check_command(path: String, command: &[String]) -> Result<(), ValidationError> {
    if command.len() > limits::ARGUMENTS {
        return invalid(path, format!("expected at most {} arguments", limits::ARGUMENTS));
    }
    if command.iter().any(|word| word.contains('\0')) {
        return invalid(path, "a NUL character cannot be passed to a program");
    }
    if command.first().is_some_and(String::is_empty) {
        return invalid(path, "expected the program first, as in [\"/bin/sync\"]");
    }
    Ok(())
}
