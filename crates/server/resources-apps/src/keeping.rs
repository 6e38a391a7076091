//! Whether a deletion keeps what it deletes, and what its explanation says about that.

use holdfast_api::ApplyRequest;
use holdfast_domain::{
    Command, Feature, State,
    undelete::{self, KEPT_HOURS, KeptId, UndeleteCommand},
    volumes::Rooms,
};
use holdfast_server_http::{ActionPreview, Caller, Http, Result, purge_access, submission::would_be_refused};
use holdfast_types::{OrgId, manifest::EnvLabel};

/// What becomes of the things that one deletion deletes.
pub(crate) struct Keeping {
    /// Those of them that are kept, unless the user purges them.
    ids: Vec<KeptId>,
    choice: Choice,
    rooms: Rooms,
}

/// What the user has asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    Keep,
    Purge,
}

impl Keeping {
    pub(crate) fn new(http: &Http, state: &State, mut ids: Vec<KeptId>, choice: Choice) -> Self {
        ids.retain(|id| state.would_keep(*id));
        Self { ids, choice, rooms: Rooms::of(&http.core.heartbeats().snapshot()) }
    }

    /// Whether an environment or a volume of the deletion can be brought back afterwards.
    pub(crate) fn keeps(&self, id: KeptId) -> bool {
        self.choice == Choice::Keep && self.ids.contains(&id)
    }

    /// Whether the deletion removes something that would be kept without a purge.
    pub(crate) fn purges(&self) -> bool {
        self.choice == Choice::Purge && !self.ids.is_empty()
    }

    /// Fails if the caller may not purge, or the org may not keep so much.
    pub(crate) fn check(&self, http: &Http, state: &State, caller: &Caller) -> Result<()> {
        if self.choice == Choice::Keep {
            let within_limits = undelete::check_limits(state, &self.ids, &self.rooms);
            return within_limits.map_err(|rejection| would_be_refused(&rejection));
        }

        for env in self.ids.iter().filter_map(|id| state.env_of_kept(*id)) {
            purge_access::check(http, caller, env)?;
        }
        Ok(())
    }

    /// Says what is kept and how it comes back, or why nothing is. `target` is what `holdfast undelete` calls it.
    pub(crate) fn explain(&self, state: &State, target: &str, shown: &mut ActionPreview) {
        if !state.supports(Feature::V1_1) {
            let why = "Nothing is kept for an undelete until you have run: holdfast upgrade finalise";
            shown.irreversible.push(why.to_owned());
        } else if self.purges() {
            shown.irreversible.push("This purges it at once, so it cannot be brought back.".to_owned());
        } else if let Some(first) = self.ids.first() {
            let what = match first {
                KeptId::Env(_) => "Its volumes, secrets and last release are kept",
                KeptId::Volume(_) => "It is kept with its snapshots",
            };
            shown.will.push(format!(
                "{what} for {KEPT_HOURS} hours. Until then you can bring it back with: holdfast undelete {target}"
            ));
        }
    }

    /// The command that deletes as `delete` does, and keeps what is to be kept.
    pub(crate) fn command(self, delete: Command) -> Command {
        // If the caller's right to purge was not checked, the log keeps whatever has become worth keeping since.
        if self.purges() {
            return delete;
        }
        Command::Undelete(UndeleteCommand::Keep { delete: Box::new(delete), rooms: self.rooms })
    }
}

/// A sentence about a loss, as one about the end of the time for which something is kept.
pub(crate) fn after_retention(loss: &str) -> String {
    format!("After {KEPT_HOURS} hours: {loss}")
}

/// Warns of an apply that creates an environment in the place of a deleted one which still has volumes.
pub(crate) fn warning_of_apply(
    state: &State,
    caller: &Caller,
    org: OrgId,
    request: &ApplyRequest,
) -> Option<String> {
    let label = EnvLabel { app: request.manifest.app.clone(), env: request.env.clone() };
    if state.env_of(org, &label).is_some() {
        return None;
    }

    for (id, kept) in &state.kept {
        let (KeptId::Env(env), Some(kept_env)) = (id, &kept.env) else { continue };
        let is_namesake = kept.org == org && state.env_label(*env) == label.to_string();
        if is_namesake && !kept_env.volumes.is_empty() && caller.reaches(state, state.env_scope(*env)) {
            return Some(format!(
                "{label} was deleted, and this creates a new one without its data. To get the old one back instead, run: \
                 holdfast undelete {id}"
            ));
        }
    }
    None
}
