//! The recorder: writes attempts to the journal, many with one sync, and counts those that it cannot write.
//!
//! ```text
//!   attempt ─► queue ─► floods ─► journal ─► told
//!                │ full, or the disk refuses: counted ─► one line as soon as the disk takes it
//! ```
//!
//! Confirmed actions do not use this queue: see [`Audit::write`].

use super::{
    AUDIT_QUEUE,
    entry::{LogPosition, Note},
    flood::{FloodAction, Floods},
    journal::{Files, Journal, JournalError},
};
use holdfast_api::{AuditMore, AuditRequest, AuditType, Outcome};
use holdfast_server_core::Core;
use holdfast_types::{
    DurationMs, NodeId, Timestamp,
    limits::{self, CONFIRMATION_TTL, CONFIRMATIONS},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// Attempts that are written and made durable at once.
const AUDIT_BATCH: usize = 256;
/// How long a response waits for its attempt to be recorded.
const AUDIT_WAIT: DurationMs = DurationMs::from_secs(2);
/// The interval for checking expired flood windows, expired explanations, and free disk space.
const AUDIT_TICK: DurationMs = DurationMs::from_ms(500);

/// Why a note was not written to the journal.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The journal could not be opened when the server started.
    #[error("{detail}")]
    NotOpen { detail: String },
    /// The disk does not answer, so no write was tried.
    #[error("{warning}")]
    DiskHangs { warning: String },
    /// The journal has failed.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The task that uses the journal has panicked, or was cancelled.
    #[error("{0}")]
    Task(tokio::task::JoinError),
}

/// An attempt to be recorded.
#[derive(Clone, Debug)]
pub struct AuditedAttempt {
    pub at: Timestamp,
    pub note: Note,
    /// The source by which floods are limited, if they are.
    pub flood: Option<String>,
}

/// A handle to the audit of one server.
#[derive(Clone)]
pub struct Audit(Arc<Inner>);

struct Inner {
    /// The journal, or why there is none.
    journal: Result<Arc<Journal>, JournalError>,
    node: Option<NodeId>,
    queue: mpsc::Sender<Queued>,
    state: Mutex<State>,
}

/// The state besides the journal.
#[derive(Debug, Default)]
struct State {
    /// Why the last write failed, if it did.
    error: Option<String>,
    /// Attempts that could not be written since.
    lost_attempts: Option<AuditMore>,
    /// Actions that were explained and neither confirmed nor refused yet, by the hash of their token.
    explained: BTreeMap<[u8; 32], Explained>,
    /// Metrics: lines by type, attempts that were only counted, lost attempts.
    written: BTreeMap<&'static str, u64>,
    counted: u64,
    lost_total: u64,
    /// The condition of the journal's files at the last check.
    files: Files,
}

#[derive(Debug)]
struct Explained {
    note: Note,
    until: Timestamp,
}

/// The metrics of the audit.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    pub written: BTreeMap<&'static str, u64>,
    pub counted: u64,
    pub lost: u64,
    pub queued: usize,
    pub is_writable: bool,
    /// Lines that were written and are missing.
    pub missing: u64,
    /// How often the current file was moved away while in use.
    pub taken: u64,
}

struct Queued {
    attempted: AuditedAttempt,
    position: LogPosition,
    done: oneshot::Sender<()>,
}

/// The task that writes the journal.
pub struct Recorder {
    audit: Audit,
    core: Core,
    queue: mpsc::Receiver<Queued>,
    floods: Floods,
}

impl Default for Audit {
    /// For servers without a journal: confirmed actions are refused, everything else is ignored.
    fn default() -> Self {
        Self::new(Err(JournalError::Absent), None).0
    }
}

impl std::fmt::Debug for Audit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Audit").field("journal", &self.0.journal).finish_non_exhaustive()
    }
}

impl Audit {
    fn new(
        journal: Result<Arc<Journal>, JournalError>,
        node: Option<NodeId>,
    ) -> (Self, mpsc::Receiver<Queued>) {
        let (queue, queued) = mpsc::channel(AUDIT_QUEUE);
        let inner = Inner { journal, node, queue, state: Mutex::default() };
        (Self(Arc::new(inner)), queued)
    }

