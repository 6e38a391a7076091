//! Which command uses which global flags. Typing another one is an error, before the command does anything.
//!
//! Only the command line counts: variables, the saved context, the manifest and `--config` files apply to many commands.
//! A command that is not in [`USES`] takes only [`SERVER`], and fails a test.

use crate::{args::is_typed, cli::Cli, failure::Failure};
use clap::{ArgMatches, Command, CommandFactory as _};
use holdfast_types::EventId;
use std::ffi::OsString;

/// The flags of a command that asks a server.
const SERVER: &str = "server context token timeout json verbose";
const READ: &str = "server context token timeout json verbose wide stale";
const WRITE: &str = "server context token timeout json verbose request-id";
/// The flags of a command that works on this machine.
const LOCAL: &str = "json";
const WAIT: &str = "wait no-wait";
const ORG: &str = "org";
const APP: &str = "org app";
const ENV: &str = "org app env";

/// Global flags, and the commands that use them. A command with one of its own flags (`cluster fence --data-dir`) is
/// another mode of it. A command whose subcommand is optional is listed without it too.
const USES: &[(&[&str], &str)] = &[
    (&[], "help, completion, manual, schema"),
    (&[LOCAL], "server, resolver, builder"),
    (&[LOCAL, "app"], "init"),
    (&[LOCAL, "server"], "agent, edge"),
    (&[LOCAL, "context token timeout"], "up"),
    (&[LOCAL, "server token timeout"], "join"),
    (&[LOCAL, "wide"], "contexts, contexts list, consent, consent list"),
    (&[LOCAL], "contexts use, contexts rename, contexts remove, contexts share"),
    (&[LOCAL], "consent give, consent withdraw"),
    (&[LOCAL, "server token"], "contexts add"),
    (&[LOCAL, "server context timeout request-id"], "login"),
    (&[WRITE], "logout"),
    (&[READ], "whoami, version, images, audit, audit verify, requests show, views, views list"),
    (&[SERVER, "wide"], "views verify"),
    (&[SERVER], "requests void, views rebuild, secrets rotate-key"),
    (&[LOCAL], "audit verify --data-dir, log verify, log cat, log export, log copy, log migrate"),
    (&[READ, "app env"], "events"),
    (&[READ], "wait ready, wait EVENT"),
    (&[READ, ENV], "status, explain, ps, top, logs, releases, wait, apply --plan"),
    (&["server context token json", ENV], "exec, shell, port-forward, db shell, db export, db import"),
    (&[READ, ENV], "db, db list"),
    (&[SERVER, ENV], "db url, db rotate-password"),
    (&[WRITE, ENV, WAIT], "db restore, db upgrade"),
    (&[WRITE, ENV], "run"),
    (&[READ, ENV], "git, git show, git logs, git webhook"),
    (&[WRITE, ENV, WAIT], "git connect, git deploy, git approve"),
    (&[WRITE, ENV], "git pause, git resume, git revoke, git disconnect"),
    (&[WRITE, ENV, WAIT], "apply, deploy, restart, rollback"),
    (&[WRITE, ENV, WAIT], "scale, stop, start"),
    (&[READ, ENV], "memory, memory list"),
    (&[SERVER, ENV, WAIT], "memory fit"),
    (&[READ, ORG], "apps, apps list, apps show, routes, routes list, dns, doctor"),
    (&[READ, ENV], "tasks, tasks list, tasks runs, tasks logs"),
    (&[WRITE, ENV, WAIT], "tasks start"),
    (&[WRITE, ENV], "tasks stop, tasks confirm, tasks pause, tasks resume"),
    (&[READ, ENV], "routes grants, open"),
    (&[READ], "domain, domain show"),
    (&[WRITE], "domain set, domain unset"),
    (&[WRITE, ENV], "routes grant, routes withdraw"),
    (&[WRITE, ORG], "apps delete"),
    (&[READ, WRITE, ENV, WAIT], "undelete"),
    (&[READ, APP], "envs, envs list, images --pushed"),
    (&[WRITE, APP], "envs delete, images --remove"),
    (&[READ, ORG], "certs, certs list"),
    (&[WRITE, ORG], "certs upload, certs renew, certs delete"),
    (&[READ], "nodes, nodes list, nodes links"),
    (&[WRITE, WAIT], "nodes drain"),
    (&[WRITE], "nodes label, nodes set, nodes activate, nodes rotate-key, nodes join-token"),
    (&[WRITE], "nodes disable, nodes confirm-lost, nodes remove, nodes revoke"),
    (&[READ, ENV], "vars, vars list"),
    (&[WRITE, ENV, WAIT], "vars set, vars unset"),
    (&[READ, ENV], "secrets, secrets list, secrets history"),
    (&[WRITE, ENV], "secrets show"),
    (&[WRITE, ENV, WAIT], "secrets set, secrets unset, secrets rollback"),
    (&[READ, ENV], "volumes, volumes list, volumes show, volumes copy-out"),
    (&[SERVER, ENV], "volumes copy-in"),
    (&[WRITE, ENV], "volumes grow, volumes delete, volumes trust"),
    (&[WRITE, ENV, WAIT], "volumes create, volumes attach, volumes detach, volumes restore"),
    (&[WRITE, ENV, WAIT], "volumes snapshot, volumes backup, volumes verify"),
    (&[READ], "backups, backups show"),
    (&[WRITE], "backups enable"),
    (&[LOCAL, "wide"], "backups list"),
    (&[LOCAL], "backups recover"),
    (&[READ, ORG], "volumes store, volumes store show, volumes store list"),
    (&[WRITE, ORG], "volumes store set"),
    (&[READ], "tokens, tokens list, users, users list, orgs, orgs list"),
    (&[WRITE], "orgs create"),
    (&[READ, APP], "quotas, quotas list"),
    (&[WRITE, APP], "quotas set, quotas unset"),
    (&[READ, ORG], "microvms, microvms list"),
    (&[WRITE, ENV], "microvms require, microvms clear"),
    (&[WRITE, ENV], "tokens create, tokens grant, users create, users grant, users revoke"),
    (&[WRITE], "tokens revoke, users link, users unlink, users set, users delete, users password"),
    (&[READ], "users second-factor status"),
    (&[WRITE], "users second-factor recovery-codes, users second-factor disable, users second-factor reset"),
    (&[WRITE, ORG], "users second-factor require"),
    (&[READ, ORG], "registries, registries list"),
    (&[WRITE, ORG], "registries login, registries logout, registries import"),
    (&[READ, ORG], "webhooks, webhooks list, webhooks deliveries, channels, channels list"),
    (&[WRITE, ORG], "webhooks create, webhooks delete, webhooks key, webhooks test, webhooks retry"),
    (&[WRITE, ORG], "channels create, channels test, channels delete"),
    (&[LOCAL], "setup"),
    (&[LOCAL, "server context token"], "setup --join"),
    (&[WRITE, WAIT], "upgrade, upgrade rollback"),
    (&[SERVER, "wide wait"], "upgrade status"),
    (&[WRITE], "upgrade stop, upgrade finalise"),
    (&[READ], "cluster status"),
    (&[WRITE], "cluster join-token, cluster snapshot, cluster adopt, cluster remove"),
    (&[WRITE], "cluster promote, cluster handover, cluster fence, cluster restore-tail"),
    (&[WRITE, WAIT], "cluster backup"),
    (&[LOCAL], "cluster init, cluster join, cluster recover, cluster fence --data-dir"),
    (&[LOCAL], "cluster backup --to, cluster restore, cluster drill, cluster repair-backups"),
    (&[READ, ORG], "config get, config list, config explain, config history, config diff, config export"),
    (&[READ, ORG], "config changes, config change show, config clients, config rollout show"),
    (&[READ, ORG], "config watch, config render, config exec, config import --dry-run, config schema"),
    (&[READ, ORG], "config namespaces, config namespaces list, config namespaces show"),
    (&[READ, WRITE, ORG], "config rollout stages"),
    (&[WRITE, ORG], "config get --reveal, config set, config unset, config rollback, config import"),
    (&[WRITE, ORG], "config draft, config edit, config submit, config comment, config withdraw"),
    (&[WRITE, ORG], "config approve, config reject, config schedule, config publish, config break-glass"),
    (&[WRITE, ORG], "config rollout promote, config rollout pause, config rollout resume"),
    (&[WRITE, ORG], "config rollout abort, config schema --set, config schema --inherit"),
    (&[WRITE, ORG], "config namespaces create, config namespaces set, config namespaces delete"),
];

