//! Sends images from this machine to the cluster: what a manifest builds, `local:NAME`, and `oci:PATH`.
//!
//! ```text
//!   build ─► engine ─ export ─┐
//!                      oci: ──┴─► a configuration and layers ─ what the cluster lacks ─► holdfast.internal/ORG/APP@sha256:…
//! ```

mod build_engine;
mod layers;
mod push;

use crate::{
    args::YesArgs,
    context::Context,
    failure::Failure,
    manifest::{Build, Builds, LOCAL, absolute_reference},
    prompt::confirm,
};
use build_engine::Engine;
use holdfast_api::{Code, routes};
use holdfast_oci::{FetchError, ImageConfig, Login, Platform, Reference, RegistryAccess, Trust};
use holdfast_types::{
    Digest, Name,
    manifest::Manifest,
    registry::{CLUSTER_REGISTRY, Repository},
};
use push::{Blob, Target};
use std::{collections::BTreeMap, path::Path};

/// Sends the images of a manifest that are on this machine, and gives it their references in the cluster.
pub async fn send_all(
    context: &Context,
    manifest: &mut Manifest,
    builds: &Builds,
    home: &Path,
    yes: YesArgs,
) -> Result<(), Failure> {
    let mut sent = BTreeMap::new();
    for (_, reference) in manifest.images() {
        if !sent.contains_key(reference) {
            for name in builds.get(reference).into_iter().flat_map(Build::variables) {
                // The manifest may be a stranger's, and the build runs before the plan is shown.
                context.form.note(&format!("a build asks for ${name} of this machine"));
                confirm(yes, "give it?")?;
            }
            let new = send(context, &manifest.app, reference, builds.get(reference), home).await?;
            sent.insert(reference.to_owned(), new);
        }
    }
    let own =
        |reference: &str| sent.get(reference).cloned().unwrap_or_else(|| absolute_reference(reference, home));
    manifest.image.reference = own(&manifest.image.reference);
    for image in manifest.workloads_mut().filter_map(|(_, workload)| workload.image.as_mut()) {
        *image = own(image);
    }
    Ok(())
}

/// The reference by which the cluster finds an image, which is built and sent first if it is on this machine.
pub async fn send(
    context: &Context,
    app: &Name,
    reference: &str,
    build: Option<&Build>,
    home: &Path,
) -> Result<String, Failure> {
    let absolute = absolute_reference(reference, home);
    let local = reference.strip_prefix(LOCAL);
    let layout = match absolute.parse() {
        // An absolute path may mean the disks of the server and the hosts.
        Ok(Reference::Layout(layout)) if absolute != reference => Some(layout.path),
        Ok(Reference::Layout(layout)) if !context.client.is_local() && layout.path.exists() => {
            Some(layout.path)
        }
        _ => None,
    };
    if build.is_none() && local.is_none() && layout.is_none() {
        return Ok(as_cluster_names_it(context, absolute));
    }
    let repository = Repository { org: context.org.clone(), app: app.clone() };
    let pushed = context.client.read(routes::PUSHED_IMAGES, &[&repository.org, app]).await;
    let architecture = pushed.map_err(Failure::of_read)?.architecture;
    let target = Target { context, repository, platform: Platform { os: "linux".to_owned(), architecture } };
    let digest = match (layout, build) {
        (Some(dir), _) => send_layout(&target, &absolute, &dir).await?,
        (None, Some(build)) => {
            let engine = Engine::for_builds()?;
            let name = engine.build(&target, build, home)?;
            layers::send(&target, engine, &name).await?
        }
        (None, None) => {
            let name = local.unwrap_or(reference);
            layers::send(&target, Engine::with_image(name)?, name).await?
        }
    };
    Ok(target.repository.reference(&digest))
}

/// `SERVER/ORG/APP:TAG`, as it was given to `docker push`, is an image in the cluster.
fn as_cluster_names_it(context: &Context, reference: String) -> String {
    let named = context.servers();
    let learned = context.client.learned().unwrap_or_default();
    let is_server = |registry: &str| {
        let urls = named.split(',').chain(learned.iter().map(String::as_str));
        urls.filter_map(|url| url.split_once("://")?.1.split(['/', '#']).next()).any(|host| host == registry)
    };
    match reference.split_once('/') {
        Some((registry, path)) if is_server(registry) => format!("{CLUSTER_REGISTRY}/{path}"),
        _ => reference,
    }
}

/// Sends the image of an OCI layout as it is, so it keeps its digest.
async fn send_layout(target: &Target<'_>, reference: &str, dir: &Path) -> Result<Digest, Failure> {
    let failed = |error: FetchError| {
        let is_missing = matches!(error, FetchError::NotFound { .. });
        let code = if is_missing { Code::ImageNotFound } else { Code::ImageInvalid };
        Failure::from(holdfast_api::Problem::new(code, error.to_string()))
    };
    let registries = holdfast_egress::Policy::default().into();
    let access = RegistryAccess { registries: &registries, trust: Trust::Trusted, login: Login::None };
    let found = holdfast_oci::resolve(reference, None, &target.platform, access).await.map_err(failed)?;
    let (manifest, bytes) = found.source.manifest(&found.pinned.digest).await.map_err(failed)?;
    let config = found.source.document(&manifest.config).await.map_err(failed)?;
    check(target, reference, &config, manifest.layers.len())?;
    let mut blobs = Vec::new();
    for descriptor in manifest.layers.into_iter().chain([manifest.config]) {
        // A link in a stranger's layout must not send other files of this machine.
        let below = Path::new("blobs/sha256").join(descriptor.digest.hex());
        blobs.push(Blob { descriptor, path: build_engine::inside(&dir.join(below), dir)? });
    }
    target.push(&blobs, bytes).await
}

/// Refuses an image that the hosts cannot run, before it is sent.
fn check(target: &Target<'_>, name: &str, config: &[u8], layers: usize) -> Result<ImageConfig, Failure> {
    ImageConfig::parse(config, layers, &target.platform).map_err(|why| {
        Failure::new(
            Code::ImageInvalid,
            format!("{name} cannot be used: {why}"),
            "image.build builds for the hosts",
        )
    })
}
