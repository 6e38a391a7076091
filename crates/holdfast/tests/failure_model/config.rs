//! CFG9 from inside of instances: the configuration that a manifest names, in files that change in place and
//! are there when nothing else is.

use super::{DeployedApp, HOST, TIMEOUT, are_two, processes};
use holdfast_testkit::{Cli, Manifest, Role, Running, wait_for};

/// What one instance finds below `/run/config`.
fn found(running: &Running, path: &str) -> Option<String> {
    std::fs::read_to_string(format!("/proc/{}/root/run/config/{path}", running.main().pid)).ok()
}

impl DeployedApp {
    fn config(&self, arguments: &[&str]) -> Cli {
        self.platform.cli(&[&["config"], arguments].concat()).expect("an answer")
    }

    /// The demo's app, which names a namespace of configuration.
    fn apply_with_config(&self) -> Cli {
        let image = format!("oci:{}:v1", self.layout.display());
        let manifest = Manifest { image: &image, host: HOST, tcp: self.platform.tcp_port(), replicas: 2 };
        let text = format!("{}\n[config]\nnamespaces = [\"shop/prod\"]\n", manifest.text());
        self.platform.apply(&text).expect("an answer")
    }

    /// Waits until two instances run and both find this greeting.
    fn both_greet(&self, greeting: &str) -> Vec<Running> {
        wait_for("both instances to have their configuration", TIMEOUT, || {
            let running = self.platform.running();
            let greets = |one: &Running| found(one, "shop.prod/values/greeting").as_deref() == Some(greeting);
            (are_two(&running) && running.iter().all(greets)).then_some(running)
        })
        .expect("the greeting")
    }
}

#[test]
fn fm_cfg9_instance_config_survives_power_cut_offline() {
    let mut app = DeployedApp::empty();
    let refused = app.apply_with_config();
    assert_eq!(refused.code, 2, "{refused:?}");
    assert!(refused.stderr.contains("there is no namespace shop/prod"), "{refused:?}");
    for namespace in ["shop", "shop/prod"] {
        app.config(&["namespaces", "create", namespace]).executed().expect("a namespace");
    }
    app.config(&["set", "shop", "greeting=hello"]).executed().expect("written");
    app.apply_with_config().executed().expect("deployed");
    let before = processes(&app.both_greet("hello"));
    app.config(&["set", "shop/prod", "greeting=good day"]).executed().expect("written");
    let running = app.both_greet("good day");
    assert_eq!(processes(&running), before, "nothing was restarted");
    let all = found(&running[0], "shop.prod/values.json").expect("one document");
    assert_eq!(all, "{\n  \"greeting\": \"good day\"\n}\n");

    app.platform.kill_hard(Role::Server);
    app.platform.kill_hard(Role::Agent);
    assert_eq!(processes(&app.both_greet("good day")), before, "instances need neither");
    app.platform.start_agent().expect("the agent, without a server");
    assert_eq!(processes(&app.both_greet("good day")), before, "adopted");
    app.platform.cut_power().expect("nothing left");
    app.platform.start_agent().expect("the agent, without a server");
    let again = processes(&app.both_greet("good day"));
    assert_ne!(again, before, "they are new processes");

    app.platform.start_server().expect("the server again");
    app.config(&["set", "shop/prod", "greeting=good night"]).executed().expect("written");
    assert_eq!(processes(&app.both_greet("good night")), again, "a server that is back restarts nothing");
    app.platform.stop().expect("an orderly end");
}
