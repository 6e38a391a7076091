//! Confirmations behind a real listener: one act, the production layers, the real client.

#![expect(clippy::result_large_err, reason = "tests take the problem of a refusal apart")]

use super::*;
use crate::{
    bearer_tokens,
    guarded_action::{self, Finished},
    layers::error,
    response::{Result, Versioned},
    serve::{Transport, serve_with},
    state::{Http, Options, shared},
};
use axum::{
    Json, Router,
    extract::{Request, State},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::post,
};
use holdfast_api::{ActDone, Client, ClientError, Fingerprint, routes};
use holdfast_domain::{Command, Event, NewToken, Role, TokenCommand};
use holdfast_golden::assert_wording;
use holdfast_os::{Clock as _, Disk, Fault, OsRandom, Random as _, SimClock, SimDisk};
use holdfast_server_cluster::peer::{ApiCertificates, Authority};
use holdfast_server_core::{
    Secret,
    fixtures::{ORG, START, clock, execute, log_with, open_core},
};
use holdfast_server_storage::audit::{FLOOD_LINES, Journal};
use holdfast_types::{DurationMs, EventId, NodeId, RequestId, TokenId, limits::CONFIRMATIONS};
use serde_json::json;
use std::{net::SocketAddr, path::Path, sync::Arc};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream},
};
use tokio_util::sync::CancellationToken;

const ACT: &str = "/v1/test/acts/one";
const OTHER: &str = "/v1/test/acts/two";
/// An act that goes the way of all guarded acts.
const RUN: &str = "/v1/test/run";
const DIR: &str = "/data";

/// What the act of these tests is about.
#[derive(Clone, Debug, Default)]
struct Target {
    position: u64,
    overrides: Vec<Override>,
    reason: Reason,
    denied: Option<&'static str>,
    /// How often an act of [`RUN`] has run.
    ran: u64,
    /// How many of its handlers have responded or lost their caller.
    left: u64,
}

pub(crate) struct ConfirmationServer {
    pub(crate) http: Http,
    target: Arc<Mutex<Target>>,
    clock: Arc<SimClock>,
    disk: SimDisk,
    address: SocketAddr,
    fingerprint: Fingerprint,
    shutdown: CancellationToken,
    stop_driver: CancellationToken,
}

impl Drop for ConfirmationServer {
    fn drop(&mut self) {
        self.shutdown.cancel();
        self.stop_driver.cancel();
    }
}

fn preview(target: &Target, age: u64) -> ActionPreview {
    ActionPreview {
        act: "test one".into(),
        will: vec!["move one to the front".into()],
        touches: vec!["one".into()],
        irreversible: vec!["the epoch that it opens".into()],
        invariants: vec![InvariantProof {
            name: "one_authority".into(),
            proven_by: "the promises of one, two".into(),
        }],
        overrides: target.overrides.clone(),
        facts: json!([{ "name": "one", "position": target.position, "heard_ms": age }]),
        state: json!({ "position": target.position, "members": { "one": "leads" } }),
        reason: target.reason,
        remarks: Vec::new(),
    }
}

async fn act(
    State((http, target)): State<(Http, Arc<Mutex<Target>>)>,
    caller: Caller,
    request: RawRequest,
) -> Result<Response> {
    // An age that is another at every look: only `facts` may hold one.
    let target = target.lock().expect("not poisoned").clone();
    let preview = preview(&target, u64::from(OsRandom.u128() as u32));
    if let Some(why) = target.denied {
        let denied = Problem::new(Code::Denied, why);
        http.confirmations.denied(&caller, &request, &preview.act, &denied).await;
        return Err(denied.into());
    }
    if wants_explanation(&request) {
        return Ok(Json(http.confirmations.explain(&caller, &request, preview)?).into_response());
    }
    let confirmed = http.confirmations.judge(&caller, &request, &preview).await?;
    http.confirmations.confirm(&confirmed, &request, &preview).await?;
    Ok(Json(confirmed).into_response())
}

