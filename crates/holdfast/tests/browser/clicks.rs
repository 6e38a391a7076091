//! Twelve daily tasks from the overview, with real containers: how many clicks each takes, and that it has its effect.
//!
//! Keys are not counted. Every page on the way must be accessible, fit a phone, and log no error.

use crate::browser::{
    driver::{Browser, ENTER, NARROW, WIDE},
    fixture::{Console, PASSWORD, http_get},
};
use holdfast_testkit::{Registry, build_busybox};
use std::net::Ipv4Addr;

const SHOP: &str = r#"app = "shop"
image = "IMAGE"
deploy.stable = "200ms"
secrets.generate = ["API_KEY"]
routes = [{ process = "web" }]

[processes.web]
memory = "64Mi"
ports = [8080]
env = { KEY = "${secrets.API_KEY}", PAGE = "VERSION" }
command = ["sh", "-c", """
head -c 8000000 /dev/zero >/dev/shm/cache; echo $PAGE >/tmp/index.html; echo $KEY >/tmp/key
echo listening; exec httpd -f -vv -p 8080 -h /tmp"""]

[tasks.report]
memory = "16Mi"
command = ["sh", "-c", "echo $((6 * 7)) orders"]
"#;

const API: &str = r#"app = "api"
image = "IMAGE"
deploy.attempts = 1

[processes.web]
memory = "16Mi"
ports = [8080]
command = ["sh", "-c", "echo no table $((6 * 7)) >&2; exit 3"]
"#;

const COMPOSE: &str = "name: wiki
services:
  web:
    image: IMAGE
    ports: ['8080:8080']
    command: [sh, -c, 'echo ${GREETING} >/tmp/index.html; exec httpd -f -p 8080 -h /tmp']
x-holdfast: { deploy: { stable: 2s } }
";

const SECRET: &str = "canary-7f3a";

struct Fixture {
    browser: Browser,
    /// The URL of the console in ann's session.
    url: String,
    console: Console,
}

#[test]
fn daily_tasks_take_few_clicks_from_the_overview() {
    let mut console = Console::new();
    let layout = console.dir.path().join("image");
    let image = build_busybox(&layout).expect("an image");
    let registry = Registry::start(console.dir.path()).expect("a registry");
    let pushed = registry.push(&layout, "busybox", "wiki").expect("pushed");
    console.platform.start().expect("server, agent and edge");
    let browser = console.admin("ann");
    browser.set_width(WIDE);
    let mut fixture = Fixture { url: browser.session_url(), browser, console };
    fixture.deploy_as_bob(&image);

    fixture.why_the_deploy_failed();
    fixture.deploy_compose_file(&image, &pushed);
    fixture.who_deployed();
    fixture.roll_back();
    fixture.live_logs();
    fixture.shell();
    fixture.run_task();
    fixture.approve_and_publish();
    fixture.find_app_of_host_name();
    fixture.most_memory();
    fixture.other_pages();
    fixture.graphs();
    fixture.deploy_restart_and_scale(&pushed);
    fixture.set_secret();
    fixture.drain_host();

    // A log that misses a violation would prove nothing.
    fixture.browser.script("document.body.setAttribute('style', 'color: red')");
    fixture.browser.wait_until("a violation in the log", || !fixture.browser.errors().is_empty());
    drop(fixture.browser);
    fixture.console.platform.stop().expect("a clean shutdown");
}

impl Fixture {
    /// Two releases of `shop`, and a failed one of `api`.
    fn deploy_as_bob(&self, image: &str) {
        let platform = &self.console.platform;
        platform.run_with_input(&["users", "create", "bob", "--role", "admin"], PASSWORD);
        platform.cli_as("bob", &["login", "bob"], PASSWORD).expect("it runs").success();
        let apply = |manifest: &str| {
            std::fs::write(platform.dir().join("bob-app.toml"), manifest.replace("IMAGE", image))
                .expect("written");
            platform.cli_as("bob", &["apply", "-f", "bob-app.toml", "--yes"], "").expect("it runs")
        };
        for version in ["version-1", "version-2"] {
            apply(&SHOP.replace("VERSION", version)).success();
        }
        self.wait_served("shop", "/", "version-2");
        let output = apply(API);
        assert_ne!(output.code, 0, "{output:?}");
    }

