//! Bad manifests, and exactly what a person sees.

use super::*;
use holdfast_golden::assert_wording;

const GOOD: &str = r#"schema = 1
app = "shop"

[image]
ref = "registry.example/shop:1.4"

[processes.web]
command = ["/bin/shop", "serve"]
memory = "256Mi"
cpu = 0.5
replicas = 2
ports = [{ name = "http", port = 8080 }]
health = { type = "http", port = "http", path = "/ready", interval = "5s", timeout = "1s", grace = "10s" }

[[routes]]
host = "shop.example"
process = "web"
port = "http"
mode = "tls"
proxy_protocol = "off"
"#;

fn parse(name: &str, text: &str) -> Result<Manifest, ManifestErrors> {
    holdfast_manifest::parse(name, text, "prod", &|_| {
        Err(holdfast_manifest::SourceError::NotFound { folder: ".".into() })
    })
    .map(|(manifest, _)| manifest)
}

fn read(path: Option<&Path>) -> Result<Manifest, ManifestErrors> {
    let path = path.unwrap_or(Path::new(HERE));
    let consent = Rc::new(Consent::new(files::parent(path), &crate::consent::Grants::default()));
    super::read(path, Target::Env("prod"), &consent).map(|loaded| loaded.manifest)
}

/// What a person sees when `from` in the good manifest is `to` instead.
fn error_for(from: &str, to: &str) -> String {
    assert_eq!(GOOD.matches(from).count(), 1, "{from:?} is there once");
    match parse("holdfast.toml", &GOOD.replacen(from, to, 1)) {
        Ok(_) => panic!("{to:?} was accepted"),
        Err(error) => error.to_string(),
    }
}

fn check(from: &str, to: &str, expected: &str) {
    let error = error_for(from, to);
    assert_eq!(error, expected.trim_matches('\n'), "\n--- error for {to:?}:\n{error}\n");
}

#[test]
fn accepts_documented_manifest() {
    let manifest = parse("holdfast.toml", GOOD).expect("good");
    assert_eq!(manifest.app.as_str(), "shop");
    assert_eq!(manifest.processes.len(), 1);
    assert_eq!(
        manifest.routes[0].host.as_ref().map(holdfast_types::HostPattern::as_str),
        Some("shop.example")
    );
}

#[test]
fn unknown_key_suggests_closest_match() {
    check(
        "replicas = 2",
        "replica = 2",
        r#"
holdfast.toml:11:1: unknown key `replica` in processes.web
   |
11 | replica = 2
   | ^^^^^^^ did you mean `replicas`?
"#,
    );
    check(
        "app = \"shop\"",
        "app = \"shop\"\nowner = 5",
        r#"
holdfast.toml:3:1: unknown key `owner`
  |
3 | owner = 5
  | ^^^^^ expected one of: schema, app, image, sleep_after, processes, tasks, routes, volumes, secrets, config, deploy, network, databases, environments
"#,
    );
    check(
        "grace = \"10s\"",
        "gracee = \"10s\"",
        r#"
holdfast.toml:13:92: unknown key `gracee` in processes.web.health
   |
13 | health = { type = "http", port = "http", path = "/ready", interval = "5s", timeout = "1s", gracee = "10s" }
   |                                                                                            ^^^^^^ did you mean `grace`?
"#,
    );
    check(
        "host = ",
        "hots = ",
        r#"
holdfast.toml:16:1: unknown key `hots` in routes[0]
   |
16 | hots = "shop.example"
   | ^^^^ did you mean `host`?
"#,
    );
}

#[test]
fn type_error_names_expected_type() {
    check(
        "replicas = 2",
        "replicas = \"two\"",
        r#"
holdfast.toml:11:12: processes.web.replicas: is the text "two"
   |
11 | replicas = "two"
   |            ^^^^^ expected a whole number
"#,
    );
    check(
        "memory = \"256Mi\"",
        "memory = 256",
        r#"
holdfast.toml:9:10: processes.web.memory: is the number `256`
  |
9 | memory = 256
  |          ^^^ expected a whole number and a unit in quotes, as in "256Mi"
"#,
    );
    check(
        "command = [\"/bin/shop\", \"serve\"]",
        "command = \"/bin/shop serve\"",
        r#"
holdfast.toml:8:11: processes.web.command: is the text "/bin/shop serve"
  |
8 | command = "/bin/shop serve"
  |           ^^^^^^^^^^^^^^^^^ expected a list: [ … ]
"#,
    );
    check(
        "replicas = 2",
        "replicas = -1",
        r#"
holdfast.toml:11:12: processes.web.replicas: is the number `-1`
   |
11 | replicas = -1
   |            ^^ expected a whole number from 0 to 1000
"#,
    );
}

