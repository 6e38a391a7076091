//! Receipts: the events that a write caused, and the ids of what it changed.

use crate::{response::Versioned, state::Http};
use holdfast_api::{EventSummary, Outcome, Receipt, ResultBody};
use holdfast_domain::{
    Done, Envelope, Event, State, Subject, runs::RunEvent, state::Release, volumes::VolumeEvent,
};
use holdfast_types::{EventId, RequestId, limits, microvm::MicroVm};
use std::collections::BTreeMap;

/// An executed command.
pub struct Executed {
    pub done: Done,
    pub event: EventId,
    /// An earlier copy of this request was executed.
    pub replayed: bool,
    /// The events that it caused; empty if it was replayed.
    pub(crate) caused: Vec<Envelope>,
}
/// The type of the event that every request causes, whatever else it does.
const DECIDED: &str = "request.decided";

/// The receipt of a write. A secret is shown in this answer only.
pub(crate) async fn receipt(
    http: &Http,
    request_id: RequestId,
    executed: Executed,
    secret: Option<String>,
) -> Versioned<Receipt> {
    let Executed { done, event, replayed, caused, .. } = executed;
    let caused = if caused.is_empty() { read_back(http, request_id, event).await } else { caused };
    let state = http.core.state();
    let events: Vec<EventSummary> = caused.iter().map(|envelope| summary(envelope, &state.cluster)).collect();
    let mut result = result(&state, &done);
    let configured = of_config(&caused, &mut result);
    of_volume(&caused, &mut result);
    result.warnings =
        caused.iter().filter_map(|envelope| warnings(http, &state, &envelope.event)).flatten().collect();
    let caused_events: Vec<&Event> = caused.iter().map(|envelope| &envelope.event).collect();
    result.warnings.extend(holdfast_domain::ended_by_grant(&state, &caused_events));
    result.run = caused.iter().find_map(|envelope| match envelope.event {
        Event::Run(RunEvent::Created { run, .. }) => Some(run),
        _ => None,
    });
    let is_token = |summary: &EventSummary| summary.kind == "token.created";
    if events.iter().all(|summary| summary.kind == DECIDED) {
        result.unchanged = Some(done.summary);
    } else {
        result.summary = Some(done.summary);
    }
    if replayed && result.token.is_some() && events.iter().any(is_token) {
        result.unchanged = Some("executed before; the secret was only in the first response".to_owned());
    }
    result.secret = secret;
    let tag = done.env.and_then(|env| state.envs.get(&env)).map(|env| env.changed).or(configured);
    let body = Receipt { request_id, outcome: Outcome::Executed, event, events, result };
    Versioned { event, tag, body }
}

/// Reads the events of a request from the log. They are consecutive and end with `last`.
async fn read_back(http: &Http, request: RequestId, last: EventId) -> Vec<Envelope> {
    let core = http.core.clone();
    let read = tokio::task::spawn_blocking(move || {
        let mut events: Vec<Envelope> = Vec::new();
        // Most requests cause a few events; the largest possible window is read only if necessary.
        for window in [16, limits::COMMAND_EVENTS as u64 + 1] {
            let first = EventId::new(last.get().saturating_sub(window)).next();
            let mut at = first;
            events.clear();
            // One read may return only a part.
            while at <= last {
                let more = core.events(EventId::new(at.get() - 1), (last.get() - at.get() + 1) as usize)?;
                let Some(end) = more.last() else { break };
                at = end.id.next();
                events.extend(more.into_iter().filter(|envelope| envelope.request == Some(request)));
            }
            if events.first().is_none_or(|own| own.id > first) {
                break;
            }
        }
        Ok::<_, holdfast_server_core::StartError>(events)
    });
    match read.await {
        Ok(Ok(events)) => events,
        Ok(Err(error)) => {
            tracing::error!(%error, %request, "the events of a request cannot be read for its receipt");
            Vec::new()
        }
        Err(error) => {
            tracing::error!(%error, %request, "reading the events of a request failed");
            Vec::new()
        }
    }
}

fn summary(envelope: &Envelope, cluster: &str) -> EventSummary {
    let Envelope { id, event, .. } = envelope;
    EventSummary { id: *id, kind: event.kind().to_owned(), subject: subject_id(event, cluster) }
}

