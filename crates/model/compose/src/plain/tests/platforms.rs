//! The files of other platforms.

use super::{DOCKERFILE, PACKAGE, SERVER, offered_files, output, output_with, run, with_values};
use crate::tests::check;

const BLUEPRINT: &str = "
envVarGroups: [{ name: shared, envVars: [{ key: SIGNING, generateValue: true }, { key: MODE, value: slow }] }]
databases: [{ name: orders, postgresMajorVersion: '17', user: shop }]
services:
  - { type: web, name: monitor, runtime: node, startCommand: celery flower }
  - type: web
    name: shop
    runtime: node
    region: ohio
    startCommand: node server.js --port 10000
    preDeployCommand: node migrate.js
    healthCheckPath: /up
    disk: { name: uploads, mountPath: /opt/render/project/src/uploads, sizeGB: 2 }
    envVars:
      - fromGroup: shared
      - { key: MODE, value: fast }
      - { key: NODE_VERSION, value: 22 }
      - { key: BANK_TOKEN, sync: false }
      - { key: SITE, value: 'https://shop.onrender.com/a' }
      - { key: PG, fromDatabase: { name: orders, property: connectionString } }
      - { key: PG_USER, fromDatabase: { name: orders, property: user } }
      - { key: QUEUE, fromService: { type: keyvalue, name: queue, property: connectionString } }
  - type: cron
    name: report
    runtime: docker
    dockerfilePath: ./jobs/Dockerfile
    schedule: 0 3 * * *
    envVars:
      - { key: SHOP, fromService: { type: web, name: shop, property: hostport } }
      - { key: KEY, fromService: { type: web, name: shop, envVarKey: SIGNING } }
      - { key: LOOP, fromService: { type: cron, name: report, envVarKey: LOOP } }
  - { type: keyvalue, name: queue, maxmemoryPolicy: noeviction }
";
const RENDER_PROJECT: [(&str, &str); 4] =
    [PACKAGE, SERVER, ("render.yaml", BLUEPRINT), ("jobs/Dockerfile", "FROM a")];

#[test]
fn render_services_become_processes_and_tasks() {
    let text = output(&RENDER_PROJECT);
    check(
        &text,
        &["\nversion = \"22\"", "\nstart_command = \"node server.js --port 10000\"", "ports = [10000]"],
    );
    check(
        &text,
        &["[tasks.release]\nlike = \"web\"", "path = \"/up\"", "path = \"/app/uploads\"", "\"2Gi\""],
    );
    check(
        &text,
        &["[tasks.report]", "\"jobs/Dockerfile\"", "schedule = \"0 3 * * *\"", "volumes_from = false"],
    );
    check(&text, &["[databases.orders]", "version = 17", "variable = \"PG\"", "[processes.queue]"]);
    check(&text, &["note: render.yaml:1: not used: shop.region, orders.user\n"]);
}

#[test]
fn render_variables_of_every_kind_get_a_value() {
    let text = output(&RENDER_PROJECT);
    check(&text, &["MODE = \"fast\"", "!slow", "SITE = \"https://${routes.web.host}/a\"", "!NODE_VERSION"]);
    check(&text, &["PG_USER = \"${secrets.POSTGRES_ORDERS_USER}\"", "QUEUE = \"redis://queue:6379\""]);
    check(&text, &["SHOP = \"web:10000\"", "KEY = \"${secrets.SIGNING}\"", "SIGNING = \"base64_32\""]);
    check(&text, &["required = [\"BANK_TOKEN\", \"LOOP\"]", "RENDER_EXTERNAL_URL = \"${routes.web.url}\""]);
}

#[test]
fn value_of_the_user_reaches_an_app_with_several_images() {
    let text = output_with(&RENDER_PROJECT, |input| input.deployed = with_values(&["MODE"]));
    check(&text, &["MODE = \"${secrets.MODE}\""]);
}

#[test]
fn further_web_service_is_public_only_by_agreement() {
    let first = run(&RENDER_PROJECT, |_| {}).expect("it is translated");
    assert_eq!(first.text.matches("[[routes]]").count(), 1);

    let number = first.ports[0].number;
    let published = output_with(&RENDER_PROJECT, |input| input.publish = [number].into());
    check(&published, &["[[routes]]\nprocess = \"monitor\"", "ports = [5555]"]);
}

