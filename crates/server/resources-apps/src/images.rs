//! Images on the disks of nodes, and what each is needed for.

use holdfast_api::{ImageNeed, ImageRow, NodeImages, Page};
use holdfast_domain::node_plans::node_plan;
use holdfast_server_http::{Read, Result};
use holdfast_types::{
    ByteSize, Digest, Name,
    plan::{NodePlan, StoredImage, StoredImages},
};
use std::collections::{BTreeMap, BTreeSet};

/// `GET /v1/images`: of the nodes that have reported theirs.
pub(crate) async fn list(read: Read, (): ()) -> Result<Page<NodeImages>> {
    let state = &read.state;
    let core = &read.http.core;
    let reported = core.heartbeats().images();
    let identity = core.cluster_id();

    let rows = reported.iter().filter_map(|(id, stored)| {
        let name = &state.nodes.get(id)?.name;
        let plan = node_plan(state, &identity, *id)?;
        Some((name.to_string(), row(name.clone(), stored, &plan)))
    });
    Ok(read.page(rows))
}

fn row(node: Name, stored: &StoredImages, plan: &NodePlan) -> NodeImages {
    let mut running = BTreeMap::<&Digest, BTreeSet<String>>::new();
    for spec in plan.instances.values().map(|planned| &planned.spec) {
        running.entry(&spec.image.digest).or_default().insert(format!("{}/{}", spec.app, spec.env));
    }

    let mut images = Vec::new();
    for image in stored.images.iter() {
        let environments: Vec<String> = running.get(&image.digest).into_iter().flatten().cloned().collect();
        let needed = if !environments.is_empty() {
            ImageNeed::Runs
        } else if plan.kept_images.contains(&image.digest) {
            ImageNeed::Rollback
        } else {
            ImageNeed::Unused
        };
        let StoredImage { reference, digest, size, own, used } = image.clone();
        images.push(ImageRow { reference, digest, size, own, needed, environments, used });
    }

    let unused_images = images.iter().filter(|image| image.needed == ImageNeed::Unused);
    let unused = ByteSize::from_bytes(unused_images.map(|image| image.own.bytes()).sum());
    NodeImages { node, disk: stored.disk, unused, images }
}
