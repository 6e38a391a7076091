//! The app of `examples/stack`, with Debian's Django, Celery, PostgreSQL and Redis: one apply, a migration under load,
//! tasks and commands, and staging beside production.

use crate::{
    scenario::{heading, indent},
    summary::Summary,
};
use holdfast_testkit::{Authority, Debian, Failure, Hosts, Load, Outcome, Programs, Target, postgres_image};
use std::{fs, path::Path, process::Command, time::Duration};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/stack");
const HOSTS: [&str; 2] = ["shop.example", "staging.shop.example"];
const PACKAGES: [&str; 5] =
    ["python3-django", "python3-celery", "python3-psycopg2", "python3-redis", "gunicorn"];
/// What release 2 adds. It fails if it runs twice.
const MIGRATION: &str = r#"from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.RunSQL("ALTER TABLE shop_order ADD COLUMN note text")]
"#;
/// What release 3 adds.
const BROKEN: &str = "raise SystemExit('this migration is broken')\n";

struct Stack<'a> {
    hosts: Hosts,
    authority: Authority,
    summary: &'a mut Summary,
}

/// Runs all phases on so many hosts.
pub fn run(binary: &Path, dir: &Path, count: usize, summary: &mut Summary) -> Outcome {
    heading("making the images of the shop and Redis, and starting the hosts");
    let mut hosts = Hosts::new(binary, dir, count)?;
    let authority = Authority::new()?;
    build_images(hosts.dir())?;
    // Python keeps a small machine busy for a while.
    hosts.add_flags(0, &["--node-lease", "1m"]);
    (1..count).for_each(|index| hosts.add_flags(index, &["--roles", "agent"]));
    hosts.start_all()?;
    authority.write_leaf(&HOSTS, hosts.dir())?;
    hosts.run(&["certs", "upload", "--cert", "cert.pem", "--key", "key.pem"])?;
    let mut stack = Stack { hosts, authority, summary };
    let orders = stack.deploy_under_load()?;
    stack.run_commands(orders)?;
    stack.deploy_staging()
}

impl Stack<'_> {
    /// Applies the example with this tag of its image, and returns the exit code and the output.
    fn apply(&self, tag: &str, env: &str) -> Outcome<(i32, String)> {
        let text = fs::read_to_string(format!("{EXAMPLE}/holdfast.toml"));
        let mut text = text.map_err(|error| Failure::new("read the example", error))?;
        for (from, tag) in [("registry.example/shop:1", tag), ("redis:7", "redis")] {
            text = text.replace(&format!("\"{from}\""), &format!("\"oci:image:{tag}\""));
        }
        let text = text.replace("\"10Gi\"", &format!("\"1Gi\"\nimage = \"{}\"", postgres_image(17)))
            + "\n[deploy]\nstable = \"1s\"\n";
        let output = self.hosts.apply(&text, &["--env", env])?;
        let text = format!("{}{}", output.stderr, output.stdout);
        println!("   $ holdfast apply --env {env}\n{}", indent(&text));
        Ok((output.code, text))
    }

    fn deploy(&self, tag: &str, env: &str) -> Outcome {
        expect(self.apply(tag, env)?.0 == 0, &format!("the deploy failed\n{}", self.hosts.report()))
    }

    fn show(&self, arguments: &[&str]) -> Outcome<String> {
        let output = self.hosts.run(arguments)?.stdout;
        println!("   $ holdfast {}\n{}", arguments.join(" "), indent(&output));
        Ok(output)
    }

    fn target(&self, host: &str) -> Outcome<Target> {
        Ok(Target { tls: Target::tls(443, host, self.authority.der())?.tls, ..self.hosts.target(0, 443) })
    }

    /// The ids of the instances of these processes in production.
    fn instances(&self, processes: &[&str]) -> Outcome<Vec<String>> {
        let rows = self.hosts.instances("shop")?.into_iter();
        let own = rows
            .filter(|row| row["state"] == "ready" && processes.iter().any(|name| row["process"] == *name));
        Ok(own.map(|row| row["id"].to_string()).collect())
    }

    /// Deploys three releases while customers order. The migration of the third release fails.
    ///
    /// Returns the number of orders.
    fn deploy_under_load(&mut self) -> Outcome<u64> {
        heading("one apply: four processes from three images, generated passwords, and the first migration");
        self.deploy("1", "prod")?;
        self.show(&["ps"])?;
        let databases = self.instances(&["db", "redis"])?;
        let target = self.target(HOSTS[0])?;
        let targets = [("https", target)];
        let load =
            self.hosts.client().inside(|| Load::light(&targets, "/order", Duration::from_millis(250)))?;

        heading("release 2 adds a column, while customers order");
        self.deploy("2", "prod")?;
        load.settle()?;
        let migration_tally = load.take();
        let allowed_failures = 0;
        let justification = "it runs once, before any instance is replaced";
        self.summary.add("a migration under load", &migration_tally, allowed_failures, justification.into());
        expect(migration_tally.versions.len() == 2, "both releases should have answered")?;
        let are_databases_unchanged =
            databases.len() == 2 && databases == self.instances(&["db", "redis"])?;
        expect(are_databases_unchanged, "a database was replaced")?;

        heading("the migration of release 3 fails");
        let before = self.instances(&["web", "worker"])?;
        let (code, output) = self.apply("3", "prod")?;
        expect(
            code == 1 && output.contains("this migration is broken"),
            "the deploy should fail with its output",
        )?;
        expect(before == self.instances(&["web", "worker"])?, "an instance was replaced")?;
        let failed_migration_tally = load.stop();
        let justification = "release 2 keeps serving";
        self.summary.add(
            "a failed migration",
            &failed_migration_tally,
            allowed_failures,
            justification.into(),
        );
        Ok(migration_tally.requests + failed_migration_tally.requests)
    }

    fn run_commands(&self, orders: u64) -> Outcome {
        heading("a command in the database, one in a new instance, and the nightly task");
        let query = "select count(*) filter (where confirmed), count(*) filter (where not confirmed), count(note) from shop_order";
        let psql = ["db", "shell", "-c", query, "--", "-At"];
        self.hosts.wait("the worker to confirm all orders", || {
            self.hosts.run(&psql).ok().filter(|output| output.stdout.ends_with("|0|0\n"))
        })?;
        let counts = self.show(&psql)?;
        let stored = counts.split('|').next().and_then(|count| count.parse::<u64>().ok()).unwrap_or(0);
        expect(stored >= orders, "orders were lost")?;
        let report = format!("{stored} orders, {stored} confirmed\n");
        expect(
            self.show(&["run", "web", "--", "python3", "manage.py", "report"])? == report,
            "a wrong report",
        )?;
        self.show(&["tasks", "start", "report"])?;
        expect(self.show(&["tasks", "logs", "report"])? == report, "a wrong log of the task")?;
        self.show(&["tasks"])?;
        self.show(&["top"]).map(drop)
    }

    fn deploy_staging(&self) -> Outcome {
        heading("staging beside production, from the same manifest");
        self.deploy("2", "staging")?;
        let page = self.hosts.get(&self.target(HOSTS[1])?, "/order")?;
        let page = String::from_utf8_lossy(&page.body).into_owned();
        println!("{}", indent(&page));
        expect(page.ends_with(" order=1\n"), "staging should have a database of its own")
    }
}

