//! An event as a sentence without its actor. The words are the same for all who may see the event: besides names they
//! use only what the list of events shows, and earlier values of the same namespace.

use crate::{events, resource_names::Catalog};
use holdfast_api::{ActivityRow, ResourceRef, config_display::Side};
use holdfast_domain::{
    DeployKind, Envelope, Event, NodeHealth, StopEvent, Verdict,
    adopted_data::DataChange,
    config::ConfigEvent,
    incidents::{IncidentChange, IncidentEvent},
    maintenance::MaintenanceEvent,
    runs::RunEvent,
    secrets::{SecretEvent, VersionDetails},
    view::{CrashSeries, VersionEffect, VersionRow},
    volumes::{VolumeEvent, moves::MoveChange},
};
use holdfast_server_core::{Core, truncated};
use holdfast_server_services::{
    config_history::{HistoryError, read_values},
    config_to_api,
};
use holdfast_types::{ConfigKey, ValueKind, plan::Change, run::Outcome, volume::Task};
use serde_json::Value;

/// Keys or secrets that a sentence names; the others are counted.
const NAMED_MAX: usize = 3;
/// Of a larger configuration value only the size is shown.
const VALUE_BYTES_MAX: u32 = 256;
/// Characters of a sentence, and of its detail.
const TEXT_CHARS_MAX: usize = 300;
/// The fields of events that explain them.
const DETAIL_FIELDS: [&str; 6] = ["why", "reason", "text", "note", "message", "roles"];

/// Kinds whose name makes no good sentence. `{}` is the name of the subject, `{x}` a field of the event or else that name.
const TEMPLATES: &[(&str, &str)] = &[
    ("action.confirmed", "confirmed {act} {target}"),
    ("alert.raised", "raised an alert"),
    ("backup.failed", "could not back up the cluster"),
    ("backup.recovered", "can back up the cluster again"),
    ("backup.rehearsal_started", "started to rehearse a recovery"),
    ("backup.store_set", "set the backup store of the cluster"),
    ("certificate.deleted", "deleted a certificate"),
    ("certificate.expired", "found an expired certificate of {serves}"),
    ("certificate.expiring", "found a certificate of {serves} that expires soon"),
    ("certificate.issued", "got a certificate for {host}"),
    ("certificate.order_failed", "could not get a certificate for {host}"),
    ("certificate.requested", "ordered a certificate for {host}"),
    ("certificate.uploaded", "uploaded a certificate for {names}"),
    ("change.commented", "commented on change {}"),
    ("change.scheduled", "set the schedule of change {}"),
    ("change.withdrawn", "withdrew change {}"),
    ("clock.corrected", "corrected the time of the log"),
    ("cluster.adopted", "adopted the hosts of another log"),
    ("config.revealed", "revealed the secret {key}"),
    ("deploy.failed", "could not deploy {}"),
    ("deploy.succeeded", "finished deploying {}"),
    ("domain.set", "set the domain of generated host names to {domain}"),
    ("git.grant_revoked", "revoked grant {grant} of the pushes to {}"),
    ("image.pushed", "pushed an image of {app}"),
    ("image.removed", "removed images of {app}"),
    ("microvms.cleared", "no longer requires microVMs for {env}"),
    ("microvms.required", "required microVMs for {env}"),
    ("namespace.set", "changed namespace {}"),
    ("node.draining", "drained host {}"),
    ("quota.set", "set the quota of {app}"),
    ("org.second_factor_required", "required a second factor in org {}"),
    ("org.second_factor_waived", "stopped requiring a second factor in org {}"),
    ("registry.logged_in", "logged in at {registry} as {username}"),
    ("registry.logged_out", "logged out at {registry}"),
    ("roles.set", "set the roles of {}"),
    ("route.grant_given", "let {app}/{env} route {host}"),
    ("route.grant_withdrawn", "no longer lets {app}/{env} route {host}"),
    ("route.target_changed", "changed route {}"),
    ("run.judged", "confirmed how task {} ended"),
    ("run.withdrawn", "stopped task {}"),
    ("secrets.revealed", "revealed the secret {name}"),
    ("secrets.rollout_scheduled", "rolled out version {version} of the secrets"),
    ("user.linked", "linked user {} to a login provider"),
    ("user.recovery_code_used", "used a recovery code"),
    ("user.unlinked", "unlinked user {} from the login provider"),
    ("volume.failed", "could not create volume {}"),
    ("volume.move_abandoned", "abandoned the move of volume {}"),
    ("volume.move_pause_allowed", "accepted another pause for the move of volume {}"),
    ("volume.move_requested", "began to move volume {}"),
    ("volume.moved", "moved volume {}"),
    ("volume.resized", "resized volume {} to {size}"),
    ("volume.store_set", "set the backup store of org {}"),
];

