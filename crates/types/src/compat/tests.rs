use super::*;
use crate::manifest::schema;
use serde_json::json;

/// An app with these keys in its process, and these at the top.
fn manifest(process: Value, mut top: Value) -> Manifest {
    top["app"] = json!("shop");
    top["image"] = json!({ "ref": "shop:1" });
    top["processes"] = json!({ "web": process, "db": {} });
    serde_json::from_value(top).expect("a manifest")
}

/// A key keeps its format for ever, and a new one gets the newest.
#[test]
#[allow(clippy::disallowed_methods, reason = "the test writes its golden file")]
fn every_manifest_key_has_its_format() {
    let schema = schema::json_schema();
    let mut wanted = Vec::new();
    for (key, own) in schema::keys(&schema) {
        let values = schema::values(own);
        wanted.extend(values.iter().chain(values.first().map(|_| &"")).map(|value| format!("{key}={value}")));
        wanted.push(key);
    }
    let is_gone = |(key, format): &(&&str, &u32)| {
        **format < limits::EVENT_FORMAT && !wanted.iter().any(|it| it == **key)
    };
    assert_eq!(KEYS.iter().find(is_gone), None, "stored manifests have this key");
    let mut lines: Vec<_> = wanted.iter().map(|key| (format_of(key), key)).collect();
    lines.sort();
    let text: String = lines.iter().map(|(format, key)| format!("{format} {key}\n")).collect();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/compat/manifest_keys.txt");
        return std::fs::write(path, text).expect("it can be written");
    }
    let new: Vec<_> = wanted.iter().filter(|key| !KEYS.contains_key(key.as_str())).collect();
    assert!(
        text == include_str!("manifest_keys.txt"),
        "new keys: {new:?}. If a release reads format {}, raise EVENT_FORMAT. Then set UPDATE_GOLDEN=1",
        limits::EVENT_FORMAT
    );
}

#[test]
fn servers_need_the_format_of_the_newest_key_or_value() {
    let port = json!({ "ports": [{ "name": "http", "port": 80 }] });
    let route =
        |mode| json!({ "routes": [{ "host": "a.example", "process": "web", "port": "http", "mode": mode }] });
    let volume = json!({ "volumes": [{ "name": "data", "process": "db", "path": "/data", "size": "1Gi" }] });
    for (process, top, format, path) in [
        (port.clone(), route("tls"), 1, ""),
        (json!({ "init": false, "env": { "user": "a", "a.b": "http" } }), json!({}), 2, ""),
        (port, route("http"), 4, "routes[0].mode = \"http\""),
        (json!({ "placement": { "require": { "disk": "ssd" } } }), json!({}), 4, "processes.web.placement"),
        (json!({}), volume, 5, "volumes[0]"),
        (json!({ "user": "app" }), json!({}), 7, "processes.web.user"),
        (json!({ "health": { "type": "none" } }), json!({}), 7, "processes.web.health.type = \"none\""),
        (json!({ "args": ["${secrets.KEY}"] }), json!({}), 7, "processes.web.args[0]"),
        (json!({}), json!({ "tasks": { "job": {} } }), 7, "tasks"),
        (json!({ "runtime": "container", "init": false }), json!({}), 2, ""),
        (json!({ "runtime": "microvm" }), json!({}), 8, "processes.web.runtime"),
    ] {
        let need = manifest(process, top).need();
        assert!(need.format == format && (format <= 2 || need.path == path), "{need:?}, not {format} {path}");
    }
}

#[test]
fn older_servers_take_only_small_stacks() {
    let need = |count: usize| {
        let tasks: serde_json::Map<_, _> = (0..count).map(|nth| (format!("t{nth}"), json!({}))).collect();
        manifest(json!({}), json!({ "tasks": tasks })).need().format
    };
    assert_eq!((need(SMALL_STACK), need(SMALL_STACK + 1)), (STACKS_FORMAT, LARGE_STACKS_FORMAT));
}

#[test]
fn agents_need_only_what_their_instance_uses() {
    let needs = |process: Value| {
        let manifest = manifest(process, json!({ "tasks": { "job": {} } }));
        ["web", "db", "job"]
            .map(|name| manifest.agent_need(&name.parse().expect("a name")).format > UNSTATED_FORMAT)
    };
    assert_eq!(
        needs(json!({ "image": "web:1", "depends_on": ["db"], "aliases": ["www"] })),
        [false, false, true]
    );
    assert_eq!(needs(json!({ "tmpfs": { "/tmp": "1Mi" } })), [true, false, true]);
    assert_eq!(needs(json!({ "env": { "KEY": "${secrets.KEY}" } })), [true, false, true]);
}
