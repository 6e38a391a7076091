//! A marked value in each place where a user can put a secret, and a search for it in all that viewers and strangers can read.

use crate::support::{CliExt as _, PROGRAM, new_platform, run, temp_dir};
use holdfast_api::{operation::ResponseForm, routes};
use holdfast_testkit::{Cli, Platform, Receiver, Role, build_busybox, wait_for};
use std::{collections::BTreeSet, fs, net::TcpListener, path::PathBuf, time::Duration};

const MARK: &str = "MARKED";
/// The pages of the console that are read. Each kind of page comes long before that.
const PAGES_MAX: usize = 150;
const ENV_FILE: &str =
    "DB_PASSWORD=MARKED-1\nSLACK_URL=https://hooks.example/MARKED-2\nDSN=https://MARKED-3@sentry.example/1
DATABASE_URL=postgres://shop:MARKED-4@db/shop\nSITE_PASSWORD=MARKED-5\nPROBE=MARKED-6-of-the-check\n";
/// Its app prints all that it has got.
const COMPOSE: &str = r#"name: shop
x-holdfast: { deploy: { stable: 100ms }, config: { namespaces: [shop] } }
services:
  web:
    image: IMAGE
    entrypoint: [sh, -c, 'env; echo "$$0"; cat /run/secrets/token /run/config/shop/values.json; echo; echo printed all; exec httpd -f -p 8080']
    command: ['${DSN}']
    env_file: .env
    environment: { LITERAL_TOKEN: MARKED-7 }
    healthcheck: { test: [CMD, echo, '${PROBE}'], interval: 200ms }
    stop_grace_period: 100ms
    mem_limit: 32m
    volumes: ['./app.ini:/etc/app.ini:ro']
    secrets: [token]
    x-holdfast: { routes: [{ port: 8080, basic_auth: { user: team, secret: '${SITE_PASSWORD}' } }] }
secrets: { token: { file: token.txt } }
"#;

struct Site {
    platform: Platform,
    project: PathBuf,
    /// The id of a deploy that has changed each value.
    deploy: String,
    /// All that was read, each with its source.
    seen: Vec<(String, String)>,
}

impl Site {
    /// Runs a command of the owner in the project, whose output may end in the log of a CI.
    fn owner(&mut self, line: &str, input: &str) -> Cli {
        let mut command = self.platform.program(PROGRAM);
        let output =
            Cli::run(command.current_dir(&self.project).args(line.split(' ')), input).expect("it runs");
        self.seen.push((line.to_owned(), output.combined()));
        output
    }

    fn with_token(&mut self, token: &str, line: &str) -> Cli {
        let mut command = self.platform.program(PROGRAM);
        let output = run(command.env("HOLDFAST_TOKEN", token).args(line.split(' ')));
        self.seen.push((line.to_owned(), output.combined()));
        output
    }

    fn curl(&mut self, url: &str, flags: &[&str]) -> String {
        let text =
            run(self.platform.program("curl").args(["-si", "--max-time", "20"]).args(flags).arg(url)).stdout;
        self.seen.push((url.to_owned(), text.clone()));
        text
    }

    /// Puts a marked value into each place, with two deploys so that there are differences to show.
    fn plant(&mut self, receiver: &Receiver) {
        let hook = format!("{}/MARKED-8", receiver.url());
        self.platform.run(&["config", "namespaces", "create", "shop", "--direct", "yes"]);
        self.platform.run(&["config", "set", "shop", "key=MARKED-9", "--type", "secret"]);
        self.platform.run(&["webhooks", "create", "hook", &hook]);
        self.platform.run_with_input(&["channels", "create", "chat", "--kind", "slack"], &hook);
        self.owner("secrets set API_TOKEN --app shop", "MARKED-10").success();

        self.owner("apply --yes --verbose", "").success();
        fs::write(self.project.join(".env"), ENV_FILE.replace(MARK, "MARKED-new")).expect("written");
        self.owner("apply --plan --json", "").success();
        let applied = self.owner("apply --yes --json", "").success().stdout;
        let id = applied.split('"').find(|text| text.starts_with("dep_"));
        id.expect("a deploy").clone_into(&mut self.deploy);
        self.owner("rollback --yes --app shop", "").success();
        self.owner("vars set --from .env --app shop", "")
            .fails(2, &["DB_PASSWORD", "secrets set --from .env"]);

        fs::write(self.project.join(".env"), "HASH=$2b$12$MARKEDx\nOPEN='MARKED-11\n").expect("written");
        self.owner("apply --plan", "").fails(2, &[".env:2"]);
        self.owner("secrets set --from .env --app shop", "").fails(2, &["line 1"]);
    }

