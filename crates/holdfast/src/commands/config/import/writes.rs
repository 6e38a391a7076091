//! The writes of an import, each within the limits of a request.

use super::Step;
use crate::{
    commands::config::{changes, set_unset_rollback::raise_limits},
    context::Context,
    failure::Failure,
    output,
};
use holdfast_api::{
    Code, DraftRequest, EditBody, PutBody, Receipt, WriteRequest, config_display::Side,
    operation::PathParams, routes,
};
use holdfast_types::{ChangeId, NamespacePath, limits};
use serde::Serialize;

/// Bytes of a write besides its edits and its note.
const OVERHEAD: usize = 128;

pub fn json_len(of: &impl Serialize) -> usize {
    serde_json::to_vec(of).expect("plain data").len()
}

/// The maximum size of the edits in one write with this note.
pub fn max_edit_bytes(note: &str) -> usize {
    let whole = (limits::REQUEST_BODY.bytes() as usize).min(limits::CONFIG_CHANGE_BYTES);
    whole.saturating_sub(json_len(&note) + OVERHEAD)
}

/// Splits the edits into writes within the limits for requests and for stored changes.
pub fn batches(steps: &[Step], max_bytes: usize) -> Vec<&[Step]> {
    let mut batches = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for (index, step) in steps.iter().enumerate() {
        let size = size(&step.edit).max(step.sent_bytes());
        let has_all_keys = index - start == limits::CONFIG_KEYS_PER_WRITE_MAX;
        let would_overflow = index > start && bytes + size > max_bytes;
        if has_all_keys || would_overflow {
            batches.push(&steps[start..index]);
            start = index;
            bytes = 0;
        }
        bytes += size;
    }

    if start < steps.len() {
        batches.push(&steps[start..]);
    }
    batches
}

/// The maximum stored size of an edit; a missing description or tag may exist already.
fn size(edit: &EditBody) -> usize {
    let PutBody::Set(body) = &edit.put else { return 0 };
    let tags = body.tags.as_ref().map(|tags| tags.iter().map(|tag| tag.as_str().len()).sum());
    Side::from(body).bytes().len()
        + body.description.as_ref().map_or(limits::CONFIG_DESCRIPTION_BYTES, String::len)
        + tags.unwrap_or(limits::CONFIG_TAGS * 63)
}

/// The writes of an import.
pub struct Writes<'a> {
    pub context: &'a Context,
    pub namespace: &'a NamespacePath,
    pub note: String,
    pub batches: &'a [&'a [Step]],
    pub is_reviewed: bool,
    pub submits: bool,
}

impl Writes<'_> {
    /// Sends one request for each batch, and returns the receipts. If a review is needed, each batch becomes a draft.
    pub async fn run(&self) -> Result<Vec<Receipt>, Failure> {
        let total = self.batches.len();
        let path: PathParams<'_> = &[&self.context.org, self.namespace];
        let mut keys = 0;
        let mut receipts = Vec::new();

        for (index, batch) in self.batches.iter().enumerate() {
            let number = index + 1;
            let edits = batch.iter().map(Step::request).collect();
            let note =
                if total == 1 { self.note.clone() } else { format!("{} ({number} of {total})", self.note) };
            let response = if self.is_reviewed {
                self.context.write(routes::DRAFT, path, &DraftRequest { title: note, edits }).await
            } else {
                let request = WriteRequest { edits, note, only_if: Vec::new() };
                self.context.write(routes::VALUES_WRITE, path, &request).await
            };
            let batches_written = index;
            let receipt = response.map_err(|failure| self.with_progress(batches_written, failure))?.receipt;

            keys += batch.len();
            if self.context.form.is_text() && total > 1 {
                output::note(&format!("{number} of {total} steps, {keys} keys"));
            }

            if self.is_reviewed
                && let Some(change) = receipt.result.change
            {
                // The draft exists by now, so this batch counts as done even if it cannot be submitted.
                self.submit(change)
                    .await
                    .map_err(|failure| self.with_progress(batches_written + 1, failure))?;
            }
            receipts.push(receipt);
        }
        Ok(receipts)
    }

    /// Submits a draft, if that was requested, and suggests the next command.
    pub async fn submit(&self, change: ChangeId) -> Result<(), Failure> {
        if !self.submits {
            changes::suggest_next(self.context, &format!("holdfast config submit {change}"));
            return Ok(());
        }
        self.context.write(routes::CHANGE_SUBMIT, &[&self.context.org, &change], &()).await?;
        changes::suggest_next(
            self.context,
            &format!("ask a reviewer to run: holdfast config approve {change}"),
        );
        Ok(())
    }

    /// Explains a failed write; the earlier ones stay.
    pub fn with_progress(&self, done: usize, mut failure: Failure) -> Failure {
        if done > 0 {
            let keys: usize = self.batches[..done].iter().map(|batch| batch.len()).sum();
            let all = self.batches.len();
            let what = format!("{done} of {all} steps ({keys} keys) are done, the next has failed: ");
            failure.problem.detail.insert_str(0, &what);
        }
        let namespace = self.namespace;
        let hint = match failure.problem.code {
            Code::TooMany => raise_limits(namespace),
            // Other errors were found before: the key was a secret.
            Code::InvalidValue => format!(
                "holdfast config set {namespace} --from-file KEY=FILE --type secret (or another type); then the same \
                 command continues where it stopped"
            ),
            _ => "the same command continues where it stopped".to_owned(),
        };
        failure.or_hint(hint)
    }
}
