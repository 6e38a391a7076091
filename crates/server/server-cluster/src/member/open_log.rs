//! Opens the log of a member and its connections to others.

use super::{
    Cluster, MemberState,
    repair::{DamagedMember, RepairProgress, is_alone},
};
use crate::{
    peer::{Authority, CaError, Contacts, Identity, PeerTransport},
    settings::{Settings, SettingsError},
};
use holdfast_log::{
    cluster::{ClusterLog, NotRepaired, OpenClusterError, postgres::CopyError},
    wal::{OpenError as OpenLogError, Recovered, Wal},
};
use holdfast_os::{Clock, Disk, OsRandom, Random, RealDisk, SystemClock, ThreadSpawner};
use holdfast_types::NodeId;
use parking_lot::Mutex;
use std::{
    path::Path,
    sync::{Arc, OnceLock},
};
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

/// Why a member cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The settings are invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] OpenClusterError),
    /// There is no usable certificate.
    #[error(transparent)]
    Certificate(#[from] CaError),
    /// A join was started and not finished.
    #[error("this directory has an unfinished cluster join: run the same `holdfast cluster join` again")]
    Joining,
    /// The log is damaged and could not be repaired.
    #[error(transparent)]
    Repair(#[from] NotRepaired),
    /// The log cannot be copied to or from its database.
    #[error(transparent)]
    Copy(#[from] CopyError),
    /// The log is on PostgreSQL, and this member's copy is gone.
    #[error(
        "this server's copy of the log is missing. Empty the directory and join the cluster again; if no server has a \
         copy any more, run: holdfast cluster recover --data-dir DIR --log URL --reason TEXT"
    )]
    NoCopy,
    /// Stopped during a repair. The next start continues it.
    #[error("stopped during a repair of the log")]
    Stopped,
}

impl OpenError {
    /// The error of the log itself, if that is the cause.
    pub fn open_error(&self) -> Option<&holdfast_log::wal::OpenError> {
        match self {
            Self::Log(error) => error.open_error(),
            Self::Copy(CopyError::Log(error)) => Some(error),
            _ => None,
        }
    }
}

fn open_cluster_log(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    options: &holdfast_log::cluster::Options,
    transport: &PeerTransport,
) -> Result<(ClusterLog, Recovered), OpenClusterError> {
    // After a failed write memory may not match the disk. The process aborts without destructors, and the next
    // start reads what is on the disk.
    let on_fatal = Box::new(|error: &holdfast_os::DiskError| {
        tracing::error!(%error, "the log's disk failed; this process stops now");
        std::process::abort();
    });
    let transport = Arc::new(transport.clone());
    ClusterLog::open(Arc::clone(disk), dir, options.clone(), &ThreadSpawner, transport, on_fatal)
}

impl Cluster {
    /// Opens the member in this directory; an empty one becomes the first member of a new cluster. Connections to
    /// others use `runtime`. Blocks.
    ///
    /// A damaged log is first repaired from other members if `repairing` is set; that can take long.
    ///
    /// # Errors
    /// The source of each error says what to do. Nothing is changed except by recovery.
    pub fn open(
        data_dir: &Path,
        runtime: Handle,
        repairing: Option<&RepairProgress>,
    ) -> Result<Self, OpenError> {
        Self::open_as(data_dir, runtime, Settings::load(data_dir)?, repairing)
    }

    /// Opens the member's log in `data_dir`, and founds a new cluster if the directory has no log yet.
    ///
    /// If `repairing` is given, a damaged log is repaired from the other members, and the progress is reported there.
    pub fn open_as(
        data_dir: &Path,
        runtime: Handle,
        settings: Option<Settings>,
        repairing: Option<&RepairProgress>,
    ) -> Result<Self, OpenError> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let dir = data_dir.join("log");
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);

        // A server that is joining a cluster, or that uses a database, must not found a cluster of its own.
        let is_joining = settings.as_ref().is_some_and(|settings| settings.joined);
        let uses_database = settings.as_ref().is_some_and(|settings| settings.postgres.is_some());
        let (name, node) = match holdfast_log::wal::owner(&*disk, &dir) {
            Ok(Some(owner)) => owner,
            Ok(None) if is_joining => return Err(OpenError::Joining),
            Ok(None) if uses_database => return Err(OpenError::NoCopy),
            Ok(None) => create_cluster(&disk, &dir, &*clock)?,
            Err(error) => return Err(OpenClusterError::from(error).into()),
        };

        let settings = settings.unwrap_or_default();
        let identity = load_or_issue_identity(data_dir, &name, node, &settings, &*clock)?;
        let tls = identity.tls()?.in_mode(settings.mode());
        let transport = PeerTransport::new(tls.clone(), runtime.clone(), Arc::clone(&clock));
        let options = settings.options();

        let first_attempt = open_cluster_log(&disk, &dir, &options, &transport);
        let (log, recovered) = match (first_attempt, repairing) {
            (Err(damage), Some(repairing)) if damage.is_damage() => {
                let member = DamagedMember {
                    disk: &disk,
                    dir: &dir,
                    node,
                    settings: &settings,
                    options: &options.wal,
                    tls,
                    clock: &clock,
                    transport: &transport,
                };
                match runtime.block_on(member.repair(repairing)) {
                    Ok(()) => open_cluster_log(&disk, &dir, &options, &transport)?,
                    // There is no other member to repair from, so the damage itself is reported.
                    Err(error) if is_alone(&error) => return Err(damage.into()),
                    Err(error) => return Err(error),
                }
            }
            (opened, _) => opened?,
        };
        log_recovery(&recovered);

        Ok(Self(Arc::new(MemberState {
            log,
            name,
            settings: tokio::sync::watch::Sender::new(Arc::new(settings)),
            start_options: OnceLock::new(),
            identity,
            data_dir: data_dir.to_owned(),
            transport,
            contacts: Contacts::new(clock),
            services: OnceLock::new(),
            forwarded: TaskTracker::new(),
            moved_members: Mutex::default(),
            versions: Default::default(),
            api_addresses: Mutex::default(),
            archive_damage: Mutex::default(),
        })))
    }
}

fn log_recovery(recovered: &Recovered) {
    if let Some(dropped) = &recovered.dropped {
        tracing::warn!(
            ?dropped,
            "truncated a torn write at the end of the log after a crash; nothing acknowledged is lost"
        );
    }
    tracing::info!(head = %recovered.head.event, segments = recovered.segments, "the log is open");
}

/// Creates the log of the first member of a new cluster.
pub(super) fn create_cluster(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    clock: &dyn Clock,
) -> Result<(String, NodeId), OpenClusterError> {
    let name = format!("{:032x}", OsRandom.u128());
    let node = NodeId::from_parts(clock.now(), OsRandom.u128());
    Wal::create(disk, dir, &name, node).map_err(OpenLogError::from)?;
    Ok((name, node))
}

/// Loads the member's certificate. The founder issues its own; others got it when they joined.
fn load_or_issue_identity(
    data_dir: &Path,
    name: &str,
    node: NodeId,
    settings: &Settings,
    clock: &dyn Clock,
) -> Result<Identity, CaError> {
    if let Some(identity) = Identity::load(data_dir, name, node)? {
        return Ok(identity);
    }
    let authority = match Authority::load(data_dir, name) {
        // Certificates of an earlier CA are not accepted any more.
        Err(CaError::Missing { .. }) if !settings.joined => {
            let authority = Authority::make(name, clock.now())?;
            authority.save(data_dir)?;
            authority
        }
        authority => authority?,
    };
    let identity = authority.issue(node, clock.now())?;
    identity.save(data_dir)?;
    Ok(identity)
}
