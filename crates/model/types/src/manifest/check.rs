//! Checks of a manifest that need no other data.

use super::{
    Health, HealthKind, HttpOptions, Manifest, Process, ProxyProtocol, Route, RouteMode, SCHEMA, Scheme, Task,
};
use crate::{DurationMs, Name, NamespacePath, limits};
use std::collections::BTreeSet;

/// Processes in a manifest.
const PROCESSES: usize = 100;
/// Tasks in a manifest.
const TASKS: usize = 32;
/// Namespaces of configuration that a manifest names.
const NAMESPACES: usize = 16;
/// Ports of a process.
const PORTS: usize = 16;
/// The highest such limit in a manifest: the maximum of 64-bit Linux.
const PIDS_MAX: u32 = 4_194_304;
/// Failures in a row that a probe may allow.
const HEALTH_RETRIES_MAX: u32 = 1000;
/// Environments that one environment can grant access to.
const ALLOWED_ENVS: usize = 64;

/// An invalid manifest.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {problem}")]
pub struct ValidationError {
    /// Where, as keys joined by dots: `processes.web.replicas`, `routes[1].process`.
    pub path: String,
    /// What is wrong, and what would be right.
    pub problem: String,
}

pub(super) fn invalid(path: impl Into<String>, problem: impl Into<String>) -> Result<(), ValidationError> {
    Err(ValidationError { path: path.into(), problem: problem.into() })
}

/// The broken rules found so far.
#[derive(Default)]
pub(super) struct Errors(Vec<ValidationError>);

impl Errors {
    pub(super) fn add(&mut self, path: impl Into<String>, problem: impl Into<String>) {
        self.add_if_failed(invalid(path, problem));
    }

    /// Adds the error of a check that ends at its first one, because its rules build on each other.
    pub(super) fn add_if_failed(&mut self, result: Result<(), ValidationError>) {
        self.0.extend(result.err());
    }
}

