//! Transcripts: `given … when … then …` files, one for each life cycle, in `tests/transcripts`.
//!
//! A line under `given` or `when` is a command of the small language below; the lines under `then`
//! are what happened, written by the test itself when `UPDATE_TRANSCRIPTS=1` is set. Ids are
//! replaced by names in the order they come up: `web.1`, `release.2`, `deploy.1`.

use crate::sim_cluster::{SimCluster, manifest, name, scale, with_port};
use holdfast_domain::{
    Actor, Command, DeployCommand, DeployFailure, Event, Handled, InstanceCommand, NewToken, NodeCommand,
    Rejection, RequestCommand, Role, TokenCommand, Verdict, node_plans, plan, state::InstanceState,
};
use holdfast_types::{
    ByteSize, InstanceId, RequestId, TokenId,
    manifest::{ProxyProtocol, Strategy},
    plan::{Backend, Change, NodeRole, Reason, RouteMatch},
};
use std::{collections::BTreeMap, fmt::Write as _, path::PathBuf};

struct Runner {
    sim: SimCluster,
    /// The display name of each id, by the id's text.
    names: Vec<(String, String)>,
    counts: BTreeMap<String, u32>,
    instances: BTreeMap<String, InstanceId>,
    tokens: BTreeMap<String, TokenId>,
    requests: BTreeMap<String, RequestId>,
    printed: usize,
    out: String,
}

fn check(feature: &str) {
    let path =
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/transcripts").join(format!("{feature}.txt"));
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let transcript = run_transcript(&text);
    if std::env::var_os("UPDATE_TRANSCRIPTS").is_some() {
        std::fs::write(&path, transcript).expect("tests/transcripts can be written");
        return;
    }
    assert!(text == transcript, "{feature} differs (UPDATE_TRANSCRIPTS=1 rewrites it):\n{transcript}");
}

/// Runs every `given` and `when` line and puts what happened under each `then`.
fn run_transcript(text: &str) -> String {
    let mut transcript = String::new();
    for (nth, fixture) in text.split("\n\n\n").enumerate() {
        if nth > 0 {
            transcript.push_str("\n\n\n");
        }
        let mut runner = Runner::new();
        let mut section = "";
        for line in fixture.trim_end().lines() {
            let first = line.split(' ').next().unwrap_or("");
            if ["given", "when", "then"].contains(&first) {
                section = first;
            }
            match (section, line) {
                ("then", "then") => {
                    let output = runner.take_output();
                    let output = if output.trim().is_empty() { "  nothing" } else { output.trim_end() };
                    let _ = writeln!(transcript, "then\n{output}");
                }
                ("then", _) if !line.is_empty() => {}
                ("given" | "when", _) if line.starts_with("  ") => {
                    let _ = writeln!(transcript, "{line}");
                    runner.run(line.trim());
                    if section == "given" {
                        runner.printed = runner.sim.log.len();
                        runner.name_all();
                        runner.out.clear();
                    }
                }
                _ => {
                    let _ = writeln!(transcript, "{line}");
                }
            }
        }
        transcript.truncate(transcript.trim_end().len());
    }
    transcript.push('\n');
    transcript
}

impl Runner {
    fn new() -> Self {
        let sim = SimCluster::new();
        let printed = sim.log.len();
        Self {
            sim,
            names: Vec::new(),
            counts: BTreeMap::new(),
            instances: BTreeMap::new(),
            tokens: BTreeMap::new(),
            requests: BTreeMap::new(),
            printed,
            out: String::new(),
        }
    }

    fn call(&mut self, id: impl ToString, kind: &str) -> String {
        let id = id.to_string();
        if let Some((_, known)) = self.names.iter().find(|(known, _)| *known == id) {
            return known.clone();
        }
        let count = self.counts.entry(kind.to_owned()).or_insert(0);
        *count += 1;
        let alias = format!("{kind}.{count}");
        self.names.push((id, alias.clone()));
        alias
    }

