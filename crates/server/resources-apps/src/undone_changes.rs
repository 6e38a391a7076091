//! What an apply would undo of the changes that others have made since its file was last applied.
//!
//! Each such change is a warning. A route that they have closed is opened only if the request names it. The reasons are
//! in docs/internals/deploys.md.

use crate::{deploy_command::existing_env_id, manifest_diff};
use holdfast_api::{ApplyRequest, Code, Difference, ReopenedRoute};
use holdfast_domain::{Author, ChangeTarget, Opening, RecentChange, Reopening, State, secrets::Origin};
use holdfast_server_http::{Result, refused};
use holdfast_server_services::actor_names::name_of;
use holdfast_types::{
    EnvId, OrgId, Timestamp,
    manifest::{BasicAuth, Manifest},
    plan::RouteMatch,
};

/// The settings that one warning names. The others are counted.
const LISTED_PATHS_MAX: usize = 6;

/// An apply with its author.
pub(crate) struct Applier<'a> {
    author: Author,
    /// The environment, if it exists.
    env: Option<EnvId>,
    request: &'a ApplyRequest,
}

impl<'a> Applier<'a> {
    pub(crate) fn new(state: &State, author: Author, org: OrgId, request: &'a ApplyRequest) -> Self {
        Self { author, env: existing_env_id(state, org, request), request }
    }

    /// Whether the apply would record that its file has seen the changes of others. That needs a project.
    pub(crate) fn has_unseen_changes(&self, state: &State) -> bool {
        let Some(project) = &self.request.project else { return false };
        let env = self.env.and_then(|env| state.envs.get(&env));
        env.is_some_and(|env| !env.recent_changes.unseen(self.author, Some(project)).is_empty())
    }
}

/// Warns about each recent change by another author that an apply would undo. `differences` are those of its plan.
pub(crate) fn warnings(state: &State, applier: &Applier<'_>, differences: &[Difference]) -> Vec<String> {
    let Some(env) = applier.env.and_then(|env| state.envs.get(&env)) else { return Vec::new() };
    let project = applier.request.project.as_ref();
    let unseen = env.recent_changes.unseen(applier.author, project);
    let has_applied = env.recent_changes.last_applied(applier.author, project).is_some();

    let mut warnings = replaced_secrets(state, applier, differences);
    let Some(oldest_unseen) = unseen.last() else { return warnings };

    // Go back through the recent changes, and attribute each planned difference to the newest change of that setting.
    let mut unclaimed: Vec<&Difference> = differences.iter().collect();
    for change in env.recent_changes.newest_first().take_while(|change| change.event >= oldest_unseen.event) {
        let mut undone = Vec::new();
        for past in differences_of(state, change) {
            let Some(index) = unclaimed.iter().position(|planned| has_set_present_value(&past, planned))
            else {
                continue;
            };
            let planned = unclaimed.remove(index);

            // An author who has never applied, for example a user in the console's editor, has probably seen the
            // change. That author is warned only if the plan reverts the change exactly.
            let is_exact_revert = planned.after == past.before;
            if has_applied || is_exact_revert {
                undone.push(planned.path.as_str());
            }
        }

        if !undone.is_empty() && unseen.contains(&change) {
            warnings.push(warning(state, change.author, change.at, &undone));
        }
    }
    warnings
}

/// The routes that others have closed, and that the request would open without naming them. `manifest` is that of the
/// request, with its generated host names.
pub(crate) fn reopened_routes(
    state: &State,
    applier: &Applier<'_>,
    manifest: &Manifest,
) -> Vec<ReopenedRoute> {
    let Some(env) = applier.env else { return Vec::new() };
    let reopenings =
        state.reopenings(env, applier.author, applier.request.project.as_ref(), &manifest.routes);

    let mut found = restored_passwords(state, applier, env, manifest);
    for Reopening { route, opening, closed_by } in reopenings {
        found.push(ReopenedRoute {
            route: route_name(route),
            effect: effect(opening).to_owned(),
            closed_by: author_name(state, closed_by.author),
            closed_at: closed_by.at,
        });
    }

    found.retain(|reopened| !applier.request.reopen.contains(&reopened.route));
    found
}

