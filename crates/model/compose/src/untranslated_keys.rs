//! Keys that are not translated: those that are needless or have no effect here, and those that are refused.

use crate::{
    Translator,
    passwords::has_word,
    yaml::{Node, Value},
};

/// Keys that are left out with a note, and why.
const LEFT_OUT: [(&str, &str); 16] = [
    (
        "deploy.restart_policy.delay deploy.restart_policy.window",
        "not applied: the wait before a restart grows by itself",
    ),
    (
        "exclude_from_hc ports.mode ports.name networks.priority networks.gw_priority volumes.consistency volumes.bind \
         volumes.labels",
        "left out: it has no meaning here",
    ),
    ("volumes.volume.nocopy", "not applied: a new volume starts with what the image has there"),
    ("logging", "needless: `holdfast logs` has the output"),
    ("build.pull", "left out: the builder decides when it pulls a base image"),
    ("platform build.platforms", "needless: images are chosen for the architecture of the hosts"),
    ("tty stdin_open attach", "needless: `holdfast shell` opens a terminal"),
    ("develop", "needless: it is for `docker compose watch`"),
    (
        "labels label_file annotations deploy.labels build.labels",
        "left out: nothing reads them, also not for routes",
    ),
    ("healthcheck.start_interval", "needless: a new instance is checked often"),
    (
        "build.cache_from build.cache_to build.no_cache build.tags build.network build.shm_size build.provenance build.sbom",
        "left out: the builder's default is used",
    ),
    (
        "deploy.mode deploy.placement deploy.update_config deploy.rollback_config deploy.endpoint_mode",
        "left out: it is for Swarm; a manifest has `placement` and `[deploy]`",
    ),
    (
        "cpus cpu_count cpu_percent cpu_shares cpu_quota cpu_period cpuset deploy.resources.limits.cpus blkio_config",
        "not applied: instances share processors and disks, without a cap",
    ),
    (
        "mem_reservation memswap_limit mem_swappiness oom_kill_disable oom_score_adj deploy.resources.reservations.memory",
        "not applied: an instance has one memory cap, which is also reserved",
    ),
    (
        "group_add storage_opt",
        "not applied: an instance has the groups of its user, and the disk space of its host",
    ),
    (
        "dns dns_search dns_opt domainname mac_address",
        "not applied: instances use the resolver and the network of their host",
    ),
];

/// Keys that are refused, each with what the user can do instead.
const REFUSED: [(&str, &str); 5] = [
    (
        "privileged devices device_cgroup_rules gpus pid ipc uts userns_mode cgroup cgroup_parent use_api_socket \
         deploy.resources.reservations.devices build.privileged build.entitlements",
        POWER,
    ),
    ("runtime isolation", "selects a runtime of Docker; remove it"),
    (
        "post_start pre_stop",
        "is not supported; put the command into the entry point, or into a service that runs once",
    ),
    ("external_links", "names containers of another project; call them as PROCESS.APP.internal"),
    (
        "networks.ipv4_address networks.ipv6_address",
        "is not supported: Holdfast assigns addresses; call the service by its name",
    ),
];

/// The end of the error for anything that an instance never gets.
pub(crate) const POWER: &str =
    "needs power over the host, which no instance gets; remove it, or run this service outside Holdfast";

/// The text that [`LEFT_OUT`] or [`REFUSED`] has for a key.
fn reason(table: &[(&str, &'static str)], key: &str) -> Option<&'static str> {
    table.iter().find(|(keys, _)| has_word(keys, key)).map(|(_, text)| *text)
}

impl Translator<'_> {
    /// Names or refuses each key of the mapping at `path` that is not in the list `known`.
    pub(crate) fn check_keys(&mut self, node: &Node, path: &str, known: &str) {
        for (key, value) in node.entries() {
            if has_word(known, key) || key.starts_with("x-") || value.is_null() {
                continue;
            }

            let key = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            let is_off = value.items().is_empty()
                || value.text().is_some_and(|text| has_word("false private shareable runc", text));
            match (reason(&LEFT_OUT, &key), reason(&REFUSED, &key)) {
                (Some(why), _) => self.note(&value.at, format!("`{key}` is {why}")),
                (_, Some(_)) if is_off => {
                    self.note(&value.at, format!("`{key}` is needless: that is the default"))
                }
                (_, Some(why)) => self.refuse(&value.at, format!("`{key}` {why}")),
                _ => self
                    .refuse(&value.at, format!("`{key}` is unknown or not supported; correct or remove it")),
            }
        }
    }

    /// The mapping at a key, or an empty one. `path` ends with that key.
    pub(crate) fn mapping(&mut self, parent: &Node, path: &str) -> Node {
        let node = parent.get(path.rsplit('.').next().unwrap_or(path)).cloned().unwrap_or_default();
        if !matches!(node.value, Value::Map(_) | Value::Null) {
            self.refuse(&node.at, format!("expected a mapping for `{path}`"));
        }
        node
    }

    /// The mapping at a key, or an empty one. Any key of it that is not in the list `known` gets a note or an error.
    pub(crate) fn checked_mapping(&mut self, parent: &Node, path: &str, known: &str) -> Node {
        let node = self.mapping(parent, path);
        self.check_keys(&node, path, known);
        node
    }

    /// Checks the keys `security_opt`, `sysctls` and `network_mode` of a service, none of which is
    /// translated. A value that needs privileges on the host causes an error. A harmless value causes a note.
    pub(crate) fn check_sandbox(&mut self, service: &Node) {
        for item in service.items_of("security_opt") {
            let option = self.plain_text(item).unwrap_or_default();
            if option.starts_with("no-new-privileges") || option.starts_with("label") {
                self.note(
                    &item.at,
                    "`security_opt` is needless: instances never gain privileges, and have no labels",
                );
            } else {
                self.refuse(&item.at, format!("`security_opt: {option}` {POWER}"));
            }
        }

        for (name, value) in self.mapping(service, "sysctls").entries() {
            let is_for_routing =
                name.ends_with("forward") || name.ends_with("forwarding") || name.ends_with("src_valid_mark");
            if is_for_routing {
                self.refuse(&value.at, format!("the sysctl {name} {POWER}"));
            } else {
                self.note(&value.at, format!("the sysctl {name} is not applied"));
            }
        }

        let Some(node) = service.get("network_mode") else { return };
        match self.plain_text(node).unwrap_or_default().as_str() {
            "" | "bridge" | "default" => self.note(&node.at, "`network_mode` is needless: that is the default"),
            "host" => self.refuse(&node.at, format!("`network_mode: host` {POWER}; `ports` makes a port public")),
            mode => self.refuse(
                &node.at,
                format!("`network_mode: {mode}` is not supported: each instance has its own network; remove it, and call services by name"),
            ),
        }
    }
}