/// Builds the row of an event for the activity feed. The caller fills in the actor and the subject.
///
/// `next` is the event that follows in the log. This function may block to read the log.
pub(super) fn row(
    core: &Core,
    catalog: &Catalog,
    envelope: &Envelope,
    next: Option<&Envelope>,
) -> Result<ActivityRow, HistoryError> {
    let event = &envelope.event;
    let kind = envelope.event.kind();
    let name = catalog.name_in(event.subject(), envelope.scope.as_ref());
    let data = events::data(event);

    let text = match event {
        Event::Config(event) if let Some(release) = event.release() => {
            publication_sentence(core, catalog, event, release)?
        }
        _ => sentence_from_fields(event, &name, next).unwrap_or_else(|| generic(kind, &name, &data)),
    };
    let detail = match event {
        Event::DeployFailed { failure, .. } => Some(failure.description()),
        Event::Volume(VolumeEvent::Move { change: MoveChange::Abandoned(why), .. }) => Some(why.to_string()),
        Event::Incident(event) => event.summary().map(str::to_owned),
        Event::InstanceChanged { change: Change::Ended(end), .. } => Some(end.detail.clone()),
        Event::InstanceChanged { change: Change::Crashed { detail, .. }, .. } => Some(detail.clone()),
        // The sentence of a publication names only the keys, so the detail names the namespace. An emergency
        // publication ("break glass") takes its detail from its fields, in the next arm.
        Event::Config(ConfigEvent::Published { break_glass: None, .. }) => Some(name),
        _ => DETAIL_FIELDS.iter().find_map(|field_name| find_field(&data, field_name)),
    };
    let detail = detail.filter(|detail| !detail.is_empty());

    Ok(ActivityRow {
        event: envelope.id,
        at: envelope.at,
        kind: kind.to_owned(),
        actor: None,
        request_id: envelope.request,
        text: truncated(&text, TEXT_CHARS_MAX),
        detail: detail.map(|detail| truncated(&detail, TEXT_CHARS_MAX)),
        problem: problem_label(event).map(str::to_owned),
        subject: ResourceRef::default(),
    })
}

/// Makes the row of a crash tell of the whole series that ends with it.
pub(super) fn describe_crashes(row: &mut ActivityRow, series: &CrashSeries) {
    row.text = format!("saw that {} {}", series.process, series.reason.predicate(""));
    row.problem = Some("crashed".to_owned());
    if series.count > 1 {
        let span = row.at.since(series.began).roughly();
        row.text.push_str(&format!(", {} times in {span}", series.count));
    }
}

/// The word with which a row is marked as a problem.
fn problem_label(event: &Event) -> Option<&'static str> {
    match event {
        Event::NodeHealthChanged { health: NodeHealth::Offline, .. } => return Some("offline"),
        Event::InstanceChanged { change: Change::Ended(end), .. } => {
            return match end.outcome {
                Outcome::Succeeded => None,
                Outcome::Unknown => Some("unknown"),
                _ => Some("failed"),
            };
        }
        _ => {}
    }

    // Events of many types share these kinds, as they share the templates.
    match event.kind() {
        "incident.opened" | "incident.reopened" => Some("incident"),
        "change.break_glass" => Some("not reviewed"),
        "alert.raised" | "certificate.expired" | "certificate.expiring" => Some("alert"),
        kind if kind.ends_with("failed") => Some("failed"),
        _ => None,
    }
}

fn incident_sentence(IncidentEvent { number, change, .. }: &IncidentEvent) -> String {
    let verb = match change {
        IncidentChange::Opened(_) => "opened",
        IncidentChange::Updated { .. } => "updated",
        IncidentChange::Closed { .. } => "closed",
        IncidentChange::Reopened(_) => "reopened",
        IncidentChange::Silenced { .. } => "silenced",
        IncidentChange::SilenceEnded { .. } => "ended the silence of",
    };
    format!("{verb} incident {number}")
}

/// The sentence of a stop, a start, or a change of a schedule.
fn stop_sentence(event: &StopEvent) -> String {
    let (verb, processes) = match event {
        StopEvent::Stopped { processes, .. } => ("stopped", processes),
        StopEvent::Started { processes, .. } => ("started", processes),
        StopEvent::SchedulePaused { task, .. } => return format!("paused the schedule of {task}"),
        StopEvent::ScheduleResumed { task, .. } => return format!("resumed the schedule of {task}"),
    };
    let names: Vec<&str> = processes.iter().map(|name| name.as_str()).collect();
    if names.is_empty() { format!("{verb} the environment") } else { format!("{verb} {}", names.join(", ")) }
}

