//! The parts of an agent that the supervisors of all its instances use.

use crate::{
    config_files::ConfigFiles, databases::Imports, instance::status::UncleanStops, metrics::Counts,
    runtime::Runtime, secrets::Secrets, sleep::Sleepers, state::journal::Journal, volume_jobs::Copies,
    volumes::Volumes,
};
use holdfast_agent_host::{paths::AgentPaths, preflight::Tools, tenant::TenantPool};
use holdfast_agent_images::ImageStore;
use holdfast_agent_logs::LogStore;
use holdfast_agent_network::{Network, dns::ResolverSupervisor};
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{
    InstanceId,
    plan::{Change, Reason},
};
use std::sync::Arc;
use tokio::sync::{Notify, watch};

pub(crate) struct Subsystems {
    pub(crate) runtime: Arc<dyn Runtime>,
    /// The newest plan of the node.
    pub(crate) plans: watch::Receiver<Option<Arc<holdfast_types::plan::NodePlan>>>,
    pub(crate) network: Network,
    /// Output of the instances.
    pub(crate) logs: Arc<LogStore>,
    pub(crate) paths: AgentPaths,
    pub(crate) tools: Tools,
    pub(crate) images: ImageStore,
    pub(crate) builds: crate::builds::Builds,
    pub(crate) secrets: Arc<Secrets>,
    pub(crate) volumes: Arc<Volumes>,
    pub(crate) copies: Copies,
    pub(crate) kept_layers: crate::kept_layers::KeptLayers,
    pub(crate) imports: Imports,
    pub(crate) sleepers: Arc<Sleepers>,
    pub(crate) journal: Journal,
    pub(crate) config_files: ConfigFiles,
    /// Limits concurrent starts.
    pub(crate) starts: TenantPool,
    /// Notified when an image did not fit on the disk: unused images are then evicted.
    pub(crate) image_too_large: Notify,
    /// Why the host takes no new instances.
    pub(crate) pressure: watch::Receiver<Option<Reason>>,
    pub(crate) counts: Counts,
    pub(crate) caps: super::memory_caps::MemoryCaps,
    pub(crate) unclean_stops: UncleanStops,
    pub(crate) dns: ResolverSupervisor,
    /// Notified when the state of an instance has changed.
    pub(crate) instances_changed: Notify,
}

impl Subsystems {
    pub(super) fn report(&self, id: InstanceId, change: Change) {
        tracing::info!(instance = %id, ?change, "instance");
        self.journal.note(id, SystemClock.now(), change);
        self.instances_changed.notify_one();
    }
}
