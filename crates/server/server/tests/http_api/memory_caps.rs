//! Memory caps: proposals from what nodes report, and what a lack of room tells to whom.

use crate::http_api::{console::Visitor, scopes::secret_on, test_server::*};
use holdfast_api::{
    Code, NodeSettings, TokenRole,
    graphs::{HostUsage, Measurements},
    memory_caps::SetCapsRequest,
    routes,
};
use holdfast_domain::{Command, InstanceCommand};
use holdfast_server::{Options, graphs::Graphs};
use holdfast_types::{
    ByteSize, DurationMs, Generation, InstanceId, InstanceUsage, Timestamp, limits,
    plan::{Change, Lease, NodeRole, Reason, Transition},
};

async fn report_need(api: &TestServer, node: &str, instance: InstanceId, mib: u64) {
    let usage = InstanceUsage {
        memory_bytes: 200 << 20,
        memory_needed_bytes: mib << 20,
        memory_limit_bytes: 256 << 20,
        ..InstanceUsage::default()
    };
    let lease = Lease { usage: [(instance, usage)].into(), ..lease(NodeRole::Agent, Generation::ZERO) };
    api.node(node).renew(&lease).await.expect("renewed");
}

#[tokio::test]
async fn proposal_needs_ten_minutes_of_usage() {
    let dir = tempfile::tempdir().expect("a directory");
    let graphs = Graphs::new(dir.path().to_owned());
    let api = TestServer::with(Options { graphs: graphs.clone(), ..Options::default() }).await;
    let mut request = shop(IMAGE);
    let web = request.manifest.processes.get_mut(&name("web")).expect("web");
    web.memory = None;
    web.default_memory = Some(ByteSize::from_mib(256));
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    let one = api.place(ONE).await;
    let two = api.place(TWO).await;
    let web = async |secret| {
        api.client(secret).read(routes::MEMORY, MAIN_ORG).await.expect("a report").processes.remove(0)
    };
    for step in 0..60 {
        assert_eq!(web(OWNER).await.proposal, None, "after {step} steps");
        // Every second step has no usage, and does not count.
        api.clock.advance(DurationMs::from_secs(20));
        report_need(&api, NODE_ONE, one, if step == 3 { 64 } else { 10 }).await;
        report_need(&api, NODE_TWO, two, 40).await;
        graphs.flush(&api.core).await;
    }
    let row = web(OWNER).await;
    assert_eq!([row.peak, row.proposal], [64, 96].map(ByteSize::from_mib).map(Some));
    assert_eq!(web(VIEWER).await.proposal, None);

    let set = |mib| SetCapsRequest { caps: [(name("web"), Some(ByteSize::from_mib(mib)))].into() };
    assert_eq!(code(api.write(routes::MEMORY_SET, SHOP_PROD, &set(40)).await), Code::Conflict);
    api.write(routes::MEMORY_SET, SHOP_PROD, &set(200)).await.expect("set");
    let row = web(OWNER).await;
    assert_eq!((row.proposal, row.advice), (None, Some(ByteSize::from_mib(96))));
}

#[tokio::test]
async fn kill_at_the_cap_is_a_peak_that_outlives_its_instance() {
    let dir = tempfile::tempdir().expect("a directory");
    let graphs = Graphs::new(dir.path().to_owned());
    let api = TestServer::with(Options { graphs: graphs.clone(), ..Options::default() }).await;
    api.apply(IMAGE).await;
    let instance = api.place(ONE).await;
    report_need(&api, NODE_ONE, instance, 4).await;
    let kill = Change::Crashed { reason: Reason::OomKilled, detail: String::new(), restarts: 1 };

    api.renew(NODE_TWO, NodeRole::Agent, Generation::ZERO).await;
    report_change(&api, NODE_TWO, instance, 1, kill.clone()).await;
    api.clock.advance(DurationMs::from_secs(20));
    graphs.flush(&api.core).await;
    assert_eq!(peak_mib(&api).await, 4, "another node cannot report it");

    report_change(&api, NODE_ONE, instance, 1, kill).await;
    assert_eq!(peak_mib(&api).await, 64, "the graphs do not have it yet");

    api.clock.advance(DurationMs::from_secs(20));
    graphs.flush(&api.core).await;
    api.submit(Command::Instance(InstanceCommand::Drain { instance })).await;
    report_change(&api, NODE_ONE, instance, 2, Change::Collected).await;
    assert!(!api.core.state().instances.contains_key(&instance));
    assert_eq!(peak_mib(&api).await, 64);
}

