//! Receipts: the events that a write caused, and the ids of what it changed.

use crate::{response::Versioned, state::Http};
use holdfast_api::{EventSummary, Outcome, Receipt, ResultBody};
use holdfast_domain::{
    Done, Envelope, Event, State, Subject, runs::RunEvent, state::Release, volumes::VolumeEvent,
};
use holdfast_server_core::{Core, StartError};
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

/// Builds the receipt of an executed write from the events that it caused. `secret` is a new credential, which the
/// client gets only in this response.
pub(crate) async fn receipt(
    http: &Http,
    request_id: RequestId,
    executed: Executed,
    secret: Option<String>,
) -> Versioned<Receipt> {
    let Executed { done, event, replayed, caused, .. } = executed;

    // If the result came without its events, as for a repeated request, they are read from the log.
    let caused = if caused.is_empty() { read_events_from_log(http, request_id, event).await } else { caused };
    let state = http.core.state();
    let events: Vec<EventSummary> = caused.iter().map(|envelope| summary(envelope, &state.cluster)).collect();

    let mut result = result(&state, &done);
    let config_version = add_config(&caused, &mut result);
    add_volume(&caused, &mut result);
    result.run = caused.iter().find_map(|envelope| match envelope.event {
        Event::Run(RunEvent::Created { run, .. }) => Some(run),
        _ => None,
    });

    let caused_events: Vec<&Event> = caused.iter().map(|envelope| &envelope.event).collect();
    for event in &caused_events {
        result.warnings.extend(warnings(http, &state, event).unwrap_or_default());
    }
    result.warnings.extend(holdfast_domain::ended_by_grant(&state, &caused_events));

    // Every request causes a `RequestDecided` event. If there is no other event, nothing has changed.
    let is_unchanged = caused_events.iter().all(|event| matches!(event, Event::RequestDecided { .. }));
    if is_unchanged {
        result.unchanged = Some(done.summary);
    } else {
        result.summary = Some(done.summary);
    }

    // The secret of a new token is not stored, so a repeated request cannot get it again.
    let has_new_token = caused_events.iter().any(|event| matches!(event, Event::TokenCreated { .. }));
    if replayed && result.token.is_some() && has_new_token {
        result.unchanged = Some("executed before; the secret was only in the first response".to_owned());
    }
    result.secret = secret;

    // The entity tag is the version of the environment that was written, or else that of the configuration.
    let tag = match done.env.and_then(|env| state.envs.get(&env)) {
        Some(env) => Some(env.changed),
        None => config_version,
    };
    let body = Receipt { request_id, outcome: Outcome::Executed, event, events, result };
    Versioned { event, tag, body }
}