/// Counts a handler when it is gone.
struct ExitCounter(Arc<Mutex<Target>>);

impl Drop for ExitCounter {
    fn drop(&mut self) {
        self.0.lock().expect("not poisoned").left += 1;
    }
}

async fn run(
    State((http, target)): State<(Http, Arc<Mutex<Target>>)>,
    caller: Caller,
    request: RawRequest,
) -> Result<Response> {
    let _exit_counter = ExitCounter(target.clone());
    let preview = preview(&Target::default(), 0);
    guarded_action::run(&http, &caller, request, "test one".to_owned(), Ok(preview), move |_| async move {
        target.lock().expect("not poisoned").ran += 1;
        Finished::executed("it ran".to_owned(), Versioned::new(EventId::ZERO, ActDone::executed("it ran")))
    })
    .await
}

async fn gate(State(http): State<Http>, mut request: Request, next: Next) -> Response {
    match bearer_tokens::authenticate(&http.core.state(), request.headers(), http.core.now()) {
        Ok(caller) => {
            request.extensions_mut().insert(caller);
            next.run(request).await
        }
        Err(refused) => refused.into_response(),
    }
}

async fn leave(State(http): State<Http>, request: Request, next: Next) -> Response {
    let call = error::Call::of(&request);
    error::leave(&http, &call, next.run(request)).await
}

fn owner(id: u128, secret: &str, role: Role) -> Event {
    let hash = Secret::from_text(secret).hash();
    let token = TokenId::from_u128(id);
    let org = Some(ORG);
    let name = secret.trim_start_matches("hf_").parse().expect("a name");
    Event::TokenCreated { token, org, name, role, node: None, holder: None, hash, expires: None }
}

fn service(id: u128, secret: &str, scopes: &[&str]) -> Event {
    let hash = Secret::from_text(secret).hash();
    let token = TokenId::from_u128(id);
    let org = ORG;
    let name = secret.trim_start_matches("hf_").parse().expect("a name");
    let holder = Holder::Service(scopes.iter().map(|scope| scope.parse().expect("a scope")).collect());
    Event::TokenCreated {
        token,
        org: Some(org),
        name,
        role: Role::Operator,
        node: None,
        holder: Some(holder),
        hash,
        expires: None,
    }
}

fn initial_events() -> Vec<Event> {
    vec![
        Event::ClusterCreated { cluster: "test".into() },
        Event::OrgCreated { org: ORG, name: "main".parse().expect("a name") },
        owner(21, "hf_ann", Role::Owner),
        owner(22, "hf_bob", Role::Owner),
        owner(23, "hf_vic", Role::Viewer),
        service(24, "hf_robot", &[]),
        service(25, "hf_scoped", &["confirm:test.one"]),
    ]
}

impl ConfirmationServer {
    pub(crate) async fn start() -> Self {
        let disk = SimDisk::new(1);
        disk.create_dir(Path::new(DIR)).expect("a directory");
        let shared_disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let (journal, _) = Journal::open(&shared_disk, Path::new(DIR)).expect("a journal");
        Self::with(disk, Some(Arc::new(journal))).await
    }

