//! What operators do in a round: they add hosts, deploy, scale, delete, undelete, drain, restore, and confirm losses.

use super::{sim_hosts::SimHosts, tasks::declare_tasks, volumes::declare};
use crate::{
    machine::{BROKEN, Machine},
    workload::{begin, token},
};
use holdfast_domain::{
    Addressing, AppCommand, Command, Content, DeployCommand, Event, NodeChanges, NodeCommand, Ports,
    undelete::{KeptId, TakenRoutes, UndeleteCommand},
    volumes::{HAS_PROVEN_COPY, Rooms, VolumeCommand},
};
use holdfast_os::SimRandom;
use holdfast_types::{
    ByteSize, Digest, DurationMs, EnvId, Labels, MilliCpu, Name,
    manifest::{
        DeployPolicy, EnvLabel, Image, Manifest, Network, Placement, Port, Process, Route, RouteMode,
        Runtime, SCHEMA, Strategy,
    },
    plan::{Capacity, NodeRole, PinnedImage},
};
use std::collections::{BTreeMap, BTreeSet};

const APPS: [&str; 3] = ["shop", "blog", "mail"];

pub(super) fn name(text: &str) -> Name {
    text.parse().expect("the name is valid")
}

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| (name(key), value.parse().expect("the label value is valid"))).collect()
}

pub(super) fn pick<T>(items: impl IntoIterator<Item = T>, random: &SimRandom) -> Option<T> {
    let mut items: Vec<T> = items.into_iter().collect();
    if items.is_empty() {
        return None;
    }
    let index = random.below(items.len() as u64) as usize;
    Some(items.swap_remove(index))
}

impl SimHosts {
    /// Bootstraps the cluster, enrols two to six agents and some edges, and deploys every app.
    pub(super) fn install(&mut self) {
        self.control.submit(&begin(&self.random)).expect("the log is empty");
        let org = *self.control.state.orgs.keys().next().expect("the log has begun");
        let sealed = vec![1].into();
        let store = VolumeCommand::SetStore { org, url: "/store".to_owned(), sealed };
        self.control.submit(&Command::Volume(store)).expect("the URL is valid");
        for index in 0..2 + self.random.below(5) {
            let has_edge = index == 0 || self.random.percent(50);
            let roles = &[NodeRole::Agent, NodeRole::Edge][..1 + usize::from(has_edge)];
            let disk = if self.random.percent(60) { "ssd" } else { "hdd" };
            self.enrol(roles, ByteSize::from_mib(256 * (2 + self.random.below(6))), disk);
        }
        if self.random.percent(40) {
            self.enrol(&[NodeRole::Edge], ByteSize::default(), "hdd");
        }
        for app in APPS {
            let (what, command) = self.apply(app);
            self.ask(&what, &command);
        }
    }

    pub(super) fn enrol(&mut self, roles: &[NodeRole], memory: ByteSize, disk: &str) {
        let create = Command::Node(NodeCommand::CreateJoin { token: token(&self.random) });
        let events = self.control.submit(&create).expect("a join token is never refused");
        let Event::TokenCreated { token: join, .. } = events[0] else { unreachable!("it makes a token") };
        let number = self.machines.len();
        let name = name(&format!("host{number}"));
        let roles = BTreeSet::from_iter(roles.iter().copied());
        let enrol = NodeCommand::Enrol {
            join,
            name: name.clone(),
            roles: roles.clone(),
            capacity: Capacity { memory, cpu: MilliCpu::new(4000) },
            labels: labels(&[("zone", ["east", "west"][number % 2]), ("disk", disk)]),
            addressing: Addressing { host_networks: Some(BTreeMap::new()), ..Addressing::default() },
            credential: token(&self.random).hash,
        };
        self.control.submit(&Command::Node(enrol)).expect("the name is free");
        self.control.log(format_args!("{name} joins: {roles:?}, {memory}, {disk}"));
        self.machines.push(Machine::new(self.control.state.node_names[&name], name, roles, memory));
    }

    /// One command of an operator.
    pub(super) fn operate(&mut self) {
        let chosen = match self.random.below(if self.has_volumes { 13 } else { 10 }) {
            _ if self.has_tasks && self.random.percent(30) => self.operate_task(),
            _ if self.has_caps && self.random.percent(35) => self.change_cap(),
            0..3 => pick(APPS, &self.random).map(|app| self.apply(app)),
            3..5 => self.change_environment(),
            5..7 => self.change_node(),
            7..10 => return self.confirm_loss(),
            _ => return self.restore_any(),
        };
        if let Some((what, command)) = chosen {
            self.ask(&what, &command);
        }
    }

    /// Returns whether the command was accepted.
    pub(super) fn ask(&mut self, what: &str, command: &Command) -> bool {
        let result = self.control.submit(command);
        match &result {
            Ok(_) => self.control.log(format_args!("operator: {what}")),
            Err(rejection) => self.control.log(format_args!("operator, refused: {what}: {rejection}")),
        }
        result.is_ok()
    }

