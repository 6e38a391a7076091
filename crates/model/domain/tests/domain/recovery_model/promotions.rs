//! The archive of a database whose standby is promoted.

use super::{Action, DatabaseModel, Fixture, shop};
use crate::sim_cluster::name;
use holdfast_domain::{
    Command,
    volumes::{
        VolumeCommand,
        standby::{Attempt, PairAction, PairCommand, PromotionKind},
    },
};
use holdfast_types::{DurationMs, manifest::StandbyMode};

impl Fixture {
    /// Lets the planner make a standby, and takes the steps that make it the primary.
    fn fail_over(&mut self) {
        self.add_node();
        let mut manifest = shop();
        let database = manifest.processes.get_mut(&name("db")).and_then(|process| process.database.as_mut());
        database.expect("the database").standby = Some(StandbyMode::Automatic);
        self.sim.apply(manifest).expect("accepted");
        self.run(30);

        let primary = self.current;
        let standby = self.record(primary).standby().expect("a standby").volume;
        self.start(standby, DatabaseModel::new(standby, Vec::new()));

        let attempt = Attempt { kind: PromotionKind::Failover, accepts_unlogged_loss: true };
        let begin = PairAction::Begin { attempt, confirmed: None };
        for action in [PairAction::Join, PairAction::Prove, begin, PairAction::Promote { archived: None }] {
            let step = self.record(primary).pair.as_ref().expect("a pair").step;
            self.sim.ok(Command::Volume(VolumeCommand::Pair(PairCommand { primary, step, action })));
        }
    }
}

#[test]
fn archive_of_a_former_primary_restores_no_time_after_the_promotion() {
    let mut fixture = Fixture::new();
    fixture.apply(Action::Write).ok().expect("nothing is lost");
    let former = fixture.current;
    fixture.fail_over();
    let promoted_at = fixture.sim.now;

    // It has not heard of the promotion, and its successor has archived nothing yet.
    fixture.write_abandoned_row(former);
    fixture.volumes.get_mut(&former).expect("a volume").stop_archiving();
    fixture.report(former);

    let history = fixture.sim.state.history(fixture.current, &fixture.rooms());
    assert_eq!(history.time_ranges().last().map(|(_, end)| *end), Some(promoted_at));
    assert!(history.at_time(promoted_at).is_some());
    assert!(history.at_time(promoted_at.plus(DurationMs::from_ms(1))).is_none());
}
