//! A second copy of the demo's app, whose next release starts well and answers 500. The deploy is stopped by its answers.

use super::{Scenario, TIMEOUT, heading, indent};
use holdfast_testkit::{Failure, Outcome, get_from_host, pause, wait_for};
use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

const HOST: &str = "shop.localhost";
/// The pause between two requests of the visitor.
const VISIT_INTERVAL: Duration = Duration::from_millis(20);

/// The requests of the visitor.
#[derive(Default)]
struct Visits {
    total: u32,
    failed: u32,
}

impl Scenario {
    /// Deploys a release that answers 500 while a visitor sends requests, and checks that the old release goes on.
    pub(super) fn deploy_failing_page(&mut self) -> Outcome {
        heading("deploy a release of another app that listens and answers 500; it has no health check");
        let other_instances = self.platform.running().len();
        self.platform.apply(&self.shop_manifest("{}", "200ms"))?.executed()?;

        let port = self.platform.http_port();
        let is_over = AtomicBool::new(false);
        let failing = self.shop_manifest("{ DEMO_FAILING_PAGE = \"1\" }", "10s");
        let (output, visits) = std::thread::scope(|scope| {
            let visitor = scope.spawn(|| visit_until(port, &is_over));
            let output = self.platform.apply(&failing);
            is_over.store(true, Relaxed);
            (output, visitor.join().expect("the visitor does not panic"))
        });
        let output = output?;
        let Visits { total, failed } = visits?;
        println!("{}", indent(&format!("{}{}", output.stdout, output.stderr)));
        println!("   its visitor got 500 for {failed} of {total} requests");

        let status = self.platform.cli(&["status", "--app", "shop", "--json"])?.json()?;
        if output.code != 1 || status["deploy"]["answers"]["kind"] != "regression" {
            return Err(Failure(format!(
                "the deploy exited with {}, and was not stopped by its answers",
                output.code
            )));
        }
        wait_for("the old release alone to answer", TIMEOUT, || {
            (is_served(port) && is_served(port)).then_some(())
        })?;

        // The later phases count the instances of the host.
        self.platform.cli(&["stop", "--app", "shop"])?.executed()?;
        wait_for("the other app to stop", TIMEOUT, || {
            (self.platform.running().len() == other_instances).then_some(())
        })?;
        self.end_phase("a release that answers 500 is stopped", 0, "the release is one of another app")
    }

    fn shop_manifest(&self, variables: &str, stable: &str) -> String {
        format!(
            "app = \"shop\"\nimage = \"{}\"\ndeploy.stable = \"{stable}\"\n\
             processes.web = {{ memory = \"64Mi\", ports = [8080], env = {variables} }}\n\
             routes = [{{ process = \"web\" }}]\n",
            self.image("v1")
        )
    }
}

fn visit_until(port: u16, is_over: &AtomicBool) -> Outcome<Visits> {
    let mut visits = Visits::default();
    while !is_over.load(Relaxed) {
        visits.total += 1;
        visits.failed += u32::from(!is_served(port));
        pause("the next visit", VISIT_INTERVAL)?;
    }
    Ok(visits)
}

fn is_served(port: u16) -> bool {
    get_from_host(port, HOST, "/", TIMEOUT).is_ok_and(|answer| answer.status == 200)
}
