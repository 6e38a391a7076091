//! Every route that takes a body, asked by its owner, with any bytes: the answer is never a fault of the server,
//! and a refusal is a problem that says what is wrong.
#![no_main]

use axum::{
    Router,
    body::Body,
    http::{Request, header},
};
use holdfast_api::Code;
use holdfast_domain::{Actor, Envelope, Event, Role, codec};
use holdfast_log::{Batch, Log as _, MemoryLog};
use holdfast_os::{Clock, Random, SimClock, SimRandom};
use holdfast_server::{Core, ImageQuery, Images, Options, Secret};
use holdfast_types::{
    ByteSize, Digest, DurationMs, Epoch, EventId, MilliCpu, Name, NodeId, OrgId, RequestId, Timestamp,
    TokenId, limits,
    plan::{Capacity, NodeRole, PinnedImage},
};
use http_body_util::BodyExt as _;
use libfuzzer_sys::fuzz_target;
use sha2::Digest as _;
use std::{cell::RefCell, collections::BTreeSet, net::Ipv6Addr, sync::Arc, time::Duration};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

const OWNER: &str = "hf_owner";
const NODE: &str = "hf_node";
const ORG: OrgId = OrgId::from_u128(1);
const ONE: NodeId = NodeId::from_u128(11);
const START: Timestamp = Timestamp::from_ms(1_763_673_600_000);
/// A server gets this many requests; then there is a new one, so that neither memory nor time grows with the run.
const REQUESTS_MAX: u32 = 2000;
/// Longer than anything waits that a request without another's help can end.
const TIMEOUT: Duration = Duration::from_secs(20);

fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

fn token(id: u128, org: Option<OrgId>, role: Role, node: Option<NodeId>, secret: &str) -> Event {
    let hash = Secret::from_text(secret).hash();
    let name = name(secret.trim_start_matches("hf_"));
    Event::TokenCreated {
        token: TokenId::from_u128(id),
        org,
        name,
        role,
        node,
        holder: None,
        hash,
        expires: None,
    }
}

fn beginning() -> Vec<Event> {
    let capacity = Capacity { memory: ByteSize::from_mib(4096), cpu: MilliCpu::new(4000) };
    let roles = BTreeSet::from([NodeRole::Agent, NodeRole::Edge]);
    let prefix = Ipv6Addr::from(0xfd00_u128 << 112 | ONE.as_u128() << 64);
    let join = TokenId::from_u128(99);
    vec![
        Event::ClusterCreated { cluster: "fuzz".into() },
        Event::OrgCreated { org: ORG, name: name("main") },
        token(21, Some(ORG), Role::Owner, None, OWNER),
        Event::NodeEnrolled { node: ONE, name: name("one"), roles, capacity, prefix, join },
        token(31, None, Role::Node, Some(ONE), NODE),
        Event::NodeActivated { node: ONE },
    ]
}

async fn written(log: &MemoryLog) {
    let envelope = |(nth, event): (usize, Event)| {
        let id = EventId::new(nth as u64 + 1);
        let epoch = Epoch::new(1);
        let actor = Actor::System;
        let sequence = 1;
        codec::encode(&Envelope {
            id,
            epoch,
            at: START,
            actor,
            request: None,
            cause: None,
            sequence,
            scope: None,
            event,
        })
    };
    let events = beginning().into_iter().enumerate().map(|event| envelope(event).into()).collect();
    log.append(EventId::ZERO, Batch::new(events)).await.expect("memory takes it");
}

/// A registry that knows every image.
fn images() -> Images {
    Arc::new(|ImageQuery { reference, .. }| {
        let digest = Digest::from_sha256(sha2::Sha256::digest(reference.as_bytes()).into());
        Box::pin(async move { Ok(PinnedImage { reference, digest }.into()) })
    })
}

/// A route that takes a body: method and path, with what exists in the place of what it names.
struct Route {
    method: String,
    path: String,
    secret: &'static str,
}

