//! `holdfast cluster recover`: creates a new cluster from the disk of one server, after a permanent loss of quorum.
//!
//! ```text
//!   explained, confirmed ─► journal ─► recovering/: plan, peer/ ─► recovery of the log ─► peer/, member.toml
//!         nothing has changed │ still a server of the old cluster │ of the new cluster; any start continues
//! ```
//!
//! Invariants:
//! - until the log belongs to the new cluster, the data directory is unchanged; from then on the plan lists the remaining
//!   steps, and the same command or the next start of the server completes them.
//! - nothing that the servers of the old cluster trust is reused: cluster, node, certificate authority and certificate are
//!   new. The old authority is kept under another name.

use super::guarded::{check_reason, check_token, confirm, facts, hex, position_json};
use crate::{
    commands::confirm::{ReasonArgs, quoted},
    failure::Failure,
    output::Form,
    roles::{
        database::{self, DatabaseArgs},
        offline_log::{journal_failure, log_failure, position},
        recovery_plan::{
            DONE, PLAN, PLAN_VERSION, Plan, STAGE, execute, failed, finish_interrupted, io_error_at, plan_of,
            record_execution, record_in_journal, settings, stage,
        },
    },
};
use clap::Args;
use holdfast_api::{Code, Explained, Override};
use holdfast_domain::{Actor, Confirmation, Confirmed};
use holdfast_log::{
    cluster::postgres::{self, Stored, Target},
    wal::{self, Position},
};
use holdfast_os::{Clock as _, Disk, OsRandom, Random as _, RealDisk, SystemClock};
use holdfast_server::{Ended, Journal};
use holdfast_types::{EventId, NodeId};
use serde_json::json;
use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The overridden invariants, and the text that acknowledges each.
const RISKS: [(&str, &str); 2] = [
    ("acked_is_durable", "what only other members have is lost"),
    ("one_authority", "no other member runs or will run"),
];

#[derive(Clone, Debug, Args)]
pub struct RecoverArgs {
    /// The data directory of the remaining server with the longest log; it must not be running. With --log, its log
    /// is replaced by the one in that database, and it may be empty
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    #[command(flatten)]
    pub why: ReasonArgs,
    #[command(flatten)]
    pub database: DatabaseArgs,
}

/// Recovers from a lost quorum by turning this server into a new cluster with one member. The user must confirm this.
pub async fn run(args: RecoverArgs, form: Form) -> Result<(), Failure> {
    let RecoverArgs { data_dir, mut why, database } = args;
    crate::prerelease_data::check(&data_dir)?;

    // A recovery needs a reason, unless it is only explained.
    why.complete(form)?;
    check_reason(&why.reason, "holdfast cluster recover --help")?;
    if why.reason.trim().is_empty() && !why.confirm.explain {
        let what = "an action that overrides invariants needs a reason";
        return Err(Failure::usage(what, "holdfast cluster recover --data-dir DIR --reason TEXT"));
    }

    // Finish an interrupted recovery first, so that the directory is in a known state.
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    finish_interrupted(&data_dir)?;
    let earlier_recovery = plan_of(&data_dir, &data_dir.join(DONE))?;

    if database.is_given() {
        let stored_target = settings(&data_dir)?.postgres;
        let target = database.target(stored_target)?.expect("a database was given");
        return from_database(&disk, &data_dir, target, earlier_recovery, why, form).await;
    }

    // If the command is repeated with the token of the earlier recovery, only print the result again.
    let given_token = why.confirm.confirm.as_ref();
    let is_repeated = earlier_recovery.is_some_and(|plan| given_token == Some(&plan.token));
    if !is_repeated {
        let explained = explain(&log_position(&disk, &data_dir)?);
        let dir = quoted(&data_dir.display().to_string());
        let reason = quoted(&why.reason);
        let command = format!("holdfast cluster recover --data-dir {dir} --reason {reason}");
        if !confirm_with_risks(form, &explained, &why, &command)? {
            return Ok(());
        }
        let database_target = None;
        recover(&disk, &data_dir, &explained.token, why.reason, database_target)?;
    }

    print(form, &data_dir, &log_position(&disk, &data_dir)?);
    Ok(())
}