    /// Opens the overview, and asserts that `steps` click at most `limit` times.
    #[track_caller]
    fn within(&self, limit: u32, steps: impl FnOnce(&Browser)) {
        self.browser.go(&format!("{}/", self.url));
        let before = self.browser.clicks();
        steps(&self.browser);
        let clicks = self.browser.clicks() - before;
        assert!(clicks <= limit, "{clicks} clicks, and {limit} are allowed");
    }

    #[track_caller]
    fn inspect(&self, page: &str) {
        let browser = &self.browser;
        browser.assert_accessible(page);
        browser.set_width(NARROW);
        // Plots and the terminal adapt some frames later.
        browser.wait_until(&format!("{page} to fit a phone"), || !browser.scrolls_sideways());
        browser.set_width(WIDE);
        let errors = browser.errors();
        assert!(errors.is_empty(), "{page}: {errors:#?}");
    }

    #[track_caller]
    fn inspect_in_both_schemes(&self, page: &str) {
        self.browser.set_color_scheme("dark");
        self.browser.assert_accessible(&format!("{page} (dark)"));
        self.browser.set_color_scheme("light");
        self.inspect(page);
    }

    fn wait_served(&self, app: &str, path: &str, text: &str) {
        let edge = (Ipv4Addr::LOCALHOST, self.console.platform.http_port());
        let host = format!("{app}.localhost");
        let is_served = || http_get(edge, &host, path).is_some_and(|response| response.contains(text));
        self.browser.wait_until(&format!("{text} at {host}{path}"), is_served);
    }

