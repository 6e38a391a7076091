//! Previews: environments that expire. The reasons are in docs/internals/deploys.md.
//!
//! Invariants:
//! - `only_previews_expire`: an environment becomes a preview in the command that creates it, or never, and stays one.
//! - `no_preview_expires_early`: time counts against a preview only if both the cluster's time and the leader's steady
//!   clock have advanced by it. So a clock that jumps counts for nothing, and neither does downtime.

use crate::{
    adopted_data::DataCommand,
    apps::decide::deletion,
    decide::{Command, Context, Decision, Rejection, at_most, dispatch, done, missing},
    deploys::{DeployCommand, requirements},
    event::{Actor, Envelope, Event},
    lifetimes::Lifetime,
    runs::RunCommand,
    secrets::SecretsCommand,
    state::State,
};
use holdfast_types::{DurationMs, EnvId, EventId, Name, OrgId, RoleScope, Timestamp, manifest::EnvLabel};
use std::{collections::BTreeSet, sync::Arc};

/// Previews of one app.
pub const PREVIEWS_MAX: usize = 50;
const LIFETIME_MIN: DurationMs = DurationMs::from_secs(1);
/// The longest lifetime, which the previews of pull requests get with each push.
pub const LIFETIME_MAX: DurationMs = DurationMs::from_secs(30 * 86_400);
/// The default environment. A forgotten `--env` must not make it expire.
pub(crate) const NEVER_A_PREVIEW: &str = "prod";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PreviewCommand {
    /// Decides `apply`, whose environment must be new or a preview, and lets that expire after `lifetime`.
    Apply { apply: Box<Command>, lifetime: DurationMs },
    /// From [`crate::Countdown`]: this much steady time has passed since the event `since` set the time that is left.
    Age { env: EnvId, since: EventId, passed: DurationMs },
}

/// The rule that forbids a command about a preview.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PreviewRefusal {
    #[error(
        "{0} exists and is not a preview, so it cannot expire; leave out --expires, or choose another --env"
    )]
    Permanent(EnvLabel),
    #[error("{NEVER_A_PREVIEW} cannot be a preview; name one with --env, as in --env pr-12")]
    Reserved,
    #[error("a preview expires after {LIFETIME_MIN} to {LIFETIME_MAX}, not {0}; change --expires")]
    Lifetime(DurationMs),
    #[error("your role is on previews only, and {0} is not one; to create a preview, pass --expires")]
    NotPreview(EnvLabel),
    #[error(
        "your role is on previews only, and another environment admits {0} with allow_from; choose another --env"
    )]
    Admitted(EnvLabel),
    #[error(
        "your role is on previews only, and another user or token has a role on {0}; choose another --env"
    )]
    Promised(EnvLabel),
    #[error(
        "{path}: your role is on previews only, so you cannot add {what}; leave it out, or have a developer of the app \
         apply this"
    )]
    Claim { path: String, what: &'static str },
    #[error(
        "your role is on previews only, so you cannot change which other environments route a host name; ask a \
         developer of the app"
    )]
    Grant,
    #[error(
        "your role is on previews only, and {0} is not an image of a preview; build and push your own, or have a \
         developer of the app deploy it to a preview"
    )]
    Image(String),
    #[error("the preview of a pull request from a fork cannot have {0}")]
    Fork(&'static str),
    #[error(
        "{0} exists, and was not made for this pull request; if it is no longer needed, delete it with: holdfast envs \
         delete {env} --app {app}",
        env = .0.env,
        app = .0.app
    )]
    Adopted(EnvLabel),
    #[error(
        "{0} is a preview that everyone can open, so it cannot get the data of another environment; first deploy it with \
         a login or a password"
    )]
    Open(String),
}

impl PreviewRefusal {
    /// The problem code on the wire.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Permanent(_) | Self::Adopted(_) | Self::Open(_) => "conflict",
            Self::Reserved | Self::Lifetime(_) => "invalid_request",
            Self::NotPreview(_)
            | Self::Admitted(_)
            | Self::Promised(_)
            | Self::Claim { .. }
            | Self::Grant
            | Self::Fork(_)
            | Self::Image(_) => "forbidden",
        }
    }
}

/// Decides a command about previews.
pub(crate) fn decide(
    state: &State,
    command: &PreviewCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    match command {
        PreviewCommand::Apply { apply, lifetime } => apply_with_expiry(state, apply, *lifetime, context),
        PreviewCommand::Age { env, since, passed } => age(state, *env, *since, *passed, context),
    }
}

/// The org and the environment of a command that applies a manifest, or builds for one.
fn target(command: &Command) -> Option<(OrgId, EnvLabel)> {
    let deploy = match command {
        Command::Preview(PreviewCommand::Apply { apply, .. })
        | Command::Data(DataCommand::Apply { apply, .. }) => {
            return target(apply);
        }
        Command::Secrets(SecretsCommand::Prepare(preparation)) => preparation.apply.as_ref()?,
        Command::Deploy(deploy) => deploy,
        Command::Run(RunCommand::Build { org, label, .. }) => return Some((*org, label.clone())),
        _ => return None,
    };
    let DeployCommand::Apply { org, env, manifest, .. } = deploy else { return None };
    Some((*org, EnvLabel { app: manifest.app.clone(), env: env.clone() }))
}

