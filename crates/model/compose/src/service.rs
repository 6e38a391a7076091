//! A service becomes a process or a task.

use crate::{
    Translator,
    extension::declares_task,
    name_of,
    passwords::has_word,
    project::Project,
    toml_tree::{Key, Toml},
    translated_service::Service,
    value_syntax::{self, SyntaxError},
    yaml::{At, Node, Value},
};
use holdfast_types::{DurationMs, limits, passwords::is_public_name};
use std::collections::BTreeSet;

/// The keys of a service that are read.
const KEYS: &str = "image build command entrypoint environment env_file depends_on links healthcheck ports expose volumes \
    volumes_from tmpfs secrets configs user working_dir hostname container_name networks network_mode extra_hosts init \
    stop_signal stop_grace_period shm_size mem_limit pids_limit ulimits scale deploy restart profiles cap_add cap_drop \
    read_only security_opt sysctls pull_policy pull_refresh_after";
/// The condition that waits for the end of a service.
const COMPLETED: &str = "service_completed_successfully";
/// The condition that waits until a service is healthy.
const HEALTHY: &str = "service_healthy";
/// How often a task with `restart: on-failure` is repeated.
const TASK_RETRIES: i64 = 3;
/// The most retries that a task of a manifest may have.
const TASK_RETRIES_MAX: i64 = 9;
/// The `pids_limit` of a service that asks for no limit, or that runs a large server.
const PIDS_LIMIT_HIGH: i64 = 4096;
/// The least time to become ready. Docker never ends a container that is slow to start, as with its first migrations.
const GRACE_MIN: DurationMs = DurationMs::from_secs(180);

/// What well-known images need: their names, the port, the memory cap and the size of a volume.
const KNOWN_IMAGES: [KnownImage; 8] = [
    KnownImage {
        names: "postgres postgresql postgis pgvector timescaledb",
        port: Some(5432),
        memory: "1Gi",
        volume_size: "5Gi",
    },
    KnownImage { names: "mysql mariadb percona", port: Some(3306), memory: "1Gi", volume_size: "5Gi" },
    KnownImage { names: "mongo mongodb", port: Some(27017), memory: "1Gi", volume_size: "5Gi" },
    KnownImage { names: "redis valkey", port: Some(6379), memory: "512Mi", volume_size: "1Gi" },
    KnownImage { names: "memcached", port: Some(11211), memory: "512Mi", volume_size: "1Gi" },
    KnownImage {
        names: "minio rabbitmq meilisearch nextcloud netbox n8n paperless-ngx immich-server",
        port: None,
        memory: "1Gi",
        volume_size: "5Gi",
    },
    KnownImage {
        names: "clickhouse clickhouse-server elasticsearch opensearch kibana logstash kafka cp-kafka cassandra neo4j keycloak \
         metabase sonarqube jenkins mssql minecraft-server",
        port: None,
        memory: "2Gi",
        volume_size: "5Gi",
    },
    KnownImage { names: "gitlab-ce gitlab-ee", port: None, memory: "6Gi", volume_size: "10Gi" },
];

/// Defaults for a family of well-known images.
struct KnownImage {
    /// The names of the images, separated by spaces.
    names: &'static str,
    port: Option<u16>,
    memory: &'static str,
    volume_size: &'static str,
}