fn routes() -> Vec<Route> {
    let document = holdfast_server::openapi();
    let paths = document["paths"].as_object().expect("paths");
    let mut routes = Vec::new();
    for (path, methods) in paths {
        let known = [("{org}", "main"), ("{app}", "shop"), ("{env}", "prod")];
        let path = known.iter().fold(path.clone(), |path, (from, to)| path.replace(from, to));
        // Whatever else is named is one node, person, token or instance with this id, or none.
        let path =
            path.split('/').map(|part| if part.starts_with('{') { ONE.to_string() } else { part.into() });
        let path = path.collect::<Vec<_>>().join("/");
        for (method, row) in methods.as_object().expect("methods") {
            if row.get("requestBody").is_some() {
                let secret = if path.starts_with("/v1/node") { NODE } else { OWNER };
                routes.push(Route { method: method.to_uppercase(), path: path.clone(), secret });
            }
        }
    }
    assert!(routes.len() > 15, "the contract lists the routes with bodies");
    routes
}

struct Fixture {
    runtime: Runtime,
    router: Router,
    clock: Arc<SimClock>,
    random: SimRandom,
    stop: CancellationToken,
    routes: Vec<Route>,
    requests: u32,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Fixture {
    fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        let clock = Arc::new(SimClock::new(START));
        let stop = CancellationToken::new();
        let log = Arc::new(MemoryLog::new());
        let router = runtime.block_on(async {
            written(&log).await;
            let random = Arc::new(SimRandom::new(1)) as Arc<dyn Random>;
            let opened = Core::open(log, Arc::clone(&clock) as Arc<dyn Clock>, random);
            let (core, driver) = opened.expect("a sound log");
            tokio::spawn(driver.run(stop.clone()));
            holdfast_server::router(core, Options { images: Some(images()), ..Options::default() })
        });
        Self { runtime, router, clock, random: SimRandom::new(2), stop, routes: routes(), requests: 0 }
    }

    /// One request with this body, and what must be true of its answer.
    fn ask(&mut self, route: u8, body: &[u8]) {
        self.requests += 1;
        // Stay below the rate limit.
        self.clock.advance(DurationMs::from_secs(1));
        let route = &self.routes[usize::from(route) % self.routes.len()];
        let once = RequestId::from_parts(self.clock.now(), self.random.u128());
        let request = Request::builder()
            .method(route.method.as_str())
            .uri(&route.path)
            .header(header::AUTHORIZATION, format!("Bearer {}", route.secret))
            .header(header::CONTENT_TYPE, "application/json")
            .header("idempotency-key", once.to_string())
            .body(Body::from(body.to_vec()))
            .expect("a request");
        let router = self.router.clone();
        let answer = self.runtime.block_on(async {
            let exchange = async {
                let response = router.oneshot(request).await.expect("infallible");
                let (head, body) = response.into_parts();
                (head, body.collect().await.expect("a body").to_bytes())
            };
            tokio::time::timeout(TIMEOUT, exchange).await
        });
        let Ok((head, answer)) = answer else { panic!("{} {} is not answered", route.method, route.path) };
        let what = || format!("{} {}: {} {answer:?}", route.method, route.path, head.status);
        if head.status.is_success() {
            return;
        }
        let problem: holdfast_api::Problem =
            serde_json::from_slice(&answer).unwrap_or_else(|_| panic!("{}", what()));
        assert_eq!(problem.status, head.status.as_u16(), "{}", what());
        // This server has no cluster and no master key, and says so.
        let is_expected = matches!(problem.code, Code::Unavailable | Code::SecretsSealed);
        let fault = head.status.is_server_error() && !is_expected;
        assert!(!fault, "{}", what());
    }
}

thread_local! {
    static FIXTURE: RefCell<Option<Fixture>> = const { RefCell::new(None) };
}

fuzz_target!(|input: (u8, &[u8])| {
    let (route, body) = input;
    if body.len() > limits::MANIFEST_BYTES {
        return;
    }
    FIXTURE.with_borrow_mut(|fixture| {
        if fixture.as_ref().is_some_and(|fixture| fixture.requests >= REQUESTS_MAX) {
            *fixture = None;
        }
        fixture.get_or_insert_with(Fixture::new).ask(route, body);
    });
});
