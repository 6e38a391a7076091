//! Follows a namespace at the servers that it is given:
//! `HOLDFAST_TOKEN=… cargo run -p holdfast-client --example follow -- URL URL`

use holdfast_client::{Client, Platform, Remote, Settings, api};
use tokio_util::sync::CancellationToken;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let org = "main".parse()?;
    let namespace = "shop/prod".parse()?;
    let token = std::env::var("HOLDFAST_TOKEN").ok();
    let clients = std::env::args().skip(1).map(|url| api::Client::new(&url, token.clone()));
    let servers = Remote::each(clients.collect::<Result<Vec<_>, _>>()?, &org, &namespace);

    // The copy in this directory is there when no server is.
    let settings = Settings { cache: Some("/var/tmp/shop".into()), ..Settings::new(org, namespace) };
    let (client, config) = Client::open(settings, servers, Platform::default())?;
    let end = CancellationToken::new();
    tokio::spawn(client.run(end.clone()));
    config.ready().await;

    let mut changes = config.changes();
    // Never waits for a server; `source` says where the value comes from.
    let pool = config.get::<u32>("db/pool")?;
    println!("{} connections ({})", pool.value, pool.source);
    // Each change once and in order, until `end` is cancelled.
    while let Some(change) = changes.next().await {
        println!("event {} changed {} values", change.event, change.keys.len());
    }
    Ok(())
}