#[test]
fn render_static_site_gets_its_variables_in_the_build() {
    let blueprint = "services: [{ type: web, name: docs, runtime: static, rootDir: site, buildCommand: npm run make, \
                     staticPublishPath: ./out, envVars: [{ key: THEME, value: dark }] }]";
    let text =
        output(&[("render.yaml", blueprint), ("site/package.json", r#"{ "scripts": { "make": "a" } }"#)]);
    check(&text, &["context = \"site\"", "\noutput_dir = \"out\"", "args.THEME = \"dark\"", "!env.THEME"]);
}

#[test]
fn app_json_gives_variables_servers_and_jobs() {
    let app = r#"{
        "name": "Shop",
        "env": {
            "PLAIN": "a ${secrets.OTHER}", "KEY": { "generator": "secret" }, "MAYBE": { "required": false },
            "ADMIN_PASSWORD": { "value": "open-sesame-7" }
        },
        "addons": ["heroku-postgresql:mini", { "plan": "heroku-redis", "as": "CACHE" }, "papertrail"],
        "formation": { "worker": { "quantity": 2, "size": "standard-2x" } },
        "cron": [{ "command": "report", "schedule": "@daily" }],
        "healthchecks": { "web": [{ "path": "/up" }] }
    }"#;
    let text = output(&[DOCKERFILE, ("Procfile", "worker: work"), ("app.json", app)]);
    check(
        &text,
        &["PLAIN = \"a $${secrets.OTHER}\"", "generate = [\"KEY\"]", "!open-sesame-7", "value: MAYBE"],
    );
    check(&text, &["[databases.db]", "CACHE_URL = \"redis://cache:6379\"", "replicas = 2", "\"1Gi\""]);
    check(&text, &["schedule = \"0 0 * * *\"", "path = \"/up\"", "not used: name, the add-on papertrail\n"]);
}

#[test]
fn process_without_dynos_is_left_out() {
    let app = ("app.json", r#"{ "formation": { "worker": { "quantity": 0 }, "web": { "quantity": 0 } } }"#);
    let text = output(&[DOCKERFILE, ("Procfile", "worker: work"), app]);
    check(&text, &["![processes.worker]", "!replicas", "the process worker, whose quantity is 0"]);
}

#[test]
fn postdeploy_runs_in_each_deploy_only_if_it_migrates() {
    for (script, wanted) in [
        ("rake db:migrate", "[tasks.release]"),
        ("rake db:migrate db:seed", "!when = "),
        ("php artisan migrate:fresh", "!when = "),
        ("rake db:migrate && bin/welcome", "holdfast tasks start postdeploy"),
    ] {
        let app = format!(r#"{{ "scripts": {{ "postdeploy": "{script}" }} }}"#);
        check(&output(&[DOCKERFILE, ("app.json", &app)]), &[wanted, "[tasks."]);
    }
}

#[test]
fn app_json_of_another_tool_is_ignored() {
    check(&output(&[DOCKERFILE, ("app.json", r#"{ "expo": { "name": "shop" } }"#)]), &["!app.json"]);
}

#[test]
fn heroku_yml_builds_an_image_for_each_dockerfile() {
    let heroku = "build: { docker: { web: Dockerfile, worker: jobs/Dockerfile }, config: { MODE: fast } }\n\
                  release: { image: worker, command: [migrate now] }\nrun: { web: serve $PORT }";
    let text = output(&[DOCKERFILE, ("jobs/Dockerfile", "FROM a\nCMD work"), ("heroku.yml", heroku)]);
    check(
        &text,
        &[r#"args = ["sh", "-c", "exec serve $PORT"]"#, "MODE = \"fast\"", "worker starts with `work`"],
    );
    check(&text, &["from jobs; release runs `migrate now`"]);
}

#[test]
fn fly_toml_gives_processes_port_and_volume() {
    let fly = r#"
        app = "shop"
        primary_region = "ams"
        env = { HOST = "shop.fly.dev", OTHER = "my-shop.fly.dev" }
        processes = { jobs = "work hard", app = "serve" }
        deploy = { release_command = "migrate" }
        http_service = { internal_port = 4000, processes = ["app"], checks = [{ path = "/up" }] }
        services = [{ internal_port = 22 }]
        mounts = { source = "shop_data", destination = "/data", initial_size = "3gb", processes = ["app"] }
        vm = [{ memory = "1gb" }]
    "#;
    let text = output(&[DOCKERFILE, ("fly.toml", fly)]);
    check(
        &text,
        &["ports = [4000]", "HOST = \"${routes.web.host}\"", "OTHER = \"my-shop.fly.dev\"", "\"/up\""],
    );
    check(
        &text,
        &["[processes.jobs]", r#"args = ["work", "hard"]"#, "[tasks.release]", "default_memory = \"1Gi\""],
    );
    check(&text, &["name = \"shop-data\"\nprocess = \"web\"\npath = \"/data\"\nsize = \"3Gi\""]);
    check(
        &text,
        &["not used: primary_region, the service on port 22", "OTHER names a host of the old platform"],
    );
}

#[test]
fn fly_toml_names_its_dockerfile_from_the_top_of_the_project() {
    let fly = ("fly.toml", "build.dockerfile = \"/other/Dockerfile\"");
    check(&output(&[("other/Dockerfile", DOCKERFILE.1), fly]), &["dockerfile = \"other/Dockerfile\""]);
}

#[test]
fn fly_toml_without_a_service_makes_nothing_public() {
    check(&output(&[DOCKERFILE, ("fly.toml", "app = \"bot\"")]), &["[processes.app]", "![[routes]]"]);
}

#[test]
fn netlify_toml_counts_only_for_a_static_site() {
    let netlify = ("netlify.toml", "[build]\ncommand = \"npm run make\"\npublish = \"site/\"");
    let site = ("package.json", r#"{ "scripts": { "make": "a" } }"#);
    check(&output(&[site, netlify]), &["\nbuild_command = \"npm run make\"", "\noutput_dir = \"site\""]);
    check(&output(&[PACKAGE, SERVER, netlify]), &["!output_dir", "node server.js"]);
}

#[test]
fn version_in_netlify_toml_counts_only_for_its_own_tool() {
    let site = ("package.json", r#"{ "scripts": { "build": "a" } }"#);
    let for_hugo = ("netlify.toml", "[build]\npublish = \"public\"\nenvironment.HUGO_VERSION = \"0.140.0\"");
    let for_node = ("netlify.toml", "[build]\npublish = \"public\"\nenvironment.NODE_VERSION = \"22\"");
    check(&output(&[site, for_hugo]), &["no configuration of Hugo"]);
    check(&output(&[site, for_node]), &["Node.js 22"]);
    check(
        &output(&[("hugo.toml", ""), for_node]),
        &["a Hugo site", "not used: build.environment.NODE_VERSION"],
    );
}

#[test]
fn build_command_of_netlify_gets_the_address() {
    let netlify = ("netlify.toml", "[build]\ncommand = \"hugo -b ${DEPLOY_PRIME_URL}\"");
    check(&output(&[("hugo.toml", ""), netlify]), &[r#"DEPLOY_PRIME_URL = "${routes.web.url}""#]);
}

#[test]
fn files_of_several_platforms_are_a_question() {
    let render =
        ("render.yaml", "services: [{ type: web, name: a, runtime: node, startCommand: node server.js }]");
    assert_eq!(offered_files(&[DOCKERFILE, render, ("fly.toml", "")]), ["render.yaml", "fly.toml"]);

    let with_worker = ("Procfile", "web: node server.js\nworker: work");
    assert_eq!(offered_files(&[PACKAGE, SERVER, render, with_worker]), ["render.yaml", "Procfile"]);
    check(&output(&[PACKAGE, SERVER, render, ("Procfile", "web: node server.js")]), &["!error: "]);
}

#[test]
fn invalid_files_are_refused_with_their_place() {
    for (name, text, wanted) in [
        ("fly.toml", "app = \"a\"\n[", "error: fly.toml:2: invalid TOML"),
        ("render.yaml", "services: []", "error: render.yaml:1: expected 1 to"),
        ("render.yaml", "services:\n  - { type: ship, name: a }", "error: render.yaml:2: expected a name"),
        ("app.json", r#"{ "env": { "A B": {} } }"#, "error: app.json:1: the name \"A B\""),
    ] {
        check(&output(&[DOCKERFILE, (name, text)]), &[wanted]);
    }
}

#[test]
fn image_that_mounts_litefs_is_a_question() {
    let dockerfile = ("Dockerfile", "FROM a\nCMD [\"litefs\", \"mount\"]");
    check(&output(&[dockerfile]), &["needs FUSE", "start_command", "![processes.web]"]);
}
