//! `images`

use super::short_ids;
use crate::{context::Context, failure::Failure, output};
use holdfast_api::{NodeImages, routes, whole_mib};

/// The digits that a table shows of a digest.
const DIGEST_DIGITS_MIN: usize = 12;

/// Lists the pushed images of an app.
pub async fn pushed(context: &Context) -> Result<(), Failure> {
    let pushed = context.read(routes::PUSHED_IMAGES, &[&context.org, &context.app()?]).await?;
    context.form.print(&pushed, || {
        output::table_of(&pushed.images, context.client.time());
        output::note(&format!(
            "These images use {} of {} on each server.",
            whole_mib(pushed.used),
            pushed.quota
        ));
    });
    Ok(())
}

/// Removes a pushed image of an app.
pub async fn remove(context: &Context, image: &str) -> Result<(), Failure> {
    let image = with_whole_digest(context, image).await?;
    let done =
        context.write(routes::PUSHED_IMAGE_REMOVE, &[&context.org, &context.app()?, &image], &()).await?;
    let summary = format!("Removed the image {}.", output::id(&image));
    super::write_progress::finish_with(context, None, done, &summary).await
}

/// A tag or a digest, of which the user may have typed only the first digits, as the table shows them.
async fn with_whole_digest(context: &Context, image: &str) -> Result<String, Failure> {
    if image.len() < DIGEST_DIGITS_MIN || !image.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(image.to_owned());
    }
    let pushed = context.read(routes::PUSHED_IMAGES, &[&context.org, &context.app()?]).await?;
    // The hash of a commit is a usual tag.
    if pushed.images.iter().any(|row| row.tags.iter().any(|tag| tag == image)) {
        return Ok(image.to_owned());
    }
    let digests =
        pushed.images.iter().map(|row| &row.digest).filter(|digest| digest.hex().starts_with(image));
    short_ids::only(image, digests.map(ToString::to_string).collect(), "holdfast images --pushed")
}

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
