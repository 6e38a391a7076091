//! Cuts the connection of every mutating command at every distinct position and in every way, then checks the
//! reported outcome against the log. No reported outcome may be wrong.
//!
//! Most trials run the CLI's own code in this process: [`holdfast_api::WriteAttempt`] over
//! [`holdfast_api::Client`] decides the outcome, and the CLI only formats it. The rest run the binary.
//! `HOLDFAST_CUTS` sets the number of trials; the default is a sample.

use crate::loopback::{
    LoopbackCluster,
    fake_agent::enrol,
    name,
    proxy::{Cut, How, Position, Proxy, Which},
    shop,
};
use holdfast_api::{
    ActDone, ApplyRequest, Client, ClientError, ClusterActRequest, ConfirmedBy, DeployRequest,
    JoinTokenRequest, MemberJoinRequest, Outcome, Password, PersonChange, PersonRequest, Problem, Receipt,
    RequestState, RequestVerdict, RestartRequest, RollbackRequest, ScaleRequest, TokenRequest, TokenRole,
    WriteAttempt, WriteResult, operation::PathParams, routes,
};
use holdfast_golden::assert_wording;
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::wait_output;
use holdfast_testkit::free_ports;
use holdfast_types::{ByteSize, DurationMs, MilliCpu, RequestId, TokenId, plan::Capacity};
use std::{collections::BTreeMap, net::SocketAddr, process::Command, sync::Arc, time::Duration};

/// The default number of trials.
const TRIALS: usize = 330;
/// One trial in this many runs the binary.
const ON_THE_PROGRAM: usize = 11;
/// The maximum number of concurrent in-process trials.
const AT_ONCE: usize = 48;
/// How long an in-process client waits for a response, and then looks up the outcome. Short, for speed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(1500);

/// The node that is drained and activated. Nothing runs there.
const NODE: &str = "somewhere";
/// The service principal's scope.
const SCOPE: &str = "confirm:apps.delete";

/// The password of the users that trials add.
const PASSWORD: &str = "a password for tests";

/// The cut positions, in chronological order.
const POSITIONS: [Position; 14] = [
    Position::Taken,
    Position::Head(0),
    Position::Head(400),
    Position::Head(1000),
    Position::Body(0),
    Position::Body(500),
    Position::Body(1000),
    Position::Sent,
    Position::Done,
    Position::AnswerHead(10),
    Position::AnswerHead(1000),
    Position::AnswerBody(0),
    Position::AnswerBody(1000),
    Position::Answered,
];
const HOWS: [How; 3] = [How::Reset, How::Finish, How::Silence];
const WHICH: [Which; 3] = [Which::Writes, Which::WritesAndAfter, Which::All];

/// Every mutating command that is a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verb {
    Scale,
    Restart,
    Rollback,
    Deploy,
    CreateToken,
    RevokeToken,
    NodeSecret,
    MemberSecret,
    DrainNode,
    ActivateNode,
    AddMember,
    SetMember,
    RemoveMember,
    Apply,
    Service,
    /// Guarded, like the next three: the connection that carries the confirmation is cut.
    DeleteApp,
    DeleteEnv,
    DisableNode,
    RemoveNode,
    /// Voids the trial's request id.
    Void,
}

const VERBS: [Verb; 20] = [
    Verb::CreateToken,
    Verb::Scale,
    Verb::Deploy,
    Verb::RevokeToken,
    Verb::Restart,
    Verb::NodeSecret,
    Verb::Rollback,
    Verb::MemberSecret,
    Verb::DrainNode,
    Verb::DeleteApp,
    Verb::ActivateNode,
    Verb::AddMember,
    Verb::Void,
    Verb::SetMember,
    Verb::DeleteEnv,
    Verb::Apply,
    Verb::DisableNode,
    Verb::RemoveMember,
    Verb::Service,
    Verb::RemoveNode,
];

impl Verb {
    /// The verdict in the log if the command took effect.
    const fn verdict(self) -> RequestVerdict {
        match self {
            Self::Void => RequestVerdict::Voided,
            _ => RequestVerdict::Executed,
        }
    }
}

