//! `holdfast config import`: changes a namespace to the values of a source.
//!
//! Invariants:
//! - nothing is written before the whole source was read and checked, and the difference was shown.
//! - each write is atomic and expects the versions that were compared. If one fails, the earlier ones stay, and the same
//!   command continues: equal values are not written again.

mod convert;
mod etcd;
mod preflight;
mod writes;

pub use self::convert::map_variables;
use self::{
    convert::{keep_secrets, keep_types},
    writes::{Writes, batches, json_len, max_edit_bytes},
};
use super::file_formats::{self, Format, InvalidEntry, Source};
use crate::{
    args::{
        YesArgs,
        declarations::{Mode, Uses},
    },
    context::Context,
    failure::Failure,
    output,
    prompt::confirm,
};
use clap::Args;
use holdfast_api::{
    ByWhom, ChangeStage, ChangeView, ChangesQuery, Code, EditBody, PutBody, Receipt, ValueRow, ValuesQuery,
    Whoami,
    config_display::{self, Side},
    operation::PathParams,
    routes,
};
use holdfast_client::render::Keys;
use holdfast_types::{ChangeId, ConfigKey, NamespacePath, PersonId, ValueKind};
use serde::{Serialize, Serializer};
use std::{collections::BTreeMap, path::PathBuf};

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The namespace
    pub namespace: NamespacePath,
    /// A directory or a file, or - for standard input
    #[arg(required_unless_present = "from_etcd", conflicts_with = "from_etcd")]
    pub source: Option<PathBuf>,
    /// The format [default: from the name of the file]
    #[arg(long)]
    pub format: Option<Format>,
    /// Read the levels of a JSON, YAML or TOML document as slashes in keys: "pool" inside of "db" is db/pool
    #[arg(long, conflicts_with = "from_etcd")]
    pub nested: bool,
    /// Import from a running etcd, as in http://127.0.0.1:2379
    #[arg(long, value_name = "URL")]
    pub from_etcd: Option<String>,
    /// Only import etcd keys with this prefix, which is removed from them
    #[arg(long, value_name = "TEXT", default_value = "", requires = "from_etcd")]
    pub prefix: String,
    /// Skip invalid keys and values
    #[arg(long)]
    pub skip: bool,
    /// Delete the namespace's own values that are not in the source
    #[arg(long)]
    pub delete: bool,
    /// Only show what would change
    #[arg(long)]
    #[arg(add = Mode(Uses::READ | Uses::ORG))]
    pub dry_run: bool,
    /// A note for the history, or the title of the changes if changes are reviewed
    #[arg(long, short = 'm', value_name = "TEXT")]
    pub note: Option<String>,
    /// If changes are reviewed, submit them for review
    #[arg(long)]
    pub submit: bool,
    #[command(flatten)]
    pub yes: YesArgs,
}

/// The number of differences that are shown before the confirmation.
const SHOWN: usize = 100;

/// The result of an import, as `--json` prints it.
#[derive(Serialize)]
struct ImportResult<'a> {
    namespace: &'a NamespacePath,
    /// The changed keys.
    changes: &'a [Step],
    /// The number of equal values.
    unchanged: usize,
    /// The number of values that an open change proposes already.
    proposed: usize,
    /// Invalid keys and values.
    left: &'a [InvalidEntry],
    /// The receipt of each write.
    receipts: Vec<Receipt>,
}

/// A changed key.
#[derive(Clone, Serialize)]
pub struct Step {
    /// The edit.
    #[serde(flatten, serialize_with = "without_secret")]
    pub edit: EditBody,
    /// Whether the type of the value is a guess.
    #[serde(skip)]
    is_type_guessed: bool,
    #[serde(skip)]
    shown: Vec<String>,
}

impl Step {
    /// An edit with its difference for people.
    pub fn new(edit: EditBody, shown: Vec<String>) -> Self {
        Self { edit, is_type_guessed: false, shown }
    }

    /// The edit for the server, without a guessed type: the server detects the same one, and refuses it if the key was a
    /// secret before.
    fn request(&self) -> EditBody {
        let mut edit = self.edit.clone();
        if let PutBody::Set(body) = &mut edit.put
            && self.is_type_guessed
        {
            body.kind = None;
        }
        edit
    }

