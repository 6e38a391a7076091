//! `holdfast config get`, `list`, `explain`, `history` and `diff`.

use super::{
    change_id::{self, Purpose},
    namespaces,
};
use crate::{
    args::declarations::{Mode, Uses},
    commands::secrets,
    context::Context,
    failure::Failure,
    output::{self, or_dash},
};
use clap::Args;
use holdfast_api::{
    Code, CompareQuery, ComparedRow, ExplainQuery, PublicationRow, SearchQuery, ValueQuery, ValueRow,
    ValuesQuery,
    config_display::{self, Side},
    routes,
};
use holdfast_types::{ClientId, ConfigKey, EventId, NamespacePath, ValueKind};
use std::io::IsTerminal as _;

#[derive(Debug, Args)]
pub struct GetArgs {
    /// The namespace, as in shop/prod
    pub namespace: NamespacePath,
    /// The key, as in db/pool
    pub key: ConfigKey,
    /// Print this version of the namespace's own value
    #[arg(long = "version", value_name = "N", id = "number")]
    pub version: Option<u32>,
    /// Print the effective value at this event
    #[arg(long, value_name = "N", conflicts_with = "number")]
    pub event: Option<EventId>,
    /// Print the value that this client has during a rollout
    #[arg(long, value_name = "ID", conflicts_with_all = ["number", "event"])]
    pub client: Option<ClientId>,
    /// Print this text if the key has no value
    #[arg(long, value_name = "TEXT")]
    pub default: Option<String>,
    /// Print the text of a secret. This needs a token with the scope secrets:reveal, and is logged
    #[arg(long, conflicts_with_all = ["number", "event", "client", "default"])]
    #[arg(add = Mode(Uses::WRITE | Uses::ORG))]
    pub reveal: bool,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// The namespace; without it, --search and --tag search all namespaces
    pub namespace: Option<NamespacePath>,
    /// Only list keys with this prefix
    pub prefix: Option<String>,
    /// Only list values with this tag
    #[arg(long, value_name = "NAME")]
    pub tag: Option<String>,
    /// Only list values with this text in key, value or description
    #[arg(long, short, value_name = "TEXT")]
    pub search: Option<String>,
    /// Only list the namespace's own values, not inherited ones
    #[arg(long, requires = "namespace")]
    pub own: bool,
    /// List the effective values at this release
    #[arg(long, value_name = "N", requires = "namespace")]
    pub release: Option<u32>,
    /// List the effective values at this event
    #[arg(long, value_name = "N", requires = "namespace", conflicts_with = "release")]
    pub event: Option<EventId>,
    /// List the values that this client has during a rollout
    #[arg(long, value_name = "ID", requires = "namespace", conflicts_with_all = ["release", "event"])]
    pub client: Option<ClientId>,
}

#[derive(Debug, Args)]
pub struct DiffArgs {
    /// The namespace, or a change
    pub what: String,
    /// The older release [default: the one before the newer]
    pub from: Option<u32>,
    /// The newer release [default: the latest]
    pub to: Option<u32>,
}

/// Prints one value. A pipe or a file gets the exact bytes of the value, while a terminal gets it line by line.
pub async fn get(context: &Context, args: GetArgs) -> Result<(), Failure> {
    let GetArgs { namespace, key, version, event, client, default, reveal } = args;
    if reveal {
        let done = context.write(routes::VALUE_REVEAL, &[&context.org, &namespace, &key], &()).await?;
        return secrets::print_revealed(context, done).await;
    }

    let query = ValueQuery { version, event, client, ..ValueQuery::default() };
    let row = match context.read_with(routes::VALUE, &[&context.org, &namespace, &key], &query).await {
        Ok(row) => row,
        Err(failure) => {
            let is_not_found = failure.problem.code == Code::NotFound;
            let mut failure = explain_missing(context, failure, &namespace, "list").await;

            // `--default` applies to a missing key, but not to a missing namespace. The hint tells them apart:
            // `explain_missing` adds one if the namespace exists, and otherwise returns the error about the namespace.
            let is_key_missing = is_not_found && failure.problem.hint.is_some();
            if !is_key_missing {
                return Err(failure);
            }

            if let Some(text) = default {
                output::line(&text);
                return Ok(());
            }
            if let Some(version) = version {
                failure.problem.detail =
                    format!("{namespace} has no value of its own for {key} in version {version}");
                return Err(failure.with_hint(format!("holdfast config history {namespace} {key}")));
            }
            return Err(failure);
        }
    };

    if !context.form.is_text() {
        output::json(&row);
        return Ok(());
    }
    if row.kind == ValueKind::Secret {
        let what =
            format!("{key} of {namespace} is a secret, and showing it needs a token with a scope for it");
        let hint = format!("holdfast config get {namespace} {key} --reveal");
        return Err(Failure::new(Code::Forbidden, what, hint));
    }

    let bytes = Side::from(&row).bytes();
    if !std::io::stdout().is_terminal() {
        output::raw(&bytes);
        return Ok(());
    }
    if row.kind == ValueKind::Binary {
        let what = format!("{key} has {} bytes of binary data, and this is a terminal", bytes.len());
        return Err(Failure::usage(what, format!("holdfast config get {namespace} {key} > FILE")));
    }
    String::from_utf8_lossy(&bytes).lines().for_each(output::line);
    Ok(())
}