    /// The audit of a node over its journal, or over the error why it cannot be opened. Only confirmed actions are
    /// written until the recorder runs.
    pub fn of(
        journal: Result<Arc<Journal>, JournalError>,
        node: Option<NodeId>,
        core: Core,
    ) -> (Self, Recorder) {
        let error = journal.as_ref().err().map(ToString::to_string);
        let (audit, queue) = Self::new(journal, node);
        audit.0.state.lock().error = error;
        (audit.clone(), Recorder { audit, core, queue, floods: Floods::default() })
    }

    /// The journal.
    ///
    /// # Errors
    /// Why there is none.
    pub fn journal(&self) -> Result<&Arc<Journal>, &JournalError> {
        self.0.journal.as_ref()
    }

    pub fn node(&self) -> Option<NodeId> {
        self.0.node
    }

    /// Why attempts cannot be recorded, if they cannot.
    pub fn error(&self) -> Option<String> {
        self.0.state.lock().error.clone()
    }

    /// A message if lines of the journal are missing.
    pub fn missing_warning(&self) -> Option<String> {
        let missing = self.0.state.lock().files.missing;
        if missing == 0 {
            return None;
        }
        let count = with_separators(missing);
        Some(format!("{count} lines of the audit journal are missing: holdfast audit verify lists them"))
    }

    pub fn metrics(&self) -> Metrics {
        let state = self.0.state.lock();
        Metrics {
            written: state.written.clone(),
            counted: state.counted,
            lost: state.lost_total,
            queued: AUDIT_QUEUE - self.0.queue.capacity(),
            is_writable: state.error.is_none() && self.0.journal.is_ok(),
            missing: state.files.missing,
            taken: state.files.taken,
        }
    }

    fn log_position(&self, core: &Core) -> LogPosition {
        let head = core.head();
        LogPosition { node: self.0.node, epoch: head.epoch, event: head.event }
    }

    /// Records the confirmation of an action; it is durable when this returns.
    ///
    /// # Errors
    /// The note was not recorded, so the action must not continue.
    pub async fn write(&self, core: &Core, note: Note) -> Result<(), RecordError> {
        let journal = match self.journal() {
            Ok(journal) => Arc::clone(journal),
            Err(error) => return Err(RecordError::NotOpen { detail: error.to_string() }),
        };
        // The journal is on the same disk as the log.
        if let Some(warning) = core.disk_hangs(limits::DISK_STALL_THRESHOLD) {
            return Err(RecordError::DiskHangs { warning });
        }

        let at = core.now();
        let position = self.log_position(core);
        let kind = note.ended;
        let written = blocking(move || journal.append(at, position, note)).await;

        let mut state = self.0.state.lock();
        match written {
            Ok(_) => {
                *state.written.entry(kind.as_str()).or_default() += 1;
                Ok(())
            }
            Err(error) => {
                state.count_lost(single(at), &error.to_string());
                Err(error)
            }
        }
    }

    /// Records an attempt and waits for that, with a timeout. The attempt is answered in any case.
    pub async fn record(&self, core: &Core, attempted: AuditedAttempt) {
        let Some(waiting) = self.enqueue(core, attempted) else { return };
        if core.disk_hangs(limits::DISK_STALL_THRESHOLD).is_some() {
            return;
        }
        // After the timeout it is still queued, or counted as lost.
        let _late = tokio::time::timeout(Duration::from(AUDIT_WAIT), waiting).await;
    }

    /// Queues an attempt without waiting. If the journal is broken, the attempt is counted.
    pub fn enqueue(&self, core: &Core, attempted: AuditedAttempt) -> Option<oneshot::Receiver<()>> {
        let at = attempted.at;
        match self.journal() {
            Ok(_) => {}
            Err(JournalError::Absent) => return None,
            Err(error) => {
                let why = error.to_string();
                self.0.state.lock().count_lost(single(at), &why);
                return None;
            }
        }
        let (waiting, wait) = oneshot::channel();
        match self.0.queue.try_send(Queued { attempted, position: self.log_position(core), done: waiting }) {
            Ok(()) => Some(wait),
            Err(_) => {
                self.0.state.lock().count_lost(single(at), "the disk is too slow for the number of attempts");
                None
            }
        }
    }

    /// Remembers an explained action. If its token is not used before `until`, it is recorded as abandoned; so is the
    /// oldest one when there are too many.
    pub fn add_explained(&self, core: &Core, token: [u8; 32], note: Note, until: Timestamp) {
        if self.0.journal.is_err() {
            return;
        }

        let evicted = {
            let explained = &mut self.0.state.lock().explained;
            let oldest = explained.iter().min_by_key(|(_, action)| action.until).map(|(token, _)| *token);
            explained.insert(token, Explained { note, until });
            if explained.len() > CONFIRMATIONS { oldest } else { None }
        };
        if let Some(token) = evicted {
            self.abandon(core, &token);
        }
    }