    fn learn(&mut self, event: &Event) {
        match event {
            Event::ReleaseCreated { release, .. } => {
                drop(self.call(release, "release"));
            }
            Event::DeployStarted { deploy, .. } => drop(self.call(deploy, "deploy")),
            Event::InstanceAllocated { instance, process, .. } => {
                let alias = self.call(instance, process.as_str());
                self.instances.insert(alias, *instance);
            }
            Event::RouteRequested { route, matches, .. } => {
                let alias = matches.to_string();
                self.names.push((route.to_string(), alias));
            }
            Event::NodeEnrolled { node, name, .. } => self.names.push((node.to_string(), name.to_string())),
            Event::TokenCreated { token, name, role, .. } => {
                let alias = match role {
                    Role::Node => format!("credential-of-{name}"),
                    Role::Join | Role::MemberJoin => format!("join-{name}"),
                    _ => name.to_string(),
                };
                self.tokens.insert(alias.clone(), *token);
                self.names.push((token.to_string(), alias));
            }
            Event::EnvironmentCreated { env, name, .. } => {
                self.names.push((env.to_string(), name.to_string()))
            }
            Event::AppCreated { app, name, .. } => self.names.push((app.to_string(), name.to_string())),
            _ => {}
        }
    }

    fn name_all(&mut self) {
        let events: Vec<Event> = self.sim.log.iter().map(|envelope| envelope.event.clone()).collect();
        self.names.clear();
        self.counts.clear();
        events.iter().for_each(|event| self.learn(event));
        for (alias, id) in &self.requests {
            self.names.push((id.to_string(), alias.clone()));
        }
    }

    /// What has happened since the last output.
    fn take_output(&mut self) -> String {
        self.print_events();
        std::mem::take(&mut self.out)
    }

    fn print_events(&mut self) {
        self.name_all();
        let news: Vec<Event> =
            self.sim.log[self.printed..].iter().map(|envelope| envelope.event.clone()).collect();
        self.printed = self.sim.log.len();
        for event in news {
            let line = self.plain(&render(&event));
            let _ = writeln!(self.out, "  {line}");
        }
    }

    fn plain(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (id, alias) in &self.names {
            text = text.replace(id, alias);
            text = text.replace(&format!("ins_{}", &id[id.len() - 6..]), alias);
        }
        text
    }

    fn note(&mut self, line: &str) {
        self.print_events();
        let line = self.plain(line);
        let _ = writeln!(self.out, "  {line}");
    }

    fn submit(&mut self, command: Command) {
        if let Err(rejection) = self.sim.submit(command) {
            self.refused(&rejection);
        }
    }

    fn refused(&mut self, rejection: &Rejection) {
        self.note(&format!("refused ({}): {rejection}", rejection.code()));
    }

    fn instance(&mut self, alias: &str) -> InstanceId {
        self.name_all();
        *self.instances.get(alias).unwrap_or_else(|| panic!("no instance {alias}"))
    }