    async fn with(disk: SimDisk, journal: Option<Arc<Journal>>) -> Self {
        let clock = clock();
        let (core, driver) = open_core(log_with(initial_events()).await, clock.clone());
        let shutdown = CancellationToken::new();
        let stop_driver = CancellationToken::new();
        tokio::spawn(driver.run(stop_driver.clone()));
        let audit = journal.map(|journal| {
            let (audit, recorder) = Audit::of(Ok(journal), None, core.clone());
            tokio::spawn(recorder.run(stop_driver.clone()));
            audit
        });
        let http = shared(core, Options { audit: audit.unwrap_or_default(), ..Options::default() });
        let target = Arc::new(Mutex::new(Target { position: 7, ..Target::default() }));
        let router = Router::new()
            .route("/v1/test/acts/{which}", post(act))
            .route(RUN, post(run))
            .with_state((http.clone(), target.clone()))
            .layer(middleware::from_fn_with_state(http.clone(), gate))
            .layer(middleware::from_fn_with_state(http.clone(), leave));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");

        let authority = Authority::make("test", START).expect("an authority");
        let identity = authority.issue(NodeId::from_u128(1), START).expect("a certificate");
        let fingerprint = Fingerprint(identity.fingerprint().expect("a fingerprint"));
        let transport = Transport::Either(ApiCertificates::fixed(identity.api().expect("a valid identity")));
        tokio::spawn(serve_with(Arc::new(listener.into()), transport, router, shutdown.clone()));

        Self { http, target, clock, disk, address, fingerprint, shutdown, stop_driver }
    }

    fn client(&self, user: &str) -> Client {
        let url = format!("https://{}#{}", self.address, self.fingerprint);
        Client::new(&url, Some(format!("hf_{user}"))).expect("a client")
    }

    fn target(&self) -> MutexGuard<'_, Target> {
        self.target.lock().expect("not poisoned")
    }

    fn id(&self) -> RequestId {
        RequestId::from_parts(self.clock.now(), OsRandom.u128())
    }

    async fn explain(&self, user: &str, body: &Value) -> Explained {
        self.client(user).explain_act(ACT, self.id(), body).await.expect("explained")
    }

    /// A confirmation token for [`ACT`] with [`body`].
    async fn token(&self, user: &str) -> String {
        self.explain(user, &body()).await.token
    }

    async fn confirm(&self, user: &str, token: &str) -> std::result::Result<Confirmed, Problem> {
        self.confirm_with(ACT, user, token, &body()).await
    }

    async fn confirm_with(
        &self,
        path: &str,
        user: &str,
        token: &str,
        body: &Value,
    ) -> std::result::Result<Confirmed, Problem> {
        let call = self.client(user).run_act(path, self.id(), Some((token, ConfirmedBy::Person)), body).await;
        call.map_err(|error| match error {
            ClientError::Problem(problem) => *problem,
            other => panic!("{other}"),
        })
    }

    fn journal(&self) -> Vec<(Ended, String)> {
        let mut entries = Vec::new();
        let read = Journal::read(&self.disk, Path::new(DIR), |entry| {
            assert_eq!(entry.act.as_deref(), Some("test one"));
            assert!(entry.request.path.starts_with("/v1/test/"), "{:?}", entry.request);
            entries.push((entry.ended, entry.reason));
        });
        read.expect("a valid journal");
        entries
    }
}

fn body() -> Value {
    json!({ "node": "one", "reason": "the rack is moved" })
}

#[tokio::test]
async fn action_is_explained_confirmed_and_runs_once() {
    let server = ConfirmationServer::start().await;
    let explained = server.explain("ann", &body()).await;
    assert_eq!(explained.expires_ms, 120_000);
    assert_eq!((explained.act.as_str(), explained.will.len()), ("test one", 1));
    assert_eq!(explained.facts[0]["position"], 7);
    // The same body in other words: order and spaces mean nothing.
    let other = json!({ "reason": "the rack is moved", "node": "one" });
    let confirmed = server.confirm_with(ACT, "ann", &explained.token, &other).await.expect("confirmed");
    assert_eq!(confirmed.kind, Confirmation::Person);
    assert_eq!((confirmed.actor, confirmed.at), (Actor::Token(TokenId::from_u128(21)), START));
    assert_eq!((confirmed.reason.as_str(), confirmed.acknowledged.len()), ("the rack is moved", 0));
    let again = server.confirm("ann", &explained.token).await.expect_err("used");
    assert_eq!((again.code, again.status, again.exit_code()), (Code::ConfirmationInvalid, 409, 5));
    let journal = server.journal();
    assert_eq!(journal[0], (Ended::Confirmed, "the rack is moved".to_owned()));
    assert_eq!(journal[1].0, Ended::Refused);
}

