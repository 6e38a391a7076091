//! A real database on one host, its app on two others, and a drain.

use crate::apps::{large_tempdir, recipes::RECIPES};
use crate::hosts::multi_host_cluster::assert_none_failed;
use crate::runbooks::page::Page;
use holdfast_testkit::{Debian, Hosts, Load, Outcome, program};
use std::time::Duration;

const PORT: u16 = 10080;

/// A web server that inserts a row per request, each over a new database connection.
const SHOP: &str = r#"#!/usr/bin/perl
use IO::Socket::INET;
$SIG{CHLD} = 'IGNORE';
my $server = IO::Socket::INET->new(LocalPort => 8080, Listen => 64, ReuseAddr => 1) or die $!;
while (1) {
    my $client = $server->accept or next;
    next if fork;
    $SIG{CHLD} = 'DEFAULT';
    my ($path) = <$client> =~ m{^GET (\S+)} or exit;
    while (<$client>) { last if /^\r?$/ }
    my $sql = $path eq '/create' ? 'create table if not exists visits (id serial)'
        : 'insert into visits default values returning id';
    my $to = 'host=db.orders.internal user=postgres connect_timeout=5';
    my $row = `/usr/lib/postgresql/*/bin/psql -XAtqc '$sql' '$to' 2>&1`;
    my ($status, $body) = $? ? (502, $row) : (200, "version=v1 host=$ENV{HOSTNAME} row=$row");
    print $client "HTTP/1.1 $status \r\ncontent-length: ", length $body, "\r\nconnection: close\r\n\r\n$body";
    exit;
}
"#;

#[test]
fn postgres_stays_reachable_by_name_during_drain() {
    drain_a_host(&mut Page::read("drain-stuck")).expect("all steps");
}

fn drain_a_host(page: &mut Page) -> Outcome {
    let dir = large_tempdir();
    let mut hosts = Hosts::new(&program(), dir.path(), 3)?;
    let postgres = RECIPES.iter().find(|recipe| recipe.app == "postgres").expect("a recipe").image;
    let files = [postgres.files, &[("/shop", SHOP, 0o755)]].concat();
    Debian { files: &files, ..postgres }.build(&hosts.dir().join("image"), "postgres")?;
    // The image takes long to unpack, and the machine is busy meanwhile.
    hosts.add_flags(0, &["--node-lease", "1m"]);
    (1..3).for_each(|index| hosts.add_flags(index, &["--label", "tier=web"]));
    hosts.start_all()?;
    hosts.run(&["nodes", "label", "h0", "disk=ssd"])?;
    hosts.apply(&database(&hosts), &["--no-wait"])?.executed()?;
    hosts.deploy(&shop(&hosts, "shop", PORT))?;
    assert_eq!([0, 1, 2].map(|index| hosts.running(index).len())[1..], [1, 1]);

    let edges = [("h0", hosts.target(0, PORT)), ("h1", hosts.target(1, PORT))];
    let status = |target, path| hosts.get(target, path).ok().map(|answer| answer.status);
    hosts.wait("the table", || (status(&edges[0].1, "/create")? == 200).then_some(()))?;
    let load = hosts.client().inside(|| Load::light(&edges, "/", Duration::from_millis(250)))?;
    hosts.wait("rows from both instances", || (load.peek().hosts.len() == 2).then_some(()))?;
    load.settle()?;
    let before = load.take();

    // The same program in an environment without the grant.
    hosts.deploy(&shop(&hosts, "blog", PORT + 1))?;
    let refused = hosts.wait("the other app", || hosts.get(&hosts.target(0, PORT + 1), "/").ok())?;
    let why = String::from_utf8_lossy(&refused.body);
    assert!(refused.status == 502 && why.contains("db.orders.internal"), "{why}");
    hosts.run(&["scale", "web=0", "--app", "blog"])?;

    // No other host may take the instance, until the operator provides one.
    let vars = [("NODE", "h2"), ("OTHER", "h0"), ("APP", "shop")];
    hosts.run(&["nodes", "drain", "h2"])?;
    hosts.wait("the reason", || page.output("look", &hosts, &vars).contains("drain stuck").then_some(()))?;
    page.run("cancel", &hosts, &vars);
    page.run("label", &hosts, &[("OTHER", "h0"), ("NAME=VALUE", "tier=web")]);
    page.run("over", &hosts, &vars);
    assert!(hosts.running(2).is_empty());
    hosts.wait("rows from the new instance", || {
        load.peek().hosts.keys().find(|host| !before.hosts.contains_key(*host)).map(drop)
    })?;
    load.settle()?;
    let during = load.stop();
    assert_none_failed(&during, "the drain");

    let last = hosts.get(&edges[0].1, "/")?;
    let last = String::from_utf8_lossy(&last.body).into_owned();
    let row: u64 = last.rsplit_once("row=").and_then(|(_, row)| row.trim().parse().ok()).expect("a row");
    assert!(row > during.requests, "each request has added a row: {last}");
    Ok(())
}

fn database(hosts: &Hosts) -> String {
    format!(
        r#"schema = 1
        app = "orders"
        image.ref = "oci:{}/image:postgres"
        deploy.stable = "200ms"
        network.allow_from = ["shop/prod"]
        [processes.db]
        memory = "512Mi"
        ports = [{{ name = "postgres", port = 5432 }}]
        placement.require.disk = "ssd""#,
        hosts.dir().display()
    )
}

fn shop(hosts: &Hosts, app: &str, port: u16) -> String {
    format!(
        r#"schema = 1
        app = "{app}"
        image.ref = "oci:{}/image:postgres"
        deploy.stable = "200ms"
        routes = [{{ process = "web", port = "http", mode = "tcp", listen = {port} }}]
        [processes.web]
        memory = "128Mi"
        replicas = 2
        command = ["/shop"]
        ports = [{{ name = "http", port = 8080 }}]
        placement = {{ require.tier = "web", one_per_host = true }}"#,
        hosts.dir().display()
    )
}
