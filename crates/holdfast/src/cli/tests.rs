use super::*;
use crate::output::Form;
use clap::CommandFactory as _;
use holdfast_types::Name;
use std::path::PathBuf;

fn parsed(args: &[&str]) -> Cli {
    Cli::try_parse_from([&["holdfast"], args].concat()).unwrap_or_else(|error| panic!("{args:?}: {error}"))
}

#[test]
fn the_command_line_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn documented_commands_are_defined() {
    let command = Cli::command();
    let known: Vec<&str> = command.get_subcommands().map(clap::Command::get_name).collect();
    let documented = "up server agent edge apply deploy status explain ps logs scale restart rollback releases \
                      events wait apps envs routes nodes tokens requests cluster config log views version \
                      doctor completion audit";
    for name in documented.split(' ') {
        assert!(known.contains(&name), "{name} is missing");
    }
}

/// A line for each subcommand that does something.
const SAMPLES: &[&str] = &[
    "up --config up.toml --data-dir d --without-agent",
    "join https://10.0.0.1:7070 --roles agent --label disk=ssd --zone a --reserve-memory 1Gi --foreground",
    "dns",
    "domain",
    "domain show",
    "domain set apps.example.com",
    "domain unset",
    "open web",
    "server --data-dir d --listen 127.0.0.1:1",
    "agent --join-token secret --memory 4Gi --cpu 2",
    "edge --tls-listen 127.0.0.1:1",
    "init -f compose.yaml --print-secrets",
    "apply -f a.yaml -f b.yaml --publish 80 --profile dev --env-file e --folder ..",
    "apply -f shop.toml --plan --yes",
    "deploy --image r/shop:1 --yes",
    "pull db",
    "status",
    "explain web",
    "ps --all",
    "top",
    "logs ins_01JD0000000000000000000002 --process web -n 5 --follow",
    "logs web --previous",
    "exec web --no-tty -- ls -l",
    "shell --instance ins_01JD0000000000000000000002",
    "run web --detach -- date",
    "port-forward db 15432:5432",
    "scale web=3 worker=2",
    "scale web --memory 256Mi",
    "memory list",
    "memory fit --yes",
    "stop web worker",
    "start",
    "maintenance show",
    "maintenance on --message soon --page page.html --retry-after 1h",
    "maintenance off",
    "restart web",
    "rollback 2 --yes",
    "releases",
    "incidents --since 12h",
    "incidents list",
    "incidents show 7",
    "incidents silence 7 --for 2h",
    "incidents unsilence 7",
    "events --after 3 --limit 5 --follow",
    "audit --follow --limit 5 --actor tok_1 --type denied --outcome not_executed --since 2h",
    "audit --all",
    "audit verify --data-dir d",
    "wait converged",
    "apps list",
    "apps show shop",
    "apps delete shop --reason over --explain",
    "envs list",
    "envs delete staging --confirm act_1",
    "envs delete staging --purge",
    "undelete",
    "undelete shop/prod --as prod-old --skip-taken-routes",
    "undelete shop --purge --reason full --explain",
    "routes",
    "routes list",
    "routes grants",
    "routes grant shop.example/blog --to blog/prod",
    "routes withdraw shop.example --from blog/prod",
    "nodes list",
    "nodes rotate-key one",
    "nodes links",
    "nodes disable one --reason sold --explain",
    "nodes remove one --confirm act_1 --acknowledge x",
    "nodes revoke one --reason stolen",
    "nodes join-token --role agent --label zone=a",
    "nodes confirm-lost one two --reason fire",
    "nodes drain one",
    "nodes activate one",
    "nodes drain one --wait",
    "nodes label one zone=a disk-",
    "nodes set one --drain-parallel 2",
    "nodes join-token --expires-in 1h",
    "nodes join-token --roles server,agent,edge --advertise 10.0.0.1",
    "vars list",
    "vars set LOG_LEVEL=debug --process web,worker",
    "vars unset LOG_LEVEL",
    "secrets list",
    "secrets set DATABASE_URL API_KEY",
    "secrets unset API_KEY",
    "secrets history",
    "secrets rollback 2",
    "secrets rollback --yes",
    "secrets show API_KEY",
    "secrets rotate-key",
    "tokens list",
    "tokens create ci --role developer --app shop --previews",
    "apply --env pr-12 --expires 3d --yes",
    "tokens create ci --role viewer --expires-in 1h",
    "tokens create ci --role operator --service --scope confirm:cluster.promote",
    "tokens grant tok_01JD0000000000000000000002 --role viewer --namespace shop",
    "orgs list",
    "orgs create acme",
    "users grant ann --role operator --cluster",
    "users revoke ann --cluster",
    "users list",
    "users create ann --role admin",
    "users set ann --role viewer --password",
    "users link ann --issuer https://login.example --subject 1",
    "users unlink ann",
    "users delete ann",
    "users password",
    "users second-factor status",
    "users second-factor recovery-codes",
    "users second-factor disable",
    "users second-factor reset ann",
    "users second-factor require --off",
    "config get shop/prod db/password --reveal",
    "images --node one",
    "registries list",
    "registries login registry.example:5000 --username ci --password-stdin",
    "registries logout registry.example:5000",
    "registries import docker.io ghcr.io --from config.json",
    "microvms list",
    "microvms require --allow-emulation",
    "microvms clear",
    "quotas list",
    "quotas set --memory 8Gi --volume-space 100Gi --instances 20 --cpu 0.5 --pids-limit 512",
    "quotas unset --memory --cpu",
    "webhooks list",
    "webhooks create chat https://chat.example/hook --event change --event rollout.paused --below shop/prod",
    "webhooks delete chat",
    "webhooks key chat",
    "webhooks test chat",
    "webhooks deliveries chat",
    "webhooks retry chat",
    "certs list",
    "certs upload --cert fullchain.pem --key privkey.pem",
    "certs renew shop.example",
    "certs delete *.shop.example",
    "db list",
    "db shell --superuser -- -At",
    "db url",
    "db export -o shop.dump",
    "db import shop.dump",
    "db rotate-password",
    "db promote",
    "db restore --at 10m",
    "db upgrade --to 18",
    "git show",
    "git connect git@git.example.com:team/shop.git --branch main --dir apps/web",
    "git deploy",
    "git approve 1a2b3c4d",
    "git revoke 2",
    "git logs --follow",
    "git webhook",
    "git pause",
    "git resume",
    "git disconnect",
    "tasks list",
    "tasks runs report",
    "tasks logs report --follow",
    "tasks start report",
    "tasks stop report",
    "tasks pause report",
    "tasks resume report",
    "tasks confirm ins_01JD0000000000000000000001 failed",
    "channels list",
    "channels create ops --kind slack --alert node.offline",
    "channels key ops",
    "channels test ops",
    "channels delete ops",
    "apply --allow DB_PASSWORD --allow ../shared",
    "consent list",
    "consent give DB_PASSWORD .git",
    "consent withdraw --folder shop",
    "contexts list",
    "contexts use prod",
    "contexts add prod --server https://10.0.0.1:7070",
    "contexts rename prod old",
    "contexts remove old",
    "contexts share",
    "manual d",
    "logout",
    "login ann --role viewer --token-name laptop --expires-in 1h --replace",
    "tokens revoke tok_01JD0000000000000000000002",
    "requests show 01JD0000000000000000000001",
    "requests void 01JD0000000000000000000001",
    "cluster init --data-dir d --name one --peer 127.0.0.1:7071 --failover operator --election-ms 150-300",
    "cluster join 127.0.0.1:7071 --secret s --read-only --peer 127.0.0.1:7072",
    "cluster status",
    "cluster join-token --expires-in 1h",
    "cluster promote two --reason gone",
    "cluster handover two --reason planned --explain",
    "cluster fence --reason cut-off --confirm act_1",
    "cluster fence two --reason cut-off --explain",
    "cluster fence --data-dir d --explain",
    "cluster restore-tail two --reason failover",
    "log copy --to embedded",
    "log migrate --log postgres://db/log --grant holdfast",
    "cluster remove two --reason sold --confirm act_1 --acknowledge x --acknowledge y --yes",
    "cluster snapshot",
    "cluster adopt --reason restored",
    "cluster recover --data-dir d --reason burnt --confirm rec_1 --acknowledge x --acknowledge y",
    "cluster backup --to b --key-file k --data-dir d --keep 3 --whole",
    "cluster backup --to b --list",
    "cluster backup --to s3://b/p --key-command pass --verify",
    "cluster restore --from b --key-file k --into n --to-event 7",
    "cluster restore --from b --key-file k --into n --to-time 2026-11-20T09:00:00Z",
    "cluster drill --from b --key-file k --scratch s",
    "cluster repair-backups --to b --key-file k --owner c --confirm place_1",
    "log verify --data-dir d",
    "log cat --after 3 --limit 5",
    "log export -o events.jsonl",
    "volumes list --all",
    "volumes show data.1",
    "volumes create data --size 1Gi --node one",
    "volumes grow data --size 2Gi",
    "volumes attach data --process db --path /data",
    "volumes adopt web",
    "volumes detach data",
    "volumes snapshot data --delete 2",
    "volumes backup data",
    "volumes verify data",
    "volumes restore data --backup latest --to two",
    "volumes copy-in files data:in --keep-owners",
    "volumes copy-out data - --snapshot 1",
    "volumes delete data --force --reason unused",
    "volumes trust data --reason ours",
    "layers list",
    "layers ls ins_9G5FAV:/app --before-reset",
    "layers copy-out ins_9G5FAV:/app files",
    "move db --to two --rate 20Mi --max-pause 1m --deadline 2h",
    "backups show",
    "backups enable s3://backups/holdfast --key-file recovery.key",
    "backups list s3://backups/holdfast --key-file recovery.key",
    "backups recover s3://backups/holdfast --key-file recovery.key --data-dir d --allow-empty",
    "volumes store show",
    "volumes store list",
    "volumes store set s3://backups/volumes --password-file password.txt",
    "views list",
    "views rebuild apps",
    "views verify",
    "whoami",
    "setup root@203.0.113.7",
    "setup --join root@203.0.113.8",
    "upgrade --to 1.2.0",
    "upgrade 1.2.0",
    "upgrade status",
    "upgrade stop",
    "upgrade rollback",
    "upgrade finalise",
    "doctor --data-dir d",
    "completion bash",
    "schema",
    "help config set",
    "version",
];

