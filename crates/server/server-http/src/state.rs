//! The settings of a router, and the state that all its handlers share.

use crate::{
    agent_relay::LogRelay,
    confirmation,
    failed_requests::FailedRequests,
    git_polls::GitPolls,
    image_resolver::{self, Images, ResolvedImages},
    inflight_requests,
    known_leases::KnownLeases,
    metrics::HttpMetrics,
    node_shares,
    rate_limit::{self, REQUESTS_BURST, REQUESTS_PER_SECOND},
    response::{Result, refused},
    sessions::{Authenticator, oidc::Providers, providers},
    shared_plans::SharedPlans,
    slow_read_limit, status_cache,
    streams::{self, NODE_STREAMS, STREAMS},
};
use axum::Router;
use holdfast_api::{ActivityRow, Fingerprint};
use holdfast_domain::{Actor, Subject};
use holdfast_egress::Policy;
use holdfast_oci::Registries;
use holdfast_server_cluster::{Cluster, announcement_limit, log_sizes::LogSizes};
use holdfast_server_core::Core;
use holdfast_server_services::{
    acme::Acme,
    change_feed::ChangeFeed,
    webhooks::{self, Webhooks},
};
use holdfast_server_storage::{
    audit::{Audit, Mirrors},
    graphs::Graphs,
    images::{ImageStore, PushedImages},
};
use holdfast_types::EventId;
use std::{collections::BTreeMap, sync::Arc};

/// Watches of configuration that one server holds open, long polls among them.
const CONFIG_WATCHES: usize = 20_000;
/// Open polls for overlay plans on one server.
const OVERLAY_POLLS: usize = 4096;

/// The settings of a router.
#[derive(Clone)]
pub struct Options {
    /// Resolves image references to digests; by default the registries are asked.
    pub images: Option<Images>,
    /// The addresses that login providers, repositories and forges may have.
    pub egress: Policy,
    /// The clients of registries.
    pub registries: Registries,
    /// Where pushed images are kept. Without it none can be pushed.
    pub image_store: Option<ImageStore>,
    /// Where graphs are kept.
    pub graphs: Graphs,
    /// The most streams and long polls of users and programs at a time.
    pub streams: usize,
    /// A log without members has no cluster.
    pub cluster: Option<Cluster>,
    /// The most streams of nodes at a time. They are counted apart, so that readers of events cannot keep plans from nodes.
    pub node_streams: usize,
    /// The most watches of configuration at a time.
    pub watches: usize,
    /// Requests per second that one token or user may make on average.
    pub requests_per_second: u32,
    /// Requests that it may make at once.
    pub requests_burst: u32,
    /// Without a journal guarded actions are refused.
    pub audit: Audit,
    /// The fingerprint of the certificate, if it serves over TLS.
    pub pin: Option<Fingerprint>,
    /// The configured ranges for prefixes of nodes.
    pub ranges: holdfast_types::network::Ranges,
    /// Login providers, already checked.
    pub providers: Option<providers::Settings>,
    /// The sender of webhooks.
    pub webhooks: Webhooks,
    /// The ACME client.
    pub acme: Acme,
    /// The web console.
    pub console: Option<Pages>,
}

/// Makes the pages of the console, which call the API in this process.
pub type Pages = fn(Http, Router) -> Router;

impl Default for Options {
    fn default() -> Self {
        Self {
            images: None,
            egress: Policy::default(),
            registries: Policy::default().into(),
            image_store: None,
            graphs: Graphs::default(),
            streams: STREAMS,
            cluster: None,
            node_streams: NODE_STREAMS,
            watches: CONFIG_WATCHES,
            requests_per_second: REQUESTS_PER_SECOND,
            requests_burst: REQUESTS_BURST,
            audit: Audit::default(),
            pin: None,
            ranges: Default::default(),
            providers: None,
            webhooks: Webhooks::new(webhooks::Settings::default(), Policy::default()),
            acme: Acme::default(),
            console: None,
        }
    }
}

