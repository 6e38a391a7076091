//! The names of a node and of its roles, for `nodes join-token` and for the roles themselves.

use holdfast_types::{Name, plan::NodeRole};

/// The machine's host name as the name of a node.
pub fn host_name() -> Name {
    let raw = rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase();
    let first = raw.split('.').next().unwrap_or_default();
    let text: String =
        first.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).take(63).collect();
    text.trim_matches('-').parse().unwrap_or_else(|_| "node".parse().expect("a valid name"))
}

/// The subcommand of a role.
pub const fn role_name(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Agent => "agent",
        NodeRole::Edge => "edge",
    }
}

/// What a machine that joins can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MachineRole {
    /// A member of the control plane.
    Server,
    Node(NodeRole),
}

impl MachineRole {
    /// The role's subcommand.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Node(role) => role_name(role),
        }
    }
}

/// The roles of a node among these.
pub fn node_roles(roles: &[MachineRole]) -> Vec<NodeRole> {
    let all = [NodeRole::Agent, NodeRole::Edge];
    all.into_iter().filter(|role| roles.contains(&MachineRole::Node(*role))).collect()
}

/// Parses the name of a role.
pub fn parse_role(text: &str) -> Result<MachineRole, &'static str> {
    let all = [MachineRole::Server, MachineRole::Node(NodeRole::Agent), MachineRole::Node(NodeRole::Edge)];
    let known = all.into_iter().find(|role| role.name() == text);
    known.ok_or("the roles are server, agent and edge")
}
