//! `holdfast cluster repair-backups`: separates the backups of several clusters in one place.
//!
//! The token names the listed backups and their clusters, so it is valid for nothing else.

use super::{
    guarded::confirm,
    log_backup::{failed, open_existing, verify_failure},
};
use crate::{
    args::KeyArgs,
    commands::confirm::{ConfirmArgs, quoted},
    failure::Failure,
    output::{self, Form},
};
use clap::Args;
use holdfast_api::{Code, Explained, InvariantProof};
use holdfast_backup::{Id, Origin, RepairError, RepairPlan};
use serde_json::json;

#[derive(Clone, Debug, Args)]
pub struct RepairBackupsArgs {
    /// The backups: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "PLACE")]
    pub to: String,
    #[command(flatten)]
    pub key: KeyArgs,
    /// The cluster that keeps the destination. It is needed if the key decrypts backups of several clusters
    #[arg(long, value_name = "CLUSTER")]
    pub owner: Option<String>,
    #[command(flatten)]
    pub confirm: ConfirmArgs,
}

/// Repairs a destination that holds the backups of several clusters. After a confirmation, the backups of one cluster
/// stay, and those of each other cluster move to a separate path.
pub async fn run(args: RepairBackupsArgs, form: Form) -> Result<(), Failure> {
    let store = open_existing(&args.to)?;
    let key = args.key.read().await?;
    let plan = holdfast_backup::plan_repair(&store, &key, args.owner.as_deref())
        .await
        .map_err(|error| repair_failure(&error))?;

    let to = &args.to;
    let owner = &plan.owner;
    if plan.is_done() {
        form.result(&json!({ "cluster": owner, "copied_bytes": 0 }), || {
            format!("{to} has only backups of cluster {owner}: nothing to repair")
        });
        return Ok(());
    }

    if !confirm(form, &explain(to, &plan), &args.confirm, &command_line(&args))? {
        return Ok(());
    }
    let copied =
        holdfast_backup::repair(&store, &key, &plan).await.map_err(|error| repair_failure(&error))?;

    let paths: Vec<String> = plan.others.iter().map(|group| join_path(to, &group.to)).collect();
    let json = json!({ "cluster": owner, "others": paths, "copied_bytes": copied.bytes });
    form.result(&json, || format!("{to} has only backups of cluster {owner} again"));
    for path in &paths {
        form.note(&format!("backups of another cluster are now in {path}"));
    }
    Ok(())
}

/// The command line of this repair, without the confirmation.
fn command_line(args: &RepairBackupsArgs) -> String {
    let mut command = format!("holdfast cluster repair-backups --to {}", quoted(&args.to));
    if let Some(file) = &args.key.key_file {
        command.push_str(&format!(" --key-file {}", quoted(&file.display().to_string())));
    }
    if let Some(key_command) = &args.key.key_command {
        command.push_str(&format!(" --key-command {}", quoted(key_command)));
    }
    if let Some(owner) = &args.owner {
        command.push_str(&format!(" --owner {}", quoted(owner)));
    }
    command
}

fn join_path(root: &str, within: &str) -> String {
    format!("{}/{within}", root.trim_end_matches('/'))
}

/// The row of the explanation about the backups of one cluster.
fn fact_row(origin: &Origin, backups: &[Id], destination: &str) -> serde_json::Value {
    let first = backups.first().map(|id| output::time(id.time()));
    let last = backups.last().map(|id| output::time(id.time()));
    json!({ "name": origin.to_string(), "backups": backups.len(), "first": first, "last": last, "to": destination })
}

/// Describes which backups stay at the destination `to` and where the others will be moved, for the user to confirm.
fn explain(to: &str, plan: &RepairPlan) -> Explained {
    let RepairPlan { owner, backups, marked: owner_mark, others } = plan;
    let present_owner = match owner_mark {
        Some(mark) => format!("cluster {} (since {})", mark.cluster, mark.since),
        None => "none".to_owned(),
    };

    let mut rows = vec![fact_row(&Origin::Cluster(owner.clone()), backups, "stay")];
    let mut effects = vec![
        format!("This verifies the latest backup of cluster {owner}, and changes nothing if it is damaged."),
        format!("It assigns {to} to cluster {owner}; now it belongs to {present_owner}."),
    ];
    for group in others {
        let origin = &group.of;
        rows.push(fact_row(origin, &group.backups, &group.to));

        let count = group.backups.len();
        let path = join_path(to, &group.to);
        effects
            .push(format!("It will move {count} backups {origin} to {path}, where they can still be used."));
    }

    Explained {
        act: format!("cluster repair-backups {to}"),
        will: effects,
        touches: vec!["No server is affected. A server of this cluster continues its backups there.".into()],
        irreversible: Vec::new(),
        invariants: vec![InvariantProof {
            name: "no backup is lost".to_owned(),
            proven_by: "each object is verified at its new location before it is deleted at the old one"
                .to_owned(),
        }],
        overrides: Vec::new(),
        facts: json!(rows),
        token: format!("place_{}", plan.digest()),
        expires_ms: 0,
    }
}

fn repair_failure(error: &RepairError) -> Failure {
    match error {
        RepairError::Backup(error) => verify_failure(error),
        RepairError::Several { .. } => {
            failed(error, "--owner CLUSTER with the cluster that owns the destination")
        }
        RepairError::NotThere { .. } => {
            let next = "the same command without --owner names the clusters there";
            Failure::new(Code::NotFound, error.to_string(), next)
        }
    }
}
