//! `volumes store`: where the volumes of an org are backed up to.

use crate::{
    args::declarations::{Enables, Uses},
    commands::{
        backups,
        confirm::{self, Action, OptionalReasonArgs, quoted},
        write_progress,
    },
    context::Context,
    failure::Failure,
    output,
};
use clap::{Args, Subcommand};
use holdfast_api::{BackupStoreRequest, SecretText, routes};
use holdfast_formats::without_line_end;
use holdfast_types::limits;
use serde_json::json;
use std::{
    collections::BTreeMap,
    io::Read as _,
    path::{Path, PathBuf},
};

#[derive(Debug, Subcommand)]
pub enum StoreVerb {
    /// Show the backup store
    #[command(add = Uses::READ | Uses::ORG)]
    Show,
    /// List what the store holds by app and volume, also backups that this cluster has no record of
    #[command(add = Uses::READ | Uses::ORG)]
    List,
    /// Set the backup store; endpoint, region and credentials of S3 are taken from the AWS_… variables
    #[command(add = Uses::WRITE | Uses::ORG)]
    Set(SetArgs),
}

#[derive(Debug, Args)]
pub struct SetArgs {
    /// s3://BUCKET/PREFIX, or a directory that each node has
    url: String,
    /// A file with the org's password, which opens all repositories [default: the present one, or a new one that is printed once]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Change the URL or the password although the store holds backups
    #[arg(long)]
    #[arg(add = Enables::Confirmation)]
    replace: bool,
    /// Give the access key to this node alone; its backups then go below URL/NODE_ID
    #[arg(long, value_name = "NODE", conflicts_with = "replace")]
    node: Option<String>,
    /// Do not try the store or the password, as for a directory that only the nodes have
    #[arg(long)]
    skip_check: bool,
    #[command(flatten)]
    why: OptionalReasonArgs,
}

/// Runs `volumes store`.
pub(super) async fn run(context: &Context, verb: Option<StoreVerb>) -> Result<(), Failure> {
    match verb.unwrap_or(StoreVerb::Show) {
        StoreVerb::Show => show(context).await,
        StoreVerb::List => list(context).await,
        StoreVerb::Set(args) => set(context, args).await,
    }
}

async fn list(context: &Context) -> Result<(), Failure> {
    let mut rows = context.rows(routes::BACKUP_STORE_VOLUMES, &[&context.org]).await?;
    let table = backups::volume_table(&mut rows);
    context.form.print(&rows, || output::raw(table.as_bytes()));
    Ok(())
}

async fn show(context: &Context) -> Result<(), Failure> {
    let store = context.read(routes::BACKUP_STORE, &[&context.org]).await?;
    context.form.print(&store, || {
        let url = &store.url;
        let backups = store.backups;
        let time = output::time(store.at);
        output::line(&format!("{url}  backups: {backups}  set by {} at {time}", store.by));
        for problem in &store.problems {
            output::line(&problem.what);
            output::line(&format!("  next: {}", problem.hint));
        }
    });
    Ok(())
}

/// Sets the store to which the org's volumes are backed up. Replacing an existing store must be confirmed.
async fn set(context: &Context, args: SetArgs) -> Result<(), Failure> {
    let SetArgs { url, password_file, replace, node, skip_check, why } = args;
    let request = BackupStoreRequest { node, skip_check, ..request(&url, password_file.as_deref())? };

    if replace {
        let org = &context.org;
        let file_flag = match password_file {
            Some(file) => format!(" --password-file {}", quoted(&file.to_string_lossy())),
            None => String::new(),
        };
        let skip_flag = if skip_check { " --skip-check" } else { "" };
        let command =
            format!("volumes store set {}{file_flag}{skip_flag} --replace --org {org}", quoted(&url));
        let path = routes::BACKUP_STORE_REPLACE.filled(&[org]);
        let mut action = Action::for_request(&command, path, &why.reason);
        action.body["store"] = json!(request);
        return confirm::run(context, action, why.confirm).await;
    }

    let done = context.write(routes::BACKUP_STORE_SET, &[&context.org], &request).await?;
    if done.receipt.result.secret.is_some() {
        context.form.note(
            "The password is shown only now. Keep it outside the cluster, because every restore needs it.",
        );
    } else if request.password.is_none() && done.is_recovered {
        // The response was lost, and it may have contained a password that the server has generated.
        output::note(
            "the answer was lost; if it had a new password, set one of your own with --password-file",
        );
    }
    write_progress::print_receipt(context, done).await
}

/// The `AWS_…` variables of this process, if the URL is that of a bucket.
pub fn variables(url: &str) -> BTreeMap<String, String> {
    if !url.starts_with("s3://") {
        return BTreeMap::new();
    }

    let mut variables = BTreeMap::new();
    for name in holdfast_api::BACKUP_STORE_VARIABLES.iter() {
        if let Ok(value) = std::env::var(name) {
            variables.insert((*name).to_owned(), value);
        }
    }
    variables
}

/// The request to set a store with those variables.
pub fn request(url: &str, password_file: Option<&Path>) -> Result<BackupStoreRequest, Failure> {
    Ok(BackupStoreRequest {
        url: Some(url.to_owned()),
        password: password_file.map(password_in).transpose()?,
        credentials: variables(url).into_iter().map(|(name, value)| (name, SecretText::new(value))).collect(),
        ..BackupStoreRequest::default()
    })
}

fn password_in(file: &Path) -> Result<SecretText, Failure> {
    let mut text = String::new();
    let max_bytes = limits::REGISTRY_SECRET_BYTES as u64 + 2;
    std::fs::File::open(file).and_then(|file| file.take(max_bytes).read_to_string(&mut text)).map_err(
        |error| Failure::usage(format!("{}: {error}", file.display()), "name a file with the password"),
    )?;
    text.truncate(without_line_end(text.as_bytes()).len());
    Ok(SecretText::new(text))
}