#[tokio::test]
async fn service_principal_confirms_only_within_its_scopes() {
    let server = ConfirmationServer::start().await;
    let token = server.token("robot").await;
    let refused = server.confirm("robot", &token).await.expect_err("no scope");
    assert_eq!(refused.code, Code::Forbidden);
    assert!(refused.detail.contains("confirm:test.one"), "{refused:?}");
    assert_wording!("missing scope", refused.detail);
    assert_eq!(server.journal().last().map(|(ended, _)| *ended), Some(Ended::Refused));
    let token = server.token("scoped").await;
    let confirmed = server.confirm("scoped", &token).await.expect("confirmed");
    assert_eq!(confirmed.kind, Confirmation::Service);
    let label = server.http.confirmations.label(Actor::Token(TokenId::from_u128(25)));
    assert!(label.contains("scoped") && label.contains("confirm:test.one"), "{label}");
    assert_wording!("label of a service", label);
}

#[tokio::test]
async fn repeated_denials_do_not_flood_journal() {
    let server = ConfirmationServer::start().await;
    for _ in 0..FLOOD_LINES + 10 {
        server.confirm("robot", "no such token").await.expect_err("no scope");
    }
    assert_eq!(server.journal().len() as u64, FLOOD_LINES);
    // An attempt by another user is still recorded.
    server.confirm("ann", "no such token").await.expect_err("no token");
    assert_eq!(server.journal().len() as u64, FLOOD_LINES + 1);
}

#[tokio::test]
async fn concurrent_duplicates_are_confirmed_once() {
    let server = ConfirmationServer::start().await;
    let token = server.token("ann").await;
    let copies = (0..8).map(|_| server.confirm("ann", &token));
    let confirmed = futures_util::future::join_all(copies).await;
    assert_eq!(confirmed.iter().filter(|one| one.is_ok()).count(), 1);
}

#[tokio::test]
async fn missing_token_error_explains_how_to_get_one() {
    let server = ConfirmationServer::start().await;
    let url = format!("http://{}{ACT}", server.address);
    // The client installs the TLS provider for this process.
    let _ = server.client("ann");
    let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().expect("a client");
    let call = http.post(url).bearer_auth("hf_ann").body(body().to_string());
    let answer = call.send().await.expect("an answer").bytes().await.expect("a body");
    let problem: Problem = serde_json::from_slice(&answer).expect("a problem");
    assert_eq!((problem.code, problem.status, problem.exit_code()), (Code::ConfirmationRequired, 428, 5));
    assert!(problem.hint.as_deref().is_some_and(|hint| hint.contains("/v1/test/acts/one?explain")));
    assert_eq!(problem.outcome, holdfast_api::Outcome::NotExecuted);
    assert!(server.journal().is_empty(), "nothing was tried");
}

#[tokio::test]
async fn token_is_bound_to_actor_request_and_expiry() {
    let server = ConfirmationServer::start().await;
    let invalid = |problem: Problem| assert_eq!(problem.code, Code::ConfirmationInvalid, "{problem:?}");
    let token = server.token("ann").await;
    invalid(server.confirm("bob", &token).await.expect_err("another owner's"));
    invalid(server.confirm("ann", "act_0").await.expect_err("never given"));
    server.confirm("ann", &token).await.expect("those used nothing up");

    let token = server.token("ann").await;
    let other = json!({ "node": "two", "reason": "the rack is moved" });
    invalid(server.confirm_with(ACT, "ann", &token, &other).await.expect_err("another body"));
    let token = server.token("ann").await;
    invalid(server.confirm_with(OTHER, "ann", &token, &body()).await.expect_err("another path"));
    invalid(server.confirm("ann", &token).await.expect_err("used up by that"));

    let token = server.token("ann").await;
    server.clock.advance(DurationMs::from_ms(119_999));
    server.confirm("ann", &token).await.expect("just in time");
    let token = server.token("ann").await;
    server.clock.advance(DurationMs::from_ms(120_000));
    invalid(server.confirm("ann", &token).await.expect_err("too late"));
    let token = server.token("ann").await;
    server.clock.set(START);
    invalid(server.confirm("ann", &token).await.expect_err("the clock went back"));

    // All of the query counts, but the flag.
    let token = server.token("ann").await;
    let other = format!("{ACT}?explainer=1");
    invalid(server.confirm_with(&other, "ann", &token, &body()).await.expect_err("another query"));

    let restarted = ConfirmationServer::start().await;
    let token = server.token("ann").await;
    invalid(restarted.confirm("ann", &token).await.expect_err("another process"));
}

