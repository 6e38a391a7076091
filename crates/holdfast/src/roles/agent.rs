//! `holdfast agent`: runs instances, also while no server is reachable.

use super::{
    identity::{NewNode, NodeArgs},
    installer,
    options::{EgressArgs, InstancesArgs},
    overlay::{self, OverlayArgs},
    process, sd_notify,
};
use crate::{args::Global, failure::Failure};
use clap::Args;
use holdfast_agent::{Agent, Config};
use holdfast_types::{
    ByteSize, MilliCpu,
    build::BuildLimits,
    plan::{Capacity, NodeRole},
};
use std::{net::SocketAddr, sync::Arc};

#[derive(Clone, Debug, Args)]
pub struct AgentArgs {
    #[command(flatten)]
    pub node: NodeArgs,
    /// The address that serves metrics
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7073")]
    pub metrics: SocketAddr,
    /// The memory for instances, as in 4Gi [default: all memory of the machine]
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<ByteSize>,
    /// The CPU cores for instances, as in 2.5 [default: all cores of the machine]
    #[arg(long, value_name = "CORES")]
    pub cpu: Option<f64>,
    #[command(flatten)]
    pub instances: InstancesArgs,
    #[command(flatten)]
    pub overlay: OverlayArgs,
    #[command(flatten)]
    pub egress: EgressArgs,
}

/// Runs the agent role until the process is told to stop. The app instances that it has started keep running
/// afterwards.
pub async fn run(args: AgentArgs, global: Global) -> Result<(), Failure> {
    installer::note_start("agent");
    let shutdown = process::shutdown_signal()?;
    require_root()?;
    let data_dir = process::data_dir(&args.node.common.data_dir)?;

    let configured_capacity = capacity(&args)?;
    let new_node = NewNode {
        instance_range: args.instances.instance_range,
        roles: vec![NodeRole::Agent],
        capacity: configured_capacity.unwrap_or_else(holdfast_agent::capacity),
    };
    let (identity, client) = args.node.connect(&global, &data_dir, new_node).await?;
    installer::connect("agent", client.installer());

    let has_overlay = args.overlay.is_wanted(&args.instances.edges, &data_dir);
    let builds = build_config(&args.instances);
    let config = Config {
        data_dir: data_dir.clone(),
        node: identity.node,
        cluster: identity.cluster.clone(),
        metrics: Some(args.metrics),
        capacity: configured_capacity,
        job_memory: args.instances.job_memory,
        instance_range: args.instances.instance_range,
        edges: args.instances.edges,
        services: args.instances.services,
        preview_networks: args.egress.egress_allow.iter().copied().map(Into::into).collect(),
        registries: args.egress.registries()?,
        logs_to: args.instances.logs_to,
        without_user_namespaces: if args.instances.allow_without_user_namespaces {
            holdfast_agent::WithoutUserNamespaces::Allow
        } else {
            holdfast_agent::WithoutUserNamespaces::Refuse
        },
        builds,
        microvms: holdfast_agent::MicroVmConfig {
            dir: std::path::absolute(&args.instances.microvm_dir).unwrap_or(args.instances.microvm_dir),
            emulate: args.instances.emulate_microvms,
        },
        program: Some(process::EXECUTABLE.into()),
    };
    let agent = Agent::start(config, Arc::new(holdfast_os::RealDisk), client.clone()).await;
    let agent = agent.map_err(|error| Failure::cannot_start(process::error_chain(&error), None))?;

    // Start the encrypted overlay network before any instance runs, so that no traffic reaches another host in clear.
    if has_overlay {
        let config = args.overlay.config(identity.node, NodeRole::Agent, &data_dir, agent.silent_hosts());
        overlay::start(config, client, shutdown.clone()).await;
    } else {
        // Keep telling the servers that this node is not part of the overlay network.
        let report = overlay::report_outside(client);
        holdfast_os::spawn(shutdown.clone().run_until_cancelled_owned(report));
    }

    tracing::info!(node = %identity.node, "the agent is running");
    sd_notify::ready("running; instances keep running when this service stops");
    agent.run(shutdown).await;
    tracing::info!("the agent has stopped; its instances keep running");
    Ok(())
}

/// How this agent builds images; none with `--no-builds`.
fn build_config(args: &InstancesArgs) -> Option<holdfast_agent::BuildConfig> {
    if args.no_builds {
        return None;
    }
    Some(holdfast_agent::BuildConfig {
        image: args.builder_image.clone(),
        limits: BuildLimits { memory: args.build_memory, timeout: args.build_timeout },
        cache: args.build_cache,
    })
}

/// Checked before a join token is spent on a machine that cannot run instances.
pub fn require_root() -> Result<(), Failure> {
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let what = "an agent creates namespaces, mounts and control groups and must run as root";
    Err(Failure::cannot_start(what, Some("the same command with sudo")))
}

fn capacity(args: &AgentArgs) -> Result<Option<Capacity>, Failure> {
    if args.memory.is_none() && args.cpu.is_none() {
        return Ok(None);
    }
    let detected = holdfast_agent::capacity();
    let cpu = match args.cpu {
        None => detected.cpu,
        Some(cores) => MilliCpu::from_cores(cores)
            .ok_or_else(|| Failure::usage(format!("--cpu {cores} is not a number of cores"), "--cpu 2.5"))?,
    };
    Ok(Some(Capacity { memory: args.memory.unwrap_or(detected.memory), cpu }))
}
