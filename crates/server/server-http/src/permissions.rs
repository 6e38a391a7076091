//! The permissions of each role.
//!
//! ```text
//!   token or session ─▶ Role ─▶ Permission ◀─ the operation
//! ```
//! An operation requires one [`Permission`], and [`PermissionRoles::roles`] lists the roles that have it. Everything else is denied.
//! `docs/reference/access.md` is generated from both; a test keeps it equal.
//!
//! `cannot_grant_more_than_own_permissions`: a role can be assigned or removed only by a role with all of its permissions, see
//! [`Role::covers`]. Where a role applies is in [`crate::scopes`].

pub use holdfast_api::operation::Permission;
pub use holdfast_server_services::roles_to_api::to_api;

use Permission::{
    Arrange, Configure, Deploy, Enlarge, Exec, Govern, Guarded, Operate, Own, Read, ReadAccess, ReadLogs,
    ReadServer, Review, Visit,
};
use holdfast_api::{
    RoleRow, TokenRole,
    operation::{Access, Declared, Reach},
    routes,
};
use holdfast_domain::Role;
use holdfast_types::RoleScope;
use std::fmt::Write as _;

/// The roles of a permission.
pub trait PermissionRoles {
    fn roles(self) -> &'static [Role];

    fn is_of(&self, role: Role) -> bool;

    /// The roles as text, with `conjunction` before the last: `owner, admin or operator`.
    fn holders(self, conjunction: &str) -> String;
}

impl PermissionRoles for Permission {
    fn roles(self) -> &'static [Role] {
        use Role::{Admin, Auditor, Developer, Operator, Owner, Viewer};
        match self {
            Own | Visit => &Role::PEOPLE,
            Read | Review => &Role::READERS,
            ReadLogs => &[Owner, Admin, Operator, Developer, Viewer],
            ReadServer => &[Owner, Admin, Operator, Auditor],
            ReadAccess => &[Owner, Admin, Auditor],
            Deploy | Configure | Exec => &[Owner, Admin, Operator, Developer],
            Operate | Guarded | Arrange => &Role::OPERATORS,
            Govern => &[Owner, Admin],
            Enlarge => &[Owner],
        }
    }

    fn is_of(&self, role: Role) -> bool {
        self.roles().contains(&role)
    }

    fn holders(self, conjunction: &str) -> String {
        let names: Vec<&str> = self.roles().iter().map(|role| name(*role)).collect();
        match names.split_last() {
            Some((last, [])) => (*last).to_owned(),
            Some((last, others)) => format!("{} {conjunction} {last}", others.join(", ")),
            None => String::new(),
        }
    }
}

/// The role with the fewest permissions that has this one, and all of those of `held`.
pub(crate) fn least(permission: Permission, held: Option<Role>) -> Role {
    let mut roles = permission.roles().iter().rev().copied();
    let least_role = match held {
        Some(held) => roles.find(|role| role.covers(held)),
        None => roles.find(|role| *role != Role::Auditor),
    };
    least_role.unwrap_or(Role::Owner)
}

pub const fn from_api(role: TokenRole) -> Role {
    match role {
        TokenRole::Owner => Role::Owner,
        TokenRole::Admin => Role::Admin,
        TokenRole::Operator => Role::Operator,
        TokenRole::Developer => Role::Developer,
        TokenRole::Viewer => Role::Viewer,
        TokenRole::Auditor => Role::Auditor,
        TokenRole::Visitor => Role::Visitor,
    }
}

fn name(role: Role) -> &'static str {
    to_api(role).map_or("machine", TokenRole::as_str)
}

/// Whether one of these roles has access to an operation, on some scope of the kind that it needs.
pub fn may(roles: &[RoleRow], operation: &Declared) -> bool {
    let Access::May(permission) = operation.access else { return operation.access == Access::Open };
    let needed_kind = scope_of(operation);
    roles.iter().any(|row| permission.is_of(from_api(row.role)) && is_of_kind(&row.on, needed_kind))
}

