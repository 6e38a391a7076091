//! Adds a machine to the cluster of the user's context.

use super::install::Setup;
use crate::{
    commands::join_token,
    context::Context,
    failure::Failure,
    node_names::{MachineRole, node_roles},
    output,
};
use holdfast_api::{
    Code, MachineTokenRequest, TokenRole,
    join_token_lifetimes::SERVER_TOKEN_TTL,
    routes,
    upgrades::{UpgradeState, UpgradeStatus},
};
use holdfast_types::{NodeId, upgrade::ProgramVersion};
use serde_json::json;

/// The cluster that a machine is to join.
pub struct Cluster {
    context: Context,
    pub versions: UpgradeStatus,
    pub nodes: Vec<NodeId>,
}

impl Cluster {
    /// Checks that the user can add a machine now.
    pub async fn of(context: Context) -> Result<Self, Failure> {
        let who = context.read(routes::WHOAMI, &[]).await.map_err(|failure| {
            failure.with_hint("--join needs a login to the cluster: see `holdfast contexts`. For the first machine, leave out --join")
        })?;
        if who.role != TokenRole::Owner {
            return Err(Failure::new(
                Code::Forbidden,
                "only an owner can set up a machine for the cluster",
                "holdfast whoami",
            ));
        }
        let versions = context.read(routes::UPGRADE, &[]).await?;
        if versions.upgrade.as_ref().is_some_and(|last| matches!(last.state, UpgradeState::Running { .. })) {
            return Err(Failure::new(
                Code::Conflict,
                "the cluster is being upgraded",
                "holdfast upgrade status --wait",
            ));
        }
        let nodes = context.rows(routes::NODES, &[]).await?.iter().map(|node| node.id).collect();
        Ok(Self { context, versions, nodes })
    }

    /// The version of the leader, which a new machine gets too.
    pub fn version(&self) -> Option<ProgramVersion> {
        self.versions.hosts.iter().find(|host| host.leads)?.version
    }
}

pub async fn run(setup: &Setup<'_>, cluster: &Cluster) -> Result<(), Failure> {
    let context = &cluster.context;
    let roles = &setup.args.roles;
    let names: Vec<&str> = roles.iter().map(|role| role.name()).collect();
    let names = if names.is_empty() { "agent,edge".to_owned() } else { names.join(",") };
    let server = context.client.server();
    let server = server.split('#').next().unwrap_or_default();
    let mut settings = setup.settings()?;
    let change = if setup.facts.has("joined") && roles.is_empty() {
        "keep the machine in its cluster, and restart Holdfast on it; apps keep running".to_owned()
    } else {
        format!("add the machine to the cluster at {server}, with the roles {names}")
    };
    let store = context.read(routes::BACKUPS, &[]).await?.store;
    if let Some(folder) = store.filter(|store| !store.starts_with("s3://")) {
        setup.form.note(&format!(
            "warning: Backups go to the folder {folder}. They will fail on {} unless all machines share that folder. \
             To use a bucket instead, run: holdfast backups enable s3://BUCKET/PREFIX",
            setup.machine.name
        ));
    }
    setup.confirm(vec![change])?;
    setup.install()?;

    let request = MachineTokenRequest {
        expires_in: SERVER_TOKEN_TTL,
        server: roles.contains(&MachineRole::Server),
        roles: node_roles(roles),
        labels: None,
        advertise: None,
    };
    let token = context.write(routes::MACHINE_TOKENS, &[], &request).await?.receipt.result.secret;
    let token = token.ok_or_else(|| {
        Failure::new(
            Code::Unavailable,
            "the answer with the join token was lost",
            "run the same command again",
        )
    })?;
    // The user may reach the cluster through a tunnel or the console's name, which are of no use to a node.
    let is_direct = context.client.server().contains('#')
        && join_token::url_for_others(server, None).as_deref() == Some(server);
    let url = if is_direct { None } else { join_token::leader_url(context).await };
    let oldest = cluster.versions.oldest.map(|version| version.to_string()).unwrap_or_default();
    settings.extend((!roles.is_empty()).then_some(("roles", names)));
    if !setup.args.behind_proxy {
        settings.extend(join_token::trusted_proxies(context).await.map(|list| ("trusted-proxies", list)));
    }
    let flags: Vec<String> = settings.iter().map(|(flag, value)| format!("--{flag}={value}")).collect();
    let mut call = vec!["join_cluster", &token, &oldest, url.as_deref().unwrap_or(server)];
    call.extend(flags.iter().map(String::as_str));
    let joined = setup.step("join the cluster", &call)?;

    setup.explain_proxy("your apps");
    let lines: Vec<&str> = joined.all("line").collect();
    setup.form.result(&json!({ "server": server, "messages": lines }), || {
        let lines: String = lines.iter().map(|line| format!("\n  {}", output::plain(line))).collect();
        format!(
            "✓ Added {} to the cluster.{lines}\nTo see all machines, run: holdfast nodes",
            setup.machine.name
        )
    });
    Ok(())
}
