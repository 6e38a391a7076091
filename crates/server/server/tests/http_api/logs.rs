//! Log streaming from an agent through the server to a reader, which stops when either side disconnects.

use crate::http_api::{scopes::secret_on, test_server::*};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use holdfast_api::{ClientError, Code, LogsAsk, LogsQuery, NodeMessage, TokenRole, routes};
use holdfast_domain::{Command, InstanceCommand};
use holdfast_golden::assert_wording;
use holdfast_types::{EnvId, Generation, InstanceId};
use serde_json::json;
use std::{collections::BTreeMap, pin::Pin, time::Duration};

pub type Messages = Pin<Box<dyn Stream<Item = Result<NodeMessage, ClientError>> + Send>>;

pub async fn agent_messages(api: &TestServer) -> Messages {
    Box::pin(api.node(NODE_ONE).agent_stream(Generation::ZERO).await.expect("a stream"))
}

pub async fn log_request(messages: &mut Messages) -> LogsAsk {
    loop {
        match soon("a log request", messages.next()).await.expect("an open stream").expect("a message") {
            NodeMessage::Logs(request) => return request,
            NodeMessage::Plan(_)
            | NodeMessage::RemoteLogs(_)
            | NodeMessage::Copy(_)
            | NodeMessage::Exec(_) => {}
        }
    }
}

async fn placed() -> (TestServer, InstanceId) {
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await;
    (api, instance)
}

#[tokio::test]
async fn a_log_goes_from_the_agent_to_the_reader() {
    let (api, instance) = placed().await;
    let mut messages = agent_messages(&api).await;
    let reader = api.client(VIEWER);
    let reading = tokio::spawn(async move {
        let query = LogsQuery { tail: Some(7), ..LogsQuery::default() };
        let stream = reader.logs(&name("main"), instance, query).await.expect("a log");
        let pieces: Vec<Bytes> = Box::pin(stream).map(|piece| piece.expect("bytes")).collect().await;
        pieces.concat()
    });
    let request = log_request(&mut messages).await;
    assert_eq!((request.instance, request.tail_lines, request.follow), (instance, 7, false));
    let large = Bytes::from(vec![b'x'; 3 << 20]);
    let pieces = futures_util::stream::iter([Bytes::from("first\n"), large.clone(), Bytes::from("last\n")]);
    api.node(NODE_ONE).answer_logs(request.ask, pieces).await.expect("read");
    let read = soon("the log", reading).await.expect("no panic");
    assert_eq!(read, [b"first\n".as_slice(), &large, b"last\n"].concat());
    let late = api.node(NODE_ONE).answer_logs(request.ask, futures_util::stream::empty()).await;
    assert_eq!(late.expect_err("answered").code(), Some(Code::NotFound));
}

#[tokio::test]
async fn node_can_answer_only_its_own_log_requests() {
    let (api, instance) = placed().await;
    let mut messages = agent_messages(&api).await;
    let reader = api.owner();
    let reading = tokio::spawn(async move {
        let stream = reader.logs(&name("main"), instance, LogsQuery::default()).await.expect("a log");
        let pieces: Vec<_> = Box::pin(stream).map(|piece| piece.expect("bytes")).collect().await;
        pieces.concat()
    });
    let request = log_request(&mut messages).await;
    let forged = futures_util::stream::iter([Bytes::from("forged")]);
    let error = api.node(NODE_TWO).answer_logs(request.ask, forged).await.expect_err("not its request");
    assert_eq!(error.code(), Some(Code::NotFound));
    let own = futures_util::stream::iter([Bytes::from("own")]);
    api.node(NODE_ONE).answer_logs(request.ask, own).await.expect("read");
    assert_eq!(soon("the log", reading).await.expect("no panic"), b"own");
}

#[tokio::test]
async fn reader_disconnect_ends_agent_upload() {
    let (api, instance) = placed().await;
    let mut messages = agent_messages(&api).await;
    let reader = api.owner();
    let opened = tokio::spawn(async move {
        let query = LogsQuery { follow: true, ..LogsQuery::default() };
        Box::pin(reader.logs(&name("main"), instance, query).await.expect("a log"))
    });
    let request = log_request(&mut messages).await;
    let agent = api.node(NODE_ONE);
    // An idle log stream: only the server can end this upload.
    let quiet = futures_util::stream::iter([Bytes::from("line\n")]).chain(futures_util::stream::pending());
    let upload = tokio::spawn(async move { agent.answer_logs(request.ask, quiet).await });
    let mut stream = soon("the log", opened).await.expect("no panic");
    assert_eq!(soon("a line", stream.next()).await.expect("an open stream").expect("bytes"), "line\n");
    drop(stream);
    // The agent may see a response or a closed connection, depending on the transport.
    let _ended = soon("the upload", upload).await.expect("no panic");
}

