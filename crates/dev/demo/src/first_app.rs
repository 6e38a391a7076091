//! `make up`: runs Holdfast with `examples/hello` until Ctrl-C, for a user who wants to look around.

use crate::{
    scenario::{heading, indent},
    secret::random_secret,
};
use holdfast_testkit::{
    Builder, Cli, Failure, OWNER, Outcome, Platform, Registry, get_from_host, wait_for, wait_for_interrupt,
};
use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/hello");
const BASE_IMAGE: &str = "busybox:stable";
const HOST: &str = "hello.localhost";
const USER: &str = "admin";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts everything below `dir`, and stops it after Ctrl-C.
pub fn run(binary: &Path, dir: &Path) -> Outcome {
    let mut platform = Platform::new(binary, dir)?;
    heading(&format!("making {BASE_IMAGE} from this machine's BusyBox, so that Docker Hub is not needed"));
    let registry = Registry::start(dir)?;
    registry.add_stand_in(BASE_IMAGE)?;
    let builder = Builder::new(dir)?;
    builder.use_mirror(&registry)?;

    heading("starting server, agent and edge");
    platform.start()?;
    let password = random_secret()?;
    let create_user = ["users", "create", USER, "--role", "owner"];
    let stdin = format!("{password}\n");
    platform.cli_as(OWNER, &create_user, &stdin)?.executed()?;
    let command_line = write_command_line(binary, &platform, &builder)?;

    heading("in examples/hello: holdfast apply --yes");
    let mut apply = platform.program(&command_line);
    let applied = Cli::run(apply.args(["apply", "--yes"]).current_dir(EXAMPLE), "")?.executed()?;
    println!("{}", indent(&applied.stdout));
    let port = platform.http_port();
    wait_for("the app to answer", ANSWER_TIMEOUT, || {
        get_from_host(port, HOST, "/", Duration::from_secs(3)).ok().filter(|answer| answer.status == 200)
    })?;

    println!("\nHoldfast is running.\n");
    println!("  app           http://{HOST}:{port}");
    println!("  console       {}", platform.url());
    println!("  user          {USER}");
    println!("  password      {password}");
    println!("  command line  sudo {} status --app hello", command_line.display());
    println!("\nPress Ctrl-C to stop Holdfast and remove everything.");
    wait_for_interrupt();
    heading("stopping");
    platform.stop()
}

/// Writes a script that runs `holdfast` with this server's context and with the builder that has the base image.
fn write_command_line(binary: &Path, platform: &Platform, builder: &Builder) -> Outcome<PathBuf> {
    let own = [("HOLDFAST_CONFIG", platform.context()), ("XDG_CACHE_HOME", platform.dir().join("cache"))];
    let variables = own.into_iter().chain(builder.env().map(|(name, value)| (name, PathBuf::from(value))));
    let exports: Vec<String> =
        variables.map(|(name, value)| format!("export {name}={}", quoted(&value))).collect();
    let script = format!("#!/bin/sh\n{}\nexec {} \"$@\"\n", exports.join("\n"), quoted(binary));
    let path = platform.dir().join("holdfast");
    fs::write(&path, script)
        .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))
        .map_err(|error| Failure::new(format!("write {}", path.display()), error))?;
    Ok(path)
}

/// Quotes a path for the shell.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}
