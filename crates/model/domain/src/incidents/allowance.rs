//! The limits on the number and the rate of incidents.

use super::{
    cause::Problem,
    state::{Budget, OPENINGS_KEPT},
};
use crate::state::State;
use holdfast_types::{DurationMs, Name, Timestamp};
use std::collections::BTreeMap;

/// The incidents of one budget that may open within ten minutes. Further problems wait for their turn.
pub const OPENINGS_MAX: usize = OPENINGS_KEPT;
/// The share of those that one app may have.
pub const APP_OPENINGS_MAX: usize = 10;
const OPENING_WINDOW: DurationMs = DurationMs::from_secs(600);
/// The incidents of one budget that may be open at a time.
const OPEN_MAX: usize = 500;
/// The share of those that one app may have.
const APP_OPEN_MAX: usize = 100;

/// Tells whether a further incident may open.
#[derive(Debug, Default)]
pub struct Allowance {
    of_budgets: BTreeMap<Budget, Usage>,
    of_apps: BTreeMap<(Budget, Name), Usage>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    recent_openings: usize,
    open: usize,
}

impl Allowance {
    /// What the limits allow at this time.
    pub fn of(state: &State, now: Timestamp) -> Self {
        let mut allowance = Self::default();
        for (budget, openings) in &state.incidents.openings {
            for opening in openings.iter().filter(|opening| now.since(opening.at) < OPENING_WINDOW) {
                allowance.add(budget.clone(), opening.app.as_ref(), Usage { recent_openings: 1, open: 0 });
            }
        }

        for (_, incident) in state.incidents.open_incidents() {
            let root = incident.root();
            allowance.add(Budget::of(root), root.app(), Usage { recent_openings: 0, open: 1 });
        }
        allowance
    }

    /// Whether an incident with this root may open.
    pub fn permits(&self, root: &Problem) -> bool {
        let budget = Budget::of(root);
        let whole = self.of_budgets.get(&budget).copied().unwrap_or_default();
        if whole.recent_openings >= OPENINGS_MAX || whole.open >= OPEN_MAX {
            return false;
        }

        let Some(app) = root.app() else { return true };
        let share = self.of_apps.get(&(budget, app.clone())).copied().unwrap_or_default();
        share.recent_openings < APP_OPENINGS_MAX && share.open < APP_OPEN_MAX
    }

    /// Counts an incident that is about to open.
    pub(super) fn spend(&mut self, root: &Problem) {
        self.add(Budget::of(root), root.app(), Usage { recent_openings: 1, open: 1 });
    }

    fn add(&mut self, budget: Budget, app: Option<&Name>, usage: Usage) {
        if let Some(app) = app {
            self.of_apps.entry((budget.clone(), app.clone())).or_default().add(usage);
        }
        self.of_budgets.entry(budget).or_default().add(usage);
    }
}

impl Usage {
    const fn add(&mut self, other: Self) {
        self.recent_openings += other.recent_openings;
        self.open += other.open;
    }
}
