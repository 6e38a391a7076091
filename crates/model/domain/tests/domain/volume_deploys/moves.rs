//! Moves of volumes: their steps, what ends them, and how they meet deploys, sleep, quotas, restores and drains.

use super::{shared::uploads, *};
use holdfast_domain::{
    Alert, NodeChanges, Rejection,
    plan::MoveWait,
    quotas,
    volumes::{
        VolumeRefusal,
        moves::{
            Abandonment, MOVE_SOURCE_KEPT, Move, MoveCheck, MoveCommand, MoveId, MoveOptions, MovePhase,
            MoveRequest, Selection,
        },
    },
};
use holdfast_types::{
    advice::Advice,
    manifest::RouteMode,
    quota::Resource,
    volume::{DesiredVolume, Origin, VolumePlan},
    volume_move::{MoveStage, Progress, RoundHash},
};

/// What the agents of a fixture do with moves.
pub(super) struct Link {
    /// What targets report as the length of the last round.
    last_round: Option<DurationMs>,
    /// Whether last rounds arrive.
    is_up: bool,
    /// The first byte of the hash that targets report. Sources report 1.
    received_hash: u8,
}

impl Default for Link {
    fn default() -> Self {
        Self { last_round: Some(DurationMs::from_ms(200)), is_up: true, received_hash: 1 }
    }
}

/// Like [`super::db`], with a route whose requests can wait.
fn db(tag: &str, replicas: u32) -> Manifest {
    let mut app = super::db(tag, replicas);
    app.routes[0].mode = Some(RouteMode::Http);
    app
}

fn hash(byte: u8) -> Option<RoundHash> {
    Some(RoundHash::Content(Digest::from_sha256([byte; 32])))
}

impl Fixture {
    /// Does an agent's step for a volume of a move. Returns false if the volume needs the step of any other volume.
    pub(super) fn follow_move(&mut self, id: VolumeId, plan: &VolumePlan) -> bool {
        let record = Arc::clone(&self.sim.state.volumes.all[&id]);
        let is_of_move = matches!(record.origin, Origin::Move { .. }) || record.move_check.is_some();
        if is_of_move && plan.desired == DesiredVolume::Deleted {
            self.report(id, |report| report.condition = Condition::Deleted);
            return true;
        }

        if plan.sending.is_some_and(|sending| sending.stage == MoveStage::Moved) {
            let number = record.report.snapshots.len() as u32 + 1;
            let pause = DurationMs::default();
            let last =
                Snapshot { number, at: self.sim.now, before_release: None, point: None, size: mib(1), pause };
            self.report(id, |report| report.snapshots.push(last));
            self.report(id, |report| report.move_hashes.sent = hash(1));
        }

        let Some(receiving) = plan.receiving else { return record.is_unfinished_move() };
        let mut mounts = self.running.values().flat_map(|(_, spec)| &spec.volumes);
        let is_written = mounts.any(|mount| mount.volume == receiving.from);
        if receiving.stage == MoveStage::Finishing && !is_written && self.link.is_up {
            self.report(id, |report| (report.condition, report.size) = (Condition::Ready, plan.size));
        }
        if receiving.stage == MoveStage::Moved {
            let received = hash(self.link.received_hash);
            self.report(id, |report| report.move_hashes.received = received);
        }
        record.is_unfinished_move()
    }

    /// What the lease of a node says of the volumes that it is receiving.
    pub(super) fn receiving_usage(&self, node: NodeId) -> BTreeMap<VolumeId, Usage> {
        let mut usage = BTreeMap::new();
        for (id, plan) in self.plan(node).volumes {
            if plan.receiving.is_some() && plan.origin.is_some() {
                let progress = Progress { last_round: self.link.last_round, ..Progress::default() };
                usage.insert(id, Usage { move_progress: Some(progress), ..Usage::default() });
            }
        }
        usage
    }

    fn request(&self, selection: Selection, to: NodeId) -> MoveRequest {
        let options = MoveOptions::default();
        MoveRequest { env: self.env(), selection, from: None, to, options, is_of_drain: false }
    }

