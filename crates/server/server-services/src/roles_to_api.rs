//! Converts roles from the domain to the API.

use holdfast_api::TokenRole;
use holdfast_domain::Role;

/// Converts a role. The API has none for nodes and join tokens.
pub const fn to_api(role: Role) -> Option<TokenRole> {
    Some(match role {
        Role::Owner => TokenRole::Owner,
        Role::Admin => TokenRole::Admin,
        Role::Operator => TokenRole::Operator,
        Role::Developer => TokenRole::Developer,
        Role::Viewer => TokenRole::Viewer,
        Role::Auditor => TokenRole::Auditor,
        Role::Visitor => TokenRole::Visitor,
        Role::Join | Role::Node | Role::MemberJoin => return None,
    })
}