/// Those, and the lines that a room of its own has for its verbs.
pub(super) fn samples() -> impl Iterator<Item = &'static str> {
    SAMPLES.iter().chain(crate::commands::CONFIG_SAMPLES).copied()
}

/// Every path of subcommands that ends in one without any. Hidden ones are not for people.
fn leaves(command: &clap::Command, path: &str) -> Vec<String> {
    let below: Vec<String> = command
        .get_subcommands()
        .filter(|verb| !verb.is_hide_set())
        .flat_map(|verb| leaves(verb, &format!("{path} {}", verb.get_name())))
        .collect();
    if below.is_empty() { vec![path.trim().to_owned()] } else { below }
}

#[test]
fn parses_every_subcommand() {
    for path in leaves(&Cli::command(), "") {
        let begins = |line: &&str| line.split(' ').zip(path.split(' ')).all(|(a, b)| a == b);
        assert!(samples().any(|line| begins(&line)), "no sample of {path:?}");
    }
    for line in samples() {
        // In front: behind `--` everything is the program's.
        let args: Vec<&str> =
            ["--token", "hf_secret", "--app", "shop"].into_iter().chain(line.split(' ')).collect();
        let cli = parsed(&args);
        assert_eq!(cli.global.token.as_deref(), Some("hf_secret"), "{line}");
        assert_eq!(cli.global.app.as_ref().map(Name::as_str), Some("shop"), "{line}");
    }
    let revoked = "tok_01JD0000000000000000000002";
    let command = format!("{:?}", parsed(&["tokens", "revoke", revoked]).command);
    assert!(command.contains("Revoke") && command.contains(revoked), "{command}");
}