    fn run(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["node", text, size, ref roles @ ..] => {
                let size: ByteSize = size.parse().expect("a size");
                let role = |role: &&str| if *role == "edge" { NodeRole::Edge } else { NodeRole::Agent };
                let roles: Vec<NodeRole> = roles.iter().map(role).collect();
                self.sim.node(text, &roles, size);
            }
            ["apply", tag, ref rest @ ..] => self.apply("shop", tag, rest),
            ["apply-as", app, tag, ref rest @ ..] => self.apply(app, tag, rest),
            ["scale", _] | ["restart"] | ["rollback"] | ["rollback", _] => {
                let command = self.command(line);
                self.submit(command);
            }
            ["report", alias, ref rest @ ..] => {
                let id = self.instance(alias);
                self.sim.report(id, change(rest));
            }
            ["report-again", alias, ref rest @ ..] => self.report_again(alias, &change(rest)),
            ["node-drain", text] => {
                let node = self.sim.node_named(text);
                self.submit(Command::Node(NodeCommand::Drain { node }));
            }
            ["node-activate", text] => {
                let node = self.sim.node_named(text);
                self.submit(Command::Node(NodeCommand::Activate { node }));
            }
            ["delete-env" | "delete-app" | "node-disable" | "node-remove", ..] => self.take_out(&words),
            ["stops", text] => self.machine(text).up = false,
            ["starts", text] => self.machine(text).up = true,
            ["edge-waits", text] => self.machine(text).lag = u32::MAX,
            ["edge-takes", text] => self.machine(text).lag = 0,
            ["leases"] => self.sim.lease_all(),
            ["plan"] => drop(self.sim.plan()),
            ["wait", span] => self.sim.wait(span.parse().expect("a span")),
            ["pass", count] => self.sim.run(count.parse().expect("a number")),
            ["explain"] => self.explain(),
            ["way-back"] => {
                let env = self.sim.env("shop", "prod");
                let latest = self.sim.latest_deploy(env);
                let text = plan::rollback_hint(&self.sim.state, latest);
                self.note(&format!("way back: {}", text.unwrap_or_else(|| "not needed".into())));
            }
            ["instances"] => self.instances(),
            ["backends"] => self.backends(),
            ["token", text, role, ref span @ ..] => self.token(text, role, span),
            ["revoke", text] => {
                self.name_all();
                let token = *self.tokens.get(text).unwrap_or_else(|| panic!("no token {text}"));
                self.submit(Command::Token(TokenCommand::Revoke { token }));
            }
            ["enrol-again", text] => self.enrol_again(text),
            ["request", alias, ref rest @ ..] => self.request(alias, 1, &rest.join(" ")),
            ["request-changed", alias, ref rest @ ..] => self.request(alias, 2, &rest.join(" ")),
            ["horizon"] => {
                let steps = plan::garbage(&self.sim.state, self.sim.now);
                steps.into_iter().for_each(|step| drop(self.sim.step(step)));
            }
            _ => panic!("no such line: {line}"),
        }
    }

    fn take_out(&mut self, words: &[&str]) {
        let result = match *words {
            ["delete-env"] => self.sim.delete_env(self.sim.env("shop", "prod")),
            ["delete-app", text] => {
                let app = self.sim.state.app_names[&(self.sim.org, name(text))];
                self.sim.delete_app(app)
            }
            ["node-disable", text] => self.sim.disable(self.sim.node_named(text)),
            ["node-remove", text, ref flags @ ..] => self.sim.remove(self.sim.node_named(text), flags),
            _ => panic!("no such line: {words:?}"),
        };
        drop(result.map_err(|rejection| self.refused(&rejection)));
    }

    fn token(&mut self, text: &str, role: &str, span: &[&str]) {
        let role = if role == "owner" { Role::Owner } else { Role::Viewer };
        let expires = span.first().map(|span| self.sim.now.plus(span.parse().expect("a span")));
        let mut hash = [4; 32];
        hash[..text.len()].copy_from_slice(text.as_bytes());
        let token = NewToken { name: name(text), hash, expires };
        let org = self.sim.org;
        self.submit(Command::Token(TokenCommand::Create { org, role, token }));
    }

    fn machine(&mut self, text: &str) -> &mut crate::sim_cluster::Machine {
        self.sim.machine(self.sim.node_named(text))
    }

    /// Arguments: `web=2` is a process and its replicas, `web=2@64` adds its memory limit in Mi, a word with
    /// a dot is a host, `on:web:9090` is the port of all processes, `proxy-v2` enables the PROXY protocol,
    /// `to:worker` is the route target (default: the first process), `stable:10s` and `recreate` are deploy
    /// options.
    fn apply(&mut self, app: &str, tag: &str, rest: &[&str]) {
        let host = rest.iter().copied().find(|word| word.contains('.'));
        let processes: Vec<(&str, u32, u64)> = rest
            .iter()
            .filter_map(|word| word.split_once('='))
            .map(|(process, count)| {
                let (count, mib) = count.split_once('@').unwrap_or((count, "64"));
                (process, count.parse().expect("a number"), mib.parse().expect("a number"))
            })
            .collect();
        let mut declared = manifest(app, tag, &processes, host);
        let port = rest.iter().find_map(|word| word.strip_prefix("on:")).unwrap_or("http:8080");
        let (port, number) = port.split_once(':').expect("name:number");
        let proxy_protocol = if rest.contains(&"proxy-v2") { ProxyProtocol::V2 } else { ProxyProtocol::Off };
        declared = with_port(declared, port, number.parse().expect("a number"), proxy_protocol);
        if let Some(process) = rest.iter().find_map(|word| word.strip_prefix("to:")) {
            declared.routes.iter_mut().for_each(|route| route.process = Some(name(process)));
        }
        if let Some(span) = rest.iter().find_map(|word| word.strip_prefix("stable:")) {
            declared.deploy.stable = span.parse().expect("a span");
        }
        if rest.contains(&"recreate") {
            declared.deploy.strategy = Strategy::Recreate;
        }
        if let Err(rejection) = self.sim.apply(declared) {
            self.refused(&rejection);
        }
    }

    fn command(&mut self, line: &str) -> Command {
        let env = self.sim.env("shop", "prod");
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["scale", to] => {
                let (process, to) = to.split_once('=').expect("process=count");
                scale(env, process, to.parse().expect("a number"))
            }
            ["restart"] => Command::Deploy(DeployCommand::Restart { env, ports: Default::default() }),
            ["rollback"] => Command::Deploy(DeployCommand::Rollback {
                restrictions: Default::default(),
                env,
                release: None,
                ports: Default::default(),
            }),
            ["rollback", number] => {
                let number: usize = number.parse().expect("a number");
                let release = Some(self.sim.state.envs[&env].releases[number - 1]);
                Command::Deploy(DeployCommand::Rollback {
                    restrictions: Default::default(),
                    env,
                    release,
                    ports: Default::default(),
                })
            }
            ["void", alias] => {
                let request = self.request_id(alias);
                Command::Request(RequestCommand::Void { request })
            }
            _ => panic!("no such command: {line}"),
        }
    }

    fn request_id(&mut self, alias: &str) -> RequestId {
        let fresh = RequestId::from_parts(self.sim.now, self.requests.len() as u128 + 1);
        *self.requests.entry(alias.to_owned()).or_insert(fresh)
    }

    fn request(&mut self, alias: &str, body: u8, line: &str) {
        let id = self.request_id(alias);
        let command = self.command(line);
        let actor = Actor::Token(TokenId::from_u128(77));
        match self.sim.submit_as(actor, &command, Some((id, [body; 32])), None) {
            Handled::Decided { outcome: Ok(done), .. } => self.note(&format!("answer: {}", done.summary)),
            Handled::Decided { outcome: Err(rejection), .. } => self.refused(&rejection),
            Handled::Repeated(decided) => self.note(&format!("as before: {}", verdict(&decided.verdict))),
            Handled::Rejected(rejection) => self.refused(&rejection),
        }
    }

    fn report_again(&mut self, alias: &str, change: &Change) {
        let instance = self.instance(alias);
        let found = &self.sim.state.instances[&instance];
        let node = found.node;
        let sequence = found.report;
        let at = self.sim.now;
        let transitions =
            vec![holdfast_types::plan::Transition { instance, sequence, at, change: change.clone() }];
        if self.sim.ok(Command::Instance(InstanceCommand::Report { node, transitions })).is_empty() {
            self.note("nothing new");
        }
    }

    fn enrol_again(&mut self, text: &str) {
        self.name_all();
        let join = self.tokens[&format!("join-{text}")];
        let roles = [NodeRole::Agent].into();
        let capacity = holdfast_types::plan::Capacity::default();
        self.submit(Command::Node(NodeCommand::Enrol {
            addressing: Default::default(),
            join,
            name: name("second"),
            roles,
            capacity,
            labels: Default::default(),
            credential: [8; 32],
        }));
    }

    fn explain(&mut self) {
        let env = self.sim.env("shop", "prod");
        let lines = self.sim.explain(env);
        if lines.is_empty() {
            self.note("all is as wanted");
        }
        for line in lines {
            self.note(&line.fault.to_string());
        }
    }

    /// The backends of every route in the plan of edges.
    fn backends(&mut self) {
        for route in node_plans::edge_plan(&self.sim.state, "test").routes.values() {
            let RouteMatch::Tls { host } = &route.matches else { panic!("only names here") };
            let described = |backend: &Backend| {
                let proxy_protocol = backend.proxy_protocol.unwrap_or(route.proxy_protocol);
                format!("{} at port {}, proxy {proxy_protocol:?}", backend.instance, backend.address.port())
            };
            let described: Vec<String> = route.backends.iter().map(described).collect();
            let described = if described.is_empty() { "nobody".into() } else { described.join("; ") };
            self.note(&format!("{host} leads to {described}"));
        }
    }

    fn instances(&mut self) {
        self.name_all();
        for (alias, id) in self.instances.clone() {
            let state = self.sim.state.instances.get(&id).map(|found| {
                let released =
                    if found.released && found.state == InstanceState::Draining { ", released" } else { "" };
                format!("{:?}{released} on {}", found.state, self.sim.state.nodes[&found.node].name)
                    .to_lowercase()
            });
            self.note(&format!("{alias} is {}", state.unwrap_or_else(|| "gone".into())));
        }
    }
}

