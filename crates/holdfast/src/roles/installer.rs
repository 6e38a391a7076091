//! Connects a role with the installer of its host, `packaging/installer/upgrade.sh`.
//!
//! The installer is a service of its own, because it has to outlive the program that it replaces. The two talk through
//! small files, whose layout every later version has to keep: the old installer watches the new program.
//!
//! ```text
//!   order    ID, VERSION and URL on three lines            from the role
//!   ROLE     PID VERSION starting|ready                    from the role, which also adds its name to `starts`
//!   oldest   the finalised version                         from the role, and at first from the package
//!   result   ID, STATE and a text on the following lines   from the installer
//! ```

use holdfast_api::upgrades::InstallerLink;
use holdfast_types::upgrade::{
    Attempt, AttemptState, InstallOrder, Installation, Installer, InstallerPlan, ProgramVersion,
};
use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::Command,
};

/// The units of the package set this variable. Unlike a file, it keeps its value while the package is replaced.
const VERSION_VARIABLE: &str = "HOLDFAST_PACKAGE_VERSION";
const UNIT: &str = "holdfast-upgrade.service";
/// The file `starts` stops growing at this size.
const STARTS_BYTES_MAX: u64 = 4096;

/// A role that runs as a service of the package.
#[derive(Clone, Debug)]
struct Service {
    role: &'static str,
    version: ProgramVersion,
    run_dir: PathBuf,
    state_dir: PathBuf,
    keys_dir: PathBuf,
}

/// Tells the installer that a role has started. The installer counts the starts, to notice crashes early.
pub fn note_start(role: &'static str) {
    if let Some(service) = Service::of(role)
        && let Err(error) = service.note_start()
    {
        tracing::warn!(%error, "the installer cannot be told of this start");
    }
}

/// Reports the version over `link` from now on, and passes its orders on to the installer.
pub fn connect(role: &'static str, link: InstallerLink) {
    let Some(service) = Service::of(role) else {
        link.installation
            .send_replace(Some(Installation { version: ProgramVersion::built(), installer: None }));
        return;
    };
    link.installation.send_replace(Some(service.installation()));

    let mut plans = link.plan.subscribe();
    holdfast_os::spawn(async move {
        let mut is_ready = false;
        while plans.changed().await.is_ok() {
            let plan = plans.borrow_and_update().clone();
            if !is_ready {
                is_ready = service.mark("ready").is_ok();
            }

            let service = service.clone();
            let installation = tokio::task::spawn_blocking(move || service.follow(&plan)).await;
            link.installation.send_replace(installation.ok());
        }
    });
}

impl Service {
    fn of(role: &'static str) -> Option<Self> {
        Some(Self {
            role,
            version: std::env::var(VERSION_VARIABLE).ok()?.parse().ok()?,
            run_dir: "/run/holdfast-installer".into(),
            state_dir: "/var/lib/holdfast-installer".into(),
            keys_dir: "/etc/holdfast/release-keys".into(),
        })
    }

    fn note_start(&self) -> io::Result<()> {
        fs::create_dir_all(&self.run_dir)?;
        let mut starts = fs::File::options().create(true).append(true).open(self.run_dir.join("starts"))?;
        if starts.metadata()?.len() < STARTS_BYTES_MAX {
            starts.write_all(format!("{}\n", self.role).as_bytes())?;
        }
        self.mark("starting")
    }

    fn mark(&self, state: &str) -> io::Result<()> {
        replace(&self.run_dir, self.role, &format!("{} {} {state}\n", std::process::id(), self.version))
    }

    fn installation(&self) -> Installation {
        Installation { version: self.version, installer: self.installer() }
    }

    /// What the files of the installer say; none if this host has no installer.
    fn installer(&self) -> Option<Installer> {
        let result =
            fs::read_to_string(self.run_dir.join("result")).ok().or_else(|| self.read_state("result"));

        // The host is named by both, because clones of a disk share the file, and containers on one kernel share the id
        // of the boot.
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let host_id = self.read_state("host")?;

        let oldest = self.read_state("oldest").and_then(|text| text.trim().parse().ok());
        Some(Installer {
            host: format!("{} {}", host_id.trim(), boot_id.trim()),
            oldest: oldest.unwrap_or(self.version),
            has_key: self.has_key(),
            attempt: result.as_deref().and_then(parse_result),
        })
    }

