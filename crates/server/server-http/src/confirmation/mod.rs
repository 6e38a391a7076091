//! Confirmation tokens of guarded actions.
//!
//! ```text
//!   POST path?explain ─▶ explanation ─▶ token, bound to actor, request and explanation
//!   POST path + token ─▶ explanation again ─▶ the same? ─▶ journal ─▶ Confirmed ─▶ the action
//! ```
//! Invariants (`no_confirmation_no_act`):
//! - only this module creates a [`Confirmed`], once for each token.
//! - a token is in memory only. It ends with the process, after [`CONFIRMATION_TTL`], when it is used, and when the
//!   explained state changes.
//! - a confirmation is valid only if the journal has it.

use crate::{
    audit_attempt::{self, Attempt},
    caller::Caller,
    extract::RawRequest,
    request_fingerprint::canonicalise,
    response::{ApiError, Result, refused},
};
use holdfast_api::{Code, ConfirmedBy, Explained, InvariantProof, Outcome, Override, Problem, routes};
use holdfast_domain::{
    Actor, Confirmation, Confirmed, State,
    state::{Holder, Scope},
};
use holdfast_os::Failpoint;
use holdfast_server_core::Core;
use holdfast_server_storage::audit::{Audit, AuditedAttempt, Ended, Note, confirmed_by};
use holdfast_types::{
    Name, Timestamp,
    limits::{self, CONFIRMATION_TTL, CONFIRMATIONS},
};
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

/// Instances that the explanation of an act lists one by one; the rest is counted.
pub const ACTION_LISTED_INSTANCES_MAX: usize = 64;
/// Tokens of one principal; one more replaces the oldest.
const CONFIRMATIONS_PER_ACTOR: usize = 8;
/// The maximum size, as JSON, of the state that an explanation is bound to.
const CONFIRMATION_STATE_BYTES: usize = 64 << 10;

/// What an action would do now. Computed for the explanation and again for the confirmation. A token is bound to all of it
/// except `facts` and `remarks`, which have what changes by itself, such as ages.
#[derive(Clone, Debug, Default)]
pub struct ActionPreview {
    /// Command and target, as in `cluster promote three`. Set when the action runs.
    pub act: String,
    pub will: Vec<String>,
    /// Sentences that the user reads after `will`.
    pub remarks: Vec<String>,
    pub touches: Vec<String>,
    pub irreversible: Vec<String>,
    pub invariants: Vec<InvariantProof>,
    pub overrides: Vec<Override>,
    /// More data for the user: an object, or an array of rows.
    pub facts: Value,
    /// An object whose keys are readable, since the user is told which of them has changed. At most
    /// [`CONFIRMATION_STATE_BYTES`] bytes with the texts above.
    pub state: Value,
    pub reason: Reason,
}

/// Whether an action requires a reason. One that overrides an invariant always does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reason {
    #[default]
    Optional,
    Required,
}

/// The tokens of one server, and its journal.
pub(crate) struct Confirmations {
    core: Core,
    audit: Audit,
    issued: Mutex<Tokens>,
}

/// Tokens by their SHA-256.
#[derive(Debug, Default)]
struct Tokens {
    tokens: BTreeMap<[u8; 32], Token>,
    count: u64,
}

#[derive(Clone, Debug)]
struct Token {
    actor: Actor,
    request_hash: [u8; 32],
    /// The previewed state. The token is stale once that state has changed.
    bound_state: Value,
    /// Lower for older tokens.
    number: u64,
    /// Both clocks must agree that it is valid: one stops while the machine sleeps, the other may jump.
    issued_instant: Instant,
    issued_at: Timestamp,
}

/// The fields of a body that belong to the confirmation.
#[derive(Debug, Default, Deserialize)]
struct ConfirmationFields {
    #[serde(default)]
    acknowledge: Vec<String>,
    #[serde(default)]
    reason: String,
}

