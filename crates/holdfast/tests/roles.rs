//! Roles as processes: startup errors, shutdown, login and TLS.

use crate::support::{
    CliExt, PROGRAM, flip_bit, free_addresses, isolated, line_with, log_segments, run, temp_dir, wait_until,
    without_cause,
};
use holdfast_api::Code;
use holdfast_golden::assert_wording;
use holdfast_os::Clock as _;
use holdfast_testkit::{Cli, Process, free_ports, kill};
use std::{
    fs,
    io::{BufRead, BufReader, Write as _},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Child, Command, Stdio},
};

/// The command line in `dir`, with arguments split at spaces.
fn command(dir: &Path, line: &str) -> Command {
    let mut command = isolated(PROGRAM, dir);
    command.args(line.split(' '));
    command
}

fn cli(dir: &Path, line: &str) -> Cli {
    run(&mut command(dir, line))
}

fn cli_with_input(dir: &Path, line: &str, input: &str) -> Cli {
    Cli::run(&mut command(dir, line), &format!("{input}\n")).expect("the program runs")
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("it exists").permissions().mode() & 0o777
}

/// A server that ends with the test.
struct Server {
    child: Child,
    token: String,
}

impl Server {
    /// Starts a server, and waits for the token that it prints at its first start.
    fn start(dir: &Path, listen: &str) -> Self {
        let mut command = command(dir, &format!("server --data-dir data --listen {listen}"));
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("a server");
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("piped")).read_line(&mut line).expect("a line");
        let token = line.trim().rsplit(' ').next().unwrap_or_default().to_owned();
        assert!(token.starts_with("hf_"), "{line:?}");
        Self { child, token }
    }

    fn terminate(&mut self) {
        kill(self.child.id(), libc::SIGTERM);
        assert_eq!(self.child.wait().expect("it ends").code(), Some(0), "SIGTERM is a clean exit");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn server_provides_token_and_keeps_data_dir_private() {
    let temp = temp_dir();
    let dir = temp.path();
    let [listen, other] = free_addresses();
    let mut server = Server::start(dir, &listen);

    let context = dir.join("context.toml");
    cli(dir, "wait ready --timeout 10s").success();
    assert_eq!(mode(&context), 0o600);
    assert!(fs::read_to_string(&context).expect("saved").contains(&server.token));
    assert!(!dir.join("data/owner-token").exists(), "the token file is deleted once saved");
    cli(dir, "whoami").success();
    let printed = cli(dir, "nodes join-token").stderr;
    assert_wording!("join token of a loopback server", line_with(&printed, "--listen 0.0.0.0:7070"));

    cli(dir, &format!("server --data-dir data --listen {other}")).fails(1, &["in use by another process"]);
    let refused = cli(dir, &format!("server --data-dir other --listen {listen}")).fails(1, &["--listen"]);
    assert_wording!("port taken", without_cause(&refused.error()));

    server.terminate();
    cli(dir, "log verify --data-dir data").success();
    let text = cli(dir, "log cat --data-dir data --json").stdout;
    assert!(text.lines().next().is_some_and(|line| line.contains("\"kind\":\"cluster.created\"")), "{text}");
    assert!(!text.contains("\"hash\""), "hashes of secrets are not printed: {text}");
}

#[test]
fn server_survives_closed_output_pipe() {
    let dir = temp_dir();
    let [listen] = free_addresses();
    let mut command = command(dir.path(), &format!("server --data-dir data --listen {listen}"));
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the program runs");
    // As `holdfast server 2>&1 | head` does: its output is not read.
    drop((child.stdout.take(), child.stderr.take()));
    let mut server = Server { child, token: String::new() };
    cli(dir.path(), &format!("wait ready --timeout 20s --server http://{listen}")).success();
    // The token was saved, though it could not be printed.
    cli(dir.path(), "whoami").success();
    server.terminate();
}

#[test]
fn corrupt_log_fails_startup_with_location() {
    let dir = temp_dir();
    let [listen] = free_addresses();
    drop(Server::start(dir.path(), &listen));
    flip_bit(&log_segments(&dir.path().join("data"))[0], 8);
    cli(dir.path(), &format!("server --data-dir data --listen {listen}")).fails(1, &[".seg", "damaged"]);
    cli(dir.path(), "log verify --data-dir data").exits(1);
}

#[test]
fn unjoined_machine_prints_join_hint() {
    let dir = temp_dir();
    cli(dir.path(), "edge --data-dir edge").fails(2, &["holdfast nodes join-token"]);
    cli(dir.path(), "log verify --data-dir none").exits(4);
}

/// Runs a login with `--enrol`, and answers it as a user with an authenticator app does. Returns the recovery codes.
fn enrol(dir: &Path, login: &str, password: &str) -> Vec<String> {
    let mut command = command(dir, &format!("{login} --enrol"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("it runs");
    let mut input = child.stdin.take().expect("piped");
    writeln!(input, "{password}").expect("written");

    let mut notes = BufReader::new(child.stderr.take().expect("piped")).lines().map_while(Result::ok);
    let line = notes.find(|line| line.starts_with("Key for")).expect("a key");
    let key = line.rsplit(' ').next().expect("a word");
    let secret = holdfast_server::totp::Secret::from_base32(key).expect("Base32");
    writeln!(input, "{}", secret.code_at(holdfast_os::SystemClock.now())).expect("written");

    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.success(), "{:?}", notes.collect::<Vec<_>>());
    String::from_utf8_lossy(&output.stdout).lines().take(10).map(str::to_owned).collect()
}

#[test]
fn user_logs_in_via_cli_and_loses_access_on_removal() {
    const PASSWORD: &str = "tables of green rain";
    const NEW_PASSWORD: &str = "seven rivers in winter";
    let owner_dir = temp_dir();
    let ann_dir = temp_dir();
    let [listen] = free_addresses();
    let owner = owner_dir.path();
    let ann = ann_dir.path();
    let server = Server::start(owner, &listen);
    cli(owner, "wait ready --timeout 20s").success();
    cli_with_input(owner, "users create ann --role developer", PASSWORD).success();
    cli_with_input(owner, "users create bea --role admin", "short").exits(2);

    let url = format!("http://{listen},http://127.0.0.1:1");
    let login = format!("login ann --server {url}");
    cli_with_input(ann, &login, "not the password at all").exits(3);
    let output = cli_with_input(ann, &login, PASSWORD).success().combined();
    assert!(!output.contains(PASSWORD), "{output}");
    assert_eq!(mode(&ann.join("context.toml")), 0o600);
    cli(ann, "whoami").stdout_has(&["(ann)", "developer", "main"]);
    // The token is for all servers that were named.
    cli(ann, &format!("whoami --server {url}")).success();
    // A second login does not silently replace the token.
    cli_with_input(ann, &login, PASSWORD).exits(2);
    let changed = cli_with_input(ann, "users password", &format!("{PASSWORD}\n{NEW_PASSWORD}")).success();
    assert!(changed.combined().contains("holdfast login"), "{changed:?}");
    // A new password revokes the tokens of the old one.
    cli(ann, "whoami").exits(3);
    cli_with_input(ann, &format!("{login} --replace"), PASSWORD).exits(3);
    cli_with_input(ann, &format!("{login} --replace"), NEW_PASSWORD).success();
    cli(ann, "logout").success();
    cli(ann, "whoami").exits(3);
    cli_with_input(ann, &login, NEW_PASSWORD).success();
    // A developer cannot list tokens.
    cli(ann, "tokens").exits(3);
    // A token with a higher role than its user's stops working.
    cli(owner, "users set ann --role viewer").success();
    cli(ann, "whoami").exits(3);
    cli_with_input(ann, &format!("{login} --replace"), NEW_PASSWORD).success();
    cli(ann, "whoami").stdout_has(&["(ann)", "viewer", "main"]);
    // With a second factor, the line after the password is a code.
    let again = format!("{login} --replace");
    let recovery_codes = enrol(ann, &again, NEW_PASSWORD);
    cli(ann, "users second-factor status").stdout_has(&["Unused recovery codes: 10"]);
    cli(owner, "users").stdout_has(&["second factor"]);
    cli_with_input(ann, &again, NEW_PASSWORD).fails(2, &["second factor"]);
    let with_code = format!("{NEW_PASSWORD}\n{}", recovery_codes[0]);
    cli_with_input(ann, &again, &with_code).success();
    cli_with_input(ann, &again, &with_code).exits(3);
    cli(owner, "users second-factor reset ann").success();
    cli_with_input(ann, &again, NEW_PASSWORD).success();
    // `members` is a hidden alias of `users`.
    cli(owner, "members delete ann").success();
    cli(ann, "whoami").exits(3);
    drop(server);
    let log = cli(owner, "log cat --data-dir data --json").stdout;
    assert!(log.contains("user.removed") && !log.contains("argon2") && !log.contains(PASSWORD), "{log}");
}

#[test]
fn exposed_server_serves_tls_pinned_by_fingerprint() {
    let temp = temp_dir();
    let dir = temp.path();
    let [port] = free_ports().expect("a port");
    let server = Server::start(dir, &format!("0.0.0.0:{port}"));
    // The saved context has the fingerprint.
    cli(dir, "wait ready --timeout 20s").success();
    let saved = fs::read_to_string(dir.join("context.toml")).expect("saved");
    let pin = saved.split("sha256=").nth(1).expect("a fingerprint").split('"').next().expect("its end");
    cli(dir, "cluster status --json").stdout_has(&[&format!("sha256={pin}")]);

    // Another fingerprint, none, and plain HTTP: nothing is sent, including the token.
    let url = format!("https://127.0.0.1:{port}");
    let wrong = "ab".repeat(32);
    let pinned = format!("{url}#sha256={pin}");
    let with_token = |line: &str| run(command(dir, line).env("HOLDFAST_TOKEN", &server.token));
    let whoami = |url: &str| with_token(&format!("whoami --server {url}"));
    let refused = whoami(&format!("{url}#sha256={wrong}")).fails(6, &[&format!("sha256={pin}"), &wrong]);
    refused.has_code(Code::Unavailable).stderr_has(&["next: holdfast cluster status"]);
    assert_eq!(whoami(&url).code, 0, "the saved fingerprint is used");
    whoami(&format!("https://localhost:{port}")).fails(6, &["URL#sha256="]);
    assert_eq!(whoami(&format!("http://127.0.0.1:{port}")).code, 0, "the saved server at that address");
    assert_eq!(whoami(&format!("http://0.0.0.0:{port}")).code, 2, "plain HTTP is for loopback addresses");
    whoami(&pinned).success();

    // Clients without fingerprints trust the authority's certificate, and verify names.
    for host in ["127.0.0.1", "localhost"] {
        let flags = ["-sS", "--max-time", "20", "--cacert", "data/peer/ca.pem"];
        run(isolated("curl", dir).args(flags).arg(format!("https://{host}:{port}/health/ready"))).success();
    }

    // A machine that joins trusts the fingerprint in its join token, now and later.
    let created = with_token(&format!("nodes join-token --server {pinned} --json")).expect_json();
    let secret = created["result"]["secret"].as_str().expect("a secret");
    assert!(secret.ends_with(&format!(".sha256={pin}")), "{secret}");
    let mut edge =
        command(dir, &format!("edge --data-dir edge --name e1 --join-token {secret} --server {url}"));
    edge.args(["--tls-listen", "127.0.0.1:0", "--edge-metrics", "127.0.0.1:0"]);
    let _edge = Process::start(dir, "edge", &mut edge).expect("an edge");
    wait_until("the edge to renew its lease", || {
        let nodes = cli(dir, "nodes list").stdout;
        nodes.contains("e1") && !nodes.contains("never")
    });
    let node = fs::read_to_string(dir.join("edge/node.toml")).expect("saved");
    assert!(node.contains(&pinned), "{node}");
}

#[test]
fn completion_is_silent_when_no_server_answers() {
    let dir = temp_dir();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let server = format!("http://{}", silent.local_addr().expect("an address"));
    let complete = |line: &str| run(command(dir.path(), line).env("HOLDFAST_COMPLETE", "fish"));
    let output = complete(&format!("-- holdfast --server {server} status --app s"));
    assert_eq!((output.code, output.stdout.as_str(), output.stderr.as_str()), (0, "", ""));
    assert!(complete("-- holdfast doct").stdout.starts_with("doctor\t"));
    assert!(cli(dir.path(), "completion fish").stdout.contains("HOLDFAST_COMPLETE=fish"));
}

#[test]
fn bash_quotes_only_the_candidates_that_need_it() {
    let dir = temp_dir();
    for name in ["my shop.toml", "plain.toml"] {
        fs::write(dir.path().join(name), "").expect("written");
    }
    // The real `compopt` works only while Tab is being handled.
    let script = r#"holdfast() { "$0" "$@"; }; compopt() { echo "$@"; }; eval "$(holdfast completion bash)"
        COMP_WORDS=(holdfast apply -f "$1"); COMP_CWORD=3; COMP_TYPE=9; _holdfast holdfast "$1"; echo "${COMPREPLY[@]}""#;
    let complete = |word| run(isolated("bash", dir.path()).args(["-c", script, PROGRAM, word])).stdout;
    assert!(complete("my").ends_with("-o filenames\nmy shop.toml\n"));
    assert_eq!(complete("pl"), "+o nospace\nplain.toml\n");
}

#[test]
fn bash_completes_a_value_after_an_equals_sign() {
    let dir = temp_dir();
    fs::write(dir.path().join("plain.toml"), "").expect("written");
    let script = r#"holdfast() { "$0" "$@"; }; eval "$(holdfast completion bash)"
        COMP_WORDS=(holdfast --env = prod apply --file = pl); COMP_CWORD=7; COMP_TYPE=9
        _holdfast holdfast pl; echo "${COMPREPLY[@]}""#;
    assert_eq!(run(isolated("bash", dir.path()).args(["-c", script, PROGRAM])).stdout, "plain.toml\n");
}
