//! Twelve apps are broken side by side, each in its own way. Each gives one message, and one more after its repair.

use super::{
    apps::{self, BEHIND_NGINX, QUEUE, REDIS, VOLUME},
    installation::{Installation, text},
};
use holdfast_testkit::{Hosts, Outcome};

/// The host that is lost, and the app that needs it.
const LOST_HOST: usize = 1;
const STRANDED_APP: &str = "stranded";

/// What breaks or repairs an app.
#[derive(Clone, Copy)]
enum Step {
    /// A script in an instance of a process.
    Shell {
        process: &'static str,
        script: &'static str,
    },
    /// A script that ends the instance in which it runs, and so may have no exit code.
    Kill {
        process: &'static str,
        script: &'static str,
    },
    /// A command of Holdfast for the app.
    Command(&'static str),
    /// A request for this path.
    Request(&'static str),
    /// A restore of the volume's first snapshot.
    Restore,
    LoseHost,
    BootHost,
}

struct Fault {
    app: &'static str,
    /// The manifest after the first keys of the process `web`.
    manifest: String,
    breaks: Vec<Step>,
    /// The first message has one of these.
    evidence: &'static [&'static str],
    repairs: Vec<Step>,
}

impl Fault {
    /// What the messages are about.
    fn subject(&self) -> String {
        if self.app == STRANDED_APP {
            format!("Host {}", Hosts::name(LOST_HOST))
        } else {
            format!("{}/prod", self.app)
        }
    }
}

const fn in_web(script: &'static str) -> Step {
    Step::Shell { process: "web", script }
}

const SNAPSHOT: Step = Step::Command("volumes snapshot data");
const RESTART: Step = Step::Command("restart");
/// The app ends, and reads its settings again at its next start.
const END_APP: Step = Step::Kill { process: "web", script: "kill 1" };
/// Reading the page blocks for ever, as on a network mount whose server is gone.
const BLOCK_READS: Step = in_web("mkfifo /data/page.txt");

/// Faults of a process or a machine, which agents and servers see without any request.
fn process_faults() -> Vec<Fault> {
    vec![
        Fault {
            app: "crash-loop",
            manifest: VOLUME.to_owned(),
            breaks: vec![SNAPSHOT, in_web("echo '{' >/data/settings.json"), END_APP],
            evidence: &["exited"],
            repairs: vec![Step::Restore],
        },
        Fault {
            app: "memory-kill",
            manifest: VOLUME.to_owned(),
            breaks: vec![in_web(r#"echo '{"cache_mib": 150}' >/data/settings.json"#), END_APP],
            evidence: &["out of memory"],
            repairs: vec![Step::Command("scale web --memory 320Mi --no-wait"), RESTART],
        },
        Fault {
            app: "probed-hang",
            manifest: format!("health = {{ type = 'http', path = '/', timeout = '3s' }}{VOLUME}"),
            breaks: vec![SNAPSHOT, BLOCK_READS],
            evidence: &["health check", "no answer"],
            repairs: vec![Step::Restore],
        },
        Fault {
            app: "dead-worker",
            manifest: QUEUE.to_owned(),
            breaks: vec![Step::Kill { process: "queue", script: "kill -9 $(cat /tmp/redis.pid)" }],
            evidence: &["queue is not ready"],
            repairs: vec![RESTART],
        },
    ]
}

/// Faults after which the process still runs and takes connections.
fn request_faults() -> Vec<Fault> {
    vec![
        Fault {
            app: "hang",
            manifest: VOLUME.to_owned(),
            breaks: vec![BLOCK_READS],
            evidence: &["fails requests"],
            repairs: vec![in_web("rm /data/page.txt"), RESTART],
        },
        Fault {
            app: "dropped-table",
            manifest: VOLUME.to_owned(),
            breaks: vec![
                SNAPSHOT,
                in_web("sqlite3 -cmd '.timeout 5000' /data/visits.db 'drop table visits'"),
            ],
            evidence: &["got 500"],
            repairs: vec![Step::Restore],
        },
        Fault {
            app: "full-volume",
            manifest: VOLUME.to_owned(),
            // Large writes leave a few blocks, which the small ones take.
            breaks: vec![in_web(
                "cat /dev/zero >/data/filler; sync /data/filler; ! dd if=/dev/zero of=/data/rest bs=1k",
            )],
            evidence: &["% full", "got 500"],
            repairs: vec![in_web("rm -f /data/filler /data/rest")],
        },
        Fault {
            app: "stopped-database",
            manifest: apps::postgres(),
            breaks: vec![Step::Command("stop db")],
            evidence: &["got 500"],
            repairs: vec![Step::Command("start db")],
        },
        Fault {
            app: "leaking-pool",
            manifest: apps::postgres(),
            breaks: vec![Step::Request("/leak")],
            evidence: &["connection", "got 500"],
            repairs: vec![Step::Request("/release")],
        },
        Fault {
            app: "full-cache",
            manifest: REDIS.to_owned(),
            breaks: vec![Step::Shell { process: "redis", script: "redis-cli config set maxmemory 1" }],
            evidence: &["got 500"],
            repairs: vec![Step::Shell { process: "redis", script: "redis-cli config set maxmemory 0" }],
        },
        Fault {
            app: "lost-socket",
            manifest: BEHIND_NGINX.to_owned(),
            breaks: vec![in_web("rm /tmp/app.sock")],
            evidence: &["got 502"],
            repairs: vec![RESTART],
        },
    ]
}

/// The message is about the host, and names the app.
fn lost_host() -> Fault {
    Fault {
        app: STRANDED_APP,
        manifest: format!("placement.require.fragile = 'yes'{VOLUME}"),
        breaks: vec![Step::LoseHost],
        evidence: &["stranded/prod"],
        repairs: vec![Step::BootHost],
    }
}

#[test]
fn each_fault_gives_one_message_and_one_when_it_is_over() -> Outcome {
    let mut installation = Installation::start(2)?;
    let image = apps::build_image(&installation.hosts.dir().join("image"))?;
    let mut faults: Vec<Fault> = process_faults().into_iter().chain(request_faults()).collect();
    for fault in &faults {
        deploy(&mut installation, fault, &image)?;
    }

    // The second host joins only now, so that it has no other app.
    installation.hosts.add_flags(LOST_HOST, &["--roles", "agent"]);
    installation.hosts.start(LOST_HOST)?;
    installation.hosts.wait_ready(LOST_HOST)?;
    installation.run(&format!("nodes label {} fragile=yes", Hosts::name(LOST_HOST)))?;
    let stranded = lost_host();
    deploy(&mut installation, &stranded, &image)?;
    faults.push(stranded);
    assert!(installation.messages().is_empty(), "{}", installation.report());

    for fault in &faults {
        perform(&mut installation, fault.app, &fault.breaks)?;
    }
    for fault in &faults {
        let message = installation.wait_message(&fault.subject(), "firing")?;
        println!("{}", text(&message));
        assert!(text(&message).starts_with(&fault.subject()), "{message}");
        assert!(fault.evidence.iter().any(|words| text(&message).contains(words)), "{message}");
    }
    installation.wait_quiet_time()?;
    assert_eq!(installation.messages().len(), faults.len(), "{}", installation.report());

    for fault in &faults {
        perform(&mut installation, fault.app, &fault.repairs)?;
    }
    for fault in &faults {
        installation.wait_serving(fault.app)?;
        let first = installation.wait_message(&fault.subject(), "firing")?;
        let last = installation.wait_message(&fault.subject(), "resolved")?;
        println!("{}", text(&last));
        assert!(first["incident"].is_u64() && first["incident"] == last["incident"], "{first}\n{last}");
    }
    installation.wait_quiet_time()?;
    assert_eq!(installation.messages().len(), 2 * faults.len(), "{}", installation.report());

    let incidents = installation.incidents()?;
    assert_eq!(incidents.len(), faults.len(), "{incidents:#?}");
    assert!(incidents.iter().all(|incident| incident["ended"].is_u64()), "{incidents:#?}");
    for (app, count) in [
        ("crash-loop", "exits"),
        ("memory-kill", "memory_kills"),
        ("dropped-table", "failed_requests"),
        ("hang", "failed_requests"),
    ] {
        let incident = incidents.iter().find(|row| row["subject"] == format!("{app}/prod")).expect(app);
        assert!(incident[count].as_u64().is_some_and(|count| count > 0), "no {count}: {incident}");
    }
    Ok(())
}

fn deploy(installation: &mut Installation, fault: &Fault, image: &str) -> Outcome {
    installation.hosts.deploy(&apps::with_fast_deploy(&apps::manifest(fault.app, image, &fault.manifest)))?;
    installation.wait_serving(fault.app)?;
    installation.add_visitor(fault.app)
}

fn perform(installation: &mut Installation, app: &str, steps: &[Step]) -> Outcome {
    for step in steps {
        match *step {
            Step::Shell { process, script } => {
                installation.shell(app, process, script)?.executed()?;
            }
            Step::Kill { process, script } => {
                installation.shell(app, process, script)?;
            }
            Step::Command(line) => {
                installation.run(&format!("{line} --app {app}"))?;
            }
            Step::Request(path) => assert_eq!(installation.get(app, path)?, 200, "{app}{path}"),
            Step::Restore => {
                installation.confirm(&format!("volumes restore data --snapshot 1 --app {app}"))?
            }
            Step::LoseHost => installation.hosts.kill(LOST_HOST)?,
            Step::BootHost => installation.hosts.start(LOST_HOST)?,
        }
    }
    Ok(())
}
