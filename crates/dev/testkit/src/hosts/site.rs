//! The demo app on three hosts under load, and the steps that `make demo HOSTS=3` and the tests share.

use super::Hosts;
use crate::{
    Authority, Failure, Load, Manifest, Outcome, Tally, Target, http::PLAIN_HOST, image::build_healthy,
};
use std::{collections::BTreeSet, path::Path, time::Duration};

/// The server name of the TLS route.
const HOST: &str = "demo.example";

/// Three hosts. Host 0 has the server, hosts 0 and 1 have an edge, and all have an agent unless their flags
/// say otherwise.
pub struct Site {
    /// The clients of each edge. They do not fail over to the other.
    loads: Vec<Load>,
    authority: Authority,
    /// The interval between the requests of each client of the next load.
    pub request_interval: Duration,
    pub hosts: Hosts,
}

impl Site {
    /// The hosts with an edge.
    pub const EDGES: [usize; 2] = [0, 1];
    /// The number of instances of the app.
    pub const REPLICAS: usize = 3;
    /// The port of the TCP route.
    pub const TCP_PORT: u16 = 10080;

    /// Builds versions `v1` and `v2` of the image, and the network. Starts no process.
    pub fn new(binary: &Path, dir: &Path) -> Outcome<Self> {
        let mut hosts = Hosts::new(binary, dir, 3)?;
        hosts.add_flags(2, &["--roles", "agent"]);
        let authority = build_healthy(&hosts.dir().join("image"), HOST)?;
        Ok(Self { loads: Vec::new(), authority, request_interval: Duration::from_millis(50), hosts })
    }

    /// The manifest of the app, with a TLS, a TCP and an HTTP route. `process`: additional lines for its
    /// process.
    pub fn manifest(&self, version: &str, process: &str) -> String {
        let image = format!("oci:{}:{version}", self.hosts.dir().join("image").display());
        let replicas = Self::REPLICAS as u32;
        let text = Manifest { image: &image, host: HOST, tcp: Self::TCP_PORT, replicas }.text();
        let http =
            format!("host = \"{PLAIN_HOST}\"\nprocess = \"web\"\nport = \"http\"\nhttp.redirect = false");
        text.replacen("\n[[routes]]", &format!("{process}\n[[routes]]\n{http}\n\n[[routes]]"), 1)
    }

    /// Uploads a certificate for the HTTP route, without which the app does not count as converged.
    pub fn upload_certificate(&self) -> Outcome {
        self.authority.write_leaf(&[PLAIN_HOST], self.hosts.dir())?;
        self.hosts.run(&["certs", "upload", "--cert", "cert.pem", "--key", "key.pem"]).map(drop)
    }