#[test]
fn no_argument_of_a_subcommand_has_the_id_of_a_global_one() {
    fn check(command: &clap::Command, global: &[String], path: &str) {
        for verb in command.get_subcommands() {
            let path = format!("{path} {}", verb.get_name());
            for id in verb.get_arguments().map(|own| own.get_id().to_string()) {
                assert!(!global.contains(&id), "{path} has an argument {id} of its own");
            }
            check(verb, global, &path);
        }
    }
    let command = Cli::command();
    let global: Vec<String> = command
        .get_arguments()
        .filter(|argument| argument.is_global_set())
        .map(|argument| argument.get_id().to_string())
        .collect();
    assert!(global.iter().any(|id| id == "token"), "{global:?}");
    check(&command, &global, "holdfast");
}

#[test]
fn help_separates_command_and_global_options() {
    let help = Cli::try_parse_from(["holdfast", "config", "publish", "--help"]).expect_err("it is help");
    let help = help.to_string();
    let (own, global) = help.split_once("Global options:").expect("a heading of their own");
    assert!(own.contains("--stages") && !own.contains("--server"), "{help}");
    assert!(global.contains("--server") && !global.contains("--stages"), "{help}");
}

#[test]
fn global_flags_go_before_and_after_the_command() {
    for args in [&["--app", "shop", "--json", "status"][..], &["status", "--app", "shop", "--json"]] {
        let cli = parsed(args);
        assert_eq!(cli.global.app.as_ref().map(Name::as_str), Some("shop"));
        assert_eq!(cli.global.form(), Form::Json);
    }
    let cli = parsed(&["restart", "--no-wait", "--wait"]);
    assert!(cli.global.wait && !cli.global.no_wait, "the last word counts");
}

