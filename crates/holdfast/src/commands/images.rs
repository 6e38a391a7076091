//! `images`

use crate::{
    context::Context,
    failure::Failure,
    output::{self, ago},
};
use api::{ImageNeed, ImageRow, NodeImages, routes};
use types::{ByteSize, Timestamp};

/// Lists the images of all nodes, or of one.
pub async fn run(context: &Context, node: Option<&str>) -> Result<(), Failure> {
    let mut nodes = context.rows(routes::IMAGES, &[]).await?;
    nodes.retain(|row| node.is_none_or(|wanted| row.node.as_str() == wanted));
    if !context.form.is_text() {
        output::json(&nodes);
        return Ok(());
    }
    let now = context.client.time();
    let rows: Vec<Vec<String>> =
        nodes.iter().flat_map(|node| node.images.iter().map(|image| cells(node, image, now))).collect();
    let headings = ["NODE", "IMAGE", "DIGEST", "SIZE", "ONLY HERE", "NEEDED BY", "STARTED"];
    output::table(&headings, &rows, "no node has reported an image yet");
    for NodeImages { node, disk, unused, .. } in &nodes {
        let unused = match unused.bytes() {
            0 => String::new(),
            _ => {
                format!("; {} of that is unused and goes after a day, or when space is short", short(*unused))
            }
        };
        output::note(&format!("{node}: images take {}{unused}", short(*disk)));
    }
    Ok(())
}

fn cells(node: &NodeImages, image: &ImageRow, now: Timestamp) -> Vec<String> {
    let needed = match image.needed {
        ImageNeed::Runs => image.environments.join(","),
        ImageNeed::Rollback => "rollback".into(),
        ImageNeed::Unused => "-".into(),
    };
    vec![
        node.node.to_string(),
        image.reference.clone(),
        image.digest.hex().chars().take(12).collect(),
        short(image.size),
        short(image.own),
        needed,
        format!("{} ago", ago(image.used, now)),
    ]
}

/// In whole mebibytes, rounded up.
fn short(size: ByteSize) -> String {
    ByteSize::from_mib(size.bytes().div_ceil(1 << 20)).to_string()
}