/// The state that all handlers share.
pub struct ApiState {
    pub core: Core,
    pub cluster: Option<Cluster>,
    pub images: Images,
    pub registries: Registries,
    pushed_images: Option<PushedImages>,
    pub graphs: Graphs,
    pub failed_requests: FailedRequests,
    pub(crate) resolved_images: ResolvedImages,
    pub log_relay: LogRelay,
    pub git: GitPolls,
    pub(crate) confirmations: confirmation::Confirmations,
    pub pin: Option<Fingerprint>,
    pub ranges: holdfast_types::network::Ranges,
    pub auth: Authenticator,
    pub rate_limiter: rate_limit::RateLimiter,
    pub audit: Audit,
    pub mirrors: Mirrors,
    pub activity: ActivityCache,
    pub metrics: HttpMetrics,
    pub log_sizes: LogSizes,
    pub(crate) in_flight: inflight_requests::InFlightRequests,
    pub webhooks: Webhooks,
    pub acme: Acme,
    pub status_cache: status_cache::StatusCache,
    /// For search and activity.
    pub search_turns: slow_read_limit::Turns,
    /// Apart from those, so that a hanging disk costs only graphs.
    pub graph_turns: slow_read_limit::Turns,
    pub streams: streams::Slots,
    pub node_streams: streams::NodeSlots,
    pub overlay_polls: streams::NodeSlots,
    /// The part of `watches` that each node has.
    pub node_watches: streams::NodeSlots,
    pub node_shares: node_shares::NodeShares,
    pub known_leases: KnownLeases,
    pub shared_plans: SharedPlans,
    /// Held while a whole overlay plan is encoded. One change wakes all polls, which would leave no thread for leases.
    pub overlay_turn: tokio::sync::Mutex<()>,
    pub announcements: announcement_limit::Announcements,
    pub watches: streams::Slots,
    pub change_feed: ChangeFeed,
}

/// Events that were put into words, with their actors and subjects.
pub type ActivityCache = parking_lot::Mutex<BTreeMap<EventId, (Actor, Subject, ActivityRow)>>;

/// A handle on the state that all handlers share.
pub type Http = Arc<ApiState>;

impl ApiState {
    /// The core that the API serves.
    pub fn core(&self) -> &Core {
        &self.core
    }

    /// The URLs of all servers, with their fingerprint.
    pub fn api_addresses(&self) -> Vec<String> {
        self.cluster.as_ref().map(|cluster| cluster.api_addresses(self.pin)).unwrap_or_default()
    }

    /// False if every agent has said that it builds no images. Only the leader hears from agents.
    pub fn can_build(&self) -> bool {
        let (observed, _) = self.core.observed();
        let state = self.core.state();
        if !self.core.leads() {
            return true;
        }

        let mut nodes = state.nodes.iter().filter(|(_, node)| node.takes_instances());
        nodes.any(|(id, _)| {
            let agent = observed.nodes.get(id).and_then(|report| report.agent.as_ref());
            agent.is_none_or(|agent| agent.builds.is_some())
        })
    }

    pub fn pushed_images(&self) -> Result<&PushedImages> {
        self.pushed_images
            .as_ref()
            .ok_or_else(|| refused(holdfast_api::Code::Unavailable, "this server keeps no images"))
    }
}

/// Creates the state that all handlers share.
pub fn shared(core: Core, options: Options) -> Http {
    let providers = match &options.providers {
        Some(settings) => Providers::new(settings, &options.egress),
        None => Providers::default(),
    };

    Arc::new(ApiState {
        auth: Authenticator::new(core.clone(), options.audit.clone(), providers),
        confirmations: confirmation::Confirmations::new(core.clone(), options.audit.clone()),
        audit: options.audit,
        mirrors: Mirrors::default(),
        activity: ActivityCache::default(),
        change_feed: ChangeFeed::new(core.clone()),
        core,
        pin: options.pin,
        ranges: options.ranges,

        pushed_images: options.image_store.map(|store| match &options.cluster {
            Some(cluster) => cluster.pushed_images(store),
            None => PushedImages { store, cluster: None },
        }),
        graphs: options.graphs,
        cluster: options.cluster,
        images: options.images.unwrap_or_else(|| image_resolver::from_registries(options.registries.clone())),
        registries: options.registries,
        failed_requests: FailedRequests::default(),
        resolved_images: ResolvedImages::default(),

        log_relay: LogRelay::default(),
        git: GitPolls::new(options.egress),
        rate_limiter: rate_limit::RateLimiter::new(options.requests_per_second, options.requests_burst),
        metrics: HttpMetrics::default(),
        log_sizes: LogSizes::default(),
        in_flight: inflight_requests::InFlightRequests::default(),
        webhooks: options.webhooks,
        acme: options.acme,
        status_cache: Default::default(),
        search_turns: Default::default(),
        graph_turns: Default::default(),

        streams: streams::Slots::new(options.streams),
        node_streams: streams::NodeSlots::new("streams of plans", options.node_streams),
        overlay_polls: streams::NodeSlots::new("polls for overlay plans", OVERLAY_POLLS),
        node_watches: streams::NodeSlots::new("watches of configuration", options.watches),
        node_shares: Default::default(),
        known_leases: KnownLeases::default(),
        shared_plans: SharedPlans::default(),
        overlay_turn: Default::default(),
        announcements: Default::default(),
        watches: streams::Slots::new(options.watches),
    })
}
