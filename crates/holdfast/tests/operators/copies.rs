//! Copies of volumes where there are several servers: the agent comes to the one that the client has asked.

use crate::operators::{
    cut::{apply, image},
    logs::agent,
    scene::{SOON, Scene},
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
    history::Held,
    plan::{Lease, NodeRole},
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
fn a_volume_is_copied_at_any_server_though_its_agent_is_connected_to_another() {
    let scene = Scene::of(2);
    scene.block(async {
        let agent = agent(&scene).await;
        drop((holdfast_rt::spawn(lives(agent.clone())), holdfast_rt::spawn(copies(agent))));
    });
    apply(&scene, &image(scene.dir()), "64Mi");
    let create = ["volumes", "create", "data", "--size", "16Mi", "--no-wait", "--server", &scene.url(0)];
    wait_for("a node with room", SOON, || scene.cli(&create).executed().ok()).expect("a volume");

    let volume: holdfast_api::operation::PathParams<'_> = &[&"main", &"shop", &"prod", &"data"];
    let query = |path: &str| CopyQuery { path: path.into(), keep_owners: false };
    let out = |at, path: &'static str| {
        scene.block(async {
            let frames = scene.client(at).copy_out(volume, &query(path)).await;
            copy::consume(frames.map_err(|error| error.to_string())?, move |from| expect(from, path)).await
        })
    };
    let into = |at, path| {
        let frames = copy::produce(|to| to.write_all(b"a file"));
        scene
            .block(scene.client(at).copy_in(volume, &query(path), frames))
            .map_err(|error: ClientError| error.code())
    };
    for at in [0, 1] {
        wait_for("the agent to answer", SOON, || out(at, "a file").ok()).expect("a copy");
        assert_eq!(into(at, "a file"), Ok(()), "server {at}");
        assert_eq!(into(at, "another"), Err(Some(Code::VolumeFailed)));
        assert_eq!(into(at, "broken"), Err(Some(Code::UnknownOutcome)));
        assert!(out(at, "broken").is_err_and(|why| why.contains("broke off")));
    }
}