impl Manifest {
    /// Checks that [`Self::errors`] finds nothing.
    ///
    /// # Errors
    /// The first broken rule, with its place.
    pub fn check(&self) -> Result<(), ValidationError> {
        match self.errors().into_iter().next() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Validates the manifest on its own, without the cluster's state, and returns all errors.
    pub fn errors(&self) -> Vec<ValidationError> {
        let mut errors = Errors::default();
        if self.schema != SCHEMA {
            errors.add("schema", format!("is {}, and this Holdfast reads schema {SCHEMA}", self.schema));
        }
        if self.workloads().next().is_none() {
            errors.add("processes", "expected a process or a task, as in [processes.web]");
        }
        if self.processes.len() > PROCESSES {
            errors.add("processes", format!("expected 1 to {} processes", PROCESSES));
        }
        if self.tasks.len() > TASKS {
            errors.add("tasks", format!("expected at most {TASKS} tasks"));
        }

        // Stop here if there are too many processes or tasks. The remaining checks could take too long.
        if self.processes.len() > PROCESSES || self.tasks.len() > TASKS {
            return errors.0;
        }

        errors.add_if_failed(self.check_images());
        for (name, process) in &self.processes {
            process.check(&format!("processes.{name}"), &mut errors);
            process.check_replicas(name, &mut errors);
        }
        for (name, _) in self.workloads() {
            errors.add_if_failed(self.check_dependencies(name));
        }
        self.check_task_processes(&mut errors);
        self.check_aliases(&mut errors);
        for (name, task) in &self.tasks {
            task.check(name, &mut errors);
        }

        self.check_routes(&mut errors);
        self.check_route_references(&mut errors);

        self.check_volumes(&mut errors);
        self.check_borrowed_volumes(&mut errors);
        self.check_tmpfs_over_volumes(&mut errors);
        self.check_databases(&mut errors);

        self.check_files(&mut errors);
        self.check_secrets(&mut errors);
        self.check_sleep(&mut errors);

        let namespaces: BTreeSet<&NamespacePath> = self.config.namespaces.iter().collect();
        let has_duplicates = namespaces.len() < self.config.namespaces.len();
        if has_duplicates || namespaces.len() > NAMESPACES {
            let problem = format!("expected at most {} namespaces, each once", NAMESPACES);
            errors.add("config.namespaces", problem);
        }

        self.check_deploy_policy(&mut errors);
        if self.network.allow_from.len() > ALLOWED_ENVS {
            let problem = format!("expected at most {} environments", ALLOWED_ENVS);
            errors.add("network.allow_from", problem);
        }
        errors.0
    }

    fn check_deploy_policy(&self, errors: &mut Errors) {
        let policy = &self.deploy;
        if !(1000..=86_400_000).contains(&policy.deadline.as_ms()) {
            errors.add("deploy.deadline", "expected 1s to 1d");
        }
        if !(1..=64).contains(&policy.keep_images) {
            errors.add("deploy.keep_images", "expected 1 to 64");
        }
        if !(1..=100).contains(&policy.attempts) {
            errors.add("deploy.attempts", "expected 1 to 100");
        }

        // A deadline of zero is reported above, and only there.
        if policy.settling() >= policy.deadline && policy.deadline.as_ms() > 0 {
            let problem = format!("is {}, and the whole deploy may take {}", policy.stable, policy.deadline);
            errors.add("deploy.stable", problem);
        }
    }

    /// Checks what tasks share with processes.
    fn check_task_processes(&self, errors: &mut Errors) {
        for (name, Task { process, .. }) in &self.tasks {
            let path = format!("tasks.{name}");
            if self.processes.contains_key(name) {
                errors.add(&path, format!("a process is named {name} too; choose another name"));
            }

            let process_only_keys = [
                ("replicas", process.replicas != 1),
                ("ports", !process.ports.is_empty()),
                ("health", process.health.is_some()),
                ("unique", process.unique),
                ("aliases", !process.aliases.is_empty()),
            ];
            for (key, _) in process_only_keys.into_iter().filter(|(_, is_set)| *is_set) {
                errors.add(format!("{path}.{key}"), format!("only a process has `{key}`; remove it"));
            }
            Process { ports: Vec::new(), health: None, ..process.clone() }.check(&path, errors);
        }
    }

    fn check_routes(&self, errors: &mut Errors) {
        if self.routes.len() > limits::ROUTES {
            return errors.add("routes", format!("expected at most {} routes", limits::ROUTES));
        }
        let mut valid: Vec<&Route> = Vec::new();
        for (index, route) in self.routes.iter().enumerate() {
            let path = format!("routes[{index}]");
            if let Err(error) = self.check_route(&path, route) {
                errors.0.push(error);
            } else if route.needs_host() {
                // The route is compared with the others when it has its name.
            } else if valid.iter().any(|other| other.key() == route.key()) {
                errors.add(path, "duplicates an earlier route");
            } else if route.host.is_some()
                && valid.iter().any(|other| other.host == route.host && other.mode() != route.mode())
            {
                errors.add(format!("{path}.mode"), "an earlier route has this host in another mode");
            } else {
                valid.push(route);
            }
        }
        self.check_redirect_loops(errors);
    }

    /// Checks a route, and that the process and port it leads to exist. `path` locates the route in the manifest.
    fn check_route(&self, path: &str, route: &Route) -> Result<(), ValidationError> {
        route.check_rules(path)?;

        // A redirect has no process.
        let Some(name) = &route.process else { return route.check(path) };
        let Some(process) = self.processes.get(name) else {
            let process_names: Vec<&str> = self.processes.keys().map(Name::as_str).collect();
            return invalid(
                format!("{path}.process"),
                format!("no process {name:?}; available: {}", process_names.join(", ")),
            );
        };

        if let Some(port) = &route.port
            && process.port_number(port).is_none()
        {
            let port_names: Vec<&str> = process.ports.iter().map(|port| port.name.as_str()).collect();
            let hint = if port_names.is_empty() {
                "it has none".to_owned()
            } else {
                format!("it has {}", port_names.join(", "))
            };
            return invalid(format!("{path}.port"), format!("process {name:?} has no port {port:?}; {hint}"));
        }

        // A UDP route cannot fall back to the image's ports, because those are all TCP ports.
        if route.mode() == RouteMode::Udp && route.port.is_none() && process.ports.len() != 1 {
            return invalid(format!("{path}.port"), format!("set the UDP port of {name}, by name or number"));
        }
        route.check(path)
    }
}

impl Route {
    /// Checks that a route has the keys that its mode needs, and none that belong to another mode.
    fn check(&self, path: &str) -> Result<(), ValidationError> {
        let mode = self.mode();
        let sends_proxy_header = self.proxy_protocol != ProxyProtocol::Off;

        if matches!(mode, RouteMode::Tcp | RouteMode::Udp) {
            if matches!(self.listen, None | Some(0)) {
                return invalid(format!("{path}.listen"), "a tcp or udp route needs the port to listen on");
            }
            if self.host.is_some() {
                return invalid(format!("{path}.host"), "a tcp or udp route has no host name; remove it");
            }
            if mode == RouteMode::Udp && sends_proxy_header {
                return invalid(
                    format!("{path}.proxy_protocol"),
                    "a udp route sends no PROXY header; remove it",
                );
            }
        } else if mode == RouteMode::Tls && self.host.is_none() {
            return invalid(format!("{path}.host"), "a tls route requires a host name");
        } else if self.listen.is_some() {
            return invalid(format!("{path}.listen"), "only a tcp or udp route has a port of its own");
        }

        if mode != RouteMode::Http {
            return self.check_has_no_http_keys(path);
        }
        if sends_proxy_header {
            let problem = "an http route sends the client's address in X-Forwarded-For; leave this out";
            return invalid(format!("{path}.proxy_protocol"), problem);
        }
        self.http.check(&format!("{path}.http"))
    }

