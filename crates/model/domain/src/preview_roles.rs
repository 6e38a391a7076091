//! What a role on previews may bring about.
//!
//! The check looks at the events of a decision and at the state after them, never at the command. So a rollback, or a
//! command that is added later, cannot do what an apply may not.

use crate::{
    decide::{Context, Decision, applied},
    event::{Actor, Event, Subject},
    previews::PreviewRefusal,
    routes::owners::GrantEvent,
    state::{Release, State, WRITERS},
};
use holdfast_types::{
    AppId, EnvId, OrgId, RoleScope, Timestamp,
    git::Privilege,
    manifest::EnvLabel,
    plan::RouteMatch,
    registry::{Repository, login_name},
};
use std::collections::BTreeSet;

/// An environment that a decision is about.
struct Affected {
    id: EnvId,
    org: OrgId,
    label: EnvLabel,
    is_preview: bool,
}

/// Restricts an actor whose only permission for this decision is a role on an app's preview environments.
///
/// Such an actor may change only a preview. The preview must not take the name, host names, ports, network access or
/// images of other environments.
pub(crate) fn check(before: &State, decision: &Decision, context: &Context) -> Result<(), PreviewRefusal> {
    let actor = context.actor;
    let events = &decision.events;
    let has_previews_role = before.roles_of(actor).any(|(scope, _)| matches!(scope, RoleScope::Previews(..)));
    if !has_previews_role {
        return Ok(());
    }

    // A cluster operator's command may affect previews too, as draining a node does. Allow it, unless it deploys.
    let deploys = events
        .iter()
        .any(|event| matches!(event, Event::EnvironmentCreated { .. } | Event::DeployStarted { .. }));
    if before.operates_cluster(actor) && !deploys {
        return Ok(());
    }

    let after = applied(before, events, context);
    let envs = affected([before, &after], decision, actor);
    let is_allowed_by_previews_role = envs
        .iter()
        .any(|env| before.has_role(actor, &WRITERS, before.previews_scope(env.org, &env.label.app)));
    let is_allowed_by_other_role = envs.iter().any(|env| {
        let scope = before.named_env_scope(env.org, &env.label.app, &env.label.env);
        before.has_role(actor, &WRITERS, scope)
    });
    let relies_on_previews_role = is_allowed_by_previews_role && !is_allowed_by_other_role;
    if !relies_on_previews_role {
        return Ok(());
    }

    // Previews may neither give nor withdraw host name grants. A withdrawal is the only decision that affects more than
    // one environment.
    let withdraws_grant = envs.len() > 1;
    let gives_grant = events.iter().any(|event| matches!(event, Event::Grant(GrantEvent::Given(_))));
    if withdraws_grant || gives_grant {
        return Err(PreviewRefusal::Grant);
    }

    for env in &envs {
        if !env.is_preview {
            return Err(PreviewRefusal::NotPreview(env.label.clone()));
        }
        if !before.envs.contains_key(&env.id) {
            check_name(before, env, context.now)?;
        }
        let is_route_granted =
            |route: &RouteMatch| before.is_granted(actor, &Privilege::Route(route.clone()));
        check_routes(&after, env.id, events, is_route_granted)?;

        // Letting another environment connect to the preview needs a grant.
        for peer in after.allows(env.id).difference(&before.allows(env.id)) {
            if !before.is_granted(actor, &Privilege::Peer((*peer).clone())) {
                let path = "network.allow_from".to_owned();
                return Err(PreviewRefusal::Claim { path, what: "an environment" });
            }
        }
    }
    check_images(before, &after, events, actor)
}

/// Checks that the preview of a pull request from a fork gets nothing that belongs to other environments.
///
/// A fork's code is untrusted, so privileges that were granted to other pull requests do not apply to it.
pub(crate) fn check_fork(
    before: &State,
    decision: &Decision,
    context: &Context,
) -> Result<(), PreviewRefusal> {
    let after = applied(before, &decision.events, context);
    let Some(env) = decision.done.env.and_then(|env| describe(&after, env)) else { return Ok(()) };

    if check_name(before, &env, context.now).is_err() {
        return Err(PreviewRefusal::Fork("a name that a role or another environment's allow_from refers to"));
    }
    let is_route_granted = |_: &RouteMatch| false;
    if check_routes(&after, env.id, &decision.events, is_route_granted).is_err() {
        return Err(PreviewRefusal::Fork("a host name or a port of its own"));
    }
    let allowed_peers = after.allows(env.id);
    if !allowed_peers.is_empty() {
        return Err(PreviewRefusal::Fork("network.allow_from"));
    }

    let record = &after.envs[&env.id];
    let release = after.release_of(record.target());
    if release.is_some_and(|release| !release.manifest.config.namespaces.is_empty()) {
        return Err(PreviewRefusal::Fork("config.namespaces"));
    }

    let has_copied_volume = after.volumes.of_env(env.id).any(|(_, volume)| volume.was_filled);
    if has_copied_volume || release.is_some_and(|release| copies_database(release)) {
        return Err(PreviewRefusal::Fork("data of another environment"));
    }

    let Some(release) = release else { return Ok(()) };
    let images: Vec<&String> = release.images.all().map(|image| &image.pinned.reference).collect();
    if images.iter().any(|image| before.is_granted(context.actor, &Privilege::of_image(image))) {
        return Err(PreviewRefusal::Fork("an image that a person has granted to other pull requests"));
    }

    // A fork must not pull private images. Images that the app already runs, such as its database, are exempt.
    let has_new_private_image = images
        .iter()
        .any(|image| needs_login(before, env.org, image) && !is_served_by_app(before, record.app, image));
    if has_new_private_image {
        return Err(PreviewRefusal::Fork("a new image from a registry at which the org is logged in"));
    }
    Ok(())
}

