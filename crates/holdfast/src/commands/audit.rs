//! `audit`

use super::write_progress;
use crate::{
    args::{
        declarations::{Mode, Uses},
        time_spec::{Period, When},
    },
    context::Context,
    failure::Failure,
    output::{self, Form},
};
use clap::{Args, Subcommand};
use holdfast_api::{
    AuditJournal, AuditNews, AuditQuery, AuditRow, AuditVerified, Code, Outcome, Problem, routes,
};
use holdfast_types::{Timestamp, limits};
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct AuditArgs {
    #[command(subcommand)]
    pub verb: Option<AuditVerb>,
    /// Print new entries as they arrive
    #[arg(long, short)]
    pub follow: bool,
    /// The number of last entries
    #[arg(long, default_value_t = 50)]
    pub limit: usize,
    /// List all entries from the first one; with --json this is an export
    #[arg(long, conflicts_with = "limit")]
    pub all: bool,
    /// Only list entries of this actor, as in tok_01J…
    #[arg(long, value_name = "ID")]
    pub actor: Option<String>,
    /// Only list entries of this type: confirmed, refused, denied, executed, failed, abandoned, more or lost
    #[arg(long, value_name = "TYPE")]
    pub r#type: Option<holdfast_api::AuditType>,
    /// Only list entries with this outcome: executed, not_executed or unknown
    #[arg(long, value_parser = outcome_of)]
    pub outcome: Option<Outcome>,
    /// Only list entries since this time, as in 2h or 2026-11-20T09:00:00Z
    #[arg(long, value_name = "TIME")]
    pub since: Option<When>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum AuditVerb {
    /// Verify the hash chain of the journal on every server
    #[command(add = Uses::READ)]
    Verify {
        /// Verify the journal in this data directory, offline
        #[arg(long, value_name = "DIR")]
        #[arg(add = Mode(Uses::LOCAL))]
        data_dir: Option<PathBuf>,
    },
}

fn outcome_of(text: &str) -> Result<Outcome, String> {
    let all = [Outcome::Executed, Outcome::NotExecuted, Outcome::Unknown];
    let outcome = all.into_iter().find(|outcome| outcome.to_string() == text);
    outcome.ok_or_else(|| "must be executed, not_executed or unknown".to_owned())
}

/// Prints rows and, if wished, those that follow; or verifies.
pub async fn run(context: &Context, args: AuditArgs) -> Result<(), Failure> {
    if let Some(AuditVerb::Verify { .. }) = args.verb {
        return verify(context).await;
    }

    let since = match args.since {
        Some(When::At(at)) => Some(at),
        since @ Some(_) => Period::resolve(since, None, context.time().await?)?.since,
        None => None,
    };
    let query = AuditQuery {
        actor: args.actor,
        kind: args.r#type,
        outcome: args.outcome,
        since,
        last: if args.all { None } else { Some(args.limit) },
        ..AuditQuery::default()
    };

    let mut printer = Printer { form: context.form, journals: Vec::new(), has_heading: false };
    if args.follow {
        follow_rows(context, query, &mut printer).await
    } else {
        print_pages(context, query, args.limit, &mut printer).await
    }
}

/// Prints the audit rows that match `query`, fetching one page at a time.
async fn print_pages(
    context: &Context,
    mut query: AuditQuery,
    limit: usize,
    printer: &mut Printer,
) -> Result<(), Failure> {
    // A query for the newest rows is answered with a single page, so it cannot ask for more rows than a page holds.
    let wants_newest_rows = query.last.is_some();
    if wants_newest_rows && limit > limits::PAGE_ROWS {
        let what = format!("at most {} rows are shown at once", limits::PAGE_ROWS);
        return Err(Failure::usage(what, "holdfast audit --all"));
    }

    let mut has_earlier_rows = false;
    loop {
        let page = context.read_with(routes::AUDIT, &[], &query).await?;
        for row in &page.rows {
            printer.row(row);
        }
        printer.journals(&page.journals, context.client.time());
        has_earlier_rows |= page.earlier;

        // Stop at the last page, and also if the cursor has not moved, which would repeat the same page forever.
        let has_advanced = query.cursor.as_ref() != Some(&page.cursor);
        if !page.more || !has_advanced {
            break;
        }
        query = AuditQuery { cursor: Some(page.cursor), last: None, ..query };
    }

    if has_earlier_rows {
        let lines = limits::AUDIT_SCAN;
        output::note(&format!(
            "note: only the last {lines} journal lines and log events were searched; --all searches all"
        ));
    } else if !printer.has_heading && context.form.is_text() {
        // The heading is printed with the first row, so no row was found.
        output::note("No entries match.");
    }
    Ok(())
}

/// Prints new rows as they arrive.
async fn follow_rows(context: &Context, query: AuditQuery, printer: &mut Printer) -> Result<(), Failure> {
    write_progress::stream(
        query.clone(),
        async |query: &AuditQuery| context.client.audit_stream(query).await,
        |(cursor, news)| {
            match news {
                AuditNews::Row(row) => printer.row(&row),
                AuditNews::Journals(journals) => printer.journals(&journals, context.client.time()),
            }
            AuditQuery { cursor: Some(cursor), last: None, ..query.clone() }
        },
    )
    .await
}

/// Prints rows under one heading, and notes which journals are missing.
struct Printer {
    form: Form,
    journals: Vec<AuditJournal>,
    has_heading: bool,
}

impl Printer {
    fn row(&mut self, row: &AuditRow) {
        if !self.form.is_text() {
            return output::json(row);
        }

        let is_first = !self.has_heading;
        self.has_heading = true;

        if output::is_fitted() {
            if is_first {
                output::line(&format!("{:<20}  {:<12}  {:<30}  WHAT", "TIME", "OUTCOME", "ACTOR"));
            }
            for line in brief(row) {
                output::line(&line);
            }
            return;
        }

        if is_first {
            output::line(&format!(
                "{:<20}  {:<9}  {:<12}  {:<30}  {:<44}  WHY",
                "TIME", "TYPE", "OUTCOME", "ACTOR", "WHAT"
            ));
        }
        output::line(&line(row));
    }

    /// Notes journals that cannot be read, once for each change.
    fn journals(&mut self, journals: &[AuditJournal], now: Timestamp) {
        for journal in journals {
            let before = self.journals.iter().find(|before| before.name == journal.name);
            let was_unread = before.is_some_and(|before| before.unread.is_some());
            match &journal.unread {
                Some(why) if !was_unread => output::note(&unread(journal, why, now)),
                None if was_unread => {
                    output::note(&format!("note: the journal of {} is readable again", journal.name));
                }
                _ => {}
            }
        }
        self.journals = journals.to_vec();
    }
}

fn unread(journal: &AuditJournal, why: &str, now: Timestamp) -> String {
    let shown = match (journal.as_of, journal.last_line) {
        (Some(at), Some(line)) => {
            format!("showing a copy read {} ago, up to line {line}", output::ago(at, now))
        }
        _ => "its entries are not shown".to_owned(),
    };
    format!("note: the journal of {} could not be read: {why}; {shown}", journal.name)
}

/// A row for a terminal: who did what, and below that why. The request is named if its outcome is unknown.
fn brief(row: &AuditRow) -> Vec<String> {
    let request = &row.request;
    let what = row.act.clone().unwrap_or_else(|| format!("{} {}", request.method, request.path));
    let time = output::time(row.at);
    let start = format!("{time}  {:<12}  {}", row.outcome.to_string(), output::padded(&row.actor, 30));

    let mut lines = output::streamed_row(&start, what.trim());
    if !row.reason.is_empty() {
        lines.extend(output::streamed_row("", &row.reason));
    }
    if let Some(id) = request.id
        && row.outcome == Outcome::Unknown
    {
        lines.push(format!("  request {id}"));
    }
    lines
}

/// A row as one line.
pub fn line(row: &AuditRow) -> String {
    let request = &row.request;
    let call = format!("{} {}", request.method, request.path);
    let what = row.act.clone().unwrap_or_else(|| call.trim().to_owned());
    let id = request.id.map(|id| format!(" ({id})")).unwrap_or_default();
    let confirmed = confirmation_text(row);
    let code = row.code.as_ref().map(|code| format!("{code}: ")).unwrap_or_default();
    let location = match row.node {
        Some(node) => format!("{node} line {}", row.seq),
        None => format!("event {}", row.seq),
    };
    let actor = output::padded(&row.actor, 30);
    let kind = row.kind.as_str();

    let line = format!(
        "{:<20}  {kind:<9}  {:<12}  {actor}  {}  {code}{}{confirmed}  [{location}]",
        output::time(row.at),
        row.outcome.to_string(),
        output::padded(&format!("{what}{id}"), 44),
        row.reason,
    );
    output::plain(&line).into_owned()
}

/// How the action of a row was confirmed, or nothing.
fn confirmation_text(row: &AuditRow) -> String {
    let Some(confirmation) = &row.confirmation else { return String::new() };
    let risks = confirmation.acknowledged.join(", ");
    let acknowledging = if risks.is_empty() { String::new() } else { format!(", acknowledging {risks}") };
    format!(" [confirmed by {}{acknowledging}]", confirmation.kind)
}

/// Verifies the journals of all servers.
async fn verify(context: &Context) -> Result<(), Failure> {
    let journals = context.rows(routes::AUDIT_VERIFY, &[]).await?;
    match context.form {
        Form::Json => journals.iter().for_each(output::json),
        Form::Text => {
            let rows: Vec<Vec<String>> = journals.iter().map(cells).collect();
            output::table(&["MEMBER", "LINES", "HEAD", "VERDICT"], &rows, "there is no journal");
        }
    }

    let mut damaged_names = Vec::new();
    let mut unreadable_names = Vec::new();
    for journal in &journals {
        let is_damaged = journal.differs.is_some();
        if is_damaged {
            damaged_names.push(journal.name.as_str());
        }

        // The journal of a removed server cannot be verified any more, which is no failure.
        let is_unreadable = journal.unread.is_some();
        let is_server_removed = journal.removed.is_some();
        if is_unreadable && !is_server_removed {
            unreadable_names.push(journal.name.as_str());
        }
    }

    if !damaged_names.is_empty() {
        return Err(damaged(format!("the journal was modified or damaged: {}", damaged_names.join(", "))));
    }
    if !unreadable_names.is_empty() {
        let what = format!("the journal could not be verified: {}", unreadable_names.join(", "));
        let hint = "holdfast audit verify --data-dir DIR (on that machine)";
        return Err(Failure::new(Code::Unavailable, what, hint));
    }
    Ok(())
}

pub(super) fn cells(journal: &AuditVerified) -> Vec<String> {
    let verdict = match (&journal.differs, &journal.unread) {
        (Some(why), _) => format!("DIFFERS  {why}"),
        (None, Some(why)) => format!("not verified: {why}"),
        (None, None) => "intact".to_owned(),
    };
    let lines = match (journal.first, journal.last) {
        (Some(0), _) | (_, Some(0)) => "none".to_owned(),
        (Some(first), Some(last)) => format!("{first}-{last}"),
        _ => "-".to_owned(),
    };
    vec![journal.name.clone(), lines, output::or_dash(journal.head.clone()), verdict]
}

pub(super) fn damaged(what: String) -> Failure {
    let hint = "keep the files as they are, and compare them with copies";
    Problem::new(Code::Internal, what).with_outcome(Outcome::NotExecuted).with_hint(hint).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::{AuditRequest, AuditType};

    #[test]
    fn audit_row_stays_on_one_line_for_any_input() {
        let forged = "org x\n2026-11-22T10:00:00Z  executed   executed      tok_1  apply";
        let row = AuditRow {
            at: holdfast_types::Timestamp::from_ms(1_763_673_600_000),
            kind: AuditType::Refused,
            actor: "tok_2".into(),
            source: None,
            node: None,
            seq: 7,
            epoch: holdfast_types::Epoch::new(1),
            last_event: holdfast_types::EventId::new(9),
            act: Some("test \u{1b}[1A".into()),
            request: AuditRequest { method: "POST".into(), ..AuditRequest::default() },
            confirmation: None,
            code: Some("not_found".into()),
            outcome: Outcome::NotExecuted,
            reason: format!("{forged} is missing\u{1b}[2K"),
            more: None,
        };
        let line = line(&row);
        assert!(!line.contains(char::is_control), "{line:?}");
        assert!(
            line.contains(r"org x\n2026") && line.contains(r"test \u{1b}[1A") && line.contains(r"\u{1b}[2K"),
            "{line}"
        );
    }
}