#[test]
fn processes_can_be_named_as_in_the_compose_file() {
    let lines = [
        "exec My_db -- true",
        "shell My_db",
        "run My_db -- true",
        "logs My_db",
        "logs --process My_db",
        "open My_db",
        "restart My_db",
        "stop My_db",
        "start My_db",
        "scale My_db=2",
        "port-forward My_db 80",
        "deploy --image a --process My_db",
        "volumes attach data --process My_db --path /data",
        "tasks start My_db",
        "tasks runs My_db",
    ];
    for line in lines {
        let command = |line: &str| format!("{:?}", parsed(&line.split(' ').collect::<Vec<_>>()).command);
        assert_eq!(command(line), command(&line.replace("My_db", "my-db")));
    }
    for bad in ["_", "a/b", "ins_1"] {
        assert!(Cli::try_parse_from(["holdfast", "stop", bad]).is_err(), "{bad}");
    }
}

#[test]
fn scale_takes_a_process_and_a_number() {
    match parsed(&["scale", "web=3", "worker=2"]).command {
        Command::Daily(Daily::Scale { to, .. }) => {
            let counts: Vec<(&str, Option<u32>)> =
                to.iter().map(|(process, count)| (process.as_str(), *count)).collect();
            assert_eq!(counts, [("web", Some(3)), ("worker", Some(2))]);
        }
        other => panic!("{other:?}"),
    }
    for bad in ["web=", "web=-1", "w/b=1", "web=1001"] {
        assert!(Cli::try_parse_from(["holdfast", "scale", bad]).is_err(), "{bad}");
    }
    assert!(Cli::try_parse_from(["holdfast", "scale", "web=0"]).is_ok());
}