/// How a confirmed action ended, for the journal.
#[derive(Clone, Copy)]
pub(crate) struct ActionResult<'a> {
    pub(crate) ended: Ended,
    pub(crate) why: &'a str,
    pub(crate) problem: Option<&'a Problem>,
}

impl Confirmations {
    /// Without a journal it explains actions, but does not confirm them.
    pub(crate) fn new(core: Core, audit: Audit) -> Self {
        Self { core, audit, issued: Mutex::default() }
    }

    /// Returns the preview of a guarded action, together with a new token that the caller must send back to confirm it.
    pub(crate) fn explain(
        &self,
        caller: &Caller,
        request: &RawRequest,
        preview: ActionPreview,
    ) -> Result<Explained> {
        caller.check_may_run_guarded_actions()?;
        let fields: ConfirmationFields = request.json()?;
        check_field_limits(&fields)?;

        // The token is valid only for this actor, this request, and the state that the preview shows.
        let bound_state = bound(&preview)?;
        let token = format!("act_{:032x}", self.core.random().u128());
        let record = Token {
            actor: caller.actor(),
            request_hash: fingerprint(request)?,
            bound_state,
            // `issue` assigns the number.
            number: 0,
            issued_instant: Instant::now(),
            issued_at: self.core.now(),
        };
        let expires_at = record.issued_at.plus(CONFIRMATION_TTL);

        // The number of tokens is limited, so a new one may evict an old one. Its action then counts as abandoned.
        let evicted_hash = self.issue(&token, record);
        if let Some(evicted_hash) = evicted_hash {
            self.audit.abandon(&self.core, &evicted_hash);
        }

        // If the token expires unused, this note records the abandoned action in the audit journal.
        let note = note(Ended::Abandoned, self.label(caller.actor()), request, &preview.act, "");
        self.audit.add_explained(&self.core, hash_token(&token), note, expires_at);
        Failpoint::ActExplained.reached();

        let ActionPreview { act, will, remarks, touches, irreversible, invariants, overrides, facts, .. } =
            preview;
        let will = [will, remarks].concat();
        let expires_ms = CONFIRMATION_TTL.as_ms();
        Ok(Explained { act, will, touches, irreversible, invariants, overrides, facts, token, expires_ms })
    }

    /// Stores a token, and returns the one that was dropped for it. Each actor has a limit. At the limit of the server the
    /// oldest token of the actor with the most tokens is dropped, so that one user cannot block others.
    fn issue(&self, token: &str, issued: Token) -> Option<[u8; 32]> {
        let now = self.core.now();
        let mut all = self.lock();
        all.tokens.retain(|_, token| token.is_valid_at(now));

        let evicted_hash = all.token_to_evict(issued.actor);
        if let Some(hash) = &evicted_hash {
            all.tokens.remove(hash);
        }

        all.count += 1;
        let number = all.count;
        all.tokens.insert(hash_token(token), Token { number, ..issued });
        evicted_hash
    }

    /// Compares a confirmation with the current explanation, and uses up its token. A refusal is in the journal when this
    /// returns, unless there was no token.
    pub(crate) async fn judge(
        &self,
        caller: &Caller,
        request: &RawRequest,
        preview: &ActionPreview,
    ) -> Result<Confirmed> {
        caller.check_may_run_guarded_actions()?;
        match self.redeem_token(caller, request, preview) {
            Ok(confirmed) => Ok(confirmed),
            Err(refused) if refused.problem.code == Code::ConfirmationRequired => Err(refused),
            Err(refused) => {
                let code = Some(refused.problem.code);
                let actor = self.label(caller.actor());
                let bare = note(Ended::Refused, actor, request, &preview.act, &refused.problem.detail);
                self.record_refusal(request, Note { code, ..bare }).await;
                Err(refused)
            }
        }
    }