/// The id of a subject. That of the cluster is its name.
pub fn id_of(subject: Subject, cluster: &str) -> String {
    match subject {
        Subject::Cluster => cluster.to_owned(),
        Subject::Org(id) => id.to_string(),
        Subject::App(id) => id.to_string(),
        Subject::Environment(id) => id.to_string(),
        Subject::Release(id) => id.to_string(),
        Subject::Deploy(id) => id.to_string(),
        Subject::Instance(id) => id.to_string(),
        Subject::Route(id) => id.to_string(),
        Subject::Node(id) => id.to_string(),
        Subject::Member(id) => id.to_string(),
        Subject::Token(id) => id.to_string(),
        Subject::Person(id) => id.to_string(),
        Subject::Namespace(id) => id.to_string(),
        Subject::Change(id) => id.to_string(),
        Subject::Volume(id) => id.to_string(),
        Subject::Webhook(id) => id.to_string(),
        Subject::Secrets(env) => env.to_string(),
        Subject::Request(id) => id.to_string(),
    }
}

/// The id of what an event is about.
pub(crate) fn subject_id(event: &Event, cluster: &str) -> String {
    id_of(event.subject(), cluster)
}

/// What a request did to configuration, and the event that `If-Match` names from then on.
fn of_config(caused: &[Envelope], result: &mut ResultBody) -> Option<EventId> {
    let of_config = caused.iter().filter_map(|envelope| match &envelope.event {
        Event::Config(event) => Some((envelope.id, event)),
        _ => None,
    });
    // What a release does to other changes, or how it goes out, stands beside it. Of others the last one is what
    // changed the namespace last.
    let released = of_config.clone().find(|(_, event)| event.release().is_some());
    let (id, event) = released.or_else(|| of_config.clone().next_back())?;
    result.namespace = Some(event.namespace());
    result.change = event.change();
    result.config_release = event.release();
    Some(id)
}

/// The volume that a request created, resized or gave a task to, and the number of that task.
fn of_volume(caused: &[Envelope], result: &mut ResultBody) {
    for envelope in caused {
        if let Subject::Volume(id) = envelope.event.subject() {
            result.volume = Some(id);
        }
        if let Event::Volume(VolumeEvent::TaskRequested { number, .. }) = envelope.event {
            result.task = Some(number);
        }
    }
}

/// Data that an event splits or begins to lose, and what a requirement leaves to do. These commands have no plan that
/// could warn of it.
fn warnings(http: &Http, state: &State, event: &Event) -> Option<Vec<String>> {
    match event {
        Event::ScaleSet { env, process, replicas } => {
            let found = state.envs.get(env)?;
            let release = state.release_of(found.target())?;
            let stopped = found.stopped.contains(process).then(|| {
                let start = state.start_command(*env, &[process]);
                format!("{process} is stopped, and gets its instances after: {start}")
            });
            Some(release.manifest.scale_warning(process, *replicas).into_iter().chain(stopped).collect())
        }
        Event::ReleaseAvailable { release } => {
            let lost = |it: &Release| it.manifest.data_warnings(&it.images, &BTreeMap::new());
            let new = state.releases.get(release)?;
            let before = state.envs.get(&new.env)?.releases.iter().take_while(|id| *id != release).last()?;
            let known = lost(state.releases.get(before)?);
            Some(lost(new).into_iter().filter(|warning| !known.contains(warning)).collect())
        }
        Event::DomainSet { .. } => Some(vec![holdfast_domain::routes::generated::taken_warning(state)?]),
        Event::MicrovmsSet { org, env, required } => {
            let mut all = holdfast_domain::microvms::warnings(state, *org, env.as_ref());
            let with_org = env.clone().and_then(|env| state.required_microvm_in(*org, env));
            all.extend(required.and_then(|own| unmet(http, state, with_org.unwrap_or(own))));
            Some(all)
        }
        _ => None,
    }
}

/// The warning of a requirement of microVMs that no node meets.
fn unmet(http: &Http, state: &State, microvm: MicroVm) -> Option<String> {
    let observed = http.core.heartbeats().snapshot();
    let mut nodes = state.nodes.iter().filter(|(_, node)| node.takes_instances());
    let text = "no node meets this requirement, so no new instance starts there, not even to replace a lost one; see \
                holdfast nodes";
    // Only the leader has leases.
    (!observed.nodes.is_empty() && nodes.all(|(id, _)| observed.microvm_obstacle(*id, microvm).is_some()))
        .then(|| text.to_owned())
}

fn result(state: &State, done: &Done) -> ResultBody {
    let release = done.release.and_then(|id| state.releases.get(&id));
    ResultBody {
        app: done.app,
        env: done.env,
        release: done.release,
        release_number: release.map(|release| u64::from(release.number)),
        image: release.map(|release| release.images.main().clone()),
        images: release.map(|release| release.images.by_workload(&release.manifest)).unwrap_or_default(),
        deploy: done.deploy,
        node: done.node,
        token: done.token,
        ..ResultBody::default()
    }
}
