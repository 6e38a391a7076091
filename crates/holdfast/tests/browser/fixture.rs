//! The platform that the tests of the console run against.

use crate::browser::driver::{Browser, Launcher, TIMEOUT};
use holdfast_testkit::{Cli, Platform, program};
use std::{
    fs,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, TcpStream},
    path::Path,
};

pub const PASSWORD: &str = "correct horse battery";

/// A platform in a temporary directory.
pub struct Console {
    pub platform: Platform,
    pub dir: tempfile::TempDir,
}

impl Console {
    /// Starts no process.
    pub fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-web-").tempdir().expect("a directory");
        let platform = Platform::new(&program(), &dir.path().join("run")).expect("a platform");
        Self { platform, dir }
    }

    /// Starts only the server.
    pub fn start() -> Self {
        let mut console = Self::new();
        console.platform.start_server().expect("a server");
        console
    }

    /// Runs a command line that must succeed. It is split at spaces.
    #[track_caller]
    pub fn run(&self, line: &str) -> Cli {
        self.platform.run(&line.split(' ').collect::<Vec<_>>())
    }

    pub fn owner_token(&self) -> String {
        saved_token(&self.platform.context())
    }

    /// The secret of a new token.
    pub fn token(&self, name: &str, role: &str, lifetime: &str) -> String {
        self.platform.create_token(name, role, &["--expires-in", lifetime])
    }

    /// A new browser, logged in as the owner.
    pub fn owner(&self) -> Browser {
        let browser = Browser::start(&Launcher::local());
        browser.log_in(&self.platform.url(), &self.owner_token());
        browser
    }

    /// A new browser, logged in as a new admin.
    pub fn admin(&self, name: &str) -> Browser {
        self.platform.run_with_input(&["users", "create", name, "--role", "admin"], &format!("{PASSWORD}\n"));
        let browser = Browser::start(&Launcher::local());
        browser.go(&format!("{}/config", self.platform.url()));
        browser.enter_password(name, PASSWORD);
        browser.wait_text("Log out");
        browser
    }
}

/// The whole response of an edge to a plain `GET`.
pub fn http_get(edge: (Ipv4Addr, u16), host: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(edge).ok()?;
    let mut response = String::new();
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    stream.read_to_string(&mut response).ok()?;
    Some(response)
}

/// The token in a saved context.
pub fn saved_token(context: &Path) -> String {
    let text = fs::read_to_string(context).expect("the saved context");
    let start = text.find("hf_").expect("a token");
    text[start..].split('"').next().expect("a token").to_owned()
}