/// Finds the routes that an apply would open again: another user has closed them by removing their password, and the
/// request brings that password back.
fn restored_passwords(
    state: &State,
    applier: &Applier<'_>,
    env: EnvId,
    manifest: &Manifest,
) -> Vec<ReopenedRoute> {
    let (Some(record), Some(bundle)) = (state.envs.get(&env), state.secrets.bundles.get(&env)) else {
        return Vec::new();
    };
    let last_applied = record.recent_changes.last_applied(applier.author, applier.request.project.as_ref());

    let mut reopened = Vec::new();
    for route in &manifest.routes {
        let (Some(key), Some(BasicAuth { secret, .. })) = (route.key(), &route.basic_auth) else { continue };
        let sets_password =
            applier.request.secrets.contains_key(secret) && state.is_route_password(env, secret);
        if !sets_password {
            continue;
        }

        // Find the version that removed the secret. It follows the last version that had it.
        let last_with_secret =
            bundle.versions.iter().rfind(|(_, version)| version.values.contains_key(secret));
        let Some((last_number, _)) = last_with_secret else { continue };
        let Some(removal) = bundle.versions.get(&(last_number + 1)) else { continue };

        let is_by_other = Author::Actor(removal.by) != applier.author;
        let is_unseen = last_applied.is_none_or(|applied| removal.event > applied);
        if is_by_other && is_unseen {
            reopened.push(ReopenedRoute {
                route: route_name(&key),
                effect: format!("the secret {secret} with its password is set again"),
                closed_by: name_of(state, removal.by),
                closed_at: removal.at,
            });
        }
    }
    reopened
}

/// Refuses a request with such a route.
pub(crate) fn check_routes(state: &State, applier: &Applier<'_>, manifest: &Manifest) -> Result<()> {
    match reopened_routes(state, applier, manifest).first() {
        Some(reopened) => {
            Err(refused(Code::ConfirmationRequired, reopened.problem()).with_hint(reopened.hint()))
        }
        None => Ok(()),
    }
}

/// The settings that a change has made. Scaling and memory caps have no values here, and forgotten releases no
/// settings.
fn differences_of(state: &State, change: &RecentChange) -> Vec<Difference> {
    let path = match &change.target {
        ChangeTarget::Release { before, after } => {
            let (Some(before), Some(after)) = (state.releases.get(before), state.releases.get(after)) else {
                return Vec::new();
            };
            return manifest_diff::between(before, after);
        }
        ChangeTarget::Scale(process) => format!("processes.{process}.replicas"),
        ChangeTarget::Cap(process) => format!("processes.{process}.memory"),
    };
    vec![Difference { path, before: None, after: None }]
}

/// Whether the present value of a planned difference is the one that `made` has set. It is not if that deploy has
/// failed.
fn has_set_present_value(made: &Difference, planned: &Difference) -> bool {
    let has_values = made.before.is_some() || made.after.is_some();
    made.path == planned.path && (!has_values || made.after == planned.before)
}

/// One warning for each secret that another user has set, and for which the request has a new value.
fn replaced_secrets(state: &State, applier: &Applier<'_>, differences: &[Difference]) -> Vec<String> {
    let bundle = applier.env.and_then(|env| state.secrets.bundles.get(&env));
    let Some(current) = bundle.and_then(|bundle| bundle.current()) else { return Vec::new() };

    let mut warnings = Vec::new();
    for (name, value) in &current.values {
        let author = Author::Actor(value.by);
        if value.origin == Origin::Apply || author == applier.author {
            continue;
        }

        let path = format!("secrets.{name}");
        let planned = differences.iter().find(|planned| planned.path == path);
        if planned.is_some_and(|planned| planned.after.as_deref() == Some(crate::secrets::NEW_VALUE)) {
            warnings.push(warning(state, author, value.at, &[&path]));
        }
    }
    warnings
}

fn warning(state: &State, author: Author, at: Timestamp, paths: &[&str]) -> String {
    let (listed, others) = paths.split_at(paths.len().min(LISTED_PATHS_MAX));
    let mut settings = listed.join(", ");
    if !others.is_empty() {
        settings += &format!(" and {} more", others.len());
    }

    format!("this undoes what {} changed at {at}: {settings}", author_name(state, author))
}

fn author_name(state: &State, author: Author) -> String {
    match author {
        Author::Actor(actor) => name_of(state, actor),
        Author::Push => "a Git push".to_owned(),
    }
}

/// The name of a route in `reopen`, which is one word.
fn route_name(route: &RouteMatch) -> String {
    match route {
        RouteMatch::Tcp { listen } => listen.to_string(),
        RouteMatch::Udp { listen } => format!("{listen}/udp"),
        RouteMatch::Tls { .. } | RouteMatch::Http { .. } => route.to_string(),
    }
}

const fn effect(opening: Opening) -> &'static str {
    match opening {
        Opening::Added => "the route comes back",
        Opening::PasswordRemoved => "it loses its password",
        Opening::PasswordReplaced => "it gets another user or password",
        Opening::RangesRemoved => "it loses allow_from",
        Opening::RangesWidened => "allow_from admits more addresses",
        Opening::LoginRemoved => "it loses its login",
        Opening::PathsOpened => "more of its paths need no login",
    }
}
