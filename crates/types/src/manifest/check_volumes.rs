//! Checks of `[[volumes]]`.

use super::{BackupPolicy, Manifest, ValidationError, Volume, check::invalid};
use crate::{ByteSize, DurationMs, Name, limits};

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
/// The lowest limit of a backup's rate.
const RATE_MIN: ByteSize = ByteSize::from_bytes(64 << 10);

impl Manifest {
    /// The volumes that a process mounts.
    pub fn volumes_of<'a>(&'a self, process: &'a Name) -> impl Iterator<Item = &'a Volume> {
        self.volumes.iter().filter(move |volume| volume.process == *process)
    }

    pub(super) fn check_volumes(&self) -> Result<(), ValidationError> {
        for (index, volume) in self.volumes.iter().enumerate() {
            let at = |key: &str| format!("volumes[{index}].{key}");
            if !self.processes.contains_key(&volume.process) {
                let known: Vec<&str> = self.processes.keys().map(Name::as_str).collect();
                let problem = format!("no process {:?}; available: {}", volume.process, known.join(", "));
                return invalid(at("process"), problem);
            }
            volume.check(&format!("volumes[{index}]"))?;
            let earlier = &self.volumes[..index];
            if let Some(other) = earlier.iter().find(|other| other.name == volume.name) {
                let (name, process) = (&other.name, &other.process);
                let problem = if *process == volume.process {
                    format!("an earlier volume is named {name}; choose another name")
                } else {
                    format!(
                        "process {process} mounts {name} already, and a volume has one writer; give process {} a \
                         volume with another name",
                        volume.process
                    )
                };
                return invalid(at("name"), problem);
            }
            let mut own = earlier.iter().filter(|other| other.process == volume.process);
            if own.clone().count() >= limits::PROCESS_VOLUMES {
                let problem = format!("a process has at most {} volumes", limits::PROCESS_VOLUMES);
                return invalid(at("process"), problem);
            }
            if let Some(other) = own.find(|other| Volume::overlap(&other.path, &volume.path)) {
                let (name, path) = (&other.name, &other.path);
                let problem = format!(
                    "volume {name} is at {path}, and one volume cannot be in another; choose a path beside it"
                );
                return invalid(at("path"), problem);
            }
        }
        Ok(())
    }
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

    fn check(&self, path: &str) -> Result<(), ValidationError> {
        let at = |key: &str| format!("{path}.{key}");
        if let Some(problem) = Self::path_problem(&self.path) {
            return invalid(at("path"), problem);
        }
        if !(limits::VOLUME_MIN..=limits::VOLUME_MAX).contains(&self.size) {
            let problem =
                format!("is {}; expected {} to {}", self.size, limits::VOLUME_MIN, limits::VOLUME_MAX);
            return invalid(at("size"), problem);
        }
        if let Some(problem) = self.owner.as_deref().and_then(Self::owner_problem) {
            return invalid(at("owner"), problem);
        }
        check_command(at("snapshot.before"), &self.snapshot.before)?;
        check_command(at("snapshot.after"), &self.snapshot.after)?;
        self.backup.as_ref().map_or(Ok(()), |policy| policy.check(&at("backup")))
    }
}

impl BackupPolicy {
    fn check(&self, path: &str) -> Result<(), ValidationError> {
        let at = |key: &str| format!("{path}.{key}");
        for (key, interval) in [("every", self.every), ("verify_every", self.verify_interval())] {
            if !(VOLUME_BACKUP_INTERVAL_MIN..=INTERVAL_MAX).contains(&interval) {
                return invalid(
                    at(key),
                    format!("expected {} to {INTERVAL_MAX}", VOLUME_BACKUP_INTERVAL_MIN),
                );
            }
        }
        if !(1..=limits::VOLUME_BACKUPS).contains(&self.keep) {
            return invalid(
                at("keep"),
                format!("is {}; expected 1 to {}", self.keep, limits::VOLUME_BACKUPS),
            );
        }
        if self.rate.is_some_and(|rate| rate < RATE_MIN) {
            return invalid(at("rate"), format!("expected at least {RATE_MIN}; leave it out for no limit"));
        }
        check_command(at("verify"), &self.verify)
    }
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
