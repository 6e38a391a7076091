//! Connections over HTTP and SSH, and what pushes do.

use super::{DOCKERFILE, Fixture, MANIFEST, get};
use crate::support::{CliExt as _, run, wait_until};
use holdfast_golden::assert_wording;
use holdfast_testkit::{
    get_from_host,
    gitea::{ADDRESS, URL},
};
use serde_json::{Value, json};
use std::{process::Command, time::Duration};

fn why(push: &Value) -> &str {
    push["why"].as_str().expect("a reason")
}

/// The project's manifest with a volume that the app serves as `/data`. `names` are the volume's first fields.
fn manifest_with_volume(names: &str) -> String {
    format!("{MANIFEST}volumes = [{{ {names}, process = 'web', path = '/www/data', size = '16Mi' }}]\n")
}

fn refuses_bad_connections(fixture: &Fixture) {
    let connect = |rest: &str| fixture.cli(&format!("git connect {rest}"), "wrong").exits(2).error();
    assert_wording!("no token", connect(&format!("{URL}/team/shop.git")));
    assert_wording!("wrong token", connect(&format!("{URL}/team/shop.git --with-token")));
    assert_wording!("own network", connect(&format!("{}/team/shop.git", fixture.platform.url())));
    assert_wording!("missing branch", fixture.connect("--branch master").exits(2).error());
    fixture.cli("status", "").exits(4);
}

fn refuses_bad_webhooks(fixture: &Fixture) {
    let webhook = fixture.json("git webhook");
    let [url, secret] = ["url", "secret"].map(|field| webhook[field].as_str().expect("a text"));
    let send = |secret: &str| {
        let mut curl = Command::new("curl");
        curl.args([
            "-so/dev/null",
            "-w%{http_code}",
            "--json",
            "{}",
            "-H",
            &format!("x-gitlab-token: {secret}"),
            url,
        ]);
        run(&mut curl).stdout
    };
    let checked = fixture.json("git")["checked"].take();
    let git_events = || fixture.cli("events --limit 1000", "").success().stdout.matches("git.").count();
    let before = git_events();
    assert_eq!([send("forged"), send(secret), send(secret)], ["403", "204", "409"]);
    wait_until("the poll", || fixture.json("git")["checked"] != checked);
    assert!(before > 0 && git_events() == before);
}

/// Gives the app the pages `/theme/style`, from the private repository `theme`, and `/large`, from Git LFS.
fn add_submodule_and_large_file(fixture: &Fixture) {
    let Fixture { shop, gitea, .. } = fixture;
    let theme = gitea.create("theme");
    theme.write("style", "from a submodule");
    theme.push("style");
    shop.git(&format!("clone --quiet {} web/www/theme", theme.dir.display()));
    shop.write(".gitmodules", "[submodule \"theme\"]\npath = web/www/theme\nurl = ../theme.git\n");

    shop.git("lfs install --local");
    shop.git("lfs track large");
    shop.write("web/www/large", "from LFS");
}

#[test]
fn pushes_deploy_wait_or_say_why_not() {
    let fixture = Fixture::new();
    let Fixture { shop, gitea, platform, .. } = &fixture;
    add_submodule_and_large_file(&fixture);
    let look = "RUN cat /proc/[0-9]*/environ /proc/[0-9]*/cmdline >/www/seen 2>&1; echo looked >>/www/seen\n";
    shop.write("web/Dockerfile", format!("{DOCKERFILE}{look}"));
    shop.push("first");
    refuses_bad_connections(&fixture);

    // The token could read the submodule, but the connection does not list it.
    fixture.connect("--dir web --path web").exits(1).stderr_has(&["--submodule"]);
    fixture.connect(&format!("--submodule {URL}/team/theme.git")).success();
    fixture.cli("git deploy", "").success().stdout_has(&["http://shop.localhost"]);
    let [style, large, seen] =
        ["/theme/style", "/large", "/seen"].map(|path| get(platform, "shop.localhost", path));
    assert_eq!([style, large], ["from a submodule", "from LFS"]);
    assert!(seen.contains("looked") && !seen.contains(&gitea.token), "{seen}");
    fixture.cli("releases", "").success().stdout_has(&["by Team: first"]);
    refuses_bad_webhooks(&fixture);
    fixture.add_webhook();

    shop.git("rm -rq --cached web/www/theme web/www/large .gitmodules");
    shop.git("clean -qffd");
    shop.write("web/Dockerfile", format!("{DOCKERFILE}RUN echo it is broken; false\n"));
    let broken = shop.push("broken");
    assert_wording!("failed build", why(&fixture.ends_as(&broken, "failed")));
    fixture.cli("git logs", "").success().stdout_has(&["\nit is broken"]);
    let status = format!("/repos/team/shop/commits/{broken}/status");
    wait_until("its status", || gitea.api("GET", &status, &Value::Null)["state"] == "failure");

    shop.write("web/Dockerfile", DOCKERFILE);
    let port = format!("routes = [{{ listen = {}, process = 'web', port = 8080 }}, ", platform.tcp_port());
    shop.write("web/holdfast.toml", MANIFEST.replace("routes = [", &port));
    let public = fixture.push_page("two");
    assert_eq!(
        why(&fixture.ends_as(&public, "waiting")),
        format!("it makes port {} public", platform.tcp_port())
    );
    assert_eq!(fixture.page(), "one");
    fixture.cli(&format!("git approve {public:.8}"), "").success();
    assert_eq!(fixture.page(), "two");

    shop.write("README", "Nothing in it is deployed.");
    assert_wording!("other paths", why(&fixture.ends_as(&shop.push("readme"), "skipped")));
}

