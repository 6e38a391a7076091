//! The permissions of each role.
//!
//! ```text
//!   token or session ─▶ Role ─▶ Permission ◀─ the operation
//! ```
//! An operation requires one [`Permission`], and [`PermissionRoles::roles`] lists the roles that have it. Everything else is denied.
//! `docs/access.md` is generated from both; a test keeps it equal.
//!
//! `cannot_grant_more_than_own_permissions`: a role can be assigned or removed only by a role with all of its permissions, see
//! [`covers`].

pub(crate) use crate::roles::to_api;
use Permission::{
    Arrange, Configure, Deploy, Enlarge, Govern, Guarded, Operate, Own, Read, ReadAccess, ReadLogs,
    ReadServer, Review,
};
pub(crate) use holdfast_api::operation::Permission;
use holdfast_api::{
    TokenRole,
    operation::{Access, Declared},
    routes,
};
use holdfast_domain::Role;
use std::fmt::Write as _;

/// The roles of users and programs, from most to fewest permissions.
pub(crate) const PEOPLE: [Role; 6] =
    [Role::Owner, Role::Admin, Role::Operator, Role::Developer, Role::Viewer, Role::Auditor];

/// The roles of a permission.
pub(crate) trait PermissionRoles {
    fn roles(self) -> &'static [Role];

    fn is_of(&self, role: Role) -> bool;

    /// As text: `owner, admin or operator`.
    fn holders(self) -> String;
}

impl PermissionRoles for Permission {
    fn roles(self) -> &'static [Role] {
        use Role::{Admin, Auditor, Developer, Operator, Owner, Viewer};
        match self {
            Read | Own | Review => &PEOPLE,
            ReadLogs => &[Owner, Admin, Operator, Developer, Viewer],
            ReadServer => &[Owner, Admin, Operator, Auditor],
            ReadAccess => &[Owner, Admin, Auditor],
            Deploy | Configure => &[Owner, Admin, Operator, Developer],
            Operate | Guarded | Arrange => &Role::OPERATORS,
            Govern => &[Owner, Admin],
            Enlarge => &[Owner],
        }
    }

    fn is_of(&self, role: Role) -> bool {
        self.roles().contains(&role)
    }

    fn holders(self) -> String {
        let names: Vec<&str> = self.roles().iter().map(|role| name(*role)).collect();
        match names.split_last() {
            Some((last, [])) => (*last).to_owned(),
            Some((last, others)) => format!("{} or {last}", others.join(", ")),
            None => String::new(),
        }
    }
}

/// Whether the role `giver` may assign or remove the role `given`.
pub(crate) fn covers(grantor: Role, given: Role) -> bool {
    PEOPLE.contains(&given) && Permission::ALL.iter().all(|each| !each.is_of(given) || each.is_of(grantor))
}

pub(crate) const fn from_api(role: TokenRole) -> Role {
    match role {
        TokenRole::Owner => Role::Owner,
        TokenRole::Admin => Role::Admin,
        TokenRole::Operator => Role::Operator,
        TokenRole::Developer => Role::Developer,
        TokenRole::Viewer => Role::Viewer,
        TokenRole::Auditor => Role::Auditor,
    }
}

pub(crate) fn name(role: Role) -> &'static str {
    to_api(role).map_or("machine", TokenRole::as_str)
}

/// Whether this role has access to an operation.
pub fn may(role: TokenRole, operation: &Declared) -> bool {
    match operation.access {
        Access::Open => true,
        Access::May(permission) => permission.is_of(from_api(role)),
        Access::Node => false,
    }
}

/// The roles that this role may assign, from most to fewest permissions.
pub fn given_by(role: TokenRole) -> Vec<TokenRole> {
    TokenRole::ALL.into_iter().filter(|given| covers(from_api(role), from_api(*given))).collect()
}

/// `docs/access.md`: operations by role.
pub fn access() -> String {
    let mut text = String::from(
        "# Permissions by role\n\n\
         Generated from the declared operations with `UPDATE_ACCESS=1`. Anything not marked is denied.\n\
         `node` is a node's credential, valid for that node only. `all` needs no credential.\n\n\
         | method | path | what | owner | admin | operator | developer | viewer | auditor | node | all |\n\
         |---|---|---|---|---|---|---|---|---|---|---|\n",
    );
    for row in routes::ALL {
        let people =
            PEOPLE.map(|role| matches!(row.access, Access::May(permission) if permission.is_of(role)));
        let marks = people.into_iter().chain([row.access == Access::Node, row.access == Access::Open]);
        let marks: String = marks.map(|may| if may { " yes |" } else { " |" }).collect();
        writeln!(text, "| {} | `{}` | {} |{marks}", row.method, row.path, row.summary)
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
        assert_eq!(has(Role::Developer), [Read, ReadLogs, Deploy, Own, Configure, Review]);
        assert_eq!(has(Role::Viewer), [Read, ReadLogs, Own, Review]);
        assert_eq!(has(Role::Auditor), [Read, ReadServer, ReadAccess, Own, Review]);
        assert_eq!(Permission::Configure.roles(), holdfast_domain::state::WRITERS, "as the domain has it");
        for machine in [Role::Join, Role::Node, Role::MemberJoin] {
            assert_eq!(has(machine), []);
        }
    }

    #[test]
    fn cannot_grant_more_than_own_permissions() {
        for role in PEOPLE {
            assert!(covers(Role::Owner, role), "{role:?}");
            assert!(covers(role, role), "{role:?}");
            assert_eq!(covers(Role::Admin, role), role != Role::Owner, "{role:?}");
        }
        for (grantor, given) in [
            (Role::Operator, Role::Auditor),
            (Role::Developer, Role::Operator),
            (Role::Viewer, Role::Auditor),
            (Role::Auditor, Role::Viewer),
            (Role::Owner, Role::Node),
            (Role::Owner, Role::MemberJoin),
        ] {
            assert!(!covers(grantor, given), "{grantor:?} {given:?}");
        }
    }
}