    fn check_has_no_http_keys(&self, path: &str) -> Result<(), ValidationError> {
        let http_only = [
            ("host", "a wildcard", self.host.as_ref().is_some_and(|host| host.exact().is_none())),
            ("path", "a path", !self.path.is_root()),
            ("basic_auth", "a password", self.basic_auth.is_some()),
            ("login", "a login", self.login),
            ("public_paths", "public paths", !self.public_paths.is_empty()),
            ("while_asleep", "paths", !self.while_asleep.is_empty()),
            ("redirect_to", "a redirect", self.redirect_to.is_some()),
            ("http", "these options", self.http != HttpOptions::default()),
        ];
        match http_only.into_iter().find(|(_, _, is_set)| *is_set) {
            Some((key, what, _)) => {
                invalid(format!("{path}.{key}"), format!("only a route with mode = \"http\" has {what}"))
            }
            None => Ok(()),
        }
    }
}

impl HttpOptions {
    fn check(&self, path: &str) -> Result<(), ValidationError> {
        let waits = [
            ("timeout", self.timeout),
            ("client_timeout", self.client_timeout),
            ("idle_timeout", self.idle_timeout),
        ];
        for (key, wait) in waits {
            if !(100..=7 * 86_400_000).contains(&wait.as_ms()) {
                return invalid(format!("{path}.{key}"), "expected 100ms to 7d");
            }
        }

        if self.max_connections == 0 {
            return invalid(format!("{path}.max_connections"), "expected at least 1");
        }
        Ok(())
    }
}

impl Process {
    fn check_replicas(&self, name: &Name, errors: &mut Errors) {
        let path = format!("processes.{name}.replicas");
        if !(1..=limits::REPLICAS).contains(&self.replicas) {
            errors.add(
                path,
                format!(
                    "is {}; expected 1 to {} (to stop a process: holdfast stop {name})",
                    self.replicas,
                    limits::REPLICAS
                ),
            );
        } else if self.unique && self.replicas > 1 {
            errors.add(path, "expected 0 or 1, because the process is unique");
        }
    }

    /// Checks the settings of a process or a task. `path` is `processes.NAME` or `tasks.NAME`.
    fn check(&self, path: &str, errors: &mut Errors) {
        if !(limits::MEMORY_MIN..=limits::MEMORY_MAX).contains(&self.cap()) {
            let key = if self.memory.is_some() { "memory" } else { "default_memory" };
            let problem =
                format!("is {}; expected {} to {}", self.cap(), limits::MEMORY_MIN, limits::MEMORY_MAX);
            errors.add(format!("{path}.{key}"), problem);
        }
        self.check_command_and_variables(path, errors);

        if self.ports.len() > PORTS {
            errors.add(format!("{path}.ports"), format!("expected at most {} ports", PORTS));
        }
        let mut port_names = BTreeSet::new();
        for (index, port) in self.ports.iter().enumerate() {
            let is_new_name = port_names.insert(&port.name);
            if !is_new_name || port.port == 0 {
                errors.add(
                    format!("{path}.ports[{index}]"),
                    "expected a port from 1 to 65535 and a unique name",
                );
            }
        }

        // A probe that waits for the port of the image is checked when a server has filled in that port.
        if let Some(health) = &self.health
            && !(health.lacks_port() && self.may_get_port_of_image())
        {
            health.check(&format!("{path}.health"), &port_names, errors);
        }
        errors.add_if_failed(self.placement.check(&format!("{path}.placement")));
        self.check_runtime(path, errors);

        if self.stop_grace > DurationMs::from_secs(60 * 60) {
            errors.add(format!("{path}.stop_grace"), "expected at most 1h");
        }
        if self.open_files.is_some_and(|count| !(64..=limits::OPEN_FILES_MAX).contains(&count)) {
            errors.add(format!("{path}.open_files"), format!("expected 64 to {}", limits::OPEN_FILES_MAX));
        }
        if !(limits::INSTANCE_PIDS_MIN..=PIDS_MAX).contains(&self.pids_limit) {
            errors.add(
                format!("{path}.pids_limit"),
                format!("expected {} to {PIDS_MAX}", limits::INSTANCE_PIDS_MIN),
            );
        }
    }