/// Builds the sentence of an event whose wording depends on its fields. Returns `None` for all other events.
/// `name` is the name of the event's subject, and `next` is the following event in the log.
fn sentence_from_fields(event: &Event, name: &str, next: Option<&Envelope>) -> Option<String> {
    let sentence = match event {
        Event::Data(event) => match &event.change {
            DataChange::Adopted(adopted) => {
                format!("gave {} of {} the volume {}", adopted.data, adopted.process, adopted.volume.name)
            }
            DataChange::Undone(volume) => format!("detached the adopted volume {volume}"),
            DataChange::Disposable(paths) => {
                format!("accepted the loss of {}", Vec::from_iter(paths.iter().cloned()).join(", "))
            }
            DataChange::LeftBehind(volume) => format!("left volume {volume} behind on its lost node"),
            DataChange::Returned(volume) => format!("mounted volume {volume} again"),
            DataChange::ProcessRenamed { from, to } => format!("gave {to} the adopted volumes of {from}"),
        },
        Event::Maintenance(MaintenanceEvent::Started { .. }) => "turned maintenance on".to_owned(),
        Event::Maintenance(MaintenanceEvent::Ended { .. }) => "turned maintenance off".to_owned(),
        Event::DeployStarted { only: Some(process), .. } => format!("restarted {process} of {name}"),
        Event::DeployStarted { kind, .. } => match kind {
            DeployKind::Apply => format!("deployed {name}"),
            DeployKind::Rollback => format!("rolled back to {name}"),
            DeployKind::Restart => format!("restarted {name}"),
            DeployKind::Secrets => format!("restarted {name} with new secrets"),
        },
        Event::Stop(event) => stop_sentence(event),
        Event::Incident(event) => incident_sentence(event),
        Event::CapSet { process, cap, .. } => holdfast_domain::memory_caps::summary(process, cap.as_ref()),

        // The next event holds the result of the request. Its summary is preferred, because it also has the old number
        // of replicas.
        Event::ScaleSet { process, replicas, .. } => {
            if let Some(next) = next
                && let Event::RequestDecided { verdict: Verdict::Executed(done), .. } = &next.event
                && done.scaled_from.is_some()
            {
                done.summary.clone()
            } else {
                format!("scaled {process} to {replicas}")
            }
        }

        Event::NodeHealthChanged { health: NodeHealth::Offline, .. } => {
            format!("lost contact with host {name}")
        }
        Event::NodeHealthChanged { .. } => format!("reached host {name} again"),
        Event::UserPasswordChanged { hash, .. } if hash.is_empty() => {
            format!("ended the password of user {name}")
        }

        Event::Run(RunEvent::Created { new, .. }) if new.build.is_some() => "started a build".to_owned(),
        Event::Run(RunEvent::Created { new, .. }) if new.command.is_empty() => format!("started task {name}"),
        Event::Run(RunEvent::Created { .. }) => format!("started a command as {name}"),
        Event::Run(RunEvent::AlertRaised { task, .. }) => format!("raised an alert for task {task}"),
        Event::InstanceChanged { change: Change::Ended(_), .. } => format!("finished the run of {name}"),

        Event::Secrets(SecretEvent::VersionMade { back_to: Some(version), .. }) => {
            format!("rolled the secrets back to version {version}")
        }
        Event::Secrets(SecretEvent::VersionMade { details: VersionDetails::Rollback { .. }, .. }) => {
            "rolled secrets and variables back together with a release".to_owned()
        }
        Event::Secrets(SecretEvent::VersionMade { set, unset, .. }) if set.is_empty() && unset.is_empty() => {
            "applied secrets with the values that they had".to_owned()
        }
        Event::Secrets(SecretEvent::VersionMade { set, unset, .. }) => {
            let mut changes: Vec<_> = set.keys().map(|key| format!("set the secret {key}")).collect();
            changes.extend(unset.iter().map(|key| format!("removed the secret {key}")));
            join_first(&changes, changes.len())
        }

        Event::Volume(VolumeEvent::TaskRequested { task, .. }) => match task {
            Task::Snapshot => format!("requested a snapshot of volume {name}"),
            Task::DeleteSnapshot(number) => format!("deleted snapshot {number} of volume {name}"),
            Task::Backup => format!("requested a backup of volume {name}"),
            Task::Verify => format!("requested a verification of volume {name}"),
        },
        _ => return None,
    };
    Some(sentence)
}

