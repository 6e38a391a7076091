//! What only the file has, and several errors at once.

use super::*;
use holdfast_golden::assert_wording;
use holdfast_types::{ByteSize, manifest::Process};
use serde_json::json;

/// The first example of the reference page.
fn shop() -> &'static str {
    let page = include_str!("../../../../docs/reference/manifest.md");
    page.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next()).expect("an example")
}

fn parse(text: &str, env: &str) -> Result<Manifest, ManifestErrors> {
    holdfast_manifest::parse("m", text, env, &|path| Ok(format!("the text of {path}")))
        .map(|(manifest, _)| manifest)
}

fn good(text: &str, env: &str) -> Manifest {
    parse(text, env).unwrap_or_else(|errors| panic!("{errors}"))
}

/// An app with these tables, from line 3 on.
fn app(tables: &str) -> String {
    format!("app = 'shop'\nimage = 'shop:1'\n{tables}")
}

/// Each error as its line, its message and its hint.
fn errors(tables: &str) -> Vec<String> {
    let shown = |error: ManifestError| {
        let line = error.at.map_or(0, |at| at.line);
        format!("{line}: {}{}", error.what, error.next.map_or_else(String::new, |next| format!(" ^ {next}")))
    };
    parse(&app(tables), "prod").expect_err("errors").0.into_iter().map(shown).collect()
}

fn assert_errors(tables: &str, starts: &[&str]) {
    let errors = errors(tables);
    let is_as_expected = errors.iter().zip(starts).all(|(error, start)| error.starts_with(start));
    assert!(is_as_expected && errors.len() == starts.len(), "{errors:#?}");
}

fn workload<'a>(manifest: &'a Manifest, name: &str) -> &'a Process {
    manifest.workload(&name.parse().expect("a name")).expect("declared")
}

#[test]
fn reads_the_documented_stack() {
    let prod = good(shop(), "prod");
    let [web, worker, migrate] = ["web", "worker", "migrate"].map(|name| workload(&prod, name));
    assert_eq!((prod.schema, web.replicas, web.cap()), (1, 2, ByteSize::from_mib(512)));
    assert_eq!(json!(web.ports), json!([{ "name": "8000", "port": 8000 }]));
    assert_eq!(&*web.files[0].content, "the text of local.ini");
    for heir in [worker, migrate] {
        assert_eq!((&heir.env, &heir.files, &heir.depends_on), (&web.env, &web.files, &web.depends_on));
        assert_eq!((heir.replicas, heir.ports.len()), (1, 0));
    }
    let staging = good(shop(), "staging");
    assert_eq!(*workload(&staging, "web"), Process { replicas: 1, ..web.clone() });
    let hosts = |manifest: &Manifest| json!(manifest.routes.iter().map(|it| &it.host).collect::<Vec<_>>());
    assert_eq!([hosts(&prod), hosts(&staging)], [json!(["shop.example"]), json!(["staging.shop.example"])]);
}

const SHORT_FORMS: &str = "[processes.web]
ports = [{ port = 50051, protocol = 'grpc' }]
health = { type = 'tcp' }
env = { A = 1.10, B = true, C = 0x1F, D = 'text' }
user = 1000
tmpfs = ['/tmp']
memory = '1g'
[processes.api]
ports = [{ name = 'http', port = 80 }, 9090]
health = { type = 'http', port = 80, path = '/' }
tmpfs = { '/run/api' = '8MB' }
[processes.quiet]
health = false
";

#[test]
fn short_forms_equal_long_forms() {
    let long = "app = 'shop'\n[image]\nref = 'shop:1'\n[processes.web]
ports = [{ name = '50051', port = 50051, protocol = 'h2c' }]
health = { type = 'tcp', port = '50051' }
env = { A = '1.10', B = 'true', C = '0x1F', D = 'text' }
user = '1000'
tmpfs = { '/tmp' = '64Mi' }
memory = '1Gi'
[processes.api]
ports = [{ name = 'http', port = 80 }, { name = '9090', port = 9090 }]
health = { type = 'http', port = 'http', path = '/' }
tmpfs = { '/run/api' = '8Mi' }
[processes.quiet]
health = { type = 'none' }
";
    assert_eq!(good(&app(SHORT_FORMS), "prod"), good(long, "prod"));
}