/// Whether a role on this scope applies to some scope of a kind that [`scope_of`] returns.
fn is_of_kind(scope: &RoleScope, kind: &str) -> bool {
    if kind == ANY {
        return true;
    }
    match scope {
        RoleScope::Cluster => kind == CLUSTER,
        RoleScope::Org(_) => kind != CLUSTER,
        RoleScope::App(..) => kind == "app" || kind == "environment",
        RoleScope::Env(..) | RoleScope::Previews(..) | RoleScope::Preview(..) => kind == "environment",
        RoleScope::Namespace(..) => kind == "namespace",
    }
}

const ANY: &str = "any";
const CLUSTER: &str = "cluster";

/// The kind of scope on which an operation needs a role.
fn scope_of(operation: &Declared) -> &'static str {
    let kinds = [("{env}", "environment"), ("{app}", "app"), ("{namespace}", "namespace"), ("{org}", "org")];
    let named = kinds.into_iter().find(|(parameter, _)| operation.path.contains(parameter));
    match (operation.access, operation.reach, named) {
        (Access::Open | Access::Node, ..) => "",
        (_, Reach::Filtered, _) => ANY,
        (_, Reach::Path, Some((_, kind))) => kind,
        _ => CLUSTER,
    }
}

/// The roles that this role may assign, from most to fewest permissions.
pub fn given_by(role: TokenRole) -> Vec<TokenRole> {
    TokenRole::ALL.into_iter().filter(|given| from_api(role).covers(from_api(*given))).collect()
}

/// `docs/reference/access.md`: operations by role.
pub fn access() -> String {
    let mut text = String::from(
        "# Permissions by role\n\n\
         Generated from the declared operations with `UPDATE_ACCESS=1`. Anything not marked is denied.\n\
         `node` is a node's credential, valid for that node only. `all` needs no credential.\n\
         The role must be held on the scope that the path names, or on one that contains it; with `any`, the answer has only\n\
         what is within the caller's scopes ([roles.md](roles.md)).\n\n\
         | method | path | what | scope | owner | admin | operator | developer | viewer | auditor | visitor | node | all |\n\
         |---|---|---|---|---|---|---|---|---|---|---|---|---|\n",
    );
    for row in routes::ALL {
        let people =
            Role::PEOPLE.map(|role| matches!(row.access, Access::May(permission) if permission.is_of(role)));
        let marks = people.into_iter().chain([row.access == Access::Node, row.access == Access::Open]);
        let marks: String = marks.map(|may| if may { " yes |" } else { " |" }).collect();
        writeln!(text, "| {} | `{}` | {} | {} |{marks}", row.method, row.path, row.summary, scope_of(row))
            .expect("writing to a string cannot fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_have_expected_permissions() {
        let has = |role| Permission::ALL.into_iter().filter(|each| each.is_of(role)).collect::<Vec<_>>();
        assert_eq!(has(Role::Owner), Permission::ALL);
        assert_eq!(has(Role::Developer), [Read, ReadLogs, Deploy, Own, Configure, Review, Exec, Visit]);
        assert_eq!(has(Role::Viewer), [Read, ReadLogs, Own, Review, Visit]);
        assert_eq!(has(Role::Auditor), [Read, ReadServer, ReadAccess, Own, Review, Visit]);
        assert_eq!(has(Role::Visitor), [Own, Visit]);
        assert_eq!(Permission::Configure.roles(), holdfast_domain::state::WRITERS, "as the domain has it");
        for machine in [Role::Join, Role::Node, Role::MemberJoin] {
            assert_eq!(has(machine), []);
        }
    }

    #[test]
    fn cannot_grant_more_than_own_permissions() {
        for (grantor, given) in
            Role::PEOPLE.into_iter().flat_map(|grantor| Role::PEOPLE.map(|given| (grantor, given)))
        {
            let has_all = Permission::ALL.iter().all(|each| !each.is_of(given) || each.is_of(grantor));
            assert_eq!(grantor.covers(given), has_all, "{grantor} {given}");
        }
        assert!(!Role::Owner.covers(Role::Node) && !Role::Owner.covers(Role::MemberJoin));
    }
}
