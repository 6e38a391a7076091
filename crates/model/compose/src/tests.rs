use super::*;

/// Files by their paths. One whose name begins with `$` is a variable of the shell.
pub(crate) struct Files<'a>(pub(crate) &'a [(&'a str, &'a str)]);

impl Folder for Files<'_> {
    fn read(&self, path: &str) -> Result<Entry, ReadError> {
        let prefix = if path == "." { String::new() } else { format!("{path}/") };
        let below = self.0.iter().filter_map(|(name, _)| name.strip_prefix(&prefix)?.split('/').next());
        let names: BTreeSet<String> = below.map(str::to_owned).collect();
        Ok(match self.0.iter().find(|(name, _)| *name == path) {
            Some((_, text)) if text.len() > FILE_BYTES => {
                return Err(ReadError::Io(std::io::Error::other("too large")));
            }
            Some((_, text)) => Entry::File { bytes: text.as_bytes().to_vec(), is_executable: false },
            None if names.is_empty() => Entry::Missing,
            None => Entry::Directory(names.into_iter().collect()),
        })
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.0.iter().find(|(it, _)| it.strip_prefix('$') == Some(name)).map(|(_, value)| (*value).to_owned())
    }
}

/// Translates the files whose names begin with `compose`.
fn run(files: &[(&str, &str)], publish: &[u16]) -> Result<Translation, Vec<Message>> {
    run_again(files, publish, Deployed::default())
}

/// The same for an environment that has something.
pub(crate) fn run_again(
    files: &[(&str, &str)],
    publish: &[u16],
    deployed: Deployed,
) -> Result<Translation, Vec<Message>> {
    run_for(Purpose::Deploy, files, publish, deployed)
}

pub(crate) fn run_for(
    purpose: Purpose,
    files: &[(&str, &str)],
    publish: &[u16],
    deployed: Deployed,
) -> Result<Translation, Vec<Message>> {
    let named = files.iter().filter(|(name, _)| name.starts_with("compose"));
    translate(&Input {
        named_paths: Vec::new(),
        purpose,
        settings: crate::Settings::default(),
        folder: &Files(files),
        files: named.map(|(name, text)| File { name: (*name).into(), text: (*text).into() }).collect(),
        directory: String::new(),
        directory_name: "My Shop".into(),
        app: None,
        env_files: Vec::new(),
        port: None,
        profiles: vec!["on".into()],
        publish: publish.iter().copied().collect(),
        deployed,
    })
}

/// The manifest with its notes, or the errors.
pub(crate) fn output(files: &[(&str, &str)], publish: &[u16]) -> String {
    let lines = |all: &[Message], kind| all.iter().map(|it| format!("{kind}: {it}\n")).collect::<String>();
    run(files, publish)
        .map_or_else(|errors| lines(&errors, "error"), |it| it.text + &lines(&it.notes, "note"))
}

/// A file whose service `web` has these keys, on line 4.
pub(crate) fn web(keys: &str) -> String {
    format!("services:\n  web:\n    image: shop:1\n    {keys}\n")
}

/// Each wanted text appears; one that begins with `!` does not.
#[track_caller]
pub(crate) fn check(output: &str, wanted: &[&str]) {
    for text in wanted {
        let is_right = text.strip_prefix('!').map_or(output.contains(text), |text| !output.contains(text));
        assert!(is_right, "{text}\n\n{output}");
    }
}

