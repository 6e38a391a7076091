//! `holdfast join` on a machine with the package: the roles run in `holdfast-node.service`.
//!
//! The package starts `holdfast.service`, a cluster of one machine, which holds the same ports. It is turned off only if
//! it was never used, and only after the enrolment has succeeded. Its data stays: the node has a directory of its own.

use super::{JOIN_READY_TIMEOUT, Join, member, ready};
use crate::{
    args::Global,
    context::{Context, DEFAULT_SERVER},
    failure::Failure,
    files, output,
    roles::{config_file, identity::Identity},
};
use clap::{ArgMatches, parser::ValueSource};
use holdfast_api::{ClientError, Code, routes};
use std::{
    fs::DirBuilder,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};
use toml::{Table, Value};

const UNIT: &str = "holdfast-node.service";
/// The unit that the package starts.
const SINGLE: &str = "holdfast.service";
/// The units of single roles, each with an identity of its own.
const ROLES: [&str; 2] = ["holdfast-agent.service", "holdfast-edge.service"];
/// The unit of a server alone.
const SERVER: &str = "holdfast-server.service";
/// The settings of [`SINGLE`].
const SINGLE_CONFIG_FILE: &str = "/etc/holdfast/up.toml";
const CONFIG_FILE: &str = "/etc/holdfast/node.toml";
const DATA_DIR: &str = "/var/lib/holdfast/node";
/// Exists if systemd runs: sd_booted(3).
const SYSTEMD: &str = "/run/systemd/system";
/// Flags that the unit sets, or that only the enrolment uses.
const NOT_SAVED: [&str; 11] = [
    "config",
    "foreground",
    "drain-in-background",
    "name",
    "label",
    "zone",
    "reserve-memory",
    "memory",
    "data-dir",
    "log",
    "log-password-file",
];
const HEADER: &str = "# Settings of holdfast-node.service: one key for each flag of `holdfast join` (man holdfast-join).\n\
    # After a change: systemctl restart holdfast-node. Apps go on running.\n\n";

/// Checks that the service can be set up, and gives its data directory.
pub(super) fn prepare(given: &ArgMatches, data_dir: &Path) -> Result<PathBuf, Failure> {
    if !Path::new(SYSTEMD).is_dir() || systemctl(&["cat", UNIT]).is_err() {
        let what = format!("there is no {UNIT}: the package is not installed, or systemd does not run");
        return Err(Failure::cannot_start(what, Some("the same command with --foreground")));
    }
    if !rustix::process::geteuid().is_root() {
        return Err(Failure::cannot_start(
            "only root can start services",
            Some("the same command with sudo"),
        ));
    }

    let dir = if given.value_source("data_dir") == Some(ValueSource::DefaultValue) {
        saved(CONFIG_FILE)?.get("data-dir").and_then(Value::as_str).unwrap_or(DATA_DIR).into()
    } else {
        data_dir.to_owned()
    };
    // systemd closes the directory only when the service starts. A user who got in before could hold its locks later.
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
    created.map_err(|error| Failure::local(format!("{} cannot be created: {error}", dir.display())))?;
    Ok(dir)
}

/// Enrols this machine, starts the service, and waits until the node is ready.
pub(super) async fn join(join: &Join<'_>) -> Result<(), Failure> {
    let mut conflicting_units = ROLES.to_vec();
    if join.has_server {
        conflicting_units.push(SERVER);
    }
    if let Some(unit) = conflicting_units.into_iter().find(|unit| is_active_or_enabled(unit)) {
        let what = format!("this machine is in a cluster already: it runs {unit}");
        let next = format!("to replace that: systemctl disable --now {unit}, then the same command");
        return Err(Failure::new(Code::Conflict, what, next));
    }

    // Installing the package starts a single-machine cluster. That cluster is turned off below, so refuse to go on if
    // it has ever been used.
    let runs_own_cluster = is_active_or_enabled(SINGLE);
    if runs_own_cluster && let Err(why) = check_unused().await {
        let what = format!("this machine runs a cluster of its own in {SINGLE}, and {why}");
        let next =
            "to turn it off and keep its data: systemctl disable --now holdfast, then the same command";
        return Err(Failure::new(Code::Conflict, what, next));
    }

    // Skip the check of the ports if a Holdfast service is running, because that service holds the ports itself.
    let is_holdfast_running = runs_own_cluster || is_active_or_enabled(UNIT);
    if !is_holdfast_running {
        join.check_ports()?;
    }

    let identity = join.enrol().await?;
    save(join, identity.as_ref())?;

    if runs_own_cluster {
        systemctl(&["disable", "--now", SINGLE])?;
        output::note(&format!(
            "{SINGLE} was never used and is turned off; its data stays in /var/lib/holdfast"
        ));
    }
    systemctl(&["enable", UNIT])?;
    systemctl(&["restart", UNIT])?;

    report_when_ready(join, identity).await
}

/// Waits for the server and then for the node. The result of the command is the node, or the server if there is no
/// node.
async fn report_when_ready(join: &Join<'_>, identity: Option<Identity>) -> Result<(), Failure> {
    let within = join.global.timeout.unwrap_or(JOIN_READY_TIMEOUT);
    let form = join.global.form();

    if join.has_server {
        let server = member::wait(join, within).await?;
        match identity {
            Some(_) => form.note(&member::text(&server)),
            None => form.result(&server, || member::text(&server)),
        }
    }

    let Some(identity) = identity else { return Ok(()) };
    let node = ready::wait(&join.with_own_server(identity), &join.machine.data_dir, within).await?;
    form.print(&node, || output::raw(format!("{}\n", ready::text(&node)).as_bytes()));
    Ok(())
}

