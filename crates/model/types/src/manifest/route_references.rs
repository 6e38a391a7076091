//! `${routes.PROCESS.url}` and `${routes.PROCESS.host}` in the texts of a manifest. A server fills them in when it drafts
//! a release, so nodes never see them.
//!
//! Any other text stays, also one that names no process: manifests from before had it literally. There is no escape,
//! because `deploy --image` drafts a filled manifest again.

use super::{Manifest, Route, RouteMode, check::Errors};
use crate::{HostName, HostPattern, Name};

const OPEN: &str = "${routes.";
/// References in a manifest. Each makes its release larger by up to the length of a host name.
const REFERENCES_MAX: usize = 512;

impl Manifest {
    /// The place of each text that has the form of a reference, with the name in it.
    pub fn route_references(&self) -> impl Iterator<Item = (String, Name)> {
        self.templates().flat_map(|(path, text)| {
            text.split(OPEN).skip(1).filter_map(move |rest| {
                let (name, key) = rest.split_once('.')?;
                if !key.starts_with("url}") && !key.starts_with("host}") {
                    return None;
                }
                Some((path.clone(), name.parse().ok()?))
            })
        })
    }

    /// Replaces the references to processes whose route has its host.
    pub fn fill_route_references(&mut self, url_of: impl Fn(&HostName) -> String) {
        let mut values = Vec::new();
        for name in self.processes.keys() {
            if let Some(host) = self.referenced_route(name).and_then(|route| route.host.as_ref()?.exact()) {
                values.push((format!("{OPEN}{name}.url}}"), url_of(&host)));
                values.push((format!("{OPEN}{name}.host}}"), host.to_string()));
            }
        }

        for (_, process) in self.workloads_mut() {
            process.rewrite(|text| {
                values.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
            });
        }
    }

    /// The first HTTP route of a process that is no wildcard.
    fn referenced_route(&self, process: &Name) -> Option<&Route> {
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
