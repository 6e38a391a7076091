//! Takes each recorded push through its build to its deploy, with the rights of the user who connected it.

use super::{Followed, keys};
use crate::{apply, manifest_diff, previews};
use holdfast_api::{ApplyRequest, Code, PlanAnswer, ReopenedRoute, builds::CommitApply};
use holdfast_domain::{
    Actor, Author, State,
    git::{GitStep, Push},
    previews::LIFETIME_MAX,
};
use holdfast_server_http::{Caller, Result};
use holdfast_types::{
    EnvId,
    git::PushState,
    manifest::{Manifest, Volume},
    run::Outcome,
};
use std::time::Duration;

/// The wait after the log has not answered, and between looks while nothing changes.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The refusals that say nothing about a push. Asking again is safe, because the log takes each of its steps once.
const PASSING: [Code; 5] =
    [Code::Unavailable, Code::NoQuorum, Code::UnknownOutcome, Code::StorageFull, Code::SecretsSealed];

pub(super) async fn run(followed: &Followed) {
    let mut changes = followed.http.core.relevant_changes();
    while let Some(connection) = followed.connection() {
        for &number in connection.heads.values() {
            let push = &connection.pushes[&number];
            let Err(error) = advance(followed, connection.by, number, push).await else { continue };
            if !PASSING.contains(&error.problem.code) && followed.pause().is_none() {
                let why = [Some(error.problem.detail), error.problem.hint]
                    .into_iter()
                    .flatten()
                    .collect::<Vec<_>>();
                let end = GitStep::End {
                    push: number,
                    from: push.state,
                    state: PushState::Failed,
                    why: why.join("; "),
                };
                let _tried_again = followed.submit(Actor::System, end).await;
            }
        }
        if let Ok(Err(_log_is_closed)) = tokio::time::timeout(RETRY_INTERVAL, changes.changed()).await {
            return;
        }
    }
}

/// Takes the next step of a push, if one is due.
async fn advance(followed: &Followed, by: Actor, number: u64, push: &Push) -> Result<()> {
    match push.state {
        PushState::Building => {
            let Some((state, why)) = build_failure(&followed.http.core.state(), push) else { return Ok(()) };
            followed
                .submit(Actor::System, GitStep::End { push: number, from: push.state, state, why })
                .await
                .map(drop)
        }
        PushState::Queued if followed.pause().is_none() => {
            followed.submit(by, GitStep::Build { push: number }).await.map(drop)
        }
        PushState::Built if followed.pause().is_none() => Box::pin(deploy(followed, by, number, push)).await,
        _ => Ok(()),
    }
}