#[test]
fn file_schema_accepts_what_the_parser_accepts() {
    let validator = jsonschema::validator_for(&file_schema()).expect("a valid schema");
    let errors = |text: &str| {
        let file: serde_json::Value = toml::from_str(text).expect("TOML");
        validator.iter_errors(&file).map(|error| error.to_string()).collect::<Vec<_>>()
    };
    assert_eq!([errors(shop()), errors(&app(SHORT_FORMS))].concat(), [""; 0]);
    for bad in
        ["processes.web.replica = 1", "tasks.job.ports = [1]", "environments.dev.processes.web.init = 1"]
    {
        assert_eq!(errors(&app(bad)).len(), 1, "{bad}");
    }
}

#[test]
fn like_follows_chains_and_merges_variables() {
    let text = app("[processes.web]
command = ['serve']
memory = '1Gi'
depends_on = ['migrate']
env = { A = 'web', B = 'web', C = 'web' }
[processes.worker]
like = 'web'
env = { B = 'worker' }
[tasks.migrate]
like = 'worker'
when = 'deploy'
env.C = 'migrate'
[tasks.again]
like = 'migrate'
[environments.staging]
processes.web.env.A = 'staging'
");
    let manifest = good(&text, "staging");
    let migrate = workload(&manifest, "migrate");
    assert_eq!(json!(migrate.env), json!({ "A": "staging", "B": "worker", "C": "migrate" }));
    assert_eq!((migrate.cap(), migrate.command.len()), (ByteSize::from_mib(1024), 0));
    assert!(migrate.depends_on.is_empty(), "it does not wait for itself");
    assert_eq!(workload(&manifest, "worker").depends_on.len(), 1);
    assert_eq!(manifest.tasks.values().filter(|task| task.when.is_some()).count(), 1);
}

#[test]
fn task_sees_the_volumes_of_the_process_that_it_is_like() {
    let volumes = "volumes = [
    { name = 'db', process = 'web', path = '/db', size = '1Gi' },
    { name = 'media', size = '1Gi', mounts = [{ process = 'web', path = '/media' }] },
]
processes.web.memory = '64Mi'
";
    let tasks = "tasks.migrate.like = 'web'
tasks.again.like = 'migrate'
tasks.ping = { like = 'web', volumes_from = false }
tasks.nightly = { like = 'web', schedule = '0 0 * * *', volumes_from = 'web' }
";
    let manifest = good(&app(&format!("{volumes}{tasks}")), "prod");
    for name in manifest.tasks.keys() {
        let paths: Vec<&str> = manifest.mounts_of(name).map(|(_, path)| path).collect();
        assert_eq!(paths, if name.as_str() == "ping" { vec![] } else { vec!["/db", "/media"] }, "{name}");
    }
    for refused in [
        "tasks.job = { like = 'web', schedule = '0 0 * * *' }",
        "tasks.job = { like = 'web', depends_on = ['web'] }",
        "processes.web.replicas = 2\ntasks.job.like = 'web'",
        "tasks.job.volumes_from = 'nothing'",
    ] {
        assert_eq!(errors(&format!("{volumes}{refused}")).len(), 1, "{refused}");
    }
}

#[test]
fn like_reports_cycles_and_unknown_names_once() {
    assert_errors(
        "[processes]\na.like = 'b'\nb.like = 'a'\nc.like = 'a'\nd.like = 'x'\ne.like = 'd'\nf.like = 1",
        &[
            "5: processes.b.like: cycle: a -> b -> a",
            "7: processes.d.like: no process or task \"x\"; available: a, b, c, e, f",
            "9: processes.f.like: expected the name",
        ],
    );
}

