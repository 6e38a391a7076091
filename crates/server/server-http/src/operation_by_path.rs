//! Finds the declaration of an operation (see [`holdfast_api::routes`]) by method and path.

use holdfast_api::{operation::Declared, routes};
use std::{collections::HashMap, sync::LazyLock};

/// The operation of a method and a declared path. `HEAD` is the same as `GET`.
pub(crate) fn row(method: &str, path: &str) -> Option<&'static Declared> {
    let method = if method == "HEAD" { "GET" } else { method };
    of_path(path).iter().find(|row| row.method == method).copied()
}

/// The declared path, if an operation has it.
pub(crate) fn mounted(path: &str) -> Option<&'static str> {
    of_path(path).first().map(|row| row.path)
}

/// The operations of a path. Cached, since every request needs them.
fn of_path(path: &str) -> &'static [&'static Declared] {
    static PATHS: LazyLock<HashMap<&str, Vec<&Declared>>> = LazyLock::new(|| {
        let mut paths = HashMap::<_, Vec<_>>::new();
        routes::ALL.iter().for_each(|row| paths.entry(row.path).or_default().push(row));
        paths
    });
    PATHS.get(path).map_or(&[], Vec::as_slice)
}

/// The methods of a path, for the `Allow` header.
pub(crate) fn methods(path: &str) -> String {
    let methods: Vec<&str> = of_path(path).iter().map(|row| row.method).collect();
    methods.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::permissions::PermissionRoles as _;
    use holdfast_api::operation::{
        Access::{May, Node, Open},
        Permission::{Arrange, Read, ReadAccess, ReadLogs, ReadServer},
    };

    #[test]
    fn node_paths_hold_only_node_operations_and_require_node() {
        for row in routes::ALL {
            assert_eq!(row.access == Node, row.path.starts_with("/v1/node/"), "{}", row.path);
        }
    }

    #[test]
    fn webhook_creators_may_read_deliveries() {
        for path in [routes::WEBHOOKS.path(), routes::WEBHOOK_DELIVERIES.path()] {
            let May(reading) = row("GET", path).expect("an operation").access else { panic!("{path}") };
            assert!(Arrange.roles().iter().all(|role| reading.is_of(*role)), "{path}");
        }
    }

    #[test]
    fn writes_need_write_access_except_enroll_login_and_report() {
        let reads = [Read, ReadLogs, ReadServer, ReadAccess];
        for row in routes::ALL.iter().filter(|row| row.method != "GET") {
            let changes = match row.access {
                May(permission) => !reads.contains(&permission) || row.path == routes::CONFIG_CLIENTS.path(),
                Node => true,
                Open => [
                    routes::ENROL.path(),
                    routes::LOGIN.path(),
                    routes::LOGIN_ENROL.path(),
                    routes::LOGIN_CODE_RECORD.path(),
                    routes::GIT_NOTIFY.path(),
                ]
                .contains(&row.path),
            };
            assert!(changes, "{} {}", row.method, row.path);
        }
    }
}