/// How a push ends whose build has ended without a result.
fn build_failure(state: &State, push: &Push) -> Option<(PushState, String)> {
    let Some(run) = state.runs.get(push.run?.0) else {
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

async fn deploy(followed: &Followed, by: Actor, number: u64, push: &Push) -> Result<()> {
    let Followed { http, org, .. } = followed;
    let Some((sealed, (_, env))) = push.request.as_ref().zip(push.run) else { return Ok(()) };
    let CommitApply { mut request, mut notes } = keys::open_request(http, *org, sealed).await?;
    let state = http.core.state();
    let caller = Caller::on_behalf_of(&state, by, env)?;
    previews::generate_route_passwords(&state, *org, &mut request);
    for (name, process) in request.manifest.processes.iter_mut().filter(|_| push.is_of_fork()) {
        if process.database.as_mut().and_then(|database| database.copy_from.take()).is_some() {
            notes.push(format!("the database {name} starts empty, because a fork gets no copied data"));
        }
    }
    let planned = ApplyRequest { expires: push.pull.map(|_| LIFETIME_MAX), ..request.clone() };
    let plan = apply::plan(http, &caller, Author::Push, *org, planned).await?.body;
    let mut questions = questions(&state, env, &request.manifest, &plan);
    // The route of an operator gives out its name, even if that name leads elsewhere.
    if http.acme.has_dns_command && state.operates_cluster(by) {
        let hosts = request.manifest.routes.iter().filter_map(|route| route.key()?.host());
        let new = hosts
            .filter(|host| !state.routes_of(env).any(|(_, it)| it.matches.host().as_ref() == Some(host)));
        questions.extend(new.map(|host| format!("it may get a certificate for {host} through DNS")));
    }
    let questions = questions.join("; ");
    if !questions.is_empty() && push.approved.as_ref() != Some(&questions) {
        return followed.submit(Actor::System, GitStep::Hold { push: number, questions }).await.map(drop);
    }
    notes.extend(plan.warnings);
    request.take_ports = plan.ports_in_use;
    request.allow_ephemeral = plan.uncovered.into_iter().map(|it| it.path).collect();
    request.start_empty = plan.empty_starts.into_iter().map(|it| it.name).collect();
    request.reopen = plan.reopened_routes.into_iter().map(|it| it.route).collect();
    request.digest = Some(plan.image.digest);
    request.digests = plan.images.into_iter().map(|(name, image)| (name, image.digest)).collect();
    let prepared = apply::prepare(http, &caller, Author::Push, *org, request).await?;
    let of_push = |apply| followed.command(GitStep::Apply { push: number, apply: Box::new(apply), notes });
    prepared.map(of_push).decide(http, &caller).await
}

/// What a manifest does that a person has to agree to. Those who can push may have no role in the cluster at all.
fn questions(state: &State, env: EnvId, new: &Manifest, plan: &PlanAnswer) -> Vec<String> {
    let old =
        state.envs.get(&env).and_then(|it| manifest_diff::target(state, it)).map(|release| &release.manifest);
    let mut all = Vec::new();
    for (route, declared) in new.routes.iter().filter_map(|route| Some((route.key()?, route))) {
        let known = state.routes_of(env).map(|(_, known)| known).find(|known| known.matches == route);
        let is_new = known.is_none();
        let is_changed = known
            .is_some_and(|it| it.process != declared.process || it.rules.allow_from != declared.allow_from);
        match route.listen() {
            Some(port) if plan.ports_in_use.contains(&port) => {
                all.push(format!("it takes port {port} from another program"))
            }
            Some(port) if is_new => all.push(format!("it makes port {port} public")),
            Some(port) if is_changed => {
                all.push(format!("it changes the process or the allowed addresses of port {port}"))
            }
            None if is_new && state.is_preview(env) => {
                all.push(format!("it gives a preview the route {route}"))
            }
            _ => {}
        }
    }
    for uncovered in plan.uncovered.iter().filter(|it| it.has_data) {
        all.push(format!(
            "{} would keep its files in {} outside of its volume",
            uncovered.process, uncovered.path
        ));
    }
    for empty in &plan.empty_starts {
        all.push(format!("{} ({})", empty.problem(), empty.remedy()));
    }
    all.extend(plan.reopened_routes.iter().map(ReopenedRoute::problem));
    let is_read = |path| old.is_some_and(|old| old.config.namespaces.contains(path));
    let namespaces = new.config.namespaces.iter().filter(|path| !is_read(path));
    all.extend(namespaces.map(|path| format!("it reads the configuration {path}")));
    let is_admitted = |other| old.is_some_and(|old| old.network.allow_from.contains(other));
    let admitted = new.network.allow_from.iter().filter(|other| !is_admitted(other));
    all.extend(admitted.map(|other| format!("it lets {other} connect to its instances")));
    let opened =
        manifest_diff::opened_to_previews(old.map(Box::as_ref), new).filter(|_| !state.is_preview(env));
    all.extend(opened.map(|name| format!("it lets previews copy the database {name}")));
    let kept = |volume: &Volume| {
        let default = || state.default_backup(env, &volume.name).filter(|_| !volume.disposable);
        let Some(policy) = volume.backup.clone().or_else(default) else { return [0; 5] };
        let [newest, daily, weekly, monthly] = policy.counts().map(u64::from);
        [newest, daily, weekly, monthly, newest.saturating_mul(policy.every.as_ms())]
    };
    let names = state.volume_names_for(env, new);
    for before in old.iter().flat_map(|old| &old.volumes).filter(|_| !state.is_preview(env)) {
        match new.volumes.iter().find(|volume| *names.present(&volume.name) == before.name) {
            None if !before.disposable => all.push(format!("it stops using the volume {}", before.name)),
            Some(after) if after.disposable && !before.disposable => {
                all.push(format!("it makes the volume {} disposable", before.name))
            }
            Some(after)
                if kept(after).into_iter().zip(kept(before)).any(|(after, before)| after < before) =>
            {
                all.push(format!("it keeps fewer backups of the volume {}", before.name));
            }
            _ => {}
        }
    }
    all
}
