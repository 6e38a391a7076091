//! The release that an apply asks for: its manifest, completed by the environment and the images.

use super::releases::ReleaseSpec;
use crate::{
    compat::Feature,
    rejection::Rejection,
    routes::{generated::Names, ports::EdgePorts},
    state::State,
};
use holdfast_types::{
    EnvId, Name, OrgId,
    image::{Pins, ResolvedImage},
    manifest::{HealthKind, Manifest, Route, RouteMode, Scheme},
};
use std::sync::Arc;

/// A release before it is decided.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The manifest that is stored.
    pub declared: Manifest,
    /// The manifest that runs: with what its images supply.
    pub manifest: Manifest,
    pub images: Pins,
    /// What the user should write down.
    pub warnings: Vec<String>,
}

impl Draft {
    pub(crate) fn spec(&self) -> ReleaseSpec<'_> {
        ReleaseSpec { manifest: &self.manifest, images: &self.images }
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
        let app = self.app_names.get(&(org, declared.app.clone()));
        let env = app.and_then(|app| self.env_names.get(&(*app, env.clone()))).copied();
        let routes = declared.routes.iter_mut();
        let mut warnings: Vec<String> =
            routes.filter_map(|route| self.fill_mode(env, manifest, route)).collect();
        declared.check()?;
        warnings.extend(names.fill(&mut declared, images, ports)?);
        let ids = env.and_then(|id| self.envs.get(&id)).into_iter().flat_map(|env| &env.releases);
        let releases = ids.filter_map(|id| self.releases.get(id));
        let earlier = releases.flat_map(|release| release.images.all());
        let unchecked: Vec<_> = earlier.filter(|it| it.defaults.health.is_none()).collect();
        let images = Pins::new(&declared, |name, _| {
            let mut image = ResolvedImage::clone(images.get(name));
            // An image that was deployed before its check was read stays without it: else a change to one process
            // would replace the others.
            if !self.supports(Feature::ImageDefaults)
                || unchecked.iter().any(|it| it.pinned.digest == image.pinned.digest)
            {
                image.defaults.health = None;
            }
            Arc::new(image)
        });
        Ok(Draft { manifest: declared.with_image_defaults(&images)?, declared, images, warnings })
    }

    /// Gives a route without a mode the default one. That was `tls` once, unless its port was known to speak HTTP. So
    /// such a route that is deployed as `tls` stays so, with a warning.
    fn fill_mode(&self, env: Option<EnvId>, manifest: &Manifest, route: &mut Route) -> Option<String> {
        let has_http_keys =
            !route.path.is_root() || route.http != Default::default() || route.redirect_to.is_some();
        let could_be_tls = route.mode.is_none() && !has_http_keys && !speaks_http(manifest, route);
        let key = Route { mode: Some(RouteMode::Tls), ..route.clone() }.key();
        let key = key.filter(|_| could_be_tls && route.mode() == RouteMode::Http);
        let deployed = key.as_ref().and_then(|key| self.routes.get(self.route_keys.get(key)?));
        let stays = deployed.is_some_and(|deployed| Some(deployed.env) == env);
        route.mode = Some(if stays { RouteMode::Tls } else { route.mode() });
        let key = key?;
        if stays {
            return Some(format!(
                "the route {key} stays tls, as it is deployed, but the default is http: write mode = \"tls\" to keep it, \
                 or mode = \"http\" to change it"
            ));
        }
        seems_to_speak_tls(manifest, route).then(|| {
            format!(
                "the route {key} is http by default, but its port seems to speak TLS: write mode = \"tls\" to pass TLS \
                 through, or mode = \"http\" if the port speaks plain HTTP"
            )
        })
    }
}

/// Whether the name, the number or the check of a route's port suggests TLS.
fn seems_to_speak_tls(manifest: &Manifest, route: &Route) -> bool {
    let Some(process) = manifest.process_of(route) else { return false };
    let only = process.ports.first().filter(|_| process.ports.len() == 1).map(|port| &port.name);
    let Some(port) = route.port.as_ref().or(only) else { return false };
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
