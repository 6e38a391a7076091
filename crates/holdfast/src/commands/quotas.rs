//! `holdfast quotas`: the use and the limits of an org and its apps.

use super::write_progress;
use crate::{args::declarations::Uses, context::Context, failure::Failure, output};
use clap::{Args, Subcommand};
use holdfast_api::{QuotaRequest, routes};
use holdfast_types::{ByteSize, MilliCpu, Name, quota::Resource};
use std::collections::BTreeMap;

#[derive(Debug, Subcommand)]
pub enum QuotasVerb {
    /// List use and limits of the org and its apps, or with --app of one app
    #[command(add = Uses::READ | Uses::APP)]
    List,
    /// Set limits of the org, or with --app of one app
    #[command(add = Uses::WRITE | Uses::APP)]
    Set(SetArgs),
    /// Remove limits of the org, or with --app of one app
    #[command(add = Uses::WRITE | Uses::APP)]
    Unset(UnsetArgs),
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct SetArgs {
    /// The memory of all instances, as in 8Gi
    #[arg(long, value_name = "SIZE")]
    memory: Option<ByteSize>,
    /// The size of all volumes and their snapshots, as in 100Gi
    #[arg(long, value_name = "SIZE")]
    volume_space: Option<ByteSize>,
    /// The size of pushed images on each server; without one, an app has 20Gi
    #[arg(long, value_name = "SIZE")]
    image_space: Option<ByteSize>,
    /// The number of instances
    #[arg(long, value_name = "N")]
    instances: Option<u32>,
    /// The highest cpu of a process, in cores
    #[arg(long, value_name = "CORES", value_parser = cores)]
    cpu: Option<MilliCpu>,
    /// The highest pids_limit of a process
    #[arg(long, value_name = "N")]
    pids_limit: Option<u32>,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct UnsetArgs {
    /// The quota for memory
    #[arg(long)]
    memory: bool,
    /// The quota for volume space
    #[arg(long)]
    volume_space: bool,
    /// The quota for pushed images
    #[arg(long)]
    image_space: bool,
    /// The quota for instances
    #[arg(long)]
    instances: bool,
    /// The ceiling for cpu
    #[arg(long)]
    cpu: bool,
    /// The ceiling for pids_limit
    #[arg(long)]
    pids_limit: bool,
}

impl SetArgs {
    /// The new limits of the resources that are named.
    fn limits(self) -> BTreeMap<Resource, Option<u64>> {
        let mut limits = BTreeMap::from([
            (Resource::Memory, self.memory.map(ByteSize::bytes)),
            (Resource::VolumeSpace, self.volume_space.map(ByteSize::bytes)),
            (Resource::ImageSpace, self.image_space.map(ByteSize::bytes)),
            (Resource::Instances, self.instances.map(u64::from)),
            (Resource::Cpu, self.cpu.map(|cpu| u64::from(cpu.get()))),
            (Resource::PidsLimit, self.pids_limit.map(u64::from)),
        ]);
        limits.retain(|_, limit| limit.is_some());
        limits
    }
}

impl UnsetArgs {
    /// The resources that are named, each without a limit.
    fn limits(self) -> BTreeMap<Resource, Option<u64>> {
        let flags = [
            (Resource::Memory, self.memory),
            (Resource::VolumeSpace, self.volume_space),
            (Resource::ImageSpace, self.image_space),
            (Resource::Instances, self.instances),
            (Resource::Cpu, self.cpu),
            (Resource::PidsLimit, self.pids_limit),
        ];
        flags.into_iter().filter(|(_, is_named)| *is_named).map(|(resource, _)| (resource, None)).collect()
    }
}

fn cores(text: &str) -> Result<MilliCpu, &'static str> {
    text.parse().ok().and_then(MilliCpu::from_cores).ok_or("expected a number of cores, as in 0.5")
}

/// Runs `quotas`. `app` is a typed `--app`: a variable or the folder's manifest must not turn the limits of an org into
/// those of an app.
pub async fn run(context: &Context, app: Option<&Name>, verb: Option<QuotasVerb>) -> Result<(), Failure> {
    let org = &context.org;
    let limits = match verb.unwrap_or(QuotasVerb::List) {
        QuotasVerb::List => {
            let Some(app) = app else { return context.list(routes::QUOTAS, &[org]).await };
            let row = context.read(routes::APP_QUOTA, &[org, app]).await?;
            output::rows(context.form, &[row], context.client.time());
            return Ok(());
        }
        QuotasVerb::Set(args) => args.limits(),
        QuotasVerb::Unset(args) => args.limits(),
    };

    let request = QuotaRequest { name: app.unwrap_or(org).clone(), limits };
    let done = match app {
        Some(_) => context.write(routes::APP_QUOTA_SET, &[org], &request).await?,
        None => context.write(routes::ORG_QUOTA_SET, &[], &request).await?,
    };
    write_progress::print_receipt(context, done).await
}
