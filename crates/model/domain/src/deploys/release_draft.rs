//! The release that an apply asks for: its manifest, completed by the environment and the images.

use super::releases::ReleaseSpec;
use crate::{
    decide::Rejection,
    feature_gates::Feature,
    routes::{generated::Names, ports::EdgePorts},
    state::State,
};
use holdfast_types::{
    Name, OrgId,
    image::{Pins, ResolvedImage},
    manifest::{EnvLabel, HealthKind, Manifest, Route, RouteMode, RouteUrls, Scheme, removed_keys_warning},
};
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// A release before it is decided.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The manifest that is stored.
    pub declared: Manifest,
    /// The manifest that runs: with what its images supply, and with adopted volumes.
    pub manifest: Manifest,
    pub images: Pins,
    /// The settings that the user should add to the manifest.
    pub warnings: Vec<String>,
}

impl Draft {
    pub(crate) fn spec(&self) -> ReleaseSpec<'_> {
        ReleaseSpec { manifest: &self.manifest, images: &self.images }
    }

    /// The address of the release: SHA-256 over its declared manifest and the digests of its images.
    pub(crate) fn content_hash(&self) -> [u8; 32] {
        let manifest = serde_json::to_vec(&self.declared).expect("the keys of a manifest are texts");
        let mut hash = Sha256::new_with_prefix(manifest);
        self.images.all().for_each(|image| hash.update(image.pinned.digest.as_str()));
        hash.finalize().into()
    }
}

impl State {
    /// The release that a manifest with these images would be in an environment.
    ///
    /// # Errors
    /// The manifest is invalid, or leaves out what its images do not supply.
    pub fn draft(
        &self,
        org: OrgId,
        env: &Name,
        manifest: &Manifest,
        images: &Pins,
        ports: EdgePorts,
    ) -> Result<Draft, Rejection> {
        let names = Names::of(self, org, &manifest.app, env);
        let mut declared = self.with_ceilings(org, env, manifest);
        declared.fill_ports(images);

        let mut warnings = Vec::new();
        if !self.supports(Feature::V1_2) {
            warnings.extend(removed_keys_warning(&declared.remove_keys_of_1_2()));
        }
        for route in &mut declared.routes {
            warnings.extend(fill_mode(manifest, route));
        }
        declared.check()?;

        warnings.extend(names.fill(&mut declared, images, ports)?);
        let images = Pins::new(&declared, |name, _| Arc::new(ResolvedImage::clone(images.get(name))));
        let env_id = self.env_of(org, &EnvLabel { app: manifest.app.clone(), env: env.clone() });
        let manifest = self.with_adopted(env_id, declared.with_image_defaults(&images)?);
        Ok(Draft { manifest, declared, images, warnings })
    }

    /// The URLs that the processes of a valid manifest would have in an environment. A build needs them, so they do not
    /// depend on images.
    pub fn route_urls(&self, org: OrgId, env: &Name, manifest: &Manifest, ports: EdgePorts) -> RouteUrls {
        Names::of(self, org, &manifest.app, env).urls(manifest, ports)
    }
}

/// Gives a route without a mode the default one. Returns a warning if that is `http` and the port seems to speak TLS.
fn fill_mode(manifest: &Manifest, route: &mut Route) -> Option<String> {
    let has_http_keys = !route.path.is_root()
        || route.http != Default::default()
        || route.redirect_to.is_some()
        || route.basic_auth.is_some()
        || route.rules().is_new_in_1_1();
    let could_be_tls = route.mode.is_none() && !has_http_keys && !speaks_http(manifest, route);
    let tls_key = Route { mode: Some(RouteMode::Tls), ..route.clone() }.key();
    route.mode = Some(route.mode());

    if !could_be_tls || route.mode() != RouteMode::Http || !seems_to_speak_tls(manifest, route) {
        return None;
    }
    let key = tls_key?;
    Some(format!(
        "the route {key} is http by default, but its port seems to speak TLS: write mode = \"tls\" to pass TLS \
         through, or mode = \"http\" if the port speaks plain HTTP"
    ))
}

/// Whether the name, the number or the check of a route's port suggests TLS.
fn seems_to_speak_tls(manifest: &Manifest, route: &Route) -> bool {
    let Some(process) = manifest.process_of(route) else { return false };
    let port = match (&route.port, &process.ports[..]) {
        (Some(name), _) => name,
        (None, [only_port]) => &only_port.name,
        (None, _) => return false,
    };

    let check = process.health.as_ref().filter(|health| health.port.as_ref() == Some(port));
    matches!(port.as_str(), "https" | "tls")
        || matches!(process.port_number(port), Some(443 | 8443))
        || check.is_some_and(|health| health.kind == HealthKind::Tls || health.scheme == Scheme::Https)
}

/// Whether the port of a route names a version of HTTP, or is checked by plain HTTP.
fn speaks_http(manifest: &Manifest, route: &Route) -> bool {
    let (Some(process), Some(port)) = (manifest.process_of(route), &route.port) else {
        return false;
    };
    let check = process.health.as_ref().map(|health| (health.kind, health.scheme, health.port.as_ref()));
    process.port(port).is_some_and(|port| port.protocol.is_some())
        || check == Some((HealthKind::Http, Scheme::Http, Some(port)))
}