    fn why_the_deploy_failed(&self) {
        self.within(1, |browser| {
            browser.wait_in("#attention", "deploy failed");
            self.inspect_in_both_schemes("the overview");
            browser.set_width(NARROW);
            browser.wait_script(
                "the word failed on the screen of a phone",
                "return [...document.querySelectorAll('#attention .badge')].some((it) => {
                   const box = it.getBoundingClientRect();
                   return it.innerText.includes('failed') && box.left >= 0 && box.right <= innerWidth && box.bottom <= innerHeight;
                 })",
            );
            browser.set_width(WIDE);
            browser.click("#attention a.button[href*='/apps/api/prod/deploys/']");
            browser.wait_in("#reason", "Why it failed");
            browser.wait_in("#deploy-output", "no table 42");
        });
        self.inspect_in_both_schemes("a failed deploy");
    }

    fn deploy_compose_file(&self, layout: &str, pushed: &str) {
        let paste = |browser: &Browser, text: &str| {
            browser.click("#new-app");
            browser.type_in("#paste-text", text);
            browser.type_in("#paste-publish", "8080");
            browser.click("#paste-plan");
        };
        self.within(2, |browser| {
            paste(browser, &COMPOSE.replace("IMAGE", layout).replace("${GREETING}", "hello"));
            browser.wait_in("#input-errors", "holdfast apply");
        });
        self.within(3, |browser| {
            paste(browser, &COMPOSE.replace("IMAGE", pushed));
            browser.wait_in("#missing", "Missing variables");
            self.inspect("a new app with a missing variable");
            browser.type_in("#var-GREETING", &format!("welcome-home{ENTER}"));
            browser.wait_in("#plan", "Nothing has been done yet");
            self.inspect("the plan of a new app");
            browser.click("#new-app-deploy");
            browser.wait_in("#app-status h1", "wiki/prod");
        });
        self.wait_served("wiki", "/", "welcome-home");
    }

    fn who_deployed(&self) {
        self.within(1, |browser| {
            open_shop(browser, None);
            browser.wait_in("#app-status", "release 2 · bob");
        });
        self.inspect_in_both_schemes("the summary");
    }

    fn roll_back(&self) {
        self.within(3, |browser| {
            open_shop(browser, None);
            browser.click("#rollback-link");
            browser.wait_in("#rollback", "Roll back to release 1?");
            browser.wait_in("#changes", "version-1");
            self.inspect("a rollback");
            browser.send("rollback");
            browser.wait_in("#rollout [data-state='succeeded']", "Rollback to release 1");
            browser.wait_in("#app-status", "release 1 · ann");
            // Only the response to the form has this notice, so the page was not loaded again.
            browser.wait_in("#done", "Roll back: started");
        });
        self.inspect("the summary after a rollback");
        self.wait_served("shop", "/", "version-1");
    }

    fn live_logs(&self) {
        self.within(2, |browser| {
            open_shop(browser, Some("logs"));
            browser.wait_in("#log-state.ok", "Live");
            browser.wait_in("#log-lines", "listening");
            self.wait_served("shop", "/after-opening", "404");
            browser.wait_in("#log-lines", "/after-opening");
            self.inspect_in_both_schemes("the logs");
            browser.type_in("#log-filter", "after-open");
            browser.wait_in("#log-state.ok", "Live");
            browser.wait_in("#log-lines", "/after-opening");
            assert!(!browser.text("#log-lines").contains("listening"), "the filter hides other lines");
        });
        self.browser.click("#log-pause");
        self.browser.wait_in("#log-state", "Paused");
        self.wait_served("shop", "/after-opening/paused", "404");
        assert!(!self.browser.text("#log-lines").contains("/paused"), "new lines wait");
        self.browser.click("#log-pause");
        self.browser.wait_in("#log-lines", "/paused");
    }

    fn shell(&self) {
        self.within(2, |browser| {
            open_shop(browser, None);
            browser.click("#shell");
            browser.wait_in("#shell-state .ok", "connected");
            browser.enter("cat /tmp/index.html");
            browser.wait_in(".xterm-rows", "version-1");
        });
        self.inspect("a shell");
        self.browser.enter("exit");
        self.browser.wait_in("#shell-status", "Exit status 0");
    }

    fn run_task(&self) {
        self.within(3, |browser| {
            open_shop(browser, Some("tasks"));
            browser.click("#task-report button");
            browser.wait_in("#runs", "succeeded");
        });
        self.inspect("the tasks");
        self.browser.click("#runs tbody th a");
        self.browser.wait_in("#run[data-state='succeeded']", "report");
        self.browser.wait_in("#log-lines", "42 orders");
        self.inspect("a run");
    }

    fn approve_and_publish(&self) {
        self.console.run("config namespaces create shop --direct yes");
        self.console.run("config set shop db/pool=20 --note first");
        self.console.run("config namespaces set shop --direct no --approvals 1 --reviewer ann");
        self.console.run("config draft shop db/pool=40 --title more --submit");
        self.within(3, |browser| {
            browser.click("#attention a.button[href*='/changes/']");
            browser.send("approve-change");
            browser.wait_in("#done", "Approve: executed");
            browser.send("publish-change");
            browser.wait_in("#state", "published");
        });
        self.inspect("a published change");
        assert_eq!(self.console.run("config get shop db/pool").stdout, "40");
    }

    fn find_app_of_host_name(&self) {
        self.within(1, |browser| {
            browser.press("/");
            browser.enter("wiki.localhost");
            browser.wait_in("#results-route", "wiki/prod");
            self.inspect("search results");
            browser.click("#results-route a");
            browser.wait_in("#app-status h1", "wiki/prod");
        });
    }

    fn most_memory(&self) {
        self.within(1, |browser| {
            browser.wait_in("#apps tbody tr:first-child", "api/prod");
            browser.click("#sort-memory");
            browser.wait_in("#apps tbody tr:nth-child(1):has(progress)", "shop/prod");
            browser.wait_in("#apps tbody tr:nth-child(2):has(progress)", "wiki/prod");
        });
    }

    /// The pages of an app that no task leads to.
    fn other_pages(&self) {
        let browser = &self.browser;
        let go = |path: &str| browser.go(&format!("{}/apps/shop/prod{path}", self.url));
        go("/deploys");
        browser.wait_in("#deploys", "Rollback to release 1");
        browser.unfold("deploy");
        self.inspect("the deploys, with an open panel");
        go("/activity");
        browser.wait_in("#activity", "bob");
        self.inspect("the activity");
        go("");
        browser.click("#instances tbody th a");
        browser.wait_in("#log-lines", "listening");
        self.inspect("an instance");
        let file = browser.download("#log-download");
        let page = browser.url();
        assert!(page.ends_with(&format!("/instances/{}", file.trim_end_matches(".log"))), "{file} at {page}");
    }

    fn graphs(&self) {
        let browser = &self.browser;
        browser.go(&format!("{}/apps/shop/prod/graphs", self.url));
        browser.wait_in("[data-graph='Memory']:has(canvas) .graph-legend strong", "Mi");
        browser.wait_script(
            "requests in a graph",
            "const { graphs } = JSON.parse(document.getElementById('graphs').dataset.graphs);
             return graphs.some((it) => it.title === 'Requests' && it.lines.some((line) => line.values.some((value) => value > 0)))
               && document.querySelector('[data-graph=Requests] canvas') !== null",
        );
        self.inspect("the graphs");
        for (range, step_ms) in [("day", 300_000), ("week", 3_600_000)] {
            browser.click(&format!("#graph-range a[href$='range={range}']"));
            browser.wait_in("#graph-range [aria-current]", range);
            browser.wait_in("[data-graph='Memory']:has(canvas) .graph-legend strong", "Mi");
            let step = "return JSON.parse(document.getElementById('graphs').dataset.graphs).step_ms";
            assert_eq!(browser.script(step), step_ms);
        }
        self.inspect("the graphs of a week");
    }

    /// The forms in the header of an app.
    fn deploy_restart_and_scale(&self, image: &str) {
        let browser = &self.browser;
        browser.go(&format!("{}/apps/shop/prod", self.url));
        let succeeded = "#rollout [data-state='succeeded']";
        for (action, fields, part, result) in [
            ("deploy", &[("image", image)][..], succeeded, "Deploy of release 3"),
            ("restart", &[], succeeded, "Restart of release 3"),
            ("scale", &[("replicas", "2")], "#app-status", "2/2"),
        ] {
            browser.submit(action, fields);
            browser.wait_in(part, result);
            // Only the response to the form has this notice, so the page was not loaded again.
            browser.wait_in("#done", &format!("{action}: "));
        }
        browser.wait_in("#app-status", "release 3 · ann");
        browser.wait_in("#picture", image);

        browser.submit("set-memory", &[("memory", "80Mi")]);
        browser.wait_in("#instances", "of 80 MiB");
    }

    fn set_secret(&self) {
        self.within(3, |browser| {
            open_shop(browser, Some("settings"));
            browser.type_in("#set-secret-name", "API_KEY");
            browser.type_in("#set-secret-value", SECRET);
            browser.send("set-secret");
            browser.wait_in("#secret-list tbody", "ann, ");
        });
        self.inspect("the settings");
        self.wait_served("shop", "/key", SECRET);
        let assert_hidden = || {
            let html = self.browser.script("return location.href + document.documentElement.outerHTML");
            assert!(!html.to_string().contains(SECRET), "{html}");
        };
        assert_hidden();
        for path in ["/apps/shop/prod/settings", "/activity", "/events", "/audit"] {
            self.browser.go(&format!("{}{path}", self.url));
            assert_hidden();
        }
    }

    fn drain_host(&self) {
        self.within(3, |browser| {
            browser.click("#menu a[href$='/nodes']");
            browser.wait_in("#host-agent", "instances");
            self.inspect("the hosts");
            browser.click("#host-agent h2 a");
            browser.send("drain");
            browser.wait_in("#host .facts", "draining");
        });
        self.inspect("a host");
        let nodes = self.console.platform.json(&["nodes", "list"]);
        let agent = nodes.as_array().expect("a list").iter().find(|node| node["name"] == "agent");
        assert_eq!(agent.expect("the host")["state"], "draining");
    }
}

/// From the overview to `shop`, and on to one of its tabs.
fn open_shop(browser: &Browser, tab: Option<&str>) {
    browser.click("#apps a[href$='/apps/shop/prod']");
    if let Some(tab) = tab {
        browser.click(&format!(".tabs a[href$='/prod/{tab}']"));
    }
}