impl Trial {
    /// The API path of the trial's action, if it is guarded.
    fn guarded(self) -> Option<String> {
        let doomed = doomed(self);
        match self.verb {
            Verb::DeleteApp => Some(routes::APP_DELETE.filled(&["main", &doomed])),
            Verb::DeleteEnv => Some(routes::ENV_DELETE.filled(&["main", &doomed, "prod"])),
            Verb::DisableNode => Some(routes::NODE_DISABLE.filled(&[&doomed])),
            Verb::RemoveNode => Some(routes::NODE_REMOVE.filled(&[&doomed])),
            _ => None,
        }
    }
}

/// One trial.
#[derive(Clone, Copy, Debug)]
struct Trial {
    verb: Verb,
    cut: Cut,
    id: RequestId,
    /// Whether it runs the binary rather than in this process.
    on_the_program: bool,
}

/// The outcome that its client reported.
#[derive(Clone, Debug)]
#[expect(dead_code, reason = "the message is only printed with a mistake")]
struct Report {
    trial: Trial,
    exit: i32,
    outcome: String,
    writes: usize,
    message: String,
}

/// The trial with this number. A full run pairs every verb with every cut; a sample covers every position.
fn trial(number: usize) -> Trial {
    let cuts = POSITIONS.len() * HOWS.len() * WHICH.len();
    let round = number / VERBS.len();
    let verb = number % VERBS.len();
    // Both strides are coprime to the number of cuts.
    let at = (round * 41 + verb * 13) % cuts;
    let cut = Cut {
        position: POSITIONS[at % POSITIONS.len()],
        how: HOWS[at / POSITIONS.len() % HOWS.len()],
        which: WHICH[at / POSITIONS.len() / HOWS.len()],
    };
    Trial {
        verb: VERBS[verb],
        cut,
        id: new_request_id(),
        on_the_program: (round + verb).is_multiple_of(ON_THE_PROGRAM),
    }
}

/// A server with an app that has two releases. It is scaled to zero so that a release becomes active without
/// a node: `restart` needs an active release.
fn cluster() -> (LoopbackCluster, String) {
    let cluster = LoopbackCluster::of(1);
    let image = shop::apply(&cluster);
    shop::write_manifest(&cluster, &image, "65Mi");
    cluster.run(0, &["apply", "--yes", "--no-wait"]);
    cluster.run(0, &["scale", "web=0", "--app", "shop", "--no-wait"]);
    cluster.run(0, &["wait", "converged", "--timeout", "30s"]);
    (cluster, image)
}

/// The name of the app or node that a trial deletes or disables.
fn doomed(trial: Trial) -> String {
    format!("cut-{}", &trial.id.to_string().to_lowercase()[10..])
}

/// The name of the user that a trial adds or removes.
fn newcomer(trial: Trial) -> String {
    format!("m{}", &trial.id.to_string().to_lowercase()[10..])
}

/// Creates what a trial needs, bypassing the proxy: a token, user, app or node. Returns the id of the token
/// to revoke, the confirmation token of a guarded action, or an empty string.
async fn prepared(direct: &Client, trial: Trial, image: &str) -> String {
    match trial.verb {
        Verb::RevokeToken => {
            let made =
                direct.write(routes::TOKEN_CREATE, &[], new_request_id(), &token(None)).await.expect("made");
            return made.result.token.expect("its id").to_string();
        }
        Verb::RemoveMember => {
            let member = viewer(&newcomer(trial));
            direct.write(routes::MEMBER_ADD, &[], new_request_id(), &member).await.expect("added");
        }
        Verb::DeleteApp | Verb::DeleteEnv => {
            let apply = declared(&doomed(trial), image, "64Mi");
            direct.write(routes::APPLY, &[&name("main")], new_request_id(), &apply).await.expect("applied");
        }
        Verb::DisableNode | Verb::RemoveNode => add_node(direct, &doomed(trial)).await,
        _ => {}
    }
    let explain = async |path: &str, id| {
        direct.explain_act(path, id, &ClusterActRequest::default()).await.expect("explained").token
    };
    if trial.verb == Verb::RemoveNode {
        let path = routes::NODE_DISABLE.filled(&[&doomed(trial)]);
        let id = new_request_id();
        let token = explain(&path, id).await;
        let act = ClusterActRequest::default();
        let done = direct.run_act::<ActDone>(&path, id, Some((&token, ConfirmedBy::Script)), &act).await;
        done.expect("disabled");
    }
    match trial.guarded() {
        Some(path) => explain(&path, trial.id).await,
        None => String::new(),
    }
}

