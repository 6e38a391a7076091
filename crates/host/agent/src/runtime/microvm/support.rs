//! Whether this host can run microVMs. A `/dev/kvm` that opens proves nothing: nested hosts have one under which no
//! kernel boots. So a guest is booted.

use crate::runtime::{
    StartError,
    admission::{Job, Priority},
    one_off::{OneOffError, OneOffs},
};
use holdfast_agent_host::{preflight, start_and_reconcile_limits::AGENT_RECONCILE};
use holdfast_types::{
    Backoff, DurationMs, InstanceId,
    microvm::{MicroVm, Support},
    plan::Reason,
};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;

pub(super) const QEMU: &str = "/usr/bin/qemu-system-x86_64";
pub(super) const KVM: &str = "/dev/kvm";
/// The one-off instance that tries KVM.
pub(super) const PROBE: InstanceId = InstanceId::from_u128(1);
/// The first and the longest wait before it is repeated: the host may only have been busy.
const PROBE_RETRY: Backoff = Backoff::new(DurationMs::from_secs(60), DurationMs::from_secs(3600));
/// A test boot may take a third of the wait that would follow, and at most this. With KVM on hardware it needs under a second.
const PROBE_TIMEOUT: Duration = Duration::from_secs(90);

/// How a host runs microVMs.
#[derive(Clone, Debug)]
pub struct MicroVmConfig {
    /// What the package `holdfast-microvm` installs.
    pub dir: PathBuf,
    /// Use software emulation instead of KVM.
    pub emulate: bool,
}

/// The settings of microVMs, and whether they work.
#[derive(Debug)]
pub(crate) struct Hypervisor {
    pub(super) config: MicroVmConfig,
    /// `None` until the first guest has tried KVM.
    support: watch::Sender<Option<Support>>,
}

impl Hypervisor {
    pub(crate) fn new(config: MicroVmConfig) -> Self {
        Self { support: watch::Sender::new(config.support()), config }
    }

    pub(crate) fn support(&self) -> Option<Support> {
        self.support.borrow().clone()
    }

    /// The image of the guests that work on volumes.
    pub(crate) fn tools(&self) -> PathBuf {
        self.config.dir.join("tools")
    }

    /// Waits until it is known whether this microVM can run here.
    pub(super) async fn admit(&self, microvm: MicroVm) -> Result<(), StartError> {
        let support = self.support.subscribe().wait_for(Option::is_some).await.map(|known| known.clone());
        let why = match support.ok().flatten() {
            Some(support) if support.admits(microvm) => return Ok(()),
            Some(Support::Unavailable(why)) => why,
            _ => "it emulates them, and an operator requires KVM".to_owned(),
        };
        Err(StartError::new(Reason::RuntimeFailed, &format!("this node cannot run the microVM: {why}")))
    }

    /// Keeps [`Self::support`] true as packages come and go, and calls `changed` after each change.
    pub(crate) async fn watch(&self, one_offs: &OneOffs, changed: impl Fn()) {
        let mut retry = PROBE_RETRY;
        loop {
            let (support, pause) = match self.config.support() {
                Some(known) => (known, AGENT_RECONCILE.into()),
                None if self.support() == Some(Support::Kvm) => (Support::Kvm, AGENT_RECONCILE.into()),
                None => {
                    let pause = retry.next_wait();
                    (probe(one_offs, PROBE_TIMEOUT.min(pause / 3)).await, pause)
                }
            };
            if self.support.send_replace(Some(support.clone())).as_ref() != Some(&support) {
                tracing::info!(?support, "microVMs");
                changed();
            }
            sleep(pause).await;
        }
    }
}

impl MicroVmConfig {
    /// `None` if only a boot can tell.
    fn support(&self) -> Option<Support> {
        let why = if !cfg!(target_arch = "x86_64") {
            "microVMs are for amd64 only".to_owned()
        } else if !self.dir.join("vmlinux").exists() {
            format!("{} has no guest kernel; install the package holdfast-microvm", self.dir.display())
        } else if !Path::new(QEMU).exists() {
            "QEMU is not installed; run: apt-get install -y qemu-system-x86".to_owned()
        } else if let Err(error) = preflight::find("mkfs.erofs", "erofs-utils") {
            error.to_string()
        } else if self.emulate {
            return Some(Support::Emulated);
        } else if !Path::new(KVM).exists() {
            format!(
                "it has no {KVM}; turn on virtualization, or start the agent with --emulate-microvms to try them"
            )
        } else {
            return None;
        };
        Some(Support::Unavailable(why))
    }
}

async fn probe(one_offs: &OneOffs, limit: Duration) -> Support {
    let cancel = CancellationToken::new();
    let probe =
        one_offs.tool(PROBE, None, MicroVm { allow_emulation: false }, "the probe", &["/e2fsck", "-V"]);
    let job = Job::of(&probe.spec, Priority::Foreground);
    let reservation = match one_offs.reserve.reserve(job, limit, |_, _| ()).await {
        Ok(reservation) => reservation,
        Err(cause) => return Support::Unavailable(format!("KVM could not be tried: {cause}")),
    };

    let late = async {
        sleep(limit).await;
        cancel.cancel();
        std::future::pending().await
    };
    let why = tokio::select! {
        ended = one_offs.run(probe, reservation, &cancel) => match ended {
            Ok(()) => return Support::Kvm,
            Err(_) if cancel.is_cancelled() => format!("no guest has booted within {limit:?}"),
            Err(OneOffError::Failed(why) | OneOffError::NotRun(why)) => why,
        },
        never = late => never,
    };
    Support::Unavailable(format!(
        "KVM does not work ({why}); --emulate-microvms is for trying them without it"
    ))
}
