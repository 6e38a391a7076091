//! Logs with several servers: the agent is connected to one, and clients may call any.

use crate::loopback::{LoopbackCluster, fake_agent::FakeAgent, name, shop};
use futures_util::StreamExt;
use holdfast_api::{ClientError, LogsQuery};
use holdfast_testkit::cluster::retry;

const LINE: &str = "a line from the node\n";
const LOG: &[&[u8]] = &[LINE.as_bytes()];

#[test]
fn logs_are_readable_through_any_server() {
    let cluster = LoopbackCluster::of(2);
    FakeAgent::start(&cluster, "somewhere").serve_logs(&cluster, LOG);
    shop::apply(&cluster);
    let org = name("main");
    let instance = shop::instance(&cluster);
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
    for (at, follow) in [(0, false), (1, false), (0, true), (1, true)] {
        let text = retry("the agent to answer", || read(at, follow));
        assert_eq!(text, LINE, "server {at}, follow: {follow}");
    }
}