/// A viewer to add.
fn viewer(user: &str) -> PersonRequest {
    PersonRequest {
        name: name(user),
        role: TokenRole::Viewer,
        on: Vec::new(),
        password: Some(Password::new(PASSWORD)),
    }
}

/// Enrols a node that has no room for an instance.
async fn add_node(direct: &Client, node: &str) {
    enrol(direct, node, Capacity { memory: ByteSize::from_mib(1), cpu: MilliCpu::new(100) }).await;
}

/// A write attempt as the CLI makes it.
fn attempt(client: &Client, id: RequestId) -> WriteAttempt<'_> {
    let next = "holdfast requests …";
    WriteAttempt { id, to: client, others: &[], lookup_timeout: LOOKUP_TIMEOUT, next }
}

/// The apply request for an app.
fn declared(app: &str, image: &str, memory: &str) -> ApplyRequest {
    let manifest = serde_json::json!({
        "schema": 1, "app": app, "image": { "ref": image }, "processes": { "web": { "memory": memory } },
    });
    let manifest = serde_json::from_value(manifest).expect("a manifest");
    ApplyRequest::new(name("prod"), manifest)
}

/// The request for a user's token or, with scopes, a service principal's.
fn token(scopes: Option<Vec<String>>) -> TokenRequest {
    let expires_in = DurationMs::from_secs(3600);
    let role = if scopes.is_some() { TokenRole::Operator } else { TokenRole::Viewer };
    TokenRequest { name: name("ci"), role, on: Vec::new(), org: None, expires_in, scopes }
}

