//! The phases with secrets and configuration. The app gets both as files. It reads a new value without a
//! restart, and after the power failure it gets both without a server.

use super::{Scenario, TIMEOUT, heading, indent};
use crate::secret::random_secret;
use holdfast_testkit::{Failure, OWNER, Outcome, fingerprint, get_blocking, wait_for};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The author of changes.
const AUTHOR: &str = "ann";
/// The reviewer, who approves and publishes them. Authors cannot approve their own changes.
const REVIEWER: &str = "bob";
/// The password of both users; the server only lives as long as the demo.
const PASSWORD: &str = "correct horse battery\n";

/// The expected values in the answers of all instances.
pub(super) struct Expected {
    greeting: &'static str,
    /// The secret's fingerprint.
    secret: String,
}

impl Default for Expected {
    fn default() -> Self {
        Self { greeting: "none", secret: "none".to_owned() }
    }
}

/// The manifest's config section.
pub(super) const CONFIG_SECTION: &str = "\n[config]\nnamespaces = [\"demo\"]\n";

/// The manifest's secrets section. All versions but v1 require a secret.
pub(super) fn secrets_section(version: &str) -> &'static str {
    if version == "v1" { "" } else { "\n[secrets]\nrequired = [\"API_KEY\"]\n" }
}

impl Scenario {
    /// Deploys a version that blocks on a missing secret, sets the secret, and waits for the deploy to
    /// finish.
    pub(super) fn deploy_with_secret(&mut self) -> Outcome {
        heading("deploy v2 under load; it requires a secret that is not set");
        let before = self.platform.running();
        self.platform.apply_with(&self.manifest("v2"), &["--no-wait"])?.executed()?;
        let why = wait_for("the deploy to say which secret it waits for", TIMEOUT, || {
            let status = self.platform.cli(&["status", "--app", "demo", "--json"]).ok()?.json().ok()?;
            let wait = &status["deploy"]["waits"][0];
            let is_waiting = wait["for"] == "secrets" && wait["names"][0] == "API_KEY";
            if !is_waiting {
                return None;
            }
            status["why"].get(0).and_then(Value::as_str).map(str::to_owned)
        })?;
        println!("   {why}");
        if self.platform.running() != before {
            return Err(Failure("an instance was replaced before its secret was there".into()));
        }

        // Set the secret. The command reads the value from its standard input.
        let secret = random_secret()?;
        let arguments = ["secrets", "set", "API_KEY", "--app", "demo"];
        let receipt = self.platform.cli_as(OWNER, &arguments, &secret)?.executed()?;
        println!("{}", indent(&receipt.stdout));
        self.wait_only_version("v2")?;
        self.wait_converged()?;
        self.expected.secret = fingerprint(&secret);
        self.wait_expected_values()?;
        println!("   both instances have it: they report its fingerprint, {}", self.expected.secret);

        // The summary lists each phase with the number of requests that may fail in it, and why that number is right.
        let allowed_failures = 0;
        let justification = "a rolling deploy drains before it stops";
        self.end_phase("deploy v2, which waits for its secret", allowed_failures, justification)
    }

    /// Creates two users, and a namespace whose changes need approval by a second user.
    pub(super) fn make_namespace(&self) -> Outcome {
        for name in [AUTHOR, REVIEWER] {
            let member = ["users", "create", name, "--role", "developer"];
            self.platform.cli_as(OWNER, &member, PASSWORD)?.executed()?;
            self.platform.cli_as(name, &["login", name], PASSWORD)?.executed()?;
        }
        let rules = ["--approvals", "1", "--four-eyes", "yes", "--reviewer", AUTHOR, "--reviewer", REVIEWER];
        let namespace = ["config", "namespaces", "create", "demo"];
        self.platform.cli(&[&namespace[..], &rules].concat())?.executed().map(drop)
    }

    /// Changes a value, and waits until instances answer with it without a restart.
    pub(super) fn publish_value(&mut self) -> Outcome {
        heading("ann drafts a value and bob approves it; the running app reads it from a file");
        let before = self.platform.running();
        let change = self.draft("hello")?;
        let own = self.platform.cli_as(AUTHOR, &["config", "approve", &change, "--yes", "--json"], "")?;
        let problem: Value = serde_json::from_str(&own.stderr)
            .map_err(|error| Failure::new(format!("read as a problem: {}", own.stderr.trim()), error))?;
        if problem["code"] != "four_eyes" {
            return Err(Failure(format!("ann's approval of what she wrote was answered with {problem}")));
        }
        println!("   ann cannot approve it herself: {}", problem["detail"].as_str().unwrap_or_default());
        self.summary.config_seen_ms = Some(self.publish(&change, "hello")?);
        if self.platform.running() != before {
            return Err(Failure("an instance was restarted for a new value".into()));
        }
        println!("   both are the same processes as before");
        self.end_phase("a reviewed value reaches the app", 0, "a file is replaced, and nothing is restarted")
    }

    /// Checks that configuration reaches the instances after the power failure.
    pub(super) fn publish_another(&mut self) -> Outcome {
        heading("another value, now that the server is back");
        let change = self.draft("welcome-back")?;
        self.publish(&change, "welcome-back")?;
        self.end_phase("another value after the power cut", 0, "a file is replaced, and nothing is restarted")
    }

    /// Creates and submits a change of the greeting as the author. Returns its id.
    fn draft(&self, greeting: &str) -> Outcome<String> {
        let value = format!("greeting={greeting}");
        let draft = ["config", "draft", "demo", &value, "--submit", "--json"];
        let receipt = self.platform.cli_as(AUTHOR, &draft, "")?.executed()?.json()?;
        println!("   ann: holdfast config draft demo {value} --submit");
        let change = receipt.pointer("/result/change").and_then(Value::as_str);
        change.map(str::to_owned).ok_or_else(|| Failure(format!("no change in {receipt}")))
    }

    /// Approves and publishes a change as the reviewer. Returns the time until every instance had it.
    fn publish(&mut self, change: &str, greeting: &'static str) -> Outcome<u64> {
        self.platform.cli_as(REVIEWER, &["config", "approve", change, "--yes"], "")?.executed()?;
        println!("   bob: holdfast config approve");
        let start = Instant::now();
        self.platform.cli_as(REVIEWER, &["config", "publish", change], "")?.executed()?;
        self.expected.greeting = greeting;
        self.wait_expected_values()?;
        let took = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
        println!("   bob: holdfast config publish; {took} ms later both instances answer with it");
        Ok(took)
    }

    /// Waits until both instances answer with the expected configuration and secret.
    pub(super) fn wait_expected_values(&self) -> Outcome {
        let wanted = format!("greeting={} secret={}", self.expected.greeting, self.expected.secret);
        let mut replies = BTreeMap::new();
        let all = wait_for(&format!("both instances to have {wanted}"), TIMEOUT, || {
            let answer = get_blocking(&self.routes.tcp, "/given", Duration::from_secs(3)).ok()?;
            let text = String::from_utf8(answer.body).ok()?;
            let (host, rest) = text.trim_end().split_once(' ')?;
            replies.insert(host.to_owned(), rest.to_owned());
            (replies.len() == 2 && replies.values().all(|has| *has == wanted)).then_some(())
        });
        all.map_err(|failure| Failure::new(failure, format!("the replies are {replies:?}")))
    }
}