#[tokio::test]
async fn state_change_is_reported_and_invalidates_token() {
    let server = ConfirmationServer::start().await;
    let token = server.token("ann").await;
    server.target().position = 9;
    let stale = server.confirm("ann", &token).await.expect_err("it moved");
    assert_eq!((stale.code, stale.status), (Code::ConfirmationStale, 409));
    assert!(stale.detail.contains(" 7") && stale.detail.contains(" 9"), "{stale:?}");
    assert_wording!("changed fact", stale.detail);
    assert!(!stale.detail.contains("members"), "{}", stale.detail);
    server.target().position = 7;
    let used = server.confirm("ann", &token).await.expect_err("it does not come back");
    assert_eq!(used.code, Code::ConfirmationInvalid);

    let token = server.token("ann").await;
    let risk = Override { invariant: "acked_is_durable".into(), type_this: "lose events".into() };
    server.target().overrides = vec![risk];
    let stale = server.confirm("ann", &token).await.expect_err("a risk came up");
    assert_wording!("new override", stale.detail);
}

#[tokio::test]
async fn refusal_names_all_missing_acknowledgements() {
    let server = ConfirmationServer::start().await;
    let texts = ["lose auth", "lose packages", "lose cache"];
    let risks = texts.map(|text| Override { invariant: "data_is_kept".into(), type_this: text.into() });
    server.target().overrides = risks.to_vec();
    let token = server.explain("ann", &body()).await.token;
    let mut partial = body();
    partial["acknowledge"] = json!([texts[1]]);
    let refused = server.confirm_with(ACT, "ann", &token, &partial).await.expect_err("two are missing");
    assert_eq!(refused.code, Code::AcknowledgementRequired);
    assert_eq!(texts.map(|text| refused.detail.contains(text)), [true, false, true]);
}

#[tokio::test]
async fn override_requires_exact_text_and_reason() {
    let server = ConfirmationServer::start().await;
    let risk = Override { invariant: "acked_is_durable".into(), type_this: "lose 3 events".into() };
    server.target().overrides = vec![risk.clone()];
    let explained = server.explain("ann", &body()).await;
    assert_eq!(explained.overrides, [risk]);
    let with = |acknowledge: &[&str], reason: &str| json!({ "node": "one", "reason": reason, "acknowledge": acknowledge });
    let why = "the rack is moved";
    for typed in [&[][..], &["Lose 3 events"], &["lose 3 events "], &["lose 3 events", "and more"]] {
        let result = server.confirm_with(ACT, "ann", &explained.token, &with(typed, why)).await;
        let refused = result.expect_err("not the exact text");
        assert_eq!((refused.code, refused.exit_code()), (Code::AcknowledgementRequired, 5), "{typed:?}");
    }
    let confirmed = server.confirm_with(ACT, "ann", &explained.token, &with(&["lose 3 events"], why)).await;
    assert_eq!(confirmed.expect("the exact text").acknowledged, ["acked_is_durable"]);

    let token = server.explain("ann", &with(&[], " ")).await.token;
    let refused =
        server.confirm_with(ACT, "ann", &token, &with(&["lose 3 events"], " ")).await.expect_err("no reason");
    assert_eq!((refused.code, refused.path.as_deref()), (Code::InvalidRequest, Some("reason")));
}