/// Suggests the command that lists what exists. If the namespace is missing, that is the failure.
async fn explain_missing(
    context: &Context,
    failure: Failure,
    namespace: &NamespacePath,
    verb: &str,
) -> Failure {
    if failure.problem.code != Code::NotFound {
        return failure;
    }
    if let Err(missing) = context.read(routes::NAMESPACE, &[&context.org, namespace]).await {
        return missing;
    }
    failure.or_hint(format!("holdfast config {verb} {namespace}"))
}

/// `holdfast config list`
pub async fn list(context: &Context, args: ListArgs) -> Result<(), Failure> {
    let ListArgs { namespace, prefix, tag, search, own, release, event, client } = args;
    let Some(namespace) = namespace else {
        return if search.is_some() || tag.is_some() {
            find(context, SearchQuery { search, tag, ..SearchQuery::default() }).await
        } else {
            namespaces::run(context, None).await
        };
    };

    let query = ValuesQuery { prefix, tag, search, release, event, client, ..ValuesQuery::default() };
    let rows = context.client.values(&[&context.org, &namespace], &query).await;
    let mut rows = rows.map_err(Failure::of_read)?;
    rows.retain(|row| !own || row.from == namespace);

    let none = format!("no values; write one with: holdfast config set {namespace} KEY=VALUE");
    let headings = ["KEY", "VALUE", "TYPE", "VERSION", "FROM", "DESCRIPTION"];
    output::list(context.form, &rows, &headings, &none, |row| {
        let from = if row.from == namespace { String::new() } else { row.from.to_string() };
        let [key, value, kind, version] = cells(row);
        vec![key, value, kind, version, from, row.description.clone()]
    });
    Ok(())
}

/// Searches the values of all namespaces.
async fn find(context: &Context, query: SearchQuery) -> Result<(), Failure> {
    let rows = context.rows_with(routes::ALL_VALUES, &[&context.org], &query).await?;
    let headings = ["NAMESPACE", "KEY", "VALUE", "TYPE", "VERSION", "DESCRIPTION"];
    output::list(context.form, &rows, &headings, "no namespace has such a value", |row| {
        let [key, value, kind, version] = cells(row);
        vec![row.from.to_string(), key, value, kind, version, row.description.clone()]
    });
    Ok(())
}

fn cells(row: &ValueRow) -> [String; 4] {
    [row.key.to_string(), value_cell(row), row.kind.to_string(), row.version.to_string()]
}

/// A value for a table, which escapes its line breaks. With `--wide` a text is not shortened.
fn value_cell(row: &ValueRow) -> String {
    let value = Side::from(row);
    if output::is_wide() && !value.is_short() {
        return config_display::visible(&String::from_utf8_lossy(&value.bytes()));
    }
    value.short()
}

