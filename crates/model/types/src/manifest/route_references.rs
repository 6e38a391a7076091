//! `${routes.PROCESS.url}`, `${routes.PROCESS.host}` and `${routes.PROCESS.port}` in the texts of a manifest. A server
//! fills them in when it drafts a release, so nodes never see them.
//!
//! Any other text stays, also one that names no process: manifests from before had it literally. There is no escape,
//! because `deploy --image` drafts a filled manifest again.

use super::{Manifest, Process, Route, RouteMode, check::Errors};
use crate::{HostName, HostPattern, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const OPEN: &str = "${routes.";
/// References in a manifest. Each makes its release larger by up to the length of a host name.
const REFERENCES_MAX: usize = 512;

/// Where visitors reach a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteUrl {
    /// The URL without a path, as in `https://shop.example.com`.
    pub url: String,
    /// The host name in that URL.
    pub host: HostName,
}

/// The URL of each process that has one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteUrls {
    /// By the name of the process.
    pub processes: BTreeMap<Name, RouteUrl>,
}

impl RouteUrls {
    /// Replaces the references to these URLs and their hosts in a text.
    pub fn fill(&self, text: &str) -> String {
        let mut text = text.to_owned();
        if !has_route_reference(&text) {
            return text;
        }

        for (name, RouteUrl { url, host }) in &self.processes {
            text = text.replace(&format!("{OPEN}{name}.url}}"), url);
            text = text.replace(&format!("{OPEN}{name}.host}}"), host.as_str());
        }
        text
    }
}

/// Whether a text has the beginning of a reference to a route.
pub fn has_route_reference(text: &str) -> bool {
    text.contains(OPEN)
}

/// The text that stands for the port behind the route of a process.
pub fn port_reference(process: &str) -> String {
    format!("{OPEN}{process}.port}}")
}

impl Process {
    /// Whether it declares no port, and a variable refers to one. A server may then give it the port of its image.
    pub(super) fn may_get_port_of_image(&self) -> bool {
        self.ports.is_empty()
            && self.env.values().any(|text| has_route_reference(text) && text.contains(".port}"))
    }
}

impl Manifest {
    /// The place of each text that has the form of a reference, with the name in it.
    pub fn route_references(&self) -> impl Iterator<Item = (String, Name)> {
        self.templates().flat_map(|(path, text)| {
            text.split(OPEN).skip(1).filter_map(move |rest| {
                let (name, key) = rest.split_once('.')?;
                if !["url}", "host}", "port}"].iter().any(|known| key.starts_with(known)) {
                    return None;
                }
                Some((path.clone(), name.parse().ok()?))
            })
        })
    }

    /// The URLs of the processes whose route has its host.
    pub fn route_urls(&self, url_of: impl Fn(&HostName) -> String) -> RouteUrls {
        let mut urls = RouteUrls::default();
        for name in self.processes.keys() {
            if let Some(host) = self.referenced_route(name).and_then(|route| route.host.as_ref()?.exact()) {
                urls.processes.insert(name.clone(), RouteUrl { url: url_of(&host), host });
            }
        }
        urls
    }

    /// Replaces the references to processes whose route has its host.
    pub fn fill_route_references(&mut self, url_of: impl Fn(&HostName) -> String) {
        let urls = self.route_urls(url_of);
        for (_, process) in self.workloads_mut() {
            process.rewrite(|text| urls.fill(text));
        }
    }

    /// Replaces the references to the port of a process.
    pub(crate) fn fill_port_reference(&mut self, name: &Name, port: u16) {
        let reference = port_reference(name.as_str());
        for (_, process) in self.workloads_mut() {
            process.rewrite(|text| text.replace(&reference, &port.to_string()));
        }
    }

    /// Whether a text of the manifest refers to the port of this process.
    pub(crate) fn refers_to_port_of(&self, name: &Name) -> bool {
        let reference = port_reference(name.as_str());
        self.templates().any(|(_, text)| text.contains(&reference))
    }

    /// The first HTTP route of a process that is no wildcard.
    pub fn referenced_route(&self, process: &Name) -> Option<&Route> {
        self.routes.iter().find(|route| {
            route.leads_to(process)
                && route.mode() == RouteMode::Http
                && route.host.as_ref().and_then(HostPattern::wildcard_parent).is_none()
        })
    }

    pub(super) fn check_route_references(&self, errors: &mut Errors) {
        let all = self.route_references().filter(|(_, name)| self.processes.contains_key(name));
        for (index, (path, name)) in all.enumerate() {
            if index == REFERENCES_MAX {
                return errors.add(path, format!("expected at most {REFERENCES_MAX} references to routes"));
            }
            if self.referenced_route(&name).is_none() {
                let problem = format!(
                    "{name} has no URL: add an http route without a wildcard, as in [[routes]] process = \"{name}\", or \
                     use its private name, {name}"
                );
                errors.add(path, problem);
            }
        }
    }
}