#[test]
fn reports_missing_size_or_duration_unit() {
    check(
        "\"256Mi\"",
        "\"256\"",
        r#"
holdfast.toml:9:10: processes.web.memory: "256" is not a valid size: expected a unit: B, Ki, Mi, Gi or Ti, as in "256Mi"
  |
9 | memory = "256"
  |          ^^^^^
"#,
    );
    check(
        "interval = \"5s\"",
        "interval = \"5\"",
        r#"
holdfast.toml:13:70: processes.web.health.interval: "5" is not a valid duration: expected a whole number and a unit: ms, s, m, h or d, as in "5s"
   |
13 | health = { type = "http", port = "http", path = "/ready", interval = "5", timeout = "1s", grace = "10s" }
   |                                                                      ^^^
"#,
    );
}

#[test]
fn unknown_enum_value_suggests_closest_match() {
    check(
        "mode = \"tls\"",
        "mode = \"tsl\"",
        r#"
holdfast.toml:19:8: routes[0].mode: invalid value `tsl`
   |
19 | mode = "tsl"
   |        ^^^^^ did you mean `tls`?
"#,
    );
}

#[test]
fn a_missing_key_is_named_with_an_example() {
    let error = error_for(
        "[[routes]]",
        "[[volumes]]\nprocess = \"web\"\npath = \"/data\"\nsize = \"1Gi\"\n[[routes]]",
    );
    assert_wording!("volume without a name", error);
    assert!(error.contains("15:1: volumes[0]"), "{error}");
}

#[test]
fn broken_rules_point_at_the_value() {
    check(
        "replicas = 2",
        "replicas = 0",
        r#"
holdfast.toml:11:12: processes.web.replicas: is 0; expected 1 to 1000 (to stop a process: holdfast stop web)
   |
11 | replicas = 0
   |            ^
"#,
    );
    check(
        "replicas = 2",
        "replicas = 1_000_000",
        r#"
holdfast.toml:11:12: processes.web.replicas: is 1000000; expected 1 to 1000 (to stop a process: holdfast stop web)
   |
11 | replicas = 1_000_000
   |            ^^^^^^^^^
"#,
    );
    check(
        "process = \"web\"",
        "process = \"wbe\"",
        r#"
holdfast.toml:17:11: routes[0].process: no process "wbe"; available: web
   |
17 | process = "wbe"
   |           ^^^^^
"#,
    );
    check(
        "host = \"shop.example\"\n",
        "",
        r#"
holdfast.toml:15:1: routes[0].host: a tls route requires a host name
   |
15 | [[routes]]
   | ^^^^^^^^^^
"#,
    );
    check(
        "schema = 1",
        "schema = 2",
        r#"
holdfast.toml:1:10: schema: is 2, and this Holdfast reads schema 1
  |
1 | schema = 2
  |          ^
"#,
    );
}

#[test]
fn placement_errors_include_location() {
    for (rules, expected) in [
        ("one_per_hots = true", "misspelt rule"),
        ("require = { disk = \"fast ssd\" }", "space in a label's value"),
        ("require = { Disk = \"ssd\" }", "upper case in a label's key"),
        ("prefer = { zone = \"b\" }\nrequire = { zone = \"a\" }", "preference against a requirement"),
    ] {
        let error = error_for("[[routes]]", &format!("[processes.web.placement]\n{rules}\n[[routes]]"));
        assert!(error.starts_with("holdfast.toml:16:"), "{error}");
        assert_wording!(expected, error);
    }
}

#[test]
fn toml_syntax_error_includes_location() {
    let error = error_for("replicas = 2", "replicas = = 2");
    assert!(error.starts_with("holdfast.toml:11:12: invalid TOML: "), "{error}");
    check(
        "replicas = 2",
        "replicas = 2\nreplicas = 3",
        r#"
holdfast.toml:12:1: duplicate key
   |
12 | replicas = 3
   | ^^^^^^^^
"#,
    );
    let error = parse("m", "schema = 1\napp = \"ä\u{1F600}\" oops").expect_err("bad").to_string();
    assert!(error.starts_with("m:2:12: "), "columns are characters: {error}");
}

