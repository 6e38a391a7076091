//! The events of the log, as pages or as a stream.
//!
//! `gapless_order`: both have every event that the caller may see, in order, once. The id of an event is the cursor.

use axum::{
    extract,
    http::HeaderMap,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use holdfast_api::{Code, EventPage, EventRow, EventsQuery, Subject as Row, routes};
use holdfast_domain::{Actor, Envelope, Event, State, Subject, Verdict, view::Topic};
use holdfast_server_http::{
    ApiError, Caller, Http, Permission, Producer, Query, Result, Stopping, StreamPermit, Versioned, read,
    receipt::id_of, refused, request_visibility::principal_org, streams,
};
use holdfast_server_services::actor_names::name_of;
use holdfast_types::{EventId, RoleScope, Timestamp, ValueKind, limits, manifest::Manifest};
use serde_json::Value;
use std::{collections::VecDeque, sync::Arc, time::Duration};
use tokio::{sync::watch, time::Instant};

/// Bytes of a value that an event is shown with; of a longer one only the size is.
const EVENT_SHOWN_VALUE_BYTES: usize = 256;

/// `GET /v1/events`
pub(crate) async fn events(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    Query(query): Query<EventsQuery>,
    headers: HeaderMap,
) -> Result<Response> {
    let mut after = cursor(&headers, &query)?;
    let head = http.core.state().head;
    if after > head {
        let detail = format!("there is no event {after} yet: the log ends at {head}");
        return Err(holdfast_api::Problem::new(Code::InvalidRequest, detail).with_path("after").into());
    }

    if let Some(since) = query.since {
        after = after.max(cursor_at(&http, &caller, since).await?);
    }

    let reader = EventReader { http: http.clone(), caller, after, buffered_rows: VecDeque::new() };
    if streams::wants_events(&headers) {
        let permit = http.streams.take(&http.core.state(), &caller)?;
        let applied = reader.http.core.applied();
        let stream = EventStream { reader, applied, stopping, _permit: permit };
        return Ok(streams::respond(streams::pieces(stream)));
    }

    let permit = if query.wait { Some(http.streams.take(&http.core.state(), &caller)?) } else { None };
    let limit = query.limit.unwrap_or(limits::PAGE_ROWS).clamp(1, limits::PAGE_ROWS);
    let page = poll(reader, limit, query.wait, &stopping).await?;
    drop(permit);
    Ok(Versioned::new(page.head, page).into_response())
}

/// `Last-Event-ID` is sent after a lost connection, and is newer than the `after` of the URL.
fn cursor(headers: &HeaderMap, query: &EventsQuery) -> Result<EventId> {
    let Some(value) = headers.get(routes::LAST_EVENT_ID) else { return Ok(query.after) };
    let id = value.to_str().ok().and_then(|text| text.trim().parse().ok());
    id.ok_or_else(|| refused(Code::InvalidRequest, "Last-Event-ID is not the id of an event"))
}

/// The last event before a time.
async fn cursor_at(http: &Http, caller: &Caller, time: Timestamp) -> Result<EventId> {
    let state = http.core.state();
    let turn = http.search_turns.take(caller, &state).await?;
    let core = http.core.clone();
    let search = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        last_matching(state.head.get(), |id| {
            let events = core.events(EventId::new(id - 1), 1);
            events.map(|events| events.first().is_some_and(|envelope| envelope.at < time))
        })
    });
    let id = search.await.map_err(|error| unreadable(&error))?.map_err(|error| unreadable(&error))?;
    Ok(EventId::new(id))
}

/// Finds the last of the ids from 1 to `head` that `is_earlier` accepts, or 0. All accepted ids must precede the others.
///
/// The search goes back from the head in steps that double, and then bisects. So a recent time reads no archive.
fn last_matching<E>(
    head: u64,
    mut is_earlier: impl FnMut(u64) -> std::result::Result<bool, E>,
) -> std::result::Result<u64, E> {
    let mut earlier = head;
    let mut later = head + 1;
    let mut step = 1;
    while earlier > 0 && !is_earlier(earlier)? {
        later = earlier;
        earlier = earlier.saturating_sub(step);
        step *= 2;
    }

    while later - earlier > 1 {
        let middle = earlier.midpoint(later);
        if is_earlier(middle)? {
            earlier = middle;
        } else {
            later = middle;
        }
    }
    Ok(earlier)
}