/// Flags of a command that it uses only with one of some others: the command, the flags, the others.
const NEEDS: &[(&str, &str, &str)] = &[
    ("undelete", "explain confirm reason", "purge"),
    ("db restore", "explain confirm reason", "in-place"),
    ("volumes store set", "explain confirm reason", "replace"),
    ("backups enable", "explain confirm reason", "replace"),
    ("config schema", "explain confirm reason", "set inherit"),
    ("cluster backup", "data-dir", "to"),
];

/// Refuses a command line with a flag that its command would ignore.
///
/// # Errors
/// It has such a flag. Other errors of the command line are reported when it is parsed again.
pub fn check(line: &[OsString]) -> Result<(), Failure> {
    let cli = Cli::command();
    let globals = global_flags(&cli);
    let Ok(matches) = cli.try_get_matches_from(line) else { return Ok(()) };
    let mut words = Vec::new();
    let mut own = &matches;
    while let Some((word, below)) = own.subcommand() {
        words.push(word);
        own = below;
    }
    let path = words.join(" ");
    let help = format!("holdfast help {path}");
    for (_, flags, others) in NEEDS.iter().filter(|(command, ..)| *command == path) {
        let typed = |flags: &'static str| flags.split(' ').find(|flag| is_typed(own, flag));
        if let (Some(flag), None) = (typed(flags), typed(others)) {
            let others = others.replace(' ', " or --");
            let what = format!("`holdfast {path}` uses --{flag} only with --{others}; nothing was done");
            return Err(Failure::usage(what, help));
        }
    }
    let command = with_mode(&path, own);
    let used = used_by(&command);
    let is_ignored = |flag: &&String| is_typed(&matches, flag) && !used.contains(&flag.as_str());
    let Some(flag) = globals.iter().find(is_ignored) else { return Ok(()) };
    let what = format!("`holdfast {command}` does not use --{flag}; nothing was done");
    Err(Failure::usage(what, format!("the same command without --{flag} (see {help})")))
}

