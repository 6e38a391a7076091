//! Takes each recorded push through its build to its deploy. A push acts as a token of its connection, and passes the same
//! checks as a request with that token.

use super::{
    Followed, env_files, keys,
    review::{self, Review},
};
use crate::apply;
use holdfast_api::{ApplyRequest, Code, PlanAnswer, builds::CommitApply};
use holdfast_domain::{
    Actor, Author, State,
    git::{FORK_QUESTION, GitStep, Identity, Push},
    previews::LIFETIME_MAX,
};
use holdfast_server_http::{ApiError, Caller, Prepared, Result};
use holdfast_types::{
    EnvId,
    git::{Privilege, PushKind, PushState},
    run::Outcome,
};
use std::time::Duration;

/// What the approver of a commit reads while its manifest is not known.
const UNBUILT: &str = "it is not built yet, and waits again if its manifest needs more";

/// The wait after the log has not answered, and between looks while nothing changes.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The errors that are not the fault of a push. Trying again is safe, because the log takes each step of a push once.
const TRANSIENT_ERRORS: [Code; 5] =
    [Code::Unavailable, Code::NoQuorum, Code::UnknownOutcome, Code::StorageFull, Code::SecretsSealed];

/// Advances the newest push of the branch and of each pull request, until the environment is disconnected.
pub(super) async fn run(followed: &Followed) {
    let mut changes = followed.http.core.relevant_changes();
    while let Some(connection) = followed.connection() {
        identify(followed).await;
        for &number in connection.heads.values() {
            let push = &connection.pushes[&number];
            let Err(error) = advance(followed, number, push).await else { continue };
            if !TRANSIENT_ERRORS.contains(&error.problem.code) && followed.pause_reason().is_none() {
                fail(followed, number, push, error).await;
            }
        }

        if let Ok(Err(_log_is_closed)) = tokio::time::timeout(RETRY_INTERVAL, changes.changed()).await {
            return;
        }
    }
}

/// Ends a push with the error that has stopped it.
async fn fail(followed: &Followed, number: u64, push: &Push, error: ApiError) {
    let mut why = error.problem.detail;
    if let Some(hint) = error.problem.hint {
        why.push_str(&format!("; {hint}"));
    }
    let end = GitStep::End { push: number, from: push.state, state: PushState::Failed, why };
    let _tried_again = followed.submit(Actor::System, end).await;
}

/// Gives a connection its tokens, if it waits for them.
pub(super) async fn identify(followed: &Followed) {
    if followed.http.core.state().push_actor(followed.env, PushKind::Branch).is_none() {
        let _tried_again = followed.submit(Actor::System, GitStep::Identify).await;
    }
}

/// Takes the next step of a push, if one is due.
async fn advance(followed: &Followed, number: u64, push: &Push) -> Result<()> {
    match push.state {
        PushState::Building => {
            let Some((end_state, why)) = build_failure(&followed.http.core.state(), push) else {
                return Ok(());
            };
            let end = GitStep::End { push: number, from: push.state, state: end_state, why };
            followed.submit(Actor::System, end).await?;
            Ok(())
        }
        PushState::Queued | PushState::Built if followed.pause_reason().is_none() => {
            let state = followed.http.core.state();
            let Some(actor) = state.push_actor(followed.env, push.kind()) else { return Ok(()) };

            // Code from a fork is neither built nor deployed until a user has approved it.
            let awaits_approval = push.is_of_fork()
                && state.approved_questions(followed.env, push, followed.http.core.now()).is_none();
            if awaits_approval {
                let review = Review { questions: vec![FORK_QUESTION.to_owned()], ..Review::default() };
                return hold(followed, number, review).await;
            }

            if push.state == PushState::Queued {
                build(followed, actor, number, push).await
            } else {
                Box::pin(deploy(followed, actor, number, push)).await
            }
        }
        PushState::Waiting if push.why.as_deref().is_some_and(env_files::is_awaited_in) => {
            retry_with_values(followed, number, push).await
        }
        _ => Ok(()),
    }
}

