//! Checks of what a process changes of its image and surroundings: user, directories and host names.

use super::{Manifest, Process, Volume, check::Errors, check_volumes::RESERVED};
use crate::{ByteSize, limits};
use std::path::Path;

/// Bytes of a host name, as Linux allows.
const HOSTNAME_BYTES: usize = 64;
/// Bytes of a name in `/etc/hosts`, as DNS allows.
const DOMAIN_BYTES: usize = 253;
/// The maximum number of entries in `extra_hosts`.
const EXTRA_HOSTS: usize = 64;
/// The maximum number of entries in `tmpfs`.
const TMPFS_MOUNTS: usize = 16;
/// The maximum number of entries in `disposable`.
const DISPOSABLE_PATHS: usize = 64;
/// The smallest tmpfs: one page. To the kernel, zero means no limit.
const TMPFS_MIN: ByteSize = ByteSize::from_bytes(4 << 10);
/// Bytes of a directory's path.
const PATH_BYTES: usize = 255;

impl Manifest {
    /// Refuses a tmpfs at the path of a volume: what is written there would be lost.
    pub(super) fn check_tmpfs_over_volumes(&self, errors: &mut Errors) {
        for (name, process) in self.workloads() {
            for (volume, path) in self.mounts_of(name) {
                let has_tmpfs_inside = process
                    .tmpfs
                    .keys()
                    .any(|tmpfs| tmpfs.len() > path.len() && Volume::overlap(tmpfs, path));
                let problem = if process.tmpfs.contains_key(path) {
                    format!("{path:?} would hide the volume {}; remove one of them", volume.name)
                } else if volume.is_shared() && has_tmpfs_inside {
                    format!("the shared volume {} is at {path}, and a tmpfs cannot be in it", volume.name)
                } else {
                    continue;
                };
                errors.add(format!("{}.tmpfs", self.workload_path(name)), problem);
            }
        }
    }
}

impl Process {
    /// Whether a `tmpfs` can be mounted at this path.
    pub(crate) fn can_have_tmpfs_at(path: &str) -> bool {
        tmpfs_problem(path, TMPFS_MIN).is_none()
    }

    /// Checks `user`, `working_dir`, `hostname`, `extra_hosts`, `tmpfs`, `disposable`, `sandbox` and `hidden`.
    pub(super) fn check_runtime(&self, path: &str, errors: &mut Errors) {
        self.sandbox.check(path, errors);
        self.check_hidden(path, errors);

        if let Some(problem) = self.user.as_deref().and_then(Volume::owner_problem) {
            errors.add(format!("{path}.user"), problem);
        }
        if self.working_dir.as_deref().is_some_and(|dir| !is_directory(dir)) {
            errors.add(
                format!("{path}.working_dir"),
                format!("expected an absolute path of at most {PATH_BYTES} bytes, as in \"/app\""),
            );
        }

        if self.hostname.as_deref().is_some_and(|name| !is_host_name(name, HOSTNAME_BYTES)) {
            errors.add(format!("{path}.hostname"), expected_host_name(HOSTNAME_BYTES));
        }
        for name in self.extra_hosts.keys().filter(|name| !is_host_name(name, DOMAIN_BYTES)) {
            errors.add(
                format!("{path}.extra_hosts"),
                format!("{name:?} is not a host name; {}", expected_host_name(DOMAIN_BYTES)),
            );
        }
        if self.extra_hosts.len() > EXTRA_HOSTS {
            errors.add(format!("{path}.extra_hosts"), format!("expected at most {EXTRA_HOSTS} entries"));
        }

        if self.tmpfs.len() > TMPFS_MOUNTS {
            errors.add(format!("{path}.tmpfs"), format!("expected at most {TMPFS_MOUNTS} entries"));
        }
        for (dir, size) in &self.tmpfs {
            if let Some(problem) = tmpfs_problem(dir, *size) {
                errors.add(format!("{path}.tmpfs"), format!("{dir:?}: {problem}"));
            }
        }

        if self.disposable.len() > DISPOSABLE_PATHS {
            errors.add(format!("{path}.disposable"), format!("expected at most {DISPOSABLE_PATHS} entries"));
        }
        for entry in self.disposable.iter().filter(|entry| *entry != "/" && !is_clean_path(entry)) {
            errors.add(
                format!("{path}.disposable"),
                format!("{entry:?}: expected an absolute path without ., .., // or a trailing /, as in \"/app/thumbs\""),
            );
        }
    }
}

