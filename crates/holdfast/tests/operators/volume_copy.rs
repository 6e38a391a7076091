//! Copies of volumes where there are several servers: the agent comes to the one that the client has asked.

use crate::operators::{
    dropped_connections::{apply, image},
    logs::agent,
    loopback_cluster::{LoopbackCluster, TIMEOUT},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use holdfast_api::{
    ClientError, Code, NodeClient, NodeMessage,
    copy::{self, CopyQuery, Direction, Frame},
};
use holdfast_testkit::wait_for;
use holdfast_types::{
    ByteSize, Generation,
    plan::{Lease, NodeRole},
    plan_lineage::Held,
    volume::NodeVolumes,
};
use std::time::Duration;
use tokio::sync::mpsc;

async fn lives(agent: NodeClient) {
    let lease = Lease {
        role: NodeRole::Agent,
        generation: Generation::ZERO,
        held: None,
        pressure: None,
        running: Vec::new(),
        notes: Default::default(),
        draining: Vec::new(),
        ports: Default::default(),
        images: None,
        volumes: Some(NodeVolumes { room: ByteSize::from_mib(1024), ..NodeVolumes::default() }),
    };
    loop {
        let _again_soon = agent.renew(&lease).await;
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

/// A volume whose files are their paths, and that takes only such files. For `broken` its answer has no last frame.
async fn copies(agent: NodeClient) {
    loop {
        let mut messages = Box::pin(stream::iter(agent.agent_stream(Held::default()).await).flatten());
        while let Some(Ok(message)) = messages.next().await {
            let NodeMessage::Copy(ask) = message else { continue };
            let path = ask.path.clone();
            let frames = match ask.direction {
                _ if path == "broken" => stream::once(async { Bytes::from_static(&[0, 0, 0, 0, 0]) }).boxed(),
                Direction::Out => copy::produce(move |to| to.write_all(path.as_bytes())).boxed(),
                Direction::In => {
                    // The server passes the input on once the answer has begun.
                    let ((outcome, frames), agent, ask) = (mpsc::channel(1), agent.clone(), ask.clone());
                    tokio::spawn(async move {
                        let input = agent.copy_input(&ask).await.expect("the client waits");
                        let stored = copy::consume(input, move |from| expect(from, &path)).await;
                        outcome.send(stored.map_or_else(Frame::Failed, |()| Frame::End)).await
                    });
                    copy::encode(frames).boxed()
                }
            };
            let _client_may_be_gone = agent.answer_copy(&ask, frames).await;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn expect(from: &mut dyn std::io::Read, text: &str) -> std::io::Result<()> {
    if std::io::read_to_string(from)? == text { Ok(()) } else { Err(std::io::Error::other("other content")) }
}

#[test]
fn volume_copy_works_through_any_server() {
    let cluster = LoopbackCluster::of(2);
    cluster.block(async {
        let agent = agent(&cluster).await;
        drop((holdfast_rt::spawn(lives(agent.clone())), holdfast_rt::spawn(copies(agent))));
    });
    apply(&cluster, &image(cluster.dir()), "64Mi");
    let create = ["volumes", "create", "data", "--size", "16Mi", "--no-wait", "--server", &cluster.url(0)];
    wait_for("a node with room", TIMEOUT, || cluster.cli(&create).executed().ok()).expect("a volume");

    let volume: holdfast_api::operation::PathParams<'_> = &[&"main", &"shop", &"prod", &"data"];
    let query = |path: &str| CopyQuery { path: path.into(), keep_owners: false };
    let out = |at, path: &'static str| {
        cluster.block(async {
            let frames = cluster.client(at).copy_out(volume, &query(path)).await;
            copy::consume(frames.map_err(|error| error.to_string())?, move |from| expect(from, path)).await
        })
    };
    let into = |at, path| {
        let frames = copy::produce(|to| to.write_all(b"a file"));
        cluster
            .block(cluster.client(at).copy_in(volume, &query(path), frames))
            .map_err(|error: ClientError| error.code())
    };
    for at in [0, 1] {
        wait_for("the agent to answer", TIMEOUT, || out(at, "a file").ok()).expect("a copy");
        assert_eq!(into(at, "a file"), Ok(()), "server {at}");
        assert_eq!(into(at, "another"), Err(Some(Code::VolumeFailed)));
        assert_eq!(into(at, "broken"), Err(Some(Code::UnknownOutcome)));
        assert!(out(at, "broken").is_err_and(|why| why.contains("ended unexpectedly")));
    }
}
