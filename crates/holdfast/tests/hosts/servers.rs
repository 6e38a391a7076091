//! From one machine to three servers, with the commands that `nodes join-token` prints.

use crate::{apps::large_tempdir, support::PROGRAM};
use holdfast_testkit::{Cli, Hosts, Outcome, Process, net::Direction};
use std::{fs, path::Path, process::Command};

/// `holdfast` on a machine, as the owner, with the API of that machine.
pub(super) fn as_owner(hosts: &Hosts, program: &Path, index: usize, pin: &str, line: &str) -> Outcome<Cli> {
    let saved = fs::read_to_string(hosts.dir().join("context-h0.toml")).expect("the owner's context");
    let saved: toml::Table = saved.parse().expect("TOML");
    let mut command = hosts.program(index, program);
    command.env("HOLDFAST_TOKEN", saved["token"].as_str().expect("a token"));
    command.env("HOLDFAST_SERVER", format!("https://{}:7070#{pin}", hosts.host(index).address()));
    Cli::run(command.args(line.split(' ')), "")?.executed()
}

fn role(hosts: &Hosts, index: usize, line: &str) -> Command {
    let mut command = hosts.program(index, PROGRAM);
    let name = Hosts::name(index);
    command.args(line.split(' ')).args(["--name", name.as_str(), "--data-dir", name.as_str()]);
    command
}

/// Starts the roles of a machine, and waits until they print `text`.
fn start(hosts: &Hosts, index: usize, line: &str, text: &str) -> Outcome<Process> {
    let mut process = Process::start(hosts.dir(), &Hosts::name(index), &mut role(hosts, index, line))?;
    let log = process.log().to_owned();
    process
        .wait_until(text, Hosts::TIMEOUT, || fs::read_to_string(&log).ok()?.contains(text).then_some(()))?;
    Ok(process)
}

fn join_command(hosts: &Hosts, roles: &str) -> Outcome<String> {
    let printed = hosts.run(&["nodes", "join-token", "--roles", roles])?.stdout;
    let command = printed.lines().find_map(|line| line.strip_prefix("sudo holdfast ")).expect("a command");
    Ok(format!("{command} --foreground"))
}

#[test]
fn each_further_server_joins_with_one_command() -> Outcome {
    let dir = large_tempdir();
    let mut hosts = Hosts::new(Path::new(PROGRAM), dir.path(), 3)?;
    let up = "up --acme-directory off --node-lease 30s --trusted-proxies 198.51.100.0/24";
    let _first = start(&hosts, 0, up, "holdfast is up")?;
    hosts.run(&["config", "namespaces", "create", "shop", "--direct", "yes"])?;
    hosts.run(&["config", "set", "shop", "a=hunter2", "--type", "secret"])?;
    let long_lived = hosts.cli(&["nodes", "join-token", "--roles", "server", "--expires-in", "2h"])?;
    assert!(long_lived.code != 0 && long_lived.stderr.contains(" 1h"), "{long_lived:?}");

    hosts.wait("the first edge", || hosts.json(&["nodes"]).ok()?[0]["edge_acknowledged"].as_u64())?;
    let command = join_command(&hosts, "server,agent,edge")?;
    assert!(command.contains(" --trusted-proxies 198.51.100.0/24 "), "{command}");
    let _second = start(&hosts, 1, &command, "the server is ready: a standby")?;
    let read =
        |index: usize, file: &str| fs::read_to_string(hosts.data(index).join(file)).unwrap_or_default();
    assert!(!read(0, "master.key").is_empty() && read(1, "master.key") == read(0, "master.key"));
    assert!(read(1, "server.toml").contains("acme-directory = \"off\""), "{}", read(1, "server.toml"));
    let pin = hosts.json(&["cluster", "status"])?["fingerprint"].as_str().expect("a fingerprint").to_owned();
    let first_url = format!("{}#{pin}", hosts.url());
    hosts.wait("its node to learn the first server", || {
        read(1, "agent/servers").contains(&first_url).then_some(())
    })?;

    let replayed = Cli::run(&mut role(&hosts, 2, &command), "")?;
    assert!(replayed.code != 0 && replayed.stderr.contains("unknown, used"), "{replayed:?}");
    assert!(hosts.run(&["audit", "--json"])?.stdout.contains("unknown, used"));
    assert!(read(2, "master.key").is_empty());

    // Two voters would accept no write now.
    hosts.host(1).cut(Direction::Both);
    hosts.run(&["config", "set", "shop", "b=1"])?;
    hosts.host(1).heal();

    let _third = start(&hosts, 2, &join_command(&hosts, "server")?, "the server is ready")?;
    hosts.wait("three voters", || {
        let status = hosts.json(&["cluster", "status"]).ok()?;
        (status["members"].as_array()?.iter().filter(|row| row["votes"] == true).count() == 3).then_some(())
    })?;
    super::overlay::confirm(&hosts, &["nodes", "disable", "h1"])?;
    let removal =
        hosts.wait("the node to stop", || hosts.run(&["nodes", "remove", "h1", "--explain"]).ok())?;
    assert!(removal.stdout.contains("holdfast cluster remove h1"), "{removal:?}");

    hosts.kill(0)?;
    hosts.wait("a secret to be written without the first machine", || {
        as_owner(&hosts, Path::new(PROGRAM), 2, &pin, "config set shop c=hunter3 --type secret")
            .ok()
            .map(drop)
    })
}
