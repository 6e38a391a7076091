//! Tests of the actions of all pages, and what the tests of single pages share.

use super::{find, menu_path};
use crate::{actions::Action, form_fields::FormData, pages};
use holdfast_api::routes;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The action with a key that exists.
pub(crate) fn action(key: &str) -> &'static Action {
    find(key).unwrap_or_else(|| panic!("no action {key}"))
}

pub(crate) fn form(pairs: &[(&str, &str)]) -> FormData {
    FormData(pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
}

#[test]
fn action_maps_to_api_call_and_cli_command() {
    for (key, fields, path, body, command) in [
        (
            "scale",
            &[("app", "shop"), ("env", "prod"), ("process", "web"), ("replicas", " 3 ")][..],
            "/v1/orgs/main/apps/shop/envs/prod/scale",
            json!({ "process": "web", "replicas": 3 }),
            "holdfast scale web=3 --app shop --env prod",
        ),
        (
            "restart",
            &[("app", "shop"), ("env", "prod"), ("process", "")],
            "/v1/orgs/main/apps/shop/envs/prod/restart",
            json!({}),
            "holdfast restart --app shop --env prod",
        ),
        (
            "stop",
            &[("app", "shop"), ("env", "prod"), ("process", "")],
            "/v1/orgs/main/apps/shop/envs/prod/stop",
            json!({ "processes": [] }),
            "holdfast stop --app shop --env prod",
        ),
        (
            "start",
            &[("app", "shop"), ("env", "prod"), ("process", "web")],
            "/v1/orgs/main/apps/shop/envs/prod/start",
            json!({ "processes": ["web"] }),
            "holdfast start web --app shop --env prod",
        ),
        (
            "delete-env",
            &[("app", "shop"), ("env", "prod"), ("reason", "over")],
            "/v1/orgs/main/apps/shop/envs/prod/delete",
            json!({ "reason": "over" }),
            "holdfast envs delete prod --app shop --reason over",
        ),
        (
            "delete-app",
            &[("app", "shop"), ("env", "prod"), ("reason", " ")],
            "/v1/orgs/main/apps/shop/delete",
            json!({ "reason": "" }),
            "holdfast apps delete shop",
        ),
        (
            "promote",
            &[("node", "two"), ("reason", "it's gone"), ("acknowledge", "lost: 3")],
            "/v1/cluster/promote",
            json!({ "node": "two", "reason": "it's gone", "acknowledge": ["lost: 3"] }),
            r"holdfast cluster promote two --reason 'it'\''s gone'",
        ),
        (
            "set-memory",
            &[("app", "shop"), ("env", "prod"), ("process", "web"), ("memory", "default")],
            "/v1/orgs/main/apps/shop/envs/prod/memory",
            json!({ "caps": { "web": null } }),
            "holdfast scale web --memory default --app shop --env prod",
        ),
        // A field never becomes another path.
        (
            "drain",
            &[("node", "../../x?y")],
            "/v1/nodes/..%2F..%2Fx%3Fy/drain",
            Value::Null,
            "holdfast nodes drain '../../x?y'",
        ),
    ] {
        let action = action(key);
        let form = form(fields);
        assert_eq!(action.path(&form, "main"), path);
        assert_eq!(action.request_body(&form), body, "{key}");
        assert_eq!(action.command_line(&form), command);
    }
}

#[test]
fn database_is_restored_only_to_a_valid_time() {
    let restore = action("restore-database");
    for time in ["2000-02-29 00:01:05", "2000-02-29T00:01:05Z", "2000-02-29 00:01:05 UTC"] {
        let form = form(&[("at", time), ("reason", "a dropped table")]);
        assert_eq!(restore.fault(&form), None);
        assert_eq!(
            restore.request_body(&form),
            json!({ "at": 951_782_465_000_u64, "reason": "a dropped table" })
        );
    }
    for text in ["", "yesterday", "2000-02-29"] {
        assert!(restore.fault(&form(&[("at", text)])).is_some(), "{text:?}");
    }
}

#[test]
fn scale_takes_several_processes() {
    let form = form(&[
        ("app", "shop"),
        ("env", "prod"),
        ("process", "web"),
        ("replicas", "3"),
        ("others", "worker=2 mail=0"),
    ]);
    let body = json!({ "process": "web", "replicas": 3, "others": { "worker": 2, "mail": 0 } });
    assert_eq!(action("scale").request_body(&form), body);
    assert_eq!(
        action("scale").command_line(&form),
        "holdfast scale web=3 --app shop --env prod worker=2 mail=0"
    );
}

#[test]
fn actions_have_unique_keys_and_deletes_need_confirmation() {
    let all: Vec<_> = pages::ACTIONS.iter().flat_map(|(_, actions)| *actions).collect();
    let keys: BTreeSet<_> = all.iter().map(|action| action.key).collect();
    assert_eq!(keys.len(), all.len());
    let named = ["app", "env", "node", "name", "namespace", "channel", "host"].map(|name| (name, "x"));
    for action in all {
        let verb = action.title.split(' ').next().expect("a verb");
        let deletes =
            action.is_guarded() && ["Delete", "Disable", "Revoke", "Remove", "Confirm"].contains(&verb);
        let restores = action.operation.path == routes::VOLUME_RESTORE.path();
        assert_eq!(!action.name_to_confirm(&form(&named)).is_empty(), deletes || restores, "{}", action.key);
        assert!(
            !action.note.is_empty()
                && action.command.matches('{').count() == action.command.matches('}').count()
        );
        assert!(crate::menu::menu_title(menu_path(action.key)).is_some(), "{}", action.key);
    }
}
