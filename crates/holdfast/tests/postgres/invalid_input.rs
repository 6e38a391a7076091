//! Databases and URLs that are refused without a change, those that work, and where the password may be.

use super::{DATABASES, Fixture, SERVERS};
use crate::support::{CliExt as _, run};
use holdfast_golden::assert_wording;
use holdfast_testkit::cluster::{TIMEOUT, ledger::Writers, wait_some, wait_until};
use holdfast_testkit::{Authority, Cli, Postgres, Process};
use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    process::Command,
};

const PASSWORD: &str = Postgres::PASSWORD;

#[test]
fn rejects_unusable_databases_and_hides_the_password() {
    let mut fixture = Fixture::new();
    let primary = fixture.primary.address();
    let standby = fixture.standby.address();
    let owner = fixture.primary.url();
    let authority = Authority::new().expect("an authority");
    enable_tls(&fixture.primary, &authority);
    enable_tls(&fixture.standby, &authority);
    let verified = verify_full(&fixture, "ca.pem", &authority);
    let foreign = verify_full(&fixture, "other.pem", &Authority::new().expect("an authority"));

    init_refused(&fixture, &owner.replace('@', "-wrong@")).stderr_has(&["password authentication failed"]);
    init_refused(&fixture, &format!("{owner}&{foreign}"))
        .stderr_has(&["invalid peer certificate: bad signature"]);
    let other_name = owner.replace(&primary.ip().to_string(), "127.0.0.1");
    init_refused(&fixture, &format!("{other_name}&{verified}")).stderr_has(&["not valid for name"]);
    fixture.primary.set("fsync", "off").expect("set");
    init_refused(&fixture, &owner).stderr_has(&["fsync = off"]);
    fixture.primary.set("fsync", "on").expect("set");
    grant_rights(&fixture);

    let file = fixture.dir.path().join("password").display().to_string();
    fs::write(&file, format!("{PASSWORD}\n")).expect("written");
    let url = format!("postgres://servers@{standby},{primary}/holdfast?{verified}");
    fixture.form(&url, &["--log-password-file", &file, "--log-standby", "none"]);
    let writers = Writers::start(&fixture.cluster, &SERVERS);
    fixture.wait_durability("no_standby", "it has no standby, as declared");
    fixture.verify(writers);
    assert_servers_hide_password(&fixture);
    SERVERS.into_iter().for_each(|server| fixture.cluster.stop(server));
    let sessions = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'servers'";
    wait_until("the last heartbeat to end", || fixture.sql(sessions) == "0");

    assert_wording!("log of another cluster", init_refused(&fixture, &owner).error());
    fixture.sql("UPDATE holdfast_cluster SET version = version + 1");
    assert_wording!("newer schema", init_refused(&fixture, &owner).error());
    assert_start_refused(&fixture, "upgrade this server");
    fixture.sql("UPDATE holdfast_cluster SET version = 1; ALTER TABLE holdfast_cluster DROP created");
    assert_wording!("log of an earlier build", init_refused(&fixture, &owner).error());
    fixture.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public AUTHORIZATION holdfast");
    assert_start_refused(&fixture, "it holds no log");

    // As in PostgreSQL's manual, which gives version 1 of X.509 with OpenSSL 3.0.
    let recipe =
        "openssl req -new -key key.pem -subj /CN=db | openssl x509 -req -key key.pem -out manual.pem";
    run(Command::new("sh").args(["-ec", recipe]).current_dir(fixture.primary.data())).success();
    fixture.primary.set("ssl_cert_file", "manual.pem").expect("set");
    assert_up_hides_password(&fixture, &format!("{owner}&sslmode=no-verify"));
    // Data directories, logs and contexts. The first server reads the file that it was given.
    let found = run(Command::new("grep").args(["-rlF", PASSWORD]).current_dir(fixture.cluster.dir()));
    let mut files: Vec<&str> = found.stdout.lines().collect();
    files.sort_unstable();
    assert_eq!(files, ["two/postgres.password", "up/postgres.password"], "{found:?}");
}

/// Gives a database a certificate for its address.
fn enable_tls(database: &Postgres, authority: &Authority) {
    let data = database.data();
    let address = database.address().ip().to_string();
    authority.write_leaf(&[&address], &data).expect("a certificate");
    let key = data.join("key.pem");
    let user = fs::metadata(&data).expect("it exists").uid();
    chown(&key, Some(user), None).expect("owned by the database");
    fs::set_permissions(key, fs::Permissions::from_mode(0o600)).expect("private");
    for (name, value) in [("ssl_cert_file", "cert.pem"), ("ssl_key_file", "key.pem"), ("ssl", "on")] {
        database.set(name, value).expect("set");
    }
}

/// The parameters of a URL that trusts only this authority.
fn verify_full(fixture: &Fixture, name: &str, authority: &Authority) -> String {
    let file = fixture.dir.path().join(name);
    fs::write(&file, authority.pem()).expect("written");
    format!("sslmode=verify-full&sslrootcert={}", file.display())
}

