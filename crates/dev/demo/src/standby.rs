//! The last phase of the demo on three hosts: a database with a standby loses its host. That needs a server on each.

use crate::{
    scenario::{heading, indent},
    summary::{START_S, Summary},
};
use holdfast_testkit::{Failure, Hosts, Numbers, Outcome, postgres_image};
use std::path::Path;

/// Where the edge on h0 leads to the database.
const PORT: u16 = 15432;

/// Starts a new cluster, cuts the power of the database's host, and counts the rows.
pub fn run(binary: &Path, dir: &Path, summary: &mut Summary) -> Outcome {
    heading("a new cluster with a server on each host; PostgreSQL on h2 gets a standby, and takes numbers");
    std::fs::create_dir_all(dir).map_err(|error| Failure::new("make a directory", error))?;
    let mut hosts = Hosts::three_servers(binary, dir, "1500-3000")?;
    hosts.run(&["nodes", "label", "h2", "db=yes"])?;
    hosts.deploy(&manifest())?;
    show_when_safe(&hosts)?;

    let url = hosts.run(&["db", "url"])?.stdout.trim().replace("db:5432", &format!("127.0.0.1:{PORT}"));
    let numbers = Numbers::start_at(&url, hosts.host(0))?;
    numbers.wait_written(100)?;

    heading("h2 loses power, and all that its disk had not synced");
    hosts.kill(2)?;
    numbers.wait_written(100)?;
    println!(
        "   the standby has taken over, and has all {} numbers that were acknowledged",
        numbers.check()?
    );
    show_when_safe(&hosts)?;

    let why = "the standby waits three seconds for its primary, and is then promoted";
    summary.add_outage("a database loses its host", &numbers.take(), START_S, why);
    Ok(())
}

fn manifest() -> String {
    format!(
        "app = 'shop'
routes = [{{ mode = 'tcp', listen = {PORT}, process = 'db' }}]

[databases.db]
engine = 'postgres'
version = 18
image = '{}'
size = '1Gi'
standby = 'automatic'
placement.prefer.db = 'yes'
",
        postgres_image(18)
    )
}

fn show_when_safe(hosts: &Hosts) -> Outcome {
    let is_safe = |text: &String| text.contains("safe now, and automatic");
    let text = hosts.wait("a standby", || Some(hosts.run(&["db"]).ok()?.stdout).filter(is_safe))?;
    println!("   $ holdfast db\n{}", indent(&text));
    Ok(())
}