/// Sends the trial's request. `prepared` is the result of [`prepared`].
async fn call(client: &Client, trial: Trial, image: &str, prepared: &str) -> Result<(), ClientError> {
    let org = name("main");
    let app = name("shop");
    let env = name("prod");
    let params: PathParams<'_> = &[&org, &app, &env];
    let id = trial.id;
    let number = u32::try_from(id.as_u128() % 5).expect("small") + 1;
    let hour = DurationMs::from_secs(3600);
    let gone = |receipt: Receipt| assert_eq!((receipt.request_id, receipt.outcome), (id, Outcome::Executed));
    match trial.verb {
        Verb::Scale => client
            .write(
                routes::SCALE,
                params,
                id,
                &ScaleRequest { process: name("web"), replicas: number, others: Default::default() },
            )
            .await
            .map(gone),
        Verb::Restart => {
            client.write(routes::RESTART, params, id, &RestartRequest { process: None }).await.map(gone)
        }
        Verb::Rollback => client
            .write(
                routes::ROLLBACK,
                params,
                id,
                &RollbackRequest { release: Some("1".into()), with_secrets: false, reopen: false },
            )
            .await
            .map(gone),
        Verb::Deploy => client
            .write(routes::DEPLOY, params, id, &DeployRequest { image: image.to_owned(), process: None })
            .await
            .map(gone),
        Verb::CreateToken => client.write(routes::TOKEN_CREATE, &[], id, &token(None)).await.map(gone),
        Verb::Service => {
            client.write(routes::TOKEN_CREATE, &[], id, &token(Some(vec![SCOPE.to_owned()]))).await.map(gone)
        }
        Verb::Apply => {
            let apply = declared("shop", image, &format!("{}Mi", 70 + number));
            client.write(routes::APPLY, &[&org], id, &apply).await.map(gone)
        }
        Verb::RevokeToken => client.order(routes::TOKEN_REVOKE, &[&prepared], id).await.map(gone),
        Verb::NodeSecret => {
            client.write(routes::JOIN_TOKENS, &[], id, &JoinTokenRequest::new(hour)).await.map(gone)
        }
        Verb::MemberSecret => client
            .write(routes::CLUSTER_JOIN_TOKENS, &[], id, &MemberJoinRequest { expires_in: hour })
            .await
            .map(drop),
        Verb::DrainNode => client.order(routes::NODE_DRAIN, &[&NODE], id).await.map(gone),
        Verb::ActivateNode => client.order(routes::NODE_ACTIVATE, &[&NODE], id).await.map(gone),
        Verb::AddMember => {
            client.write(routes::MEMBER_ADD, &[], id, &viewer(&newcomer(trial))).await.map(gone)
        }
        Verb::SetMember => {
            let role = if number > 3 { TokenRole::Viewer } else { TokenRole::Developer };
            let change = PersonChange { role: Some(role), password: None };
            client.write(routes::MEMBER_SET, &[&name("stays")], id, &change).await.map(gone)
        }
        Verb::RemoveMember => {
            client.order(routes::MEMBER_REMOVE, &[&name(&newcomer(trial))], id).await.map(gone)
        }
        Verb::DeleteApp | Verb::DeleteEnv | Verb::DisableNode | Verb::RemoveNode => {
            let path = trial.guarded().expect("a path");
            let confirm = (prepared, ConfirmedBy::Script);
            let done =
                client.run_act::<ActDone>(&path, id, Some(confirm), &ClusterActRequest::default()).await;
            done.map(|done| assert_eq!(done.outcome, Outcome::Executed))
        }
        Verb::Void => unreachable!("a void is not a write request"),
    }
}

/// The CLI arguments equivalent to [`call`].
fn line(trial: Trial, image: &str, prepared: &str) -> Vec<String> {
    let id = trial.id.to_string();
    let app = doomed(trial);
    let words: &[&str] = match trial.verb {
        Verb::Scale => &["scale", "web=3", "--app", "shop"],
        Verb::Restart => &["restart", "--app", "shop"],
        Verb::Rollback => &["rollback", "1", "--app", "shop"],
        Verb::Deploy => &["deploy", "--image", image, "--app", "shop", "--yes"],
        Verb::CreateToken => &["tokens", "create", "ci", "--role", "viewer"],
        Verb::RevokeToken => &["tokens", "revoke", prepared],
        Verb::NodeSecret => &["nodes", "join-token"],
        Verb::MemberSecret => &["cluster", "join-token"],
        Verb::DrainNode => &["nodes", "drain", NODE],
        Verb::ActivateNode => &["nodes", "activate", NODE],
        Verb::AddMember => &["users", "create", &newcomer(trial), "--role", "viewer"],
        Verb::SetMember => &["users", "set", "stays", "--role", "viewer"],
        Verb::RemoveMember => &["users", "delete", &newcomer(trial)],
        Verb::Service => &["tokens", "create", "ci", "--role", "operator", "--service", "--scope", SCOPE],
        Verb::Apply => &["apply", "--yes"],
        Verb::DeleteApp => &["apps", "delete", &app, "--confirm", prepared],
        Verb::DeleteEnv => &["envs", "delete", "prod", "--app", &app, "--confirm", prepared],
        Verb::DisableNode => &["nodes", "disable", &app, "--confirm", prepared],
        Verb::RemoveNode => &["nodes", "remove", &app, "--confirm", prepared],
        Verb::Void => &["requests", "void", &id],
    };
    let named: &[&str] = if trial.verb == Verb::Void { &[] } else { &["--request-id", &id] };
    let waits =
        matches!(trial.verb, Verb::Scale | Verb::Restart | Verb::Rollback | Verb::Deploy | Verb::Apply);
    let more = ["--json", "--timeout", "2s"];
    words
        .iter()
        .chain(&more)
        .chain(waits.then_some(&"--no-wait"))
        .chain(named)
        .map(ToString::to_string)
        .collect()
}

