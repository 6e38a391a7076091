//! The differences between manifests.

use holdfast_api::Difference;
use holdfast_resources_apps::manifest_diff::{
    compare, declared_changes, leaves::Flat, login_warnings, lost_protection_warnings, range_warnings,
};
use holdfast_types::manifest::{Manifest, Route};

#[test]
fn warns_of_open_route_around_allowed_ranges() {
    use serde_json::json;
    let route = |host: &str, path: &str| json!({ "host": host, "path": path, "process": "web", "port": 80 });
    let mut admin = route("a.test", "/admin");
    let mut api = route("a.test", "/api");
    admin["allow_from"] = json!(["192.0.2.0/24"]);
    api["http"] = json!({ "strip_path": true });
    let on = |mode: &str| json!({ "mode": mode, "listen": 10_000, "process": "web", "port": 80 });
    for (other, count) in [
        (route("a.test", "/"), 0),
        (route("www.a.test", "/"), 1),
        (route("www.a.test", "/blog"), 0),
        (api, 1),
        (on("tcp"), 1),
        (on("udp"), 0),
    ] {
        let routes: Vec<Route> = serde_json::from_value(json!([admin, other])).expect("routes");
        assert_eq!(range_warnings(&routes).len(), count, "{other}");
    }
}

#[test]
fn warns_when_a_route_loses_its_password_or_ranges() {
    use serde_json::json;
    let route = |host: &str, path: &str| json!({ "host": host, "path": path, "process": "web", "port": 80 });
    let mut with_ranges = route("a.test", "/admin");
    with_ranges["allow_from"] = json!(["192.0.2.0/24"]);
    let mut with_both = with_ranges.clone();
    with_both["basic_auth"] = json!({ "user": "team", "secret": "SITE" });
    let before: Vec<Route> = serde_json::from_value(json!([with_both])).expect("routes");
    for (after, count) in [
        (json!([with_both, route("a.test", "/")]), 0),
        (json!([with_ranges]), 1),
        (json!([route("a.test", "/admin")]), 2),
        (json!([route("a.test", "/")]), 2),
        (json!([route("b.test", "/admin")]), 0),
    ] {
        let routes: Vec<Route> = serde_json::from_value(after.clone()).expect("routes");
        assert_eq!(lost_protection_warnings(&before, &routes).len(), count, "{after}");
    }
}

#[test]
fn warns_of_an_open_route_among_logins_and_of_a_monitor_that_is_kept_out() {
    use serde_json::{Value, json};

    let private = json!({ "host": "a.test", "process": "web", "login": true });
    let open = json!({ "host": "b.test", "process": "api" });
    let mut sleepy = private.clone();
    sleepy["while_asleep"] = json!([{ "path": "/health", "status": 200 }]);
    let mut monitored = sleepy.clone();
    monitored["public_paths"] = json!(["/health"]);

    for (before, after, count) in [
        (json!([private]), json!([private, open]), 1),
        (json!([]), json!([private, open]), 0),
        (json!([private]), json!([sleepy]), 1),
        (json!([sleepy]), json!([sleepy]), 0),
        (json!([sleepy]), json!([monitored]), 0),
    ] {
        let [before, after] = [before, after]
            .map(|routes: Value| serde_json::from_value::<Vec<Route>>(routes).expect("routes"));
        assert_eq!(login_warnings(&before, &after).len(), count, "{after:?}");
    }
}

fn leaves(text: &str) -> Flat {
    text.split_whitespace()
        .filter_map(|leaf| leaf.split_once('='))
        .map(|(k, v)| (k.into(), v.into()))
        .collect()
}

fn shown(before: &str, after: &str) -> Vec<String> {
    let show = |d: Difference| {
        format!("{}:{}>{}", d.path, d.before.unwrap_or_default(), d.after.unwrap_or_default())
    };
    compare(&leaves(before), &leaves(after)).into_iter().map(show).collect()
}

#[test]
fn diff_omits_unchanged_and_keeps_manifest_order() {
    assert!(shown("a=1 b=2", "a=1 b=2").is_empty());
    assert_eq!(shown("", "b=1 a=2"), ["b:>1", "a:>2"]);
    assert_eq!(shown("a=1 x=9 b=2 y=8", "a=1 b=3 c=4"), ["x:9>", "b:2>3", "c:>4", "y:8>"]);
}

#[test]
fn unequal_manifests_always_have_a_difference() {
    let with = |keys: &str| -> Manifest {
        toml::from_str(&format!("app = 'shop'\nimage.ref = 'shop:1'\n[processes.web]\n{keys}")).expect(keys)
    };
    let [one, two] = ["{ name = 'a', port = 1 }", "{ name = 'b', port = 2 }"];
    let ports = format!("ports = [{one}, {two}]");
    let swapped = format!("ports = [{two}, {one}]");
    let all = ["", "replicas = 2", "args = ['a b']", "args = ['a', 'b']", "user = 'app'", &ports, &swapped]
        .map(with);
    for (before, after) in all.iter().flat_map(|before| all.iter().map(move |after| (before, after))) {
        assert_eq!(declared_changes(before, after).is_empty(), before == after, "{before:?}\n{after:?}");
    }
}