    /// Writes the confirmation to the journal. The action may run only after that.
    ///
    /// # Errors
    /// The journal cannot be written. The token is used up all the same.
    pub(crate) async fn confirm(
        &self,
        confirmed: &Confirmed,
        request: &RawRequest,
        preview: &ActionPreview,
    ) -> Result<()> {
        Failpoint::ActJudged.reached();
        let confirmation = Some(confirmed_by(confirmed));
        let bare =
            note(Ended::Confirmed, self.label(confirmed.actor), request, &preview.act, &confirmed.reason);
        if let Err(error) = self.write_journal(Note { confirmation, ..bare }).await {
            Attempt::is_written(&request.parts);
            return Err(error);
        }
        Failpoint::ActConfirmed.reached();
        Ok(())
    }

    /// Writes to the journal that an action with a token was denied.
    pub(crate) async fn denied(&self, caller: &Caller, request: &RawRequest, act: &str, problem: &Problem) {
        if wants_explanation(request)
            || caller.check_may_run_guarded_actions().is_err()
            || !request.parts.headers.contains_key(routes::CONFIRM)
        {
            return;
        }
        let ended = audit_attempt::kind(problem).unwrap_or(Ended::Refused);
        let code = Some(problem.code);
        let bare = note(ended, self.label(caller.actor()), request, act, &problem.detail);
        self.record_refusal(request, Note { code, outcome: problem.outcome, ..bare }).await;
    }

    /// Writes a refusal to the journal. Many refusals of one actor are only counted.
    async fn record_refusal(&self, request: &RawRequest, note: Note) {
        let flood = Some(note.actor.clone());
        self.audit.record(&self.core, AuditedAttempt { at: self.core.now(), note, flood }).await;
        Attempt::is_written(&request.parts);
    }

    /// Writes the end of a confirmed action to the journal.
    ///
    /// # Errors
    /// The journal cannot be written. The action is done all the same.
    pub(crate) async fn ended(
        &self,
        confirmed: &Confirmed,
        request: &RawRequest,
        preview: &ActionPreview,
        result: ActionResult<'_>,
    ) -> Result<()> {
        let ActionResult { ended, why, problem } = result;
        let bare = note(ended, self.label(confirmed.actor), request, &preview.act, why);
        let note = Note {
            confirmation: Some(confirmed_by(confirmed)),
            code: problem.map(|problem| problem.code),
            outcome: problem.map_or(bare.outcome, |problem| problem.outcome),
            ..bare
        };
        self.write_journal(note).await?;
        Failpoint::ActEnded.reached();
        Ok(())
    }

    async fn write_journal(&self, note: Note) -> Result<()> {
        self.audit.write(&self.core, note).await.map_err(|error| {
            let why = error.to_string();
            tracing::error!(why, "the journal cannot be written; guarded actions are refused");
            refused(Code::Unavailable, format!("cannot record the guarded action: {why}"))
                .with_hint("fix the disk under audit/ in the server's data directory; nothing was done")
        })
    }

    /// Checks the confirmation token of a request and consumes it. Both happen under one lock, so that a token can
    /// confirm only one request.
    fn redeem_token(
        &self,
        caller: &Caller,
        request: &RawRequest,
        preview: &ActionPreview,
    ) -> Result<Confirmed> {
        let fields: ConfirmationFields = request.json()?;
        check_field_limits(&fields)?;
        let Some(token) = request.parts.headers.get(routes::CONFIRM) else {
            return Err(confirmation_required(request, preview));
        };

        let hash = hash_token(token.to_str().unwrap_or_default());
        let kind = self.kind(caller, request, preview)?;
        let request_hash = fingerprint(request)?;
        let current_state = bound(preview)?;
        let now = self.core.now();

        let mut table = self.lock();
        table.tokens.retain(|_, token| token.is_valid_at(now));

        // The token of another actor is treated as unknown, and stays valid for its owner.
        let own_token = table.tokens.get(&hash).filter(|token| token.actor == caller.actor());
        let Some(issued) = own_token.cloned() else {
            let detail = format!(
                "unknown confirmation: it was used, is older than {CONFIRMATION_TTL}, was given to another user, or \
                 the server was restarted"
            );
            return Err(invalid_confirmation(request, detail));
        };

        if issued.request_hash != request_hash {
            self.consume_token(&mut table, &hash);
            return Err(invalid_confirmation(
                request,
                "the confirmation was given for another request".to_owned(),
            ));
        }

        // The confirmation is stale if the state has changed since the user saw the preview.
        if issued.bound_state != current_state {
            self.consume_token(&mut table, &hash);
            let changes = describe_changes(&issued.bound_state, &current_state);
            return Err(refused(Code::ConfirmationStale, format!("since it was explained, {changes}"))
                .with_hint(explain_hint(request)));
        }

        // A wrong acknowledgement does not use up the token.
        check_acknowledgements(&fields, preview)?;
        self.consume_token(&mut table, &hash);

        Ok(Confirmed {
            actor: caller.actor(),
            kind,
            acknowledged: preview.overrides.iter().map(|risk| risk.invariant.clone()).collect(),
            reason: fields.reason.trim().to_owned(),
            at: now,
        })
    }

