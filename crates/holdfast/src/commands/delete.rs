//! Guarded actions on apps, environments and nodes: delete, disable, remove.

use super::confirm::{self, Action, OptionalReasonArgs, quoted};
use crate::{context::Context, failure::Failure};
use clap::Args;
use holdfast_api::operation::{Act, PathParams};
use holdfast_types::Name;

#[derive(Clone, Debug, Args)]
pub struct DeleteArgs {
    /// The name
    pub name: Name,
    #[command(flatten)]
    pub why: OptionalReasonArgs,
}

/// Whether a deletion keeps anything.
#[derive(Clone, Copy, Debug, Args)]
pub struct PurgeArgs {
    /// Free the disk space now, and keep nothing for `holdfast undelete`; needs an owner or a fresh login
    #[arg(long)]
    purge: bool,
}

impl PurgeArgs {
    /// What the choice adds to a command line.
    pub const fn flag(self) -> &'static str {
        if self.purge { " --purge" } else { "" }
    }

    /// Adds the choice to a request. Servers of version 1.0 refuse the field, so it is left out unless it is set.
    pub fn add_to(self, mut action: Action) -> Action {
        if self.purge {
            action.body["purge"] = true.into();
        }
        action
    }
}

#[derive(Clone, Debug, Args)]
pub struct NodeArgs {
    /// The name or id of the node
    pub node: String,
    #[command(flatten)]
    pub why: OptionalReasonArgs,
}

/// `nodes disable NODE` and `nodes remove NODE`
pub async fn node(
    context: &Context,
    verb: &str,
    operation: Act,
    NodeArgs { node, why }: NodeArgs,
) -> Result<(), Failure> {
    run(context, &format!("nodes {verb} {}", quoted(&node)), operation, &[&node], why).await
}

/// Explains and confirms an operation, and runs it. `command` is its command line. A person confirms with the last
/// name of the path.
pub(super) async fn run(
    context: &Context,
    command: &str,
    operation: Act,
    path: PathParams<'_>,
    why: OptionalReasonArgs,
) -> Result<(), Failure> {
    let action = Action::for_request(command, operation.filled(path), &why.reason);
    let action = action.named(path.last().expect("the path names what the action is about"));
    confirm::run(context, action, why.confirm).await
}
