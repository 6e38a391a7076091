//! `make pictures`: the pictures of the documents that need running apps.
//!
//! With `PICTURES_DIR`, every page is also saved there as `STAGE-PAGE-WIDTH-SCHEME.png` and `STAGE-PAGE.html`, where the
//! stage is the number of apps; `axe.txt` lists what is wrong with them. `PICTURES_TRAFFIC_S` is the time that graphs
//! get to fill. A step that fails is skipped, and fails the test at its end.

#[path = "../../benches/console/fake_hosts.rs"]
mod fake_hosts;
mod installation;

use crate::browser::{
    driver::{Browser, Launcher, NARROW, ROOT, WIDE},
    fixture::{Console, PASSWORD},
    navigation::PAGES,
};
use fake_hosts::FakeHosts;
use installation::Installation;
use std::{
    cell::RefCell,
    env, fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// Where a picture in `PICTURES_DIR` is cut, in pixels.
const HEIGHT_MAX: u64 = 3000;
const DEFAULT_TRAFFIC_S: u64 = 60;

/// The pictures in `docs/images`: page, width, color scheme and file.
const DOCUMENTS: [(&str, u32, &str, &str); 9] = [
    ("overview", WIDE, "light", "overview-light.png"),
    ("overview", WIDE, "dark", "overview-dark.png"),
    ("overview", NARROW, "light", "overview-phone.png"),
    ("app", WIDE, "light", "app-light.png"),
    ("app", WIDE, "dark", "app-dark.png"),
    ("deploy-failed", WIDE, "light", "deploy-light.png"),
    ("app-graphs", WIDE, "light", "graphs-light.png"),
    ("app-logs", WIDE, "light", "logs-light.png"),
    ("nodes", WIDE, "light", "hosts-light.png"),
];

#[derive(Clone, Copy)]
struct Page {
    name: &'static str,
    path: &'static str,
    /// What to click at `path` to reach the page.
    link: Option<&'static str>,
    /// An element that shows that the page is complete.
    complete: &'static str,
}

impl Page {
    const fn at(name: &'static str, path: &'static str, complete: &'static str) -> Self {
        Self { name, path, link: None, complete }
    }

    const fn after_click(self, link: &'static str) -> Self {
        Self { link: Some(link), ..self }
    }
}

const APP_PAGES: [Page; 20] = [
    Page::at("app", "/apps/shop/prod", "#instances progress"),
    Page::at("app-panel", "/apps/shop/prod", "#deploy-image").after_click("#deploy-summary"),
    Page::at("app-failed", "/apps/api/prod", "#state .notice"),
    Page::at("app-deploys", "/apps/shop/prod/deploys", "#deploys"),
    Page::at("app-logs", "/apps/shop/prod/logs", "#log-state.ok"),
    Page::at("app-graphs", "/apps/shop/prod/graphs", "[data-graph='Requests'] canvas"),
    Page::at("app-tasks", "/apps/shop/prod/tasks", "#runs"),
    Page::at("app-activity", "/apps/shop/prod/activity", "#activity"),
    Page::at("app-settings", "/apps/shop/prod/settings", "#secrets"),
    Page::at("deploy-failed", "/apps/api/prod/deploys", "#deploy-output").after_click("#deploys tbody th a"),
    Page::at("deploy-succeeded", "/apps/shop/prod/deploys", "#timeline").after_click("#deploys tbody th a"),
    Page::at("rollback", "/apps/shop/prod/rollback", "#rollback"),
    Page::at("instance", "/apps/shop/prod", "#log-state.ok").after_click("#instances tbody th a"),
    Page::at("run", "/apps/shop/prod/tasks", "#run").after_click("#runs tbody th a"),
    Page::at("volume", "/apps/shop/prod/volumes/data", "#graphs"),
    Page::at("host", "/nodes/h1", "#host"),
    Page::at("search", "/search?q=shop", "#results"),
    Page::at("new", "/new", "#paste-form"),
    Page::at("change", "/changes", "#edits").after_click("#mine a[href*='/changes/']"),
    Page::at("namespace", "/config/shop", "#values"),
];

const COMPOSE: &str = "name: docs
services:
  web:
    image: acme/blog:5.2
    ports: ['8000:8000']
    environment:
      DATABASE_URL: postgres://docs:correct-horse@db/docs
  db:
    image: postgres:17
    volumes: ['data:/var/lib/postgresql/data']
volumes:
  data:
";

/// The HTML of a page without its scripts. It takes `style.css` from its own directory.
const HTML: &str = r#"return '<!DOCTYPE html>' + document.documentElement.outerHTML
    .replace(/<script.*?<\/script>| integrity="[^"]*"|\/assets\/[\w-]{12}-/g, '')"#;

#[test]
#[ignore = "make pictures"]
fn with_no_apps() {
    if pictures_dir().is_none() {
        return;
    }
    let console = Console::start();
    let album = Album::new(0, console.admin("ann"));
    album.menu_pages(&PAGES);
    album.page(Page::at("new", "/new", "#paste-form"));
    album.page(Page::at("search", "/search?q=shop", "#results"));
    album.take("login", |browser| browser.go(&format!("{}/login", console.platform.url())));
    album.finish();
}

#[test]
#[ignore = "make pictures"]
fn with_three_apps() {
    let site = Installation::start();
    for (user, app, tag) in [("ann", "shop", "1.4.0"), ("ann", "blog", "5.2"), ("bob", "api", "2.7.3")] {
        site.apply(user, app, tag).success();
    }
    let _traffic = site.start_traffic();
    let began = Instant::now();
    let browser = Browser::start_with(&Launcher::on(site.hosts.client()), &["--ignore-certificate-errors"]);
    browser.go(&format!("{}/login", site.hosts.url()));
    browser.enter_password("ann", PASSWORD);
    browser.wait_text("Log out");
    let album = Album::new(3, browser);
    album.step("backups", || site.back_up());
    album.step("configuration", || site.configure());
    album.step("releases", || {
        site.apply("bob", "shop", "1.4.1").success();
        site.run("ann", "tasks start report --app shop");
        site.apply("ann", "shop", "1.5.0").success();
    });
    album.step("a failed deploy", || assert_ne!(site.apply("bob", "api", "2.8.0").code, 0));
    let seconds =
        env::var("PICTURES_TRAFFIC_S").map_or(DEFAULT_TRAFFIC_S, |text| text.parse().expect("seconds"));
    std::thread::sleep(Duration::from_secs(seconds).saturating_sub(began.elapsed()));

    album.menu_pages(&PAGES);
    APP_PAGES.into_iter().for_each(|page| album.page(page));
    album.take("plan", |browser| {
        album.go("/new");
        browser.type_in("#paste-text", COMPOSE);
        browser.click("#paste-plan");
        browser.wait_in("#plan", "Nothing has been done yet");
    });
    // Last, because an open terminal asks before its page is left.
    album.take("shell", |browser| {
        album.go("/apps/shop/prod");
        browser.click("#shell");
        browser.wait_in("#shell-state .ok", "connected");
        browser.enter("ps");
        browser.wait_in(".xterm-rows", "PID");
    });
    album.finish();
}

#[test]
#[ignore = "make pictures"]
fn with_300_apps() {
    if pictures_dir().is_none() {
        return;
    }
    let console = Console::start();
    let hosts = FakeHosts::start(&console.platform);
    hosts.deploy(0..300);
    let album = Album::new(300, console.admin("ann"));
    album.menu_pages(&["/", "/apps", "/routes", "/certificates", "/nodes", "/activity"]);
    album.page(Page::at("overview-by-memory", "/?sort=memory", "#apps progress"));
    album.page(Page::at("host", "/nodes/host-1", "#host"));
    album.page(Page::at("search", "/search?q=blog", "#results"));
    album.finish();
}

/// A relative path is below the repository.
fn pictures_dir() -> Option<PathBuf> {
    env::var_os("PICTURES_DIR").filter(|dir| !dir.is_empty()).map(|dir| Path::new(ROOT).join(dir))
}

/// Takes the pictures of one stage.
struct Album {
    stage: u32,
    browser: Browser,
    /// The URL of the console in the browser's session.
    url: String,
    /// One line each.
    problems: RefCell<Vec<String>>,
}

impl Album {
    fn new(stage: u32, browser: Browser) -> Self {
        pictures_dir().map_or(Ok(()), fs::create_dir_all).expect("PICTURES_DIR");
        Self { stage, url: browser.session_url(), browser, problems: RefCell::default() }
    }

    fn report(&self, name: &str, problem: impl std::fmt::Display) {
        self.problems.borrow_mut().push(format!("{}-{name}: {problem}\n", self.stage));
    }

    fn step(&self, name: &str, action: impl FnOnce()) {
        if catch_unwind(AssertUnwindSafe(action)).is_err() {
            self.report(name, "skipped after a panic; see the test's output");
        }
    }

    fn go(&self, path: &str) {
        self.browser.go(&format!("{}{path}", self.url));
    }

    fn menu_pages(&self, paths: &[&str]) {
        for path in paths {
            self.take(if *path == "/" { "overview" } else { &path[1..] }, |_| self.go(path));
        }
    }

    fn page(&self, Page { name, path, link, complete }: Page) {
        self.take(name, |browser| {
            self.go(path);
            if let Some(link) = link {
                browser.click(link);
            }
            browser.wait_in(complete, "");
        });
    }

    /// Saves the page that `open` leads to, if it is wanted.
    fn take(&self, name: &str, open: impl FnOnce(&Browser)) {
        let browser = &self.browser;
        let dir = pictures_dir();
        let documents: Vec<_> =
            DOCUMENTS.into_iter().filter(|(page, ..)| self.stage == 3 && *page == name).collect();
        if dir.is_none() && documents.is_empty() {
            return;
        }
        self.step(name, || {
            self.emulate(WIDE, "light");
            open(browser);
            for (_, width, scheme, file) in documents {
                self.emulate(width, scheme);
                browser.save_for_documents(file);
            }
            if let Some(dir) = dir {
                self.save_all(&dir, name);
            }
            browser.errors().iter().for_each(|error| self.report(name, error));
        });
    }

    fn emulate(&self, width: u32, scheme: &str) {
        self.browser.set_color_scheme(scheme);
        self.browser.set_width(width);
    }

    fn save_all(&self, dir: &Path, name: &str) {
        let browser = &self.browser;
        let file = format!("{}-{name}", self.stage);
        for (size, width) in [("wide", WIDE), ("narrow", NARROW)] {
            for scheme in ["light", "dark"] {
                self.emulate(width, scheme);
                browser.save_picture(&dir.join(format!("{file}-{size}-{scheme}.png")), HEIGHT_MAX);
            }
            if browser.scrolls_sideways() {
                self.report(name, format!("{size}: it scrolls sideways"));
            }
        }
        fs::write(dir.join(format!("{file}.html")), browser.script(HTML).as_str().expect("text"))
            .expect("written");
        // Two runs cover both widths and both schemes.
        for (width, scheme) in [(NARROW, "dark"), (WIDE, "light")] {
            self.emulate(width, scheme);
            browser
                .violations()
                .iter()
                .for_each(|rule| self.report(name, format!("{width} px, {scheme}: {rule}")));
        }
    }

    /// Replaces the lines of this stage in `axe.txt`, and fails if it has any.
    fn finish(self) {
        let problems = self.problems.borrow().concat();
        if let Some(dir) = pictures_dir() {
            // The stages run side by side.
            let lock = fs::File::open(&dir).expect("the directory");
            lock.lock().expect("locked");
            let path = dir.join("axe.txt");
            let own = format!("{}-", self.stage);
            let before = fs::read_to_string(&path).unwrap_or_default();
            let others: String =
                before.split_inclusive('\n').filter(|line| !line.starts_with(&own)).collect();
            fs::write(path, others + &problems).expect("written");
        }
        assert!(problems.is_empty(), "{problems}");
    }
}
