//! The HTTP API.
//!
//! ```text
//!   connection ─▶ errors and metrics ─▶ audit ─▶ authorization, forwarding to the leader ─▶ handler ─▶ Core
//! ```
//! Invariants:
//! - paths that no operation declares are not served, and a handler gets its [`layers::authorization::Caller`] from the
//!   authorization layer only.
//! - every error is sent as an [`holdfast_api::Problem`].
//! - the scope of a request comes from its declared operation: see [`scopes`].
//! - a resource of another org and one that does not exist give the same answer.

pub(crate) mod confirmation;
pub(crate) mod extract;
pub(crate) mod guarded_action;
pub(crate) mod image_access;
pub(crate) mod image_resolver;
mod inflight_requests;
pub(crate) mod layers;
mod listener;
pub(crate) mod log_relay;
mod lookup;
mod metrics;
pub(crate) mod openapi;
mod operation_by_path;
pub(crate) mod password;
pub(crate) mod permissions;
pub(crate) mod read;
pub(crate) mod receipt;
pub(crate) mod repair_mode;
mod request_fingerprint;
pub(crate) mod request_visibility;
pub(crate) mod response;
pub(crate) mod router;
pub(crate) mod scopes;
pub(crate) mod serve;
pub(crate) mod sessions;
pub(crate) mod status_cache;
pub(crate) mod streams;
pub(crate) mod submission;
mod turns;
pub(crate) mod websocket;
pub(crate) mod write;
mod write_timeout;

// What handlers use.
pub(crate) use self::{
    confirmation::{ActionPreview, Reason},
    extract::{Path, PathParams, Query, RawRequest},
    guarded_action::{Confirm, Finished, GuardedAction, bound, proof},
    layers::authorization::{Caller, Credential, Principal},
    lookup::FromPath,
    permissions::Permission,
    read::{Order, Read, page},
    response::{ApiError, Result, Versioned, missing, refused},
    serve::Stopping,
    streams::{Producer, StreamPermit},
    submission::{Executed, Precondition, Submission},
    write::{Prepared, Write},
};
pub use listener::{Listener, can_have_socket};

use self::{
    image_resolver::{Images, ResolvedImages},
    log_relay::LogRelay,
    metrics::HttpMetrics,
    password::Hashers,
    sessions::{Encrypted, Peer, Sessions, oidc::Providers, providers},
};
use crate::{
    acme::Acme,
    audit::{Audit, Mirrors},
    cluster::{Cluster, log_sizes::LogSizes},
    config::change_feed::ChangeFeed,
    core::Core,
    graphs::Graphs,
    images::{PushedImages, Store},
    webhooks::{self, Webhooks},
};
use axum::{Router, http::Extensions};
use holdfast_api::{ActivityRow, Fingerprint};
use holdfast_domain::{Actor, Subject};
use holdfast_egress::Policy;
use holdfast_oci::Registries;
use holdfast_types::EventId;
use std::{collections::BTreeMap, sync::Arc};

/// Streams and long polls of people and programs that one server holds open.
pub const STREAMS: usize = 1024;
/// Streams and long polls of nodes that one server holds open, besides those of users.
pub const NODE_STREAMS: usize = 8192;
/// The sustained request rate of one token or user, per second. Nodes have their own.
const REQUESTS_PER_SECOND: u32 = 1_000;
/// The request burst of one token or user.
const REQUESTS_BURST: u32 = 4_000;
/// Watches of configuration that one server holds open, long polls among them.
const CONFIG_WATCHES: usize = 20_000;
/// Open polls for overlay plans on one server.
const OVERLAY_POLLS: usize = 4096;

