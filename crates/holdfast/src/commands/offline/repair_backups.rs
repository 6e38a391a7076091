//! `holdfast cluster repair-backups`: separates the backups of several clusters in one place.
//!
//! The token names the listed backups and their clusters, so it is valid for nothing else.

use super::{
    guarded::confirm,
    log_backup::{existing, failed, verify_failure},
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

/// Shows the backups of each cluster, asks, and separates them.
pub async fn run(args: RepairBackupsArgs, form: Form) -> Result<(), Failure> {
    let store = existing(&args.to)?;
    let key = args.key.read().await?;
    let found = holdfast_backup::plan_repair(&store, &key, args.owner.as_deref()).await;
    let found = found.map_err(|error| repair_failure(&error))?;
    let to = &args.to;
    let owner = &found.owner;
    if found.is_done() {
        form.result(&json!({ "cluster": owner, "copied_bytes": 0 }), || {
            format!("{to} has only backups of cluster {owner}: nothing to repair")
        });
        return Ok(());
    }
    let given = [
        ("--key-file", args.key.key_file.as_ref().map(|file| file.display().to_string())),
        ("--key-command", args.key.key_command.clone()),
        ("--owner", args.owner.clone()),
    ];
    let mut command = format!("holdfast cluster repair-backups --to {}", quoted(to));
    for (flag, value) in given.into_iter().filter_map(|(flag, value)| Some((flag, value?))) {
        command.push_str(&format!(" {flag} {}", quoted(&value)));
    }
    if !confirm(form, &explained(to, &found), &args.confirm, &command)? {
        return Ok(());
    }
    let copied =
        holdfast_backup::repair(&store, &key, &found).await.map_err(|error| repair_failure(&error))?;
    let paths: Vec<String> = found.others.iter().map(|share| join_path(to, &share.to)).collect();
    let json = json!({ "cluster": owner, "others": paths, "copied_bytes": copied.bytes });
    form.result(&json, || format!("{to} has only backups of cluster {owner} again"));
    if form.is_text() {
        paths.iter().for_each(|path| output::note(&format!("backups of another cluster are now in {path}")));
    }
    Ok(())
}

fn join_path(root: &str, within: &str) -> String {
    format!("{}/{within}", root.trim_end_matches('/'))
}

fn explained(to: &str, found: &RepairPlan) -> Explained {
    let RepairPlan { owner, backups, marked, others } = found;
    let marked = marked.as_ref().map(|marked| format!("cluster {} (since {})", marked.cluster, marked.since));
    let row = |of: &Origin, backups: &[Id], path: &str| {
        let time = |id: Option<&Id>| id.map(|id| output::time(id.time()));
        let first = time(backups.first());
        let last = time(backups.last());
        json!({ "name": of.to_string(), "backups": backups.len(), "first": first, "last": last, "to": path })
    };
    let mut rows = vec![row(&Origin::Cluster(owner.clone()), backups, "stay")];
    rows.extend(others.iter().map(|share| row(&share.of, &share.backups, &share.to)));
    let mut will = vec![
        format!("This verifies the latest backup of cluster {owner}, and changes nothing if it is damaged."),
        format!(
            "It assigns {to} to cluster {owner}; now it belongs to {}.",
            marked.as_deref().unwrap_or("none")
        ),
    ];
    will.extend(others.iter().map(|share| {
        let count = share.backups.len();
        let to = join_path(to, &share.to);
        format!("It will move {count} backups {} to {to}, where they can still be used.", share.of)
    }));
    Explained {
        act: format!("cluster repair-backups {to}"),
        will,
        touches: vec!["No server is affected. A server of this cluster continues its backups there.".into()],
        irreversible: Vec::new(),
        invariants: vec![InvariantProof {
            name: "no backup is lost".to_owned(),
            proven_by: "each object is verified at its new location before it is deleted at the old one"
                .to_owned(),
        }],
        overrides: Vec::new(),
        facts: json!(rows),
        token: format!("place_{}", found.digest()),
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