    /// The step's size in a write, with the comma after it.
    pub fn sent_bytes(&self) -> usize {
        json_len(&self.edit) + 1
    }
}

/// Hides the text of secrets, because the output of `--json` is kept in logs of pipelines.
fn without_secret<S: Serializer>(edit: &EditBody, to: S) -> Result<S::Ok, S::Error> {
    let mut edit = edit.clone();
    if let PutBody::Set(body) = &mut edit.put
        && body.kind == Some(ValueKind::Secret)
    {
        body.value = serde_json::Value::Null;
    }
    edit.serialize(to)
}

/// Reads the values to import. Returns them with the name of their source.
async fn read(args: &ImportArgs) -> Result<(Source, String), Failure> {
    match (&args.from_etcd, &args.source) {
        (Some(url), _) => Ok((etcd::read(url, &args.prefix).await?, format!("{} of {url}", args.prefix))),
        (None, Some(path)) => {
            let keys = if args.nested { Keys::Levels } else { Keys::Whole };
            Ok((file_formats::read(path, args.format, keys)?, path.display().to_string()))
        }
        (None, None) => Err(Failure::usage("no source given", "name a file or a directory")),
    }
}

/// Imports values into a namespace. Shows how the source differs, and writes the edits after a confirmation.
pub async fn run(context: &Context, args: ImportArgs) -> Result<(), Failure> {
    let (mut source, source_name) = read(&args).await?;
    let namespace = &args.namespace;
    if args.delete && source.values.is_empty() {
        let what =
            format!("{source_name} has no values, and --delete would empty {namespace}; nothing was sent");
        let hint = format!("check the path or prefix; holdfast config unset {namespace} KEY deletes values");
        return Err(Failure::usage(what, hint));
    }

    let path: PathParams<'_> = &[&context.org, namespace];
    let settings = context.read(routes::NAMESPACE, path).await?.effective;
    let rows = context.client.values(path, &ValuesQuery::default()).await.map_err(Failure::of_read)?;
    let own_sizes = preflight::own_sizes(namespace, &rows);

    // Most formats do not record types, so take them from the existing values and from the schema.
    if source.has_variable_names {
        source = map_variables(source, &rows);
    }
    keep_secrets(&mut source, &rows);
    let rules = preflight::Rules::fetch(context, namespace).await?;
    keep_types(&mut source, &rows, rules.as_ref());
    for note in &source.notes {
        output::note(&format!("note: {note}"));
    }

    let mut steps = compare(namespace, &source, rows, args.delete);
    let changed = steps.iter().filter(|step| is_set(&step.edit)).count();
    let unchanged = source.values.len() - changed;

    // Reject the edits that break the schema or are too large now, before anything is written.
    if let Some(rules) = rules {
        source.rejected.extend(rules.remove_invalid(&mut steps));
    }
    let note = args.note.clone().unwrap_or_else(|| format!("import of {source_name}"));
    let max_bytes = max_edit_bytes(&note);
    source.rejected.extend(preflight::remove_oversized(&mut steps, max_bytes));

    // If changes need a review, skip the edits that an open change already proposes.
    let allows_direct_writes = settings.direct == Some(true);
    let is_reviewed = !allows_direct_writes;
    let valid_count = steps.len();
    let mut drafts = Vec::new();
    if is_reviewed && !steps.is_empty() {
        drafts = skip_proposed(context, &args, &mut steps).await?;
    }

    let mut result = ImportResult {
        namespace,
        changes: &steps,
        unchanged,
        proposed: valid_count - steps.len(),
        left: &source.rejected,
        receipts: Vec::new(),
    };
    let shown_max = if args.dry_run { usize::MAX } else { SHOWN };
    print_changes(context, &result, shown_max);
    if args.dry_run {
        print_result(context, &result, "nothing was written");
    }

    require_valid(&source, &args)?;
    if steps.is_empty() && drafts.is_empty() {
        if !args.dry_run {
            print_result(context, &result, "nothing to write");
        }
        return Ok(());
    }

    // These checks come before the end of a dry run, so that a dry run reports their errors too.
    let batches = batches(&steps, max_bytes);
    check_request_id(context, batches.len() + drafts.len())?;
    if !is_reviewed && batches.len() > 1 {
        preflight::check_limits(namespace, &settings, &own_sizes, &batches)?;
        preflight::require_no_stages(context, namespace).await?;
    }
    if args.dry_run {
        return Ok(());
    }

    let outcome = confirm_writes(args.yes, is_reviewed, batches.len(), drafts.len())?;
    let writes = Writes { context, namespace, note, batches: &batches, is_reviewed, submits: args.submit };
    let batches_written = 0;
    for draft in drafts {
        writes.submit(draft).await.map_err(|failure| writes.with_progress(batches_written, failure))?;
    }
    result.receipts = writes.run().await?;
    print_result(context, &result, outcome);
    Ok(())
}

