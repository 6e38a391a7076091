//! A manifest as a flat list.

use holdfast_resources_apps::manifest_diff::leaves::of;
use holdfast_types::manifest::Manifest;

#[test]
fn lists_are_keyed_and_files_are_brief() {
    let manifest: Manifest = toml::from_str(
        r#"app = "shop"
        image.ref = "shop:1"
        processes.web.command = ["sh", "-c", "a b"]
        processes.web.memory = "512Mi"
        processes.web.ports = [{ name = "http", port = 80 }]
        processes.web.files = [{ path = "/etc/a.ini", content = "a=1" }]
        tasks.report.schedule = "0 2 * * *"
        routes = [
            { host = "shop.example", path = "/api", process = "web", port = "http", mode = "http" },
            { listen = 2222, process = "web", port = "http", mode = "tcp" },
        ]"#,
    )
    .expect("a manifest");
    let lines: Vec<String> = of(&manifest).iter().map(|(path, value)| format!("{path} = {value}")).collect();
    assert!(!lines.iter().any(|line| line.starts_with("tasks.report.replicas")), "{lines:#?}");
    let mut rest = lines.iter();
    for start in [
        "image.ref = shop:1",
        r#"processes.web.command = ["sh", "-c", "a b"]"#,
        "processes.web.memory = 512Mi",
        "processes.web.ports.http.port = 80",
        "processes.web.files./etc/a.ini.content = 3 bytes, sha256:",
        "tasks.report.schedule = 0 2 * * *",
        "routes.shop.example/api.process = web",
        "routes.2222.mode = tcp",
        "deploy.attempts = 3",
    ] {
        assert!(rest.any(|line| line.starts_with(start)), "{start}: {lines:#?}");
    }
}
