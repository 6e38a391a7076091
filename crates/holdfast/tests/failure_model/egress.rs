//! Registries inside a network: an operator names them, and what served keeps working.

use super::{DeployedApp, HOST};
use holdfast_testkit::{Cli, Manifest, Registry, Role};
use std::net::TcpListener;

impl DeployedApp {
    fn apply_as(&self, token: &str, image: &str) -> Cli {
        let manifest = Manifest { image, host: HOST, tcp: self.platform.tcp_port(), replicas: 1 };
        self.platform.apply_with(&manifest.text(), &["--token", token]).expect("an answer")
    }

    fn developer(&self) -> String {
        let made = self.platform.cli(&["tokens", "create", "ci", "--role", "developer", "--json"]);
        let made = made.expect("an answer").executed().expect("a token").json().expect("JSON");
        let secret = ["/result/secret", "/secret"].iter().find_map(|at| made.pointer(at)?.as_str());
        secret.expect("a secret").to_owned()
    }
}

fn is_refused(output: &Cli) {
    assert_eq!(output.code, 3, "{output:?}");
    assert!(output.stderr.contains("once an operator has deployed from it"), "{output:?}");
}

#[test]
fn operator_deploy_allows_private_registry_persistently() {
    let mut app = DeployedApp::empty();
    let registry = Registry::start(app.dir.path()).expect("a registry");
    let images = ["v1", "v2"].map(|tag| registry.push(&app.layout, tag, "team/demo").expect("pushed"));
    let developer = app.developer();
    is_refused(&app.apply_as(&developer, &images[0]));

    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("set");
    let port = listener.local_addr().expect("bound").port();
    for host in ["127.0.0.1", "localhost", "2130706433"] {
        is_refused(&app.apply_as(&developer, &format!("{host}:{port}/x:1")));
    }
    listener.accept().expect_err("no connection");

    let manifest = Manifest { image: &images[0], host: HOST, tcp: app.platform.tcp_port(), replicas: 1 };
    app.platform.apply(&manifest.text()).expect("an answer").executed().expect("an owner deploys from it");
    app.answered();
    app.platform.kill_hard(Role::Server);
    app.platform.start_server().expect("the server again");
    app.apply_as(&developer, &images[1]).executed().expect("it is named now");
    app.converged();

    let by_name = images[0].replace("127.0.0.1", "localhost");
    is_refused(&app.apply_as(&developer, &by_name));
    app.platform.kill_hard(Role::Server);
    // What is allowed for webhooks alone is not allowed for images.
    app.platform.serve_with(&["--webhook-allow", "127.0.0.0/8"]);
    app.platform.start_server().expect("the server again");
    is_refused(&app.apply_as(&developer, &by_name));
    app.platform.kill_hard(Role::Server);
    app.platform.serve_with(&["--egress-allow", "127.0.0.0/8"]);
    app.platform.start_server().expect("the server again");
    app.apply_as(&developer, &by_name).executed().expect("its network is allowed");
    app.platform.stop().expect("an orderly end");
}
