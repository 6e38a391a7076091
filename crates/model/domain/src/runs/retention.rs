//! How many ended runs are kept.

use crate::{runs::NewRun, state::State};
use holdfast_types::run::Outcome;

/// Ended runs that are kept of one task or process, for each kind of cause.
pub const RUNS_KEPT: usize = 10;
/// Ended runs that are kept of one environment.
const ENV_RUNS_KEPT: usize = 200;
/// Unknown runs that are kept of one environment besides those. Only users who never confirm a run reach this.
const UNKNOWN_RUNS_KEPT: usize = 1000;

impl State {
    /// Forgets the oldest runs to make room for a new one. An unknown run stays until it is confirmed.
    pub(super) fn prune_runs(&mut self, new: &NewRun) {
        let mut alike = 1;
        let mut all = 1;
        let mut unknown = 0;
        let mut gone = Vec::new();
        for (id, run) in self.runs.of(new.env).rev() {
            if run.end.is_none() || run.is_unconfirmed() || self.instances.contains_key(&id) {
                continue;
            }
            if run.outcome() == Some(Outcome::Unknown) && run.of.build.is_none() {
                unknown += 1;
                if unknown > UNKNOWN_RUNS_KEPT {
                    gone.push(id);
                }
                continue;
            }
            alike += usize::from(run.has_same_name_and_cause(new));
            all += 1;
            if all > ENV_RUNS_KEPT || (alike > RUNS_KEPT && run.has_same_name_and_cause(new)) {
                gone.push(id);
            }
        }
        gone.iter().for_each(|id| drop(self.runs.all.remove(id)));
        self.runs.history(new.env).runs.retain(|id| !gone.contains(id));
    }
}