/// The settings of a router.
#[derive(Clone)]
pub struct Options {
    /// Resolves image references to digests; by default the registries are asked.
    pub images: Option<Images>,
    /// The addresses that login providers may have.
    pub egress: Policy,
    /// The clients of registries.
    pub registries: Registries,
    /// Where pushed images are kept. Without it none can be pushed.
    pub image_store: Option<Store>,
    /// Where graphs are kept.
    pub graphs: Graphs,
    /// The most streams and long polls of users and programs at a time.
    pub streams: usize,
    /// None for a log without members.
    pub cluster: Option<Cluster>,
    /// The same for nodes, which are counted separately, so that readers of events cannot keep plans from nodes.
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
pub struct Shared {
    pub(crate) core: Core,
    pub(crate) cluster: Option<Cluster>,
    pub(crate) images: Images,
    pub(crate) registries: Registries,
    pushed_images: Option<PushedImages>,
    pub(crate) graphs: Graphs,
    pub(crate) resolved_images: ResolvedImages,
    pub(crate) log_relay: LogRelay,
    pub(crate) confirmations: confirmation::Confirmations,
    pub(crate) pin: Option<Fingerprint>,
    pub(crate) ranges: holdfast_types::network::Ranges,
    pub(crate) sessions: Sessions,
    pub(crate) logins: layers::rate_limit::Logins,
    pub(crate) providers: Providers,
    pub(crate) hashers: Hashers,
    pub(crate) rate_limiter: layers::rate_limit::RateLimiter,
    pub(crate) audit: Audit,
    pub(crate) mirrors: Mirrors,
    pub(crate) activity: ActivityCache,
    pub(crate) metrics: HttpMetrics,
    pub(crate) log_sizes: LogSizes,
    pub(crate) in_flight: inflight_requests::InFlightRequests,
    pub(crate) webhooks: Webhooks,
    pub(crate) acme: Acme,
    pub(crate) status_cache: status_cache::StatusCache,
    /// For search and activity.
    pub(crate) search_turns: turns::Turns,
    /// Apart from those, so that a hanging disk costs only graphs.
    pub(crate) graph_turns: turns::Turns,
    pub(crate) streams: streams::Slots,
    pub(crate) node_streams: streams::NodeSlots,
    pub(crate) overlay_polls: streams::NodeSlots,
    /// The part of `watches` that each node has.
    pub(crate) node_watches: streams::NodeSlots,
    pub(crate) node_shares: layers::nodes::NodeShares,
    /// Held while an overlay plan is made. One change wakes all polls, which would leave no thread for leases.
    pub(crate) overlay_turn: tokio::sync::Mutex<()>,
    pub(crate) announcements: layers::rate_limit::Announcements,
    pub(crate) watches: streams::Slots,
    pub(crate) change_feed: ChangeFeed,
}

/// Events that were put into words, with their actors and subjects.
type ActivityCache = parking_lot::Mutex<BTreeMap<EventId, (Actor, Subject, ActivityRow)>>;

/// A handle on [`Shared`].
pub type Http = Arc<Shared>;

impl Shared {
    /// The core that the API serves.
    pub fn core(&self) -> &Core {
        &self.core
    }

    /// The URLs of all servers, with their fingerprint.
    pub(crate) fn api_addresses(&self) -> Vec<String> {
        self.cluster.as_ref().map(|cluster| cluster.api_addresses(self.pin)).unwrap_or_default()
    }

    pub(crate) fn pushed_images(&self) -> Result<&PushedImages> {
        self.pushed_images
            .as_ref()
            .ok_or_else(|| refused(holdfast_api::Code::Unavailable, "this server keeps no images"))
    }
}

/// The connection data of a request, for a request that is made on its behalf.
pub fn connection_of(request: &Extensions) -> Extensions {
    let mut known = Extensions::new();
    request.get::<serve::Stopping>().cloned().map(|value| known.insert(value));
    request.get::<Peer>().copied().map(|value| known.insert(value));
    request.get::<Encrypted>().copied().map(|value| known.insert(value));
    request.get::<hyper::upgrade::OnUpgrade>().cloned().map(|value| known.insert(value));
    known
}

/// Creates the state that all handlers share.
pub(crate) fn shared(core: Core, options: Options) -> Http {
    Arc::new(Shared {
        confirmations: confirmation::Confirmations::new(core.clone(), options.audit.clone()),
        audit: options.audit,
        mirrors: Mirrors::default(),
        activity: ActivityCache::default(),
        change_feed: ChangeFeed::new(core.clone()),
        core,
        pin: options.pin,
        ranges: options.ranges,
        pushed_images: options
            .image_store
            .map(|store| PushedImages { store, cluster: options.cluster.clone() }),
        graphs: options.graphs,
        cluster: options.cluster,
        images: options.images.unwrap_or_else(|| image_resolver::from_registries(options.registries.clone())),
        registries: options.registries,
        resolved_images: ResolvedImages::default(),
        log_relay: LogRelay::default(),
        sessions: Sessions::default(),
        logins: layers::rate_limit::Logins::default(),
        providers: options
            .providers
            .as_ref()
            .map_or_else(Default::default, |settings| Providers::new(settings, &options.egress)),
        hashers: Hashers::default(),
        rate_limiter: layers::rate_limit::RateLimiter::new(
            options.requests_per_second,
            options.requests_burst,
        ),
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
        overlay_turn: Default::default(),
        announcements: Default::default(),
        watches: streams::Slots::new(options.watches),
    })
}