    /// Confirms the loss of a machine that really is off, although it may return later.
    pub(super) fn confirm_loss(&mut self) {
        let off = self.machines.iter().filter(|machine| !machine.is_on(self.control.now));
        let Some((node, name)) = pick(off.map(|machine| (machine.id, machine.name.clone())), &self.random)
        else {
            return;
        };
        let command = self.control.confirm_lost(node);
        if self.ask(&format!("confirm-lost {name}"), &command) {
            self.control.nodes_confirmed_off.insert(node);
        }
    }

    pub(super) fn change_node(&self) -> Option<(String, Command)> {
        let Machine { id: node, name, .. } = pick(&self.machines, &self.random)?;
        let node = *node;
        let control = &self.control;
        let (verb, command) = match self.random.below(10) {
            0..4 => ("drain", NodeCommand::Drain { node }),
            4 => {
                let shown = Content::of_node(&control.state, node);
                let confirmed = control.confirmation();
                ("disable", NodeCommand::Disable { node, shown, confirmed })
            }
            5 => {
                let labels = labels(&[("disk", "hdd")]);
                let changes = NodeChanges { labels, drain_parallel: Some(1), ..NodeChanges::default() };
                ("label disk=hdd", NodeCommand::Configure { node, changes })
            }
            _ => ("activate", NodeCommand::Activate { node }),
        };
        Some((format!("{verb} {name}"), Command::Node(command)))
    }

    fn change_environment(&self) -> Option<(String, Command)> {
        let state = &self.control.state;
        let random = &self.random;
        let env = *pick(state.envs.keys(), random)?;
        if state.kept_env(env).is_some() {
            return Some(self.undelete(env));
        }

        let ports = Ports::known(state, &self.control.observed);
        let (verb, command) = match random.below(7) {
            0..3 => {
                // A broken release deploys successfully with zero replicas, but would never get a ready one.
                let mut releases = [state.envs[&env].serving, state.envs[&env].rolling]
                    .into_iter()
                    .filter_map(|deploy| state.release_of(deploy));
                let is_broken = releases.any(|release| release.images.main().reference.ends_with(BROKEN));
                let replicas = if is_broken { 0 } else { random.below(3) as u32 };
                let scale = DeployCommand::Scale { env, process: name("web"), replicas };
                (format!("scale web={replicas}"), scale)
            }
            3 | 4 => ("restart".to_owned(), DeployCommand::Restart { env, ports }),
            5 => (
                "rollback".to_owned(),
                DeployCommand::Rollback { restrictions: Default::default(), env, release: None, ports },
            ),
            _ => return Some((format!("delete {env}"), self.delete(env))),
        };
        Some((format!("{verb} {env}"), Command::Deploy(command)))
    }

    /// Purges an environment without volumes. One with volumes is kept, so that the invariants go on checking its writes.
    fn delete(&self, env: EnvId) -> Command {
        let state = &self.control.state;
        let mut confirmed = self.control.confirmation();
        confirmed.acknowledged.push(HAS_PROVEN_COPY.to_owned());
        let shown = Content::of_env(state, env);
        let delete = Command::App(AppCommand::DeleteEnvironment { env, shown, confirmed: Some(confirmed) });
        if state.guarded_volumes(env).is_empty() {
            return delete;
        }

        let rooms = Rooms::of(&self.control.observed);
        Command::Undelete(UndeleteCommand::Keep { delete: Box::new(delete), rooms })
    }

    fn undelete(&self, env: EnvId) -> (String, Command) {
        let ids = vec![KeptId::Env(env)];
        let ports = Ports::known(&self.control.state, &self.control.observed);
        let command =
            UndeleteCommand::BringBack { ids, name: None, taken_routes: TakenRoutes::Refuse, ports };
        (format!("undelete {env}"), Command::Undelete(command))
    }