/// Asks for the confirmation; returns what was done, in a word.
fn confirm_writes(
    yes: YesArgs,
    is_reviewed: bool,
    batches: usize,
    drafts: usize,
) -> Result<&'static str, Failure> {
    let (question, outcome) = if !is_reviewed {
        (format!("write this in {}?", counted(batches, "step")), "written")
    } else if batches == 0 {
        (format!("submit {}?", counted(drafts, "draft")), "submitted")
    } else {
        (format!("draft this as {}?", counted(batches, "change")), "drafted")
    };
    confirm(yes, &question)?;
    Ok(outcome)
}

fn counted(count: usize, unit: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {unit}{plural}")
}

fn is_set(edit: &EditBody) -> bool {
    matches!(edit.put, PutBody::Set(_))
}

/// Lists the edits that give `namespace` the values of `source`. `rows` are its current values.
///
/// A key keeps its type, description and tags unless the source specifies them. With `deletes`, keys that the source
/// lacks are removed.
fn compare(namespace: &NamespacePath, source: &Source, rows: Vec<ValueRow>, deletes: bool) -> Vec<Step> {
    let mut stored: BTreeMap<ConfigKey, ValueRow> =
        rows.into_iter().map(|row| (row.key.clone(), row)).collect();
    let mut steps = Vec::new();
    for (key, body) in &source.values {
        let row = stored.remove(key);
        let is_unchanged = row.as_ref().is_some_and(|row| Side::from(row).has(body.into()));
        if is_unchanged {
            continue;
        }

        // `expect` is the version that was read. The server refuses the edit if the key has changed since then.
        let expect = match &row {
            Some(row) if row.from == *namespace => Some(row.version),
            // The value is inherited, so its version belongs to another namespace.
            Some(_) => None,
            // Version zero means that the key must still have no value.
            None => Some(0),
        };
        let shown = config_display::preview(key, row.as_ref().map(Side::from), Some(body.into()));
        let edit = EditBody { key: key.clone(), put: PutBody::Set(body.clone()), expect };
        steps.push(Step {
            is_type_guessed: source.keys_with_guessed_type.contains(key),
            ..Step::new(edit, shown)
        });
    }
    if !deletes {
        return steps;
    }

    // Delete the keys that the source lacks. Secrets stay, because an export never contains them.
    for row in stored.into_values() {
        let is_inherited = row.from != *namespace;
        if is_inherited || row.kind == ValueKind::Secret || source.has(&row.key) {
            continue;
        }
        let shown = config_display::preview(&row.key, Some(Side::from(&row)), None);
        let edit = EditBody { expect: Some(row.version), key: row.key, put: PutBody::Inherit };
        steps.push(Step::new(edit, shown));
    }
    steps
}