fn apply_with_expiry(
    state: &State,
    apply: &Command,
    lifetime: DurationMs,
    context: &Context,
) -> Result<Decision, Rejection> {
    let (org, label) = target(apply).ok_or_else(|| missing("the manifest"))?;
    if !(LIFETIME_MIN..=LIFETIME_MAX).contains(&lifetime) {
        return Err(PreviewRefusal::Lifetime(lifetime).into());
    }

    match state.env_of(org, &label) {
        Some(env) if state.is_preview(env) => {}
        Some(_) => return Err(PreviewRefusal::Permanent(label).into()),
        None if label.env.as_str() == NEVER_A_PREVIEW => return Err(PreviewRefusal::Reserved.into()),
        None => {
            check_count(state, org, &label.app)?;
            check_secrets(apply)?;
        }
    }

    let mut decision = dispatch(state, apply, context)?;
    let env = decision.done.env.ok_or_else(|| missing(format!("environment {label}")))?;

    // Right after its creation, so that its releases and routes get the scope of a preview.
    let creation = decision.events.iter().position(|event| matches!(event, Event::EnvironmentCreated { .. }));
    let index = creation.map_or(0, |index| index + 1);
    decision.events.insert(index, Event::ExpirySet { env, left: lifetime });
    decision.done.summary = format!("{}; the preview expires in {lifetime}", decision.done.summary);
    Ok(decision)
}

/// Rejects the apply of a new preview that lacks a secret.
fn check_secrets(apply: &Command) -> Result<(), Rejection> {
    let (deploy, given) = match apply {
        Command::Secrets(SecretsCommand::Prepare(preparation)) => {
            (preparation.apply.as_ref(), preparation.set.keys().collect())
        }
        Command::Data(DataCommand::Apply { apply, .. }) => return check_secrets(apply),
        Command::Deploy(deploy) => (Some(deploy), BTreeSet::new()),
        _ => return Ok(()),
    };

    let Some(DeployCommand::Apply { manifest, .. }) = deploy else { return Ok(()) };
    requirements::secrets_of_new_preview(manifest, &given)
}

fn check_count(state: &State, org: OrgId, name: &Name) -> Result<(), Rejection> {
    let app = state.app_names.get(&(org, name.clone()));
    let count = state
        .previews
        .keys()
        .filter(|id| !state.is_deleted(**id))
        .filter(|id| state.envs.get(*id).map(|env| &env.app) == app)
        .count();
    at_most(
        format!("previews of {name} (delete one with holdfast envs delete ENV --app {name})"),
        count + 1,
        PREVIEWS_MAX,
    )
}

/// Counts time against a preview, and deletes it when none is left. After a renewal the time is out of date.
fn age(
    state: &State,
    env: EnvId,
    since: EventId,
    passed: DurationMs,
    context: &Context,
) -> Result<Decision, Rejection> {
    let Some(preview) = state.previews.get(&env) else { return Ok(Decision::default()) };
    if context.actor != Actor::System || preview.event != since || state.is_deleted(env) {
        return Ok(Decision::default());
    }

    let Some(left) = preview.left_after(passed, context.now) else {
        return Ok(done(deletion(state, env, None)?, format!("preview {} expired", state.env_label(env))));
    };
    Ok(done(vec![Event::ExpirySet { env, left }], "noted"))
}

impl State {
    /// Whether an environment is a preview.
    pub fn is_preview(&self, env: EnvId) -> bool {
        self.previews.contains_key(&env)
    }

    /// When a preview expires; none for another environment.
    pub fn expires(&self, env: EnvId) -> Option<Timestamp> {
        self.previews.get(&env).map(Lifetime::expires)
    }

    /// The scope of all previews of an app that need not exist.
    pub fn previews_scope(&self, org: OrgId, app: &Name) -> Option<RoleScope> {
        Some(RoleScope::Previews(self.orgs.get(&org)?.name.clone(), app.clone()))
    }

    /// The scope of an environment as that of a preview, if its name is a preview's or is free.
    pub fn as_preview(&self, scope: &RoleScope) -> Option<RoleScope> {
        let RoleScope::Env(org, app, env) = scope else { return None };
        let org = *self.org_names.get(org)?;
        match self.env_of(org, &EnvLabel { app: app.clone(), env: env.clone() }) {
            Some(id) if !self.is_preview(id) => None,
            _ => Some(scope.clone().into_preview()),
        }
    }

    pub(crate) fn apply_expiry(&mut self, envelope: &Envelope, id: EnvId, left: DurationMs) {
        let Some(env) = self.envs.get_mut(&id) else { return };
        Arc::make_mut(env).sequence = envelope.sequence;
        self.previews.insert(id, Lifetime::new(envelope, left));
    }

    /// After a correction of the log's time, previews count from it at the latest.
    pub(crate) fn correct_previews(&mut self, to: Timestamp) {
        self.previews = self.previews.iter().map(|(id, lifetime)| (*id, lifetime.corrected(to))).collect();
    }
}