/// Maps the result of a void to exit code, outcome and message. "Executed" means the request was voided.
fn voided(came: Result<RequestState, ClientError>) -> (i32, Outcome, String) {
    match came {
        Ok(state) => {
            assert_eq!(state.state, RequestVerdict::Voided, "no other client sends it: {state:?}");
            (0, Outcome::Executed, String::new())
        }
        Err(error @ (ClientError::Unknown { .. } | ClientError::BadAnswer { .. })) => {
            (7, Outcome::Unknown, error.to_string())
        }
        Err(error @ ClientError::NotSent { .. }) => (6, Outcome::NotExecuted, error.to_string()),
        Err(ClientError::Problem(problem)) => {
            (i32::from(problem.exit_code()), problem.outcome, problem.to_string())
        }
    }
}

/// Runs a trial in this process.
async fn in_process(
    to: SocketAddr,
    secret: String,
    image: Arc<String>,
    token: String,
    trial: Trial,
) -> Report {
    let proxy = Proxy::start(to, trial.cut).await;
    let client = Client::new(&proxy.url, Some(secret)).expect("a client").with_timeout(REQUEST_TIMEOUT);
    let sending = attempt(&client, trial.id);
    let (exit, outcome, message) = if trial.verb == Verb::Void {
        voided(client.start(routes::REQUEST_VOID, &[&trial.id]).await)
    } else {
        match sending.once(async |client| call(client, trial, &image, &token).await, |_| {}).await {
            Ok(WriteResult::Answered(()) | WriteResult::Recovered { .. }) => {
                (0, Outcome::Executed, String::new())
            }
            Err(problem) => (i32::from(problem.exit_code()), problem.outcome, problem.to_string()),
        }
    };
    Report { trial, exit, outcome: outcome.to_string(), writes: proxy.writes().len(), message }
}

/// Runs a trial with the binary.
async fn with_the_program(to: SocketAddr, mut command: Command, trial: Trial) -> Report {
    let proxy = Proxy::start(to, trial.cut).await;
    command.args(["--server", &proxy.url]);
    let run = move || wait_output(command.spawn().expect("the program runs"));
    let output = tokio::task::spawn_blocking(run).await.expect("no panic");
    let text = if output.code == 0 { &output.stdout } else { &output.stderr };
    let value: serde_json::Value =
        serde_json::from_str(text.trim()).unwrap_or_else(|error| panic!("{error}: {trial:?}: {output:?}"));
    let outcome = match (trial.verb, output.code) {
        (Verb::Void, 0) if value["state"] == "voided" => Some("executed"),
        _ => value["outcome"].as_str(),
    };
    let outcome = outcome.unwrap_or_else(|| panic!("{trial:?}: {output:?}")).to_owned();
    if output.code == 7 && outcome == "unknown" {
        let hint = value["hint"].as_str().unwrap_or_default();
        // Voiding can be repeated, and that resolves it.
        let next: &[&str] = if trial.verb == Verb::Void { &["void"] } else { &["show", "void"] };
        for verb in next {
            assert!(
                hint.contains(&format!("holdfast requests {verb} {}", trial.id)),
                "{trial:?}: {output:?}"
            );
        }
    }
    let message = output.stderr.trim().to_owned();
    Report { trial, exit: output.code, outcome, writes: proxy.writes().len(), message }
}

