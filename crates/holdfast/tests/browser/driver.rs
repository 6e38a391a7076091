//! A minimal WebDriver client that drives a real Chromium.
//!
//! A client crate would add another HTTP stack, for a dozen calls with one JSON body each.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_testkit::{Process, alive, cluster::retry, image::run, net::Host, wait_for};
use serde_json::{Value, json};
use std::{
    cell::Cell,
    io::{self, Read, Write},
    net::TcpStream,
    path::Path,
    process::Command,
    sync::Arc,
    time::Duration,
};

/// The timeout for expected results.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// How long one call of the driver may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The key Enter, in a text to type.
pub const ENTER: char = '\u{E007}';
/// The width of a laptop, in pixels.
pub const WIDE: u32 = 1280;
/// The width of a phone, in pixels.
pub const NARROW: u32 = 375;
/// The height of both, in pixels.
const HEIGHT: u32 = 800;
/// Where a picture in the documents is cut, in pixels.
const DOCUMENT_HEIGHT_MAX: u64 = 1800;
/// The root of the repository.
pub const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// The key under which WebDriver names an element.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";
/// Errors of a command that has done nothing, because the page changed after its element was found.
const PAGE_CHANGED: [&str; 4] = [
    "stale element reference",
    "does not belong to the document",
    "element click intercepted",
    "element not interactable",
];
/// On a live page, cancels clicks until one reaches the selector `css`. Then `window.aim` is null again.
const AIM: &str = "
if (!window.holdfast || !document.body.dataset.live) return;
if (window.aim === undefined) addEventListener('click', (event) => {
  if (!window.aim || event.target.closest(window.aim)) return void (window.aim = null);
  event.preventDefault();
  event.stopImmediatePropagation();
}, true);
window.aim = css;";

/// The flags that headless Chromium needs as root, and those that disable its own network calls.
const FLAGS: [&str; 12] = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-default-apps",
    "--window-size=1200,900",
    "--hide-scrollbars",
];

/// Where a browser runs: how to adjust its command, and how to connect to its driver.
pub struct Launcher {
    pub configure: Box<dyn Fn(&mut Command)>,
    pub connect: Arc<dyn Fn(u16) -> io::Result<TcpStream>>,
}

impl Launcher {
    /// On this machine.
    pub fn local() -> Self {
        let connect = |port| TcpStream::connect(("127.0.0.1", port));
        Self { configure: Box::new(|_| {}), connect: Arc::new(connect) }
    }

    /// In the network namespace of a host.
    pub fn on(host: &Host) -> Self {
        let other = host.clone();
        let host = host.clone();
        Self {
            configure: Box::new(move |command| host.run_here(command)),
            connect: Arc::new(move |port| other.inside(|| TcpStream::connect(("127.0.0.1", port)))),
        }
    }
}

/// A browser with an empty profile. It exits when dropped.
pub struct Browser {
    port: u16,
    connect: Arc<dyn Fn(u16) -> io::Result<TcpStream>>,
    session: String,
    clicks: Cell<u32>,
    /// Stopped after the session ends, and before the profile is removed.
    driver: Option<Process>,
    _profile: tempfile::TempDir,
}

impl Browser {
    /// Chromium's headless shell: the same engine without windows and profiles, for a third of the CPU time.
    pub fn start(launcher: &Launcher) -> Self {
        Self::launch(launcher, "chrome-headless-shell", "/usr/lib/chromium/chromium-headless-shell", &[])
    }

    /// The full browser with more flags, for tests of its cookies, certificates and connections.
    pub fn start_with(launcher: &Launcher, flags: &[&str]) -> Self {
        Self::launch(launcher, "chrome", "/usr/bin/chromium", flags)
    }