/// Whether a unit runs, or starts at the next boot.
fn is_active_or_enabled(unit: &str) -> bool {
    ["is-active", "is-enabled"].into_iter().any(|question| systemctl(&[question, "--quiet", unit]).is_ok())
}

/// Checks that the single-machine cluster on this machine has never been used. The error is a clause for the user that
/// says what the cluster contains, or why it could not be checked.
async fn check_unused() -> Result<(), String> {
    let settings = saved(SINGLE_CONFIG_FILE).map_err(|failure| cannot_check(&failure.problem.detail))?;
    let dir = Path::new(settings.get("data-dir").and_then(Value::as_str).unwrap_or("/.holdfast"));

    // The storage pool's image file exists only while the pool holds a volume.
    if dir.join("agent/pool/pool.img").exists() {
        return Err("that has volumes".to_owned());
    }
    // If there is no event log, the server has never started, for example because its port was taken.
    if !dir.join("log").exists() {
        return Ok(());
    }

    let local = Global { server: Some(DEFAULT_SERVER.to_owned()), ..Global::default() };
    let Context { client, org, .. } =
        Context::new(&local).map_err(|failure| cannot_check(&failure.problem.detail))?;
    let apps = client.rows(routes::APPS, &[&org]).await;
    let namespaces = client.rows(routes::NAMESPACES, &[&org]).await;
    let orgs = client.rows(routes::ORGS, &[]).await;
    let users = client.rows(routes::MEMBERS, &[]).await;
    let nodes = client.rows(routes::NODES, &[]).await;
    let cluster = client.read(routes::CLUSTER, &[]).await;

    // A new cluster has one org, one node and one server.
    check_absent("apps", apps.map(|rows| !rows.is_empty()))?;
    check_absent("configuration", namespaces.map(|rows| !rows.is_empty()))?;
    check_absent("other orgs", orgs.map(|rows| rows.len() > 1))?;
    check_absent("users", users.map(|rows| !rows.is_empty()))?;
    check_absent("other nodes", nodes.map(|rows| rows.len() > 1))?;
    check_absent("other servers", cluster.map(|status| status.members.len() > 1))
}

fn check_absent(what: &str, is_present: Result<bool, ClientError>) -> Result<(), String> {
    match is_present {
        Ok(true) => Err(format!("that has {what}")),
        Ok(false) => Ok(()),
        // The org may not exist yet.
        Err(error) if error.code() == Some(Code::NotFound) => Ok(()),
        Err(error) => Err(cannot_check(&error.to_string())),
    }
}

fn cannot_check(why: &str) -> String {
    format!("whether that is in use cannot be checked ({why})")
}

fn systemctl(arguments: &[&str]) -> Result<(), Failure> {
    let why = match Command::new("systemctl").args(arguments).stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };

    let what = format!("`systemctl {}` failed: {}", arguments.join(" "), why.trim());
    Err(Failure::cannot_start(what, Some("journalctl -u holdfast-node -n 20; then the same command")))
}

/// The settings of a service; empty if it has no file yet.
fn saved(file: &str) -> Result<Table, Failure> {
    match std::fs::read_to_string(file) {
        Ok(text) => text.parse().map_err(|error: toml::de::Error| invalid_settings(file, error.message())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Table::new()),
        Err(error) => Err(invalid_settings(file, &error.to_string())),
    }
}

fn invalid_settings(file: &str, why: &str) -> Failure {
    Failure::usage(format!("{file}: {why}"), "correct or delete that file")
}

/// Adds the flags of this run to the settings of the service.
fn save(join: &Join<'_>, identity: Option<&Identity>) -> Result<(), Failure> {
    let mut table = saved(CONFIG_FILE)?;
    table.extend(settings(&join.machine.given));
    table.insert("data-dir".into(), join.machine.data_dir.to_string_lossy().as_ref().into());
    if let Some(identity) = identity {
        table.insert("server".into(), identity.server.as_str().into());
    }
    let written = files::replace_private(Path::new(CONFIG_FILE), &format!("{HEADER}{table}"));
    written.map_err(|error| Failure::local(format!("{CONFIG_FILE} cannot be written: {error}")))
}

/// The given flags as keys of the service's file.
fn settings(given: &ArgMatches) -> Table {
    let mut table = config_file::table("join", given);
    table.retain(|flag, _| !NOT_SAVED.contains(&flag));
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory as _;

    #[test]
    fn the_service_gets_the_flags_of_its_roles_and_never_the_token() {
        let line = "holdfast join https://10.0.0.1:7070 --token hf_secret --zone a --roles edge --tls-listen [::]:443 \
                    --public-address 192.0.2.1 --public-address 2001:db8::1 --registry-auth auth.json \
                    --microvm-dir guests --emulate-microvms --log postgres://ann:secret@db/log";
        let matches = Cli::command().try_get_matches_from(line.split(' ')).expect("valid");
        let mut table = settings(matches.subcommand_matches("join").expect("join"));
        for (key, end) in [("registry-auth", "/auth.json"), ("microvm-dir", "/guests")] {
            let path = table.remove(key).expect("saved");
            assert!(path.as_str().is_some_and(|path| path.starts_with('/') && path.ends_with(end)), "{path}");
        }
        assert_eq!(table.remove("emulate-microvms"), Some(Value::Boolean(true)));
        let expected = "public-address = '192.0.2.1,2001:db8::1'\nroles = 'edge'\ntls-listen = '[::]:443'";
        assert_eq!(table, expected.parse::<Table>().expect("TOML"));
    }
}