#[test]
fn name_and_host_errors_include_location() {
    check(
        "app = \"shop\"",
        "app = \"Shop\"",
        r#"
holdfast.toml:2:7: app: "Shop" is not a valid name: expected lower-case letters, digits and hyphens only
  |
2 | app = "Shop"
  |       ^^^^^^
"#,
    );
    let error = error_for("[processes.web]", "[processes.Web]");
    assert!(
        error.starts_with("holdfast.toml:7:") && error.contains("\"Web\" is not a valid name"),
        "{error}"
    );
}

#[test]
fn empty_or_truncated_manifest_does_not_panic() {
    for end in 0..GOOD.len() {
        if let Err(error) = parse("m", &GOOD[..end]) {
            assert!(error.to_string().starts_with("m:"), "{end}: {error}");
        }
    }
}

#[test]
fn a_layout_beside_the_manifest_becomes_absolute() {
    let home = Path::new("/srv/shop");
    assert_eq!(absolute_reference("oci:./image:v1", home), "oci:/srv/shop/image:v1");
    assert_eq!(absolute_reference("oci:/elsewhere/image", home), "oci:/elsewhere/image");
    assert_eq!(absolute_reference("registry.example/shop:1", home), "registry.example/shop:1");
}

#[test]
fn non_manifest_files_give_clear_errors() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("holdfast.toml");
    let of = |path: &Path| read(Some(path)).expect_err("no manifest").to_string();
    assert_wording!("missing file", of(&path));
    std::fs::write(&path, b"app = \"\xff\"").expect("written");
    assert!(of(&path).contains("invalid utf-8 sequence of 1 bytes from index 7"));
    std::fs::write(&path, vec![b'#'; limits::MANIFEST_BYTES + 1]).expect("written");
    assert_wording!("oversized file", of(&path));
}

#[test]
fn errors_list_valid_units_and_ranges() {
    let error = error_for("memory = \"256Mi\"", "memory = \"64XB\"");
    assert_wording!("unknown unit", error);
    assert!(error.contains("\"64XB\""), "{error}");
    let error = error_for("port = 8080", "port = 84430");
    assert_wording!("port out of range", error);
    assert!(error.contains("`84430`") && error.contains("1 to 65535"), "{error}");
}

#[test]
fn unknown_table_is_not_reported_as_its_own_parent() {
    let error = error_for("[processes.web]", "[procesess.web]");
    assert_wording!("unknown table", error);
    let error = error_for("grace = \"10s\" }", "grace = \"10s\", health = 1 }");
    assert_wording!("unknown key named like its table", error);
}

#[test]
fn accepts_only_regular_file_or_stdin() {
    let dir = tempfile::tempdir().expect("a directory");
    let error = read(Some(dir.path())).expect_err("a directory").to_string();
    assert_wording!("directory as a manifest", error);
    let fifo = dir.path().join("fifo");
    let made = std::process::Command::new("mkfifo").arg(&fifo).status().expect("mkfifo runs");
    assert!(made.success());
    assert_wording!("pipe as a manifest", read(Some(&fifo)).expect_err("a pipe without a writer"));
    let endless = files::read_to_limit(std::io::repeat(b'#'), MAX_BYTES).expect_err("it has no end");
    assert_eq!(endless.kind(), ErrorKind::FileTooLarge);
}

#[test]
fn rejects_unreadable_image_with_line_number() {
    let good = "registry.example/shop:1.4";
    let error = error_for(good, "Registry.Example/SHOP: 1.4");
    assert_wording!("invalid image", error);
    assert!(error.starts_with("holdfast.toml:5:7:"), "{error}");
    for valid in ["shop", "oci:image:v1", "oci:../image", "[::1]:5000/shop:1", "localhost:5000/shop"] {
        parse("holdfast.toml", &GOOD.replacen(good, valid, 1)).expect(valid);
    }
}

const VOLUMES: &str = r#"
[processes.db]
memory = "256Mi"

[[volumes]]
name = "data"
process = "db"
path = "/var/lib/db"
size = "1Gi"
owner = "db:999"
backup = { every = "6h", keep = 7, verify = ["/bin/check"], rate = "10Mi" }
snapshot = { before = ["/bin/flush"] }

[[volumes]]
name = "wal"
process = 'db'
path = "/var/lib/db-wal"
size = "64Mi"
"#;