    fn launch(launcher: &Launcher, name: &str, binary: &str, flags: &[&str]) -> Self {
        let profile = tempfile::Builder::new().prefix("holdfast-browser-").tempdir().expect("a directory");
        let mut command = Command::new("chromedriver");
        // Let the driver pick its port: another browser may take one that was free a moment ago.
        command.arg("--port=0").env("HOME", profile.path()).current_dir(profile.path());
        (launcher.configure)(&mut command);
        let mut driver = Process::start(profile.path(), "chromedriver", &mut command)
            .expect("chromedriver: make setup installs it");
        let log = driver.log().to_owned();
        let port = driver
            .wait_until("its port", TIMEOUT, || listen_port(&std::fs::read_to_string(&log).ok()?))
            .expect("the driver logs its port");
        let mut browser = Self {
            port,
            connect: launcher.connect.clone(),
            session: String::new(),
            clicks: Cell::new(0),
            driver: None,
            _profile: profile,
        };
        driver
            .wait_until("the driver", TIMEOUT, || browser.request("GET", "/status", None).ok())
            .expect("a driver that answers");
        browser.driver = Some(driver);
        let data = format!("--user-data-dir={}", browser._profile.path().join("data").display());
        let args: Vec<&str> =
            FLAGS.iter().copied().chain(flags.iter().copied()).chain([data.as_str()]).collect();
        let wanted = json!({ "capabilities": { "alwaysMatch": {
            "browserName": name,
            "goog:chromeOptions": { "binary": binary, "args": args },
            "goog:loggingPrefs": { "browser": "SEVERE" },
        } } });
        let response = browser.request("POST", "/session", Some(&wanted)).expect("a browser");
        browser.session = response["sessionId"].as_str().expect("a session").to_owned();
        browser
    }

