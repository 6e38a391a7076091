//! Tables. A table leaves out its rarely needed columns and its empty ones, unless `--wide` was given.
//!
//! Invariants:
//! - On a terminal a table fits [`TABLE_COLUMNS`] or a narrower window: long cells are cut, but the last cell of a row
//!   moves below its row.
//! - In a pipe nothing is cut, and each row is one line.

use super::{
    Form, ago,
    detail::{self, has_colours, is_fitted, is_wide, window_columns},
    exit_unless_written, json, note, plain,
    text_width::start_within,
    time, write_stdout,
};
use holdfast_api::{
    StateClass,
    pagination::{Cell, Listed},
};
use holdfast_types::{Digest, Timestamp, registry::CLUSTER_REGISTRY};
use serde::Serialize;
use unicode_width::UnicodeWidthStr as _;

/// The greatest width of a table on a terminal.
const TABLE_COLUMNS: usize = 100;
/// The width below which no column is cut. A short id or digest has at most so many characters.
const CELL_COLUMNS_MIN: usize = 12;
/// No cell is padded beyond this width, so that one very long value does not make every row as long.
const PADDED_COLUMNS_MAX: usize = 200;
/// What stands between two columns, and before a cell that has moved below its row.
const GAP: &str = "  ";
/// What an empty cell shows.
const EMPTY: &str = "-";

/// The text of a cell, which cannot control a terminal.
#[derive(Clone, Debug)]
struct Shown {
    text: String,
    /// The parameter of the escape sequence that colours it.
    colour: Option<u8>,
}

impl Shown {
    fn new(text: &str) -> Self {
        Self { text: plain(text).into_owned(), colour: None }
    }

    fn width(&self) -> usize {
        self.text.width()
    }

    /// The text, cut or padded to so many columns.
    fn padded(&self, width: usize) -> String {
        let text = if self.width() > width {
            format!("{}…", start_within(&self.text, width - 1))
        } else {
            self.text.clone()
        };
        let padding = " ".repeat(width.min(PADDED_COLUMNS_MAX).saturating_sub(text.width()));
        match self.colour {
            Some(colour) => format!("\x1b[{colour}m{text}\x1b[0m{padding}"),
            None => text + &padding,
        }
    }
}

/// Prints a table, or a note if there are no rows.
pub fn table(headings: &[&str], rows: &[Vec<String>], if_empty: &str) {
    if rows.is_empty() { note(if_empty) } else { print(&columns(headings, rows)) }
}

/// Prints a list: for programs as JSON, for people as a table with these headings and cells, or a note if it is empty.
pub fn list<T: Serialize>(
    form: Form,
    rows: &[T],
    headings: &[&str],
    if_empty: &str,
    cells: impl Fn(&T) -> Vec<String>,
) {
    match form {
        Form::Json => json(&rows),
        Form::Text => table(headings, &rows.iter().map(cells).collect::<Vec<_>>(), if_empty),
    }
}

/// Prints a list with the columns that its rows declare: for programs as JSON, for people as a table.
pub fn rows<T: Listed + Serialize>(form: Form, rows: &[T], now: Timestamp) {
    form.print(&rows, || table_of(rows, now));
}

/// Prints a table with the columns that its rows declare.
pub fn table_of<T: Listed>(rows: &[T], now: Timestamp) {
    if rows.is_empty() {
        return note(T::EMPTY);
    }

    // The first line has the headings.
    let mut lines: Vec<Vec<Shown>> = vec![Vec::new(); rows.len() + 1];
    for (heading, cell_of) in T::COLUMNS {
        let cells: Vec<Shown> = rows.iter().map(|row| shown(cell_of(row, now), now)).collect();
        let is_empty = cells.iter().all(|cell| cell.text == EMPTY);
        if !is_wide() && (is_empty || T::wide_columns(rows).contains(heading)) {
            continue;
        }

        lines[0].push(Shown::new(&heading.to_uppercase()));
        for (line, cell) in lines[1..].iter_mut().zip(cells) {
            line.push(cell);
        }
    }
    print(&layout(&lines, is_fitted().then(table_columns)));
}

/// Rows in aligned columns under headings.
pub fn columns(headings: &[&str], rows: &[Vec<String>]) -> String {
    let headings: Vec<Shown> = headings.iter().map(|heading| Shown::new(heading)).collect();
    let rows = rows.iter().map(|row| row.iter().map(|cell| Shown::new(cell)).collect());
    let lines: Vec<Vec<Shown>> = std::iter::once(headings).chain(rows).collect();
    layout(&lines, is_fitted().then(table_columns))
}

fn table_columns() -> usize {
    window_columns().map_or(TABLE_COLUMNS, |columns| columns.min(TABLE_COLUMNS))
}

/// The cells are escaped already, so the only escape sequences are the table's own colours.
fn print(table: &str) {
    exit_unless_written(write_stdout(table.as_bytes()));
}

