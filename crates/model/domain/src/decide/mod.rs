//! Decisions: a command, the state it meets, and the events that it causes.
//!
//! [`handle`] is what the sequencer calls: it answers a request that was decided before with the
//! verdict it got then (`request_runs_once`), refuses ids beyond the horizon without remembering
//! them, and otherwise lets [`decide`] decide and adds the verdict as the last event.

mod command;
mod rejection;

pub use command::{Command, Context};
pub use rejection::Rejection;

use crate::{
    apps::decide as apps,
    certificates,
    cluster::{ClusterCommand, decide as cluster},
    config::decide as config,
    deploys::decide as deploys,
    event::{Actor, Envelope, Event},
    instances::decide as instances,
    log_backups, node_loss,
    nodes::{NodeCommand, decide as nodes},
    registries,
    requests::{Done, Verdict, decide as requests},
    secrets::decide as secrets,
    state::{Decided, Person, State},
    tokens,
    upgrades::UpgradeCommand,
    users::decide as users,
    webhooks,
};
use holdfast_types::{AppId, EnvId, Epoch, NodeId, OrgId, TokenId, limits, project::ProjectId};

/// The events and the answer that a command causes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// What happened, in order. Empty when nothing has to change.
    pub events: Vec<Event>,
    /// The answer to the request.
    pub done: Done,
}

impl Decision {
    /// Names the node in the answer.
    pub(crate) fn with_node(mut self, node: NodeId) -> Self {
        self.done.node = Some(node);
        self
    }

    /// Records that the file of a project was applied, unless that tells nothing new.
    fn with_project(mut self, state: &State, project: &ProjectId, context: &Context) -> Self {
        let Some(env) = self.done.env else { return self };
        let record = state.envs.get(&env);
        let stored = record.and_then(|env| env.project.as_ref());

        let mut project = project.clone();
        let mut is_new = true;
        if let Some(stored) = stored
            && stored.is_same(&project)
        {
            // A folder that has got a remote is known by that from now on.
            if project.repository.is_none() {
                project.repository = stored.repository.clone();
            }
            is_new = stored.repository != project.repository;
        }

        let author = state.author(context.actor, context.request.map(|(id, _)| id), env);
        let catches_up =
            record.is_some_and(|env| !env.recent_changes.unseen(author, Some(&project)).is_empty());
        let deploys = self.events.iter().any(|event| matches!(event, Event::DeployStarted { .. }));

        if is_new || catches_up || deploys {
            self.events.push(Event::ProjectSet { env, project });
        }
        self
    }

    /// Names the token in the answer.
    pub(crate) fn with_token(mut self, token: TokenId) -> Self {
        self.done.token = Some(token);
        self
    }

    /// Names the environment in the answer.
    pub(crate) fn with_env(mut self, app: AppId, env: EnvId) -> Self {
        self.done.app = Some(app);
        self.done.env = Some(env);
        self
    }
}

/// What the sequencer is to do with a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Handled {
    /// The request was decided before; this is its verdict.
    Repeated(Decided),
    /// Write these events; the last one is the verdict if the command came as a request.
    Decided {
        /// The events are written in one batch.
        events: Vec<Event>,
        /// The answer is sent once the events are durable.
        outcome: Result<Done, Rejection>,
    },
    /// Nothing is written and nothing remembered: the id itself is not acceptable, this server cannot decide the
    /// command yet, or an allowance is used up for now.
    Rejected(Rejection),
}

/// Decides a command, at most once for each request id.
///
/// If the command has a request id, its verdict is recorded in the log, and a retry gets that same verdict back.
pub fn handle(state: &State, command: &Command, context: &Context) -> Handled {
    // A command without a request id is decided directly, and no verdict is recorded.
    let Some((request, body_hash)) = context.request else {
        if let Err(rejection) = check_actor(state, command, context) {
            return Handled::Rejected(rejection);
        }
        return match decide(state, command, context) {
            Ok(Decision { events, done }) => Handled::Decided { events, outcome: Ok(done) },
            Err(rejection) => Handled::Decided { events: Vec::new(), outcome: Err(rejection) },
        };
    };

    // Answer a retry with the recorded verdict. This works even if the caller's token has been revoked since.
    if let Some(decided) = state.requests.get(request) {
        if matches!(decided.verdict, Verdict::Voided) {
            return Handled::Rejected(Rejection::Voided(request));
        }
        if decided.body != body_hash || decided.principal != context.actor {
            return Handled::Rejected(Rejection::RequestReused(request));
        }
        return Handled::Repeated(decided);
    }

    // The caller's token may have been revoked or may have expired after it was authenticated.
    if let Err(rejection) = check_actor(state, command, context) {
        return Handled::Rejected(rejection);
    }
    if let Err(rejection) = requests::acceptable(state, request, context) {
        return Handled::Rejected(rejection);
    }

    let (mut events, outcome) = match decide(state, command, context) {
        Ok(Decision { events, done }) => (events, Ok(done)),
        // No verdict is recorded, so that the client can send the same request again later.
        Err(undecided) if undecided.is_undecided() => return Handled::Rejected(undecided),
        // The tenant has used up its allowance of log writes, so do not write a verdict either.
        Err(exhausted @ Rejection::Exhausted(_)) => return Handled::Rejected(exhausted),
        Err(rejection) => (Vec::new(), Err(rejection)),
    };

    let verdict = match &outcome {
        Ok(done) => Verdict::Executed(done.clone()),
        Err(rejection) => Verdict::Refused {
            code: rejection.code().into(),
            text: rejection.to_string(),
            path: rejection.path(),
        },
    };
    events.push(Event::RequestDecided {
        request,
        principal: context.actor,
        body: body_hash,
        verdict: verdict.bounded(),
    });
    Handled::Decided { events, outcome }
}