impl Translator<'_> {
    /// Translates each service of a Compose project into a process or a task.
    pub(crate) fn services(&mut self, project: &Project) -> Vec<Service> {
        // Collect the host names that are in use, so that no alias can take one of them. Two services can collide here,
        // because `name_of` normalizes their names.
        let mut taken_names = BTreeSet::new();
        for (name, node) in &project.services {
            let process_name = name_of(name);
            let is_free = taken_names.insert(process_name.to_string());
            if !is_free {
                self.refuse(&node.at, format!("another service becomes {process_name} too; rename one"));
            }
        }
        let hostnames = project.services.iter().filter_map(|(_, node)| node.text_of("hostname"));
        taken_names.extend(hostnames.map(str::to_lowercase));

        self.note_networks(project);

        // Read the variables of all services first, and register the passwords in them as secrets. The next step can
        // then recognize those passwords in the mounted files of any service.
        let services: Vec<Service> =
            project.services.iter().map(|(name, node)| self.service_with_variables(name, node)).collect();
        for service in &services {
            for text in service.env.iter().flat_map(|key| key.value.templates()) {
                // Only the registration matters here. The text is hidden again when the manifest is rendered.
                let _hidden_text = self.secrets.hide_within(service.name.as_str(), text);
            }
        }

        let mut translated = Vec::new();
        for ((name, node), service) in project.services.iter().zip(services) {
            translated.push(self.translate_service(project, name, node, service, &mut taken_names));
        }
        translated
    }

    /// Translates the Compose service `name`, which `node` defines, and returns the completed `service`.
    ///
    /// On entry, `service` has only its environment variables. `taken_names` has the host names that are in use in the
    /// project, and the aliases of this service are added to it.
    fn translate_service(
        &mut self,
        project: &Project,
        name: &str,
        node: &Node,
        mut service: Service,
        taken_names: &mut BTreeSet<String>,
    ) -> Service {
        self.check_keys(node, "", KEYS);
        self.check_sandbox(node);

        let build_context = self.translate_image(project, node, &mut service);
        self.translate_command(node, &mut service);
        self.translate_ports(node, &mut service);

        // If another service waits for this one to complete, this one becomes a task that runs in each deploy.
        let is_completion_awaited = is_awaited(project, name, COMPLETED);
        service.is_task = is_completion_awaited || declares_task(node);
        if is_completion_awaited {
            self.note(
                &node.at,
                format!("{name} runs once in each deploy, as a task, because a service waits for its end"),
            );
            service.set("when", Toml::text("deploy"), &node.at);
            service.set("blocks", Toml::text("dependents"), &node.at);
        }

        if service.is_task {
            if !service.ports.is_empty() || node.get("healthcheck").is_some() {
                self.note(&node.at, "the ports and the health check of a task are left out");
            }
            service.ports.clear();
        } else {
            self.translate_aliases(project, name, node, &mut service, taken_names);
            self.translate_health(node, &mut service);
        }

        self.translate_dependencies(project, node, &mut service);
        self.translate_limits(node, &mut service);
        self.add_declared_routes(project, node, &mut service);
        self.translate_restart(node, &mut service);
        self.translate_runtime_options(node, &mut service);
        self.translate_sandbox(project, node, &mut service);
        self.translate_mounts(project, node, build_context.as_deref(), &mut service);

        // Apply the service's `x-holdfast` section last, because its keys override the translated ones.
        self.extend_service(node, &mut service);
        service
    }

    /// Translates the `image` or `build` key of a service. Returns the path of the build context, or `None` if the
    /// image is not built or an error has been recorded.
    fn translate_image(&mut self, project: &Project, node: &Node, service: &mut Service) -> Option<String> {
        // The image may be built by this service, or by another service that names the same image.
        let Some(building_service) = builder_of(project, node) else {
            let Some(image) = node.get("image") else {
                self.refuse(&node.at, "expected `image` or `build`");
                return None;
            };
            let name = self.plain_text(image)?;
            service.set("image", Toml::text(&name), &image.at);
            self.translate_pull_policy(node, &name, service);
            return None;
        };

        let build = self.checked_mapping(
            building_service,
            "build",
            "context dockerfile dockerfile_inline target args secrets",
        );
        let default_context = Node::new(&build.at, Value::Text(".".to_owned()));
        let context_node = build.get("context").unwrap_or(&default_context);
        if context_node.text().is_some_and(|text| text.contains("://") || text.starts_with("git@")) {
            self.refuse(
                &context_node.at,
                "a build from a URL is not supported; clone the repository into the folder",
            );
        }
        let context = self.build_path(context_node)?;

        // The Dockerfile's path is relative to the context. `build_path` is called only for its side effect: it reads
        // the file, so that the user is asked for consent if the file is outside the project.
        if let Some(file) = build.get("dockerfile") {
            let at = At { directory: context.as_str().into(), ..file.at.clone() };
            self.build_path(&Node { at, ..file.clone() });
        }

        // A build that has only a context is written in the short form, which is just that path.
        let mut table = self.build_table(project, &build, &context);
        table.extend(self.chosen_build_keys(&build, &context));
        let has_only_context = table.len() == 1;
        let value = if has_only_context { Toml::text(&context) } else { Toml::Table(table) };
        service.set("image.build", value, &build.at);
        Some(context)
    }

    /// Converts a Compose `build` section into the entries of the manifest's `image.build` table.
    fn build_table(&mut self, project: &Project, build: &Node, context: &str) -> Vec<(String, Toml)> {
        let mut table = vec![("context".to_owned(), Toml::text(context))];
        for key in ["dockerfile", "dockerfile_inline", "target"] {
            if let Some(text) = self.plain_text_of(build, key) {
                table.push((key.to_owned(), Toml::Text(text)));
            }
        }

        let mut args = Vec::new();
        for (name, declared) in self.mapping(build, "build.args").entries() {
            let Some(value) = self.value_or_variable(name, declared) else { continue };

            // Build arguments must not contain passwords. `hide_within` replaces a password with a reference to a
            // secret, and `plain_text` then records an error for that reference.
            // A frontend publishes some keys on purpose.
            let text = value.text().unwrap_or_default();
            let without_passwords = if is_public_name(name) {
                self.secrets.reveal(text)
            } else {
                self.secrets.hide_within(name, text)
            };
            if let Some(text) = self.plain_text(&Node::new(&value.at, Value::Text(without_passwords))) {
                args.push((name.clone(), Toml::Text(text)));
            }
        }
        if !args.is_empty() {
            table.push(("args".to_owned(), Toml::Table(args)));
        }

        let secrets: Vec<_> =
            build.items_of("secrets").iter().filter_map(|item| self.build_secret(project, item)).collect();
        if !secrets.is_empty() {
            table.push(("secrets".to_owned(), Toml::Table(secrets)));
        }
        table
    }

    /// A path that the builder reads. The folder learns of it, so that it can ask for consent.
    fn build_path(&mut self, node: &Node) -> Option<String> {
        let path = self.path(node)?;
        let entry = self.read(&path);
        self.ok_or_refuse(&node.at, entry).map(|_| path)
    }

    fn build_secret(&mut self, project: &Project, item: &Node) -> Option<(String, Toml)> {
        let (name, declared) = self.find_declaration(project, "secrets", item)?;
        let (kind, source) = match declared.get("environment") {
            Some(variable) => ("env", self.plain_text(variable)?),
            None => ("file", self.build_path(declared.get("file").unwrap_or(declared))?),
        };
        let id = item.text_of("target").map_or(name, str::to_owned);
        Some((id, Toml::table([(kind, Toml::Text(source))])))
    }

    /// Compose's `entrypoint` is our `command`, and its `command` our `args`.
    fn translate_command(&mut self, node: &Node, service: &mut Service) {
        let mut key = "args";
        if let Some(entrypoint) = node.get("entrypoint") {
            let words = self.words(entrypoint);
            if words.iter().all(String::is_empty) {
                key = "command";
            } else {
                service.set("command", Toml::Words(words), &entrypoint.at);
            }
        }

        let Some(command) = node.get("command") else {
            if key == "command" {
                self.note(&node.at, "an empty `entrypoint` without a `command` is left out");
            }
            return;
        };
        let words = self.words(command);
        if !words.is_empty() {
            service.set(key, Toml::Words(words), &command.at);
        } else if !service.has("command") {
            self.note(&command.at, "an empty `command` is left out: the image's own is used");
        }
    }

    fn words(&mut self, node: &Node) -> Vec<String> {
        let Some(text) = node.text() else {
            return node.items().iter().filter_map(|item| self.text_with_secrets(item)).collect();
        };
        let (words, end) = self.ok_or_refuse(&node.at, value_syntax::split(text)).unwrap_or_default();
        if let Some(end) = end {
            self.note(
                &node.at,
                format!(
                    "as in Compose, the command ends before its first `{end}`; for a shell write sh -c '…'"
                ),
            );
        }
        words
    }

    /// A value that may hold secrets.
    pub(crate) fn text_with_secrets(&mut self, node: &Node) -> Option<String> {
        node.text().map(str::to_owned).or_else(|| self.plain_text(node))
    }

    /// Sets the `aliases` of a service, which are the other host names by which services can reach it. They come from
    /// its Compose name, its `container_name`, its network aliases and the `links` of other services.
    ///
    /// `taken` has the host names that are in use in the project, and the new aliases are added to it.
    fn translate_aliases(
        &mut self,
        project: &Project,
        name: &str,
        node: &Node,
        service: &mut Service,
        taken: &mut BTreeSet<String>,
    ) {
        let mut names = vec![name.to_owned()];
        names.extend(self.plain_text_of(node, "container_name"));
        for (_, network) in self.mapping(node, "networks").entries() {
            self.check_keys(network, "networks", "aliases");
            names.extend(network.items_of("aliases").iter().filter_map(|alias| self.plain_text(alias)));
        }

        // A link of the form `SERVICE:ALIAS` gives an alias to the service that it points to.
        for link in project.services.iter().flat_map(|(_, other)| other.items_of("links")) {
            if let Some(text) = link.text()
                && let Some((target, alias)) = text.split_once(':')
                && target == name
            {
                names.push(alias.to_owned());
            }
        }

        let mut aliases = Vec::new();
        for alias in names.iter().map(|alias| alias.to_lowercase()).filter(|alias| !alias.is_empty()) {
            let is_free = taken.insert(alias.clone());
            if is_free {
                aliases.push(alias);
                continue;
            }

            // The name is taken. That is worth a note only if it belongs to another service.
            let is_own_hostname =
                node.text_of("hostname").is_some_and(|hostname| hostname.eq_ignore_ascii_case(&alias));
            let is_own = alias == service.name.as_str() || is_own_hostname || aliases.contains(&alias);
            if !is_own {
                self.note(&node.at, format!("the name {alias} is left out: another service has it"));
            }
        }

        if !aliases.is_empty() {
            service.set("aliases", Toml::List(aliases.into_iter().map(Toml::Text).collect()), &node.at);
        }
    }

    /// Translates the `depends_on` and `links` of a service into `depends_on` and `needs_only_started`.
    fn translate_dependencies(&mut self, project: &Project, node: &Node, service: &mut Service) {
        // Each dependency is the name of a service, and the node that declares it. In `depends_on`, that node may have
        // options. A link is only a text, `SERVICE` or `SERVICE:ALIAS`, so every option has its default.
        let depends_on = self.mapping(node, "depends_on");
        let mut declarations: Vec<(&str, &Node)> =
            depends_on.entries().iter().map(|(name, declaration)| (name.as_str(), declaration)).collect();
        for link in node.items_of("links") {
            if let Some(name) = link.text().and_then(|text| text.split(':').next()) {
                declarations.push((name, link));
            }
        }

        let mut dependencies = BTreeSet::new();
        let mut only_started = BTreeSet::new();
        for (compose_name, declaration) in declarations {
            self.check_keys(declaration, "depends_on", "condition required restart");
            if declaration.get("restart").is_some_and(Node::is_true) {
                self.note(
                    &declaration.at,
                    "`depends_on.restart` is left out: a deploy replaces only what changed",
                );
            }

            let Some((_, dependency)) = project.services.iter().find(|(name, _)| name == compose_name) else {
                let is_required = declaration.get("required").is_none_or(Node::is_true);
                if is_required {
                    self.refuse(
                        &declaration.at,
                        format!("there is no active service {compose_name}; add its --profile, or `required: false`"),
                    );
                }
                continue;
            };

            // If a service is named twice, the first declaration counts.
            let process_name = name_of(compose_name).to_string();
            if dependencies.contains(&process_name) {
                continue;
            }

            // Compose waits for a dependency's health check only if the `condition` asks for it. Otherwise this service
            // must wait only for the start, because the dependency may need this service in order to become healthy.
            let has_health_check =
                dependency.get("healthcheck").is_some_and(|check| check.get("test").is_some());
            let waits_only_for_start = !matches!(declaration.text_of("condition"), Some(HEALTHY | COMPLETED));
            if has_health_check && waits_only_for_start {
                only_started.insert(process_name.clone());
            }
            dependencies.insert(process_name);
        }

        let at = &node.get("depends_on").unwrap_or(node).at;
        for (key, process_names) in [("depends_on", dependencies), ("needs_only_started", only_started)] {
            if !process_names.is_empty() {
                service.set(key, Toml::List(process_names.into_iter().map(Toml::Text).collect()), at);
            }
        }
    }

    /// Translates the restart policy of a service. Compose has it in `restart` or in `deploy.restart_policy`, and
    /// `restart` takes precedence.
    fn translate_restart(&mut self, node: &Node, service: &mut Service) {
        let deploy = node.get("deploy").cloned().unwrap_or_default();
        let policy = self.checked_mapping(&deploy, "deploy.restart_policy", "condition max_attempts");
        let declared = node.get("restart").or(policy.get("condition"));
        let at = &declared.unwrap_or(node).at;
        let text = declared.and_then(|declared| self.plain_text(declared)).unwrap_or_default();

        // The number of attempts is either part of the text, as in `on-failure:3`, or in `max_attempts`. Zero counts as
        // not set.
        let (condition, count) = text.split_once(':').unwrap_or((&text, ""));
        let attempts = match count {
            "" => self.parse_or_refuse(policy.get("max_attempts"), number),
            count => self.ok_or_refuse(at, number(count)),
        };
        let max_attempts = attempts.filter(|attempts| *attempts > 0);

        let is_worker = service.ports.is_empty() && service.udp_ports.is_empty() && service.routes.is_empty();
        match condition {
            "on-failure" if service.is_task => {
                let retries = max_attempts.unwrap_or(TASK_RETRIES).min(TASK_RETRIES_MAX);
                service.set("retries", Toml::raw(retries), at);
            }
            // Any other valid policy means nothing for a task.
            "" | "no" | "false" | "none" | "always" | "unless-stopped" | "any" if service.is_task => {}
            // The service has no ports and declares no policy, so it may be meant to exit when its work is done.
            "" if is_worker && policy.is_null() => {
                let why = "a default: as in Compose, it stays down after an exit with 0";
                service.keys.push(Key::new("restart", Toml::text("on-failure"), at).with_comment(why));
            }
            // A process is always restarted by default, so only deviations from that are written.
            "" | "always" | "unless-stopped" | "any" | "on-failure" => {
                if condition == "on-failure" {
                    service.set("restart", Toml::text("on-failure"), at);
                }
                if let Some(max_attempts) = max_attempts {
                    service.set("max_restarts", Toml::raw(max_attempts), at);
                }
            }
            "no" | "false" | "none" => service.set("restart", Toml::text("no"), at),
            _ => self.refuse(at, "expected \"no\", always, on-failure, on-failure:COUNT or unless-stopped"),
        }
    }

    /// Translates the `healthcheck` of a service into the manifest's `health` table.
    fn translate_health(&mut self, node: &Node, service: &mut Service) {
        let check =
            self.checked_mapping(node, "healthcheck", "test interval timeout retries start_period disable");
        let words: Vec<String> =
            check.items_of("test").iter().filter_map(|word| self.text_with_secrets(word)).collect();

        if check.get("disable").is_some_and(Node::is_true) {
            return service.set("health", Toml::raw(false), &check.at);
        }
        let Some((first, rest)) = words.split_first() else {
            if !check.is_null() {
                self.note(&check.at, "a `healthcheck` without `test` is left out");
            }
            return;
        };

        // If `test` is a string, it is a shell script. If it is a list, its first word says how to run the rest.
        let is_string = check.text_of("test").is_some();
        let command = match first.as_str() {
            _ if is_string => in_shell(&words),
            "NONE" => return service.set("health", Toml::raw(false), &check.at),
            "CMD" => rest.to_vec(),
            "CMD-SHELL" => in_shell(rest),
            _ => return self.refuse(&check.at, "expected CMD, CMD-SHELL or NONE first in `test`"),
        };

        // The defaults are Docker's, except that an instance gets at least `GRACE_MIN` to start.
        let interval = self.positive_duration(&check, "interval").unwrap_or(DurationMs::from_secs(30));
        let timeout = self.positive_duration(&check, "timeout").unwrap_or(DurationMs::from_secs(30));
        let grace = self.positive_duration(&check, "start_period").unwrap_or(GRACE_MIN).max(GRACE_MIN);
        let retries =
            self.parse_or_refuse(check.get("retries"), number).filter(|count| *count > 0).unwrap_or(3);

        // Docker accepts shorter intervals and more retries than a manifest does, so those two values are clamped.
        let table = Toml::table([
            ("type", Toml::text("exec")),
            ("command", Toml::Words(command)),
            ("interval", Toml::text(interval.max(DurationMs::from_ms(100)))),
            ("timeout", Toml::text(timeout)),
            ("retries", Toml::raw(retries.min(1000))),
            ("grace", Toml::text(grace)),
        ]);
        let has_private_text = check.get("test").is_some_and(|test| test.at.has_private_text);
        service.set("health", table, &At { has_private_text, ..check.at.clone() });
    }

    fn positive_duration(&mut self, check: &Node, key: &str) -> Option<DurationMs> {
        self.parse_or_refuse(check.get(key), value_syntax::duration).filter(|duration| duration.as_ms() > 0)
    }

    pub(crate) fn parse_or_refuse<T>(
        &mut self,
        node: Option<&Node>,
        parse: fn(&str) -> Result<T, SyntaxError>,
    ) -> Option<T> {
        let node = node?;
        let text = self.plain_text(node).filter(|text| !text.is_empty())?;
        self.ok_or_refuse(&node.at, parse(&text))
    }

    /// Translates a service's limits on memory, replicas, CPU, processes and open files.
    ///
    /// If the service runs a well-known image, this also applies that image's default port, memory and volume size.
    fn translate_limits(&mut self, node: &Node, service: &mut Service) {
        let deploy = self.checked_mapping(node, "deploy", "replicas resources restart_policy");
        let resources = self.checked_mapping(&deploy, "deploy.resources", "limits reservations");
        let caps = self.checked_mapping(&resources, "deploy.resources.limits", "memory pids");
        let reserved = self.checked_mapping(&resources, "deploy.resources.reservations", "cpus");

        let generic_defaults =
            KnownImage { names: "", port: None, memory: "512Mi", volume_size: service.volume_size };
        let KnownImage { port, memory: default_memory, volume_size, .. } =
            known_image(node).unwrap_or(generic_defaults);
        let is_postgresql = port == Some(holdfast_types::database::PORT);
        if is_postgresql {
            self.note(
                &node.at,
                "Holdfast can run PostgreSQL with restores to any second and with major upgrades. For that, \
                save a manifest with `holdfast init`, and declare [databases.NAME] in it",
            );
        }
        service.volume_size = volume_size;
        self.add_known_port(port, node, service);

        let cap = caps.get("memory").or(node.get("mem_limit"));
        match self.parse_or_refuse(cap, value_syntax::size).filter(|size| size.bytes() > 0) {
            Some(size) => service.set("memory", Toml::text(size), &cap.unwrap_or(node).at),
            None => {
                self.note(
                    &node.at,
                    format!(
                        "the service gets the default of {default_memory} of memory. To change it, set `mem_limit`"
                    ),
                );
                service.keys.push(
                    Key::new("default_memory", Toml::text(default_memory), &node.at)
                        .with_comment("Compose has no cap"),
                );
            }
        }

        let replicas = deploy.get("replicas").or(node.get("scale"));
        if let Some(count) = self.parse_or_refuse(replicas, number)
            && count != 1
        {
            service.set("replicas", Toml::raw(count), &replicas.unwrap_or(node).at);
        }
        if let Some(cores) = self.parse_or_refuse(reserved.get("cpus"), decimal) {
            service.set("cpu", Toml::raw(cores), &reserved.at);
        }

        let pids = caps.get("pids").or(node.get("pids_limit"));
        // A default above 1Gi marks a well-known large server. Large servers also start many threads.
        let is_large_server = !matches!(default_memory, "512Mi" | "1Gi");
        let pids_limit = match self.parse_or_refuse(pids, number) {
            Some(count) if count > 0 => Some(count),
            // In Compose, zero or less means no limit.
            Some(_) => Some(PIDS_LIMIT_HIGH),
            None if is_large_server => Some(PIDS_LIMIT_HIGH),
            None => None,
        };
        if let Some(count) = pids_limit {
            service.set("pids_limit", Toml::raw(count), &pids.unwrap_or(node).at);
        }

        self.translate_ulimits(node, service);
    }

    fn translate_ulimits(&mut self, node: &Node, service: &mut Service) {
        for (name, limit) in self.mapping(node, "ulimits").entries() {
            if name != "nofile" {
                self.note(&limit.at, format!("the ulimit {name} is not applied"));
                continue;
            }

            // A limit is a number, or a mapping with `soft` and `hard`.
            let hard_limit = limit.get("hard").unwrap_or(limit);
            if let Some(count) = self.parse_or_refuse(Some(hard_limit), number) {
                let open_files = count.cast_unsigned().min(limits::OPEN_FILES_MAX);
                service.set("open_files", Toml::raw(open_files), &limit.at);
            }
        }
    }

    /// Translates the keys that say how a container is run and stopped, such as `user`, `init` and `extra_hosts`.
    fn translate_runtime_options(&mut self, node: &Node, service: &mut Service) {
        // These keys have the same name and meaning in a manifest.
        for key in ["user", "working_dir", "hostname", "stop_signal"] {
            if let Some(value) = node.get(key)
                && let Some(text) = self.plain_text(value)
                && !text.is_empty()
            {
                service.set(key, Toml::Text(text), &value.at);
            }
        }

        if let Some(value) = node.get("stop_grace_period")
            && let Some(grace) = self.parse_or_refuse(Some(value), value_syntax::duration)
        {
            service.set("stop_grace", Toml::text(grace), &value.at);
        }
        if let Some(value) = node.get("shm_size")
            && let Some(size) = self.parse_or_refuse(Some(value), value_syntax::size)
        {
            service.set("shm", Toml::text(size), &value.at);
        }

        match node.get("init") {
            Some(init) if init.is_true() => self.note(&init.at, "`init` is needless: that is the default"),
            Some(init) => service.set("init", Toml::raw(false), &init.at),
            None => {}
        }

        let declared = self.mapping(node, "extra_hosts");
        let mut hosts = Vec::new();
        for (name, value) in declared.entries() {
            let Some(address) = self.plain_text(value) else { continue };
            if address == "host-gateway" {
                self.note(&value.at, format!("{name} is left out: instances cannot reach their host"));
            } else {
                hosts.push((name.clone(), Toml::text(address.trim_matches(['[', ']']))));
            }
        }
        if !hosts.is_empty() {
            service.set("extra_hosts", Toml::Table(hosts), &declared.at);
        }
    }
}