/// Reads the events of a request from the log. They are consecutive and end with `last`.
async fn read_events_from_log(http: &Http, request: RequestId, last: EventId) -> Vec<Envelope> {
    let core = http.core.clone();
    let reading = tokio::task::spawn_blocking(move || read_events_of(&core, request, last));
    match reading.await {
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

fn read_events_of(core: &Core, request: RequestId, last: EventId) -> Result<Vec<Envelope>, StartError> {
    let mut events: Vec<Envelope> = Vec::new();

    // Most requests cause a few events; the largest possible window is read only if necessary.
    for window in [16, limits::COMMAND_EVENTS as u64 + 1] {
        let first = EventId::new(last.get().saturating_sub(window)).next();
        events.clear();

        // One read may return only a part.
        let mut next = first;
        while next <= last {
            let after = EventId::new(next.get() - 1);
            let remaining = (last.get() - after.get()) as usize;
            let batch = core.events(after, remaining)?;
            let Some(batch_end) = batch.last() else { break };
            next = batch_end.id.next();
            events.extend(batch.into_iter().filter(|envelope| envelope.request == Some(request)));
        }

        let may_begin_earlier = events.first().is_some_and(|event| event.id <= first);
        if !may_begin_earlier {
            break;
        }
    }
    Ok(events)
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
fn add_config(caused: &[Envelope], result: &mut ResultBody) -> Option<EventId> {
    let mut config_events = caused.iter().filter_map(|envelope| match &envelope.event {
        Event::Config(event) => Some((envelope.id, event)),
        _ => None,
    });

    // What a release does to other changes, or how it goes out, stands beside it. Of others the last one is what
    // changed the namespace last.
    let release_event = config_events.clone().find(|(_, event)| event.release().is_some());
    let (id, event) = release_event.or_else(|| config_events.next_back())?;
    result.namespace = Some(event.namespace());
    result.change = event.change();
    result.config_release = event.release();
    Some(id)
}

/// The volume that a request created, resized or gave a task to, and the number of that task.
fn add_volume(caused: &[Envelope], result: &mut ResultBody) {
    for envelope in caused {
        if let Subject::Volume(id) = envelope.event.subject() {
            result.volume = Some(id);
        }
        if let Event::Volume(VolumeEvent::TaskRequested { number, .. }) = envelope.event {
            result.task = Some(number);
        }
    }
}

/// Returns the warnings to show in the receipt for an event, or `None` if there are none to look for.
///
/// The commands behind these events show no plan first, so the receipt is the only place to warn the user.
fn warnings(http: &Http, state: &State, event: &Event) -> Option<Vec<String>> {
    match event {
        Event::ScaleSet { env, process, replicas } => {
            let record = state.envs.get(env)?;
            let release = state.release_of(record.target())?;

            let mut warnings = Vec::new();
            warnings.extend(release.manifest.scale_warning(process, *replicas));
            if record.stopped.contains(process) {
                let start = state.start_command(*env, &[process]);
                warnings.push(format!("{process} is stopped, and gets its instances after: {start}"));
            }
            Some(warnings)
        }
        Event::ReleaseAvailable { release } => {
            let new_release = state.releases.get(release)?;
            let env = state.envs.get(&new_release.env)?;
            let earlier_ids = env.releases.iter().take_while(|id| *id != release);
            let previous_release = state.releases.get(earlier_ids.last()?)?;
            let previous_warnings = data_warnings(previous_release);

            // Warnings that the previous release had too are not repeated.
            let mut warnings = data_warnings(new_release);
            warnings.retain(|warning| !previous_warnings.contains(warning));
            Some(warnings)
        }
        Event::DomainSet { .. } => {
            let warning = holdfast_domain::routes::generated::taken_warning(state)?;
            Some(vec![warning])
        }
        Event::MicrovmsSet { org, env, required } => {
            let mut warnings = holdfast_domain::microvms::warnings(state, *org, env.as_ref());
            if let Some(new_requirement) = *required {
                // Other settings can also require microVMs in an environment, so use the requirement in effect there.
                let effective_requirement = env.clone().and_then(|env| state.required_microvm_in(*org, env));
                let requirement = effective_requirement.unwrap_or(new_requirement);
                warnings.extend(unmet_requirement_warning(http, state, requirement));
            }
            Some(warnings)
        }
        _ => None,
    }
}

fn data_warnings(release: &Release) -> Vec<String> {
    release.manifest.data_warnings(&release.images, &BTreeMap::new())
}

/// The warning of a requirement of microVMs that no node meets.
fn unmet_requirement_warning(http: &Http, state: &State, microvm: MicroVm) -> Option<String> {
    // Only the leader has leases.
    let observed = http.core.heartbeats().snapshot();
    if observed.nodes.is_empty() {
        return None;
    }

    let mut nodes = state.nodes.iter().filter(|(_, node)| node.takes_instances());
    if nodes.any(|(id, _)| observed.microvm_obstacle(*id, microvm).is_none()) {
        return None;
    }

    let text = "no node meets this requirement, so no new instance starts there, not even to replace a lost one; see \
                holdfast nodes";
    Some(text.to_owned())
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
