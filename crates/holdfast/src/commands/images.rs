//! `images`

use crate::{context::Context, failure::Failure, output};
use holdfast_api::{NodeImages, routes, whole_mib};

/// Lists the images of all nodes, or of one.
pub async fn run(context: &Context, node: Option<&str>) -> Result<(), Failure> {
    let mut nodes = context.rows(routes::IMAGES, &[]).await?;
    nodes.retain(|row| node.is_none_or(|wanted| row.node.as_str() == wanted));
    if !context.form.is_text() {
        output::json(&nodes);
        return Ok(());
    }
    let rows: Vec<_> = nodes.iter().flat_map(NodeImages::rows).collect();
    output::table_of(&rows, context.client.time());
    for NodeImages { node, disk, unused, .. } in &nodes {
        let unused = match unused.bytes() {
            0 => String::new(),
            _ => {
                format!(
                    "; {} of that is unused and is deleted after a day, or when space is short",
                    whole_mib(*unused)
                )
            }
        };
        output::note(&format!("{node}: images use {}{unused}", whole_mib(*disk)));
    }
    Ok(())
}