fn expect(holds: bool, otherwise: &str) -> Outcome {
    if holds { Ok(()) } else { Err(Failure(otherwise.to_owned())) }
}

/// Builds three releases of the example app, and a Redis image. Uses this machine's packages instead of a Dockerfile.
fn build_images(dir: &Path) -> Outcome {
    let layout = dir.join("image");

    // The base image has the tag 0. It has the packages and the settings, but not the app.
    let command = ["gunicorn", "--bind", "0.0.0.0:8000", "django.core.wsgi:get_wsgi_application()"];
    let command_flags = command.map(|word| format!("--config.cmd={word}"));
    let mut config: Vec<&str> = command_flags.iter().map(String::as_str).collect();
    config.extend([
        "--config.workingdir=/app",
        "--config.user=nobody",
        "--config.env=DJANGO_SETTINGS_MODULE=shop.settings",
    ]);
    Debian { packages: &PACKAGES, files: &[], config: &config }.build(&layout, "0")?;

    fs::copy(format!("{EXAMPLE}/local.ini"), dir.join("local.ini")).map_err(image_failure)?;
    fs::write(dir.join("2.py"), MIGRATION).map_err(image_failure)?;
    fs::write(dir.join("3.py"), BROKEN).map_err(image_failure)?;

    // Each release adds one layer to the image before it. Release 1 adds the app to the base image, and releases 2 and
    // 3 each add a migration.
    let layers = [
        (EXAMPLE, "/app"),
        ("2.py", "/app/shop/migrations/0002_note.py"),
        ("3.py", "/app/shop/migrations/0003_broken.py"),
    ];
    for (base_tag, (source, path)) in layers.into_iter().enumerate() {
        let image = format!("image:{base_tag}");
        let tag = (base_tag + 1).to_string();
        let mut umoci = Command::new("umoci");
        umoci.current_dir(dir).args(["insert", "--image", &image, "--tag", &tag, source, path]);
        expect(umoci.status().map_err(image_failure)?.success(), "umoci cannot add a layer")?;
    }

    let config = [
        "--config.cmd=redis-server",
        "--config.cmd=--protected-mode",
        "--config.cmd=no",
        "--config.volume=/data",
        "--config.workingdir=/data",
    ];
    Programs { programs: &["/usr/bin/redis-server"], config: &config, ..Programs::default() }
        .build(&layout, "redis")
}

fn image_failure(error: std::io::Error) -> Failure {
    Failure::new("make the images", error)
}