#[tokio::test]
async fn action_may_require_bounded_single_line_reason() {
    let server = ConfirmationServer::start().await;
    let empty = json!({ "node": "one" });
    let token = server.explain("ann", &empty).await.token;
    server.confirm_with(ACT, "ann", &token, &empty).await.expect("none is wanted");
    server.target().reason = Reason::Required;
    let token = server.explain("ann", &empty).await.token;
    let refused = server.confirm_with(ACT, "ann", &token, &empty).await.expect_err("one is wanted");
    assert_eq!((refused.code, refused.path.as_deref()), (Code::InvalidRequest, Some("reason")));
    for reason in ["x".repeat(501), "two\nlines".to_owned()] {
        let body = json!({ "node": "one", "reason": reason });
        let refused = server.client("ann").explain_act(ACT, server.id(), &body).await.expect_err("no reason");
        assert_eq!(refused.code(), Some(Code::InvalidRequest));
    }
}

#[tokio::test]
async fn only_owners_are_authorized() {
    let server = ConfirmationServer::start().await;
    let refused = server.client("vic").explain_act(ACT, server.id(), &body()).await.expect_err("a viewer");
    assert_eq!(refused.code(), Some(Code::Forbidden));
    let token = server.token("ann").await;
    let refused = server.confirm("vic", &token).await.expect_err("a viewer");
    assert_eq!(refused.code, Code::Forbidden);
}

#[tokio::test]
async fn tokens_are_bounded_per_actor_and_globally() {
    let server = ConfirmationServer::start().await;
    let first = server.token("ann").await;
    let second = server.token("ann").await;
    for _ in 0..CONFIRMATIONS_PER_ACTOR - 1 {
        server.explain("ann", &body()).await;
    }
    let gone = server.confirm("ann", &first).await.expect_err("the oldest is evicted");
    assert_eq!(gone.code, Code::ConfirmationInvalid);
    server.confirm("ann", &second).await.expect("still there");

    let bob = server.token("bob").await;
    // A user with many tokens may have the full number explained with each.
    let issued = |nth: usize| Token {
        actor: Actor::Token(TokenId::from_u128((1000 + nth / CONFIRMATIONS_PER_ACTOR) as u128)),
        request_hash: [0; 32],
        bound_state: Value::Null,
        number: 0,
        issued_instant: Instant::now(),
        issued_at: START,
    };
    for nth in 0..2 * CONFIRMATIONS {
        server.http.confirmations.issue(&format!("act_{nth}"), issued(nth));
    }
    assert_eq!(server.http.confirmations.lock().tokens.len(), CONFIRMATIONS);
    let name = "cat".parse().expect("a name");
    let hash = Secret::from_text("hf_cat").hash();
    let token = NewToken { name, hash, expires: None };
    let create = TokenCommand::Create { org: ORG, role: Role::Owner, token };
    execute(&server.http.core, Command::Token(create)).await;
    let cat = server.token("cat").await;
    server.confirm("bob", &bob).await.expect("a user with few tokens keeps them");
    server.confirm("cat", &cat).await.expect("there is room for others");
}

#[tokio::test]
async fn unwritable_journal_rejects_all_guarded_actions() {
    let server = ConfirmationServer::start().await;
    let token = server.token("ann").await;
    server.disk.fail_next(holdfast_os::Operation::Sync, Fault::Io);
    let refused = server.confirm("ann", &token).await.expect_err("not written down");
    assert_eq!((refused.code, refused.outcome), (Code::Unavailable, holdfast_api::Outcome::NotExecuted));
    let (cause, _disk_error) = refused.detail.split_once(": ").expect("a cause");
    assert_wording!("journal failed", cause);
    // The action was not executed and its token is gone; the next one is recorded in place of the lost line.
    server.confirm("ann", &token).await.expect_err("used up");
    let token = server.token("ann").await;
    server.confirm("ann", &token).await.expect("the disk works again");

    let without = ConfirmationServer::with(SimDisk::new(1), None).await;
    let token = without.token("ann").await;
    let refused = without.confirm("ann", &token).await.expect_err("no journal");
    assert_eq!(refused.code, Code::Unavailable);
}