fn log_position(disk: &Arc<dyn Disk>, data_dir: &Path) -> Result<Position, Failure> {
    wal::position(disk, &data_dir.join("log")).map_err(|error| log_failure(&error))
}

/// Has a recovery confirmed. Returns false if it was only explained. A script must acknowledge the risks with flags.
fn confirm_with_risks(
    form: Form,
    explained: &Explained,
    why: &ReasonArgs,
    command: &str,
) -> Result<bool, Failure> {
    if !confirm(form, explained, &why.confirm, command)? {
        return Ok(false);
    }
    if why.confirm.confirm.is_some() {
        check_acknowledgements(&why.confirm.acknowledge)?;
    }
    Ok(true)
}

/// Recovers a cluster from the log in the PostgreSQL database `target`.
///
/// This copies the log from the database into `data_dir`, recovers the copy under a new cluster id, and writes the
/// result back to the database. No server can use the database in the meantime. If `earlier_recovery` is the same
/// recovery, only the last step is repeated.
async fn from_database(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    target: Target,
    earlier_recovery: Option<Plan>,
    why: ReasonArgs,
    form: Form,
) -> Result<(), Failure> {
    let expected_cluster = None;
    let needs_write_access = false;
    let Some(stored) =
        postgres::check(&target, expected_cluster, needs_write_access).await.map_err(database::failure)?
    else {
        return Err(Failure::usage("this database holds no log", "--log URL"));
    };
    let own_log = log_position(disk, data_dir).ok();

    // The command repeats the earlier recovery if it has that recovery's token and names the same database. That
    // database has the old cluster's id until the recovered log is written back, and the new id afterwards.
    let given_token = &why.confirm.confirm;
    let is_repeated = earlier_recovery.is_some_and(|plan| {
        let has_same_token = *given_token == Some(database_token(&plan.old_cluster, plan.old_end));
        let is_same_database = stored.cluster == plan.old_cluster || stored.cluster == plan.cluster;
        has_same_token && is_same_database
    });
    if !is_repeated {
        if let Some(own_log) = &own_log
            && own_log.cluster != stored.cluster
        {
            let what = format!(
                "the directory is of cluster {}, the database of {}",
                own_log.cluster, stored.cluster
            );
            let hint =
                "check the URL, or name an empty directory; to finish a recovery: holdfast log copy --to URL";
            return Err(Failure::new(Code::Conflict, what, hint));
        }

        let explained = explain_for_database(&stored, own_log.as_ref());
        let command = database_command(data_dir, &target, &why.reason);
        if !confirm_with_risks(form, &explained, &why, &command)? {
            return Ok(());
        }

        replace_log(disk, data_dir, &target, &stored.cluster).await?;
        let copied_log = log_position(disk, data_dir)?;
        recover(disk, data_dir, &confirmation_token(&copied_log), why.reason, Some(&target))?;
    }

    // Write the recovered log back to the database.
    holdfast_server::cluster::copy_log(data_dir, Some(target)).await.map_err(database::failure)?;
    crate::roles::server::warn_without_master_key(data_dir);
    print(form, data_dir, &log_position(disk, data_dir)?);
    Ok(())
}

/// The command line of a recovery from a database, without the confirmation and without the password.
fn database_command(data_dir: &Path, target: &Target, reason: &str) -> String {
    let dir = quoted(&data_dir.display().to_string());
    let url = quoted(target.url());
    let reason = quoted(reason);
    let password = match (&target.password, &target.password_file) {
        (Some(_), _) => " --log-password-file FILE".to_owned(),
        (None, Some(file)) if !file.starts_with(data_dir) => {
            format!(" --log-password-file {}", quoted(&file.display().to_string()))
        }
        (None, _) => String::new(),
    };
    format!("holdfast cluster recover --data-dir {dir} --log {url}{password} --reason {reason}")
}