#[test]
fn volume_errors_include_location() {
    let with = |from: &str, to: &str| {
        assert_eq!(VOLUMES.matches(from).count(), 1, "{from:?} is there once");
        parse("holdfast.toml", &format!("{GOOD}{}", VOLUMES.replacen(from, to, 1)))
    };
    with("'db'\npath = \"/var/lib/db-wal", "'web'\npath = \"/var/lib/db").expect("another process");
    with("db-wal", "db2").expect("a path beside another");
    with("keep = 7", "keep_daily = 7").expect("retention by time alone");
    let wal = "\"/var/lib/db-wal\"";
    for (from, to, label, values) in [
        ("'db'", "'bd'", "volume of an unknown process", "36:11: volumes[1].process"),
        ("\"wal\"", "\"data\"", "two volumes of one name", "35:8: volumes[1].name"),
        ("\"wal\"\nprocess = 'db'", "\"data\"\nprocess = 'web'", "one name in two processes", "volumes[1]"),
        ("db-wal", "db/wal", "volume inside another", "37:8: volumes[1].path"),
        (wal, "'/var'", "volume around another", "/var/lib/db"),
        (wal, "'/var/lib/db'", "two volumes at one path", "/var/lib/db"),
        (wal, "'wal'", "relative path", "volumes[1].path"),
        (wal, "'/'", "volume at the root", "volumes[1].path"),
        (wal, "'/wal/'", "trailing slash", "volumes[1].path"),
        (wal, "'/wal/../proc'", "dots in a path", "volumes[1].path"),
        (wal, "\"/w\\nal\"", "line break in a path", "volumes[1].path"),
        (wal, "'/proc/wal'", "volume in proc", "/proc"),
        (wal, "'/run'", "volume around the secrets", "/run/secrets"),
        (wal, "'/etc'", "volume around the hosts file", "/etc/hosts"),
        ("64Mi", "1Mi", "small volume", "38:8: volumes[1].size: 1Mi 16Mi"),
        ("db:999", "db:", "owner with an empty group", "30:9: volumes[0].owner"),
        ("db:999", "1:2:3", "owner of three parts", "volumes[0].owner"),
        ("db:999", "4294967295", "owner out of range", "volumes[0].owner"),
        ("keep = 7", "keep = 0", "no backup kept", "31:33: volumes[0].backup.keep: 0"),
        (
            "keep = 7",
            "keep = 7, keep_daily = 400",
            "too many backups kept",
            "volumes[0].backup.keep: 407 400",
        ),
        ("before =", "timeout = '0s', before =", "no time for a snapshot", "volumes[0].snapshot.timeout: 1s"),
        ("backup =", "disposable = true\nbackup =", "backup of a disposable volume", "volumes[0].disposable"),
        ("6h", "10ms", "backups too often", "volumes[0].backup.every: 1s"),
        (
            "keep = 7",
            "keep = 7, verify_every = '0s'",
            "verification too often",
            "volumes[0].backup.verify_every",
        ),
        ("10Mi", "1Ki", "backup too slow", "64Ki"),
        ("/bin/check", "\\u0000", "NUL in a command", "volumes[0].backup.verify"),
        ("/bin/flush", "", "empty command", "volumes[0].snapshot.before"),
    ] {
        let error = with(from, to).expect_err(to).to_string();
        assert_wording!(label, error);
        assert!(values.split(' ').all(|value| error.contains(value)), "{to}: {error}");
    }
    let more = |n| format!("[[volumes]]\nname = 'v{n}'\nprocess = 'web'\npath = '/v{n}'\nsize = '1Gi'\n");
    let many: String = (0..=limits::PROCESS_VOLUMES).map(more).collect();
    let error = parse("holdfast.toml", &format!("{GOOD}{many}")).expect_err("too many").to_string();
    assert_wording!("too many volumes", error);
    assert!(error.contains("volumes[8].process") && error.contains("8 volumes"), "{error}");
}

#[test]
fn backup_without_rules_keeps_hours_days_weeks_and_months() {
    let counts = |from: &str, to: &str| {
        let manifest =
            parse("holdfast.toml", &format!("{GOOD}{}", VOLUMES.replace(from, to))).expect("valid");
        manifest.volumes[0].backup.as_ref().expect("a policy").counts()
    };
    assert_eq!(counts("\"6h\", keep = 7", "'5m'"), [12, 24, 7, 4, 6]);
    assert_eq!(counts("keep = 7", "keep_hourly = 7"), [0, 7, 0, 0, 0]);

    let database = format!("{GOOD}[databases.db]\nengine = 'postgres'\nversion = 17\nbackup.every = '5m'\n");
    let manifest = parse("holdfast.toml", &database).expect("valid");
    assert_eq!(manifest.volumes[0].backup.as_ref().expect("a policy").counts(), [12, 24, 7, 4, 6]);
}
