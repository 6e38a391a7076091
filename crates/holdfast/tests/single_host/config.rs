//! CFG9: the configuration files of an instance update without a restart, and survive without server or
//! agent.

use super::{DeployedApp, are_two, processes, wait};
use crate::support::CliExt;
use holdfast_golden::assert_wording;
use holdfast_testkit::{Cli, Role, Running};

/// Reads a file below `/run/config` inside an instance.
fn config_file(running: &Running, path: &str) -> Option<String> {
    std::fs::read_to_string(format!("/proc/{}/root/run/config/{path}", running.main().pid)).ok()
}

impl DeployedApp {
    /// Applies the demo app with a configuration namespace.
    fn apply_with_config(&self) -> Cli {
        let manifest = self.manifest(&self.image("v1"), 2);
        self.apply(&format!("{manifest}\n[config]\nnamespaces = [\"shop/prod\"]\n"), &[])
    }

    /// Waits until two instances run and both find this greeting.
    fn wait_greeting(&self, greeting: &str) -> Vec<Running> {
        wait("both instances to have their configuration", || {
            let running = self.platform.running();
            let greets =
                |one: &Running| config_file(one, "shop.prod/values/greeting").as_deref() == Some(greeting);
            (are_two(&running) && running.iter().all(greets)).then_some(running)
        })
    }
}

#[test]
fn fm_cfg9_instance_config_survives_power_cut_offline() {
    let mut app = DeployedApp::empty();
    let refused = app.apply_with_config();
    assert_eq!(refused.code, 2, "{refused:?}");
    assert_wording!("missing namespace", refused.stderr_has(&["shop/prod"]).error());
    for namespace in ["shop", "shop/prod"] {
        app.platform.run(&["config", "namespaces", "create", namespace]);
    }
    app.platform.run(&["config", "set", "shop", "greeting=hello"]);
    app.apply_with_config().success();
    let before = processes(&app.wait_greeting("hello"));
    app.platform.run(&["config", "set", "shop/prod", "greeting=good day"]);
    let running = app.wait_greeting("good day");
    assert_eq!(processes(&running), before, "nothing was restarted");
    let all = config_file(&running[0], "shop.prod/values.json").expect("one document");
    assert_eq!(all, "{\n  \"greeting\": \"good day\"\n}\n");

    app.platform.kill_hard(Role::Server);
    app.platform.kill_hard(Role::Agent);
    assert_eq!(processes(&app.wait_greeting("good day")), before, "instances need neither");
    app.platform.start_agent().expect("the agent, without a server");
    assert_eq!(processes(&app.wait_greeting("good day")), before, "adopted");
    app.platform.cut_power().expect("all processes end");
    app.platform.start_agent().expect("the agent, without a server");
    let again = processes(&app.wait_greeting("good day"));
    assert_ne!(again, before, "they are new processes");

    app.platform.start_server().expect("the server again");
    app.platform.run(&["config", "set", "shop/prod", "greeting=good night"]);
    assert_eq!(processes(&app.wait_greeting("good night")), again, "a server that is back restarts nothing");
    app.platform.stop().expect("a clean shutdown");
}
