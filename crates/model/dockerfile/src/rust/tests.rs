use crate::{
    SettingKey::{BuildCommand, StartCommand, Version},
    compiled::testing::{assert_golden, deployed, needs, output_with, settings},
    tests::{Project, check, output},
};

const AXUM: (&str, &str) = ("Cargo.toml", "[package]\nname = 'shop'\n[dependencies]\naxum = '0.8'");
const MAIN: (&str, &str) = ("src/main.rs", "");
const WORKSPACE: [(&str, &str); 5] = [
    ("Cargo.toml", "[workspace]\nmembers = ['crates/*']"),
    ("crates/site/Cargo.toml", "[package]\nname = 'site'\n[dependencies]\naxum.workspace = true"),
    ("crates/site/src/main.rs", ""),
    ("crates/tool/Cargo.toml", "[package]\nname = 'tool'\n[[bin]]\nname = 'seed'\npath = 'src/main.rs'"),
    ("crates/tool/src/main.rs", ""),
];

#[test]
fn dockerfile_matches_golden_file() {
    let manifest =
        "[package]\nname = 'shop'\n[dependencies]\nrocket = { version = '0.5', features = ['secrets'] }";
    let files = [("Cargo.toml", manifest), MAIN, ("Cargo.lock", "name = \"pq-sys\"\nversion = \"0.7.0\"")];
    assert_golden("rocket", &output(&files));
    assert!(needs(&files).generated_secrets.contains("ROCKET_SECRET_KEY"));
}

#[test]
fn server_of_a_workspace_runs() {
    check(&output(&WORKSPACE), &["--release --package site &&", r#"CMD ["site"]"#]);

    let procfile = [("Procfile", "web: ./target/release/site\nrelease: target/release/seed")];
    check(
        &output(&[&WORKSPACE[..], &procfile].concat()),
        &["--package site --package tool", r#"CMD ["site"]"#],
    );
}

#[test]
fn several_binaries_need_a_choice() {
    let binaries = [("src/bin/a.rs", ""), ("src/bin/b/main.rs", "")];
    check(&output(&[AXUM, binaries[0], binaries[1]]), &["error: ", r#"= "a""#, r#"= "b""#]);
    check(&output(&[AXUM, MAIN, binaries[0]]), &[r#"CMD ["shop"]"#]);

    let manifest = ("Cargo.toml", "[package]\nname = 'shop'\ndefault-run = 'b'");
    check(&output(&[manifest, MAIN, binaries[1]]), &[r#"CMD ["b"]"#]);
}

#[test]
fn cargo_run_becomes_the_binary() {
    for (command, wanted) in [
        ("cargo run --release", r#"CMD ["site"]"#),
        ("cargo run -p tool -- --all", r#"CMD ["seed", "--all"]"#),
        ("cargo run --bin=seed", r#"CMD ["seed"]"#),
    ] {
        let settings = settings(&[(StartCommand, command), (BuildCommand, "cargo build --release")]);
        check(&output_with(&WORKSPACE, &settings), &[wanted, "cargo build --release && sh"]);
    }
}

#[test]
fn version_follows_the_project() {
    let recent = ("Cargo.toml", "[package]\nname = 'shop'\nrust-version = '1.120'");
    let cases: &[(Project<'_>, _)] = &[
        (
            &[AXUM, MAIN, ("rust-toolchain.toml", "[toolchain]\nchannel = '1.85.1'")],
            "rust:1.85.1-slim-bookworm",
        ),
        (&[AXUM, MAIN, ("rust-toolchain", "nightly-2026-01-01")], "toolchain install nightly-2026-01-01"),
        (&[AXUM, MAIN, ("rust-toolchain", "nightly; a")], "error: "),
        (&[recent, MAIN], "rust:1.120-slim-trixie"),
        (&[AXUM, MAIN, ("Cargo.lock", "name = \"time\"\nversion = \"0.3.30\"")], "rust:1.79-"),
    ];
    for (files, wanted) in cases {
        check(&output(files), &[wanted]);
    }

    check(&output_with(&[AXUM, MAIN], &settings(&[(Version, "1.90")])), &["rust:1.90-"]);
    check(
        &output_with(&[AXUM, MAIN], &deployed(&[("language", "rust"), ("version", "1.91")])),
        &["rust:1.91-"],
    );
}

#[test]
fn address_in_the_code_is_followed() {
    for (code, wanted) in [
        (r#"TcpListener::bind("0.0.0.0:3000")"#, "EXPOSE 3000"),
        ("SocketAddr::from(([0, 0, 0, 0], 4000))", "EXPOSE 4000"),
        (r#".bind(("127.0.0.1", 8080))?"#, "error: src/main.rs listens on localhost:8080"),
        (r#"var("HOST").unwrap_or("127.0.0.1".into())"#, "HOST=0.0.0.0"),
    ] {
        check(&output(&[AXUM, ("src/main.rs", code)]), &[wanted]);
    }
}

#[test]
fn refusals_name_the_way_on() {
    let yew = ("Cargo.toml", "[package]\nname = 'a'\n[dependencies]\nyew = '1'");
    let sqlx = ("Cargo.toml", "[package]\nname = 'a'\n[dependencies]\nsqlx = '1'");
    let cases: &[(Project<'_>, _)] = &[
        (&[AXUM, ("src/lib.rs", "")], "a library"),
        (&[("Cargo.toml", WORKSPACE[1].1), MAIN], "the workspace's root"),
        (&[yew, MAIN], "Trunk"),
        (&[yew, MAIN, ("index.html", "")], "Trunk"),
        (&[sqlx, ("src/main.rs", "sqlx::query!(\"select 1\")")], "cargo sqlx prepare"),
        (&[("Cargo.toml", "[")], "not valid TOML"),
    ];
    for (files, wanted) in cases {
        check(&output(files), &["error: ", wanted]);
    }
}

#[test]
fn desktop_part_does_not_hide_the_site() {
    let files = [
        ("Cargo.toml", "[package]\nname = 'a'\n[dependencies]\ntauri = '2'"),
        MAIN,
        ("package.json", r#"{"scripts":{"build":"vite build"},"devDependencies":{"vite":"8"}}"#),
        ("index.html", ""),
    ];
    check(&output(&files), &["/nginx:", "!cargo"]);
}
