//! Login through a real OpenID provider (`oidc-provider`, installed by `make setup`). The provider is at
//! `localhost` and the server at `127.0.0.1`, so the browser treats them as two sites, as in production.

use crate::browser::{
    driver::{Browser, Launcher, TIMEOUT},
    fixture::Console,
};
use holdfast_testkit::{Process, free_ports, get_plain};
use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command, time::Duration};

const SECRET: &str = "the secret of this client";

/// Starts a server with this provider.
fn start_server(console: &mut Console, issuer: &str) {
    let file = console.dir.path().join("providers.toml");
    let secret = console.dir.path().join("corp.secret");
    fs::write(&secret, SECRET).expect("written");
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).expect("set");
    let text = format!(
        "url = \"{}\"\n[[provider]]\nname = \"corp\"\ntitle = \"Example Corp\"\nissuer = \"{issuer}\"\n\
         client_id = \"holdfast\"\nclient_secret_file = \"corp.secret\"\n",
        console.platform.url()
    );
    fs::write(&file, text).expect("written");
    console.platform.serve_with(&["--providers", &file.display().to_string()]);
    console.platform.start_server().expect("a server");
}

fn start_provider(dir: &Path, port: u16, issuer: &str, server: &str) -> Process {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let modules = root.join("../../target/tools/provider/node_modules");
    assert!(modules.is_dir(), "{}: run make setup", modules.display());
    let mut command = Command::new("node");
    command.arg(root.join("tests/provider/provider.mjs")).arg(modules).arg(port.to_string());
    command.args([issuer, &format!("{server}/login/corp/callback"), SECRET]);
    let mut process = Process::start(dir, "provider", &mut command).expect("node: make setup installs it");
    let address = format!("127.0.0.1:{port}");
    let path = "/.well-known/openid-configuration";
    process
        .wait_until("the provider", TIMEOUT, || {
            get_plain(&address, path, Duration::from_secs(1)).ok().filter(|answer| answer.status == 200)
        })
        .expect("a provider that answers");
    process
}

/// Sends the provider's login form.
fn log_in_at_provider(browser: &Browser) {
    browser.type_in("input[name=login]", "ann-248289");
    browser.type_in("input[name=password]", "anything");
    browser.click("button[type=submit]");
}

#[test]
fn user_logs_in_through_linked_real_provider() {
    let mut console = Console::new();
    let [port] = free_ports().expect("a port");
    let url = console.platform.url();
    let issuer = format!("http://localhost:{port}");
    let provider = start_provider(console.dir.path(), port, &issuer, &url);
    start_server(&mut console, &issuer);
    let browser = Browser::start(&Launcher::local());
    console.run("users create ann --role developer --no-password");
    browser.go(&format!("{url}/login"));
    browser.wait_text("Log in with Example Corp");
    browser.assert_accessible("a login with a provider");
    browser.screenshot("login-provider-light.png");
    browser.click("#providers a");
    log_in_at_provider(&browser);
    browser.wait_text("Authorize");
    browser.click("button[type=submit]");
    browser.wait_text("No user is linked to this identity");
    browser.assert_accessible("a login without a user");
    let command = format!("users link NAME --issuer {issuer} --subject ann-248289");
    browser.wait_text(&format!("holdfast {command}"));
    assert!(!browser.page_text().contains("Log out"));
    console.run(&command.replace("NAME", "ann"));
    let listed = console.run("users list").stdout;
    assert!(listed.contains(&format!("ann-248289 at {issuer}")), "{listed}");
    // The provider has a session now, and does not prompt.
    browser.go(&format!("{url}/login?to=%2Fapps"));
    browser.click("#providers a");
    browser.wait_text("developer in main");
    assert_eq!(browser.url(), format!("{url}/apps"), "redirects to the requested page");
    browser.go(&format!("{url}/members"));
    browser.wait_text("Your tokens");
    browser.unfold("own-token");
    browser.click("#own-token-login");
    browser.click("#providers a");
    // Re-authentication prompts despite that session.
    log_in_at_provider(&browser);
    browser.type_in("#own-token-name", "laptop");
    browser.choose("#own-token-role", "developer");
    browser.send("own-token");
    browser.wait_text("The secret, shown only once:");
    browser.go(&format!("{url}/events"));
    console.run("users unlink ann");
    browser.wait_banner("Your session has ended");

    // The server starts without its provider, the page reports that, and tokens still work.
    provider.kill_hard();
    console.platform.restart_server().expect("a server without its provider");
    browser.go(&format!("{url}/login"));
    browser.click("#providers a");
    browser.wait_text("The login provider is unavailable");
    browser.assert_accessible("a login whose provider is gone");
    browser.log_in(&url, &console.owner_token());
    browser.wait_text("owner in main");
}