/// Whether the caller's token or user is still valid and unchanged since it was authorized. Join tokens are
/// checked where they are used.
fn check_actor(state: &State, command: &Command, context: &Context) -> Result<(), Rejection> {
    let has_ended = match context.actor {
        Actor::Token(id) => state.tokens.get(&id).is_some_and(|token| !token.lives(context.now)),
        Actor::Person(id) => !state.people.get(&id).is_some_and(Person::is_present),
        Actor::Node(id) => state.is_revoked(id),
        Actor::System => false,
    };
    let is_join = matches!(
        command,
        Command::Node(NodeCommand::Enrol { .. }) | Command::Cluster(ClusterCommand::AdmitMember { .. })
    );
    if has_ended && !is_join {
        return Err(Rejection::TokenDead);
    }

    if let Actor::Token(id) = context.actor
        && let Some(token) = state.tokens.get(&id)
        && context.judged.is_some_and(|judged| token.granted.reduced > judged)
    {
        return Err(Rejection::AuthorityMoved(token.name.clone()));
    }

    match user_of(state, context.actor) {
        Some(person) => check_user_unchanged(person, context),
        None => Ok(()),
    }
}

/// The user behind an actor: a session, or a token of the user.
pub(crate) fn user_of(state: &State, actor: Actor) -> Option<&Person> {
    let Actor::Person(person) = state.holder_of(actor) else { return None };
    state.people.get(&person)
}

/// Whether a user is unchanged since the request was authorized.
pub(crate) fn check_user_unchanged(person: &Person, context: &Context) -> Result<(), Rejection> {
    if context.judged.is_some_and(|judged| person.changed > judged) {
        Err(Rejection::AuthorityMoved(person.name.clone()))
    } else {
        Ok(())
    }
}

/// Decides a command against the state it will be applied to.
///
/// # Errors
/// The rule that forbids it. Nothing has happened then.
pub fn decide(state: &State, command: &Command, context: &Context) -> Result<Decision, Rejection> {
    let mut decision = dispatch(state, command, context)?;
    crate::volumes::databases::complete(state, &mut decision, context)?;
    crate::undelete::end_roles_on_apps(state, &mut decision, context);
    if !raises_format(command) {
        state.require_features_of(&decision.events)?;
    }

    // One command fits into a batch of the log.
    at_most("events that one command may cause", decision.events.len(), limits::COMMAND_EVENTS)?;
    // A recovery brings back what was admitted before.
    if matches!(command, Command::Volume(crate::volumes::VolumeCommand::Recover { .. })) {
        return Ok(decision);
    }

    crate::adopted_data::decide::check(state, &decision.events, context)?;
    crate::preview_roles::check(state, &decision, context)?;
    crate::microvms::check_planned(state, &decision.events, context)?;
    crate::images::check_deploy(state, &decision.events, context)?;
    crate::secrets::build_only::check(state, &decision.events, context)?;
    check_quotas(state, &decision.events, context)?;
    crate::allowances::check(state, &decision.events, context)?;

    // Last, because no quota or role may keep a preview open.
    crate::copies::close_previews(state, &mut decision, context);
    Ok(decision)
}

/// Whether a command opens the gates of features itself, and so cannot wait for them.
const fn raises_format(command: &Command) -> bool {
    matches!(
        command,
        Command::Cluster(ClusterCommand::Bootstrap { .. })
            | Command::Upgrade(UpgradeCommand::Finalise { .. })
    )
}

