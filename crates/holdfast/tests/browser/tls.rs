//! The console of a server that listens on a public address, and so uses TLS.

use crate::browser::{
    driver::{Browser, Launcher, TIMEOUT, trust_flag},
    fixture::saved_token,
};
use holdfast_testkit::{Process, clean_command, free_ports, image::run, program, wait_for};
use std::{path::Path, process::Command};

/// A `holdfast` command, isolated from the caller's configuration.
fn holdfast(dir: &Path, arguments: &[&str]) -> Command {
    let mut command = clean_command(program());
    command.current_dir(dir).env("HOLDFAST_CONFIG", dir.join("context.toml")).args(arguments);
    command
}

#[test]
fn cookie_is_secure_over_tls() {
    let dir = tempfile::Builder::new().prefix("holdfast-web-").tempdir().expect("a directory");
    let [port] = free_ports().expect("a port");
    let listen = format!("0.0.0.0:{port}");
    let mut command = holdfast(dir.path(), &["server", "--data-dir", "data", "--listen", &listen]);
    let _server = Process::start(dir.path(), "server", &mut command).expect("a server");
    let mut ready = holdfast(dir.path(), &["wait", "ready", "--timeout", "1s"]);
    wait_for("the server", TIMEOUT, || run(&mut ready).ok()).expect("ready");

    let flag = trust_flag(&dir.path().join("data/peer/ca.pem"));
    let browser = Browser::start_with(&Launcher::local(), &[&flag]);
    let url = format!("https://127.0.0.1:{port}");
    browser.log_in(&url, &saved_token(&dir.path().join("context.toml")));
    let cookies = browser.cookies();
    let cookies = cookies.as_array().expect("a list");
    assert_eq!(cookies.len(), 1, "{cookies:?}");
    let cookie = &cookies[0];
    assert_eq!(cookie["name"], "__Host-holdfast", "{cookie}");
    assert_eq!((&cookie["secure"], &cookie["httpOnly"]), (&true.into(), &true.into()), "{cookie}");
    assert_eq!((&cookie["sameSite"], &cookie["path"]), (&"Strict".into(), &"/".into()), "{cookie}");

    // Pages load and forms are accepted over TLS.
    browser.go(&format!("{url}/tokens"));
    assert!(!browser.page_text().contains("made-elsewhere"));
    let mut create = holdfast(dir.path(), &["tokens", "create", "made-elsewhere", "--role", "viewer"]);
    run(&mut create).expect("a token");
    browser.go(&format!("{url}/events"));
    browser.wait_text("token.created");
    browser.click("form.who button");
    browser.wait_text("You are logged out.");
    assert_eq!(browser.cookies(), serde_json::json!([]), "logout deletes the cookie");
    browser.go(&format!("http://127.0.0.1:{port}/"));
    browser.wait_text("plain HTTP request sent to a TLS port");
}