    fn read_state(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.state_dir.join(name)).ok()
    }

    fn has_key(&self) -> bool {
        let Ok(entries) = fs::read_dir(&self.keys_dir) else { return false };
        let paths = entries.flatten().map(|entry| entry.path());
        let key_files = paths.filter(|path| path.extension().is_some_and(|extension| extension == "pub"));
        key_files.flat_map(fs::read_to_string).any(|text| crate::release::has_public_key(&text))
    }

    /// Does what the plan asks for, and returns the report from before.
    fn follow(&self, plan: &InstallerPlan) -> Installation {
        let installation = self.installation();
        if let Some(installer) = &installation.installer
            && let Err(error) = self.act(installer, plan)
        {
            tracing::warn!(%error, "the installer of this host has not got its plan");
        }
        installation
    }

    fn act(&self, installer: &Installer, plan: &InstallerPlan) -> io::Result<()> {
        let attempt = installer.attempt.as_ref();
        // While an upgrade runs, `oldest` must not rise: the installer may still have to go back.
        if attempt.is_some_and(|attempt| attempt.state == AttemptState::Running) {
            return Ok(());
        }

        // A server cannot lock a host out of upgrades by naming a version that the host has never run.
        if let Some(finalised) = plan.finalised {
            let oldest = finalised.min(self.version);
            if oldest > installer.oldest {
                replace(&self.state_dir, "oldest", &format!("{oldest}\n"))?;
            }
        }

        match &plan.order {
            Some(order) if attempt.is_none_or(|attempt| attempt.order != order.id) => self.pass_on(order),
            _ => Ok(()),
        }
    }

    fn pass_on(&self, order: &InstallOrder) -> io::Result<()> {
        let InstallOrder { id, version, release_url } = order;
        if !is_single_word(id) || !is_single_word(release_url) {
            return Err(io::Error::other("the order has an invalid id or URL"));
        }

        replace(&self.run_dir, "order", &format!("{id}\n{version}\n{release_url}\n"))?;
        let status = Command::new("systemctl")
            .args(["start", "--no-block", UNIT])
            .env_remove("NOTIFY_SOCKET")
            .status()?;
        if status.success() { Ok(()) } else { Err(io::Error::other(format!("{UNIT} cannot be started"))) }
    }
}

fn is_single_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn parse_result(text: &str) -> Option<Attempt> {
    let mut lines = text.lines();
    let order = lines.next()?.to_owned();
    let state = match lines.next()? {
        "running" => AttemptState::Running,
        "succeeded" => AttemptState::Succeeded,
        _ => AttemptState::Failed(lines.collect::<Vec<_>>().join(" ")),
    };
    Some(Attempt { order, state })
}

/// Replaces a file that the other roles of this host may write at the same moment.
fn replace(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_data()?;
    file.persist(dir.join(name))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(dir: &Path) -> Service {
        fs::write(dir.join("host"), "one\n").unwrap();
        fs::write(dir.join("oldest"), "1.0.0\n").unwrap();
        let version = "1.2.0".parse().unwrap();
        Service { role: "agent", version, run_dir: dir.into(), state_dir: dir.into(), keys_dir: dir.into() }
    }

    #[test]
    fn oldest_version_only_rises_and_never_above_the_running_one() {
        let dir = tempfile::tempdir().unwrap();
        let service = service(dir.path());
        let oldest_after = |finalised: &str| {
            service.follow(&InstallerPlan { finalised: finalised.parse().ok(), order: None });
            service.installation().installer.unwrap().oldest.to_string()
        };
        fs::write(dir.path().join("result"), "7\nrunning\n").unwrap();
        assert_eq!(oldest_after("1.1.0"), "1.0.0", "the installer may still have to go back");
        fs::write(dir.path().join("result"), "7\nsucceeded\n").unwrap();
        assert_eq!(["1.1.0", "0.9.0", "9.0.0"].map(oldest_after), ["1.1.0", "1.1.0", "1.2.0"]);
    }

    #[test]
    fn failed_or_malformed_order_is_not_passed_on() {
        let dir = tempfile::tempdir().unwrap();
        let service = service(dir.path());
        fs::write(dir.path().join("result"), "7\nfailed\nIt crashed.\nIt went back.\n").unwrap();
        for id in ["7", "8\n9", ""] {
            let order =
                InstallOrder { id: id.into(), version: service.version, release_url: "http://a".into() };
            let report = service.follow(&InstallerPlan { finalised: None, order: Some(order) });
            let state = report.installer.unwrap().attempt.unwrap().state;
            assert_eq!(state, AttemptState::Failed("It crashed. It went back.".into()));
            assert!(!dir.path().join("order").exists(), "{id:?}");
        }
    }
}