/// Passes a command to the module that decides it. The checks that apply to all commands are left to the caller.
pub(crate) fn dispatch(state: &State, command: &Command, context: &Context) -> Result<Decision, Rejection> {
    match command {
        Command::Access(command) => crate::orgs_and_roles::decide(state, command, context),
        Command::App(command) => apps::decide(state, command),
        Command::Backup(note) => log_backups::decide(state, note, context),
        Command::Cap(command) => crate::memory_caps::decide::decide(state, command, context),
        Command::Certificate(command) => certificates::decide(state, command, context),
        Command::Cluster(command) => cluster::decide(state, command, context),
        Command::Config(command) => config::decide(state, command, context),
        Command::Data(command) => crate::adopted_data::decide::decide(state, command, context),
        Command::Deploy(command) => deploys::decide(state, command, context),
        Command::Domain(domain) => crate::routes::generated::decide(state, domain),
        Command::FromProject { apply, project } => {
            Ok(dispatch(state, apply, context)?.with_project(state, project, context))
        }
        Command::Git(command) => crate::git::decide::decide(state, command, context),
        Command::Grant(command) => crate::routes::owners::decide(state, command),
        Command::Image(command) => crate::images::decide(state, command, context),
        Command::Incident(command) => crate::incidents::decide::decide(state, command, context),
        Command::Instance(command) => instances::decide(state, command, context),
        Command::Maintenance(command) => crate::maintenance::decide(state, command),
        Command::Microvm(command) => crate::microvms::decide(state, command, context),
        Command::Node(command) => nodes::decide(state, command, context),
        Command::Overlay(command) => crate::network::overlay::decide(state, command),
        Command::Preview(command) => crate::previews::decide(state, command, context),
        Command::Quota(command) => crate::quotas::decide(state, command, context),
        Command::Registry(command) => registries::decide(state, command),
        Command::Request(command) => requests::decide(state, command, context),
        Command::Run(command) => crate::runs::decide::decide(state, command, context),
        Command::Scheduler(command) => node_loss::decide(state, command),
        Command::SecondFactor(command) => crate::users::second_factor::decide(state, command, context),
        Command::Secrets(command) => secrets::decide(state, command, context),
        Command::Token(command) => tokens::decide(state, command, context),
        Command::Undelete(command) => crate::undelete::decide(state, command, context),
        Command::Upgrade(command) => crate::upgrades::decide(state, command, context),
        Command::User(command) => users::decide(state, command, context),
        Command::Volume(command) => crate::volumes::decide::decide(state, command, context),
        Command::Webhook(command) => webhooks::decide(state, command, context),
    }
}

pub(crate) fn done(events: Vec<Event>, summary: impl Into<String>) -> Decision {
    Decision { events, done: Done { summary: summary.into(), ..Done::default() } }
}

pub(crate) fn missing(what: impl Into<String>) -> Rejection {
    Rejection::NotFound { what: what.into() }
}

/// The life cycle forbids it: `what` is in the state `is`, so it cannot do what `cannot` says.
pub(crate) fn conflict(what: impl Into<String>, is: impl Into<String>, cannot: &'static str) -> Rejection {
    Rejection::LifeCycle { what: what.into(), is: is.into(), cannot }
}

/// Rejects a count above its limit.
pub(crate) fn at_most<N: TryInto<u64>>(what: impl Into<String>, count: N, limit: N) -> Result<(), Rejection> {
    let [count, limit] = [count, limit].map(|number| number.try_into().unwrap_or(u64::MAX));
    if count > limit { Err(Rejection::TooMany { what: what.into(), limit }) } else { Ok(()) }
}

impl State {
    /// Rejects an org that does not exist.
    pub(crate) fn check_org_exists(&self, id: OrgId) -> Result<(), Rejection> {
        if self.orgs.contains_key(&id) { Ok(()) } else { Err(missing(format!("org {id}"))) }
    }
}

/// The state as it would be after these events. The copy shares all that they do not change.
pub(crate) fn applied(state: &State, events: &[Event], context: &Context) -> State {
    let mut after = state.clone();
    for event in events.iter().cloned() {
        let envelope = Envelope {
            id: after.head.next(),
            epoch: Epoch::ZERO,
            at: context.now,
            actor: context.actor,
            request: None,
            cause: None,
            sequence: after.next_sequence(event.subject()),
            scope: None,
            event,
        };
        after.apply(&envelope);
    }
    after
}

/// Rejects events that exceed a quota, by the instances that they create or by what they declare.
pub(crate) fn check_quotas(state: &State, events: &[Event], context: &Context) -> Result<(), Rejection> {
    crate::quotas::admit(state, events, context)?;
    match events.iter().find_map(|event| event.class().claim?.env(state)) {
        Some(env) => crate::quotas::check(state, env, events, context),
        None => Ok(()),
    }
}