    /// Records an action as abandoned because its token was replaced by newer ones. Rate-limited like refused logins.
    pub fn abandon(&self, core: &Core, token: &[u8; 32]) {
        let Some(Explained { note, .. }) = self.0.state.lock().explained.remove(token) else { return };
        let at = core.now();
        let flood = Some(note.actor.clone());
        let reason = "explained but not confirmed: too many pending confirmations".to_owned();
        let _written_soon = self.enqueue(core, AuditedAttempt { at, note: Note { reason, ..note }, flood });
    }

    /// Forgets an explained action whose token was used.
    pub fn forget_explained(&self, token: &[u8; 32]) {
        self.0.state.lock().explained.remove(token);
    }
}

impl State {
    fn set_error(&mut self, why: &str) {
        if self.error.as_deref() != Some(why) {
            tracing::error!(
                why,
                "the audit journal cannot be written; actions that need a confirmation are refused"
            );
        }
        self.error = Some(why.to_owned());
    }

    /// Resets the error once everything was written.
    fn clear_error(&mut self) {
        if self.lost_attempts.is_none() && self.error.take().is_some() {
            tracing::info!("the audit journal is writable again");
        }
    }

    fn count_lost(&mut self, more: AuditMore, why: &str) {
        self.set_error(why);
        self.lost_attempts = Some(self.lost_attempts.map_or(more, |lost| merge(lost, more)));
        self.lost_total += more.count;
    }
}

/// A single attempt.
const fn single(at: Timestamp) -> AuditMore {
    AuditMore { count: 1, from: at, until: at }
}

fn merge(one: AuditMore, other: AuditMore) -> AuditMore {
    AuditMore {
        count: one.count + other.count,
        from: one.from.min(other.from),
        until: one.until.max(other.until),
    }
}

