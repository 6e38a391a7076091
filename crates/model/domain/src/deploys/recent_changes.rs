//! Who has changed an environment lately, and when each author last applied a file to it. An apply is compared with the
//! changes of others since then. The reasons are in docs/internals/deploys.md.
//!
//! All of this is folded from events that version 1.0 writes too, and no decision is refused for it.

use super::DeployFailure;
use crate::{
    event::{Actor, DeployKind, Envelope, Event},
    routes::openings::{self, Opening},
    state::State,
};
use holdfast_types::{
    DeployId, EnvId, EventId, Name, ReleaseId, RequestId, Timestamp, manifest::Route, plan::RouteMatch,
    project::ProjectId,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// The changes that one environment remembers. Those that have closed a route are forgotten last.
const CHANGES_KEPT: usize = 64;
/// The pairs of an author and a folder whose last apply one environment remembers.
const APPLIES_KEPT: usize = 32;

/// The source of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Author {
    /// A token, or a user in the console.
    Actor(Actor),
    /// A Git push, whoever has connected the branch.
    Push,
}

/// A change that a later apply can undo.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentChange {
    pub author: Author,
    pub at: Timestamp,
    pub event: EventId,
    pub target: ChangeTarget,
    /// The routes that it removed or restricted, unless they have been open to all clients since.
    closed_routes: BTreeSet<RouteMatch>,
}

/// What a change was made to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeTarget {
    /// An apply or a rollback went from one release to another. The state may have forgotten both.
    Release { before: ReleaseId, after: ReleaseId },
    /// The number of instances of this process.
    Scale(Name),
    /// The memory cap of this process.
    Cap(Name),
}

/// A route that an apply would open, and the change that has closed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reopening<'a> {
    pub route: &'a RouteMatch,
    pub opening: Opening,
    pub closed_by: &'a RecentChange,
}

/// The recent changes and applies of one environment, each oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentChanges {
    changes: Vec<RecentChange>,
    applies: Vec<FileApply>,
}

/// The last time that an author applied the file of a project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FileApply {
    author: Author,
    project: ProjectId,
    event: EventId,
}

impl FileApply {
    fn is_from(&self, project: Option<&ProjectId>) -> bool {
        project.is_some_and(|project| project.folder == self.project.folder)
    }
}

impl RecentChanges {
    /// All changes, newest first.
    pub fn newest_first(&self) -> impl Iterator<Item = &RecentChange> {
        self.changes.iter().rev()
    }

    /// The event at which this author last applied the file of a project, or else any file. For a new author, such as the
    /// new token of a pipeline, it is the last apply from the same folder. Another clone does not count, because it may
    /// have other commits.
    pub fn last_applied(&self, author: Author, project: Option<&ProjectId>) -> Option<EventId> {
        let last_apply = self
            .applies
            .iter()
            .rfind(|apply| apply.author == author && apply.is_from(project))
            .or_else(|| self.applies.iter().rfind(|apply| apply.author == author))
            .or_else(|| self.applies.iter().rfind(|apply| apply.is_from(project)));
        last_apply.map(|apply| apply.event)
    }

    /// The changes of others since [`Self::last_applied`], newest first.
    pub fn unseen(&self, author: Author, project: Option<&ProjectId>) -> Vec<&RecentChange> {
        let last_applied = self.last_applied(author, project);
        self.newest_first()
            .filter(|change| change.author != author && Some(change.event) > last_applied)
            .collect()
    }

    fn add(&mut self, change: RecentChange) {
        if self.changes.len() == CHANGES_KEPT {
            let oldest_harmless = self.changes.iter().position(|old| old.closed_routes.is_empty());
            self.changes.remove(oldest_harmless.unwrap_or(0));
        }
        self.changes.push(change);
    }

    fn add_apply(&mut self, apply: FileApply) {
        self.applies.retain(|old| old.author != apply.author || !old.is_from(Some(&apply.project)));
        if self.applies.len() == APPLIES_KEPT {
            // A pipeline that has a new folder for each run must not displace the other authors.
            let oldest_own = self.applies.iter().position(|old| old.author == apply.author);
            self.applies.remove(oldest_own.unwrap_or(0));
        }
        self.applies.push(apply);
    }
}

