//! Checks of `[[volumes]]`.

use super::{
    BackupPolicy, Manifest, Process, Runtime, ValidationError, Volume,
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
        volume.process.is_some() && self.tasks.get(task).is_some_and(|it| it.volumes_from == volume.process)
    }

    /// The volumes of either kind that a process or a task mounts or borrows, each with its path there.
    pub fn mounts_of<'a>(&'a self, name: &'a Name) -> impl Iterator<Item = (&'a Volume, &'a str)> {
        self.volumes.iter().flat_map(move |volume| {
            let own = volume.users().filter(move |(user, _)| *user == name || self.borrows(name, volume));
            own.map(move |(_, path)| (volume, path))
        })
    }

    pub(super) fn check_volumes(&self, errors: &mut Errors) {
        let mut names = BTreeSet::new();
        let mut mounted = BTreeMap::<&Name, Vec<(&Name, &str)>>::new();
        for (index, volume) in self.volumes.iter().enumerate() {
            let at = format!("volumes[{index}]");
            errors.keep(volume.check_users(&at));
            volume.check(&at, errors);
            errors.keep(self.check_renamed_from(index));
            if !names.insert(&volume.name) {
                let problem = format!(
                    "an earlier volume is named {}; choose another name, or share it: declare it once, with mounts = \
                     [{{ process = \"…\", path = \"…\" }}, …] instead of process and path",
                    volume.name
                );
                errors.add(format!("{at}.name"), problem);
            }
            let has_commands = !volume.snapshot.before.is_empty() || !volume.snapshot.after.is_empty();
            if has_commands
                && volume.mounts.first().is_some_and(|first| self.tasks.contains_key(&first.process))
            {
                let problem = "snapshot commands run in the first of the mounts; put a process first";
                errors.add(format!("{at}.mounts[0].process"), problem);
            }
            for (nth, (user, path)) in volume.users().enumerate() {
                let at = if volume.process.is_some() { at.clone() } else { format!("{at}.mounts[{nth}]") };
                let earlier = mounted.entry(user).or_default();
                errors.keep(self.check_user(&at, volume, user).and_then(|()| check_path(&at, path, earlier)));
                if earlier.len() < limits::PROCESS_VOLUMES {
                    earlier.push((&volume.name, path));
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

    /// Why a task cannot get the volumes of `holder`; none if it can.
    fn borrowing_problem(&self, name: &Name, task: &Process, holder: &Name) -> Option<String> {
        let Some(process) = self.processes.get(holder).filter(|_| self.volumes_of(holder).next().is_some())
        else {
            return Some(format!("there is no process {holder} with a volume of its own"));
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
        let mut shared = self.mounts_of(name).filter(|(volume, _)| volume.is_shared());
        let (volume, path) = shared.find(|(_, path)| {
            self.volumes_of(holder).flat_map(Volume::users).any(|(_, own)| Volume::overlap(own, path))
        })?;
        Some(format!(
            "{name} mounts volume {} at {path}, where it also gets a volume of {holder}",
            volume.name
        ))
    }

    fn check_user(&self, at: &str, volume: &Volume, user: &Name) -> Result<(), ValidationError> {
        let problem = match self.workload(user) {
            None => {
                let known = self.workloads().map(|(name, _)| name);
                let known = known.filter(|name| volume.is_shared() || self.processes.contains_key(*name));
                format!(
                    "no process {user:?}; available: {}",
                    known.map(Name::as_str).collect::<Vec<_>>().join(", ")
                )
            }
            Some(_) if !volume.is_shared() && !self.processes.contains_key(user) => {
                format!(
                    "{user} is a task, which mounts only shared volumes; use mounts instead of process and path"
                )
            }
            Some(it) if volume.is_shared() && it.runtime == Runtime::Microvm => {
                format!(
                    "{user} runs in a microVM, which cannot share a volume; give it a volume of its own with process \
                     and path, or set its runtime to \"container\""
                )
            }
            Some(it) if volume.is_shared() && (it.placement.one_per_host || it.placement.spare_host) => {
                format!(
                    "all instances of {user} run on the node of this volume; remove its one_per_host and spare_host"
                )
            }
            Some(_) => return Ok(()),
        };
        invalid(format!("{at}.process"), problem)
    }
}

/// Checks the path of a mount. `earlier` has the other volumes of its process, with their paths.
fn check_path(at: &str, path: &str, earlier: &[(&Name, &str)]) -> Result<(), ValidationError> {
    if earlier.len() >= limits::PROCESS_VOLUMES {
        return invalid(
            format!("{at}.process"),
            format!("a process has at most {} volumes", limits::PROCESS_VOLUMES),
        );
    }
    let problem = Volume::path_problem(path).or_else(|| {
        let (name, path) = earlier.iter().find(|(_, other)| Volume::overlap(other, path))?;
        Some(format!(
            "volume {name} is at {path}, and one volume cannot be in another; choose a path beside it"
        ))
    });
    problem.map_or(Ok(()), |problem| invalid(format!("{at}.path"), problem))
}

impl Volume {
    /// Whether two mount paths are the same, or one is below the other.
    pub fn overlap(one: &str, other: &str) -> bool {
        let is_in = |inner: &str, outer: &str| {
            inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        is_in(one, other) || is_in(other, one)
    }

    /// Why no volume can be mounted at this path, with the way on; none if one can.
    pub fn path_problem(path: &str) -> Option<String> {
        let is_unclean = |part: &str| matches!(part, "" | "." | "..");
        let problem = match path.strip_prefix('/') {
            None => "expected an absolute path, as in \"/data\"",
            Some("") => "a volume cannot replace the whole image; choose a directory, as in \"/data\"",
            Some(rest) if rest.split('/').any(is_unclean) => {
                "expected a path without ., .., // or a trailing /"
            }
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
        let is_valid = |part: &str| {
            if part.bytes().all(|byte| byte.is_ascii_digit()) {
                // The largest number means "unchanged" to chown.
                part.parse::<u32>().is_ok_and(|id| id < u32::MAX)
            } else {
                let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
                part.len() <= OWNER_BYTES && !part.starts_with('-') && part.bytes().all(is_allowed)
            }
        };
        let problem =
            "expected USER or USER:GROUP, as numbers or as names of the image: \"999:999\", \"postgres\"";
        (!owner.splitn(2, ':').all(is_valid)).then(|| problem.to_owned())
    }

    fn check_users(&self, path: &str) -> Result<(), ValidationError> {
        match (&self.process, &self.path, self.is_shared()) {
            (Some(_), Some(_), false) | (None, None, true) => {}
            (_, _, true) => {
                return invalid(format!("{path}.mounts"), "expected either mounts, or process and path");
            }
            (_, _, false) => {
                return invalid(path, "expected process and path, or mounts for a shared volume");
            }
        }
        let is_clean = |subdir: &String| {
            let mut parts = subdir.split('/');
            subdir.len() <= PATH_BYTES
                && !subdir.contains(char::is_control)
                && parts.all(|part| !matches!(part, "" | "." | ".."))
        };
        let Some(nth) = self.mounts.iter().position(|mount| !mount.subdir.iter().all(is_clean)) else {
            return Ok(());
        };
        let problem = format!(
            "expected a relative path without . or .., of at most {PATH_BYTES} bytes, as in \"static\""
        );
        invalid(format!("{path}.mounts[{nth}].subdir"), problem)
    }

    fn check(&self, path: &str, errors: &mut Errors) {
        let at = |key: &str| format!("{path}.{key}");
        if !(limits::VOLUME_MIN..=limits::VOLUME_MAX).contains(&self.size) {
            let problem =
                format!("is {}; expected {} to {}", self.size, limits::VOLUME_MIN, limits::VOLUME_MAX);
            errors.add(at("size"), problem);
        }
        if let Some(problem) = self.owner.as_deref().and_then(Self::owner_problem) {
            errors.add(at("owner"), problem);
        }
        errors.keep(check_command(at("snapshot.before"), &self.snapshot.before));
        errors.keep(check_command(at("snapshot.after"), &self.snapshot.after));
        errors.keep(check_timeout(at("snapshot.timeout"), self.snapshot.timeout));
        if let Some(policy) = &self.backup {
            policy.check(&at("backup"), errors);
            if self.disposable {
                errors.add(at("disposable"), "a disposable volume is not backed up; remove this or `backup`");
            }
        }
    }
}

impl BackupPolicy {
    fn check(&self, path: &str, errors: &mut Errors) {
        let at = |key: &str| format!("{path}.{key}");
        for (key, interval) in [("every", Some(self.every)), ("verify_every", self.verify_every)] {
            if interval.is_some_and(|it| !(VOLUME_BACKUP_INTERVAL_MIN..=INTERVAL_MAX).contains(&it)) {
                errors.add(at(key), format!("expected {} to {INTERVAL_MAX}", VOLUME_BACKUP_INTERVAL_MIN));
            }
        }
        let kept: u64 = self.counts().into_iter().map(u64::from).sum();
        if !(1..=u64::from(limits::VOLUME_BACKUPS)).contains(&kept) {
            let problem = format!(
                "is {kept}; expected 1 to {}, together with keep_daily, keep_weekly and keep_monthly",
                limits::VOLUME_BACKUPS
            );
            errors.add(at("keep"), problem);
        }
        if self.rate.is_some_and(|rate| rate < RATE_MIN) {
            errors.add(at("rate"), format!("expected at least {RATE_MIN}; leave it out for no limit"));
        }
        errors.keep(check_command(at("verify"), &self.verify));
        errors.keep(check_timeout(at("verify_timeout"), self.verify_timeout));
    }
}

fn check_timeout(path: String, timeout: Option<DurationMs>) -> Result<(), ValidationError> {
    let (least, most) = COMMAND_TIMEOUT;
    if timeout.is_some_and(|it| !(least..=most).contains(&it)) {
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