#[test]
fn reports_all_errors_at_once() {
    let tables = "[processes.web]
replica = 2
memory = '1Mi'
cpu = 'half'
ports = [{ name = 'http', port = 80 }]
[processes.worker]
like = 'web'
[tasks.report]
shedule = '0 0 * * *'
stop_grace = 5
replicas = 2
[[routes]]
host = 'a.example'
port = 'http'
[[routes]]
host = 'b.example'
process = 'wbe'
port = 'http'
[deploy]
attempts = 0
";
    assert_errors(
        tables,
        &[
            "4: unknown key `replica` in processes.web ^ did you mean `replicas`?",
            "5: processes.web.memory: is 1Mi; expected",
            "6: processes.web.cpu: is the text \"half\" ^ expected a number",
            "11: unknown key `shedule` in tasks.report ^ did you mean `schedule`?",
            "12: tasks.report.stop_grace: is the number `5`",
            "13: tasks.report.replicas: only a process has `replicas`",
            "14: routes[0].process: a route needs `process` or `redirect_to`",
            "19: routes[1].process: no process \"wbe\"",
            "22: deploy.attempts: expected 1 to 100",
        ],
    );
    let many: String = (0..100).map(|index| format!("key{index} = 1\n")).collect();
    let text = parse(&many, "prod").expect_err("errors").to_string();
    assert_wording!("more errors than are shown", text.lines().last().expect("a line"));
    assert!(text.contains("\n\n20 "), "{text}");
}

#[test]
fn habits_from_compose_get_the_way_on() {
    let route = "[[routes]]\nhost = 'https://a.example'\nprocess = 'web'";
    let errors = errors(&format!("[processes.my_db]\n[processes.web]\ntmpfs = ['/tmp:size=1m']\n{route}"));
    let [name, tmpfs, host] = &errors[..] else { panic!("{errors:#?}") };
    assert_wording!("underscore in a name", name);
    assert_wording!("size in a list of tmpfs", tmpfs);
    assert_wording!("URL as a host", host);
}

#[test]
fn too_many_processes_are_not_checked_further() {
    let chain: String =
        (0..2000).map(|index| format!("p{index}.depends_on = ['p{}']\n", index + 1)).collect();
    assert_errors(&format!("[processes]\n{chain}"), &["3: processes: expected 1 to 100 processes"]);
}

#[test]
fn one_mistake_is_one_error() {
    let route = "[[routes]]\nhost = 'a.example'\nprocess = 'web'\nport = 'http'";
    for process in [
        "[processes.Web]\nports = [{ name = 'http', port = 80 }]",
        "[processes.web]\nprots = [{ name = 'http', port = 80 }]",
        "[processes.web]\nports = [{ name = 'http', port = 'eighty' }]",
        "[processes.web]\nports = [{ name = 'http', port = 80 }, 99999]",
        "[processes.web]\nports = [{ name = 'http', port = 80 }]\nhealth = { type = 'http', paht = '/' }",
        "[processes.web]\nports = [{ name = 'http', port = 80 }]\nhealth = { type = 'http', path = 1 }",
    ] {
        let errors = errors(&format!("{process}\n{route}"));
        assert_eq!(errors.len(), 1, "{errors:#?}");
    }
}

#[test]
fn list_with_one_invalid_range_is_not_called_empty() {
    let route = "[[routes]]\nhost = 'a.example'\nprocess = 'web'\nallow_from = ['10.0.0.0/33']";
    let errors = errors(&format!("[processes.web]\nports = [80]\n{route}"));
    assert!(errors.len() == 1 && errors[0].contains("10.0.0.0/33"), "{errors:#?}");
}

#[test]
fn errors_of_other_environments_are_found_at_their_line() {
    let tables = "[processes.web]
[environments.staging]
app = 'other'
processes.web.replicas = 0
processes.web.memroy = '1Gi'
[environments.Dev]
";
    assert_errors(
        tables,
        &[
            "5: environments.staging.app: cannot differ between environments",
            "6: processes.web.replicas: is 0; expected 1 to 1000 (to stop a process: holdfast stop web) (in \
             environment staging)",
            "7: unknown key `memroy` in environments.staging.processes.web ^ did you mean `memory`?",
            "8: environments.Dev: \"Dev\" is not a valid name",
        ],
    );
}