fn verdict(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Executed(done) => format!("executed: {}", done.summary),
        Verdict::Refused { code, text, .. } => format!("refused ({code}): {text}"),
        Verdict::Voided => "voided".to_owned(),
    }
}

fn change(words: &[&str]) -> Change {
    let reason = |text: &str| match text {
        "oom_killed" => Reason::OomKilled,
        "exited" => Reason::Exited,
        "image_unavailable" => Reason::ImageUnavailable,
        "command_invalid" => Reason::CommandInvalid,
        _ => panic!("no such reason here: {text}"),
    };
    match words {
        ["preparing"] => Change::Preparing,
        ["booting"] => Change::Booting,
        ["ready"] => Change::Ready,
        ["unready"] => Change::Unready { detail: "no answer".into() },
        ["stopped"] => Change::Stopped,
        ["collected"] => Change::Collected,
        ["waiting", why] => Change::Waiting { reason: reason(why), detail: "tries again".into() },
        ["crashed", why, times] => {
            let restarts = times.parse().expect("a number");
            Change::Crashed { reason: reason(why), detail: String::new(), restarts }
        }
        ["failed", why] => Change::Failed { reason: reason(why), detail: "no such file".into() },
        _ => panic!("no such change: {words:?}"),
    }
}

fn render(event: &Event) -> String {
    let kind = event.kind();
    match event {
        Event::ReleaseCreated { release, number, .. } => {
            format!("{kind} {release} number {number}")
        }
        Event::ReleaseAvailable { release }
        | Event::ReleasePromoted { release }
        | Event::ReleaseSuperseded { release }
        | Event::ReleaseRolledBack { release } => format!("{kind} {release}"),
        Event::DeployStarted { deploy, release, kind: why, .. } => {
            format!("{kind} {deploy} of {release} ({})", format!("{why:?}").to_lowercase())
        }
        Event::DeployRolling { deploy }
        | Event::DeployCutOver { deploy }
        | Event::DeploySucceeded { deploy } => {
            format!("{kind} {deploy}")
        }
        Event::DeployFailed { deploy, failure } => match failure {
            DeployFailure::Attempts { reason, .. } => format!("{kind} {deploy}: attempts used up, {reason}"),
            DeployFailure::Deadline { waiting } => {
                format!("{kind} {deploy}: deadline, waiting for {waiting}")
            }
            DeployFailure::Superseded { by } => format!("{kind} {deploy}: superseded by {by}"),
            DeployFailure::Answers(regression) => format!("{kind} {deploy}: {regression}"),
            DeployFailure::WrongPort { process, port, .. } => format!("{kind} {deploy}: {process} {port}"),
            DeployFailure::Deleted => format!("{kind} {deploy}: deleted"),
            DeployFailure::Task { task, .. } => format!("{kind} {deploy}: task {task} failed"),
        },
        Event::ScaleSet { process, replicas, .. } => format!("{kind} {process} to {replicas}"),
        Event::InstanceAllocated { instance, deploy, node, .. } => {
            format!("{kind} {instance} on {node} for {deploy}")
        }
        Event::InstanceChanged { instance, .. }
        | Event::InstanceDraining { instance }
        | Event::InstanceLost { instance } => format!("{kind} {instance}"),
        Event::InstanceReleased { instance, forced } => {
            format!("{kind} {instance}{}", if *forced { " (forced)" } else { "" })
        }
        Event::RouteRequested { route, process: Some(process), .. } => format!("{kind} {route} to {process}"),
        Event::RouteTargetChanged { route, process, .. } => format!("{kind} {route} to {process}"),
        Event::RouteValidated { route } | Event::RouteActivated { route } | Event::RouteRemoved { route } => {
            format!("{kind} {route}")
        }
        Event::NodeEnrolled { node, .. }
        | Event::NodeActivated { node }
        | Event::NodeDraining { node }
        | Event::NodeDisabled { node, .. }
        | Event::NodeRemoved { node, .. } => format!("{kind} {node}"),
        Event::EnvironmentDeleted { env, .. } => format!("{kind} {env}"),
        Event::AppDeleted { app, .. } => format!("{kind} {app}"),
        Event::NodeHealthChanged { node, health } => {
            format!("{kind} {node} {}", format!("{health:?}").to_lowercase())
        }
        Event::TokenCreated { token, role, .. } => {
            format!("{kind} {token} ({})", format!("{role:?}").to_lowercase())
        }
        Event::TokenRevoked { token } => format!("{kind} {token}"),
        Event::RequestDecided { request, verdict: came, .. } => {
            format!("{kind} {request}: {}", verdict(came))
        }
        _ => kind.to_owned(),
    }
}

#[test]
fn deletion() {
    check("deletion");
}

#[test]
fn release() {
    check("release");
}

#[test]
fn deploy() {
    check("deploy");
}

#[test]
fn instance() {
    check("instance");
}

#[test]
fn route() {
    check("route");
}

#[test]
fn node() {
    check("node");
}

#[test]
fn token() {
    check("token");
}

#[test]
fn request() {
    check("request");
}