/// Starts a push again that waits for the values of a file of variables, once they are set. Its build may need them too.
async fn retry_with_values(followed: &Followed, number: u64, push: &Push) -> Result<()> {
    let Some((apply, env)) = built_apply(followed, push).await? else { return Ok(()) };
    let state = followed.http.core.state();
    if let Some(actor) = state.push_actor(followed.env, push.kind())
        && env_files::questions(&state, env, &apply).is_empty()
    {
        followed
            .submit(actor, GitStep::Retry { pull: push.pull.map(|pull| pull.number), after: number })
            .await?;
    }
    Ok(())
}

/// The final state of a push, and the reason for it, if its build has ended without a result.
fn build_failure(state: &State, push: &Push) -> Option<(PushState, String)> {
    let (run_id, _) = push.run?;
    let Some(run) = state.runs.get(run_id) else {
        return Some((PushState::Skipped, "its preview was deleted".to_owned()));
    };
    let end = run.end.as_ref()?;
    Some(match end.outcome {
        Outcome::Unknown => {
            (PushState::Unknown, format!("the result of the build is not known: {}", end.detail))
        }
        _ => (PushState::Failed, format!("the build failed: {}", end.detail)),
    })
}

async fn hold(followed: &Followed, number: u64, review: Review) -> Result<()> {
    let hold = GitStep::Hold { push: number, questions: review.text(), privileges: review.privileges };
    followed.submit(Actor::System, hold).await.map(drop)
}

/// Starts the build of a push. A build gets the secrets of its environment, so the push first needs the right to all
/// namespaces that the environment reads.
async fn build(followed: &Followed, actor: Actor, number: u64, push: &Push) -> Result<()> {
    let state = followed.http.core.state();
    let target =
        state.push_target(followed.env, push.pull).and_then(|label| state.env_of(followed.org, &label));

    if let Some(target) = target
        && can_get_grants(followed, push)
        && is_own_target(followed, push, target)
    {
        let closed = state.closed_namespaces(actor, target);
        if !closed.is_empty() {
            let privileges = closed.into_iter().map(Privilege::Namespace).collect();
            return hold(followed, number, Review { privileges, questions: vec![UNBUILT.to_owned()] }).await;
        }
    }

    let caller = Caller::deploying_as(&state, actor)?;
    Prepared::from(followed.command(GitStep::Build { push: number })).decide(&followed.http, &caller).await
}

/// Whether an approval could give a push more than the role of its token.
fn can_get_grants(followed: &Followed, push: &Push) -> bool {
    !push.is_of_fork()
        && followed.connection().is_some_and(|connection| connection.identity != Identity::Maker)
}

/// Whether an environment is the connected one, or the preview that the connection has made for this pull request.
fn is_own_target(followed: &Followed, push: &Push, target: EnvId) -> bool {
    let Some(pull) = push.pull else { return true };
    followed.connection().is_some_and(|connection| connection.previews.get(&pull.number) == Some(&target))
}

/// The apply that the build of a push has reported, and the environment that it is for. None unless the push is built.
async fn built_apply(followed: &Followed, push: &Push) -> Result<Option<(CommitApply, EnvId)>> {
    let (Some(sealed), Some((_, env))) = (&push.request, push.run) else { return Ok(None) };
    let mut apply = keys::open_request(&followed.http, followed.org, sealed).await?;

    if push.is_of_fork() {
        for (name, process) in &mut apply.request.manifest.processes {
            let Some(database) = &mut process.database else { continue };
            if database.copy_from.is_some() {
                database.copy_from = None;
                apply
                    .notes
                    .push(format!("the database {name} starts empty, because a fork gets no copied data"));
            }
        }
    }
    Ok(Some((apply, env)))
}

async fn plan(
    followed: &Followed,
    caller: &Caller,
    push: &Push,
    request: &ApplyRequest,
) -> Result<PlanAnswer> {
    let request = ApplyRequest { expires: push.pull.map(|_| LIFETIME_MAX), ..request.clone() };
    Ok(apply::plan(&followed.http, caller, Author::Push, followed.org, request).await?.body)
}

