//! `holdfast layers`

use super::{short_ids::IdArg, volumes::copy};
use crate::{args::declarations::Uses, context::Context, failure::Failure, output};
use bytes::Bytes;
use clap::{Args, Subcommand};
use futures_util::Stream;
use holdfast_api::{
    ClientError, Code, routes,
    volume_copy::{self, LayerQuery},
};
use holdfast_types::InstanceId;
use serde_json::json;
use std::{io::Read, path::PathBuf, sync::mpsc};

/// A guest writes its listing itself, so it may be of any length.
const LISTING_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Subcommand)]
pub enum LayersVerb {
    /// List the layers that are kept
    #[command(add = Uses::READ | Uses::ENV)]
    List,
    /// List the files that an instance has written in a directory
    #[command(add = Uses::READ | Uses::ENV)]
    Ls(LayerArg),
    /// Copy files that an instance has written
    #[command(add = Uses::READ | Uses::ENV)]
    CopyOut {
        #[command(flatten)]
        from: LayerArg,
        /// A directory, which is created if necessary; or - for a tar archive on standard output
        #[arg(value_name = "DIR|-")]
        to: PathBuf,
    },
}

#[derive(Debug, Args)]
pub struct LayerArg {
    /// The instance, and a path as that instance saw it
    #[arg(value_name = "INSTANCE[:PATH]")]
    source: String,
    /// Read the files that the instance had before failed starts gave it a fresh layer
    #[arg(long)]
    before_reset: bool,
}

/// Runs a subcommand of `layers`.
pub async fn run(context: &Context, verb: Option<LayersVerb>) -> Result<(), Failure> {
    match verb.unwrap_or(LayersVerb::List) {
        LayersVerb::List => {
            let rows = context.rows(routes::LAYERS, &context.environment()?.names()).await?;
            output::rows(context.form, &rows, context.client.time());
            if !rows.is_empty() {
                context.form.note("To see what one has: holdfast layers ls INSTANCE");
            }
            Ok(())
        }
        LayersVerb::Ls(layer) => list_files(context, &layer).await,
        LayersVerb::CopyOut { from, to } => {
            copy::check_destination(&to)?;
            let frames = read(context, &from, LayerQuery::default()).await?;
            copy::receive(
                context,
                frames,
                &from.source,
                &to,
                format!("holdfast layers ls {}", from.instance()),
            )
            .await
        }
    }
}

impl LayerArg {
    fn instance(&self) -> &str {
        self.source.split(':').next().unwrap_or_default()
    }
}

/// Finds the layer, and asks for its frames.
async fn read(
    context: &Context,
    layer: &LayerArg,
    query: LayerQuery,
) -> Result<impl Stream<Item = Result<Bytes, ClientError>> + Send + use<>, Failure> {
    let (name, path) = layer.source.split_once(':').unwrap_or((&layer.source, ""));
    let typed: IdArg<InstanceId> = name
        .parse()
        .map_err(|_| Failure::usage(format!("{name:?} is not an instance"), "holdfast layers"))?;

    let env = context.environment()?;
    let rows = context.rows(routes::LAYERS, &env.names()).await?;
    let known = async {
        let mut ids: Vec<InstanceId> = rows.iter().map(|row| row.instance).collect();
        ids.extend(context.rows(routes::INSTANCES, &env.names()).await?.iter().map(|row| row.id));
        ids.sort();
        ids.dedup();
        Ok(ids)
    };
    let id = typed.resolve("holdfast layers", known).await?;

    let row = rows.iter().find(|row| row.instance == id);
    let query = LayerQuery {
        path: path.to_owned(),
        before_reset: layer.before_reset,
        node: row.map(|row| row.node.clone()),
        release: row.map(|row| row.release),
        ..query
    };
    context.client.read_layer(&[&env.org, &env.app, &env.env, &id], &query).await.map_err(Failure::of_read)
}

async fn list_files(context: &Context, layer: &LayerArg) -> Result<(), Failure> {
    let frames = read(context, layer, LayerQuery { list: true, ..LayerQuery::default() }).await?;
    let (sender, listing) = mpsc::sync_channel(1);
    let received = volume_copy::consume(frames, move |from: &mut dyn Read| {
        sender.send(std::io::read_to_string(from.take(LISTING_BYTES_MAX))?).map_err(std::io::Error::other)
    });
    received.await.map_err(|why| Failure::new(Code::NotFound, why, "holdfast layers"))?;

    let listing = listing.recv().unwrap_or_default();
    let mut files = Vec::new();
    for (size, name) in listing.lines().filter_map(|line| line.trim_start().split_once("  ")) {
        files.push(json!({ "name": name, "bytes": size.parse::<u64>().ok() }));
    }
    context.form.result(&json!({ "files": files }), || {
        listing.lines().map(|line| output::plain(line).to_string()).collect::<Vec<_>>().join("\n")
    });
    Ok(())
}