/// `holdfast config explain`: the value of each namespace in the order of inheritance
pub async fn explain(
    context: &Context,
    namespace: &NamespacePath,
    key: &ConfigKey,
    client: Option<ClientId>,
) -> Result<(), Failure> {
    let query = ExplainQuery { client, ..ExplainQuery::default() };
    let layers = match context.rows_with(routes::VALUE_EXPLAIN, &[&context.org, namespace, key], &query).await
    {
        Ok(layers) => layers,
        Err(failure) => return Err(explain_missing(context, failure, namespace, "list").await),
    };
    let headings = ["NAMESPACE", "STATE", "VALUE", "SINCE"];
    output::list(context.form, &layers, &headings, "no namespace has this key", |layer| {
        let (value, since) = match &layer.value {
            Some(row) => (value_cell(row), format!("version {}, release {}", row.version, row.release)),
            None => (String::new(), String::new()),
        };
        vec![layer.namespace.to_string(), layer.effect.as_str().to_owned(), value, since]
    });
    Ok(())
}

/// `holdfast config history` of a key, newest first
pub async fn versions(context: &Context, namespace: &NamespacePath, key: &ConfigKey) -> Result<(), Failure> {
    let rows = match context.rows(routes::VALUE_HISTORY, &[&context.org, namespace, key]).await {
        Ok(rows) => rows,
        Err(failure) => return Err(explain_missing(context, failure, namespace, "list").await),
    };
    let none = format!("{namespace} never had a value of its own for {key}");
    let headings = ["VERSION", "RELEASE", "TIME", "BY", "CHANGE", "TYPE", "BYTES", "SHA-256"];
    output::list(context.form, &rows, &headings, &none, |row| {
        vec![
            row.version.to_string(),
            row.release.to_string(),
            output::time(row.at),
            row.by.name.clone(),
            row.became.to_string(),
            or_dash(row.kind),
            row.bytes.to_string(),
            or_dash(row.sha256.as_deref().map(|hash| hash.chars().take(12).collect::<String>())),
        ]
    });
    Ok(())
}

/// `holdfast config history` of a namespace, newest first
pub async fn releases(context: &Context, namespace: &NamespacePath) -> Result<(), Failure> {
    let rows = context.rows(routes::PUBLICATIONS, &[&context.org, namespace]).await?;
    let none = format!("{namespace} has no release yet");
    let headings = ["RELEASE", "TIME", "BY", "KEYS", "CHANGE", "NOTE"];
    output::list(context.form, &rows, &headings, &none, |row: &PublicationRow| {
        let note = match &row.break_glass {
            Some(why) => format!("not approved: {why}"),
            None => row.note.clone(),
        };
        vec![
            row.release.to_string(),
            output::time(row.at),
            row.by.name.clone(),
            row.keys.to_string(),
            or_dash(row.change.map(output::handle)),
            note,
        ]
    });
    Ok(())
}

/// `holdfast config diff`
pub async fn diff(context: &Context, args: DiffArgs) -> Result<(), Failure> {
    let lines = match args.what.parse::<NamespacePath>() {
        Ok(namespace) => {
            let rows = compare(context, &namespace, args.from, args.to).await?;
            if !context.form.is_text() {
                output::json(&rows);
                return Ok(());
            }
            difference(&rows)
        }
        Err(_) => {
            let view = change_id::view(context, Some(&args.what), Purpose::Show).await?;
            if !context.form.is_text() {
                output::json(&view.edits);
                return Ok(());
            }
            config_display::difference(&view)
        }
    };

    if lines.is_empty() {
        output::note("There is no difference.");
    }
    lines.iter().for_each(|line| output::line(line));
    Ok(())
}

/// Compares two releases; by default the latest with the one before.
pub async fn compare(
    context: &Context,
    namespace: &NamespacePath,
    from: Option<u32>,
    to: Option<u32>,
) -> Result<Vec<ComparedRow>, Failure> {
    let query = CompareQuery { from, to, cursor: None };
    match context.rows_with(routes::COMPARE, &[&context.org, namespace], &query).await {
        Ok(rows) => Ok(rows),
        Err(failure) => Err(explain_missing(context, failure, namespace, "history").await),
    }
}

/// The difference between two releases, for people.
pub fn difference(rows: &[ComparedRow]) -> Vec<String> {
    let mut lines = Vec::new();
    for row in rows {
        let before = row.before.as_ref().map(Side::from);
        let after = row.after.as_ref().map(Side::from);
        lines.extend(config_display::lines(&row.key, before, after));
    }
    lines
}
