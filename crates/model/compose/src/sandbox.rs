//! `read_only`, `cap_drop`, `cap_add` and `networks` become the `sandbox` of a process.

use crate::{
    Translator, name_of, passwords::has_word, project::Project, toml_tree::Toml, translated_service::Service,
    untranslated_keys::POWER, yaml::Node,
};
use holdfast_types::manifest::CAPABILITIES;
use std::collections::BTreeSet;

/// Capabilities that programs ask for to tune themselves, and run without.
const OPTIONAL: &str = "SYS_NICE IPC_LOCK SYS_RESOURCE NET_RAW MKNOD DAC_READ_SEARCH";

impl Translator<'_> {
    pub(crate) fn translate_sandbox(&mut self, project: &Project, node: &Node, service: &mut Service) {
        let mut table = Vec::new();
        if node.get("read_only").is_some_and(Node::is_true) {
            table.push(("read_only", Toml::raw(true)));
        }
        if let Some(kept) = self.kept_capabilities(node) {
            table.push(("capabilities", Toml::List(kept.into_iter().map(Toml::text).collect())));
        }

        // Networks that all services share keep none apart.
        let networks = networks_of(node);
        let all: Vec<_> = project.services.iter().map(|(_, other)| networks_of(other)).collect();
        if all.iter().any(|one| all.iter().any(|other| one.is_disjoint(other))) {
            table.push((
                "networks",
                Toml::List(networks.iter().map(|name| Toml::text(name_of(name))).collect()),
            ));
        }
        if networks.iter().all(|name| is_internal(project, name)) {
            table.push(("internal", Toml::raw(true)));
        }

        if !table.is_empty() {
            service.set("sandbox", Toml::table(table), &node.at);
        }
    }

    /// Says what a project cannot have of its networks.
    pub(crate) fn note_networks(&mut self, project: &Project) {
        for (name, network) in project.root.entries_of("networks") {
            if network.get("external").is_some_and(|external| external.text().is_none() || external.is_true())
            {
                let text = format!(
                    "no other app is on the network {name}; to let one connect, use network.allow_from"
                );
                self.note(&network.at, text);
            }
            if network.get("ipam").is_some() {
                self.note(&network.at, "`ipam` is left out: Holdfast assigns addresses");
            }
        }
    }

    /// The capabilities that a service keeps, unless it keeps all that instances get. `cap_add` wins over `cap_drop`.
    fn kept_capabilities(&mut self, node: &Node) -> Option<Vec<&'static str>> {
        let mut kept = BTreeSet::from(CAPABILITIES);
        for item in node.items_of("cap_drop") {
            let name = self.capability(item);
            kept.retain(|capability| name != "ALL" && name != *capability);
        }

        for item in node.items_of("cap_add") {
            let name = self.capability(item);
            match CAPABILITIES.into_iter().find(|capability| *capability == name) {
                Some(capability) => _ = kept.insert(capability),
                None if has_word(OPTIONAL, &name) => {
                    self.note(
                        &item.at,
                        format!("the capability {name} is not granted; most programs run without it"),
                    );
                }
                None => self.refuse(&item.at, format!("the capability {name} {POWER}")),
            }
        }
        (kept.len() < CAPABILITIES.len()).then(|| kept.into_iter().collect())
    }

    fn capability(&mut self, item: &Node) -> String {
        self.plain_text(item).unwrap_or_default().to_uppercase().trim_start_matches("CAP_").to_owned()
    }
}

/// The networks of a service. One that names none is on `default`.
fn networks_of(service: &Node) -> BTreeSet<&str> {
    let named: BTreeSet<&str> =
        service.entries_of("networks").iter().map(|(name, _)| name.as_str()).collect();
    if named.is_empty() { ["default"].into() } else { named }
}

fn is_internal(project: &Project, name: &str) -> bool {
    let declared = project.root.get("networks").and_then(|networks| networks.get(name));
    declared.and_then(|network| network.get("internal")).is_some_and(Node::is_true)
}