/// The service whose `build` makes the image of this one. One service may build the image that others name.
fn builder_of<'a>(project: &'a Project, node: &'a Node) -> Option<&'a Node> {
    if node.get("build").is_some() {
        return Some(node);
    }

    let image = node.get("image")?;
    let mut services = project.services.iter().map(|(_, service)| service);
    services.find(|service| service.get("build").is_some() && service.text_of("image") == image.text())
}

/// The command that gives the first word to a shell as its script, and the others as its arguments.
fn in_shell(words: &[String]) -> Vec<String> {
    let script = words.first().cloned().unwrap_or_default();
    let mut command = vec!["/bin/sh".to_owned(), "-c".to_owned(), script];
    command.extend(words.iter().skip(1).cloned());
    command
}

fn decimal(text: &str) -> Result<f64, SyntaxError> {
    text.parse().map_err(|_| SyntaxError::Decimal)
}

fn number(text: &str) -> Result<i64, SyntaxError> {
    text.parse().map_err(|_| SyntaxError::WholeNumber { text: text.to_owned() })
}

fn known_image(node: &Node) -> Option<KnownImage> {
    let image = node.text_of("image")?;
    let name = image.split('@').next()?.rsplit('/').next()?.split(':').next()?;
    let name = if image.contains("/mssql/") { "mssql" } else { name };
    KNOWN_IMAGES.into_iter().find(|KnownImage { names, .. }| has_word(names, name))
}

/// Whether another service waits for this one with this condition.
fn is_awaited(project: &Project, name: &str, condition: &str) -> bool {
    let mut dependents = project.services.iter().filter_map(|(_, other)| other.get("depends_on")?.get(name));
    dependents.any(|options| options.text_of("condition") == Some(condition))
}
