//! `holdfast config export`

use super::file_formats::{self, Format, Values, write_folder};
use crate::{context::Context, failure::Failure, files::replace, output};
use clap::Args;
use holdfast_api::{ValueBody, ValueRow, ValuesQuery, config_display::Side};
use holdfast_types::{NamespacePath, ValueKind};
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub struct ExportArgs {
    /// The namespace
    pub namespace: NamespacePath,
    /// A directory or a file, or - for standard output
    #[arg(default_value = "-")]
    pub to: PathBuf,
    /// The format [default: from the name of the file]
    #[arg(long)]
    pub format: Option<Format>,
    /// Only export the namespace's own values, not inherited ones
    #[arg(long)]
    pub own: bool,
    /// Export the effective values at this release
    #[arg(long, value_name = "N")]
    pub release: Option<u32>,
    /// Replace an existing file or an earlier export
    #[arg(long)]
    pub replace: bool,
}

/// Exports the effective values of a namespace.
pub async fn run(context: &Context, args: ExportArgs) -> Result<(), Failure> {
    let ExportArgs { namespace, to, format, own: skips_inherited, release, replace } = args;
    let is_stdout = to.as_os_str() == "-";
    let format = match (format, is_stdout) {
        (Some(Format::Dir), true) => {
            return Err(Failure::usage(
                "a directory cannot be written to standard output",
                "name a directory",
            ));
        }
        (Some(format), _) => format,
        (None, true) => Format::Json,
        (None, false) => format_of(&to)?,
    };

    let query = ValuesQuery { release, ..ValuesQuery::default() };
    let rows = context.client.values(&[&context.org, &namespace], &query).await.map_err(Failure::of_read)?;
    let mut values = Values::new();
    for row in rows {
        let is_inherited = row.from != namespace;
        if skips_inherited && is_inherited {
            continue;
        }
        if row.kind == ValueKind::Secret {
            output::note(&format!("note: {} is left out, because it is a secret", row.key));
            continue;
        }
        values.insert(row.key.clone(), body(row));
    }

    if format == Format::Dir {
        write_folder(&to, &values, replace)?;
    } else {
        let written = file_formats::write(&values, format)?;
        for loss in &written.losses {
            output::note(&format!("note: {loss}"));
        }
        if is_stdout {
            output::raw(&written.bytes);
            return Ok(());
        }
        write_file(&to, &written.bytes, replace)?;
    }

    let destination = to.display().to_string();
    let bytes = values.values().map(|body| Side::from(body).bytes().len()).sum::<usize>();
    context.form.result(&json!({ "to": destination, "values": values.len(), "bytes": bytes }), || {
        format!("{} values, {bytes} bytes, in {destination}", values.len())
    });
    Ok(())
}

/// The format from the name; without an extension it is a directory.
fn format_of(to: &Path) -> Result<Format, Failure> {
    match (file_formats::format_of(to), to.extension()) {
        (Some(format), _) => Ok(format),
        (None, None) => Ok(Format::Dir),
        (None, Some(_)) => {
            let what = format!("cannot detect the format of {} from its name", to.display());
            Err(Failure::usage(what, "--format dir, json, yaml, toml or dotenv"))
        }
    }
}

fn body(row: ValueRow) -> ValueBody {
    let description = Some(row.description);
    let tags = Some(row.tags);
    ValueBody { kind: Some(row.kind), value: row.value, description, tags }
}

/// Writes a file in one step: readers see the old or the new content.
fn write_file(to: &Path, bytes: &[u8], replace: bool) -> Result<(), Failure> {
    if !replace && to.symlink_metadata().is_ok() {
        let what = format!("{} exists", to.display());
        return Err(Failure::usage(what, "the same command with --replace"));
    }
    replace::replace(to, bytes)
        .map(drop)
        .map_err(|error| Failure::local(format!("{} cannot be written: {error}", to.display())))
}