impl State {
    /// The routes that others have closed since this author last applied a file, and that `routes` would open again.
    /// `routes` must have their generated host names.
    pub fn reopenings(
        &self,
        env: EnvId,
        author: Author,
        project: Option<&ProjectId>,
        routes: &[Route],
    ) -> Vec<Reopening<'_>> {
        let Some(env) = self.envs.get(&env) else { return Vec::new() };
        let Some(current) = self.release_of(env.target()) else { return Vec::new() };

        let mut reopenings: Vec<Reopening<'_>> = Vec::new();
        for closed_by in env.recent_changes.unseen(author, project) {
            for route in &closed_by.closed_routes {
                if reopenings.iter().all(|reopening| reopening.route != route)
                    && let Some(opening) = openings::opening(route, &current.manifest.routes, routes)
                {
                    reopenings.push(Reopening { route, opening, closed_by });
                }
            }
        }
        reopenings
    }

    /// Notes who changes an environment. Called before the event is applied.
    pub(crate) fn record_recent_change(&mut self, envelope: &Envelope) {
        match &envelope.event {
            Event::DeployStarted {
                deploy,
                env,
                release,
                kind: DeployKind::Apply | DeployKind::Rollback,
                ..
            } => self.note_release_change(envelope, *env, *deploy, *release),
            Event::ScaleSet { env, process, .. } => {
                self.note_change(envelope, *env, ChangeTarget::Scale(process.clone()), BTreeSet::new());
            }
            Event::CapSet { env, process, .. } if envelope.actor != Actor::System => {
                self.note_change(envelope, *env, ChangeTarget::Cap(process.clone()), BTreeSet::new());
            }
            Event::ProjectSet { env, project } => {
                let author = self.author_of_event(envelope, *env);
                if let Some(recent) = self.edit_recent_changes(*env) {
                    recent.add_apply(FileApply { author, project: project.clone(), event: envelope.id });
                }
            }
            Event::DeploySucceeded { deploy } => self.forget_open_routes(*deploy),
            _ => {}
        }
    }

    fn note_release_change(&mut self, envelope: &Envelope, env: EnvId, deploy: DeployId, after: ReleaseId) {
        let Some(record) = self.envs.get(&env) else { return };
        let latest = record.latest.and_then(|id| self.deploys.get(&id));
        let superseded =
            latest.filter(|latest| latest.failure == Some(DeployFailure::Superseded { by: deploy }));
        let serving = record.serving.and_then(|id| self.deploys.get(&id));

        // The first release of an environment changes nothing that an earlier apply had.
        let Some(before) = superseded.or(serving).map(|previous| previous.release) else { return };
        let (Some(old), Some(new)) = (self.releases.get(&before), self.releases.get(&after)) else { return };

        let closed_routes = openings::closed(&old.manifest.routes, &new.manifest.routes);
        self.note_change(envelope, env, ChangeTarget::Release { before, after }, closed_routes);
    }

    fn note_change(
        &mut self,
        envelope: &Envelope,
        env: EnvId,
        target: ChangeTarget,
        closed_routes: BTreeSet<RouteMatch>,
    ) {
        let author = self.author_of_event(envelope, env);
        if let Some(recent) = self.edit_recent_changes(env) {
            recent.add(RecentChange { author, at: envelope.at, event: envelope.id, target, closed_routes });
        }
    }

    /// A route that is open to all clients again is no longer closed by anyone.
    fn forget_open_routes(&mut self, deploy: DeployId) {
        let Some(release) = self.release_of(Some(deploy)).cloned() else { return };
        let Some(recent) = self.edit_recent_changes(release.env) else { return };
        for change in &mut recent.changes {
            change.closed_routes.retain(|route| !openings::is_open(&release.manifest.routes, route));
        }
    }

    fn author_of_event(&self, envelope: &Envelope, env: EnvId) -> Author {
        self.author(envelope.actor, envelope.request, env)
    }

    /// The author of a change to an environment. A connection stays the same author when it gets new tokens.
    pub(crate) fn author(&self, actor: Actor, request: Option<RequestId>, env: EnvId) -> Author {
        let is_push = self.is_push_token(actor) || (request.is_none() && self.has_push_acting_as_user(env));
        if is_push { Author::Push } else { Author::Actor(actor) }
    }

    fn edit_recent_changes(&mut self, env: EnvId) -> Option<&mut RecentChanges> {
        let record = Arc::make_mut(self.envs.get_mut(&env)?);
        Some(Arc::make_mut(&mut record.recent_changes))
    }
}