fn shown(cell: Cell, now: Timestamp) -> Shown {
    let text = match cell {
        Cell::None => EMPTY.to_owned(),
        Cell::State(label) => {
            let colour = if has_colours(&std::io::stdout()) { colour_of(label.class) } else { None };
            return Shown { colour, ..Shown::new(label.word) };
        }
        // An image that was sent to the cluster has no tag, so its reference ends in a digest.
        Cell::Text(images) if images.contains(CLUSTER_REGISTRY) => {
            images.split(',').map(detail::id).collect::<Vec<_>>().join(",")
        }
        Cell::Text(text) => text,
        Cell::Id(digest) if digest.parse::<Digest>().is_ok() => detail::id(digest),
        Cell::Id(id) => detail::handle(id),
        Cell::Time(at) => time(at),
        Cell::Ago(at) => format!("{} ago", ago(at, now)),
        Cell::Environments(all) => {
            all.iter().map(|(app, env)| format!("{app}/{env}")).collect::<Vec<_>>().join(",")
        }
    };
    Shown::new(&text)
}

/// Green, yellow or red.
const fn colour_of(class: StateClass) -> Option<u8> {
    match class {
        StateClass::Good => Some(32),
        StateClass::Busy | StateClass::Warning => Some(33),
        StateClass::Bad => Some(31),
        StateClass::Idle => None,
    }
}

/// Renders `lines` as a table with aligned columns. The first line has the headings. If `limit` is given, columns are
/// shortened so that the table fits into that width.
fn layout(lines: &[Vec<Shown>], limit: Option<usize>) -> String {
    let limit = limit.unwrap_or(usize::MAX);
    let headings = &lines[0];
    let min_widths: Vec<usize> =
        headings.iter().map(|heading| heading.width().max(CELL_COLUMNS_MIN)).collect();
    let mut widths: Vec<usize> = (0..headings.len()).map(|column| column_width(lines, column)).collect();

    // The last column is never truncated, so take it out of `widths`. If its cell does not fit, that cell is printed
    // below the row.
    let Some(last_width) = widths.pop() else { return String::new() };
    let last_column = widths.len();
    let last_min_width = min_widths[last_column];

    // Shrink the widest column until the table fits, or until all columns have their minimum width.
    let reserved_for_last = last_width.min(last_min_width);
    while width_with_gaps(&widths) + reserved_for_last > limit {
        let shrinkable = (0..last_column).filter(|&column| widths[column] > min_widths[column]);
        let Some(widest) = shrinkable.max_by_key(|&column| widths[column]) else { break };
        widths[widest] -= 1;
    }
    let room_for_last = limit.saturating_sub(width_with_gaps(&widths)).max(last_min_width);

    let mut text = String::new();
    for line in lines {
        let last_cell = &line[last_column];
        let leading_cells: String =
            line.iter().zip(&widths).map(|(cell, width)| cell.padded(*width) + GAP).collect();
        if last_cell.width() <= room_for_last {
            let row = leading_cells + &last_cell.padded(last_cell.width());
            text.push_str(row.trim_end());
        } else {
            text.push_str(leading_cells.trim_end());
            text.push_str(&below(&last_cell.text, limit));
        }
        text.push('\n');
    }
    text
}

fn column_width(lines: &[Vec<Shown>], column: usize) -> usize {
    lines.iter().map(|line| line[column].width()).max().unwrap_or_default()
}

fn width_with_gaps(widths: &[usize]) -> usize {
    widths.iter().map(|width| width + GAP.len()).sum()
}

