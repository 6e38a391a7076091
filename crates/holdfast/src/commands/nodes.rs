//! `nodes`

use super::{
    confirm::{self, Action, OptionalReasonArgs, quoted},
    confirm_text,
    delete::{self, NodeArgs},
    join_token, moves, node_label_drain, write_progress,
};
use crate::{
    args::{YesArgs, declarations::Uses},
    context::{Context, fresh_request_id},
    failure::Failure,
    output,
};
use clap::Subcommand;
use holdfast_api::{ActRequest, routes};
use holdfast_types::{ByteSize, MilliCpu};

#[derive(Debug, Subcommand)]
pub enum NodesVerb {
    /// List nodes
    #[command(add = Uses::READ)]
    List,
    /// Drain a node: move its instances to other nodes, and place no new ones on it
    ///
    /// Returns at once. With --wait it returns when the node has no instances left. Processes with volumes stay, unless you
    /// pass --move-data.
    #[command(add = Uses::WRITE | Uses::WAIT)]
    Drain {
        /// The name or id of the node
        node: String,
        /// Also move its volumes, one app after the other, and wait until the node is empty
        #[arg(long)]
        move_data: bool,
        /// The node that gets the volumes [default: any that has room]
        #[arg(long, value_name = "NODE", requires = "move_data")]
        to: Option<String>,
        #[command(flatten)]
        options: moves::MoveOptions,
        #[command(flatten)]
        yes: YesArgs,
    },
    /// Set or remove labels of a node; the label `zone` names its zone
    #[command(add = Uses::WRITE)]
    Label {
        /// The name or id of the node
        node: String,
        /// NAME=VALUE sets a label, NAME- removes it
        #[arg(required = true, value_name = "LABEL", value_parser = node_label_drain::label_change)]
        changes: Vec<node_label_drain::LabelChange>,
    },
    /// Change settings of a node, such as its memory after you have resized the machine
    #[command(group(clap::ArgGroup::new("settings").required(true).multiple(true)))]
    #[command(add = Uses::WRITE)]
    Set {
        /// The name or id of the node
        node: String,
        /// The memory for instances, as in 7Gi
        #[arg(long, value_name = "SIZE", group = "settings")]
        memory: Option<ByteSize>,
        /// The CPU cores for instances, as in 2.5
        #[arg(long, value_name = "CORES", group = "settings", value_parser = cores)]
        cpu: Option<MilliCpu>,
        /// How many instances move at a time when the node is drained
        #[arg(long, value_name = "COUNT", group = "settings")]
        drain_parallel: Option<u32>,
    },
    /// Allow instances on a drained or disabled node again
    #[command(add = Uses::WRITE)]
    Activate {
        /// The name or id of the node
        node: String,
    },
    /// List the links between hosts, with round-trip time, loss and MTU
    #[command(add = Uses::READ)]
    Links,
    /// Replace the WireGuard key of a node; open connections continue
    #[command(add = Uses::WRITE)]
    RotateKey {
        /// The name or id of the node
        node: String,
    },
    /// Disable a node: stop its instances immediately, even if they cannot run elsewhere
    #[command(add = Uses::WRITE)]
    Disable(NodeArgs),
    /// Revoke a node whose host is compromised: cut it off for good, and list what it knew
    ///
    /// Its credential and its place in the overlay end at once, whatever its state. With --explain this only lists what
    /// the host knew, also after it is revoked.
    #[command(add = Uses::WRITE)]
    Revoke(NodeArgs),
    /// Confirm that offline nodes are switched off: all their instances are replaced, unique ones too
    #[command(add = Uses::WRITE)]
    ConfirmLost {
        /// The names or ids of the nodes; each is confirmed separately
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
        #[command(flatten)]
        why: OptionalReasonArgs,
    },
    /// Remove a disabled node and revoke its credential
    #[command(add = Uses::WRITE)]
    Remove(NodeArgs),
    /// Create a single-use join token, with which a machine becomes a node, a server or both
    #[command(add = Uses::WRITE)]
    JoinToken(join_token::JoinTokenArgs),
}

fn cores(text: &str) -> Result<MilliCpu, &'static str> {
    text.parse().ok().and_then(MilliCpu::from_cores).ok_or("expected a number of cores, as in 2.5")
}