async fn report_change(api: &TestServer, node: &str, instance: InstanceId, sequence: u64, change: Change) {
    let transitions = vec![Transition { instance, sequence, at: Timestamp::from_ms(1), change }];
    api.node(node).report(transitions).await.expect("reported");
}

async fn peak_mib(api: &TestServer) -> u64 {
    let report = api.owner().read(routes::MEMORY, MAIN_ORG).await.expect("a report");
    report.processes[0].peak.expect("a peak").bytes() >> 20
}

#[tokio::test]
async fn console_sets_a_cap_and_resets_it() {
    const PAGE: &str = "/apps/shop/prod";
    let api = TestServer::with_shop().await;
    let visitor = Visitor::new(&api, OWNER).await;
    let declared = cap_of_web(&api).await;
    let raised = ByteSize::from_mib(320);
    assert_ne!(declared, raised);

    for (memory, is_accepted, cap) in
        [("320Mi", true, raised), ("lots", false, raised), ("default", true, declared)]
    {
        let fields =
            [("app", "shop"), ("env", "prod"), ("from_page", PAGE), ("process", "web"), ("memory", memory)];
        let (status, page) = visitor.send(PAGE, "set-memory", &fields).await;
        assert_eq!((status.is_success(), cap_of_web(&api).await), (is_accepted, cap), "{page}");
    }
    assert!(!Visitor::new(&api, VIEWER).await.page(PAGE).await.contains("set-memory"));
}

async fn cap_of_web(api: &TestServer) -> ByteSize {
    api.owner().read(routes::MEMORY, MAIN_ORG).await.expect("a report").processes[0].cap
}

#[tokio::test]
async fn lack_of_room_names_only_what_the_caller_may_read() {
    let api = TestServer::with_shop().await;
    report_need(&api, NODE_ONE, api.place(ONE).await, 1).await;
    api.apply_to("staging", IMAGE, None).await;
    let secret = secret_on(&api, TokenRole::Owner, &["env:main/shop/staging"]).await;
    let mut large = shop(IMAGE);
    large.env = name("staging");
    large.manifest.routes.clear();
    large.manifest.processes.values_mut().for_each(|process| process.memory = Some(limits::MEMORY_MAX));
    let check = async |request: reqwest::RequestBuilder, marker: &str| {
        for secret in [OWNER, &secret] {
            let request = request.try_clone().expect("no stream").bearer_auth(secret);
            let text = request.fetch().await.text().await.expect("an answer");
            assert!(text.contains(marker), "{text}");
            assert_eq!(text.contains("shop/prod"), secret == OWNER, "{text}");
        }
    };
    check(api.bare("POST", "/v1/orgs/main/apply?plan=true").json(&large), "holdfast memory fit").await;
    api.write(routes::APPLY, MAIN_ORG, &large).await.expect("applied");
    check(api.bare("GET", "/v1/orgs/main/problems"), "no_room").await;
    check(api.bare("GET", "/v1/orgs/main/memory"), r#""lacks_room":true"#).await;
}

#[tokio::test]
async fn resized_machine_is_noticed_and_bounds_what_its_node_offers() {
    let api = TestServer::start().await;
    let problems_with_machine_of = async |mib: u64| {
        let host = HostUsage { memory_bytes: 0, memory_size_bytes: mib << 20, cpu_millicores: 0, cores: 2 };
        let measurements = Measurements { host: Some(host), traffic: None };
        api.node(NODE_ONE)
            .renew_with(&lease(NodeRole::Agent, Generation::ZERO), &measurements)
            .await
            .expect("renewed");
        api.bare("GET", "/v1/orgs/main/problems")
            .bearer_auth(OWNER)
            .fetch()
            .await
            .text()
            .await
            .expect("an answer")
    };
    let offer = async |mib| {
        let settings = NodeSettings { memory: Some(ByteSize::from_mib(mib)), ..NodeSettings::default() };
        api.write(routes::NODE_SETTINGS, &[&"one"], &settings).await
    };
    assert!(problems_with_machine_of(512).await.contains("offers_too_much"));
    assert_eq!(code(offer(512).await), Code::Conflict);
    offer(224).await.expect("changed");
    assert!(!problems_with_machine_of(512).await.contains("offer"));
    assert!(problems_with_machine_of(4096).await.contains("could_offer_more"));
    offer(2048).await.expect("changed");
    assert!(!problems_with_machine_of(4096).await.contains("offer"));
}