    fn submit_move(&mut self, command: MoveCommand) -> Result<(), Rejection> {
        self.sim.submit(Command::Volume(VolumeCommand::Move(command))).map(drop)
    }

    fn ask(&mut self, request: MoveRequest) -> Result<MoveId, Rejection> {
        self.lease();
        let env = request.env;
        let rooms = Rooms::of(&self.sim.observed);
        self.submit_move(MoveCommand::Request { request, rooms })?;
        Ok(self.sim.state.moves_of(env).last().expect("it was queued").0)
    }

    /// Asks to move the whole environment to the host that `data` is not on.
    fn move_away(&mut self) -> MoveId {
        let to = self.other_than(self.data(0).1);
        self.ask(self.request(Selection::Environment, to)).expect("accepted")
    }

    fn record(&self, id: MoveId) -> &Move {
        &self.sim.state.volumes.moves[&id]
    }

    /// Runs until a move is in a phase. No second may have two writers of one volume's data.
    #[track_caller]
    fn run_until(&mut self, id: MoveId, phase: MovePhase) {
        for _ in 0..200 {
            if self.record(id).phase == phase {
                return;
            }
            self.seconds(1);

            let nodes =
                self.running.values().filter(|(_, spec)| !spec.volumes.is_empty()).map(|(node, _)| *node);
            let nodes: BTreeSet<NodeId> = nodes.collect();
            let Move { from, to, .. } = self.record(id);
            let has_one_replica = self.sim.state.volumes.all.values().all(|volume| volume.replica == 0);
            let has_one_app = self.sim.state.envs.len() == 1;
            assert!(
                !(has_one_replica && has_one_app && nodes.contains(from) && nodes.contains(to)),
                "one_writer"
            );
        }
        panic!("not {phase:?}: {:?}, {:?}", self.record(id), self.wait_of(id));
    }

    fn wait_of(&self, id: MoveId) -> Option<MoveWait> {
        plan::move_wait(&self.sim.state, &self.sim.observed, id, self.sim.now)
    }

    fn are_requests_held(&self) -> bool {
        node_plans::edge_plan(&self.sim.state, "test").routes.values().any(|route| route.is_paused)
    }

    fn running_on(&self, node: NodeId) -> Vec<&str> {
        let here = self.running.values().filter(|(on, _)| *on == node);
        let mut names: Vec<&str> = here.map(|(_, spec)| spec.process.as_str()).collect();
        names.sort_unstable();
        names
    }

    /// Asserts that `db` runs on a node, and has no fault. Its route has one, because the fixture issues no certificate.
    #[track_caller]
    fn assert_serves_on(&self, node: NodeId) {
        assert_eq!(self.running_on(node), ["db"]);
        let faults = self.explained();
        assert!(faults.lines().all(|line| line.contains("no certificate yet")), "{faults}");
    }

    /// Asserts that a move was abandoned, that its app serves where it was, and that the target has nothing of it.
    #[track_caller]
    fn assert_returned(&mut self, id: MoveId) -> Abandonment {
        self.run_until(id, MovePhase::Abandoned);
        self.seconds(10);
        let record = self.record(id);
        assert_eq!(self.data(0), (record.volumes[0].source, record.from));
        assert_eq!(self.running_on(record.from), ["db"]);
        assert!(!self.are_requests_held());
        assert_eq!(self.plan(record.from).volumes[&self.data(0).0].sending, None);
        if self.sim.machines[&record.to].up {
            let target = self.plan(record.to);
            assert_eq!((target.volumes.len(), target.instances.len()), (0, 0));
        }
        record.abandonment.clone().expect("it has a reason")
    }
}