async fn all_of(cluster: &LoopbackCluster, image: &str, count: usize) -> Vec<Report> {
    let to = cluster.address(0);
    let image = Arc::new(image.to_owned());
    let slots = Arc::new(tokio::sync::Semaphore::new(AT_ONCE));
    // Each of these trials spawns a process.
    let programs = Arc::new(tokio::sync::Semaphore::new(8));
    // Pending confirmations per user are limited, and the oldest is evicted.
    let confirmations = Arc::new(tokio::sync::Semaphore::new(4));
    let password = cluster.dir().join("password");
    std::fs::write(&password, format!("{PASSWORD}\n")).expect("written");
    let stays = viewer("stays");
    cluster.client(0).write(routes::MEMBER_ADD, &[], new_request_id(), &stays).await.expect("added");
    add_node(&cluster.client(0), NODE).await;
    let begun = (0..count).map(|number| {
        let slots = Arc::clone(&slots);
        let programs = Arc::clone(&programs);
        let confirmations = Arc::clone(&confirmations);
        let image = Arc::clone(&image);
        let secret = cluster.token().to_owned();
        let trial = trial(number);
        let direct = cluster.client(0);
        let mut command = cluster.command(0, &[]);
        command.stdin(std::fs::File::open(&password).expect("a password"));
        tokio::spawn(async move {
            let semaphore = if trial.on_the_program { programs } else { slots };
            let _confirmation = match trial.guarded() {
                Some(_) => Some(confirmations.acquire_owned().await.expect("never closed")),
                None => None,
            };
            let _slot = semaphore.acquire_owned().await.expect("never closed");
            let token = prepared(&direct, trial, &image).await;
            if trial.on_the_program {
                command.args(line(trial, &image, &token));
                with_the_program(to, command, trial).await
            } else {
                in_process(to, secret, image, token, trial).await
            }
        })
    });
    let begun: Vec<_> = begun.collect();
    let mut reports = Vec::new();
    for trial in begun {
        reports.push(trial.await.expect("no panic"));
    }
    reports
}

/// Why the report is wrong, if it is.
fn wrong(report: &Report, verdict: RequestVerdict) -> Option<&'static str> {
    let ran = verdict == report.trial.verb.verdict();
    let known = match report.exit {
        0 => Some("executed"),
        1..=6 => Some("not_executed"),
        _ => None,
    };
    if known.is_some_and(|known| known != report.outcome)
        || report.exit == 7 && report.outcome == "not_executed"
    {
        return Some("the exit code and the outcome say different things");
    }
    match report.outcome.as_str() {
        "executed" if !ran => Some("reported as executed, and it was not"),
        "not_executed" if ran => Some("reported as not executed, and it was"),
        _ if report.writes > 1 => Some("it was sent more than once"),
        _ => None,
    }
}

#[test]
fn fm_o5_dropped_connection_never_yields_wrong_verdict() {
    let count = std::env::var("HOLDFAST_CUTS").ok().and_then(|count| count.parse().ok()).unwrap_or(TRIALS);
    let (mut cluster, image) = cluster();
    let started = std::time::Instant::now();
    let reports = cluster.block(all_of(&cluster, &image, count));
    let took = started.elapsed();
    // After the restart, every interrupted request is either decided or was never started.
    let head = cluster.events(0).len();
    cluster.restart_and_wait(0);
    assert!(cluster.events(0).len() >= head);
    let mut counts: BTreeMap<(i32, String, RequestVerdict), usize> = BTreeMap::new();
    let mut mistakes = Vec::new();
    for report in &reports {
        let id = report.trial.id;
        let mut state = cluster.state(0, report.trial.id);
        let before = state.state;
        if report.outcome == "unknown" && !state.is_final {
            // Void it, as the hint suggests, to make the outcome final.
            state = cluster.block(cluster.client(0).start(routes::REQUEST_VOID, &[&id])).expect("voided");
            assert!(state.is_final, "{report:?}: {state:?}");
        }
        *counts.entry((report.exit, report.outcome.clone(), before)).or_default() += 1;
        if let Some(why) = wrong(report, state.state) {
            mistakes.push(format!("{why}: {report:?}: {state:?}"));
        }
    }
    // Check the reports against the events too.
    let caused = cluster.events_by_request(0);
    for report in &reports {
        let Trial { verb, id, .. } = report.trial;
        // A voided request causes no events: its verdict comes from another request.
        let is_logged = verb == Verb::Void || caused.contains_key(&id);
        let ran = is_logged && cluster.state(0, id).state == verb.verdict();
        if (report.outcome == "executed" && !ran) || (report.outcome == "not_executed" && ran) {
            mistakes.push(format!("by the events of the log: {ran}: {report:?}"));
        }
    }
    eprintln!("{} cuts in {took:?}; exit, outcome, the log then: {counts:#?}", reports.len());
    assert_eq!(mistakes, Vec::<String>::new());
    let distinct = |outcome: &str| reports.iter().filter(|report| report.outcome == outcome).count();
    for outcome in ["executed", "not_executed", "unknown"] {
        assert!(distinct(outcome) > 0, "all three outcomes occur: {counts:?}");
    }
    let ran = |verb: &Verb| {
        reports
            .iter()
            .any(|report| report.trial.verb == *verb && report.outcome == "executed" && report.exit == 0)
    };
    let never: Vec<Verb> = VERBS.into_iter().filter(|verb| !ran(verb)).collect();
    let of_them: Vec<_> = reports.iter().filter(|report| never.contains(&report.trial.verb)).collect();
    assert_eq!(never, [], "every verb must succeed at least once: {of_them:#?}");
}