/// Fails unless the caller could apply a push that waits, as if it were the caller's own manifest.
pub(super) async fn check_approver(followed: &Followed, caller: &Caller, number: u64) -> Result<()> {
    // The approval is checked first, because its own refusals say best what is missing.
    let approval = followed.command(GitStep::Approve { push: number });
    apply::check_decision(&followed.http, caller, followed.org, &approval)?;

    let Some(push) = followed.connection().and_then(|connection| connection.pushes.get(&number).cloned())
    else {
        return Ok(());
    };
    match built_apply(followed, &push).await? {
        Some((apply, _)) => plan(followed, caller, &push, &apply.request).await.map(drop),
        None => Ok(()),
    }
}

/// Applies the manifest of a built push, or holds the push until a user approves what it needs.
async fn deploy(followed: &Followed, actor: Actor, number: u64, push: &Push) -> Result<()> {
    let Followed { http, org, .. } = followed;
    let Some((apply, env)) = built_apply(followed, push).await? else { return Ok(()) };
    let state = http.core.state();
    let env_file_questions =
        if push.is_of_fork() { Vec::new() } else { env_files::questions(&state, env, &apply) };
    let CommitApply { mut request, mut notes, build_secrets, .. } = apply;

    // A connection from version 1.0 acts on behalf of the user who made it. Newer ones have tokens of their own.
    let caller = match state.git.get(&followed.env).map(|connection| connection.identity) {
        Some(Identity::Maker) => Caller::on_behalf_of(&state, actor, env)?,
        _ => Caller::deploying_as(&state, actor)?,
    };

    // Find the privileges that the manifest needs and the caller lacks. A push from a fork can never be granted any, so
    // its review stays empty, and a missing privilege fails its plan below.
    let mut review = Review::default();
    if !push.is_of_fork() {
        review = review::of_manifest(followed, &caller, env, &request.manifest).await;
    }

    // If planning is forbidden, the cause may be an image that the caller may not pull. An approval can grant that.
    let planned = plan(followed, &caller, push, &request).await;
    let may_lack_image = planned
        .as_ref()
        .is_err_and(|error| matches!(error.problem.code, Code::Forbidden | Code::RegistryUnauthorized));
    if may_lack_image && can_get_grants(followed, push) {
        review.privileges.extend(review::closed_images(followed, &caller, &request.manifest).await);
    }

    // If the plan failed and privileges are missing, the push waits for their approval. Otherwise a failed plan fails
    // the push.
    let plan = match planned {
        Ok(plan) => plan,
        Err(error) if review.privileges.is_empty() => return Err(error),
        Err(_) => return hold(followed, number, review).await,
    };
    review.questions.extend(review::of_plan(&plan).into_iter().chain(env_file_questions));
    if !review.is_settled(state.approved_questions(followed.env, push, http.core.now())) {
        return hold(followed, number, review).await;
    }

    // Nothing is left to approve, so the request confirms everything that the plan asks about.
    notes.extend(plan.build_secret_warnings(&build_secrets));
    notes.extend(plan.warnings);
    request.take_ports = plan.ports_in_use;
    request.allow_ephemeral = plan.uncovered.into_iter().filter(|it| it.has_data).map(|it| it.path).collect();
    request.start_empty = plan.empty_starts.into_iter().map(|empty| empty.name).collect();
    request.reopen = plan.reopened_routes.into_iter().map(|reopened| reopened.route).collect();
    request.digest = Some(plan.image.digest);
    request.digests = plan.images.into_iter().map(|(name, image)| (name, image.digest)).collect();

    let prepared = apply::prepare(http, &caller, Author::Push, *org, request).await?;
    let step = prepared
        .map(|apply| followed.command(GitStep::Apply { push: number, apply: Box::new(apply), notes }));
    step.decide(http, &caller).await
}