    /// Reads the logs, and searches them for a part of a secret.
    fn read_logs(&mut self, viewer: &str) {
        let all = wait_for("the app's output", Duration::from_secs(30), || {
            let logs = self.platform.run(&["logs", "--app", "shop", "--since", "1h"]).stdout;
            (logs.matches("printed all").count() == 3).then_some(logs)
        });
        let all = all.expect("three instances have printed");
        for number in [1, 2, 3, 4, 7, 10, 12] {
            assert!(all.contains(&format!("{MARK}-{number}")), "the owner lacks {number}: {all}");
        }

        self.with_token(viewer, "logs --app shop --since 1h")
            .stdout_has(&["DB_PASSWORD=(hidden)", "printed all"]);
        self.with_token(viewer, "logs --app shop --grep printed").stdout_has(&["printed all"]);
        assert_eq!(self.with_token(viewer, "logs --app shop --since 1h --grep arked-1").stdout, "");
    }

    /// Sends each reading operation whose path can be filled in. Returns how many have succeeded.
    fn read_api(&mut self, flags: &[&str]) -> usize {
        let deploy = self.deploy.clone();
        let values =
            [("org", "main"), ("app", "shop"), ("env", "prod"), ("deploy", &deploy), ("namespace", "shop")];

        let mut answered = 0;
        for operation in routes::ALL.iter().filter(|operation| operation.method == "GET") {
            let filled = values.iter().fold(operation.path.to_owned(), |path, (name, value)| {
                path.replace(&format!("{{{name}}}"), value)
            });
            if !filled.contains('{') && !matches!(operation.answer, ResponseForm::Session) {
                let text = self.curl(&format!("{}{filled}", self.platform.url()), flags);
                answered += usize::from(text.starts_with("HTTP/1.1 200"));
            }
        }
        answered
    }

    /// Follows the links of the console, and returns the paths that it has read.
    fn read_console(&mut self, start: &str, flags: &[&str]) -> BTreeSet<String> {
        let mut read = BTreeSet::new();
        let mut pending = std::collections::VecDeque::from([start.to_owned()]);
        while let Some(path) = pending.pop_front().filter(|_| read.len() < PAGES_MAX) {
            if !read.insert(path.clone()) {
                continue;
            }
            let page = self.curl(&format!("{}{path}", self.platform.url()), flags);
            let links = page.split("href=\"/").skip(1).filter_map(|rest| rest.split(['"', '#']).next());
            pending.extend(links.map(|link| format!("/{}", link.replace("&amp;", "&"))));
        }
        read
    }
}

#[test]
fn viewers_and_strangers_find_no_marked_value() {
    let dir = temp_dir();
    let project = dir.path().join("shop");
    fs::create_dir(&project).expect("a folder");
    let image = build_busybox(&project.join("image")).expect("an image");
    let compose = COMPOSE.replace("IMAGE", &image);
    for (name, text) in [
        ("compose.yaml", &*compose),
        (".env", ENV_FILE),
        ("token.txt", "MARKED-12\n"),
        ("app.ini", "x = MARKED-13"),
    ] {
        fs::write(project.join(name), text).expect("written");
    }

    let mut platform = new_platform(dir.path());
    platform.serve_with(&["--webhook-allow", "127.0.0.0/8"]);
    platform.start().expect("it starts");
    let receiver = Receiver::start(TcpListener::bind("127.0.0.1:0").expect("a port")).expect("a receiver");
    let mut site = Site { platform, project, deploy: String::new(), seen: Vec::new() };
    site.plant(&receiver);

    let viewer = site.platform.create_token("colleague", "viewer", &[]);
    site.read_logs(&viewer);
    for command in ["status", "explain", "ps --all", "releases", "vars", "secrets list"] {
        site.with_token(&viewer, &format!("{command} --app shop --json")).success();
    }
    site.with_token(&viewer, "routes --json").success();
    site.with_token(&viewer, "doctor --json");
    site.with_token(&viewer, "events --json --limit 500").stdout_has(&["release.created"]);
    assert!(site.read_api(&["-H", &format!("Authorization: Bearer {viewer}")]) > 30);
    assert!(site.read_api(&[]) < 10);

    let jar = dir.path().join("cookies").display().to_string();
    let form = ["-c", &jar, "-H", "Sec-Fetch-Site: same-origin", "-d", &format!("token={viewer}")];
    let login = site.curl(&format!("{}/login", site.platform.url()), &form);
    let start = login.lines().find_map(|line| line.strip_prefix("location: ")).expect(&login);
    let pages = site.read_console(start, &["-b", &jar]);
    assert!(pages.iter().any(|path| path.contains("settings")), "{pages:?}");
    site.read_console(start, &[]);

    for role in [Role::Server, Role::Agent, Role::Edge] {
        site.curl(&format!("http://{}/metrics", site.platform.metrics_address(role)), &[]);
    }
    site.curl(&format!("http://127.0.0.1:{}/", site.platform.http_port()), &["-H", "Host: shop.localhost"]);
    site.seen.push(("notifications".to_owned(), format!("{:?}", receiver.messages())));

    site.seen.retain(|(_, text)| text.contains(MARK));
    assert!(site.seen.is_empty(), "{:#?}", site.seen);
    site.platform.stop().expect("a clean shutdown");
}
