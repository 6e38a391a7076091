//! Logging in by way of a real OpenID provider, `oidc-provider`, which `make setup` brings. It is reached as
//! `localhost` and the server as `127.0.0.1`: to a browser these are two sites, as they are for people.

use crate::browser::{
    driver::{Browser, Launcher, TIMEOUT},
    navigation::{accessible, owner, picture},
};
use holdfast_testkit::{Platform, Process, free_ports, get_plain, wait_for};
use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command, time::Duration};

const SECRET: &str = "the secret of this client";

struct OidcFixture {
    platform: Platform,
    issuer: String,
    provider: Option<Process>,
    _dir: tempfile::TempDir,
}

impl OidcFixture {
    fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-web-").tempdir().expect("a directory");
        let binary = Path::new(env!("CARGO_BIN_EXE_holdfast"));
        let mut platform = Platform::new(binary, &dir.path().join("run")).expect("a platform");
        let [port] = free_ports().expect("a port");
        let issuer = format!("http://localhost:{port}");
        let provider = provider(dir.path(), port, &issuer, &platform.url());
        let (file, secret) = (dir.path().join("providers.toml"), dir.path().join("corp.secret"));
        fs::write(&secret, SECRET).expect("written");
        fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).expect("set");
        let text = format!(
            "url = \"{}\"\n[[provider]]\nname = \"corp\"\ntitle = \"Example Corp\"\nissuer = \"{issuer}\"\n\
             client_id = \"holdfast\"\nclient_secret_file = \"corp.secret\"\n",
            platform.url()
        );
        fs::write(&file, text).expect("written");
        platform.serve_with(&["--providers", &file.display().to_string()]);
        platform.start_server().expect("a server");
        Self { platform, issuer, provider: Some(provider), _dir: dir }
    }

    fn cli(&self, words: &[&str]) -> String {
        let done = self.platform.cli(words).and_then(holdfast_testkit::Cli::executed);
        done.unwrap_or_else(|error| panic!("{words:?}: {error}")).stdout
    }
}

fn provider(dir: &Path, port: u16, issuer: &str, server: &str) -> Process {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let modules = root.join("../../target/tools/provider/node_modules");
    assert!(modules.is_dir(), "{}: make setup brings it", modules.display());
    let mut command = Command::new("node");
    command.arg(root.join("tests/provider/provider.mjs")).arg(modules).arg(port.to_string());
    command.args([issuer, &format!("{server}/login/corp/callback"), SECRET]);
    let mut process = Process::start(dir, "provider", &mut command).expect("node: make setup installs it");
    let address = format!("127.0.0.1:{port}");
    let place = "/.well-known/openid-configuration";
    process
        .wait_until("the provider", TIMEOUT, || {
            get_plain(&address, place, Duration::from_secs(1)).ok().filter(|answer| answer.status == 200)
        })
        .expect("a provider that answers");
    process
}

/// The provider asks who it is, and whether this server may know.
fn says_who(browser: &Browser, who: &str) {
    browser.type_in("input[name=login]", who);
    browser.type_in("input[name=password]", "anything");
    browser.click("button[type=submit]");
    browser.wait_text("Authorize");
    browser.click("button[type=submit]");
}

#[test]
fn user_logs_in_through_linked_real_provider() {
    let mut fixture = OidcFixture::new();
    let (url, browser) = (fixture.platform.url(), Browser::start(&Launcher::local()));
    fixture.cli(&["users", "create", "ann", "--role", "developer", "--no-password"]);
    browser.go(&format!("{url}/login"));
    browser.wait_text("Log in with Example Corp");
    accessible(&browser, "a login with a provider");
    browser.screenshot(&picture("login-provider-light.png"));
    browser.click("#providers a");
    says_who(&browser, "ann-248289");
    browser.wait_text("No user is linked to this identity");
    accessible(&browser, "a login of nobody");
    let command = format!("holdfast users link NAME --issuer {} --subject ann-248289", fixture.issuer);
    browser.wait_text(&command);
    assert!(!browser.page_text().contains("Log out"));
    let linked = command.replace("NAME", "ann");
    fixture.cli(&linked.split(' ').skip(1).collect::<Vec<_>>());
    let listed = fixture.cli(&["users", "list"]);
    assert!(listed.contains(&format!("ann-248289 at {}", fixture.issuer)), "{listed}");
    // The provider knows the browser by now and asks nothing.
    browser.go(&format!("{url}/login?to=%2Fapps"));
    browser.click("#providers a");
    browser.wait_text("developer in main");
    assert_eq!(browser.url(), format!("{url}/apps"), "on to where one wanted to go");
    browser.go(&format!("{url}/members"));
    browser.wait_text("Your tokens");
    browser.unfold("own-token");
    browser.click("#own-token-login");
    browser.click("#providers a");
    // It asks again, although it knows the browser.
    browser.type_in("input[name=login]", "ann-248289");
    browser.type_in("input[name=password]", "anything");
    browser.click("button[type=submit]");
    browser.type_in("#own-token-name", "laptop");
    browser.choose("#own-token-role", "developer");
    browser.send("own-token");
    browser.wait_text("The secret, shown only once:");
    browser.go(&format!("{url}/events"));
    fixture.cli(&["users", "unlink", "ann"]);
    wait_for("the end of the session to be said", TIMEOUT, || {
        browser.text("#lost").contains("Your session has ended").then_some(())
    })
    .unwrap_or_else(|error| panic!("{error}: {}", browser.page_text()));
    without_provider(&mut fixture, &browser, &url);
}

/// The provider is gone: that is said, and who has a token comes in.
fn without_provider(fixture: &mut OidcFixture, browser: &Browser, url: &str) {
    fixture.provider.take().expect("it ran until now").kill_hard();
    // Started anew, the server knows nothing of the provider and starts all the same.
    fixture.platform.kill_hard(holdfast_testkit::Role::Server);
    fixture.platform.start_server().expect("a server without its provider");
    browser.go(&format!("{url}/login"));
    browser.click("#providers a");
    browser.wait_text("The login provider is unavailable");
    accessible(browser, "a login whose provider is gone");
    browser.log_in(url, &owner(&fixture.platform));
    browser.wait_text("owner in main");
}