#[test]
fn app_runs_until_the_copy_has_caught_up_and_then_on_the_target() {
    let mut fixture = Fixture::with(2, db("1", 1));
    let (old, from) = fixture.data(0);
    fixture.link.last_round = None;
    let id = fixture.move_away();
    let to = fixture.record(id).to;

    fixture.seconds(30);
    assert_eq!(fixture.wait_of(id), Some(MoveWait::Copy));
    fixture.assert_serves_on(from);
    let sending = fixture.plan(from).volumes[&old].sending.expect("it may be sent");
    assert_eq!((sending.to, sending.peer), (id, fixture.sim.state.nodes[&to].prefix));
    assert_eq!(fixture.plan(to).volumes[&id].backup, None);

    fixture.link = Link::default();
    fixture.run_until(id, MovePhase::Paused);
    assert!(fixture.are_requests_held());
    assert_eq!(fixture.plan(to).volumes[&id].writer, None);
    assert_rejected!(fixture.submit_move(MoveCommand::Finish { id }), Rejection::LifeCycle { .. });

    fixture.run_until(id, MovePhase::Starting);
    assert!(fixture.are_requests_held());
    assert_eq!(fixture.plan(from).volumes[&old].desired, DesiredVolume::Fenced);
    let cancel = MoveCommand::Abandon { id, why: Abandonment::Cancelled };
    assert_rejected!(fixture.submit_move(cancel), Rejection::LifeCycle { .. });

    fixture.run_until(id, MovePhase::Done);
    assert!(!fixture.are_requests_held());
    assert_eq!((fixture.data(0), fixture.running_on(to)), ((id, to), vec!["db"]));
    fixture.sim.assert_replays();
}

#[test]
fn target_that_claims_to_be_ready_does_not_end_the_running_app() {
    let mut fixture = Fixture::with(2, db("1", 1));
    let before = fixture.data(0);
    fixture.link.last_round = None;
    let id = fixture.move_away();
    fixture.run_until(id, MovePhase::Copying);

    fixture.report(id, |report| report.condition = Condition::Ready);
    fixture.seconds(5);
    assert_eq!((fixture.data(0), fixture.running_on(before.1)), (before, vec!["db"]));
}

#[test]
fn old_volume_goes_after_a_day_only_if_the_hashes_match() {
    for received_hash in [1, 2] {
        let mut fixture = Fixture::with(2, db("1", 1));
        let (old, from) = fixture.data(0);
        fixture.link.received_hash = received_hash;
        let id = fixture.move_away();
        fixture.run_until(id, MovePhase::Done);
        fixture.seconds(5);
        assert_eq!(fixture.sim.state.volumes.all[&old].desired, DesiredVolume::Fenced);

        fixture.sim.wait(MOVE_SOURCE_KEPT);
        fixture.seconds(5);
        let source = Arc::clone(&fixture.sim.state.volumes.all[&old]);
        if received_hash == 1 {
            assert!(source.is_gone() && fixture.plan(from).volumes.is_empty());
            continue;
        }

        assert_eq!((source.desired, source.move_check), (DesiredVolume::Fenced, Some(MoveCheck::Differs)));
        for step in plan::alerts(&fixture.sim.state, &fixture.sim.observed, fixture.sim.now) {
            fixture.sim.step(step);
        }
        assert!(fixture.sim.state.volumes.all[&id].alerts.contains_key(&Alert::VolumeUnproven));
        let state = &fixture.sim.state;
        let mismatch = state.move_mismatch(&state.volumes.all[&id]).expect("it is described");
        assert!(mismatch.contains(&format!("holdfast volumes restore {old} --snapshot 1")), "{mismatch}");
        assert!(fixture.sim.state.node_has_no_volumes(from).is_err());
    }
}

#[test]
fn moving_back_and_forth_keeps_one_old_volume_and_needs_no_quota() {
    let mut fixture = Fixture::with(2, db("1", 1));
    let org = fixture.sim.org;
    for _ in 0..4 {
        let id = fixture.move_away();
        assert_eq!(quotas::usage(&fixture.sim.state, org)[&None][&Resource::VolumeSpace], mib(100).bytes());
        fixture.run_until(id, MovePhase::Done);
        fixture.seconds(5);
    }
    assert_eq!(fixture.sim.state.volumes.all.values().filter(|volume| !volume.is_gone()).count(), 2);
}