#[tokio::test]
async fn outcome_is_journaled_after_action() {
    let server = ConfirmationServer::start().await;
    let preview = preview(&Target::default(), 0);
    let confirmed = Confirmed {
        actor: Actor::Token(TokenId::from_u128(21)),
        kind: Confirmation::Script,
        acknowledged: Vec::new(),
        reason: String::new(),
        at: START,
    };
    let (parts, ()) = Request::builder().method("POST").uri(ACT).body(()).expect("a request").into_parts();
    let request = RawRequest { parts, body: Default::default() };
    let denied = ActionResult { ended: Ended::Denied, why: "majority missing", problem: None };
    server.http.confirmations.ended(&confirmed, &request, &preview, denied).await.expect("written");
    assert_eq!(server.journal(), [(Ended::Denied, "majority missing".to_owned())]);
}

#[tokio::test]
async fn denial_is_journaled_if_caller_had_token() {
    let server = ConfirmationServer::start().await;
    let token = server.token("ann").await;
    server.target().denied = Some("the primary lives");
    let result = server.client("ann").explain_act(ACT, server.id(), &body()).await;
    assert!(result.is_err());
    assert_eq!(server.journal(), [], "an explanation that is denied was only a question");
    let denied = server.confirm("ann", &token).await.expect_err("denied");
    assert_eq!(denied.code, Code::Denied);
    assert_eq!(server.journal(), [(Ended::Denied, "the primary lives".to_owned())]);
    // The token was not used up: the state that it was given for may come again.
    server.target().denied = None;
    server.confirm("ann", &token).await.expect("confirmed");
}

async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..1000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{what}");
}

/// Once its token is consumed, the server finishes an act, even if the caller disconnects before the confirmation is
/// durable.
#[tokio::test(flavor = "multi_thread")]
async fn disconnect_during_confirmation_sync_does_not_cancel() {
    let server = ConfirmationServer::start().await;
    let token = server.client("ann").explain_act(RUN, server.id(), &body()).await.expect("explained").token;
    // The disk blocks until it is released.
    let disk = server.disk.clone();
    let (release, released) = std::sync::mpsc::sync_channel::<()>(1);
    let (blocked_sender, blocked) = tokio::sync::oneshot::channel();
    let holder = std::thread::spawn(move || {
        disk.damage(&Path::new(DIR).join("audit/journal"), |_| {
            blocked_sender.send(()).expect("the test waits");
            released.recv().expect("let go");
        });
    });
    blocked.await.expect("it stands still");
    let text = body().to_string();
    let head = format!(
        "POST {RUN} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer hf_ann\r\n{}: {token}\r\n{}: {}\r\n\
         content-length: {}\r\n\r\n{text}",
        routes::CONFIRM,
        routes::IDEMPOTENCY_KEY,
        server.id(),
        text.len()
    );
    let mut stream = TcpStream::connect(server.address).await.expect("connected");
    stream.write_all(head.as_bytes()).await.expect("sent");
    until("the token is used up", || server.http.confirmations.lock().tokens.is_empty()).await;
    let left = || server.target().left;
    let before = left();
    drop(stream);
    until("the handler is dropped", || left() > before).await;
    release.send(()).expect("the disk stands still");
    holder.join().expect("no panic");
    until("it ran", || server.target().ran == 1).await;
    until("its end is written down", || server.journal().len() == 2).await;
    let journal = server.journal();
    assert_eq!(journal[0], (Ended::Confirmed, "the rack is moved".to_owned()));
    assert_eq!(journal[1], (Ended::Executed, "it ran".to_owned()));
}
