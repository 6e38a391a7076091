//! Volume copies with several servers: the agent connects to the server that the client called.

use crate::loopback::{LoopbackCluster, fake_agent::FakeAgent, shop};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use holdfast_api::{
    ClientError, Code, NodeClient, NodeMessage,
    volume_copy::{self, CopyQuery, Direction, Frame},
};
use holdfast_testkit::cluster::wait_some;
use holdfast_types::{ByteSize, plan_lineage::PlanVersion, volume::NodeVolumes};
use std::time::Duration;
use tokio::sync::mpsc;

/// Serves a fake volume in which a file's content must equal its path. For `broken`, omits the final frame.
async fn copies(agent: NodeClient) {
    loop {
        let mut messages = Box::pin(stream::iter(agent.agent_stream(PlanVersion::default()).await).flatten());
        while let Some(Ok(message)) = messages.next().await {
            let NodeMessage::Copy(request) = message else { continue };
            let path = request.path.clone();
            let frames = match request.direction {
                _ if path == "broken" => stream::once(async { Bytes::from_static(&[0, 0, 0, 0, 0]) }).boxed(),
                Direction::Out => volume_copy::produce(move |to| to.write_all(path.as_bytes())).boxed(),
                Direction::In => {
                    // The server forwards the input once the response has started.
                    let (outcome, frames) = mpsc::channel(1);
                    let agent = agent.clone();
                    let request = request.clone();
                    tokio::spawn(async move {
                        let input = agent.copy_input(&request).await.expect("the client waits");
                        let stored = volume_copy::consume(input, move |from| expect(from, &path)).await;
                        outcome.send(stored.map_or_else(Frame::Failed, |()| Frame::End)).await
                    });
                    volume_copy::encode(frames).boxed()
                }
            };
            let _client_may_be_gone = agent.answer_copy(&request, frames).await;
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
    let volumes = NodeVolumes { room: ByteSize::from_mib(1024), ..NodeVolumes::default() };
    cluster.spawn(copies(FakeAgent::with_volumes(&cluster, "somewhere", Some(volumes)).client));
    shop::apply(&cluster);
    let create = ["volumes", "create", "data", "--size", "16Mi", "--no-wait"];
    wait_some("a node with room", || cluster.cli(0, &create).executed().ok());

    let volume: holdfast_api::operation::PathParams<'_> = &[&"main", &"shop", &"prod", &"data"];
    let query = |path: &str| CopyQuery { path: path.into(), ..CopyQuery::default() };
    let out = |at, path: &'static str| {
        cluster.block(async {
            let frames = cluster.client(at).copy_out(volume, &query(path)).await;
            volume_copy::consume(frames.map_err(|error| error.to_string())?, move |from| expect(from, path))
                .await
        })
    };
    let into = |at, path| {
        let frames = volume_copy::produce(|to| to.write_all(b"a file"));
        cluster
            .block(cluster.client(at).copy_in(volume, &query(path), frames))
            .map_err(|error: ClientError| error.code())
    };
    for at in [0, 1] {
        wait_some("the agent to answer", || out(at, "a file").ok());
        assert_eq!(into(at, "a file"), Ok(()), "server {at}");
        assert_eq!(into(at, "another"), Err(Some(Code::VolumeFailed)));
        assert_eq!(into(at, "broken"), Err(Some(Code::UnknownOutcome)));
        assert!(out(at, "broken").is_err_and(|why| why.contains("ended unexpectedly")));
    }
}