#[test]
fn cancelled_move_leaves_the_app_at_the_source_in_each_phase() {
    for phase in [MovePhase::Queued, MovePhase::Copying, MovePhase::Paused] {
        let mut fixture = Fixture::with(2, db("1", 1));
        fixture.link.is_up = false;
        let id = fixture.move_away();
        fixture.run_until(id, phase);
        if phase != MovePhase::Queued {
            fixture.seconds(3);
        }

        fixture.submit_move(MoveCommand::Abandon { id, why: Abandonment::Cancelled }).expect("accepted");
        assert_eq!(fixture.assert_returned(id), Abandonment::Cancelled);
    }
}

#[test]
fn app_returns_when_the_last_round_does_not_arrive() {
    let mut fixture = Fixture::with(2, db("1", 1));
    fixture.link.is_up = false;
    let id = fixture.move_away();
    assert!(matches!(fixture.assert_returned(id), Abandonment::PauseTooLong(_)));
}

#[test]
fn app_returns_when_the_target_is_lost_during_the_pause() {
    let mut unique = db("1", 1);
    unique.processes.values_mut().for_each(|process| process.unique = true);
    let mut fixture = Fixture::with(2, unique);
    fixture.link.is_up = false;
    let id = fixture.move_away();
    fixture.run_until(id, MovePhase::Paused);

    // The successor there can never be heard to stop, and must not keep the app down.
    let to = fixture.record(id).to;
    fixture.sim.machine(to).up = false;
    assert!(matches!(fixture.assert_returned(id), Abandonment::Obstacle(why) if why.contains("offline")));
}

#[test]
fn long_last_round_waits_for_consent_until_the_deadline() {
    let mut fixture = Fixture::with(2, db("1", 1));
    fixture.link.last_round = Some(DurationMs::from_secs(90));
    let first = fixture.move_away();
    fixture.seconds(30);
    assert_eq!(fixture.wait_of(first), Some(MoveWait::Consent(DurationMs::from_secs(90))));
    fixture.sim.wait(MoveOptions::default().deadline);
    assert!(matches!(fixture.assert_returned(first), Abandonment::Deadline(_)));

    let id = fixture.move_away();
    fixture
        .submit_move(MoveCommand::AllowPause { id, max_pause: DurationMs::from_secs(90) })
        .expect("accepted");
    fixture.run_until(id, MovePhase::Done);
}

#[test]
fn app_is_not_stopped_for_a_target_that_lacks_its_image() {
    let mut fixture = Fixture::with(2, db("1", 1));
    let from = fixture.data(0).1;
    fixture.without_images.insert(fixture.other_than(from));
    let id = fixture.move_away();
    fixture.seconds(30);
    assert!(
        matches!(fixture.wait_of(id), Some(MoveWait::Successors(why)) if why.contains("cannot prepare db"))
    );
    fixture.assert_serves_on(from);

    // A deploy does not wait for the move, which then takes the new release along.
    assert_eq!(fixture.deploy(db("2", 1)), DeployState::Succeeded);
    fixture.without_images.clear();
    fixture.run_until(id, MovePhase::Done);
    assert_eq!(fixture.writers(), [(2, vec![id])]);
}

#[test]
fn deploy_during_the_pause_follows_on_the_target() {
    let mut fixture = Fixture::with(2, db("1", 1));
    let id = fixture.move_away();
    fixture.run_until(id, MovePhase::Paused);
    assert_eq!(fixture.deploy(db("2", 1)), DeployState::Succeeded, "{}", fixture.explained());
    assert_eq!((fixture.record(id).phase, fixture.writers()), (MovePhase::Done, vec![(2, vec![id])]));
}

