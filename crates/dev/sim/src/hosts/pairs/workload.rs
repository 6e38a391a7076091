//! What operators do with a database that has a standby.

use super::{Mistake, PairRound};
use crate::{
    hosts::{sim_hosts::LOG, workload::name},
    workload::begin,
};
use holdfast_domain::{
    ClusterCommand, Command, DeployCommand, Ports,
    plan::PairView,
    state::AdoptedLog,
    volumes::{
        VolumeCommand,
        standby::{PairAction, PairCommand, StandbyPhase},
    },
};
use holdfast_os::SimRandom;
use holdfast_types::{
    ByteSize, Digest, DurationMs, Generation, VolumeId,
    database::VOLUME_PATH,
    manifest::{Database, DeployPolicy, Engine, Image, Manifest, Process, SCHEMA, StandbyMode, Volume},
    plan::{NodeRole, PinnedImage},
};
use std::collections::BTreeMap;

impl PairRound {
    /// Bootstraps a cluster of two to four hosts, and deploys the database.
    pub(super) fn install(&mut self) {
        let hosts = &mut self.hosts;
        hosts.control.submit(&begin(&hosts.random)).expect("the log is empty");
        for _ in 0..2 + hosts.random.below(3) {
            hosts.enrol(&[NodeRole::Agent], ByteSize::from_mib(4096), "ssd");
        }
        self.apply(Some(self.mode));
    }

    /// One command of an operator.
    pub(super) fn operate(&mut self) {
        let state = &self.hosts.control.state;
        let Some(env) = state.envs.keys().next().copied() else { return };
        match self.hosts.random.below(20) {
            0..5 => self.promote(),
            5..9 => self.apply(Some(self.mode)),
            9 => self.apply(None),
            10 => {
                let ports = Ports::known(state, &self.hosts.control.observed);
                self.hosts.ask("restart", &Command::Deploy(DeployCommand::Restart { env, ports }));
            }
            11..14 => self.hosts.operate_moves(),
            14..16 => self.hosts.confirm_loss(),
            _ => {
                if let Some((what, command)) = self.hosts.change_node() {
                    self.hosts.ask(&what, &command);
                }
            }
        }
    }

    /// Deploys the database with a random image, memory cap and setting.
    pub(super) fn apply(&mut self, standby: Option<StandbyMode>) {
        let hosts = &mut self.hosts;
        let manifest = manifest(standby, &hosts.random);
        let reference = manifest.image.reference.clone();
        let what = format!("apply {reference} with the standby {standby:?}");

        let mut digest = [0; 32];
        digest[..reference.len()].copy_from_slice(reference.as_bytes());
        let state = &hosts.control.state;
        let apply = DeployCommand::Apply {
            org: *state.orgs.keys().next().expect("the log has begun"),
            env: name("prod"),
            manifest: Box::new(manifest),
            images: PinnedImage { reference, digest: Digest::from_sha256(digest) }.into(),
            ports: Ports::known(state, &hosts.control.observed),
        };
        hosts.ask(&what, &Command::Deploy(apply));
    }

    pub(super) fn view(&self) -> Option<PairView<'_>> {
        let control = &self.hosts.control;
        PairView::of(&control.state, &control.observed, self.primary()?, control.now)
    }

    /// Runs `db promote`.
    pub(super) fn promote(&mut self) {
        let Some(Ok(planned)) = self.view().map(|view| view.plan_promotion()) else { return };
        let command = planned.command(self.hosts.control.confirmation());
        self.hosts.ask(
            &format!("db promote, as a {:?}", planned.kind),
            &Command::Volume(VolumeCommand::Pair(command)),
        );
    }

    /// Runs `cluster adopt`, as after a restore of the log that has lost ten events.
    pub(super) fn adopt(&mut self) {
        let state = &self.hosts.control.state;
        let generation = Generation::new(state.generation_of(state.head).get() + 10);
        let adopt = ClusterCommand::Adopt {
            cluster: LOG.to_owned(),
            taken: vec![AdoptedLog {
                cluster: LOG.to_owned(),
                generation,
                epoch: state.epoch_of(state.head),
            }],
            absent: Vec::new(),
            confirmed: self.hosts.control.confirmation(),
        };
        self.hosts.ask("cluster adopt", &Command::Cluster(adopt));
    }

    /// The deliberate mistake of the control plane: a standby that was once eligible counts as such again.
    pub(super) fn assume_proof(&mut self) {
        let Some(primary) = self.primary() else { return };
        let control = &self.hosts.control;
        let Some(pair) = &control.state.volumes.all[&primary].pair else { return };
        let is_demoted =
            pair.standby.is_some_and(|it| it.phase == StandbyPhase::Following && it.proven.is_some());

        // The primary needs a moment to acknowledge commits alone.
        let has_gone_alone = control.now >= pair.since.plus(holdfast_types::DurationMs::from_secs(3));
        if self.mistake == Some(Mistake::ProofAssumed) && is_demoted && has_gone_alone {
            self.submit_step(primary, PairAction::Join);
            self.submit_step(primary, PairAction::Prove);
        }
    }

    fn submit_step(&mut self, primary: VolumeId, action: PairAction) {
        let control = &mut self.hosts.control;
        let step = control.state.volumes.all[&primary].pair.as_ref().expect("it has a standby").step;
        let command = VolumeCommand::Pair(PairCommand { primary, step, action });
        control.submit(&Command::Volume(command)).expect("it is in the right phase");
    }
}

fn manifest(standby: Option<StandbyMode>, random: &SimRandom) -> Manifest {
    let mut settings = BTreeMap::new();
    if random.percent(15) {
        settings.insert("max_connections".to_owned(), "200".to_owned());
    }
    let database = Database {
        engine: Engine::Postgres,
        version: 18,
        extensions: Vec::new(),
        settings,
        copy_from: None,
        copy_to_previews: false,
        isolated: false,
        standby,
    };
    let memory = ByteSize::from_mib(128 * (1 + random.below(2)));
    let process = Process { replicas: 1, database: Some(database), ..Process::new(memory) };

    Manifest {
        schema: SCHEMA,
        sleep_after: None,
        app: name("shop"),
        image: Image { reference: format!("registry.test/postgres:{}", random.below(2)) },
        processes: [(name("db"), process)].into(),
        tasks: Default::default(),
        routes: Vec::new(),
        volumes: vec![Volume::new(name("db"), name("db"), VOLUME_PATH.to_owned(), ByteSize::from_mib(1024))],
        secrets: Default::default(),
        config: Default::default(),
        deploy: DeployPolicy {
            deadline: DurationMs::from_secs(120),
            stable: DurationMs::from_secs(1),
            ..DeployPolicy::default()
        },
        network: Default::default(),
    }
}