/// A server that cannot be reached at all: the connection is never made.
#[test]
fn fm_o5_failed_connect_reports_not_executed() {
    let (cluster, image) = cluster();
    // Connection refused: nothing listens. Connect timeout: the listener's backlog is full.
    let [port] = free_ports().expect("a port").map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let silent = Full::new();
    let secret = cluster.token().to_owned();
    let nothing = TokenId::from_u128(5).to_string();
    for (number, to) in [(0, port), (1, port), (2, port), (3, silent.address), (4, silent.address)] {
        let trial = trial(number);
        let client = Client::new(&format!("http://{to}"), Some(secret.clone())).expect("a client");
        let sending = attempt(&client, trial.id);
        let came =
            cluster.block(sending.once(async |client| call(client, trial, &image, &nothing).await, |_| {}));
        let problem: Box<Problem> = came.map(drop).expect_err("no server answers");
        assert_eq!((problem.exit_code(), problem.outcome), (6, Outcome::NotExecuted), "{problem:?}");
    }
    let to = format!("http://{}", silent.address);
    let output = cluster.cli(0, &["tokens", "create", "ci", "--role", "viewer", "--server", &to]);
    assert_eq!(output.code, 6, "{output:?}");
    // An explicit request id may have been sent before, so the error points to `requests show`.
    let id = new_request_id().to_string();
    let to = format!("http://{port}");
    let output =
        cluster.cli(0, &["tokens", "revoke", "tok_0", "--server", &to, "--request-id", &id, "--json"]);
    assert_eq!(output.code, 2, "{output:?}");
    let token = TokenId::from_u128(5).to_string();
    let output =
        cluster.cli(0, &["tokens", "revoke", &token, "--server", &to, "--request-id", &id, "--json"]);
    let problem: Problem = serde_json::from_str(output.stderr.trim()).expect("a problem");
    assert_eq!((output.code, problem.hint), (6, Some(format!("holdfast requests show {id}"))), "{output:?}");
    let (_, last_clause) = problem.detail.rsplit_once("; ").expect("several clauses");
    assert_wording!("repeated request without a server", last_clause);
}

/// A listener with a full backlog that never accepts.
struct Full {
    address: SocketAddr,
    _listener: std::net::TcpListener,
    _waiting: Vec<std::net::TcpStream>,
}

impl Full {
    fn new() -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        // SAFETY: the descriptor is open; the call only shrinks the backlog.
        let shorter = unsafe { libc::listen(std::os::fd::AsRawFd::as_raw_fd(&listener), 0) };
        assert_eq!(shorter, 0);
        let address = listener.local_addr().expect("bound");
        let mut waiting = Vec::new();
        while let Ok(stream) = std::net::TcpStream::connect_timeout(&address, Duration::from_millis(300)) {
            waiting.push(stream);
        }
        Self { address, _listener: listener, _waiting: waiting }
    }
}