#[test]
fn unique_process_that_gets_another_volume_during_the_pause_waits_for_the_successor() {
    let mut app = db("1", 1);
    app.processes.values_mut().for_each(|process| process.unique = true);
    let mut fixture = Fixture::with(3, app.clone());
    fixture.link.is_up = false;
    let id = fixture.move_away();
    fixture.run_until(id, MovePhase::Paused);
    let to = fixture.record(id).to;
    let successor = *fixture.plan(to).instances.keys().next().expect("it was placed before the pause");

    // The last round may arrive at any moment, and would start the successor.
    fixture.sim.apply(Manifest { volumes: vec![volume("other", 100)], ..app }).expect("accepted");
    for _ in 0..20 {
        fixture.seconds(1);
        let has_new_instance = fixture.writers().iter().any(|(release, _)| *release == 2);
        assert!(
            !(has_new_instance && fixture.plan(to).instances.contains_key(&successor)),
            "unique_runs_once"
        );
    }

    fixture.link.is_up = true;
    assert_eq!(fixture.finish(), DeployState::Succeeded, "{}", fixture.explained());
    fixture.run_until(id, MovePhase::Done);
    assert_eq!(fixture.running.len(), 1);
}

#[test]
fn deploy_that_adds_or_grows_a_volume_abandons_the_move() {
    for volumes in [vec![volume("data", 100), volume("more", 100)], vec![volume("data", 200)]] {
        let mut fixture = Fixture::with(2, db("1", 1));
        fixture.link.last_round = None;
        let id = fixture.move_away();
        assert_eq!(fixture.deploy(Manifest { volumes, ..bare("2", 1) }), DeployState::Succeeded);
        assert!(matches!(fixture.assert_returned(id), Abandonment::Obstacle(_)));
    }
}

#[test]
fn sharers_and_their_other_volumes_move_together() {
    let mut app = uploads("1");
    app.volumes.push(Volume::new(name("spool"), name("worker"), "/spool".to_owned(), mib(100)));
    let mut fixture = Fixture::with(2, app);
    let to = fixture.other_than(fixture.data(0).1);

    let id = fixture.ask(fixture.request(Selection::Process(name("web")), to)).expect("accepted");
    assert_eq!(fixture.record(id).volumes.len(), 2);
    fixture.run_until(id, MovePhase::Done);
    assert_eq!((fixture.sharers(), fixture.data(0).1), (vec!["web", "web", "worker"], to));
}

#[test]
fn database_stops_after_its_client_and_starts_before_it() {
    let mut app = manifest("shop", "1", &[("web", 1, 128), ("db", 1, 128)], Some("shop.example"));
    app.volumes =
        vec![volume("data", 100), Volume::new(name("files"), name("web"), "/files".to_owned(), mib(100))];
    app.processes.get_mut("web").expect("declared").depends_on = [name("db")].into();
    app.sleep_after = Some(DurationMs::from_secs(60));
    let mut fixture = Fixture::with(2, app);
    let id = fixture.move_away();

    for _ in 0..40 {
        fixture.seconds(1);
        for node in &fixture.nodes {
            assert_ne!(fixture.running_on(*node), ["web"]);
        }
    }
    assert_eq!(fixture.running_on(fixture.record(id).to), ["db", "web"]);
}

#[test]
fn sleeping_app_follows_its_volumes_and_may_sleep_again() {
    let mut app = manifest("shop", "1", &[("web", 1, 100), ("db", 1, 100)], Some("shop.example"));
    app.volumes = vec![volume("data", 100)];
    app.sleep_after = Some(DurationMs::from_secs(60));
    let mut fixture = Fixture::with(2, app);
    let to = fixture.other_than(fixture.data(0).1);

    let id = fixture.ask(fixture.request(Selection::Process(name("web")), to)).expect("accepted");
    fixture.run_until(id, MovePhase::Done);
    fixture.seconds(40);
    assert_eq!((fixture.running_on(to), fixture.explained()), (vec!["db", "web"], String::new()));
    assert!(fixture.plan(to).sleep.envs[&fixture.env()].after.is_some());
}

#[test]
fn one_replica_moves_while_the_other_serves_the_requests() {
    let mut fixture = Fixture::with(3, db("1", 2));
    let used = [fixture.data(0).1, fixture.data(1).1];
    let to = *fixture.nodes.iter().find(|node| !used.contains(node)).expect("a third host");

    let id = fixture.ask(fixture.request(Selection::Volume(fixture.data(1).0), to)).expect("accepted");
    fixture.run_until(id, MovePhase::Paused);
    assert!(!fixture.are_requests_held());
    fixture.run_until(id, MovePhase::Done);
    assert_eq!([fixture.data(0).1, fixture.data(1).1], [used[0], to]);
    assert_eq!(fixture.ready().len(), 2);
}