impl Recorder {
    /// Writes the queued attempts to the audit journal until shutdown, and checks the journal's files periodically.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let mut ticks = tokio::time::interval(AUDIT_TICK.into());
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let mut queued = Vec::new();
            tokio::select! {
                biased;
                () = shutdown.cancelled() => break,
                count = self.queue.recv_many(&mut queued, AUDIT_BATCH) => {
                    let is_queue_closed = count == 0;
                    if is_queue_closed {
                        break;
                    }
                }
                _ = ticks.tick() => {}
            }
            self.process(queued, Some(self.core.now())).await;
        }

        // At shutdown, drain the queue.
        self.queue.close();
        loop {
            let mut queued = Vec::new();
            if self.queue.recv_many(&mut queued, AUDIT_BATCH).await == 0 {
                break;
            }
            self.process(queued, Some(self.core.now())).await;
        }
        // Without a current time, all pending notes are written, whether or not they are due.
        let now = None;
        self.process(Vec::new(), now).await;

        if let Some(AuditMore { count, from, until }) = self.audit.0.state.lock().lost_attempts {
            let why = self.audit.error().unwrap_or_default();
            tracing::error!(count, %from, %until, why, "attempts could not be written to the audit journal before the shutdown");
        }
    }

    /// Checks the files while there is nothing to write, so that problems are reported early.
    async fn check_files(&self, journal: Arc<Journal>, at: Timestamp, position: LogPosition) {
        let checked = blocking(move || journal.check_files(at, position)).await;
        let mut state = self.audit.0.state.lock();
        match checked {
            Ok(files) => {
                state.files = files;
                state.clear_error();
            }
            Err(error) => state.set_error(&error.to_string()),
        }
    }

    /// Writes the `queued` attempts to the journal, together with the notes that are due at `now`.
    ///
    /// Notes summarize floods of similar attempts, and report confirmations that were never completed. At shutdown
    /// `now` is `None`, and all pending notes are written.
    async fn process(&mut self, queued: Vec<Queued>, now: Option<Timestamp>) {
        let Ok(journal) = self.audit.journal().cloned() else { return };
        let note_time = self.core.now();
        let note_position = self.audit.log_position(&self.core);

        let mut lines = Vec::new();
        let mut done_senders = Vec::new();
        for Queued { attempted, position, done } in queued {
            let AuditedAttempt { at, note, flood } = attempted;
            // During a flood, further attempts from the same source are only counted.
            let action = match flood {
                Some(source) => self.floods.count(&source, at),
                None => FloodAction::Written,
            };
            match action {
                FloodAction::Written => lines.push((at, position, note)),
                FloodAction::Counted => self.audit.0.state.lock().counted += 1,
            }
            done_senders.push(done);
        }

        for (source, more) in self.floods.close(now) {
            lines.push((note_time, note_position, flood_note(source, more)));
        }
        for note in self.take_abandoned_confirmations(now) {
            lines.push((note_time, note_position, note));
        }

        // If earlier attempts could not be written, a note about that gap comes first.
        let lost_attempts = self.audit.0.state.lock().lost_attempts.take();
        if let Some(lost_attempts) = lost_attempts {
            let why = self.audit.error().unwrap_or_default();
            lines.insert(0, (note_time, note_position, lost_note(lost_attempts, &why)));
        }

        if lines.is_empty() {
            self.check_files(journal, note_time, note_position).await
        } else {
            self.write(journal, lines, lost_attempts).await
        }
        // Dropping the senders tells the callers that their attempts are processed.
        drop(done_senders);
    }

    /// Appends `lines` to the journal. If that fails, their attempts are counted as lost.
    ///
    /// `earlier_losses` are the lost attempts that the first line reports, if any.
    async fn write(
        &self,
        journal: Arc<Journal>,
        lines: Vec<(Timestamp, LogPosition, Note)>,
        earlier_losses: Option<AuditMore>,
    ) {
        // Remember the type of each line and the attempts that it stands for, because the write consumes the lines.
        let mut summaries: Vec<(AuditType, AuditMore)> = Vec::with_capacity(lines.len());
        for (at, _, note) in &lines {
            let kind = note.ended;
            let attempts = note.more.unwrap_or(single(*at));
            summaries.push((kind, attempts));
        }
        let written = blocking(move || journal.append_all(lines)).await;

        let mut state = self.audit.0.state.lock();
        match written {
            Ok(_) => {
                for (kind, _) in summaries {
                    *state.written.entry(kind.as_str()).or_default() += 1;
                }
                state.clear_error();
            }
            Err(error) => {
                // The note about `earlier_losses` was not written, so they are pending again. The attempts of the
                // other lines are then counted as lost too.
                state.lost_attempts = match (earlier_losses, state.lost_attempts.take()) {
                    (Some(earlier), Some(later)) => Some(merge(earlier, later)),
                    (earlier, later) => earlier.or(later),
                };
                let why = error.to_string();
                for (kind, attempts) in summaries {
                    if kind != AuditType::Lost {
                        state.count_lost(attempts, &why);
                    }
                }
            }
        }
    }

    /// Takes the explained actions whose time is over.
    fn take_abandoned_confirmations(&self, now: Option<Timestamp>) -> Vec<Note> {
        let why = match now {
            Some(_) => format!("explained but not confirmed within {}", CONFIRMATION_TTL),
            None => "explained but not confirmed before the server stopped".to_owned(),
        };

        let mut state = self.audit.0.state.lock();
        let expired = state.explained.extract_if(.., |_, action| now.is_none_or(|now| now >= action.until));
        expired.map(|(_, action)| Note { reason: why.clone(), ..action.note }).collect()
    }
}

/// The line for attempts of a flood that were only counted.
fn flood_note(source: String, more: AuditMore) -> Note {
    let AuditMore { count, from, until } = more;
    let reason = format!("and {} more from {source} between {from} and {until}", with_separators(count));
    let request = AuditRequest::default();
    Note {
        source: Some(source),
        reason,
        more: Some(more),
        ..Note::new(AuditType::More, "several", request, Outcome::NotExecuted)
    }
}

/// The line for attempts that could not be written.
fn lost_note(lost: AuditMore, why: &str) -> Note {
    let AuditMore { count, from, until } = lost;
    let reason =
        format!("{} attempts between {from} and {until} could not be written: {why}", with_separators(count));
    let request = AuditRequest::default();
    Note { reason, more: Some(lost), ..Note::new(AuditType::Lost, "several", request, Outcome::Unknown) }
}

/// Uses the journal in a blocking task.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, JournalError> + Send + 'static,
) -> Result<T, RecordError> {
    let done = tokio::task::spawn_blocking(work).await.map_err(RecordError::Task)?;
    Ok(done?)
}

/// Formats a number as `1,234`.
fn with_separators(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (nth, digit) in digits.chars().enumerate() {
        if nth > 0 && (digits.len() - nth).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests;
