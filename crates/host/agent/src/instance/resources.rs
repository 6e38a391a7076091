//! Gives an instance its network, log and configuration files around the runtime, and takes them back.

use crate::{
    config_files,
    instance::subsystems::Subsystems,
    runtime::{
        Created, NetworkSettings, Parts, StartError,
        admission::Reservation,
        bind_mounts::{Access, Bind},
        folders::Layers,
        layer::Sources,
        secrets_file::SecretsFile,
    },
};
use holdfast_agent_host::{
    cleanup::remove_trees, command::ToolError, paths::InstancePaths, started::Started,
};
use holdfast_agent_images::UnpackedImage;
use holdfast_agent_network::{
    dns::Entry,
    veth::{self, Endpoint},
};
use holdfast_guest::shared::layer::Keep;
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{
    InstanceId, VolumeId,
    plan::{InstanceSpec, Reason},
};
use std::{io, sync::Arc};

/// What a supervisor has fetched for an instance.
pub(super) struct Inputs {
    pub(super) spec: Arc<InstanceSpec>,
    pub(super) image: Arc<UnpackedImage>,
    pub(super) layers: Layers,
    pub(super) secrets: Option<SecretsFile>,
    pub(super) volumes: Vec<Bind>,
    pub(super) access: Access,
    pub(super) keep: Option<Keep>,
    pub(super) sources: Sources,
    pub(super) moved_from: Option<VolumeId>,
}

impl Subsystems {
    /// What the last run of an instance was started with.
    pub(crate) fn started_with(&self, id: InstanceId) -> Option<Started> {
        Started::read(&self.paths.instance(id))
    }

    /// Creates an instance and connects it to the network. After an error only its log and its layer are left.
    pub(super) async fn create(&self, id: InstanceId, mut inputs: Inputs) -> Result<Created, StartError> {
        let _creation = self.caps.begin_creation(id, &mut inputs.spec);
        let created = self.try_create(id, inputs).await;
        if created.is_err() {
            self.discard(id).await;
        }
        created
    }

    /// Gives an instance an address, creates its container, and connects it to the network. Does not start its program.
    async fn try_create(&self, id: InstanceId, inputs: Inputs) -> Result<Created, StartError> {
        let Inputs { spec, image, layers, secrets, volumes, access, keep, sources, moved_from } = inputs;
        let reservation = Reservation::planned(self.plans.borrow().as_deref(), id, &spec)?;

        let endpoint = self.network.addresses.assign(id, spec.env_id).map_err(network_failed)?;
        let is_ready = false;
        if let Err(error) = self.dns.add(Entry::of(id, &spec, Some(endpoint.address), is_ready)).await {
            tracing::error!(instance = %id, %error, "names may not resolve for this instance at first");
        }

        let logs = Arc::clone(&self.logs);
        let spec_for_logs = Arc::clone(&spec);
        let parts = Parts {
            reservation,
            config: config_files::mount_source(&self.paths.config, &spec),
            spec: Arc::clone(&spec),
            image,
            layers,
            secrets,
            volumes,
            access,
            keep,
            sources,
            moved_from,
            network: Some(NetworkSettings {
                ipv4: endpoint.address,
                nameserver: self.network.addresses.gateway(),
            }),
            on_prepared: Box::new(move |paths| {
                store_endpoint(paths, endpoint)?;
                logs.begin(id, &spec_for_logs, SystemClock.now())
            }),
        };
        let created = self.runtime.create(id, parts).await?;

        // Remove any interface that an earlier run has left, and connect the new container.
        let namespace = self.runtime.namespace(id).map_err(network_failed)?;
        veth::disconnect(&self.tools, id).await.map_err(network_failed)?;
        self.network.connect(id, namespace.pid(), spec.address, endpoint).await.map_err(network_failed)?;
        Ok(created)
    }

    /// Takes over an instance that already runs. Fails if it has ended.
    pub(super) async fn adopt(&self, id: InstanceId) -> io::Result<()> {
        self.runtime.adopt(id)
    }

    /// Removes a run that is of no use. If that fails, the next start or the collection does it.
    pub(super) async fn discard(&self, id: InstanceId) {
        if let Err(error) = self.remove_run(id).await {
            tracing::warn!(instance = %id, %error, "cannot clean up after its last run; retried later");
        }
    }

    async fn remove_run(&self, id: InstanceId) -> Result<(), ToolError> {
        self.runtime.remove(id).await?;
        veth::disconnect(&self.tools, id).await
    }

    /// Removes an instance completely, and archives its output and its layer. Retry after an error.
    pub(super) async fn collect(self: &Arc<Self>, id: InstanceId) -> Result<(), ToolError> {
        self.remove_run(id).await?;
        self.retire_layer(id).await?;
        if let Some(started) = self.started_with(id) {
            veth::remove_route(&self.tools, started.spec.address).await;
        }

        let logs = Arc::clone(&self.logs);
        let archived = tokio::task::spawn_blocking(move || logs.archive(id, SystemClock.now())).await;
        if let Ok(Err(error)) = archived {
            tracing::warn!(instance = %id, %error, "its output cannot be archived");
        }

        let removed = remove_trees(vec![self.paths.instance(id).dir]).await;
        removed.map_err(|error| ToolError::new("instance directory", &error))?;
        self.network.addresses.release(id);
        Ok(())
    }
}

fn network_failed(error: impl std::fmt::Display) -> StartError {
    StartError::new(Reason::NetworkFailed, &error)
}

fn store_endpoint(own: &InstancePaths, endpoint: Endpoint) -> io::Result<()> {
    std::fs::write(&own.endpoint, serde_json::to_vec(&endpoint)?)
}