    /// Returns a command that deploys a random manifest for `app`, with its description for the timeline.
    fn apply(&self, app: &str) -> (String, Command) {
        let state = &self.control.state;

        // If the app was deleted but its data is still kept, undelete it instead.
        for (id, env) in &state.envs {
            if state.kept_env(*id).is_some() && state.apps[&env.app].name.as_str() == app {
                return self.undelete(*id);
            }
        }

        let mut manifest = manifest(app, &self.random);
        // Only an environment without volumes is ever purged. The first app gets none, so that purging is tested too.
        if self.has_volumes && app != APPS[0] {
            declare(&mut manifest, &self.random);
        }
        if self.has_sleepers && self.random.percent(75) {
            declare_sleep(&mut manifest, &self.random);
        }
        if self.has_tasks {
            declare_tasks(&mut manifest, &self.random);
        }
        if self.has_microvms && app == APPS[0] {
            manifest.workloads_mut().for_each(|(_, workload)| workload.runtime = Runtime::Microvm);
        }
        if self.has_caps {
            super::memory_caps::declare_defaults(&mut manifest);
        }

        // Make up a digest for the image: the bytes of its reference, padded with zeros.
        let reference = manifest.image.reference.clone();
        let mut digest = [0; 32];
        digest[..reference.len()].copy_from_slice(reference.as_bytes());
        let processes: String =
            manifest.processes.iter().map(|(name, process)| describe(&manifest, name, process)).collect();
        let what = format!("apply {reference} {:?}{processes}", manifest.deploy.strategy);
        let apply = DeployCommand::Apply {
            org: *state.orgs.keys().next().expect("the log has begun"),
            env: name("prod"),
            manifest: Box::new(manifest),
            images: PinnedImage { reference, digest: Digest::from_sha256(digest) }.into(),
            ports: Ports::known(state, &self.control.observed),
        };
        (what, Command::Deploy(apply))
    }
}

/// A process with its replicas, its placement rules and its volumes, for the timeline.
fn describe(manifest: &Manifest, name: &Name, process: &Process) -> String {
    let Process { replicas, unique, placement, .. } = process;
    let rules = [
        ("unique", *unique),
        ("sleeps", manifest.sleeping_processes().contains(name)),
        ("ssd", !placement.require.is_empty()),
        ("apart", placement.one_per_host),
        ("spare", placement.spare_host),
    ];

    let mut words: Vec<&str> =
        rules.into_iter().filter(|(_, applies)| *applies).map(|(word, _)| word).collect();
    words.extend(manifest.volumes_of(name).map(|volume| volume.name.as_str()));
    words.extend(manifest.shared_volumes_of(name).map(|volume| volume.mounts[0].path.as_str()));
    format!(" {name}={replicas}{words:?}")
}

/// Draws a random manifest with a routed process `web` and, in most cases, a process `db`.
fn manifest(app: &str, random: &SimRandom) -> Manifest {
    let placement = Placement {
        require: if random.percent(20) { labels(&[("disk", "ssd")]) } else { Labels::new() },
        prefer: if random.percent(20) { labels(&[("zone", "east")]) } else { Labels::new() },
        one_per_host: random.percent(20),
        spare_host: random.percent(10),
    };
    // Only two hosts are sure to have room at the end of a round, so `one_per_host` allows at most two replicas.
    let max_replicas = if placement.one_per_host { 2 } else { 4 };
    let replicas = 1 + random.below(max_replicas) as u32;
    let ports = vec![Port { name: name("http"), port: 8080, protocol: None }];
    let mut web = Process { replicas, ports, placement, ..Process::new(random_memory(random)) };

    let mut processes = BTreeMap::new();
    if random.percent(75) {
        let unique = random.percent(85);
        processes.insert(name("db"), Process { replicas: 1, unique, ..Process::new(random_memory(random)) });
        if random.percent(30) {
            web.depends_on.insert(name("db"));
        }
    }
    processes.insert(name("web"), web);

    let host = Some(format!("{app}.test").parse().expect("a host name"));
    let clients = APPS.iter().filter(|other| **other != app && random.percent(30));
    let allow_from = clients.map(|other| EnvLabel { app: name(other), env: name("prod") }).collect();
    let tag = if random.percent(10) { BROKEN.to_owned() } else { random.below(3).to_string() };

    Manifest {
        schema: SCHEMA,
        sleep_after: None,
        app: name(app),
        image: Image { reference: format!("registry.test/{app}:{tag}") },
        processes,
        tasks: Default::default(),
        routes: vec![Route { host, ..Route::new(RouteMode::Tls, name("web"), name("http")) }],
        volumes: Vec::new(),
        secrets: Default::default(),
        config: Default::default(),
        deploy: DeployPolicy {
            deadline: DurationMs::from_secs(60),
            stable: DurationMs::from_secs(random.below(3)),
            strategy: if random.percent(15) { Strategy::Recreate } else { Strategy::Rolling },
            ..DeployPolicy::default()
        },
        network: Network { allow_from, ..Network::default() },
    }
}

fn random_memory(random: &SimRandom) -> ByteSize {
    ByteSize::from_mib(128 * (1 + random.below(2)))
}

/// Lets an app sleep, with all of its processes or with some.
fn declare_sleep(manifest: &mut Manifest, random: &SimRandom) {
    manifest.sleep_after = Some(DurationMs::from_secs(1 + random.below(10)));
    manifest.network.allow_from.clear();
    for process in manifest.processes.values_mut() {
        process.placement.one_per_host = false;
        process.placement.spare_host = false;
        process.replicas = process.replicas.min(2);
        process.keep_awake = random.percent(15);
    }
}