#[test]
fn sources_outside_the_directory_need_consent() {
    let outside = tempfile::tempdir().expect("a directory");
    let home = outside.path().join("repo");
    let private = outside.path().join("private");
    std::fs::create_dir_all(home.join(".git")).expect("created");
    let large = vec![b'x'; limits::MANIFEST_BYTES + 1];
    let files = [
        ("../private", &b"x"[..]),
        (".git/config", b"x"),
        ("a.ini", b"a=1"),
        ("bin", b"\xff"),
        ("large", &large),
    ];
    for (name, content) in files {
        std::fs::write(home.join(name), content).expect("written");
    }
    std::os::unix::fs::symlink(&private, home.join("out")).expect("linked");
    std::os::unix::fs::symlink("a.ini", home.join("in")).expect("linked");
    let load_with = |source: &str| {
        let text = app(&format!("processes.web.files = [{{ path = '/a', source = '{source}' }}]"));
        std::fs::write(home.join(HERE), text).expect("written");
        let consent = Rc::new(Consent::new(&home, &crate::consent::Grants::default()));
        read(&home.join(HERE), Target::Env("prod"), &consent)
    };
    let content = |source: &str| match load_with(source) {
        Ok(loaded) => workload(&loaded.manifest, "web").files[0].content.to_string(),
        Err(errors) => errors.to_string(),
    };
    assert_eq!([content("a.ini"), content("in")], ["a=1", "a=1"]);
    assert!(load_with("in").expect("valid").consent.missing().is_empty());
    for source in ["../private", "out", ".git/config", private.to_str().expect("UTF-8")] {
        let real = home.join(source).canonicalize().expect("it exists");
        let missing = load_with(source).expect("valid").consent.missing();
        assert_eq!(missing, [crate::consent::Thing::Path(real)], "{source}");
    }
    for (source, label) in [
        ("bin", "binary source"),
        ("large", "large source"),
        ("none", "missing source"),
        (".", "directory as a source"),
    ] {
        assert_wording!(label, content(source));
    }
}

#[test]
fn equal_builds_are_one_and_bad_ones_have_their_place() {
    let parse = |rest: &str| {
        let text = format!("app = 'shop'\nimage.build = '.'\nprocesses.web = {{}}\n{rest}");
        holdfast_manifest::parse("m", &text, "prod", &|_| Ok(String::new()))
    };
    let others =
        "processes.same.image.build = { context = '.' }\nprocesses.api.image.build = { args.V = 1.10 }";
    let (manifest, builds) = parse(others).expect("valid");
    assert_eq!(workload(&manifest, "same").image, Some(manifest.image.reference.clone()));
    let api = workload(&manifest, "api").image.as_ref().and_then(|image| builds.get(image));
    assert_eq!(api.expect("a build").args["V"], "1.10");
    for (bad, text) in [
        ("image.ref = 'shop:1'", "reference beside a build"),
        ("processes.a.image.build.targt = 'x'", "unknown key of a build"),
        ("processes.a.image.build.secrets.a.env = 'B,C'", "invalid variable of a secret"),
    ] {
        let error = parse(bad).expect_err(bad).to_string();
        assert!(error.starts_with("m:4:"), "{error}");
        assert_wording!(text, error);
    }
}