#[test]
fn push_waits_before_it_leaves_data_behind_or_opens_a_closed_route() {
    let fixture = Fixture::new();
    let Fixture { shop, platform, .. } = &fixture;
    shop.write("web/holdfast.toml", manifest_with_volume("name = 'data'"));
    shop.push("first");
    fixture.connect("--dir web").success();
    fixture.add_webhook();
    fixture.cli("exec -- sh -c cat>/www/data/orders", "17 orders").success();

    shop.write("web/holdfast.toml", manifest_with_volume("name = 'files'"));
    let emptying = fixture.ends_as(&fixture.push_page("two"), "waiting");
    assert!(why(&emptying).contains("add renamed_from = \"data\" to the volume files"), "{emptying}");
    assert_eq!(fixture.page(), "one");

    let renamed = manifest_with_volume("name = 'files', renamed_from = 'data'");
    shop.write("web/holdfast.toml", &renamed);
    fixture.ends_as(&fixture.push_page("three"), "deployed");
    assert_eq!(get(platform, "shop.localhost", "/data/orders"), "17 orders");

    // A person closes the route, and does not commit that.
    let closed = renamed.replace("port = 8080", "port = 8080, allow_from = ['192.0.2.0/24']");
    shop.write("web/holdfast.toml", closed);
    let file = shop.dir.join("web/holdfast.toml");
    fixture.cli(&format!("apply --remote --yes --file {}", file.display()), "").success();
    shop.write("web/holdfast.toml", &renamed);

    let opening = fixture.push_page("four");
    let held = fixture.ends_as(&opening, "waiting");
    assert!(why(&held).starts_with("this opens the route shop.localhost"), "{held}");
    let answer = get_from_host(platform.http_port(), "shop.localhost", "/page", Duration::from_secs(20));
    assert_eq!(answer.expect("an answer").status, 403);

    fixture.cli(&format!("git approve {opening:.8}"), "").success();
    wait_until("the open route", || fixture.page() == "four");
}

#[test]
fn compose_file_is_fetched_with_a_deploy_key_and_gets_the_environments_secrets() {
    let fixture = Fixture::new();
    let Fixture { shop, gitea, .. } = &fixture;
    let compose = "x-holdfast: { deploy: { stable: 100ms } }
services:
  web:
    build: web
    ports: ['80:8080', '15432:5432']
    env_file: .env
    volumes: ['./web/www:/www:ro']
    environment: { DB_PASSWORD: '${PASSWORD}', DB_URL: 'db://app:${PASSWORD}@db/${NAME}', HINT: 'is ${PASSWORD}' }
";
    shop.write("compose.yaml", compose);
    shop.push("first");
    fixture.cli("secrets set --from -", "PASSWORD=swordfish\n").success();
    fixture.cli("vars set NAME=orders", "").success();
    let connect = format!("git connect ssh://git@{ADDRESS}:2222/team/shop.git --publish 80");
    assert_wording!(
        "wrong host key",
        fixture.cli(&format!("{connect} --host-key SHA256:x"), "").exits(2).error()
    );
    let key = fixture.cli(&connect, "").success().stdout;
    assert_wording!("wrong key", fixture.cli("git deploy", "").exits(5).error());
    gitea.api(
        "POST",
        "/repos/team/shop/keys",
        &json!({"title": "holdfast", "key": key.trim(), "read_only": true}),
    );
    let deployed = fixture.cli("git deploy", "").success();
    deployed.stderr_has(&[
        "holdfast git connect --publish 80 --publish 15432 --app shop",
        ".env is not in the repository",
    ]);
    let namesake =
        fixture.platform.cli(&["git", "connect", &format!("{URL}/others/shop.git")]).expect("it runs");
    assert_wording!("namesake", namesake.exits(5).error());
    let variables = fixture.cli("exec -- sh -c set", "").success();
    variables.stdout_has(&["DB_PASSWORD='swordfish'", "db://app:swordfish@db/orders", "is swordfish"]);
    assert!(!fixture.cli("events --limit 1000 --json", "").success().stdout.contains("swordfish"));
    assert_eq!(fixture.page(), "one");
}

#[test]
fn deploy_key_fetches_large_files_and_only_listed_submodules() {
    let fixture = Fixture::new();
    add_submodule_and_large_file(&fixture);
    fixture.shop.push("first");

    let team = format!("ssh://git@{ADDRESS}:2222/team");
    let key = fixture.cli(&format!("git connect {team}/shop.git --dir web"), "").success().stdout;
    let deploy_key = json!({"title": "holdfast", "key": key.trim(), "read_only": true});
    for repository in ["shop", "theme"] {
        fixture.gitea.api("POST", &format!("/repos/team/{repository}/keys"), &deploy_key);
    }

    // The key could read the submodule, but the connection does not list it.
    let advice = format!("--submodule {team}/theme.git");
    fixture.cli("git deploy", "").exits(1).stderr_has(&[&advice]);
    fixture.cli(&format!("git connect {advice}"), "").success();
    fixture.cli("git deploy", "").success();

    let pages = ["/theme/style", "/large"].map(|path| get(&fixture.platform, "shop.localhost", path));
    assert_eq!(pages, ["from a submodule", "from LFS"]);
}
