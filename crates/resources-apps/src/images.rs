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
    Ok(read.page(reported.iter().filter_map(|(id, stored)| {
        let name = &state.nodes.get(id)?.name;
        let plan = node_plan(state, &identity, *id)?;
        Some((name.to_string(), row(name.clone(), stored, &plan)))
    })))
}

fn row(node: Name, stored: &StoredImages, plan: &NodePlan) -> NodeImages {
    let mut running = BTreeMap::<&Digest, BTreeSet<String>>::new();
    for spec in plan.instances.values().map(|planned| &planned.spec) {
        running.entry(&spec.image.digest).or_default().insert(format!("{}/{}", spec.app, spec.env));
    }
    let image = |image: &StoredImage| {
        let environments: Vec<String> = running.get(&image.digest).into_iter().flatten().cloned().collect();
        let needed = match (environments.is_empty(), plan.kept_images.contains(&image.digest)) {
            (false, _) => ImageNeed::Runs,
            (true, true) => ImageNeed::Rollback,
            (true, false) => ImageNeed::Unused,
        };
        let StoredImage { reference, digest, size, own, used } = image.clone();
        ImageRow { reference, digest, size, own, needed, environments, used }
    };
    let images: Vec<ImageRow> = stored.images.iter().map(image).collect();
    let unused = images.iter().filter(|image| image.needed == ImageNeed::Unused);
    let unused = ByteSize::from_bytes(unused.map(|image| image.own.bytes()).sum());
    NodeImages { node, disk: stored.disk, unused, images }
}