    /// Sends one WebDriver request. Returns the `value` of the response.
    fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value, String> {
        let failed = |error: io::Error| error.to_string();
        let mut stream = (self.connect)(self.port).map_err(failed)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT)).map_err(failed)?;
        let body = body.map_or(String::new(), Value::to_string);
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: 127.0.0.1:{}\r\ncontent-type: application/json\r\n\
             content-length: {}\r\nconnection: close\r\n\r\n",
            self.port,
            body.len()
        );
        stream.write_all(format!("{head}{body}").as_bytes()).map_err(failed)?;
        let mut bytes = Vec::new();
        let mut chunk = vec![0; 64 << 10];
        let answer = loop {
            if let Some(answer) = parse_response(&bytes) {
                break answer;
            }
            match stream.read(&mut chunk).map_err(failed)? {
                0 => return Err("the driver hung up".into()),
                count => bytes.extend_from_slice(&chunk[..count]),
            }
        };
        match answer["value"].get("error") {
            Some(error) => Err(format!("{error}: {}", answer["value"]["message"])),
            None => Ok(answer["value"].clone()),
        }
    }

    fn try_command(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value, String> {
        self.request(method, &format!("/session/{}{path}", self.session), body)
    }

    fn command(&self, method: &str, path: &str, body: &Value) -> Value {
        let body = (method == "POST").then_some(body);
        self.try_command(method, path, body).unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    pub fn go(&self, url: &str) {
        self.try_go(url).unwrap_or_else(|error| panic!("{url}: {error}"));
    }

    /// Like [`Self::go`], for a page that may fail to load.
    pub fn try_go(&self, url: &str) -> Result<(), String> {
        self.try_command("POST", "/url", Some(&json!({ "url": url }))).map(drop)
    }

    pub fn url(&self) -> String {
        self.command("GET", "/url", &Value::Null).as_str().expect("text").to_owned()
    }

    /// The URL of the console with the prefix of the session. Its pages load without a detour to the login.
    pub fn session_url(&self) -> String {
        self.script("return location.origin + localStorage.prefix").as_str().expect("text").to_owned()
    }

    /// The cookies for the current page's host.
    pub fn cookies(&self) -> Value {
        self.command("GET", "/cookie", &Value::Null)
    }

    fn find(&self, css: &str) -> Option<String> {
        let response = self
            .try_command("POST", "/element", Some(&json!({ "using": "css selector", "value": css })))
            .ok()?;
        response[ELEMENT].as_str().map(str::to_owned)
    }

    pub fn has(&self, css: &str) -> bool {
        self.find(css).is_some()
    }

    fn element(&self, css: &str) -> String {
        let find = || {
            let element = self.find(css);
            // `page_text` reloads the page after a network change, so the element may still appear.
            if element.is_none() {
                self.page_text();
            }
            element
        };
        wait_for(css, TIMEOUT, find).unwrap_or_else(|error| panic!("{error}: {}", self.page_text()))
    }

    /// Runs a command on an element. Retries if a live update has replaced or moved the element.
    fn with(&self, css: &str, method: &str, what: &str, body: &Value) -> Value {
        let done = || {
            let path = format!("/element/{}/{what}", self.element(css));
            match self.try_command(method, &path, (method == "POST").then_some(body)) {
                Err(error) if PAGE_CHANGED.iter().any(|text| error.contains(text)) => Err(error),
                answer => Ok(answer),
            }
        };
        retry(css, done).unwrap_or_else(|error| panic!("{what} of {css}: {error}"))
    }

    /// The driver clicks a position, from which a live update may just have moved the element. Then this clicks again.
    pub fn click(&self, css: &str) {
        self.wait_until(&format!("a click on {css}"), || {
            self.element(css);
            self.holds(&format!("const css = {};{AIM}", json!(css)));
            self.with(css, "POST", "click", &json!({}));
            !self.holds("return Boolean(window.aim)")
        });
        self.clicks.set(self.clicks.get() + 1);
    }

    /// The number of clicks so far.
    pub fn clicks(&self) -> u32 {
        self.clicks.get()
    }

    pub fn type_in(&self, css: &str, text: &str) {
        self.with(css, "POST", "clear", &json!({}));
        self.with(css, "POST", "value", &json!({ "text": text }));
    }

    /// Selects the option with this value.
    pub fn choose(&self, css: &str, value: &str) {
        self.with(&format!("{css} option[value=\"{value}\"]"), "POST", "click", &json!({}));
        self.clicks.set(self.clicks.get() + 1);
    }

    /// The visible text of an element.
    pub fn text(&self, css: &str) -> String {
        self.with(css, "GET", "text", &Value::Null).as_str().expect("text").to_owned()
    }

    /// The visible text of the page. Reloads on `ERR_NETWORK_CHANGED`, which concurrent container tests
    /// cause.
    pub fn page_text(&self) -> String {
        let body = self.find("body").and_then(|body| {
            self.try_command("GET", &format!("/element/{body}/text"), None).ok()?.as_str().map(str::to_owned)
        });
        let text = body.unwrap_or_default();
        if text.contains("ERR_NETWORK_CHANGED") {
            let _again_if_not = self.try_command("POST", "/refresh", Some(&json!({})));
        }
        text
    }

    /// Waits until `condition` holds. A timeout reports the page.
    pub fn wait_until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        wait_for(what, TIMEOUT, || condition().then_some(()))
            .unwrap_or_else(|error| panic!("{error} at {}: {}", self.url(), self.page_text()));
    }

    /// Waits until the page shows this text.
    pub fn wait_text(&self, text: &str) {
        self.wait_until(text, || self.page_text().contains(text));
    }

    /// Whether a script returns true. It fails while another page loads.
    fn holds(&self, script: &str) -> bool {
        let body = json!({ "script": script, "args": [] });
        self.try_command("POST", "/execute/sync", Some(&body)).is_ok_and(|result| result == true)
    }

    /// Waits until a script returns true.
    pub fn wait_script(&self, what: &str, script: &str) {
        self.wait_until(what, || self.holds(script));
    }

    /// Waits until a visible element has this text, in any case.
    pub fn wait_in(&self, css: &str, text: &str) {
        let script = format!(
            "return [...document.querySelectorAll({})]
               .some((it) => it.checkVisibility() && it.innerText.toLowerCase().includes({}))",
            json!(css),
            json!(text.to_lowercase())
        );
        self.wait_script(&format!("{text:?} in {css}"), &script);
    }

    /// Waits until the banner about the connection shows this text.
    pub fn wait_banner(&self, text: &str) {
        self.wait_until(text, || self.text("#lost").contains(text));
    }

    /// Asserts that axe-core finds no violations of WCAG 2.2 AA or its best practices.
    #[track_caller]
    pub fn assert_accessible(&self, what: &str) {
        let violations = self.violations();
        assert!(violations.is_empty(), "axe-core on {what}: {:#}", json!(violations));
    }

    /// The rules of axe-core that the page violates, each with its elements.
    pub fn violations(&self) -> Vec<Value> {
        if self.script("return !window.axe") == true {
            let axe = std::fs::read_to_string(format!("{ROOT}/target/tools/axe.min.js"));
            self.script(&axe.expect("target/tools/axe.min.js: make setup fetches it"));
        }
        let violations = self.script_async(
            "const done = arguments[arguments.length - 1];
             axe.run(document, { resultTypes: ['violations'] }).then(
               (all) => done(all.violations.map((one) => [one.id, one.nodes.map((node) => node.html + ' ' + node.failureSummary)])),
               (error) => done([String(error)]));",
        );
        violations.as_array().expect("a list").clone()
    }

    /// The errors of scripts and violations of the content security policy since the last call.
    pub fn errors(&self) -> Vec<String> {
        let log = self.command("POST", "/se/log", &json!({ "type": "browser" }));
        // Refused forms and closed streams are errors of the network.
        let errors = log.as_array().expect("a list").iter().filter(|entry| entry["source"] != "network");
        errors.map(|entry| entry["message"].to_string()).collect()
    }

    pub fn scrolls_sideways(&self) -> bool {
        self.script("const page = document.documentElement; return page.scrollWidth > page.clientWidth")
            == true
    }

    /// The words in an element that a line break splits. Ids and addresses of over 20 characters do not count.
    pub fn split_words(&self, css: &str) -> Value {
        self.script(&format!(
            r"const split = [];
            const texts = document.createTreeWalker(document.querySelector({css:?}), NodeFilter.SHOW_TEXT);
            while (texts.nextNode()) {{
                for (const word of texts.currentNode.data.matchAll(/(?<!\S)[\w/.]{{2,20}}(?!\S)/g)) {{
                    const range = new Range();
                    range.setStart(texts.currentNode, word.index);
                    range.setEnd(texts.currentNode, word.index + word[0].length);
                    const lines = new Set([...range.getClientRects()].filter((box) => box.width).map((box) => box.top));
                    if (lines.size > 1) split.push(word[0]);
                }}
            }}
            return split;"
        ))
    }

    /// Runs a script in the page, and returns its result.
    pub fn script(&self, script: &str) -> Value {
        self.command("POST", "/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Runs an asynchronous script, which passes its result to the callback in its last argument.
    pub fn script_async(&self, script: &str) -> Value {
        self.command("POST", "/execute/async", &json!({ "script": script, "args": [] }))
    }

    /// Presses a key on the focused element.
    pub fn press(&self, key: &str) {
        let keys = json!({ "actions": [{ "type": "key", "id": "keys", "actions": [
            { "type": "keyDown", "value": key }, { "type": "keyUp", "value": key }] }] });
        self.command("POST", "/actions", &keys);
    }

    /// Types a line into the focused element, and presses Enter.
    pub fn enter(&self, line: &str) {
        line.chars().chain([ENTER]).for_each(|key| self.press(&key.to_string()));
    }

    fn devtools(&self, name: &str, params: &Value) -> Value {
        self.command("POST", "/goog/cdp/execute", &json!({ "cmd": name, "params": params }))
    }

    /// Clicks a download link or button. Returns the file name.
    pub fn download(&self, css: &str) -> String {
        let dir = tempfile::tempdir().expect("a directory");
        self.devtools(
            "Browser.setDownloadBehavior",
            &json!({ "behavior": "allow", "downloadPath": dir.path() }),
        );
        self.click(css);
        let name = || std::fs::read_dir(dir.path()).ok()?.next()?.ok()?.file_name().into_string().ok();
        let is_whole = |name: &String| !name.starts_with('.') && !name.ends_with(".crdownload");
        wait_for("a download", TIMEOUT, || name().filter(is_whole)).expect("a file")
    }

    /// Disables or re-enables JavaScript.
    pub fn without_script(&self, without: bool) {
        self.devtools("Emulation.setScriptExecutionDisabled", &json!({ "value": without }));
    }

    /// Emulates the preferred color scheme: `light` or `dark`.
    pub fn set_color_scheme(&self, scheme: &str) {
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.devtools("Emulation.setEmulatedMedia", &features);
    }

    /// Emulates a screen of this width, and waits until scripts have adapted the page.
    pub fn set_width(&self, width: u32) {
        let screen = json!({ "width": width, "height": HEIGHT, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", &screen);
        self.script_async(
            "const after = (frames) => (frames ? requestAnimationFrame(() => after(frames - 1)) : arguments[0]()); after(3)",
        );
    }

    /// Saves the whole page as a PNG, down to `height_max` pixels.
    pub fn save_picture(&self, path: &Path, height_max: u64) {
        let size = self.script("scrollTo(0, 0); return [innerWidth, document.documentElement.scrollHeight]");
        let height = size[1].as_u64().expect("a number").min(height_max);
        let clip = json!({ "x": 0, "y": 0, "width": size[0], "height": height, "scale": 1 });
        let shot =
            self.devtools("Page.captureScreenshot", &json!({ "clip": clip, "captureBeyondViewport": true }));
        let bytes = STANDARD.decode(shot["data"].as_str().expect("text")).expect("base64");
        std::fs::write(path, bytes).expect("written");
    }

    /// Saves the page to `docs/images`.
    pub fn save_for_documents(&self, name: &str) {
        self.save_picture(&Path::new(ROOT).join("docs/images").join(name), DOCUMENT_HEIGHT_MAX);
    }

    /// Saves the wide page to `docs/images`, if `UPDATE_IMAGES` is set.
    pub fn screenshot(&self, name: &str) {
        if std::env::var_os("UPDATE_IMAGES").is_some() {
            self.set_width(WIDE);
            self.save_for_documents(name);
        }
    }

    /// Opens a new tab and switches to it. Returns the handle of the previous one.
    pub fn open_window(&self) -> String {
        let response = self.command("POST", "/window/new", &json!({ "type": "tab" }));
        self.window(response["handle"].as_str().expect("a window"))
    }

    /// Switches to another tab. Returns the handle of the previous one.
    pub fn window(&self, handle: &str) -> String {
        let before = self.command("GET", "/window", &Value::Null).as_str().expect("a window").to_owned();
        self.command("POST", "/window", &json!({ "handle": handle }));
        before
    }

    /// Sends the login form with a token.
    pub fn enter_token(&self, token: &str) {
        self.type_in("#token", token);
        self.click("#with-token");
    }

    /// Sends the login form with a password.
    pub fn enter_password(&self, name: &str, password: &str) {
        self.type_in("#name", name);
        self.type_in("#password", password);
        self.click("form button");
    }

    pub fn log_in(&self, url: &str, token: &str) {
        self.go(&format!("{url}/login"));
        self.enter_token(token);
        self.wait_text("Log out");
    }

    /// Expands the collapsed form of an action.
    pub fn unfold(&self, act: &str) {
        self.click(&format!("#{act}-summary"));
    }

    /// Expands the form of an action that needs re-authentication, and logs in with this token.
    pub fn unfold_with(&self, act: &str, token: &str) {
        self.unfold(act);
        self.click(&format!("#{act}-login"));
        self.enter_token(token);
    }

    /// Kills the browser and its driver with SIGKILL, dropping requests in flight.
    pub fn kill(mut self) {
        let driver = self.driver.take().expect("a driver");
        let mut all = vec![driver.pid()];
        for index in 0.. {
            let Some(parent) = all.get(index).copied() else { break };
            all.extend(children(parent));
        }
        let name = |pid: u32| std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        let is_browser = |pid: &u32| alive(*pid) && name(*pid).starts_with("chromium");
        assert!(all.iter().any(is_browser), "Chromium is a child of the driver");
        all.iter().for_each(|pid| holdfast_testkit::kill(*pid, 9));
        wait_for("its end", TIMEOUT, || (!all.iter().any(is_browser)).then_some(())).expect("it is gone");
    }

    /// Expands the form of an action, fills in these fields, and submits it.
    pub fn submit(&self, act: &str, fields: &[(&str, &str)]) {
        self.unfold(act);
        for (field, text) in fields {
            self.type_in(&format!("#{act}-{field}"), text);
        }
        self.send(act);
    }

    /// Submits the form of an action.
    pub fn send(&self, act: &str) {
        self.click(&format!("form[action$=\"/do/{act}\"] button"));
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Ask the driver to quit the browser. Dropping the driver stops any remaining processes.
        let _gone_already = self.try_command("DELETE", "", None);
        self.driver.take();
    }
}

/// The flag that makes Chromium trust the key of a certificate.
pub fn trust_flag(certificate: &Path) -> String {
    let script = "openssl x509 -in \"$0\" -noout -pubkey | openssl pkey -pubin -outform der | \
                  openssl dgst -sha256 -binary | openssl base64";
    let key = run(Command::new("sh").args(["-c", script]).arg(certificate)).expect("the hash of its key");
    format!("--ignore-certificate-errors-spki-list={}", key.trim())
}

/// Parses the driver's port from its log.
fn listen_port(log: &str) -> Option<u16> {
    let (port, _) = log.split_once("started successfully on port ")?.1.split_once('.')?;
    port.parse().ok()
}

/// The child processes of all threads of a process.
fn children(of: u32) -> Vec<u32> {
    let threads = std::fs::read_dir(format!("/proc/{of}/task")).into_iter().flatten().flatten();
    let texts = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok());
    texts
        .flat_map(|text| text.split_whitespace().filter_map(|pid| pid.parse().ok()).collect::<Vec<_>>())
        .collect()
}

/// Parses the JSON body of a response; `None` while it is incomplete.
fn parse_response(bytes: &[u8]) -> Option<Value> {
    let end = bytes.windows(4).position(|four| four == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&bytes[..end]).ok()?.to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:"))?;
    let length: usize = length.trim().parse().ok()?;
    serde_json::from_slice(bytes.get(end + 4..end + 4 + length)?).ok()
}