/// Copies the database's log beside the server's, and swaps them. The server's is kept.
async fn replace_log(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    target: &Target,
    cluster: &str,
) -> Result<(), Failure> {
    disk.create_dir(data_dir).map_err(|error| failed(data_dir, &error))?;
    let _no_server_runs = Journal::open(disk, data_dir).map_err(|error| journal_failure(&error))?;

    let log_dir = data_dir.join("log");
    let copy_dir = data_dir.join("log-of-database");
    let now = SystemClock.now();
    let _left_by_an_earlier_run = fs::remove_dir_all(&copy_dir);
    let node = NodeId::from_parts(now, OsRandom.u128());
    wal::Wal::create_member(disk, &copy_dir, cluster, node).map_err(|error| failed(data_dir, &error))?;
    postgres::copy_from(&copy_dir, target, || Ok(())).await.map_err(database::failure)?;

    if log_dir.exists() {
        let kept_dir = data_dir.join(format!("log-before-{}", now.as_ms()));
        fs::rename(&log_dir, kept_dir)
            .map_err(io_error_at(&log_dir))
            .map_err(|why| failed(data_dir, &why))?;
    }
    fs::rename(&copy_dir, &log_dir).map_err(io_error_at(&copy_dir)).map_err(|why| failed(data_dir, &why))?;
    disk.sync_dir(data_dir).map_err(|error| failed(data_dir, &error))
}

/// Names the log in a database and its last event.
fn database_token(cluster: &str, end: EventId) -> String {
    format!("rec_{cluster}_{end}")
}

/// Describes the effects of a recovery from a database, for the user to confirm. `own` is the position of this server's
/// copy of the log, if it has a copy.
fn explain_for_database(stored: &Stored, own: Option<&Position>) -> Explained {
    let Stored { cluster, end } = stored;
    let local_copy = match own {
        Some(own) => {
            format!("this server's copy ends at event {}, and is kept as log-before-…", own.tail.event)
        }
        None => "this server has no copy that shows which".to_owned(),
    };
    Explained {
        act: format!("cluster recover {cluster} from its database"),
        will: vec![
            format!(
                "This creates a new cluster with one server from the log in the database, up to {}.",
                position(end)
            ),
            "The log gets a new id, so nodes keep their plans until you run: holdfast cluster adopt --reason TEXT"
                .to_owned(),
            "A new certificate authority and certificate are created, and the old ones are kept.".to_owned(),
        ],
        touches: vec!["This changes the database and this data directory.".to_owned()],
        irreversible: vec![
            format!("Acknowledged writes that the database lacks are lost; {local_copy}."),
            format!(
                "Servers of cluster {cluster} cannot use the database any more. They must join again, empty."
            ),
        ],
        invariants: Vec::new(),
        overrides: overrides(),
        facts: json!({ "database": position_json(end), "copy": own.map(|own| position_json(&own.tail)) }),
        token: database_token(cluster, end.event),
        expires_ms: 0,
    }
}

fn overrides() -> Vec<Override> {
    RISKS
        .map(|(invariant, typed)| Override { invariant: invariant.to_owned(), type_this: typed.to_owned() })
        .into()
}

/// Records the user's confirmation in the audit journal, and runs the recovery.
///
/// If `target` is given, the new cluster keeps its log in that database.
fn recover(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    confirmed_token: &str,
    reason: String,
    target: Option<&Target>,
) -> Result<(), Failure> {
    // Opening the journal locks the directory. Until then a server could still write to the log, so check that the log
    // still ends at the position that the user has confirmed.
    let (journal, _) = Journal::open(disk, data_dir).map_err(|error| journal_failure(&error))?;
    let old_log = log_position(disk, data_dir)?;
    check_token(confirmed_token, &confirmation_token(&old_log))?;

    let mut settings = settings(data_dir)?;
    let now = SystemClock.now();
    if let Some(target) = target {
        // Save the database setting first. After an interruption, a server must not start on its embedded log.
        settings.postgres = Some(target.clone());
        settings.save(data_dir).map_err(database::failure)?;
    }

    let plan = Plan {
        version: PLAN_VERSION,
        token: confirmed_token.to_owned(),
        cluster: format!("{:032x}", OsRandom.u128()),
        node: NodeId::from_parts(now, OsRandom.u128()),
        old_cluster: old_log.cluster.clone(),
        old_node: old_log.node,
        old_end: old_log.tail.event,
        keeps_database: target.is_some(),
        why: Confirmed {
            actor: Actor::System,
            kind: Confirmation::Offline,
            acknowledged: RISKS.iter().map(|(invariant, _)| (*invariant).to_owned()).collect(),
            reason,
            at: now,
        },
    };

    // Record the confirmation before the log is changed, and the outcome afterwards.
    record_in_journal(&journal, data_dir, &plan, &old_log.tail, Ended::Confirmed, plan.why.reason.clone())?;

    let result = stage(data_dir, &plan).and_then(|()| execute(disk, data_dir, &plan, &settings));
    match result {
        Ok(new_log) => record_execution(&journal, data_dir, &plan, &new_log),
        Err(why) => {
            let _best_effort =
                record_in_journal(&journal, data_dir, &plan, &old_log.tail, Ended::Failed, why.to_string());
            remove_stage_without_plan(data_dir);
            return Err(failed(data_dir, &why));
        }
    }
    Ok(())
}