#[test]
fn preview_takes_from_production_only_what_it_asks_for() {
    let production = app("
        config.namespaces = ['shop/prod']
        network.allow_from = ['blog/prod']
        routes = [
            { host = 'shop.example', process = 'web' },
            { host = 'tls.example', process = 'web', mode = 'tls' },
            { listen = 5432, process = 'web' },
            { listen = 5432, process = 'web', mode = 'udp' },
            { host = 'www.shop.example', redirect_to = 'shop.example' },
        ]
        volumes = [{ name = 'data', process = 'web', path = '/data', size = '1Gi', backup = { every = '1h', keep = 2 } }]
        processes.web.ports = [80]
        tasks.report = { command = ['report'], schedule = '0 2 * * *', timezone = 'Europe/Berlin' }
    ");
    let preview = |overlays: &str| {
        let text = format!("{production}\n{overlays}");
        let manifest = holdfast_manifest::parse("m", &text, Target::Preview("pr-1"), &|_| Ok(String::new()));
        manifest.unwrap_or_else(|errors| panic!("{errors}")).0
    };
    let schedule = |manifest: &Manifest| {
        let task = manifest.tasks.values().next().expect("a task");
        json!([task.schedule, task.timezone])
    };
    let bare = preview("");
    assert!(bare.routes.len() == 1 && bare.routes[0].host.is_none() && bare.volumes[0].backup.is_none());
    assert!(bare.config.namespaces.is_empty() && bare.network.allow_from.is_empty());
    assert_eq!(schedule(&bare), json!([null, null]));
    let asking = preview(
        "[environments.preview]\ntasks.report.schedule = '0 3 * * *'\nroutes = []\n\
         [environments.pr-1]\nroutes = [{ host = 'pr.example', process = 'web' }]",
    );
    assert_eq!(schedule(&asking), json!(["0 3 * * *", "Europe/Berlin"]));
    assert_eq!(json!(asking.routes[0].host), json!("pr.example"));
    assert_eq!(json!(bare.sleep_after), json!("15m"));
    assert!(bare.sleeps() && !preview("[environments.preview]\nsleep_after = false").sleeps());
}

#[test]
fn one_line_gives_all_previews_or_all_http_routes_a_login() {
    let routes = "routes = [
            { host = 'shop.example', process = 'web' },
            { host = 'shop.example', path = '/docs', process = 'web', login = false },
            { host = 'www.shop.example', redirect_to = 'shop.example' },
            { listen = 15432, process = 'web' },
        ]
        processes.web.ports = [80]";
    let logins = |manifest: Manifest| Vec::from_iter(manifest.routes.iter().map(|route| route.login));
    assert_eq!(logins(good(&app(&format!("login = true\n{routes}")), "prod")), [true, false, false, false]);

    let text = app(&format!("{routes}\n[environments.preview]\nlogin = true"));
    assert_eq!(logins(good(&text, "prod")), [false; 4]);
    let preview = holdfast_manifest::parse("m", &text, Target::Preview("pr-1"), &|_| Ok(String::new()));
    assert_eq!(logins(preview.expect("valid").0), [true, false]);

    assert_errors(&format!("login = 'yes'\n{routes}"), &["3: login: expected true or false"]);
}

const DATABASE: &str = "[databases.db]\nengine = 'postgres'\nversion = 18\n";

#[test]
fn database_url_goes_to_own_code_and_to_what_depends_on_it() {
    let processes = "[processes]\nweb = {}\nown.env.DATABASE_URL = 'mine'\nredis.image = 'redis'
admin = { image = 'adminer', depends_on = ['db'] }\n";
    let manifest = good(&app(&format!("{processes}{DATABASE}")), "prod");
    let url = |name| workload(&manifest, name).env.get("DATABASE_URL").map(String::as_str);
    assert!(url("web").is_some_and(|url| url.ends_with("@db:5432/app")));
    assert_eq!([url("admin"), url("own"), url("redis"), url("db")], [url("web"), Some("mine"), None, None]);
    assert_eq!(workload(&manifest, "db").image.as_deref(), Some("postgres:18"));
}

#[test]
fn volume_or_database_without_a_size_grows() {
    let volume = "[processes.web]\n[[volumes]]\nname = 'data'\nprocess = 'web'\npath = '/data'\n";
    for (table, starting_mib) in [(volume, 1024), (DATABASE, 5120)] {
        for (lines, mib, grows) in [
            ("", starting_mib, true),
            ("grows = false", starting_mib, false),
            ("size = '2Gi'", 2048, false),
            ("size = '2Gi'\ngrows = true", 2048, true),
        ] {
            let manifest = good(&app(&format!("{table}{lines}")), "prod");
            let volume = &manifest.volumes[0];
            assert_eq!((volume.size, volume.grows), (ByteSize::from_mib(mib), grows), "{table}{lines}");
        }
    }
}

#[test]
fn errors_of_a_database_name_its_own_line() {
    for (line, words) in [
        ("size = '100Mi'", "at least 1Gi"),
        ("memory = '64Mi'", "at least 128Mi"),
        ("settings.fsync = false", "Holdfast sets this"),
        ("extension = ['vector']", "extensions"),
        ("[databases.other]\nengine = 'postgres'\nversion = 18", "its own variable"),
    ] {
        let errors = errors(&format!("{DATABASE}{line}\n[processes.web]"));
        assert!(
            matches!(&errors[..], [only] if only.starts_with("6: ") && only.contains(words)),
            "{errors:?}"
        );
    }
}