/// A row of a list that is printed as it arrives. As in a table, its last cell goes below it if that does not fit.
pub fn streamed_row(start: &str, last: &str) -> Vec<String> {
    let row = plain(&format!("{start}{GAP}{last}")).into_owned();
    let columns = table_columns();
    if row.width() <= columns {
        return vec![row];
    }
    let text = format!("{}{}", plain(start.trim_end()), below(&plain(last), columns));
    text.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

/// Indented lines, each after a line break. A word is never split, so that an address can be copied.
fn below(text: &str, limit: usize) -> String {
    let mut lines = String::new();
    let mut used = limit;
    for word in text.split(' ') {
        let width = word.width();
        if used + 1 + width > limit {
            lines.push_str(&format!("\n{GAP}{word}"));
            used = GAP.len() + width;
        } else {
            lines.push_str(&format!(" {word}"));
            used += 1 + width;
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api as api;
    use holdfast_types::volume::{Backup, Snapshot};

    /// The width of a usual cell under a heading. A column that is usually empty is left out, and has none.
    fn usual_width(heading: &str) -> usize {
        match heading {
            "Why" | "Error" | "Reason" | "Alert" | "Quarantined" | "Pressure" | "Shared" | "Full in"
            | "Labels" => 0,
            "URL" | "Route" | "Image" | "Address" | "Value" | "Last proven copy" => 26,
            "Environments" | "Issuer" | "Logs in with" | "What" | "Alerts" | "Registry" | "Fingerprint" => 20,
            "Created" | "Expires" | "At" | "Taken" | "Next" | "Sent" => "2026-11-20T09:00:00Z".len(),
            "Environment" | "Needed by" | "Used" | "When" | "Has" | "On" | "Granted to" => 14,
            "Name" | "Digest" | "Memory" | "Roles" | "Since" | "Last seen" | "Last try" | "Task" => 12,
            "Instance" | "Run" | "Id" | "By" | "Last run" | "Role" | "State" => 10,
            "Node" | "Process" | "Volume" | "Owner" | "CPU" | "Size" => 7,
            _ => 5,
        }
    }

    fn assert_fits<T: Listed>() {
        let name = std::any::type_name::<T>();
        let headings = || T::COLUMNS.iter().map(|(heading, _)| *heading);
        let wide = T::wide_columns(&[]);
        assert!(wide.iter().all(|wide| headings().any(|heading| heading == *wide)), "{name}: {wide:?}");
        let shown = headings().filter(|heading| !wide.contains(heading) && usual_width(heading) > 0);
        let width: usize = shown.map(|heading| usual_width(heading).max(heading.len()) + GAP.len()).sum();
        assert!(width - GAP.len() <= TABLE_COLUMNS, "{name} needs {width} columns");
    }

    #[test]
    fn every_table_fits_usual_data_without_cutting() {
        let tables: &[fn()] = &[
            assert_fits::<api::AppRow>,
            assert_fits::<api::CertificateRow>,
            assert_fits::<api::ChannelRow>,
            assert_fits::<api::DeliveryRow>,
            assert_fits::<api::EnvRow>,
            assert_fits::<api::EnvSummary>,
            assert_fits::<api::InstanceRow>,
            assert_fits::<api::MicrovmsRow>,
            assert_fits::<api::NodeImage>,
            assert_fits::<api::NodeRow>,
            assert_fits::<api::OrgRow>,
            assert_fits::<api::PersonRow>,
            assert_fits::<api::ProcessStatus>,
            assert_fits::<api::PushedImageRow>,
            assert_fits::<api::QuotaRow>,
            assert_fits::<api::RegistryRow>,
            assert_fits::<api::ReleaseRow>,
            assert_fits::<api::RouteGrant>,
            assert_fits::<api::RouteRow>,
            assert_fits::<api::RunRow>,
            assert_fits::<api::SecretRow>,
            assert_fits::<api::SecretsChange>,
            assert_fits::<api::SecretsInstance>,
            assert_fits::<api::TaskRow>,
            assert_fits::<api::TokenRow>,
            assert_fits::<api::VariableRow>,
            assert_fits::<api::ViewRow>,
            assert_fits::<api::ViewVerified>,
            assert_fits::<api::VolumeRow>,
            assert_fits::<api::WebhookRow>,
            assert_fits::<Backup>,
            assert_fits::<Snapshot>,
        ];
        for check in tables {
            check();
        }
    }

    fn lines(rows: &[[&str; 3]]) -> Vec<Vec<Shown>> {
        rows.iter().map(|row| row.iter().map(|cell| Shown::new(cell)).collect()).collect()
    }

    #[test]
    fn terminal_cuts_long_cells_and_keeps_the_last_one_whole() {
        let table = lines(&[
            ["NAME", "IMAGE", "WHY"],
            ["web", "registry.example.com/acme/shop:1", "the image cannot be pulled from its registry"],
            ["db", "postgres:17", "-"],
        ]);
        let fitted = "\
NAME  IMAGE                 WHY
web   registry.example.co…
  the image cannot be pulled from its
  registry
db    postgres:17           -
";
        assert_eq!(layout(&table, Some(40)), fitted);
        let piped = layout(&table, None);
        assert_eq!(piped.lines().count(), 3);
        assert!(piped.contains("acme/shop:1  the image cannot be pulled from its registry\n"), "{piped}");
    }

    #[test]
    fn wide_and_combining_characters_stay_aligned() {
        let table = lines(&[["NAME", "A", "B"], ["日本語です日本語", "a", "b"], ["cafe\u{301}", "a", "b"]]);
        let fitted = "NAME          A  B\n日本語です…   a  b\ncafe\u{301}          a  b\n";
        assert_eq!(layout(&table, Some(18)), fitted);
    }

    #[test]
    fn very_long_cell_stays_whole_and_does_not_stretch_other_rows() {
        let long = "x".repeat(10_000);
        let text = layout(&lines(&[["VALUE", "A", "B"], [&long, "a", "b"], ["short", "a", "b"]]), None);
        assert!(text.contains(&long));
        assert!(text.len() < 11_000);
    }

    #[test]
    fn colour_takes_no_columns() {
        let mut table = lines(&[["STATE", "A", "B"], ["ok", "a", "b"]]);
        table[1][0].colour = colour_of(StateClass::Good);
        assert_eq!(layout(&table, None), "STATE  A  B\n\x1b[32mok\x1b[0m     a  b\n");
    }
}