#[test]
fn stopped_process_moves_without_a_question_and_stays_stopped() {
    let mut fixture = Fixture::with(2, db("1", 1));
    fixture.scale(0);
    fixture.link.last_round = Some(DurationMs::from_secs(900));
    let id = fixture.move_away();
    fixture.run_until(id, MovePhase::Done);
    assert_eq!((fixture.data(0).0, fixture.running.len()), (id, 0));
}

#[test]
fn target_without_room_memory_or_label_is_refused_at_the_start() {
    let mut fixture = Fixture::with(2, db("1", 1));
    let (_, from) = fixture.data(0);
    let to = fixture.other_than(from);
    let request = fixture.request(Selection::Environment, to);

    fixture.pools.insert(to, 120);
    assert_rejected!(fixture.ask(request.clone()), Rejection::Volume(VolumeRefusal::NoRoom { .. }));
    fixture.pools.insert(to, 1000);

    let changes = NodeChanges { memory: Some(mib(500)), ..NodeChanges::default() };
    fixture.sim.ok(Command::Node(NodeCommand::Configure { node: to, changes }));
    assert_rejected!(fixture.ask(request.clone()), Rejection::NoMemory { .. });

    let labels = BTreeMap::from([(name("disk"), "ssd".parse().expect("a label"))]);
    let changes = NodeChanges { labels: labels.clone(), ..NodeChanges::default() };
    fixture.sim.ok(Command::Node(NodeCommand::Configure { node: from, changes }));
    let mut app = db("2", 1);
    app.processes.values_mut().for_each(|process| process.placement.require = labels.clone());
    assert_eq!(fixture.deploy(app), DeployState::Succeeded);
    assert_rejected!(fixture.ask(request), Rejection::Volume(VolumeRefusal::Node { .. }));
    assert_eq!(fixture.sim.state.volumes.all.len(), 1);
}

#[test]
fn copies_of_the_old_host_are_restored_when_the_new_one_is_lost() {
    let mut fixture = Fixture::with(3, db("1", 1));
    fixture.back_up();
    let (old, from) = fixture.data(0);
    let id = fixture.move_away();
    fixture.run_until(id, MovePhase::Done);
    fixture.seconds(5);
    assert!(fixture.sim.state.volumes.all[&id].last_proven().is_some());

    // The old volume is the newest copy now, so it outlives its day.
    let to = fixture.record(id).to;
    fixture.sim.machine(to).up = false;
    fixture.running.clear();
    fixture.seconds(40);
    fixture.sim.wait(MOVE_SOURCE_KEPT);
    fixture.seconds(5);

    let state = &fixture.sim.state;
    let advice = state.recovery_advice(id, &state.volumes.all[&id], &Rooms::default());
    let Some(Advice::RestoreVolume { to: Some(advised), .. }) = advice.command else { panic!("{advice}") };
    assert_eq!(advised, state.nodes[&from].name.as_str());

    let third = *fixture.nodes.iter().find(|node| ![from, to].contains(node)).expect("a third host");
    let rooms = Rooms::of(&fixture.sim.observed);
    let mut restore = Restore {
        env: fixture.env(),
        name: name("data"),
        replica: 0,
        of: None,
        from: Source::Default,
        to: Some(from),
        size: None,
    };
    assert_eq!(
        restore.plan(state, &rooms).expect("possible").new.origin,
        Origin::Snapshot { volume: old, number: 1 }
    );
    restore.to = Some(third);
    let elsewhere = restore.plan(state, &rooms).expect("possible");
    assert!(matches!(elsewhere.new.origin, Origin::Backup { .. }) && elsewhere.passed_over.len() == 1);
}

