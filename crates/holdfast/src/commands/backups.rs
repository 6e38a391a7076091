//! `backups`: one store for the log, pushed images and volumes. `list` and `recover` work without a server.

use super::{
    confirm::{self, Action, OptionalReasonArgs, quoted},
    volumes::backup_store,
    write_progress,
};
use crate::{
    args::declarations::{Enables, Uses},
    context::Context,
    failure::Failure,
    output,
};
use clap::{Args, Subcommand};
use holdfast_api::{BackupStoreRequest, StoredVolume, routes};
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub enum BackupsVerb {
    /// Show the store, and what the loss of a machine would cost
    #[command(add = Uses::READ)]
    Show,
    /// Back up the log, secrets, pushed images and volumes to one store, and print its recovery key once
    #[command(add = Uses::WRITE)]
    Enable(EnableArgs),
    #[cfg(feature = "roles")]
    #[command(flatten)]
    Offline(crate::commands::offline::recover_from_backups::RecoveryVerb),
}

#[derive(Debug, Args)]
pub struct EnableArgs {
    /// s3://BUCKET/PREFIX with the usual AWS_… variables, or a directory that every server and node has
    url: String,
    /// A file with the recovery key, as from `openssl rand -base64 32` [default: the present one, or a new one]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Change the URL or the recovery key
    #[arg(long)]
    #[arg(add = Enables::Confirmation)]
    replace: bool,
    /// Give the access key to this node alone; its backups then go below URL/volumes/NODE_ID
    #[arg(long, value_name = "NODE", conflicts_with = "replace")]
    node: Option<String>,
    /// Do not try the store or the key
    #[arg(long)]
    skip_check: bool,
    #[command(flatten)]
    why: OptionalReasonArgs,
}

/// Runs the verbs of `backups` that ask a server.
pub async fn run(context: &Context, verb: Option<BackupsVerb>) -> Result<(), Failure> {
    if let Some(BackupsVerb::Enable(args)) = verb {
        return enable(context, args).await;
    }

    let status = context.read(routes::BACKUPS, &[]).await?;
    context.form.print(&status, || {
        output::line(&format!("store: {}", status.store.as_deref().unwrap_or("none")));
        output::line(&holdfast_api::loss_text(&status.losses));
        for problem in &status.problems {
            output::line(&problem.what);
            output::line(&format!("  next: {}", problem.hint));
        }
    });
    Ok(())
}

/// Sets the store for all backups of the cluster. If the server generates a recovery key, prints that key.
async fn enable(context: &Context, args: EnableArgs) -> Result<(), Failure> {
    let EnableArgs { url, key_file, replace, node, skip_check, why } = args;
    let request =
        BackupStoreRequest { node, skip_check, ..backup_store::request(&url, key_file.as_deref())? };

    // Replacing a store is a guarded action, which must be confirmed.
    if replace {
        let key_flag = match key_file {
            Some(file) => format!(" --key-file {}", quoted(&file.to_string_lossy())),
            None => String::new(),
        };
        let skip_flag = if skip_check { " --skip-check" } else { "" };
        let command = format!("backups enable {}{key_flag}{skip_flag} --replace", quoted(&url));
        let path = routes::BACKUPS_REPLACE.path().to_owned();
        let mut action = Action::for_request(&command, path, &why.reason);
        action.body["store"] = json!(request);
        return confirm::run(context, action, why.confirm).await;
    }

    let done = context.write(routes::BACKUPS_SET, &[], &request).await?;
    if done.receipt.result.secret.is_some() {
        context.form.note(
            "The recovery key below opens every backup and every secret, and it is shown only now. Keep it somewhere \
             other than these servers. Keep the address of the backups with it, and the access key if they are in a bucket.",
        );
        let summary = output::sentence(done.receipt.result.summary.as_deref().unwrap_or("done"));
        let summary = format!("{summary}\nYour recovery key is:");
        return write_progress::finish_with(context, None, done, &summary).await;
    }

    // The response has no new key. Unless the user has supplied a key, explain how to set one.
    let has_supplied_key = request.password.is_some();
    if !has_supplied_key && done.is_recovered {
        output::note(
            "the answer was lost; if it had a new key, set one of your own with --key-file and --replace",
        );
    } else if !has_supplied_key {
        context.form.note(
            "the recovery key is unchanged; if you have lost it, set a new one with --key-file and --replace",
        );
    }
    write_progress::print_receipt(context, done).await
}

/// Sorts repositories by the names of their volumes, and makes a table of them.
pub fn volume_table(rows: &mut [StoredVolume]) -> String {
    if rows.is_empty() {
        return "no backups of volumes\n".to_owned();
    }
    rows.sort_by(|left, right| (&left.label, left.newest).cmp(&(&right.label, right.newest)));
    let rows: Vec<Vec<String>> = rows.iter().map(volume_cells).collect();
    output::columns(&["VOLUME", "SIZE", "BACKUPS", "NEWEST", "NEWEST PROVEN", "REPOSITORY"], &rows)
}

fn volume_cells(volume: &StoredVolume) -> Vec<String> {
    let label = if volume.label.is_empty() { None } else { Some(&volume.label) };
    let repository = match &volume.error {
        Some(why) => format!("{}: {why}", volume.repository),
        None => volume.repository.clone(),
    };
    vec![
        output::or_dash(label),
        output::or_dash(volume.size),
        volume.backups.to_string(),
        output::or_dash(volume.newest.map(output::time)),
        output::or_dash(volume.proven.map(output::time)),
        repository,
    ]
}