/// The caller and its cursor.
struct EventReader {
    http: Http,
    caller: Caller,
    after: EventId,
    buffered_rows: VecDeque<EventRow>,
}

impl EventReader {
    /// Reads until there is an event to show, or the end of the state.
    async fn read_ahead(&mut self) -> Result<()> {
        if !self.buffered_rows.is_empty() {
            return Ok(());
        }
        let visible = Visibility::of(&self.http, self.caller).await?;
        let state = &visible.state;
        // Events that are not yet in the state have to wait, since the roles that apply to them are unknown.
        while self.buffered_rows.is_empty() && self.after < state.head {
            let core = self.http.core.clone();
            let after = self.after;
            let wanted = (state.head.get() - after.get()).min(limits::PAGE_ROWS as u64) as usize;
            let read = tokio::task::spawn_blocking(move || core.events(after, wanted)).await;
            let envelopes = read.map_err(|error| unreadable(&error))?.map_err(|error| unreadable(&error))?;
            let Some(last) = envelopes.last() else { break };
            self.after = last.id;
            let visible_events = envelopes.iter().filter(|envelope| visible.has(envelope));
            self.buffered_rows.extend(visible_events.map(|envelope| row(&visible, envelope)));
        }
        Ok(())
    }
}

pub(crate) fn unreadable(error: &(dyn std::error::Error + 'static)) -> ApiError {
    tracing::error!(error, "events cannot be read");
    refused(Code::Internal, "the log cannot be read; see the server's log output")
}

/// Reads up to `limit` events. If there are none and `wait` is set, waits until an event arrives, the poll times out,
/// or the server stops.
async fn poll(mut reader: EventReader, limit: usize, wait: bool, stopping: &Stopping) -> Result<EventPage> {
    let mut applied = reader.http.core.applied();
    let until = Instant::now() + Duration::from(limits::POLL_WAIT);
    let mut events = Vec::new();
    loop {
        let head = *applied.borrow_and_update();
        while events.len() < limit {
            reader.read_ahead().await?;
            let room = limit - events.len();
            let count = reader.buffered_rows.len().min(room);
            if count == 0 {
                break;
            }
            events.extend(reader.buffered_rows.drain(..count));
        }

        // The credential may have become invalid meanwhile.
        reader.caller.check_still_valid(&reader.http)?;
        if !events.is_empty() || !wait {
            return Ok(EventPage { events, head });
        }

        let should_stop_waiting = tokio::select! {
            changed = applied.changed() => changed.is_err(),
            () = tokio::time::sleep_until(until) => true,
            () = stopping.stopped() => true,
        };
        if should_stop_waiting {
            reader.caller.check_still_valid(&reader.http)?;
            return Ok(EventPage { events, head });
        }
    }
}

/// An open stream.
struct EventStream {
    reader: EventReader,
    applied: watch::Receiver<EventId>,
    stopping: Stopping,
    _permit: StreamPermit,
}

impl Producer for EventStream {
    /// The stream ends when the server stops, the credential is no longer valid, or the log cannot be read.
    async fn next(&mut self) -> Option<Bytes> {
        // The time of the ping is fixed here, so that events which the caller may not see do not delay it.
        let ping_at = Instant::now() + Duration::from(limits::STREAM_PING);
        loop {
            if self.stopping.is_stopped() || !self.reader.caller.is_still_valid(&self.reader.http) {
                return None;
            }
            self.applied.borrow_and_update();
            self.reader.read_ahead().await.ok()?;
            if let Some(row) = self.reader.buffered_rows.pop_front() {
                return Some(streams::message(&row.kind, &row.id.to_string(), &row));
            }
            tokio::select! {
                changed = self.applied.changed() => changed.ok()?,
                () = tokio::time::sleep_until(ping_at) => return Some(streams::ping()),
                () = self.stopping.stopped() => return None,
            }
        }
    }
}

/// What a caller may see of the events up to the head of a state.
pub(crate) struct Visibility {
    pub(crate) state: Arc<State>,
    caller: Caller,
}

impl Visibility {
    /// Waits until the views have applied the current state.
    pub(crate) async fn of(http: &Http, caller: Caller) -> Result<Self> {
        let state = http.core.state();
        read::fresh(http, Some(state.head)).await?;
        Ok(Self { state, caller })
    }

    /// Whether the caller has the permission of its operation where an event happened. Events of users, tokens, webhooks
    /// and the cluster need more.
    pub(crate) fn has(&self, envelope: &Envelope) -> bool {
        let Self { state, caller, .. } = self;
        let scope = envelope.scope.as_ref();
        let Event::RequestDecided { principal, verdict, .. } = &envelope.event else {
            return self.has_subject(envelope.event.subject(), scope, envelope.id);
        };
        if let Some(subject) = changed_subject(verdict) {
            return self.has_subject(subject, scope, envelope.id);
        }

        // The request has changed no app or environment, so its principal decides who sees it.
        let Some(org) = principal_org(state, *principal).or_else(|| envelope.scope.clone()) else {
            return self.may_read_server();
        };
        *principal == caller.actor()
            || caller.oversaw(state, Permission::ReadAccess, *principal, envelope.id)
            || self.may(caller.permission, Some(&org))
    }

    /// Whether the caller may see an event of the activity index.
    pub(crate) fn may_see_topic(&self, topic: &Topic, event: EventId) -> bool {
        match topic {
            Topic::Scope(scope) => self.may(self.caller.permission, Some(scope)),
            Topic::Subject(Subject::Token(id)) if is_forgotten(&self.state, Actor::Token(*id)) => false,
            Topic::Subject(subject) => self.has_subject(*subject, None, event),
        }
    }

    /// Whether the caller may see an event about this subject. `scope` is the scope that the event was stored with.
    fn has_subject(&self, subject: Subject, scope: Option<&RoleScope>, event: EventId) -> bool {
        let Self { state, caller, .. } = self;
        match subject {
            Subject::Cluster | Subject::Node(_) | Subject::Member(_) => self.may_read_server(),
            Subject::Token(id) => {
                let token = Actor::Token(id);
                if scope.is_some() && is_forgotten(state, token) {
                    self.may(Permission::ReadAccess, scope)
                } else if principal_org(state, token).is_none() {
                    self.may_read_server()
                } else {
                    caller.oversaw(state, Permission::ReadAccess, token, event)
                }
            }
            Subject::Person(id) => caller.oversaw(state, Permission::ReadAccess, Actor::Person(id), event),
            // The URL of a webhook may contain a secret.
            Subject::Webhook(id) => {
                let org_scope = state.webhooks.owners.get(&id).and_then(|org| state.org_scope(*org));
                self.may(Permission::ReadAccess, org_scope.as_ref())
            }
            _ => self.may(caller.permission, scope),
        }
    }

    fn may_read_server(&self) -> bool {
        self.may(Permission::ReadServer, Some(&RoleScope::Cluster))
    }

    /// Whether the caller has this permission on a scope, and that of its operation.
    fn may(&self, permission: Permission, scope: Option<&RoleScope>) -> bool {
        let Self { state, caller, .. } = self;
        scope.is_some_and(|scope| {
            caller.may(state, permission, scope) && caller.may(state, caller.permission, scope)
        })
    }

    /// Whether the caller may see the text of a visible event's verdict, which may name users and tokens.
    pub(crate) fn may_see_verdict(&self, envelope: &Envelope) -> bool {
        let Event::RequestDecided { principal, verdict, .. } = &envelope.event else { return true };
        let Self { state, caller, .. } = self;
        changed_subject(verdict).is_some()
            || *principal == caller.actor()
            || caller.oversaw(state, Permission::ReadAccess, *principal, envelope.id)
            || caller.may(state, Permission::ReadAccess, &RoleScope::Cluster)
            || (is_forgotten(state, *principal) && self.may(Permission::ReadAccess, envelope.scope.as_ref()))
    }
}

/// Whether the actor is a token that ended so long ago that the state no longer has it.
pub(crate) fn is_forgotten(state: &State, actor: Actor) -> bool {
    matches!(actor, Actor::Token(id) if !state.tokens.contains_key(&id))
}

/// Returns the name of an actor, if the caller may know it. Readers of an app or a namespace know who changed it, as
/// they do from its releases. Outside these scopes they know only the actors of their own orgs.
pub(crate) fn actor_name(
    state: &State,
    caller: &Caller,
    actor: Actor,
    scope: Option<&RoleScope>,
) -> Option<String> {
    let is_inside_org = scope.is_some_and(|scope| !matches!(scope, RoleScope::Org(_)));
    let may_know_name = is_inside_org
        || match principal_org(state, actor) {
            Some(org) => caller.reaches_into(state, &org) || caller.may(state, Permission::ReadAccess, &org),
            None => caller.may(state, Permission::ReadServer, &RoleScope::Cluster),
        };
    if !may_know_name {
        return None;
    }

    match actor {
        Actor::System => None,
        Actor::Node(id) => state.nodes.get(&id).map(|node| node.name.to_string()),
        Actor::Token(_) | Actor::Person(_) => Some(name_of(state, actor)),
    }
}

/// The environment or app that a request changed.
fn changed_subject(verdict: &Verdict) -> Option<Subject> {
    let Verdict::Executed(done) = verdict else { return None };
    done.env.map(Subject::Environment).or(done.app.map(Subject::App))
}

/// Builds the row of an event, without the parts that the caller may not see.
fn row(visible: &Visibility, envelope: &Envelope) -> EventRow {
    let subject = envelope.event.subject();
    let id = id_of(subject, &visible.state.cluster);

    // The scope of an event usually names its app and environment. The scope of a request, a change or an org only
    // controls who may read the event, so it is not shown.
    let scope = match subject {
        Subject::Request(_) | Subject::Change(_) | Subject::Org(_) => None,
        _ => envelope.scope.as_ref(),
    };
    let (app, env) = match scope {
        Some(RoleScope::App(_, app)) => (Some(app.clone()), None),
        Some(RoleScope::Env(_, app, env) | RoleScope::Preview(_, app, env)) => {
            (Some(app.clone()), Some(env.clone()))
        }
        _ => (None, None),
    };

    // The verdict on a request may name users and tokens. If the caller may not see it, the verdict is removed from
    // the data, and the actor's name is left out too.
    let mut data = data(&envelope.event);
    let mut name = None;
    if visible.may_see_verdict(envelope) {
        name = actor_name(&visible.state, &visible.caller, envelope.actor, scope);
    } else if let Some(fields) = data.as_object_mut() {
        fields.remove("verdict");
    }

    EventRow {
        app,
        env,
        id: envelope.id,
        at: envelope.at,
        kind: envelope.event.kind().to_owned(),
        subject: Row { kind: subject.kind(), id, sequence: envelope.sequence },
        actor: envelope.actor.to_string(),
        actor_name: name,
        request_id: envelope.request,
        epoch: envelope.epoch,
        cause: envelope.cause,
        data,
    }
}

/// Removes encrypted values, whose length would reveal something about their content.
fn hide_encrypted_values(tagged: &mut Value) {
    let Some(variants) = tagged.as_object_mut() else { return };
    for fields in variants.values_mut().filter_map(Value::as_object_mut) {
        if let Some(Value::Object(key)) = fields.get_mut("key") {
            key.remove("key");
        }
        if let Some(sealed) = fields.get_mut("sealed")
            && !sealed.is_null()
        {
            *sealed = "[sealed]".into();
        }
        if let Some(Value::Object(secrets)) = fields.get_mut("set") {
            for value in secrets.values_mut() {
                *value = "[sealed]".into();
            }
        }
        if let Some(certificate) = fields.get_mut("certificate") {
            *certificate = certificate["facts"].take();
        }

        // The rate limits of a CA are counted by the domains of all orgs.
        fields.remove("spent");
    }
}

/// Returns the fields of an event as readers may see them: without secrets, and with hashes as hex digits.
pub(crate) fn data(event: &Event) -> Value {
    // Events about a second factor contain its seed or the hashes of recovery codes, so none of their fields are shown.
    if let Event::SecondFactor(_) = event {
        return serde_json::json!({});
    }

    // A role on the cluster reads the events of its incidents, and reaches into no org.
    if let Event::Incident(incident) = event
        && incident.subject == Subject::Cluster
    {
        return variant_fields(&Event::Incident(incident.without_apps()));
    }

    let mut data = variant_fields(event);
    match event {
        Event::Secrets(_) | Event::Registry(_) | Event::Certificate(_) | Event::Volume(_) => {
            hide_encrypted_values(&mut data)
        }
        Event::Git(_) => hide_encrypted_values(&mut data["change"]),
        Event::ReleaseCreated { manifest, .. } => hide_private_texts(manifest, &mut data),
        _ => {}
    }
    let Value::Object(fields) = &mut data else { return data };

    // The hash of a secret would let a reader test guesses, so only events about configuration keep their hash.
    if !matches!(event, Event::Config(_)) {
        fields.remove("hash");
    }
    // `body` is the hash of the request, which would let a reader test guesses at secret files in a manifest.
    fields.remove("body");

    if let Some(Value::Array(edits)) = fields.get_mut("edits") {
        for edit in edits {
            redact_edit(edit);
        }
    }

    for key in ["content", "hash"] {
        if let Some(Value::Array(bytes)) = fields.get(key) {
            let hex: String =
                bytes.iter().filter_map(Value::as_u64).map(|byte| format!("{byte:02x}")).collect();
            fields.insert(key.to_owned(), Value::String(hex));
        }
    }
    data
}

/// Serializes an event without the name of its variant. For configuration, that is the variant of the nested enum.
fn variant_fields(event: &Event) -> Value {
    let tagged = match event {
        Event::Config(config_event) => serde_json::to_value(config_event),
        _ => serde_json::to_value(event),
    };
    match tagged.unwrap_or(Value::Null) {
        Value::Object(variant) => variant.into_values().next().unwrap_or(Value::Null),
        other => other,
    }
}

/// Replaces the content of a release's files by their sizes, and leaves its hidden values out. The hash of the release goes
/// too, because it covers them.
fn hide_private_texts(manifest: &Manifest, fields: &mut Value) {
    let Some(fields) = fields.as_object_mut().filter(|_| manifest.has_private_texts()) else { return };

    let mut shown = manifest.clone();
    shown.hide_private_texts(|content| format!("({} bytes)", content.len()));
    fields.insert("manifest".to_owned(), serde_json::to_value(shown).unwrap_or_default());
    fields.remove("content");
}

/// Replaces a long value by its size, and removes a secret.
fn redact_edit(edit: &mut Value) {
    let is_secret = edit.pointer("/put/set/kind").is_some_and(|kind| kind == ValueKind::Secret.as_str());
    let Some(bytes) = edit.pointer_mut("/put/set/bytes") else { return };
    if is_secret {
        *bytes = "[sealed]".into();
        return;
    }
    let text = bytes.as_object().and_then(|object| object.values().next()?.as_str());
    if let Some(size) = text.map(str::len).filter(|size| *size > EVENT_SHOWN_VALUE_BYTES) {
        *bytes = serde_json::json!({ "size": size });
    }
}