    fn consume_token(&self, all: &mut Tokens, hash: &[u8; 32]) {
        all.tokens.remove(hash);
        self.audit.forget_explained(hash);
    }

    /// The kind of confirmation. A service principal needs the scope for this action.
    fn kind(&self, caller: &Caller, request: &RawRequest, preview: &ActionPreview) -> Result<Confirmation> {
        let state = self.core.state();
        let Some((name, scopes)) = service(&state, caller.actor()) else { return kind(request) };
        let needed = Scope::of_act(&preview.act);
        if scopes.contains(&needed) {
            return Ok(Confirmation::Service);
        }
        let detail =
            format!("the service principal {name} may not confirm {}: it lacks {needed}", preview.act);
        Err(refused(Code::Forbidden, detail)
            .with_hint(format!("holdfast tokens create NAME --role operator --scope {needed}")))
    }

    /// The actor for the journal; a service principal with its scopes.
    fn label(&self, actor: Actor) -> String {
        let state = self.core.state();
        match service(&state, actor) {
            Some((name, scopes)) => {
                let scopes: Vec<&str> = scopes.iter().map(Scope::as_str).collect();
                let scopes = if scopes.is_empty() { "no scopes".to_owned() } else { scopes.join(", ") };
                format!("{actor} (service {name}: {scopes})")
            }
            None => actor.to_string(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Tokens> {
        self.issued.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Tokens {
    /// The hash of the token that has to make room for a new token of this actor, if a limit is reached.
    fn token_to_evict(&self, actor: Actor) -> Option<[u8; 32]> {
        let mut counts = BTreeMap::<Actor, usize>::new();
        for token in self.tokens.values() {
            *counts.entry(token.actor).or_default() += 1;
        }

        let own_count = counts.get(&actor).copied().unwrap_or(0);
        let evicted_actor = if own_count >= CONFIRMATIONS_PER_ACTOR {
            actor
        } else if self.tokens.len() >= CONFIRMATIONS {
            let (busiest_actor, _) = counts.iter().max_by_key(|(_, count)| **count)?;
            *busiest_actor
        } else {
            return None;
        };

        let candidates = self.tokens.iter().filter(|(_, token)| token.actor == evicted_actor);
        let (oldest_hash, _) = candidates.min_by_key(|(_, token)| token.number)?;
        Some(*oldest_hash)
    }
}

impl Token {
    fn is_valid_at(&self, now: Timestamp) -> bool {
        let ttl = CONFIRMATION_TTL;
        self.issued_instant.elapsed() < Duration::from(ttl)
            && now >= self.issued_at
            && now.since(self.issued_at) < ttl
    }
}

/// Whether a request only asks for an explanation.
pub(crate) fn wants_explanation(request: &RawRequest) -> bool {
    query(request).any(|part| is_flag(part) && !part.ends_with("=false"))
}

fn query(request: &RawRequest) -> impl Iterator<Item = &str> {
    request.parts.uri.query().unwrap_or_default().split('&').filter(|part| !part.is_empty())
}

fn is_flag(part: &str) -> bool {
    part.split('=').next() == Some(routes::EXPLAIN_FLAG)
}

/// SHA-256 over method, path, the query without the flag, and the body without its acknowledgements, which are entered
/// after the explanation.
fn fingerprint(request: &RawRequest) -> Result<[u8; 32]> {
    let mut body: Value = crate::extract::json(&request.body)?;
    if let Some(object) = body.as_object_mut() {
        object.remove("acknowledge");
    }
    let mut query: Vec<&str> = query(request).filter(|part| !is_flag(part)).collect();
    query.sort_unstable();

    let mut hash = Sha256::new();
    for text in [request.parts.method.as_str(), request.parts.uri.path(), &query.join("&")] {
        hash.update(text);
        hash.update(b"\n");
    }
    let mut canonical = Vec::with_capacity(request.body.len());
    canonicalise(&body, &mut canonical);
    hash.update(&canonical);
    Ok(hash.finalize().into())
}

fn hash_token(token: &str) -> [u8; 32] {
    Sha256::digest(token.as_bytes()).into()
}

/// What a token is bound to, with readable names.
pub fn bound(preview: &ActionPreview) -> Result<Value> {
    let ActionPreview { act, will, touches, irreversible, invariants, overrides, state, .. } = preview;
    let value = serde_json::json!({
        "the act": act,
        "what it will do": will,
        "what it touches": touches,
        "what cannot be undone": irreversible,
        "the proof of its invariants": invariants,
        "what has to be acknowledged": overrides,
        "the state": state,
    });

    let size = value.to_string().len();
    if size > CONFIRMATION_STATE_BYTES {
        let detail = format!("explanation too large: {size} bytes (maximum {})", CONFIRMATION_STATE_BYTES);
        return Err(refused(Code::TooMany, detail));
    }
    Ok(value)
}

/// The differences between two states in one sentence.
fn describe_changes(before: &Value, now: &Value) -> String {
    let mut changes = Vec::new();
    compare("", &before["the state"], &now["the state"], &mut changes);

    if changes.is_empty()
        && let Some(texts) = before.as_object()
    {
        for (name, text) in texts {
            if now[name] != *text {
                changes.push(format!("{name} has changed"));
            }
        }
    }
    changes.join("; ")
}

fn compare(path: &str, before: &Value, now: &Value, changes: &mut Vec<String>) {
    if before == now {
        return;
    }

    if let (Value::Object(old_fields), Value::Object(new_fields)) = (before, now) {
        let names: BTreeSet<&String> = old_fields.keys().chain(new_fields.keys()).collect();
        for name in names {
            let path = if path.is_empty() { name.clone() } else { format!("{path} {name}") };
            compare(&path, &before[name], &now[name], changes);
        }
        return;
    }

    let path = if path.is_empty() { "the state" } else { path };
    changes.push(format!("{path} was {} and is {}", describe_value(before), describe_value(now)));
}

fn describe_value(value: &Value) -> String {
    match value {
        Value::Null => "nothing".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn check_field_limits(fields: &ConfirmationFields) -> Result<()> {
    if fields.reason.chars().count() > limits::REASON_CHARS {
        let detail = format!("the reason has more than {} characters", limits::REASON_CHARS);
        return Err(field_error(Code::InvalidRequest, "reason", &detail));
    }
    if fields.reason.chars().any(char::is_control) {
        let detail = "the reason must be one line of text, without control characters";
        return Err(field_error(Code::InvalidRequest, "reason", detail));
    }

    let longest = fields.acknowledge.iter().map(|text| text.chars().count()).max().unwrap_or(0);
    if fields.acknowledge.len() > limits::ACKNOWLEDGEMENTS || longest > limits::ACKNOWLEDGEMENT_CHARS {
        let count = limits::ACKNOWLEDGEMENTS;
        let chars = limits::ACKNOWLEDGEMENT_CHARS;
        let detail = format!("at most {count} acknowledgements of {chars} characters each");
        return Err(field_error(Code::InvalidRequest, "acknowledge", &detail));
    }
    Ok(())
}

/// Fails unless every override, and nothing else, is acknowledged, and a required reason is given.
fn check_acknowledgements(fields: &ConfirmationFields, preview: &ActionPreview) -> Result<()> {
    let mut missing = Vec::new();
    for required in &preview.overrides {
        if !fields.acknowledge.contains(&required.type_this) {
            missing.push(format!("{:?} (overrides {})", required.type_this, required.invariant));
        }
    }
    if !missing.is_empty() {
        let detail = format!("the action must still be acknowledged with: {}", missing.join(", "));
        return Err(field_error(Code::AcknowledgementRequired, "acknowledge", &detail));
    }

    for text in &fields.acknowledge {
        let is_required = preview.overrides.iter().any(|required| required.type_this == *text);
        if !is_required {
            let detail = format!("unexpected acknowledgement {text:?}: no such override in this action");
            return Err(field_error(Code::AcknowledgementRequired, "acknowledge", &detail));
        }
    }

    let needs_reason = preview.reason == Reason::Required || !preview.overrides.is_empty();
    if needs_reason && fields.reason.trim().is_empty() {
        return Err(field_error(Code::InvalidRequest, "reason", "this action requires a reason"));
    }
    Ok(())
}

fn field_error(code: Code, field: &str, detail: &str) -> ApiError {
    refused(code, detail).with_path(field.to_owned())
}

/// Name and scopes of a service principal; none for other actors.
fn service(state: &State, actor: Actor) -> Option<(&Name, &BTreeSet<Scope>)> {
    let Actor::Token(id) = actor else { return None };
    let token = state.tokens.get(&id)?;
    match &token.holder {
        Some(Holder::Service(scopes)) => Some((&token.name, scopes)),
        _ => None,
    }
}

fn kind(request: &RawRequest) -> Result<Confirmation> {
    let Some(value) = request.parts.headers.get(routes::CONFIRMED_BY) else {
        return Ok(Confirmation::Script);
    };
    match value.to_str().unwrap_or_default().parse::<ConfirmedBy>() {
        Ok(ConfirmedBy::Person) => Ok(Confirmation::Person),
        Ok(ConfirmedBy::Script) => Ok(Confirmation::Script),
        Err(error) => Err(refused(Code::InvalidRequest, format!("{}: {error}", routes::CONFIRMED_BY))),
    }
}

fn confirmation_required(request: &RawRequest, preview: &ActionPreview) -> ApiError {
    let detail = format!("{} is a guarded action and requires confirmation", preview.act);
    refused(Code::ConfirmationRequired, detail).with_hint(explain_hint(request))
}

fn invalid_confirmation(request: &RawRequest, detail: String) -> ApiError {
    refused(Code::ConfirmationInvalid, detail).with_hint(explain_hint(request))
}

fn explain_hint(request: &RawRequest) -> String {
    let method = &request.parts.method;
    let path = request.parts.uri.path();
    let flag = routes::EXPLAIN_FLAG;
    format!("get a token from {method} {path}?{flag} with the same body, and send it in {}", routes::CONFIRM)
}

/// A journal line about a guarded action.
fn note(ended: Ended, actor: String, request: &RawRequest, act: &str, reason: &str) -> Note {
    let outcome = match ended {
        Ended::Executed => Outcome::Executed,
        Ended::Confirmed | Ended::Failed => Outcome::Unknown,
        _ => Outcome::NotExecuted,
    };
    let act = Some(act.to_owned());
    let reason = reason.to_owned();
    let source = audit_attempt::source(&request.parts);
    Note { act, reason, source, ..Note::new(ended, actor, audit_attempt::audit_request(request), outcome) }
}

#[cfg(test)]
pub(crate) mod tests;