    /// The routes of the app at an edge.
    pub fn routes(&self, edge: usize) -> Outcome<[(&'static str, Target); 3]> {
        let tls = Target::tls(443, HOST, self.authority.der())?.tls;
        let on = |port| self.hosts.target(edge, port);
        Ok([("tls", Target { tls, ..on(443) }), ("tcp", on(Self::TCP_PORT)), ("http", on(80))])
    }

    /// Waits until every route answers at every edge.
    pub fn wait_answering(&self, path: &str) -> Outcome {
        for edge in Self::EDGES {
            for (name, target) in self.routes(edge)? {
                self.hosts
                    .wait(&format!("an answer to {path} on the {name} route of edge {edge}"), || {
                        (self.hosts.get(&target, path).ok()?.status == 200).then_some(())
                    })?;
            }
        }
        Ok(())
    }

    /// Starts the load on `path`, replacing any current load. Returns the results of the replaced load.
    pub fn start_load(&mut self, path: &'static str) -> Outcome<Tally> {
        let start = |edge| {
            let routes = self.routes(edge)?;
            self.hosts.client().inside(|| Load::light(&routes, path, self.request_interval))
        };
        let loads = Self::EDGES.into_iter().map(start).collect::<Outcome<_>>()?;
        Ok(std::mem::replace(&mut self.loads, loads).into_iter().map(Load::stop).sum())
    }

    /// The clients of an edge.
    pub fn load(&self, edge: usize) -> &Load {
        &self.loads[edge]
    }

    /// Ends a phase, and returns the results of all clients.
    pub fn take(&self) -> Outcome<Tally> {
        self.loads.iter().try_for_each(Load::settle)?;
        Ok(self.loads.iter().map(Load::take).sum())
    }

    /// The ids of the app's ready instances on these hosts, according to the control plane.
    pub fn ready_on(&self, hosts: &[usize]) -> Outcome<BTreeSet<String>> {
        let names: Vec<String> = hosts.iter().copied().map(Hosts::name).collect();
        let rows = self.hosts.instances("demo")?.into_iter();
        let rows =
            rows.filter(|row| row["state"] == "ready" && names.iter().any(|name| row["node"] == *name));
        Ok(rows.filter_map(|row| row["id"].as_str().map(str::to_owned)).collect())
    }

    /// Waits until all replicas are ready on these hosts, and each answers through each edge. Returns their
    /// ids.
    pub fn wait_full_strength(&self, hosts: &[usize]) -> Outcome<BTreeSet<String>> {
        let ready = self.hosts.wait(&format!("all replicas to be ready on hosts {hosts:?}"), || {
            self.ready_on(hosts).ok().filter(|ready| ready.len() == Self::REPLICAS)
        })?;
        Self::EDGES.into_iter().try_for_each(|edge| self.wait_answers_from(edge, &ready))?;
        Ok(ready)
    }

    /// Waits for a new answer from each of these instances through an edge.
    pub fn wait_answers_from(&self, edge: usize, instances: &BTreeSet<String>) -> Outcome {
        let before = self.load(edge).peek();
        let waited = self.hosts.wait(&format!("answers from {instances:?} through edge {edge}"), || {
            let now = self.load(edge).peek();
            instances.iter().all(|id| now.answers_from(id) > before.answers_from(id)).then_some(())
        });
        waited.map_err(|failure| Failure(format!("{failure}\n{:?}", self.load(edge).peek().reasons)))
    }

    /// Waits until the clients of an edge have made `requests` requests in a row without a failure.
    pub fn wait_steady(&self, edge: usize, requests: u64) -> Outcome {
        let load = self.load(edge);
        let mut since = load.peek();
        let waited = self.hosts.wait(&format!("{requests} good requests in a row at edge {edge}"), || {
            // Requests that hang must end first.
            load.settle().ok()?;
            let now = load.peek();
            if now.failed > since.failed {
                since = now.clone();
            }
            (now.requests >= since.requests + requests).then_some(())
        });
        waited.map_err(|failure| Failure(format!("{failure}\n{:?}", load.peek().reasons)))
    }

    /// Waits until nothing runs on a host any more.
    pub fn wait_empty(&self, index: usize) -> Outcome {
        self.hosts.wait(&format!("the instances on host {index} to stop"), || {
            self.hosts.running(index).is_empty().then_some(())
        })
    }

    /// Replaces all instances, which spreads them, and waits until each host has one.
    pub fn spread(&self) -> Outcome {
        self.hosts.run(&["restart", "--app", "demo"])?;
        self.wait_spread()
    }

    /// Waits until each host has one instance, and each answers through each edge.
    pub fn wait_spread(&self) -> Outcome {
        self.hosts.wait("one instance on each host", || {
            let rows = self.hosts.instances("demo").ok()?;
            let nodes: BTreeSet<_> = rows.iter().filter_map(|row| row["node"].as_str()).collect();
            (rows.len() == Self::REPLICAS && nodes.len() == self.hosts.count()).then_some(())
        })?;
        self.wait_full_strength(&[0, 1, 2]).map(drop)
    }

    /// Waits until the node of a host has this state.
    pub fn wait_state(&self, index: usize, state: &str) -> Outcome {
        self.hosts.wait(&format!("host {index} to be {state}"), || {
            (self.hosts.node(index).ok()?["state"] == state).then_some(())
        })
    }

    /// Waits until each host reports that its links to all others are up.
    pub fn wait_linked(&self) -> Outcome {
        let count = self.hosts.count();
        self.hosts.wait("all links to be up", || {
            let links = self.hosts.json(&["nodes", "links"]).ok()?;
            let is_up = |link: &&serde_json::Value| link["round_trip_us"].is_u64() && link["error"].is_null();
            (links.as_array()?.iter().filter(is_up).count() == count * (count - 1)).then_some(())
        })
    }
}