#[test]
fn snapshots_of_users_keep_the_old_volume_until_it_is_deleted() {
    let mut fixture = Fixture::with(2, db("1", 1));
    let (old, from) = fixture.data(0);
    let at = fixture.sim.now;
    let pause = DurationMs::default();
    let manual = Snapshot { number: 1, at, before_release: None, point: None, size: mib(1), pause };
    fixture.report(old, |report| report.snapshots.push(manual));
    let space =
        |fixture: &Fixture| quotas::usage(&fixture.sim.state, fixture.sim.org)[&None][&Resource::VolumeSpace];
    let space_before = space(&fixture);

    for _ in 0..2 {
        let id = fixture.move_away();
        fixture.run_until(id, MovePhase::Done);
        fixture.seconds(5);
    }
    fixture.sim.wait(MOVE_SOURCE_KEPT);
    fixture.seconds(5);
    let state = &fixture.sim.state;
    let fenced = state.volumes.all.iter().filter(|(_, volume)| volume.desired == DesiredVolume::Fenced);
    assert_eq!(fenced.map(|(id, _)| *id).collect::<Vec<_>>(), [old]);
    assert_eq!(space(&fixture), space_before);

    let id = fixture.move_away();
    fixture.run_until(id, MovePhase::Done);
    fixture.seconds(5);
    assert_rejected!(
        fixture.sim.state.node_has_no_volumes(from),
        Rejection::Volume(VolumeRefusal::Remaining { ref volumes, .. }) if volumes.contains(&old.to_string())
    );

    let shown = holdfast_domain::Content::of_volume(&fixture.sim.state, old);
    let confirmed = fixture.sim.confirmed(&[]);
    fixture.sim.ok(Command::Volume(VolumeCommand::Delete { volume: old, force: false, shown, confirmed }));
    assert_eq!(fixture.sim.state.node_has_no_volumes(from), Ok(()));
}

#[test]
fn deleting_the_environment_ends_its_move() {
    let mut fixture = Fixture::with(2, db("1", 1));
    fixture.back_up();
    fixture.link.is_up = false;
    let id = fixture.move_away();
    fixture.run_until(id, MovePhase::Paused);
    let to = fixture.record(id).to;

    fixture.sim.delete_env(fixture.env()).expect("accepted");
    fixture.seconds(20);
    assert_eq!((fixture.running.len(), fixture.sim.state.instances.len()), (0, 0));
    assert!(fixture.plan(to).volumes.is_empty() && fixture.sim.state.volumes.moves.is_empty());
}

#[test]
fn drain_spreads_its_moves_by_room_and_makes_one_at_a_time() {
    let mut fixture = Fixture::new(3);
    let [from, second, third] = fixture.nodes[..] else { panic!("three hosts") };
    fixture.pools.extend([(second, 0), (third, 0)]);
    for app in ["shop", "blog"] {
        let app =
            Manifest { volumes: vec![volume("data", 100)], ..manifest(app, "1", &[("db", 1, 100)], None) };
        fixture.deploy(app);
    }
    fixture.pools.extend([(second, 200), (third, 200)]);
    fixture.sim.ok(Command::Node(NodeCommand::Drain { node: from }));
    fixture.seconds(2);
    let drain =
        plan::drain(&fixture.sim.state, from, &fixture.sim.observed, fixture.sim.now).expect("it drains");
    assert!(drain.stuck[0].ends_with("holdfast nodes drain a --move-data"), "{drain:?}");

    let mut ids = Vec::new();
    for drained in plan::plan_drain(&fixture.sim.state, &fixture.sim.observed, from, None, fixture.sim.now) {
        let (request, _) = drained.plan.expect("there is room");
        ids.push(fixture.ask(request).expect("accepted"));
        fixture.sim.wait(DurationMs::from_ms(1));
    }
    assert_eq!(BTreeSet::from_iter(ids.iter().map(|id| fixture.record(*id).to)), [second, third].into());

    fixture.run_until(ids[0], MovePhase::Starting);
    assert_eq!(fixture.record(ids[1]).phase, MovePhase::Queued);
    fixture.run_until(ids[1], MovePhase::Done);
    fixture.seconds(5);
    assert_eq!(fixture.sim.state.instances_on(from).count(), 0);
    assert_eq!(fixture.sim.state.node_has_no_volumes(from), Ok(()));
}