/// Creates the role `servers`, which is refused until the owner of the database has granted it its rights.
fn grant_rights(fixture: &Fixture) {
    fixture.sql(&format!(
        "CREATE ROLE servers LOGIN PASSWORD '{PASSWORD}'; REVOKE CREATE ON SCHEMA public FROM PUBLIC"
    ));
    let owner = fixture.primary.url();
    let url = owner.replace("//holdfast:", "//servers:");
    init_refused(fixture, &url).stderr_has(&["holdfast log migrate --log URL --grant ROLE"]);
    // As some providers do. The tables must not get these rights.
    fixture.sql("ALTER DEFAULT PRIVILEGES FOR ROLE holdfast GRANT ALL ON TABLES TO PUBLIC, servers");
    fixture.cluster.run(0, &["log", "migrate", "--log", &owner]);
    init_refused(fixture, &url).stderr_has(&["permission denied"]);
    fixture.sql("GRANT SELECT ON ALL TABLES IN SCHEMA public TO servers");
    assert_wording!("role that only reads", init_refused(fixture, &url).error());
    fixture.sql("REVOKE ALL ON ALL TABLES IN SCHEMA public FROM servers");
    fixture.cluster.run(0, &["log", "migrate", "--log", &owner, "--grant", "servers"]);
}

/// What the tables hold; none if they do not exist.
fn contents(fixture: &Fixture) -> Option<String> {
    let sql =
        "SELECT c, h, (SELECT count(*) FROM holdfast_log) FROM holdfast_cluster c, holdfast_heartbeat h";
    fixture.primary.sql(sql).ok()
}

/// `cluster init`, on the machine of the primary, fails and leaves the data directory and the database as they were.
#[track_caller]
fn init_refused(fixture: &Fixture, url: &str) -> Cli {
    let before = contents(fixture);
    let output = fixture.cluster.init(DATABASES[0], &["--log", url]).exits(1);
    assert!(!output.combined().contains(PASSWORD), "{output:?}");
    let files: Vec<_> = fs::read_dir(fixture.cluster.data(DATABASES[0])).into_iter().flatten().collect();
    assert!(files.is_empty(), "{files:?}: {output:?}");
    assert_eq!(contents(fixture), before, "{output:?}");
    output
}

/// The first server does not start, and leaves the database as it was.
#[track_caller]
fn assert_start_refused(fixture: &Fixture, reason: &str) {
    let cluster = &fixture.cluster;
    let before = contents(fixture);
    let mut command = cluster.command(0, &["server", "--data-dir"]);
    let name = reason.replace(' ', "-");
    let mut server = Process::start(cluster.dir(), &name, command.arg(cluster.data(0))).expect("it runs");
    let status = wait_some("the server to exit", || server.ended());
    let log = server.log_tail();
    assert!(status.code() == Some(1) && log.contains(reason), "{status}: {log}");
    assert_eq!(contents(fixture), before, "{reason}");
}

/// The command lines and environments of the processes on a machine.
fn process_list(fixture: &Fixture, machine: usize) -> String {
    let processes = fixture.cluster.host(machine).processes();
    let files =
        processes.iter().flat_map(|it| ["cmdline", "environ"].map(|file| format!("/proc/{}/{file}", it.pid)));
    let bytes: Vec<u8> = files.flat_map(|path| fs::read(path).unwrap_or_default()).collect();
    String::from_utf8_lossy(&bytes).replace('\0', " ")
}

fn assert_servers_hide_password(fixture: &Fixture) {
    let cluster = &fixture.cluster;
    for server in SERVERS {
        let texts = [
            format!("{:?}", cluster.events(server)),
            cluster.read(server, "/v1/cluster").to_string(),
            cluster.run(server, &["cluster", "status"]).combined(),
            cluster.cli(server, &["doctor"]).combined(),
            fixture.get_page(server, cluster.address(server).port(), "/metrics").expect("metrics"),
        ];
        texts.iter().for_each(|text| assert!(!text.contains(PASSWORD), "{text}"));
        assert!(!process_list(fixture, server).contains(PASSWORD), "the process list has the password");
    }
}

/// `up` keeps running, so a password in its URL must leave its command line.
fn assert_up_hides_password(fixture: &Fixture, url: &str) {
    let cluster = &fixture.cluster;
    let machine = DATABASES[1];
    let mut command = cluster
        .command(machine, &["up", "--without-agent", "--data-dir", "up", "--name", "up", "--log", url]);
    let mut up = Process::start(cluster.dir(), "up", command.env_remove("HOLDFAST_TOKEN")).expect("it runs");
    let log = up.log().to_owned();
    let is_up = || fs::read_to_string(&log).ok()?.contains("holdfast is up").then_some(());
    up.wait_until("all roles", TIMEOUT, is_up).expect("up is running");
    let processes = process_list(fixture, machine);
    assert!(!processes.contains(PASSWORD), "the process list has the password");
    assert!(processes.contains("--log postgres://holdfast@"), "the process list lacks up");
    assert!(contents(fixture).is_some(), "its log is in the database");
    assert_eq!(up.terminate(TIMEOUT).expect("it exits").code(), Some(0));
}