#[test]
fn keys_are_translated_named_or_refused() {
    for (keys, wanted) in [
        (r#"command: run "a b" c\ d ''"#, r#"args = ["run", "a b", "c d", ""]"#),
        ("command: a && b", "note: compose.yaml:4: as in Compose, the command ends before its first `&`"),
        (r#"command: printf "a\nb" 'c\n'"#, r#""printf", '''"#),
        ("entrypoint: []\n    command: [a]", r#"command = ["a"]"#),
        ("environment: { A: 0022, B: 1.10, C: yes }", "env.A = \"18\"\nenv.B = \"1.1\"\nenv.C = \"yes\""),
        ("healthcheck: { disable: true }", "health = false"),
        ("healthcheck: { test: up, start_period: 4m30s }", "health.grace = \"270s\""),
        (
            "deploy: { replicas: 2, resources: { limits: { memory: 1g } } }",
            "replicas = 2\nmemory = \"1Gi\"\n",
        ),
        ("container_name: My_Web", r#"aliases = ["my_web"]"#),
        ("tmpfs: /run:size=8m", r#"tmpfs = { "/run" = "8Mi" }"#),
        ("restart: always", "!restart ="),
        ("restart: on-failure:2", "restart = \"on-failure\"\nmax_restarts = 2"),
        ("restart: 'no'", "restart = \"no\""),
        ("deploy: { restart_policy: { condition: none } }", "restart = \"no\""),
        ("user: app", "restart = \"on-failure\""),
        ("expose: [80]", "!restart ="),
        ("cap_add: [SYS_NICE]", "note: compose.yaml:4: the capability SYS_NICE is not granted"),
        ("cap_add: [NET_ADMIN]", "error: compose.yaml:4: the capability NET_ADMIN needs power over the host"),
        ("privileged: true", "error: compose.yaml:4: `privileged` needs power"),
        ("network_mode: host", "error: compose.yaml:4: `network_mode: host` needs power"),
        ("volumes: ['/var/run/docker.sock:/s']", "error: compose.yaml:4: Docker's socket needs power"),
        ("volumes: ['a/../../b.ini:/b']", "error: compose.yaml:4: there is no file ../b.ini"),
        ("volumes: ['../b.ini:/b']", "error: compose.yaml:4: there is no file ../b.ini"),
        ("volumes: ['./b.ini:/b']", "error: compose.yaml:4: there is no file b.ini"),
        ("env_file: /etc/environment", "error: compose.yaml:4: there is no file /etc/environment"),
        ("build: ..", r#"image.build = "..""#),
        ("build: { dockerfile: ../a }", r#"dockerfile = "../a""#),
        ("build: { args: ['URL=redis://:word@db'] }", "for a build use build.secrets"),
        (
            "volumes: [{ source: a, target: /a, volume: { nocopy: true } }]",
            "`volumes.volume.nocopy` is not applied",
        ),
        ("imagee: a", "error: compose.yaml:4: `imagee` is unknown"),
        ("healthcheck: { tset: a }", "error: compose.yaml:4: `healthcheck.tset` is unknown"),
        ("depends_on: [db]", "error: compose.yaml:4: there is no active service db"),
        ("extends: web", "`extends` leads in a cycle"),
        ("user: ${WHO}", "error: compose.yaml:4: the variable WHO is not set; add WHO=VALUE to .env"),
        ("user: ${WHO:?say who}", "error: compose.yaml:4: the variable WHO is not set (say who)"),
        ("user: [", "invalid YAML"),
    ] {
        check(&output(&[("compose.yaml", &web(keys))], &[]), &[wanted]);
    }
}

#[test]
fn variables_are_interpolated_as_in_compose() {
    let env = "A=file # note\nexport B='$A\nb'\nC=\"${A}\\t\"\nEMPTY=\nS=file\nBROKEN=$NONE\n";
    let compose = web(
        "environment: ['X=$A ${B} $C $$A ${EMPTY:-${NO-d}}${EMPTY-e}${A:+f} $S ${HOLDFAST_SERVER:-}', A, NO]",
    );
    let files =
        [("compose.yaml", &*compose), (".env", env), ("$S", "shell"), ("$HOLDFAST_SERVER", "private")];
    let wanted =
        ["file $A\nb file\t $A df shell '''", "env.A = \"file\"", "NO is left out", "your shell: S\n"];
    check(&output(&files, &[]), &wanted);
}

#[test]
fn later_files_override_earlier_ones() {
    let first = "include: [db/db.yaml]\nservices:\n  web:\n    extends: { file: db/base.yaml, service: base }\n    \
                 environment: [A=1, B=1]\n    command: [a]\n    ports: ['80:80']\n    user: app\n  \
                 off: { image: '$UNSET', profiles: [off] }\n  on: { image: a, profiles: [on] }";
    let second = "services:\n  web:\n    environment: { B: 2 }\n    command: [b]\n    ports: !override ['81:81']\n    \
                  user: !reset null";
    let files = [
        ("compose.yaml", first),
        ("compose.override.yaml", second),
        ("db/base.yaml", "services: { base: { build: app, environment: [C=3] } }"),
        ("db/db.yaml", "services: { db: { image: '$IMAGE', volumes: ['./data:/data'] } }"),
        ("db/.env", "IMAGE=redis"),
    ];
    let wanted = [
        "app = \"my-shop\"",
        "build = \"db/app\"",
        "env.C = \"3\"\nenv.A = \"1\"\nenv.B = \"2\"",
        "args = [\"b\"]",
    ];
    check(&output(&files, &[]), &wanted);
    check(
        &output(&files, &[]),
        &["port 81", "!port 80", "!user", "\"db-data\"", "processes.on]", "--profile off"],
    );
}

#[test]
fn passwords_appear_only_as_references() {
    let compose = "services:
      web:
        image: shop:1
        command: serve --password hidden1 --token=hidden2 --level high
        environment:
          DB_PASSWORD: hidden3
          URL: postgres://shop:hidden3@db/shop?x=1
          OTHER: Server=db;Password=hidden4;
          PRICE: $$${API_KEY}
          PASSWORD_FILE: /run/secrets/db
        secrets: [db]
        volumes: ['./.env:/app/.env']
      db: { image: db, environment: [DB_PASSWORD=hidden5] }\nsecrets: { db: { file: db.txt } }";
    let files =
        [("compose.yaml", compose), (".env", "API_KEY=hidden6\nUNUSED_KEY=hidden7"), ("db.txt", "hidden8\n")];
    let wanted = [
        "!hidden",
        "shop:${secrets.WEB_DB_PASSWORD}@db",
        "DB_DB_PASSWORD",
        "$$${secrets.API_KEY}",
        "\"high\"",
    ];
    check(&output(&files, &[]), &wanted);
    let secrets = run(&files, &[]).expect("valid").secrets;
    assert_eq!((secrets.len(), &*secrets["DB"], &*secrets["DB_DB_PASSWORD"]), (8, "hidden8\n", "hidden5"));
    let build = web("build: { args: [API_KEY] }");
    check(&output(&[("compose.yaml", &build), files[1]], &[]), &["use build.secrets", "!hidden"]);
}

#[test]
fn names_of_secrets_do_not_depend_on_the_order() {
    let database =
        |name: &str| format!("  {name}: {{ image: db, environment: [DB_PASSWORD=Of-{name}-1] }}\n");
    let secrets = |names: [&str; 2], deployed: Deployed| {
        let compose = format!("services:\n{}", names.map(database).concat());
        run_again(&[("compose.yaml", &compose)], &[], deployed).expect("valid").secrets
    };
    let first = secrets(["orders", "users"], Deployed::default());
    assert_eq!(first, secrets(["users", "orders"], Deployed::default()));
    assert_eq!(first["ORDERS_DB_PASSWORD"], "Of-orders-1");

    // A database that was alone keeps its secret when another is added above it.
    let variable = ("users".parse().expect("a name"), "DB_PASSWORD".to_owned());
    let mut deployed = Deployed::default();
    deployed.secrets.entry(variable).or_default().insert("DB_PASSWORD".parse().expect("a name"));
    assert_eq!(secrets(["orders", "users"], deployed)["DB_PASSWORD"], "Of-users-1");
}

#[test]
fn port_is_routed_only_with_consent() {
    let compose = web("ports: ['8080:80', '15432:5432', '127.0.0.1:81:81', '[::1]:82:82', '53:53/udp']");
    let files = [("compose.yaml", &*compose)];
    let ports = run(&files, &[]).expect("valid").ports;
    assert_eq!(ports.iter().map(|port| port.number).collect::<Vec<_>>(), [8080, 15432]);
    check(&output(&files, &[]), &["!\n[[routes]]", "# [[routes]]", "--publish 8080", "53/udp stays private"]);
    let agreed = output(&files, &[8080, 15432, 81, 82, 53]);
    check(&agreed, &["\nport = 80\n\n", "\nport = 5432\nlisten = 15432", "port 81 is bound to 127.0.0.1"]);
    assert_eq!(agreed.matches("[[routes]]").count(), 2);
}

#[test]
fn udp_port_is_routed_only_with_consent() {
    let compose = web("ports: ['27015:27015', '27015:27015/udp', '19132:9000/udp', '127.0.0.1:81:81/udp']");
    let files = [("compose.yaml", &*compose)];
    check(&output(&files, &[]), &["!\n[[routes]]", "(UDP, to web:9000) stays private", "81/udp is bound to"]);
    let agreed = output(&files, &[19132, 81]);
    check(&agreed, &["\nport = 9000\nlisten = 19132\nmode = \"udp\""]);
    assert_eq!(agreed.matches("\n[[routes]]").count(), 1);
    let udp_routes = vec![(name_of("web"), 27015, Some(27015))];
    let again = run_again(&files, &[], Deployed { udp_routes, ..Deployed::default() }).expect("valid");
    assert_eq!(again.ports.iter().map(|port| port.is_public).collect::<Vec<_>>(), [false, true, false]);
}

#[test]
fn deployed_route_stays_and_opens_no_other() {
    let compose = web("ports: ['8080:80', '5432:5432']\n  admin: { image: a, ports: ['8080:80'] }");
    let routes = vec![(name_of("web"), 80, None), (name_of("web"), 5432, Some(15432))];
    let again = run_again(&[("compose.yaml", &compose)], &[], Deployed { routes, ..Deployed::default() })
        .expect("valid");
    assert_eq!(again.ports.iter().map(|port| port.is_public).collect::<Vec<_>>(), [true, false, false]);
    assert_eq!(again.text.matches("\n[[routes]]").count(), 1);
}

#[test]
fn deployed_volume_is_not_exchanged_unasked() {
    let again = |keys: &str| {
        let mounts = vec![(name_of("data-db"), name_of("web"), "/db".to_owned())];
        run_again(&[("compose.yaml", &web(keys))], &[], Deployed { mounts, ..Deployed::default() }).map(drop)
    };
    for keys in ["volumes: ['./data/db:/db']", "volumes: ['other:/db']", "user: app"] {
        assert_eq!(again(keys), Ok(()));
    }
    let renamed =
        "volumes: ['./storage:/db']\nx-holdfast: { volumes: { storage: { renamed_from: data_db } } }";
    assert_eq!(again(renamed), Ok(()));
    check(&output(&[("compose.yaml", &web(renamed))], &[]), &["renamed_from = \"data-db\""]);

    let errors = again("volumes: ['./data/db:/db']\n  backup: { image: a, volumes: ['./data:/data'] }");
    check(&errors.expect_err("refused")[0].text, &["holdfast volumes detach data-db"]);
}

#[test]
fn anonymous_volume_of_an_anchor_is_not_shared() {
    let compose = "services:\n  one: &db { image: a, volumes: [/data] }\n  two: *db";
    check(&output(&[("compose.yaml", compose)], &[]), &["\"one-data\"", "\"two-data\"", "!mounts"]);
}

#[test]
fn writable_folder_fills_a_volume_whatever_its_name() {
    let compose = web("volumes: ['./src:/etc/app.d', './uploads:/uploads:ro']");
    let files = [("compose.yaml", &*compose), ("src/a/b.rb", ""), ("uploads/page.html", "")];
    let wanted = [
        "name = \"src\"",
        "!name = \"uploads\"",
        r#"{ path = "/etc/app.d" }"#,
        r#"{ path = "/etc/app.d/a/b.rb", source = "src/a/b.rb" }"#,
        r#"{ path = "/uploads" }"#,
    ];
    check(&output(&files, &[]), &wanted);
}

#[test]
fn large_or_binary_folder_becomes_a_layer() {
    let compose = web("volumes: ['./site:/site:ro']");
    for content in ["a".repeat(200_000), "\0".to_owned()] {
        let files = [("compose.yaml", &*compose), ("site/a", &*content)];
        check(&output(&files, &[]), &[r#"{ path = "/site", source = "site" }"#, "!files =", "![[volumes]]"]);
    }
}

#[test]
fn reader_of_a_written_folder_shares_its_volume() {
    let compose = web("volumes: ['./site:/site']\n  proxy: { image: a, volumes: ['./site:/www:ro'] }");
    let files = [("compose.yaml", &*compose), ("site/index.html", "")];
    check(&output(&files, &[]), &[r#"{ process = "proxy", path = "/www", read_only = true }"#]);
}

#[test]
fn file_in_a_writable_folder_is_refused() {
    let compose = web("volumes: ['./data:/data', './a.ini:/data/a.ini']");
    assert!(run(&[("compose.yaml", &*compose), ("a.ini", "")], &[]).is_err());
}

#[test]
fn services_wait_only_where_depends_on_says_so() {
    let compose = "services:
      db: { image: a, healthcheck: { test: up } }
      seed: { image: a, command: run, restart: 'no', depends_on: [db] }
      web: { image: a, depends_on: { migrate: { condition: service_completed_successfully } } }
      migrate: { image: a, restart: on-failure, depends_on: { db: { condition: service_healthy } } }";
    let output = output(&[("compose.yaml", compose)], &[]);
    check(&output, &["[tasks.migrate]", "blocks = \"dependents\"", "retries = 3", "[processes.seed]"]);
    assert_eq!(output.matches("needs_only_started = [\"db\"]").count(), 1);
}

#[test]
fn passwords_are_found_in_odd_urls_and_in_files_of_earlier_services() {
    let compose = "services:
      web:
        image: a
        command: login -phiddenlowercaseword
        environment: ['A=amqp://a:hidden&1@q,amqp://a:%40hidden@r', 'B=a:hidden;2@tcp(db)/a']
        volumes: ['./a.ini:/a.ini', './b.ini:/b.ini']
      db: { image: a, environment: [PASSWORD=hidden-3, TOKEN=hiddenlowercaseword, 'URL=redis://:hidden-4@r'] }";
    let files = [("compose.yaml", compose), ("a.ini", "p = hidden-3"), ("b.ini", "p = hidden-4")];
    check(&output(&files, &[]), &["!hidden", "!source =", "FILE_A_INI", "FILE_B_INI"]);
}

#[test]
fn coolify_values_are_generated_and_routed() {
    let compose =
        web("environment: [SERVICE_URL_APP_3000, H=$SERVICE_FQDN_APP, 'P=$SERVICE_PASSWORD_DB $N ${N:-n}']");
    let files = [("compose.yaml", &*compose)];
    let wanted = [
        "${routes.web.url}",
        "${routes.web.host}",
        "${secrets.PASSWORD_DB} n n",
        "{ PASSWORD_DB = \"hex32\" }",
    ];
    check(&output(&files, &[3000]), &wanted);
    check(&output(&files, &[]), &["!${routes.", "\"http://web:3000\""]);
}

#[test]
fn keys_copied_from_coolify_become_secrets() {
    let compose = web("environment: ['A=$SERVICE_BASE64_APP', 'B=$SERVICE_HEX_32_JOBS']");
    let files =
        [("compose.yaml", &*compose), (".env", "SERVICE_BASE64_APP=hidden-1\nSERVICE_HEX_32_JOBS=hidden-2")];
    check(&output(&files, &[]), &["!hidden", "${secrets.SERVICE_BASE64_APP}"]);
}

#[test]
fn mounts_become_files_or_volumes() {
    let compose = "services:
      web:
        build: app
        volumes: ['./app:/app', /app/node_modules, './conf:/conf:ro', './data:/data', 'cache:/data/cache', 'both:/b']
      job: { image: a, command: a, restart: 'no', volumes: ['./data/in:/in:ro', 'both:/b'] }\nvolumes:
      both: { x-holdfast: { size: 20g } }";
    let files = [("compose.yaml", compose), ("app/main.py", ""), ("conf/a/b.ini", ""), ("data/old.bin", "")];
    let wanted = [
        "app is not mounted",
        r#"{ path = "/conf/a/b.ini", source = "conf/a/b.ini" }"#,
        r#"{ process = "job", path = "/in", subdir = "in", read_only = true }"#,
        r#"{ path = "/data/old.bin", source = "data/old.bin" }"#,
        "/data/cache gets no volume of its own",
        "size = \"20Gi\"",
        "unique = true",
        "[processes.job]",
    ];
    check(&output(&files, &[]), &wanted);
}

#[test]
fn similar_services_are_written_with_like() {
    let compose = "services:\n  web: &web { image: a, environment: [A=1, B=2, C=3] }\n  worker: { <<: *web, command: work }";
    check(
        &output(&[("compose.yaml", compose)], &[]),
        &["[processes.worker]\nlike = \"web\"\nargs = [\"work\"]\n\n"],
    );
}

#[test]
fn dockerfile_and_procfile_give_a_routed_web_process() {
    let stages = "FROM a AS build\nEXPOSE 1\nFROM b\nENV PORT=3000\nEXPOSE 53/udp ${PORT}\n";
    let procfile = ("Procfile", "web: serve $PORT\nrelease: migrate\n");
    let cases: [(&[_], &[_]); 9] = [
        (&[("Dockerfile", "FROM a\nARG P=82\nENV P=$P\nEXPOSE $P")], &["ports = [82]"]),
        (
            &[("Dockerfile", "FROM a\nEXPOSE 82\nCOPY <<EOF /a.py\nfrom flask import Flask\nEOF")],
            &["ports = [82]"],
        ),
        (&[("Dockerfile", "FROM a\nRUN cat <<-'END' >a\nEXPOSE 81\n\tEND\nEXPOSE 0 82")], &["ports = [82]"]),
        (&[("Dockerfile", "FROM a\nEXPOSE \\\n# not 81\n 82")], &["ports = [82]"]),
        (&[("Dockerfile", "FROM a\nENV P=82 NOTE=\"not P=81\"\nEXPOSE $P")], &["ports = [82]"]),
        (&[("Dockerfile", stages)], &["ports = [3000]", "!PORT", "\n[[routes]]\nprocess = \"web\""]),
        (&[("Dockerfile", "FROM nginx:1")], &["ports = [80]", "[image.build]"]),
        (&[("Dockerfile", "FROM a")], &["env.PORT = \"${routes.web.port}\"", "!ports ="]),
        (
            &[("Dockerfile", "FROM a"), procfile],
            &["\"exec serve $PORT\"", "[tasks.release]", "when = \"deploy\""],
        ),
    ];
    for (files, wanted) in cases {
        check(&output(files, &[]), wanted);
    }
}

#[test]
fn recognised_project_gets_a_build_and_a_web_process() {
    let files = [("package.json", "{}"), ("server.js", ""), ("Procfile", "release: migrate")];
    let text = output(&files, &[]);
    check(
        &text,
        &["[processes.web]", "env.PORT", "[[routes]]", "\"exec migrate\"", "recognised a Node.js app"],
    );
    check(&output(&files[..1], &[]), &["error: package.json"]);
}

#[test]
fn name_of_a_volume_is_its_identity() {
    let with = |declared: &str| {
        let compose = web("volumes: ['key:/data']") + &format!("volumes: {{ key: {declared} }}");
        output(&[("compose.yaml", &compose)], &[])
    };
    check(&with("{ name: files, x-holdfast: { size: 2g } }"), &["name = \"files\"", "size = \"2Gi\""]);
    check(&with("{ name: my-shop_data }"), &["name = \"data\""]);
    let compose = web("volumes: ['a:/a']\n  other: { image: a, volumes: ['b:/b'] }")
        + "volumes: { a: { name: one }, b: { name: one } }";
    assert_eq!(output(&[("compose.yaml", &compose)], &[]).matches("[[volumes]]").count(), 1);
}

#[test]
fn password_of_a_route_comes_from_a_variable() {
    let route = "{ host: shop.test, basic_auth: { user: team, secret: '${SITE_PASSWORD}' } }";
    let compose = web(&format!("ports: ['8080:80']\n    x-holdfast: {{ routes: [{route}] }}"));
    let files = [("compose.yaml", compose.as_str()), (".env", "SITE_PASSWORD=open-sesame-7")];
    let translation = run(&files, &[]).expect("valid");
    check(&translation.text, &["secret = \"SITE_PASSWORD\"", "!open-sesame-7"]);
    let secrets: Vec<_> = translation.secrets.iter().map(|(name, it)| (name.as_str(), it.as_str())).collect();
    assert_eq!(secrets, [("SITE_PASSWORD", "open-sesame-7")]);
}

#[test]
fn setting_that_counts_only_in_the_shell_gets_a_note() {
    let compose = web("restart: always");
    let files = [("compose.yaml", compose.as_str()), (".env", "COMPOSE_ENV_FILES=more.env")];
    let notes = run(&files, &[]).expect("valid").notes;
    assert_eq!(notes.iter().filter(|note| note.file == ".env").count(), 1);
}

#[test]
fn generated_secrets_of_a_template_join_the_declared_ones() {
    let compose = web("environment: ['P=$SERVICE_PASSWORD_DB']")
        + "x-holdfast: { secrets: { generate: [SALT], required: [TLS_KEY] } }";
    let text = run(&[("compose.yaml", compose.as_str())], &[]).expect("valid").text;
    assert_eq!(text.matches("[secrets]").count(), 1, "{text}");
    check(&text, &["generate = [\"SALT\", \"PASSWORD_DB\"]", "required = [\"TLS_KEY\"]"]);
}

#[test]
fn instances_must_stay_ready_as_long_as_with_a_manifest() {
    check(&output(&[("compose.yaml", &web("expose: [8000]"))], &[]), &["[deploy]", "!stable ="]);
}

#[test]
fn sleep_after_and_keep_awake_reach_the_manifest() {
    let compose = web("x-holdfast: { keep_awake: true }") + "\nx-holdfast: { sleep_after: 15m }";
    let text = run(&[("compose.yaml", compose.as_str())], &[]).expect("valid").text;
    check(&text, &["sleep_after = \"15m\"", "keep_awake = true"]);
}

#[test]
fn login_and_answers_during_sleep_reach_the_manifest() {
    let route =
        "{ public_paths: [/hooks], while_asleep: [{ path: /up, status: 204 }], http: { compress: false } }";
    let compose = web(&format!("expose: [8000]\n    x-holdfast: {{ routes: [{route}] }}"))
        + "\nx-holdfast: { login: true }";
    let text = run(&[("compose.yaml", compose.as_str())], &[]).expect("valid").text;
    check(&text, &["login = true", "\"/hooks\"", "status = 204", "compress = false"]);
}