/// The commands in a text: inline code that begins with the program's name, and each call of it in a code block.
fn commands(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut fenced = false;
    for line in text.replace(" \\\n", " ").lines() {
        if line.trim_start().starts_with("```") {
            fenced = !fenced;
        } else if fenced {
            let calls = line.match_indices("holdfast ").filter(|(at, _)| begins_command(&line[..*at]));
            found.extend(calls.map(|(at, _)| line[at..].to_owned()));
        } else {
            found.extend(
                line.split('`').skip(1).step_by(2).map(|code| code.trim_start_matches("sudo ").to_owned()),
            );
        }
    }
    found.retain(|command| command.starts_with("holdfast "));
    found
}

/// Whether a command can follow this part of a line, in a shell or in the file of a CI service.
fn begins_command(before: &str) -> bool {
    let Some(word) = before.split_whitespace().next_back() else { return true };
    let leads = word.contains('=') || ["$", "sudo", "|", "||", "&&", "-", "run:"].contains(&word);
    before.ends_with("$(") || (before.ends_with(' ') && leads)
}

#[test]
fn finds_commands_behind_pipes_variables_and_line_breaks() {
    let text = "`sudo holdfast a`\n```sh\nA=1 holdfast b \\\n--c\necho | holdfast d\nx=$(holdfast e)\nsystemctl stop holdfast now\n```";
    assert_eq!(commands(text), ["holdfast a", "holdfast b --c", "holdfast d", "holdfast e)"]);
}

/// What is wrong with a command of the documentation, if anything: a subcommand or an option that the
/// program does not have, or a global flag that the command does not use. Values are not looked at.
fn wrong(mut at: &clap::Command, command: &str) -> Option<String> {
    let mut path = Vec::new();
    let mut globals = Vec::new();
    for word in command.split_whitespace().skip(1) {
        // Behind -- is the command line of another program.
        if ["|", "||", "#", "&&", ";", ">", "--"].contains(&word) {
            break;
        }
        if let Some(name) = word.strip_prefix("--") {
            let name = name.split(['=', ']', ',', ')']).next().unwrap_or_default();
            let known = at.get_arguments().find(|argument| argument.get_long() == Some(name));
            if known.is_none() && !["help", "version"].contains(&name) {
                return Some(format!("no option --{name}"));
            }
            globals
                .extend(known.filter(|argument| argument.is_global_set()).map(|argument| (name, argument)));
        } else if let Some(next) = at.find_subcommand(word) {
            at = next;
            path.push(next.get_name());
        } else if at.is_subcommand_required_set() && word.chars().all(|c| c.is_ascii_lowercase() || c == '-')
        {
            return Some(format!("no subcommand {word}"));
        }
    }
    let uses = global_flags::used_by(at);
    let ignored =
        globals.into_iter().find(|(_, flag)| !at.is_subcommand_required_set() && uses.excludes(flag));
    ignored.map(|(name, _)| format!("--{name} is not used"))
}

#[test]
fn every_command_in_the_documents_exists() {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut pages =
        ["README.md", "ARCHITECTURE.md", "packaging/README.md"].map(|name| root.join(name)).to_vec();
    let mut folders = vec![root.join("docs")];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("is listed") {
            let path = entry.expect("is listed").path();
            match path.extension() {
                Some(kind) if kind == "md" => pages.push(path),
                None => folders.push(path),
                Some(_) => {}
            }
        }
    }
    let mut cli = Cli::command();
    cli.build();
    let wrong = |command: &str| wrong(&cli, command);
    let mut count = 0;
    let mut faults = Vec::new();
    for page in pages {
        for command in commands(&std::fs::read_to_string(&page).expect("is read")) {
            count += 1;
            faults.extend(wrong(&command).map(|why| format!("{}: `{command}`: {why}", page.display())));
        }
    }
    assert!(count > 50, "{count} commands were found");
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert_eq!(wrong("holdfast cluster explode"), Some("no subcommand explode".into()));
    assert_eq!(wrong("holdfast apply --force"), Some("no option --force".into()));
    assert_eq!(wrong("holdfast nodes list --app shop"), Some("--app is not used".into()));
}