#[tokio::test]
async fn a_followed_log_ends_with_its_readers_token() {
    let (api, instance) = placed().await;
    let mut messages = agent_messages(&api).await;
    let token = api.create_token(TokenRole::Viewer).await;
    let reader = api.client(&token.secret);
    let opened = tokio::spawn(async move {
        let query = LogsQuery { follow: true, ..LogsQuery::default() };
        Box::pin(reader.logs(&name("main"), instance, query).await.expect("a log"))
    });
    let request = log_request(&mut messages).await;
    let agent = api.node(NODE_ONE);
    let quiet = futures_util::stream::iter([Bytes::from("line\n")]).chain(futures_util::stream::pending());
    let upload = tokio::spawn(async move { agent.answer_logs(request.ask, quiet).await });
    let mut stream = soon("the log", opened).await.expect("no panic");
    assert_eq!(soon("a line", stream.next()).await.expect("an open stream").expect("bytes"), "line\n");
    api.revoke(token.id).await;
    assert!(soon("the end", stream.next()).await.is_none(), "a quiet log ends too");
    let _ended = soon("the upload", upload).await.expect("no panic");
}

#[tokio::test]
async fn log_error_names_unresponsive_node() {
    let (api, instance) = placed().await;
    let problem = refusal(api.owner().logs(&name("main"), instance, LogsQuery::default()).await.map(drop));
    assert_eq!(problem.code, Code::Unavailable);
    assert_wording!("node is not connected", problem.detail);
    // An agent that just disconnected is either known to be gone or times out; neither case hangs.
    drop(agent_messages(&api).await);
    let reader = api.owner();
    let org = name("main");
    let request = reader.logs(&org, instance, LogsQuery::default());
    let error = tokio::time::timeout(Duration::from_secs(15), request).await.expect("bounded").map(drop);
    assert_eq!(error.expect_err("no agent").code(), Some(Code::Unavailable));
    let foreign = api.client(FOREIGN).logs(&name("other"), instance, LogsQuery::default()).await.map(drop);
    assert_eq!(foreign.expect_err("not theirs").code(), Some(Code::NotFound));
}

#[tokio::test]
async fn node_without_instances_of_an_environment_is_not_asked_for_its_logs() {
    let api = TestServer::with_shop().await;
    api.place(TWO).await;
    let _messages = agent_messages(&api).await;
    let list = api.owner().read(routes::ENV_LOGS, SHOP_PROD).await.expect("a list");
    assert!(list.nodes.is_empty());
    assert_eq!(list.silent, [name("two")]);
    let query = LogsQuery { env: Some(api.env()), node: Some(ONE), ..LogsQuery::default() };
    let log = api.owner().logs(&name("main"), InstanceId::from_u128(77), query).await.map(drop);
    assert_eq!(refusal(log).code, Code::NotFound);
}

#[tokio::test]
async fn node_lists_no_logs_of_other_nodes_or_environments() {
    let (api, own) = placed().await;
    let elsewhere = api.place(TWO).await;
    let mut messages = agent_messages(&api).await;
    let removed = InstanceId::from_u128(77);
    let rows = [
        (own, api.env()),
        (elsewhere, api.env()),
        (removed, api.env()),
        (InstanceId::from_u128(78), EnvId::from_u128(78)),
    ];
    let rows = rows.map(|(instance, env)| {
        json!({ "instance": instance, "env": env, "process": "web", "began": START, "runs": 1, "running": true })
    });
    let agent = async {
        let request = log_request(&mut messages).await;
        let body = futures_util::stream::iter([Bytes::from(json!(rows).to_string())]);
        api.node(NODE_ONE).answer_logs(request.ask, body).await.expect("read");
    };
    let owner = api.owner();
    let (list, ()) = tokio::join!(owner.read(routes::ENV_LOGS, SHOP_PROD), agent);
    let list = list.expect("a list");
    let listed: BTreeMap<InstanceId, bool> = list.rows.iter().map(|row| (row.instance, row.gone)).collect();
    assert_eq!(listed, BTreeMap::from([(own, false), (removed, true)]));
}

#[tokio::test]
async fn instance_of_another_tenant_looks_like_one_that_does_not_exist() {
    let (api, foreign) = placed().await;
    let mut request = shop(IMAGE);
    request.env = name("staging");
    request.manifest.routes.clear();
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    let state = api.core.state();
    let (env, staging) = state.envs.iter().find(|(_, env)| env.name == name("staging")).expect("created");
    let deploy = staging.target().expect("a deploy");
    let allocate = InstanceCommand::Allocate { env: *env, process: name("web"), deploy, node: ONE };
    api.submit(Command::Instance(allocate)).await;
    let tenant = api.client(&secret_on(&api, TokenRole::Developer, &["env:main/shop/staging"]).await);
    let query = LogsQuery { env: Some(*env), node: Some(ONE), ..LogsQuery::default() };
    for instance in [foreign, InstanceId::from_u128(77)] {
        // Both requests get as far as the agent, which is not connected.
        let log = tenant.logs(&name("main"), instance, query.clone()).await.map(drop);
        assert_eq!(refusal(log).code, Code::Unavailable);
    }
}
