//! A node that runs no containers. Its agent and its edge each have their own TLS client. They follow plans, renew leases
//! with measurements, poll for the overlay and report links, at the intervals of real nodes.
//!
//! All nodes share the cores with the server, which real nodes do not. So only the first edge reads its plans. The others
//! receive them and acknowledge their generations. No edge reports what visitors get.

use futures_util::StreamExt as _;
use holdfast_api::{
    ClientError, Link, NodeClient, NodeMessage, OverlayReport,
    graphs::{HostUsage, Measurements, Traffic},
};
use holdfast_os::{Clock as _, OsRandom, Random as _, SystemClock};
use holdfast_types::{
    EventId, Generation, InstanceId, limits,
    overlay::Announcement,
    plan::{Change, EdgePlan, Lease, NodeRole, Transition},
    plan_lineage::PlanVersion,
};
use serde_json::json;
use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{sync::watch, time::sleep};

/// The shortest time between two renewals, as that of a real edge.
const RENEW_MIN_INTERVAL: Duration = Duration::from_millis(50);

/// The messages of one node so far.
#[derive(Default)]
pub struct Counts {
    pub agent_plans: AtomicUsize,
    pub edge_plans: AtomicUsize,
    pub overlay_plans: AtomicUsize,
    pub renewals: AtomicUsize,
    /// Failed requests, and streams that have ended.
    pub failures: AtomicUsize,
}

/// One role of a node.
#[derive(Clone)]
pub struct Role {
    pub number: usize,
    pub role: NodeRole,
    pub client: NodeClient,
    pub counts: Arc<Counts>,
    /// The plan that it acts on.
    pub held: watch::Sender<PlanVersion>,
}

impl Role {
    /// Counts a failure, and pauses as a real node does before it tries again.
    async fn fail(&self, what: &str, error: Option<ClientError>) {
        let why = error.map_or("it has ended".to_owned(), |error| error.to_string());
        eprintln!("n{}: {what}: {why}", self.number);
        self.counts.failures.fetch_add(1, Relaxed);
        sleep(limits::LINK_RETRY_MIN.into()).await;
    }

    /// Renews the lease at the interval that the server names, and after each new plan.
    pub async fn renew(self) {
        let mut held = self.held.subscribe();
        let mut lease = self.first_lease();
        loop {
            let plan = held.borrow_and_update().clone();
            lease.generation = plan.generation;
            lease.held = Some(plan);

            let answer = match self.client.renew_with(&lease, &self.measurements()).await {
                Ok(answer) => answer,
                Err(error) => {
                    self.fail("a renewal", Some(error)).await;
                    continue;
                }
            };
            self.counts.renewals.fetch_add(1, Relaxed);
            lease.instance_sources_digest.clone_from(&answer.instance_sources_digest);

            let changed = async {
                sleep(RENEW_MIN_INTERVAL).await;
                held.changed().await
            };
            let _changed_or_due = tokio::time::timeout(answer.pause(), changed).await;
        }
    }

    fn first_lease(&self) -> Lease {
        let addresses = [address(self.number)];
        let lease = match self.role {
            NodeRole::Agent => {
                let ports = json!({ "own": [9101], "addresses": addresses });
                let volumes = json!({ "room": "100Gi", "usage": {} });
                json!({ "role": "agent", "generation": 0, "running": [], "ports": ports, "volumes": volumes })
            }
            NodeRole::Edge => {
                let http = json!({ "tls": "0.0.0.0:443", "plain": "0.0.0.0:80", "public": addresses });
                let ports =
                    json!({ "own": [443, 9102], "others": [22], "http": http, "addresses": addresses });
                json!({ "role": "edge", "generation": 0, "running": [], "ports": ports })
            }
        };
        serde_json::from_value(lease).expect("a lease")
    }

    /// Measurements that differ each time, as those of a real host do.
    fn measurements(&self) -> Measurements {
        let noise = OsRandom.u128() as u64 % 100;
        match self.role {
            NodeRole::Agent => {
                let memory_bytes = (1 << 30) + noise;
                let host =
                    HostUsage { memory_bytes, memory_size_bytes: 32 << 30, cpu_millicores: noise, cores: 8 };
                Measurements { host: Some(host), traffic: None }
            }
            NodeRole::Edge => {
                let traffic = Traffic { interval_ms: 2000 + noise, ..Traffic::default() };
                Measurements { host: None, traffic: Some(traffic) }
            }
        }
    }

