//! An app of several images, which declare their ports, checks and volumes themselves.

use crate::support::line_with;
use holdfast_golden::assert_wording;
use holdfast_testkit::{Debian, Platform, Target, get_blocking, oci::digest, program};
use serde_json::{Value, json};
use std::{fs, path::Path, time::Duration};

/// Tags the first image of a layout with another configuration. umoci cannot set a health check.
fn configure(layout: &Path, tag: &str, config: Value) {
    let read = |path: &Path| serde_json::from_slice::<Value>(&fs::read(path).expect("a file")).expect("JSON");
    let blob =
        |entry: &Value| layout.join("blobs").join(entry["digest"].as_str().expect("one").replace(':', "/"));
    let write = |entry: &mut Value, content: &Value| {
        let text = content.to_string();
        entry["digest"] = json!(digest(text.as_bytes()));
        entry["size"] = json!(text.len());
        fs::write(blob(entry), text).expect("written");
    };
    let mut index = read(&layout.join("index.json"));
    let mut entry = index["manifests"][0].clone();
    let mut manifest = read(&blob(&entry));
    let mut document = read(&blob(&manifest["config"]));
    document["config"] = config;
    write(&mut manifest["config"], &document);
    write(&mut entry, &manifest);
    entry["annotations"] = json!({ "org.opencontainers.image.ref.name": tag });
    index["manifests"].as_array_mut().expect("a list").push(entry);
    fs::write(layout.join("index.json"), index.to_string()).expect("written");
}

#[test]
fn failed_healthcheck_of_one_image_leaves_the_rest_serving() {
    let dir = tempfile::tempdir().expect("a directory");
    let layout = dir.path().join("images");
    let image =
        Debian { packages: &["busybox-static"], files: &[("/www/hello", "hello\n", 0o644)], config: &[] };
    image.build(&layout, "base").expect("an image");
    let web = |check: Value| {
        json!({ "Cmd": ["/bin/busybox", "httpd", "-f", "-p", "0.0.0.0:8080", "-h", "/www"],
            "ExposedPorts": { "8080/tcp": {} }, "Shell": ["/bin/busybox", "sh", "-c"], "Healthcheck": check })
    };
    configure(&layout, "good", web(json!({ "Test": ["CMD-SHELL", "busybox nc 127.0.0.1 8080 </dev/null"] })));
    let failing = json!({ "Test": ["CMD-SHELL", "echo no database; exit 1"], "Interval": 1_000_000_000 });
    configure(&layout, "bad", web(failing));
    // This image exposes a port on which it never listens.
    let db = json!({ "Cmd": ["/bin/busybox", "sleep", "999"], "ExposedPorts": { "5432/tcp": {} }, "Volumes": { "/data": {} } });
    configure(&layout, "db", db);

    let mut platform = Platform::new(&program(), &dir.path().join("run")).expect("a platform");
    platform.start().expect("it starts");
    let port = platform.tcp_port();
    let layout = layout.display();
    let manifest = format!(
        r#"schema = 1
        app = "stack"
        processes.web = {{ image = "oci:{layout}:good", memory = "32Mi" }}
        processes.db = {{ image = "oci:{layout}:db", memory = "32Mi" }}
        routes = [{{ listen = {port}, process = "web" }}]
        deploy = {{ stable = "200ms", attempts = 1, deadline = "28s" }}"#
    );
    // The deadline is shorter than Docker's interval.
    let applied = platform.apply(&manifest).expect("holdfast starts").success();
    assert_wording!("volume of an image without a mount", line_with(&applied.stderr, "+ volume"));
    let serves = || {
        get_blocking(&Target::plain(port), "/hello", Duration::from_secs(3))
            .ok()
            .filter(|it| it.status == 200)
    };
    super::wait_until("a response", || serves().is_some());
    let instances = || {
        let rows = platform.run(&["ps", "--app", "stack"]).stdout;
        let ready = rows.lines().filter(|row| row.contains(" ready"));
        ready.filter_map(|row| row.split_whitespace().next()).map(str::to_owned).collect::<Vec<_>>()
    };
    let before = instances();
    assert_eq!(before.len(), 2);

    let bad = format!("oci:{layout}:bad");
    let failed = platform.cli(&["deploy", "--app", "stack", "--image", &bad, "--process", "web", "--yes"]);
    let failed = failed.expect("holdfast starts");
    assert!(failed.code == 1 && failed.stderr.contains("no database"), "{}", failed.stderr);
    let releases = platform.run(&["releases", "--app", "stack"]).stdout;
    assert!(releases.lines().any(|row| row.starts_with('2') && row.contains("failed")), "{releases}");

    let back = platform.run(&["rollback", "--app", "stack", "--yes"]);
    assert!(back.stderr.contains("Release 1 was created"), "{}", back.stderr);
    assert!(serves().is_some());
    assert_eq!(instances(), before);
}