/// Removes the folder of a recovery that failed before it wrote its plan. Such a folder has no meaning, so it may also
/// stay.
fn remove_stage_without_plan(data_dir: &Path) {
    let stage_dir = data_dir.join(STAGE);
    if matches!(plan_of(data_dir, &stage_dir.join(PLAN)), Ok(None)) {
        let _removed = fs::remove_dir_all(&stage_dir);
    }
}

/// Describes the effects of a recovery from this server's own log, for the user to confirm.
fn explain(log: &Position) -> Explained {
    let Position { cluster, node, tail, committed, .. } = log;
    let unconfirmed_entries = tail.index.get() - committed.index.get();
    Explained {
        act: format!("cluster recover {node}"),
        will: vec![
            format!("This creates a new cluster with one server from this log, up to {}.", position(tail)),
            format!(
                "The whole log counts as committed, although that is unknown for the last {unconfirmed_entries} entries."
            ),
            "A new certificate authority and certificate are created, and the old ones are kept.".to_owned(),
            "The next epoch opens, which lifts a fence.".to_owned(),
        ],
        touches: vec![format!("Only the disk of the server {node} of cluster {cluster} changes.")],
        irreversible: vec![
            "Writes that were acknowledged after this position are lost, unless no other server has a longer log."
                .to_owned(),
            "So run this with --explain on every remaining server, and choose the highest (epoch, index)."
                .to_owned(),
            format!(
                "Servers of cluster {cluster} cannot talk to the new one. They must join it again, empty."
            ),
        ],
        invariants: Vec::new(),
        overrides: overrides(),
        facts: facts(tail, committed),
        token: confirmation_token(log),
        expires_ms: 0,
    }
}

/// Names the action, the node and the end of its log.
fn confirmation_token(log: &Position) -> String {
    format!("rec_{}_{}_{}", log.node, log.tail.index, &hex(&log.tail)[..16])
}

fn check_acknowledgements(typed: &[String]) -> Result<(), Failure> {
    let mut invariants = Vec::new();
    let mut flags = Vec::new();
    for (invariant, text) in RISKS {
        if !typed.iter().any(|typed| typed == text) {
            invariants.push(invariant);
            flags.push(format!("--acknowledge {}", quoted(text)));
        }
    }
    if invariants.is_empty() {
        return Ok(());
    }

    let what =
        format!("this overrides {} without an acknowledgement; nothing was done", invariants.join(" and "));
    let hint = format!("the same command with {}", flags.join(" "));
    Err(Failure::new(Code::ConfirmationRequired, what, hint))
}

fn print(form: Form, data_dir: &Path, log: &Position) {
    let Position { cluster, node, tail, .. } = log;
    let json = json!({ "cluster": cluster, "node": node, "tail": position_json(tail) });
    form.result(&json, || {
        let end = position(tail);
        let chain = hex(tail);
        format!(
            "{node} is the only server of the new cluster {cluster}\nits log ends at {end}, chain {chain}"
        )
    });
    form.note(&format!("start it: holdfast server --data-dir {}", data_dir.display()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_override_requires_exact_acknowledgement() {
        let typed = RISKS.map(|(_, text)| text.to_owned());
        assert!(check_acknowledgements(&typed).is_ok());
        assert!(check_acknowledgements(&typed[..1]).is_err_and(|failure| failure.exit == 5));
        assert!(check_acknowledgements(&["yes".to_owned(), typed[1].clone()]).is_err());
    }
}