#[test]
fn cancelled_drain_abandons_its_moves() {
    let mut fixture = Fixture::with(2, db("1", 1));
    let from = fixture.data(0).1;
    fixture.link.last_round = None;
    fixture.sim.ok(Command::Node(NodeCommand::Drain { node: from }));
    let request = fixture.request(Selection::Environment, fixture.other_than(from));
    let id = fixture.ask(MoveRequest { is_of_drain: true, ..request }).expect("accepted");
    fixture.run_until(id, MovePhase::Copying);

    fixture.sim.ok(Command::Node(NodeCommand::Activate { node: from }));
    assert!(fixture.assert_returned(id).to_string().ends_with("was cancelled"));
}

#[test]
fn move_does_not_join_replicas_that_have_one_per_host() {
    let mut app = db("1", 2);
    app.processes.get_mut("db").expect("declared").placement.one_per_host = true;
    let mut fixture = Fixture::with(2, app);

    let refusal =
        fixture.ask(fixture.request(Selection::Environment, fixture.data(0).1)).expect_err("refused");
    assert!(refusal.to_string().contains("one_per_host"), "{refusal}");
}

#[test]
fn old_volume_counts_against_the_quota_once_the_new_one_is_deleted() {
    let mut fixture = Fixture::with(2, db("1", 1));
    let (old, from) = fixture.data(0);
    fixture.deploy(bare("2", 1));
    let id = fixture.move_away();
    fixture.run_until(id, MovePhase::Paused);
    fixture.report(id, |report| report.condition = Condition::Ready);
    fixture.submit_move(MoveCommand::Finish { id }).expect("accepted");
    let refusal = fixture.sim.state.node_has_no_volumes(from).expect_err("no hash is reported");
    assert!(refusal.to_string().contains("still being compared"), "{refusal}");

    let shown = holdfast_domain::Content::of_volume(&fixture.sim.state, id);
    let confirmed = fixture.sim.confirmed(&[]);
    fixture.sim.ok(Command::Volume(VolumeCommand::Delete { volume: id, force: true, shown, confirmed }));

    let state = &fixture.sim.state;
    assert_eq!(state.volumes.all[&old].move_check, Some(MoveCheck::Impossible));
    assert_eq!(quotas::usage(state, fixture.sim.org)[&None][&Resource::VolumeSpace], mib(100).bytes());
}

#[test]
fn move_that_waits_for_its_own_deploy_lets_the_next_of_a_drain_go_ahead() {
    let mut fixture = Fixture::new(2);
    let [from, to] = fixture.nodes[..] else { panic!("two hosts") };
    let app = |app, tag| Manifest {
        volumes: vec![volume("data", 100)],
        ..manifest(app, tag, &[("db", 1, 100)], None)
    };
    fixture.pools.insert(to, 0);
    fixture.deploy(app("shop", "1"));
    fixture.deploy(app("blog", "1"));
    fixture.pools.insert(to, 1000);
    fixture.link.last_round = None;
    fixture.sim.ok(Command::Node(NodeCommand::Drain { node: from }));

    let mut ids = Vec::new();
    for name in ["shop", "blog"] {
        let env = fixture.sim.env(name, "prod");
        let request = MoveRequest { env, is_of_drain: true, ..fixture.request(Selection::Environment, to) };
        ids.push(fixture.ask(request).expect("accepted"));
        fixture.sim.wait(DurationMs::from_ms(1));
    }
    fixture.seconds(5);
    assert_eq!(fixture.record(ids[1]).phase, MovePhase::Queued);

    fixture.without_images.insert(from);
    fixture.sim.apply(app("shop", "2")).expect("accepted");
    fixture.link = Link::default();
    fixture.run_until(ids[1], MovePhase::Done);
    assert!(matches!(fixture.wait_of(ids[0]), Some(MoveWait::Work(_))));
}
