//! Logs where there are several servers: an agent is connected to one of them, and people ask any.

use crate::operators::{
    dropped_connections::{apply, image},
    loopback_cluster::{LoopbackCluster, TIMEOUT, new_request_id},
};
use futures_util::StreamExt;
use holdfast_api::{ClientError, EnrolRequest, JoinTokenRequest, LogsQuery, NodeClient, NodeMessage, routes};
use holdfast_testkit::wait_for;
use holdfast_types::{
    ByteSize, DurationMs, Generation, InstanceId, MilliCpu, Name,
    plan::{Capacity, Lease, NodeRole},
    plan_lineage::Held,
};
use std::time::Duration;

const LINE: &str = "it is said on the node\n";
const LOG: &[&[u8]] = &[LINE.as_bytes()];

pub fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

/// Makes an agent of this process, which runs nothing and is only asked, by the first server.
pub async fn agent(cluster: &LoopbackCluster) -> NodeClient {
    agent_named(cluster, "somewhere").await
}

pub async fn agent_named(cluster: &LoopbackCluster, node: &str) -> NodeClient {
    let life = JoinTokenRequest { expires_in: DurationMs::from_secs(600) };
    let made =
        cluster.client(0).write(routes::JOIN_TOKENS, &[], new_request_id(), &life).await.expect("a secret");
    let request = EnrolRequest {
        host_networks: None,
        join_token: made.result.secret.expect("its secret"),
        name: name(node),
        roles: vec![NodeRole::Agent],
        capacity: Capacity { memory: ByteSize::from_mib(1024), cpu: MilliCpu::new(1000) },
        labels: Default::default(),
        credential: None,
    };
    let enrolled = NodeClient::enrol(&cluster.url(0), new_request_id(), &request).await.expect("enrolled");
    NodeClient::new(&cluster.url(0), &enrolled.credential).expect("a client")
}

pub async fn lives(agent: NodeClient) {
    loop {
        let lease = Lease {
            role: NodeRole::Agent,
            generation: Generation::ZERO,
            held: None,
            pressure: None,
            running: Vec::new(),
            notes: std::collections::BTreeMap::new(),
            draining: Vec::new(),
            ports: Default::default(),
            images: None,
            volumes: None,
        };
        let _again_soon = agent.renew(&lease).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Answers each ask with this, in such pieces.
pub async fn answers(agent: NodeClient, chunks: &'static [&'static [u8]]) {
    loop {
        if let Ok(messages) = agent.agent_stream(Held::default()).await {
            let mut messages = Box::pin(messages);
            while let Some(Ok(message)) = messages.next().await {
                if let NodeMessage::Logs(ask) = message {
                    let text = futures_util::stream::iter(chunks.iter().map(|piece| (*piece).into()));
                    let _reader_may_be_gone = agent.answer_logs(ask.ask, text).await;
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The app's instance.
pub fn placed(cluster: &LoopbackCluster) -> InstanceId {
    let (org, app, env) = (name("main"), name("shop"), name("prod"));
    let first = || {
        let rows = cluster.block(cluster.client(0).rows(routes::INSTANCES, &[&org, &app, &env])).ok()?;
        Some(rows.first()?.id)
    };
    wait_for("an instance to be placed", TIMEOUT, first).expect("placed")
}

#[test]
fn logs_are_readable_through_any_server() {
    let cluster = LoopbackCluster::of(2);
    let image = image(cluster.dir());
    cluster.block(async {
        let agent = agent(&cluster).await;
        drop((holdfast_rt::spawn(lives(agent.clone())), holdfast_rt::spawn(answers(agent, LOG))));
    });
    apply(&cluster, &image, "64Mi");
    let (org, instance) = (name("main"), placed(&cluster));
    let read = |at: usize, follow: bool| {
        cluster.block(async {
            let query = LogsQuery { follow, ..LogsQuery::default() };
            let mut pieces = Box::pin(cluster.client(at).logs(&org, instance, query).await?);
            let mut text = Vec::new();
            while let Some(piece) = pieces.next().await {
                text.extend_from_slice(&piece?);
            }
            Ok::<_, ClientError>(String::from_utf8(text).expect("text"))
        })
    };
    for at in [0, 1] {
        let text = wait_for("the agent to answer", TIMEOUT, || read(at, false).ok());
        assert_eq!(text.expect("a log"), LINE, "server {at}");
    }
    // What has no end is told by the server that has the agent, and the other one names it.
    match read(1, true).expect_err("it cannot go on for ever") {
        ClientError::Problem(problem) => {
            assert!(problem.hint.as_ref().is_some_and(|hint| hint.contains(&cluster.url(0))), "{problem:?}");
        }
        other => panic!("{other:?}"),
    }
}