/// Removes from `steps` the edits that an open change already proposes, so that a repeated import drafts only the rest.
///
/// With `--submit`, returns the user's drafts that consist only of edits of this import. The caller submits them.
async fn skip_proposed(
    context: &Context,
    args: &ImportArgs,
    steps: &mut Vec<Step>,
) -> Result<Vec<ChangeId>, Failure> {
    let query =
        ChangesQuery { namespace: Some(args.namespace.clone()), open: true, ..ChangesQuery::default() };
    let open_changes = context.rows_with(routes::CHANGES, &[&context.org], &query).await?;
    let user = context.read(routes::WHOAMI, &[]).await?;

    let mut drafts = Vec::new();
    for change in open_changes {
        let is_proposed = match change.stage {
            ChangeStage::Rejected => false,
            // With `--submit`, ignore the drafts of other users. They may be incomplete, and are never submitted here.
            ChangeStage::Draft => !args.submit || is_author(&change.author, &user),
            _ => true,
        };
        if !is_proposed {
            continue;
        }

        let view = context.client.change(&context.org, change.id).await.map_err(Failure::of_read)?;
        let steps_before = steps.len();
        steps.retain(|step| !has_edit(&view, &step.edit));
        let count = steps_before - steps.len();
        if count == 0 {
            continue;
        }

        if context.form.is_text() {
            let id = change.id;
            let stage = change.stage.as_str();
            let title = &change.title;
            output::note(&format!("{count} keys are already in change {id}, {stage}: {title}"));
        }

        let has_only_imported_edits = count == view.edits.len();
        if args.submit && change.stage == ChangeStage::Draft && has_only_imported_edits {
            drafts.push(change.id);
        }
    }
    Ok(drafts)
}

/// Whether the current user is the author. A user can have several tokens, and a token can have the name of a user.
fn is_author(author: &ByWhom, who: &Whoami) -> bool {
    let is_member = author.id.parse::<PersonId>().is_ok();
    author.id == who.principal
        || is_member && who.member.as_ref().is_some_and(|member| member.as_str() == author.name)
}

/// Whether a change proposes this edit.
fn has_edit(change: &ChangeView, edit: &EditBody) -> bool {
    change.edits.iter().any(|row| row.key == edit.key && proposes(&row.proposed, &edit.put))
}

fn proposes(proposed: &PutBody, wanted: &PutBody) -> bool {
    match (proposed, wanted) {
        (PutBody::Set(proposed), PutBody::Set(wanted)) => Side::from(proposed).has(wanted.into()),
        (proposed, wanted) => proposed == wanted,
    }
}

/// Prints at most `limit` differences.
fn print_changes(context: &Context, done: &ImportResult<'_>, limit: usize) {
    if !context.form.is_text() {
        return;
    }
    for left in done.left {
        output::note(&format!("  ! {} is invalid: {}", left.at, left.why));
    }
    if !done.changes.is_empty() {
        output::note(&format!("{}:", done.namespace));
    }
    let shown = done.changes.len().min(limit);
    for line in done.changes[..shown].iter().flat_map(|step| &step.shown) {
        output::note(line);
    }
    if shown < done.changes.len() {
        output::note(&format!("  … and {} more; --dry-run shows them", done.changes.len() - shown));
    }
}

/// Prints the result.
fn print_result(context: &Context, done: &ImportResult<'_>, end: &str) {
    if !context.form.is_text() {
        output::outcome_json(done);
        return;
    }
    let proposed = match done.proposed {
        0 => String::new(),
        count => format!(", {count} proposed already"),
    };
    output::outcome(&format!(
        "{}: {end}; {} keys differ, {} are equal{proposed}\n",
        done.namespace,
        done.changes.len(),
        done.unchanged,
    ));
}

fn require_valid(source: &Source, args: &ImportArgs) -> Result<(), Failure> {
    if source.rejected.is_empty() || args.skip {
        return Ok(());
    }
    let count = source.rejected.len();
    let first = &source.rejected[0];
    let what = format!(
        "{count} keys or values are invalid, the first is {}: {}; nothing was sent",
        first.at, first.why
    );
    Err(Failure::new(Code::InvalidValue, what, "the same command with --skip ignores them"))
}

fn check_request_id(context: &Context, steps: usize) -> Result<(), Failure> {
    if steps < 2 || !context.has_given_request_id() {
        return Ok(());
    }
    let what = format!("this requires {steps} writes, but --request-id identifies only one");
    Err(Failure::usage(what, "omit --request-id: a repeated import continues where it stopped"))
}

#[cfg(test)]
mod tests;