    fn check_command_and_variables(&self, path: &str, errors: &mut Errors) {
        if self.command.len() + self.args.len() > limits::ARGUMENTS || self.env.len() > limits::ARGUMENTS {
            let problem = format!("expected at most {} arguments and as many variables", limits::ARGUMENTS);
            errors.add(format!("{path}.command"), problem);
        }

        let keys_with_nul = [
            ("command", self.command.iter().any(|word| word.contains('\0'))),
            ("args", self.args.iter().any(|word| word.contains('\0'))),
            ("env", self.env.iter().any(|(name, value)| name.contains('\0') || value.contains('\0'))),
        ];
        if let Some((key, _)) = keys_with_nul.into_iter().find(|(_, has_nul)| *has_nul) {
            errors.add(format!("{path}.{key}"), "a NUL character cannot be passed to a program");
        }

        if let Some(key) = self.env.keys().find(|key| key.is_empty() || key.contains('=')) {
            errors.add(format!("{path}.env"), format!("{key:?} cannot be the name of a variable"));
        }
    }
}

impl Health {
    /// Whether the probe connects to a port, and does not say to which.
    pub(crate) fn lacks_port(&self) -> bool {
        self.port.is_none() && !matches!(self.kind, HealthKind::Exec | HealthKind::None)
    }

    /// Checks the settings of a health probe. `ports` holds the names of the probed process's ports.
    fn check(&self, path: &str, ports: &BTreeSet<&Name>, errors: &mut Errors) {
        if self.kind == HealthKind::None {
            let has_other_keys = *self != Self::new(HealthKind::None, None);
            if has_other_keys {
                errors.add(path, "type = \"none\" has no other keys; remove them");
            }
            return;
        }
        if self.retries.is_some_and(|retries| !(1..=HEALTH_RETRIES_MAX).contains(&retries)) {
            errors.add(format!("{path}.retries"), format!("expected 1 to {HEALTH_RETRIES_MAX}"));
        }

        let is_exec = self.kind == HealthKind::Exec;
        match &self.port {
            Some(_) if is_exec => errors.add(format!("{path}.port"), "an exec probe has no port; remove it"),
            Some(port) if !ports.contains(port) => {
                errors.add(
                    format!("{path}.port"),
                    format!("the process has no port {port:?}; add it to `ports`"),
                );
            }
            None if !is_exec => errors.add(path, "expected the name of the port to probe: port = \"http\""),
            _ => {}
        }

        self.check_http_keys(path, errors);

        let has_command = !self.command.is_empty();
        if is_exec && !has_command {
            errors.add(path, "an exec probe needs the program to run: command = [\"/bin/check\"]");
        } else if !is_exec && has_command {
            errors.add(format!("{path}.command"), "only an exec probe has a command");
        }

        if self.interval.as_ms() < 100 || self.timeout.as_ms() < 10 {
            errors.add(path, "expected an interval of at least 100ms and a timeout of at least 10ms");
        }
        if self.grace.as_ms() == 0 {
            errors.add(format!("{path}.grace"), "expected the time allowed to become ready, as in \"10s\"");
        }
    }

    /// Checks the keys that only an HTTP probe may have.
    fn check_http_keys(&self, path: &str, errors: &mut Errors) {
        if self.kind == HealthKind::Http {
            let has_valid_path = self
                .path
                .as_ref()
                .is_some_and(|url_path| url_path.starts_with('/') && !url_path.contains(char::is_whitespace));
            if !has_valid_path {
                errors.add(format!("{path}.path"), "an http probe needs a path that begins with /");
            }
        } else {
            let http_only = [
                ("path", self.path.is_some()),
                ("host", self.host.is_some()),
                ("headers", !self.headers.is_empty()),
                ("scheme", self.scheme != Scheme::Http),
                ("status", self.status != Default::default()),
            ];
            for (key, _) in http_only.into_iter().filter(|(_, is_set)| *is_set) {
                errors.add(format!("{path}.{key}"), format!("only an http probe has a {key}"));
            }
        }

        if let Some((name, _)) = self.headers.iter().find(|(name, value)| !is_header(name, value)) {
            errors.add(format!("{path}.headers.{name}"), "cannot be sent as an HTTP header");
        }
        if self.host.as_deref().is_some_and(|host| host.is_empty() || !is_header("host", host)) {
            errors.add(format!("{path}.host"), "expected a host name with an optional port");
        }
    }
}

/// Whether a header can be sent as it is: a token (RFC 9110, 5.6.2), and visible characters or spaces.
fn is_header(name: &str, value: &str) -> bool {
    let is_token = !name.is_empty()
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte));
    is_token && value.bytes().all(|byte| (b' '..=b'~').contains(&byte))
}
