//! What a role on previews may bring about.
//!
//! The check looks at the events of a decision and at the state after them, never at the command. So a rollback, or a
//! command that is added later, cannot do what an apply may not.

use crate::{
    decide::{Context, Decision, applied},
    event::{Actor, Event, Subject},
    previews::PreviewRefusal,
    routes::owners::GrantEvent,
    state::{State, WRITERS},
};
use holdfast_types::{
    EnvId, OrgId, RoleScope, Timestamp,
    git::Privilege,
    manifest::EnvLabel,
    plan::RouteMatch,
    registry::{Repository, login_name},
    volume::Origin,
};
use std::collections::BTreeSet;

/// An environment that a decision is about.
struct Affected {
    id: EnvId,
    org: OrgId,
    label: EnvLabel,
    is_preview: bool,
}

/// Rejects a decision that only a role on previews allows, if it changes another environment than a preview, or gives a
/// preview something of other environments: a name, a host name, a port, their connections or their images.
pub(crate) fn check(before: &State, decision: &Decision, context: &Context) -> Result<(), PreviewRefusal> {
    let actor = context.actor;
    let events = &decision.events;
    if !before.roles_of(actor).any(|(scope, _)| matches!(scope, RoleScope::Previews(..))) {
        return Ok(());
    }
    // What an operator does to nodes and keys affects every environment, but it deploys nothing.
    let deploys = events
        .iter()
        .any(|event| matches!(event, Event::EnvironmentCreated { .. } | Event::DeployStarted { .. }));
    if before.operates_cluster(actor) && !deploys {
        return Ok(());
    }
    let after = applied(before, events, context);
    let all = affected([before, &after], decision, actor);
    let may = |scope: Option<RoleScope>| before.has_role(actor, &WRITERS, scope);
    let is_by_previews = all.iter().any(|env| may(before.previews_scope(env.org, &env.label.app)));
    let is_by_name =
        all.iter().any(|env| may(before.named_env_scope(env.org, &env.label.app, &env.label.env)));
    if !is_by_previews || is_by_name {
        return Ok(());
    }
    // Only the withdrawal of a grant reaches a second environment: it removes routes there.
    if all.len() > 1 || events.iter().any(|event| matches!(event, Event::Grant(GrantEvent::Given(_)))) {
        return Err(PreviewRefusal::Grant);
    }
    for env in &all {
        if !env.is_preview {
            return Err(PreviewRefusal::NotPreview(env.label.clone()));
        }
        if !before.envs.contains_key(&env.id) {
            check_name(before, env, context.now)?;
        }
        check_routes(&after, env.id, events, |route| {
            before.is_granted(actor, &Privilege::Route(route.clone()))
        })?;

        for peer in after.allows(env.id).difference(&before.allows(env.id)) {
            if !before.is_granted(actor, &Privilege::Peer((*peer).clone())) {
                let path = "network.allow_from".to_owned();
                return Err(PreviewRefusal::Claim { path, what: "an environment" });
            }
        }
    }
    check_images(before, &after, events, actor)
}

/// Rejects a decision that gives the preview of a fork anything of other environments. The grants that other pull
/// requests have got do not count for it.
pub(crate) fn check_fork(
    before: &State,
    decision: &Decision,
    context: &Context,
) -> Result<(), PreviewRefusal> {
    let after = applied(before, &decision.events, context);
    let Some(env) = decision.done.env.and_then(|env| describe(&after, env)) else { return Ok(()) };
    let release = after.release_of(after.envs[&env.id].target());
    let needs_login =
        |reference: &str| login_name(reference).is_some_and(|it| before.logins.get(env.org, &it).is_some());
    // What the app itself runs from a registry, such as its database, is no secret to those who read its repository.
    let is_of_app = |reference: &str| {
        let siblings = before.envs.values().filter(|it| it.app == after.envs[&env.id].app);
        let mut serving = siblings.filter_map(|it| before.release_of(it.serving));
        serving.any(|it| it.images.all().any(|image| image.pinned.reference == reference))
    };
    let images: Vec<&String> =
        release.iter().flat_map(|it| it.images.all()).map(|image| &image.pinned.reference).collect();
    let what = if check_name(before, &env, context.now).is_err() {
        "a name that a role or another environment's allow_from refers to"
    } else if check_routes(&after, env.id, &decision.events, |_| false).is_err() {
        "a host name or a port of its own"
    } else if !after.allows(env.id).is_empty() {
        "network.allow_from"
    } else if release.is_some_and(|it| !it.manifest.config.namespaces.is_empty()) {
        "config.namespaces"
    } else if release.is_some_and(|it| it.manifest.databases().any(|(_, it)| it.copy_from.is_some()))
        || after.volumes.of_env(env.id).any(|(_, it)| it.origin != Origin::Empty)
    {
        "data of another environment"
    } else if images.iter().any(|image| before.is_granted(context.actor, &Privilege::of_image(image))) {
        "an image that a person has granted to other pull requests"
    } else if images.iter().any(|image| needs_login(image) && !is_of_app(image)) {
        "a new image from a registry at which the org is logged in"
    } else {
        return Ok(());
    };
    Err(PreviewRefusal::Fork(what))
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
    let admits =
        |other: &EnvId| before.org_of(*other) == Some(env.org) && before.allows(*other).contains(label);
    if before.envs.keys().any(admits) {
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
    let tokens = state.tokens.values().filter(|it| it.lives(now)).map(|it| &it.granted);
    let users = state.people.values().filter(|it| it.is_present()).map(|it| &it.granted);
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