/// Lists, drains, activates, or makes a join token.
pub async fn run(context: &Context, verb: Option<NodesVerb>) -> Result<(), Failure> {
    let done = match verb.unwrap_or(NodesVerb::List) {
        NodesVerb::List => return list(context).await,
        NodesVerb::Disable(args) => {
            return delete::node(context, "disable", routes::NODE_DISABLE, args).await;
        }
        NodesVerb::Revoke(args) => return revoke(context, args).await,
        NodesVerb::ConfirmLost { nodes, why } => return confirm_lost(context, nodes, why).await,
        NodesVerb::Remove(args) => return delete::node(context, "remove", routes::NODE_REMOVE, args).await,
        NodesVerb::Links => return super::node_links::list(context).await,
        NodesVerb::RotateKey { node } => context.write(routes::NODE_ROTATE_KEY, &[&node], &()).await?,
        NodesVerb::Drain { node, move_data: true, to, options, yes } => {
            return moves::drain(context, &node, to, &options, yes).await;
        }
        NodesVerb::Drain { options, .. } if options.is_given() => {
            let what = "--max-pause, --rate and --deadline are about the moves of volumes";
            return Err(Failure::usage(what, "the same command with --move-data"));
        }
        NodesVerb::Drain { node, .. } if context.is_wait_explicit => {
            return node_label_drain::drain_and_wait(context, &node).await;
        }
        NodesVerb::Drain { node, .. } => context.write(routes::NODE_DRAIN, &[&node], &()).await?,
        NodesVerb::Label { node, changes } => {
            context.write(routes::NODE_SETTINGS, &[&node], &node_label_drain::settings(changes)).await?
        }
        NodesVerb::Set { node, memory, cpu, drain_parallel } => {
            let settings = holdfast_api::NodeSettings { memory, cpu, drain_parallel, ..Default::default() };
            context.write(routes::NODE_SETTINGS, &[&node], &settings).await?
        }
        NodesVerb::Activate { node } => context.write(routes::NODE_ACTIVATE, &[&node], &()).await?,
        NodesVerb::JoinToken(args) => return join_token::run(context, args).await,
    };
    write_progress::print_receipt(context, done).await
}

/// Revokes a node, and then prints what its host knew: that may be more than the explanation had.
async fn revoke(context: &Context, NodeArgs { node, why }: NodeArgs) -> Result<(), Failure> {
    let command = format!("nodes revoke {}", quoted(&node));
    let path = routes::NODE_REVOKE.filled(&[&node]);
    let action = Action::for_request(&command, path.clone(), &why.reason).named(&node);
    let event = confirm::act(context, action, why.confirm).await?;
    if event.is_none() || !context.form.is_text() {
        return Ok(());
    }

    match context.client.explain_act(&path, fresh_request_id(), &ActRequest::default()).await {
        Ok(explained) => {
            output::outcome(&format!("What the host knew:\n{}", confirm_text::table(&explained.facts)));
        }
        Err(error) => output::note(&format!("note: cannot list what the host knew: {error}")),
    }
    output::note(&format!("next: rotate what it knew; to list it again: holdfast {command} --explain"));
    Ok(())
}

async fn confirm_lost(context: &Context, nodes: Vec<String>, why: OptionalReasonArgs) -> Result<(), Failure> {
    if nodes.len() > 1 && why.confirm.confirm.is_some() {
        return Err(Failure::usage(
            "a token confirms only one node",
            "holdfast nodes confirm-lost NODE --explain",
        ));
    }
    for node in nodes {
        let args = NodeArgs { node, why: why.clone() };
        delete::node(context, "confirm-lost", routes::NODE_CONFIRM_LOST, args).await?;
    }
    Ok(())
}

/// Prints the table of nodes, followed by notes about the nodes that need attention.
async fn list(context: &Context) -> Result<(), Failure> {
    let rows = context.rows(routes::NODES, &[]).await?;
    output::rows(context.form, &rows, context.client.time());
    super::node_links::print_errors(context, &rows);

    // Say why some columns are unknown, and why the instances of offline nodes are not replaced. Each of these reasons
    // is printed only once, even if several nodes have it.
    if let Some(why_unknown) = rows.iter().find_map(|row| row.unknown.as_ref()) {
        context.form.note(&format!("note: {why_unknown}"));
    }
    if let Some(why_not_replaced) = rows.iter().find_map(|row| row.held.as_ref()) {
        context.form.note(&format!("note: {why_not_replaced}"));
    }

    // The remaining notes are about single nodes.
    for unknown_volumes in rows.iter().filter_map(|row| row.unknown_volumes.as_ref()) {
        context.form.note(&format!("note: {unknown_volumes}"));
    }

    for row in &rows {
        if let Some(drain) = &row.drain {
            context.form.note(&format!("note: {}: {drain}", row.name));
        }
    }
    for row in &rows {
        let fault = row.fault().map(|fault| fault.to_string());
        for why in [&fault, &row.outdated, &row.throttled].into_iter().flatten() {
            context.form.note(&format!("note: {}: {why}", row.name));
        }
    }
    Ok(())
}