    /// Follows the plans of this role, and opens a new stream whenever one ends.
    pub async fn follow(self) {
        let mut started = BTreeSet::new();
        loop {
            let held = self.held.borrow().clone();
            let ended = match self.role {
                NodeRole::Agent => self.follow_as_agent(held, &mut started).await,
                NodeRole::Edge if self.number == 0 => self.follow_as_edge(held).await,
                NodeRole::Edge => self.follow_generations(held).await,
            };
            self.fail("a stream of plans", ended.err()).await;
        }
    }

    async fn follow_as_agent(
        &self,
        held: PlanVersion,
        started: &mut BTreeSet<InstanceId>,
    ) -> Result<(), ClientError> {
        let mut messages = Box::pin(self.client.agent_stream(held).await?);
        while let Some(message) = messages.next().await {
            let NodeMessage::Plan(plan) = message? else { continue };
            self.counts.agent_plans.fetch_add(1, Relaxed);
            self.held.send_replace(plan.name());

            let new_instances: Vec<_> =
                plan.instances.keys().copied().filter(|id| started.insert(*id)).collect();
            for instances in new_instances.chunks(limits::REPORT_BATCH / 3) {
                self.report_ready(instances).await;
            }
        }
        Ok(())
    }

    async fn report_ready(&self, instances: &[InstanceId]) {
        let mut transitions = Vec::new();
        for &instance in instances {
            for (change, sequence) in [Change::Preparing, Change::Booting, Change::Ready].into_iter().zip(1..)
            {
                transitions.push(Transition { instance, sequence, at: SystemClock.now(), change });
            }
        }
        while let Err(error) = self.client.report(transitions.clone()).await {
            self.fail("a report of instances", Some(error)).await;
        }
    }

    async fn follow_as_edge(&self, held: PlanVersion) -> Result<(), ClientError> {
        let mut plans = Box::pin(self.client.edge_stream(held).await?);
        while let Some(plan) = plans.next().await {
            self.held.send_replace(plan?.name());
            self.counts.edge_plans.fetch_add(1, Relaxed);
        }
        Ok(())
    }

    /// Reads only the first plan, for the name of the log and its epoch.
    async fn follow_generations(&self, mut held: PlanVersion) -> Result<(), ClientError> {
        let mut messages = Box::pin(self.client.raw_plan_stream(NodeRole::Edge, held.clone()).await?);
        while let Some(message) = messages.next().await {
            let message = message?;
            if held.generation == Generation::ZERO {
                held = serde_json::from_str::<EdgePlan>(&message.data).expect("a plan").name();
            } else {
                let number = message.id.and_then(|id| id.parse().ok()).expect("a generation");
                held.generation = Generation::new(number);
                held.event = EventId::new(number);
            }
            self.held.send_replace(held.clone());
            self.counts.edge_plans.fetch_add(1, Relaxed);
        }
        Ok(())
    }

    /// Polls for the plans of the overlay.
    pub async fn follow_overlay(self) {
        let mut held = None;
        loop {
            match self.client.overlay_poll(held.as_ref()).await {
                Ok(None) => {}
                Ok(Some(mut plan)) => {
                    self.counts.overlay_plans.fetch_add(1, Relaxed);
                    // All nodes live in this process, so the peers would take much memory.
                    plan.peers.clear();
                    held = Some(plan);
                }
                Err(error) => self.fail("a poll for the overlay", Some(error)).await,
            }
        }
    }

    /// Reports all links as up, in a cluster of so many nodes.
    pub async fn report_links(self, nodes: usize) {
        let report = tunnel(self.number, nodes);
        let interval = OverlayReport::interval(nodes - 1);

        // Real nodes start at different times.
        sleep(interval * (OsRandom.u128() % 1000) as u32 / 1000).await;
        loop {
            if let Err(error) = self.client.overlay_report(&report).await {
                self.fail("a report of links", Some(error)).await;
            }
            sleep(interval).await;
        }
    }
}

fn address(number: usize) -> IpAddr {
    IpAddr::from([198, 18, (number >> 8) as u8 + 1, number as u8])
}

/// The overlay report of node `number` in a cluster of `nodes`.
pub fn tunnel(number: usize, nodes: usize) -> OverlayReport {
    let announcement = Announcement {
        key: format!("{number:042}A=").try_into().expect("a key"),
        endpoint: SocketAddr::new(address(number), limits::OVERLAY_PORT),
        machine: number as u32,
    };

    let mut links = Vec::new();
    for step in (1..nodes).take(limits::OVERLAY_LINKS) {
        links.push(Link {
            peer: format!("n{}", (number + step) % nodes).parse().expect("a name"),
            round_trip_us: Some(500),
            loss_percent: 0,
            mtu: Some(limits::OVERLAY_MTU_MAX),
            error: None,
        });
    }
    OverlayReport { announcement: Some(announcement), links, ..OverlayReport::default() }
}