fn tmpfs_problem(dir: &str, size: ByteSize) -> Option<String> {
    if !is_clean_path(dir) {
        return Some("expected an absolute path without ., .., // or a trailing /, as in \"/tmp\"".into());
    }
    if dir == "/dev/shm" {
        return Some("it is a tmpfs already; set its size with `shm`".into());
    }
    // One above these is fine: they are mounted later.
    if let Some(taken) = RESERVED.into_iter().find(|taken| Path::new(dir).starts_with(taken)) {
        return Some(format!("Holdfast mounts {taken} in instances; choose a path beside it"));
    }
    if !(TMPFS_MIN..=limits::MEMORY_MAX).contains(&size) {
        return Some(format!("expected a size from {TMPFS_MIN} to {}", limits::MEMORY_MAX));
    }
    None
}

fn is_clean_path(path: &str) -> bool {
    is_directory(path) && path[1..].split('/').all(|part| !matches!(part, "" | "." | ".."))
}

fn is_directory(path: &str) -> bool {
    path.starts_with('/') && path.len() <= PATH_BYTES && !path.contains(char::is_control)
}

fn is_host_name(name: &str, max_bytes: usize) -> bool {
    name.len() <= max_bytes && name.split('.').all(is_host_label)
}

/// Whether a text may stand between the dots of a host name, whatever its length.
pub(super) fn is_host_label(label: &str) -> bool {
    !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

fn expected_host_name(bytes: usize) -> String {
    format!("expected at most {bytes} letters, digits, -, _ and dots")
}

#[cfg(test)]
mod tests {
    use crate::manifest::Manifest;
    use holdfast_golden::assert_wording;
    use serde_json::{Value, json};

    /// The errors of a manifest whose process has this key, each with its path.
    fn errors(key: &str, value: Value) -> String {
        let manifest = json!({
            "schema": 1, "app": "shop", "image": {"ref": "shop:1"},
            "processes": {"web": {"memory": "64Mi", key: value}},
            "volumes": [{"name": "data", "process": "web", "path": "/data", "size": "1Gi"}],
        });
        let manifest: Manifest = serde_json::from_str(&manifest.to_string()).expect("a manifest");
        manifest.errors().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn accepts_usual_users_directories_and_names() {
        let cases = [
            ("user", json!("1000:www-data")),
            ("working_dir", json!("/")),
            ("hostname", json!("mail_1.shop.example")),
            ("extra_hosts", json!({"legacy.example": "192.0.2.7", "six": "2001:db8::1"})),
            ("tmpfs", json!({"/run": "8Mi", "/data/cache": "1Mi"})),
            ("health", json!({"type": "none"})),
            ("health", json!({"type": "exec", "command": ["true"], "retries": 10})),
        ];
        for (key, value) in cases {
            assert_eq!(errors(key, value), "");
        }
    }

    #[test]
    fn rejects_bad_users_directories_and_names() {
        let cases = [
            ("user", json!(""), "empty user"),
            ("working_dir", json!("app"), "relative working directory"),
            ("hostname", json!("two words"), "space in a host name"),
            ("extra_hosts", json!({"": "192.0.2.7"}), "empty extra host"),
            ("tmpfs", json!({"/": "1Mi"}), "tmpfs at the root"),
            ("tmpfs", json!({"/run/secrets": "1Mi"}), "tmpfs over the secrets"),
            ("tmpfs", json!({"/dev/shm": "1Mi"}), "tmpfs over shared memory"),
            ("tmpfs", json!({"/tmp": "1Ki"}), "small tmpfs"),
            ("tmpfs", json!({"/data": "1Mi"}), "tmpfs over a volume"),
            ("health", json!({"type": "none", "grace": "1m"}), "keys of a check that is off"),
            ("health", json!({"type": "exec", "command": ["true"], "retries": 0}), "no retries"),
        ];
        for (key, value, text) in cases {
            let found = errors(key, value);
            assert!(found.starts_with(&format!("processes.web.{key}")), "{found}");
            assert_wording!(text, found);
        }
        assert!(errors("tmpfs", json!({"/tmp": "1Ki"})).contains("4Ki"));
    }
}
