//! Registries on private addresses: an operator must allow them, and the permission survives restarts.

use super::DeployedApp;
use holdfast_testkit::{Cli, Registry};
use std::net::TcpListener;

impl DeployedApp {
    fn apply_as(&self, token: &str, image: &str) -> Cli {
        self.apply(&self.manifest(image, 1), &["--token", token])
    }
}

#[track_caller]
fn assert_refused(output: &Cli) {
    assert_eq!(output.code, 3, "{output:?}");
    assert!(output.stderr.contains("--egress-allow"), "{output:?}");
}

#[test]
fn operator_deploy_allows_private_registry_persistently() {
    let mut app = DeployedApp::empty();
    let registry = Registry::start(app.dir.path()).expect("a registry");
    let images = ["v1", "v2"].map(|tag| registry.push(&app.layout, tag, "team/demo").expect("pushed"));
    let developer = app.platform.create_token("ci", "developer", &[]);
    assert_refused(&app.apply_as(&developer, &images[0]));

    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("set");
    let port = listener.local_addr().expect("bound").port();
    for host in ["127.0.0.1", "localhost", "2130706433"] {
        assert_refused(&app.apply_as(&developer, &format!("{host}:{port}/x:1")));
    }
    listener.accept().expect_err("no connection");

    // A deploy by an owner allows the registry.
    app.apply(&app.manifest(&images[0], 1), &[]).success();
    app.wait_serving();
    app.platform.restart_server().expect("the server again");
    app.apply_as(&developer, &images[1]).success();
    app.wait_converged();

    let by_name = images[0].replace("127.0.0.1", "localhost");
    assert_refused(&app.apply_as(&developer, &by_name));
    // `--webhook-allow` does not apply to registries.
    app.platform.serve_with(&["--webhook-allow", "127.0.0.0/8"]);
    app.platform.restart_server().expect("the server again");
    assert_refused(&app.apply_as(&developer, &by_name));
    app.platform.serve_with(&["--egress-allow", "127.0.0.0/8"]);
    app.platform.restart_server().expect("the server again");
    app.apply_as(&developer, &by_name).success();
    app.platform.stop().expect("a clean shutdown");
}