/// The sentence from a template or from the kind: `person.role_changed` is "changed the role of user ann".
pub fn generic(kind: &str, name: &str, data: &Value) -> String {
    let (noun, action) = kind.split_once('.').unwrap_or(("", kind));
    let name = if noun == "change" { format!("“{name}”") } else { name.to_owned() };
    if let Some((_, template)) = TEMPLATES.iter().find(|(template_kind, _)| *template_kind == kind) {
        return fill_template(template, &name, data);
    }

    let noun = match noun {
        "node" => "host",
        "member" => "server",
        "rollout" => "the rollout of",
        other => other,
    };
    match action.rsplit_once('_') {
        Some((part, verb)) => format!("{verb} the {} of {noun} {name}", part.replace('_', " ")),
        None => format!("{action} {noun} {name}"),
    }
}

/// Replaces each `{x}` by the field `x` of the event, or by the name of its subject if there is no such field.
fn fill_template(template: &str, subject_name: &str, data: &Value) -> String {
    let mut sentence = String::new();
    for part in template.split('{') {
        match part.split_once('}') {
            Some((field_name, rest)) => {
                sentence.push_str(find_field(data, field_name).as_deref().unwrap_or(subject_name));
                sentence.push_str(rest);
            }
            None => sentence.push_str(part),
        }
    }
    sentence
}

/// Finds a field that is not empty in an object, or in the objects nested in it, and returns it as text.
fn find_field(data: &Value, name: &str) -> Option<String> {
    let fields = data.as_object()?;
    if let Some(value) = fields.get(name) {
        // The roles of a user are an object. Those of a node or of reviewers are not, and explain nothing.
        let is_useful = name != "roles" || value.is_object();
        let text = plain_text(value);
        if is_useful && !text.is_empty() {
            return Some(text);
        }
    }
    fields.values().find_map(|nested| find_field(nested, name))
}

fn plain_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(plain_text).collect::<Vec<_>>().join(", "),
        Value::Object(fields) => {
            let pairs: Vec<_> =
                fields.iter().map(|(key, value)| format!("{key} {}", plain_text(value))).collect();
            pairs.join(", ")
        }
        other => other.to_string(),
    }
}

/// Builds the sentence for a release of configuration, which names the changed keys with their old and new values.
/// This function may block to read the log.
fn publication_sentence(
    core: &Core,
    catalog: &Catalog,
    event: &ConfigEvent,
    release: u32,
) -> Result<String, HistoryError> {
    let is_abort = matches!(event, ConfigEvent::RolloutAborted { .. });
    let verb = if is_abort { "aborted a rollout, and restored" } else { "published" };

    let previous_release = release.saturating_sub(1);
    let Some(namespace) = catalog.configs.namespaces.get(&event.namespace()) else {
        return Ok(format!("{verb} release {release}"));
    };
    // Releases are numbered from 1, so this release is at the index `release - 1`.
    let Some(publication) = namespace.releases.get(previous_release as usize) else {
        return Ok(format!("{verb} release {release}"));
    };

    let mut changes = Vec::new();
    for key in publication.touched.iter().take(NAMED_MAX) {
        // A key that had been deleted before this release has no old value.
        let old = namespace
            .version_at(key, previous_release)
            .filter(|version| matches!(version.became, VersionEffect::Set { .. }));
        let new = namespace.version_at(key, release);
        let involves_secret = old.is_some_and(is_secret) || new.is_some_and(is_secret);

        let change = match (old, new) {
            _ if involves_secret => format!("{key} (secret)"),
            (Some(old), Some(new)) => {
                format!("{key} {} → {}", value(core, key, old)?, value(core, key, new)?)
            }
            (None, Some(new)) => format!("{key} = {}", value(core, key, new)?),
            (_, None) => key.to_string(),
        };
        changes.push(change);
    }
    Ok(format!("{verb} {}", join_first(&changes, publication.touched.len())))
}

fn is_secret(version: &VersionRow) -> bool {
    matches!(version.became, VersionEffect::Set { kind: ValueKind::Secret, .. })
}

/// A version of a key on one line. Blocks.
fn value(core: &Core, key: &ConfigKey, version: &VersionRow) -> Result<String, HistoryError> {
    Ok(match version.became {
        VersionEffect::Deleted => "(deleted)".to_owned(),
        VersionEffect::Inherited => "(inherited)".to_owned(),
        VersionEffect::Set { bytes, .. } if bytes == 0 || bytes > VALUE_BYTES_MAX => {
            format!("({bytes} bytes)")
        }
        VersionEffect::Set { kind, .. } => {
            let value = config_to_api::json(&read_values(core, &[(version.held, key)])?[0]);
            Side { kind, value: &value, description: None, tags: None }.short()
        }
    })
}

/// Joins up to [`NAMED_MAX`] items, and says how many of the `total` are left out.
fn join_first(first: &[String], total: usize) -> String {
    let named = first[..first.len().min(NAMED_MAX)].join(", ");
    if total > NAMED_MAX { format!("{named} and {} more", total - NAMED_MAX) } else { named }
}