fn copies_database(release: &Release) -> bool {
    release.manifest.databases().any(|(_, database)| database.copy_from.is_some())
}

/// Whether an image is from a registry at which an org is logged in.
fn needs_login(state: &State, org: OrgId, reference: &str) -> bool {
    login_name(reference).is_some_and(|registry| state.logins.get(org, &registry).is_some())
}

/// Whether an environment of an app serves a release with this image.
fn is_served_by_app(state: &State, app: AppId, reference: &str) -> bool {
    let mut serving =
        state.envs.values().filter(|env| env.app == app).filter_map(|env| state.release_of(env.serving));
    serving.any(|release| release.images.all().any(|image| image.pinned.reference == reference))
}

/// The environments of a decision. What it creates is only in the later state, what it removes only in the earlier one.
fn affected(states: [&State; 2], decision: &Decision, actor: Actor) -> Vec<Affected> {
    let mut ids: BTreeSet<EnvId> = decision.done.env.into_iter().collect();
    for event in &decision.events {
        // The progress of a pull request is recorded with the connected environment, and changes nothing that runs there.
        if matches!(event, Event::Git(_)) && states[0].is_push_token(actor) {
            continue;
        }
        ids.extend(states.iter().find_map(|state| env_of(state, event.subject())));
    }
    ids.into_iter().filter_map(|id| states.iter().find_map(|state| describe(state, id))).collect()
}

fn env_of(state: &State, subject: Subject) -> Option<EnvId> {
    match subject {
        Subject::Environment(id) | Subject::Secrets(id) => Some(id),
        Subject::Release(id) => state.releases.get(&id).map(|release| release.env),
        Subject::Deploy(id) => state.deploys.get(&id).map(|deploy| deploy.env),
        Subject::Route(id) => state.routes.get(&id).map(|route| route.env),
        Subject::Volume(id) => state.volumes.get(id).map(|volume| volume.env),
        Subject::Instance(id) => match state.runs.get(id) {
            Some(run) => Some(run.of.env),
            None => state.instances.get(&id).map(|instance| instance.env),
        },
        _ => None,
    }
}

fn describe(state: &State, id: EnvId) -> Option<Affected> {
    let env = state.envs.get(&id)?;
    let app = state.apps.get(&env.app)?;
    let label = EnvLabel { app: app.name.clone(), env: env.name.clone() };
    Some(Affected { id, org: app.org, label, is_preview: state.is_preview(id) })
}

/// Rejects a new preview under a name that is meant for another environment.
fn check_name(before: &State, env: &Affected, now: Timestamp) -> Result<(), PreviewRefusal> {
    let label = &env.label;
    let is_admitted = before
        .envs
        .keys()
        .any(|other| before.org_of(*other) == Some(env.org) && before.allows(*other).contains(label));
    if is_admitted {
        return Err(PreviewRefusal::Admitted(label.clone()));
    }

    // The environment's deployer would put secrets and data into an environment that this role reads, and that expires.
    let named = before.named_env_scope(env.org, &label.app, &label.env);
    if named.is_some_and(|scope| has_deployer(before, &scope, now)) {
        return Err(PreviewRefusal::Promised(label.clone()));
    }
    Ok(())
}

/// Whether a user or a token may deploy by a role on exactly this scope.
fn has_deployer(state: &State, scope: &RoleScope, now: Timestamp) -> bool {
    let tokens = state.tokens.values().filter(|token| token.lives(now)).map(|token| &token.granted);
    let users = state.people.values().filter(|user| user.is_present()).map(|user| &user.granted);
    tokens.chain(users).any(|granted| granted.roles.get(scope).is_some_and(|role| WRITERS.contains(role)))
}

/// Rejects a new route, unless it has a generated host or a grant. The routes that a preview already has cause no such event.
fn check_routes(
    after: &State,
    env: EnvId,
    events: &[Event],
    is_granted: impl Fn(&RouteMatch) -> bool,
) -> Result<(), PreviewRefusal> {
    for event in events {
        let Event::RouteRequested { matches, .. } = event else { continue };
        if after.is_generated_route(matches) || is_granted(matches) {
            continue;
        }
        let release = after.envs.get(&env).and_then(|env| after.release_of(env.target()));
        let index = release.and_then(|release| {
            release.manifest.routes.iter().position(|route| route.key().as_ref() == Some(matches))
        });
        let path = index.map_or_else(|| "routes".to_owned(), |index| format!("routes[{index}]"));
        return Err(PreviewRefusal::Claim { path, what: "a host name or a port" });
    }
    Ok(())
}

/// Rejects a deploy of a pushed image that the actor may not pull.
fn check_images(before: &State, after: &State, events: &[Event], actor: Actor) -> Result<(), PreviewRefusal> {
    for event in events {
        let Event::DeployStarted { release, .. } = event else { continue };
        let Some(release) = after.releases.get(release) else { continue };
        for image in release.images.all() {
            let pinned = &image.pinned;
            let Some((repository, _)) = Repository::of(&pinned.reference) else { continue };
            if !before.pullable_images(actor, &repository).contains(&pinned.digest) {
                return Err(PreviewRefusal::Image(pinned.reference.clone()));
            }
        }
    }
    Ok(())
}

impl State {
    /// Whether a route has a name directly below the domain. Every deploy checks that such a name is its own.
    pub(crate) fn is_generated_route(&self, matches: &RouteMatch) -> bool {
        let RouteMatch::Http { host, .. } = matches else { return false };
        self.reserved_label(host).is_some_and(|label| host.as_str() == format!("{label}.{}", self.domain()))
    }
}
