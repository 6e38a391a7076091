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
    pub async fn connect(context: Context) -> Result<Self, Failure> {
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

/// Installs Holdfast on a machine, and adds the machine to `cluster` with a new join token.
pub async fn run(setup: &Setup<'_>, cluster: &Cluster) -> Result<(), Failure> {
    let context = &cluster.context;
    let roles = &setup.args.roles;
    let role_names: Vec<&str> = roles.iter().map(|role| role.name()).collect();
    let role_list = if roles.is_empty() { "agent,edge".to_owned() } else { role_names.join(",") };

    // The address of a server may end with `#` and the fingerprint of its certificate.
    let pinned_server = context.client.server();
    let server = pinned_server.split('#').next().unwrap_or_default();
    let mut settings = setup.settings()?;

    let has_joined_before = setup.facts.has("joined");
    let change = if has_joined_before && roles.is_empty() {
        "keep the machine in its cluster, and restart Holdfast on it; apps keep running".to_owned()
    } else {
        format!("add the machine to the cluster at {server}, with the roles {role_list}")
    };
    warn_of_backup_folder(setup, context).await?;
    setup.confirm(vec![change])?;
    setup.install()?;

    let token = create_token(context, roles).await?;

    // The machine joins at the user's URL only if that URL has a fingerprint and works from other machines. Any other
    // URL may be a tunnel or the console's name, which a node cannot use. In that case, prefer the leader's own URL.
    let is_pinned = context.client.server().contains('#');
    let is_usable_by_node = is_pinned && is_reachable_from_other_machines(server);
    let leader_url = if is_usable_by_node { None } else { join_token::leader_url(context).await };
    let join_url = leader_url.as_deref().unwrap_or(server);

    if !roles.is_empty() {
        settings.push(("roles", role_list));
    }
    if !setup.args.behind_proxy
        && let Some(proxies) = join_token::trusted_proxies(context).await
    {
        settings.push(("trusted-proxies", proxies));
    }

    // Run the installer's `join_cluster` step on the machine.
    let oldest_version = cluster.versions.oldest.map(|version| version.to_string()).unwrap_or_default();
    let flags: Vec<String> = settings.iter().map(|(flag, value)| format!("--{flag}={value}")).collect();
    let mut call = vec!["join_cluster", &token, &oldest_version, join_url];
    call.extend(flags.iter().map(String::as_str));
    let joined = setup.step("join the cluster", &call)?;

    setup.explain_proxy("your apps");
    let messages: Vec<&str> = joined.all("line").collect();
    setup.form.result(&json!({ "server": server, "messages": messages }), || {
        let lines: String = messages.iter().map(|line| format!("\n  {}", output::plain(line))).collect();
        format!(
            "✓ Added {} to the cluster.{lines}\nTo see all machines, run: holdfast nodes",
            setup.machine.name
        )
    });
    Ok(())
}

/// Whether other machines can use the URL `server` as it is.
fn is_reachable_from_other_machines(server: &str) -> bool {
    let advertised_address = None;
    join_token::url_for_others(server, advertised_address).as_deref() == Some(server)
}

async fn warn_of_backup_folder(setup: &Setup<'_>, context: &Context) -> Result<(), Failure> {
    let store = context.read(routes::BACKUPS, &[]).await?.store;
    if let Some(folder) = store.filter(|store| !store.starts_with("s3://")) {
        setup.form.note(&format!(
            "warning: Backups go to the folder {folder}. They will fail on {} unless all machines share that folder. \
             To use a bucket instead, run: holdfast backups enable s3://BUCKET/PREFIX",
            setup.machine.name
        ));
    }
    Ok(())
}

/// Creates the token with which a machine joins in these roles.
async fn create_token(context: &Context, roles: &[MachineRole]) -> Result<String, Failure> {
    let request = MachineTokenRequest {
        expires_in: SERVER_TOKEN_TTL,
        server: roles.contains(&MachineRole::Server),
        roles: node_roles(roles),
        labels: None,
        advertise: None,
    };
    let done = context.write(routes::MACHINE_TOKENS, &[], &request).await?;
    done.receipt.result.secret.ok_or_else(|| {
        Failure::new(
            Code::Unavailable,
            "the answer with the join token was lost",
            "run the same command again",
        )
    })
}
