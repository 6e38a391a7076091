//! Registries inside a network: an operator names them, and what served keeps working.

use super::{HOST, Scene};
use holdfast_testkit::{Cli, Manifest, Registry, Role};
use std::net::TcpListener;

impl Scene {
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

fn is_refused(said: &Cli) {
    assert_eq!(said.code, 3, "{said:?}");
    assert!(said.stderr.contains("once an operator has deployed from it"), "{said:?}");
}

#[test]
fn a_developer_deploys_from_a_registry_inside_once_an_operator_has_and_after_a_restart() {
    let mut scene = Scene::empty();
    let registry = Registry::start(scene.dir.path()).expect("a registry");
    let images = ["v1", "v2"].map(|tag| registry.push(&scene.layout, tag, "team/demo").expect("pushed"));
    let developer = scene.developer();
    is_refused(&scene.apply_as(&developer, &images[0]));

    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("set");
    let port = listener.local_addr().expect("bound").port();
    for host in ["127.0.0.1", "localhost", "2130706433"] {
        is_refused(&scene.apply_as(&developer, &format!("{host}:{port}/x:1")));
    }
    listener.accept().expect_err("no connection");

    let manifest = Manifest { image: &images[0], host: HOST, tcp: scene.platform.tcp_port(), replicas: 1 };
    scene.platform.apply(&manifest.text()).expect("an answer").executed().expect("an owner deploys from it");
    scene.answered();
    scene.platform.kill_hard(Role::Server);
    scene.platform.start_server().expect("the server again");
    scene.apply_as(&developer, &images[1]).executed().expect("it is named now");
    scene.converged();

    let by_name = images[0].replace("127.0.0.1", "localhost");
    is_refused(&scene.apply_as(&developer, &by_name));
    scene.platform.kill_hard(Role::Server);
    // What is allowed for webhooks alone is not allowed for images.
    scene.platform.serve_with(&["--webhook-allow", "127.0.0.0/8"]);
    scene.platform.start_server().expect("the server again");
    is_refused(&scene.apply_as(&developer, &by_name));
    scene.platform.kill_hard(Role::Server);
    scene.platform.serve_with(&["--egress-allow", "127.0.0.0/8"]);
    scene.platform.start_server().expect("the server again");
    scene.apply_as(&developer, &by_name).executed().expect("its network is allowed");
    scene.platform.stop().expect("an orderly end");
}