/// The global flags that a command uses.
pub(super) fn used_by(command: &str) -> Vec<&'static str> {
    let sets = declared().find(|(name, _)| *name == command).map_or(&[SERVER][..], |(_, sets)| sets);
    sets.iter().flat_map(|set| set.split(' ')).collect()
}

/// The global flags that a command uses by itself or in one of its modes. A mere group of commands uses none.
pub(super) fn used_by_any_mode(path: &str) -> Vec<&'static str> {
    let modes = declared().filter(|(name, _)| name.split(" --").next() == Some(path));
    modes.flat_map(|(name, _)| used_by(name)).collect()
}

fn declared() -> impl Iterator<Item = (&'static str, &'static [&'static str])> {
    USES.iter().flat_map(|&(sets, names)| names.split(", ").map(move |name| (name, sets)))
}

fn global_flags(cli: &Command) -> Vec<String> {
    let globals = cli.get_arguments().filter(|flag| flag.is_global_set());
    globals.filter_map(|flag| flag.get_long().map(str::to_owned)).collect()
}

/// The name of a command in [`USES`].
fn with_mode(path: &str, own: &ArgMatches) -> String {
    if path == "wait" {
        return match own.get_one::<String>("what").map(String::as_str) {
            Some("ready") => "wait ready",
            Some(what) if what.parse::<EventId>().is_ok() => "wait EVENT",
            _ => path,
        }
        .to_owned();
    }
    let is_mode =
        |name: &&str| name.split_once(" --").is_some_and(|(of, flag)| of == path && is_typed(own, flag));
    declared().map(|(name, _)| name).find(is_mode).unwrap_or(path).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::tests::samples;

    /// The message for a refused line.
    fn refusal(line: &str) -> Option<String> {
        let line: Vec<OsString> = ["holdfast"].into_iter().chain(line.split(' ')).map(Into::into).collect();
        let failure = check(&line).err()?;
        assert_eq!(failure.exit, 2);
        Some(failure.problem.detail.clone())
    }

    /// Everything that can be run, also what is hidden.
    fn runnable(command: &Command, path: &str) -> Vec<String> {
        let own = (!command.is_subcommand_required_set()).then(|| path.trim().to_owned());
        let below = |verb: &Command| runnable(verb, &format!("{path} {}", verb.get_name()));
        own.into_iter().chain(command.get_subcommands().flat_map(below)).collect()
    }

    #[test]
    fn every_command_declares_its_global_flags() {
        let cli = Cli::command();
        let all = runnable(&cli, "");
        let globals = global_flags(&cli);
        let count = |command: &str| declared().filter(|(name, _)| *name == command).count();
        let missing: Vec<&String> = all.iter().filter(|command| count(command) != 1).collect();
        assert!(missing.is_empty(), "not exactly once in `USES`: {missing:?}");
        for (name, _) in declared() {
            let command = name.split(" --").next().unwrap_or_default();
            assert!(name.starts_with("wait ") || all.iter().any(|known| known == command), "{name}");
            assert!(used_by(name).iter().all(|flag| globals.iter().any(|known| known == flag)), "{name}");
        }
    }

    #[test]
    fn every_command_refuses_a_scope_that_it_does_not_use() {
        let mut refused = 0;
        for line in samples() {
            assert_eq!(refusal(line), None, "{line}");
            let Some(message) = refusal(&format!("--env staging {line}")) else { continue };
            let command = line.split(' ').next().unwrap_or_default();
            assert!(message.starts_with(&format!("`holdfast {command}")), "{line}: {message}");
            assert!(message.contains("--env"), "{line}: {message}");
            refused += 1;
        }
        assert!(refused > 100, "only {refused} samples refuse --env");
    }

    #[test]
    fn refusal_names_flag_and_command() {
        for (line, expected) in [
            ("nodes drain one --app shop", "`holdfast nodes drain` does not use --app"),
            ("--env staging apps delete shop", "`holdfast apps delete` does not use --env"),
            ("members --app shop list", "`holdfast users list` does not use --app"),
            ("config set shop a=1 --no-wait", "`holdfast config set` does not use --no-wait"),
            ("scale web=1 --stale", "`holdfast scale` does not use --stale"),
            ("ps --request-id 01JD0000000000000000000001", "`holdfast ps` does not use --request-id"),
            ("wait ready --app shop", "`holdfast wait ready` does not use --app"),
            ("server --token x", "`holdfast server` does not use --token"),
            (
                "cluster fence --data-dir d --server x",
                "`holdfast cluster fence --data-dir` does not use --server",
            ),
            (
                "volumes store set /b --explain",
                "`holdfast volumes store set` uses --explain only with --replace",
            ),
            (
                "config schema shop --reason x",
                "`holdfast config schema` uses --reason only with --set or --inherit",
            ),
        ] {
            assert_eq!(refusal(line), Some(format!("{expected}; nothing was done")));
        }
        for line in [
            "cluster fence --server x",
            "wait converged --app shop --timeout 5s",
            "config get shop a --reveal --request-id 01JD0000000000000000000001",
            "config exec shop -- program --app other",
            "volumes store set /b --replace --explain",
        ] {
            assert_eq!(refusal(line), None, "{line}");
        }
    }
}
