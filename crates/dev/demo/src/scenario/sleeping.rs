//! A second copy of the demo's app, which sleeps and wakes while the server is down.

use super::{Scenario, TIMEOUT, heading, indent};
use holdfast_testkit::{Failure, Outcome, Role, get_from_host, wait_for};
use std::time::Instant;

impl Scenario {
    /// Deploys an app that sleeps, kills the server, and checks that a request still wakes the app.
    pub(super) fn sleep_without_server(&mut self) -> Outcome {
        heading("an app with sleep_after = \"1s\" sleeps, and a request wakes it while the server is down");
        let other_instances = self.platform.running().len();
        let manifest = format!(
            "app = \"sleeper\"\nimage = \"{}\"\nsleep_after = \"1s\"\ndeploy.stable = \"200ms\"\n\
             processes.web = {{ memory = \"64Mi\", ports = [8080] }}\nroutes = [{{ process = \"web\" }}]\n",
            self.image("v1")
        );
        self.platform.apply(&manifest)?.executed()?;
        let status = wait_for("the app to sleep", TIMEOUT, || {
            let status = self.platform.cli(&["status", "--app", "sleeper"]).ok()?;
            Some(status.stdout).filter(|text| text.contains("is asleep"))
        })?;
        println!("   $ holdfast status --app sleeper\n{}", indent(&status));

        self.platform.kill_hard(Role::Server);
        let began = Instant::now();
        let answer = get_from_host(self.platform.http_port(), "sleeper.localhost", "/version", TIMEOUT)?;
        if answer.status != 200 {
            return Err(Failure(format!("the sleeping app answered with {}", answer.status)));
        }
        println!(
            "   without a server, one request woke it and was answered after {} ms",
            began.elapsed().as_millis()
        );

        wait_for("the app to sleep again", TIMEOUT, || {
            (self.platform.running().len() == other_instances).then_some(())
        })?;
        println!("   it sleeps again, and has no process");

        self.platform.start_server()?;
        self.wait_converged()?;
        let allowed_failures = 0;
        let justification = "the edge and the agent need no server for it";
        self.end_phase("sleep and wake without a server", allowed_failures, justification)
    }
}
