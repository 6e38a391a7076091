//! Ports, and the routes that the user agreed to.

use crate::{
    Message, Port, Topic, Translator, add_message, name_of,
    passwords::references_in,
    toml_tree::{Key, Table, Toml},
    translated_service::{Service, ServicePort},
    yaml::{At, Node, Value},
};
use holdfast_types::{Name, limits::HOLDFAST_UDP_PORTS};
use std::{collections::BTreeSet, net::IpAddr, ops::RangeInclusive};

/// Ports of well-known protocols other than plain HTTP.
const NOT_HTTP: [u16; 40] = [
    21, 22, 23, 25, 53, 110, 143, 389, 443, 445, 465, 587, 636, 853, 993, 995, 1025, 1433, 1521, 1883, 1935,
    2181, 2222, 3306, 3389, 4222, 5222, 5432, 5672, 5900, 6379, 6881, 7687, 8443, 8883, 9092, 11211, 22000,
    25565, 27017,
];
/// The longest range of ports that is translated, and the ports of a process.
const PORTS_MAX: usize = 16;
/// The ports on which a service almost certainly speaks HTTP.
const USUAL_HTTP_PORTS: [u16; 4] = [80, 3000, 8000, 8080];
/// The weight of each port of a range, which may become a route.
const PORT_BYTES: usize = 256;

/// Where one of Coolify's names leads.
pub(crate) struct Address {
    process: Name,
    port: u16,
    reach: Reach,
}

/// Whether a port has an HTTP route, or is reached only by other processes.
#[derive(Clone, Copy)]
enum Reach {
    Routed,
    Private,
}

impl Reach {
    const fn routed_if(has_http_route: bool) -> Self {
        if has_http_route { Self::Routed } else { Self::Private }
    }
}

/// A use of one of Coolify's names for a route, as in `${SERVICE_URL_WEB}`.
struct RouteUsage {
    id: String,
    at: At,
    service_index: usize,
}

fn route_usages(services: &[Service]) -> Vec<RouteUsage> {
    let mut usages = Vec::new();
    for (service_index, service) in services.iter().enumerate() {
        for key in service.env.iter().chain(&service.keys) {
            for reference in key.value.templates().into_iter().flat_map(references_in) {
                if let Some(id) = reference.strip_prefix("URL.").or(reference.strip_prefix("FQDN.")) {
                    usages.push(RouteUsage { id: id.to_owned(), at: key.at.clone(), service_index });
                }
            }
        }
    }
    usages
}

/// Whether any service asks for a route with this name of Coolify's.
fn has_coolify_route(services: &[Service], name: &str) -> bool {
    let mut routes =
        services.iter().flat_map(|service| &service.ports).filter_map(|port| port.coolify_route.as_ref());
    routes.any(|(id, _path)| name_and_port(id).0 == name)
}

/// `WEB_8000` is the name `WEB` and a port.
fn name_and_port(id: &str) -> (&str, Option<u16>) {
    if let Some((name, port)) = id.rsplit_once('_')
        && let Ok(port) = port.parse()
    {
        return (name, Some(port));
    }
    (id, None)
}

fn parse_port_range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err(format!("{text:?} is not a port; expected one as in \"8080:80\"")),
    }
}

/// Whether `x-holdfast` has a route to this port.
fn has_declared_route(service: &Service, port: &ServicePort) -> bool {
    service
        .routes
        .iter()
        .any(|route| route.is_udp == port.is_udp && route.port == port.target && route.port.is_some())
}

/// Whether a port is published on only one address. A route would serve it on all of them, so it stays private.
fn is_single_address(address: &str) -> bool {
    !address.is_empty() && !address.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

/// Sets the `ports` of a process, with the routed ones preferred, unless `x-holdfast` has set them.
fn declare_ports(service: &mut Service, routed: Vec<u16>) {
    if service.is_task || service.has("ports") {
        return;
    }

    // Without a check, an instance is ready only when it listens on all of them, and a debugger's port may stay closed.
    let is_checked =
        service.keys.iter().any(|key| key.name == "health" && matches!(key.value, Toml::Table(_)));
    let limit = if is_checked { PORTS_MAX } else { 1 };
    let targets = service.ports.iter().filter_map(|port| port.target);
    let ports: BTreeSet<u16> = routed.into_iter().chain(targets).take(limit).collect();

    if let Some(first) = service.ports.first()
        && !ports.is_empty()
    {
        let key = Key::new("ports", Toml::List(ports.into_iter().map(Toml::raw).collect()), &first.at);
        service.keys.push(key);
    }
}

impl Translator<'_> {
    /// Reads `ports` and `expose`.
    pub(crate) fn translate_ports(&mut self, node: &Node, service: &mut Service) {
        for item in node.items_of("ports") {
            self.add_port(item, service);
        }

        for item in node.items_of("expose") {
            let Some(text) = self.plain_text(item) else { continue };
            if text.ends_with("/udp") {
                continue;
            }
            if let Some(ports) = self.ok_or_refuse(&item.at, parse_port_range(text.trim_end_matches("/tcp")))
            {
                service.ports.push(ServicePort::private(&item.at, *ports.start()));
            }
        }
    }

    /// Parses one entry of a Compose `ports` list, and adds its port or range of ports to `service`. Returns `None`
    /// after recording an error.
    fn add_port(&mut self, item: &Node, service: &mut Service) -> Option<()> {
        self.check_keys(item, "ports", "target published host_ip protocol app_protocol");

        // The long form is turned into the short one, `ADDRESS:PUBLIC:TARGET/PROTOCOL`.
        let short_form = if item.entries().is_empty() {
            self.plain_text(item)?
        } else {
            let address = self.plain_text_of(item, "host_ip").unwrap_or_default();
            let public = self.plain_text_of(item, "published").unwrap_or_default();
            let target = self.plain_text_of(item, "target").unwrap_or_default();
            let protocol = self.plain_text_of(item, "protocol").unwrap_or_default();
            format!("{address}:{public}:{target}/{protocol}")
        };

        // The parts are read from the right, because those on the left are optional.
        let (mapping, protocol) = short_form.split_once('/').unwrap_or((&short_form, ""));
        let mut parts = mapping.rsplitn(3, ':');
        let target = parts.next().unwrap_or_default();
        // If the entry names no public port, the target port is published under its own number.
        let public = match parts.next() {
            None | Some("" | "0") => target,
            Some(public) => public,
        };
        let address = parts.next().unwrap_or_default().trim_matches(['[', ']']);

        let targets = self.ok_or_refuse(&item.at, parse_port_range(target))?;
        let publics = self.ok_or_refuse(&item.at, parse_port_range(public))?;

        // A range can expand into many routes, so it counts against the size limit of the translation.
        self.charge_or_refuse(&item.at, targets.len().min(PORTS_MAX) * PORT_BYTES)?;

        let is_bound = is_single_address(address);
        let is_udp = protocol.eq_ignore_ascii_case("udp");
        let is_tcp = protocol.is_empty() || protocol.eq_ignore_ascii_case("tcp");
        if !is_tcp && !is_udp {
            self.note(
                &item.at,
                format!(
                    "port {public}/{protocol} is not routed: routes carry only TCP and UDP; other processes reach it"
                ),
            );
        } else if targets.len() > PORTS_MAX {
            self.note(&item.at, format!("ports {public} are not routed: a range has at most {PORTS_MAX}"));
        } else if is_udp && is_bound {
            self.note(&item.at, format!("port {public}/udp is bound to {address} and stays private"));
        } else if is_udp {
            for (target, public) in targets.zip(publics) {
                let port = ServicePort::private(&item.at, target);
                service.udp_ports.push(ServicePort { public: Some(public), is_udp, ..port });
            }
        } else {
            if is_bound {
                let command =
                    format!("holdfast port-forward {} {}:{}", service.name, publics.start(), targets.start());
                self.note(
                    &item.at,
                    format!("port {public} is bound to {address} and stays private; to reach it: {command}"),
                );
            }
            for (target, public) in targets.zip(publics) {
                let is_http = match item.text_of("app_protocol") {
                    Some(app_protocol) => app_protocol == "http",
                    None => !NOT_HTTP.contains(&target),
                };
                let public = if is_bound { None } else { Some(public) };
                service.ports.push(ServicePort { public, is_http, ..ServicePort::private(&item.at, target) });
            }
        }
        Some(())
    }

    /// The port of a well-known image, unless the service may choose another.
    pub(crate) fn add_known_port(&self, port: Option<u16>, node: &Node, service: &mut Service) {
        let words = node.items_of("command").iter().filter_map(Node::text);
        let mut texts = words.chain(service.env.iter().map(|key| key.name.as_str()));
        let may_differ =
            texts.any(|text| ["port", "PORT", "-p", ".conf"].iter().any(|hint| text.contains(hint)));
        let is_plain = !may_differ && !service.has("command") && !service.is_task && service.ports.is_empty();
        // A service with a command may run a client or a script instead of the server.
        let is_server = node.get("command").is_none() || service.has("health");

        if is_plain
            && is_server
            && let Some(port) = port
        {
            service.ports.push(ServicePort::private(&node.at, port));
        }
    }

    /// In Coolify, a variable `SERVICE_URL_WEB_8000` without a value, or with a path, asks for a route.
    pub(crate) fn coolify_route(&mut self, name: &str, value: &mut Node, service: &mut Service) {
        let Some(id) = name.strip_prefix("SERVICE_URL_").or(name.strip_prefix("SERVICE_FQDN_")) else {
            return;
        };
        let path = value.text().unwrap_or_default().to_owned();
        if path.is_empty() || path.starts_with('/') {
            value.value = Value::Null;
            self.ask_for_route(id, path.trim_end_matches('/'), &value.at, service);
        }
    }

    fn ask_for_route(&self, id: &str, path: &str, at: &At, service: &mut Service) {
        let (_, target) = name_and_port(id);
        let public = Some(target.or_else(|| self.template_port()).unwrap_or(80));
        let coolify_route = Some((id.to_owned(), path.to_owned()));
        service.ports.push(ServicePort {
            at: at.clone(),
            target,
            public,
            is_http: true,
            is_udp: false,
            coolify_route,
        });
    }

    /// The port of a template's main service, which a comment at its top names.
    fn template_port(&self) -> Option<u16> {
        let mut header = self.input.files.iter().flat_map(|file| file.text.lines().take(20));
        header.find_map(|line| line.strip_prefix("# port:")?.trim().parse().ok())
    }

    /// Adds the routes that a template of Coolify uses without declaring them, as with `${SERVICE_URL_WEB}`. Such a
    /// route leads to the service of that name or, if there is none, to the first service that uses it.
    fn add_implied_routes(&self, services: &mut [Service]) {
        for usage in route_usages(services) {
            let (name, _) = name_and_port(&usage.id);
            if !has_coolify_route(services, name) {
                let named_service = services.iter().position(|service| service.name == name_of(name));
                let service = &mut services[named_service.unwrap_or(usage.service_index)];
                self.ask_for_route(&usage.id, "", &usage.at, service);
            }
        }

        // The comment at the top of a template names the port of its main service. That port is a route's target only
        // if the template has no other route.
        let ports = services.iter_mut().flat_map(|service| &mut service.ports);
        let mut coolify_ports: Vec<_> = ports.filter(|port| port.coolify_route.is_some()).collect();
        if let [only] = &mut coolify_ports[..]
            && only.target.is_none()
            && only.public != Some(80)
        {
            only.target = only.public;
        }
    }

    /// The routes of all services. Those that the user did not agree to are comments.
    pub(crate) fn routes(&mut self, services: &mut [Service]) -> Vec<Table> {
        self.add_implied_routes(services);

        let mut routes = Vec::new();
        for service in services.iter_mut() {
            routes.extend(service.routes.iter().map(|route| route.table.clone()));
            let routed = self.add_tcp_routes(service, &mut routes);
            routes.extend(self.udp_routes(service));
            declare_ports(service, routed);
        }
        routes
    }

    /// Adds a route to `routes` for each published HTTP or TCP port of `service`.
    ///
    /// Returns the service's ports that are reachable through a route. This includes the routes that the user has
    /// declared in `x-holdfast`.
    fn add_tcp_routes(&mut self, service: &Service, routes: &mut Vec<Table>) -> Vec<u16> {
        let declared_routes = service.routes.iter().filter(|route| !route.is_udp);
        let mut routed_ports: Vec<u16> = declared_routes.filter_map(|route| route.port).collect();
        let mut seen_targets = BTreeSet::new();
        let mut first_http_port: Option<&ServicePort> = None;

        for port in &service.ports {
            // The user has declared a route for this port in `x-holdfast`, so none is generated.
            if has_declared_route(service, port) {
                self.record_address(port, &service.name, Reach::routed_if(port.is_http));
                continue;
            }

            // Tasks and unpublished ports get no route.
            let public = match port.public {
                Some(public) if !service.is_task => public,
                _ => {
                    self.record_address(port, &service.name, Reach::Private);
                    continue;
                }
            };

            // A process has only one generated host name, so only its first HTTP port gets an HTTP route. Every other
            // port gets a TCP route, which listens on the published port number.
            let gets_http_route =
                port.is_http && first_http_port.is_none_or(|first| first.target == port.target);
            let listen = if gets_http_route { None } else { Some(public) };

            // A port becomes public only if the user has passed `--publish`, or if its route is deployed already.
            let is_approved =
                self.input.publish.contains(&public) || self.is_deployed(&service.name, port, listen);
            self.record_address(port, &service.name, Reach::routed_if(is_approved && gets_http_route));

            // A port that is published under several numbers gets only one route.
            let is_duplicate = !seen_targets.insert(port.target);
            if is_duplicate {
                continue;
            }

            // A TCP route cannot listen on 80 or 443, and cannot serve the host name that a Coolify template asks for.
            let needs_http_route = port.coolify_route.is_some() || [80, 443].contains(&public);
            if needs_http_route && !gets_http_route {
                let why = "edges serve HTTP and HTTPS themselves, with one generated name for a process";
                self.note(
                    &port.at,
                    format!(
                        "port {public} stays private: {why}; `routes` under x-holdfast can give it a `host`"
                    ),
                );
                continue;
            }

            if gets_http_route && first_http_port.is_none() {
                first_http_port = Some(port);
            }
            if is_approved && let Some(target) = port.target {
                routed_ports.push(target);
            }
            routes.push(self.route_table(&service.name, port, listen, is_approved));
        }
        routed_ports
    }

    fn udp_routes(&mut self, service: &Service) -> Vec<Table> {
        let mut seen = BTreeSet::new();
        let mut routes = Vec::new();
        for port in &service.udp_ports {
            if service.is_task || has_declared_route(service, port) {
                continue;
            }
            let Some(public) = port.public else { continue };
            if !seen.insert(public) {
                continue;
            }

            if HOLDFAST_UDP_PORTS.contains(&public) || [80, 443].contains(&public) {
                let why = "Holdfast itself uses it; publish it under another number";
                self.note(&port.at, format!("port {public}/udp stays private: {why}"));
                continue;
            }

            let is_approved =
                self.input.publish.contains(&public) || self.is_deployed(&service.name, port, port.public);
            routes.push(self.route_table(&service.name, port, port.public, is_approved));
        }
        routes
    }

    /// Whether the environment has this very route. Its number alone could also open another service.
    fn is_deployed(&self, process: &Name, port: &ServicePort, listen: Option<u16>) -> bool {
        let deployed = &self.input.deployed;
        let routes = if port.is_udp { &deployed.udp_routes } else { &deployed.routes };
        routes.iter().any(|(route_process, route_target, route_listen)| {
            route_process == process
                && port.target.is_none_or(|target| target == *route_target)
                && *route_listen == listen
        })
    }

    fn record_address(&mut self, port: &ServicePort, process: &Name, reach: Reach) {
        let Some((id, _)) = &port.coolify_route else { return };
        for id in [id, name_and_port(id).0] {
            let address =
                Address { process: process.clone(), port: port.target.or(port.public).unwrap_or(80), reach };
            self.addresses.entry(id.to_owned()).or_insert(address);
        }
    }

    /// Builds the `[[routes]]` table for a port of `process`, and adds a note that says whether the port is public.
    ///
    /// `listen` is the public port of a TCP or UDP route, and `None` for an HTTP route. If the user has not approved
    /// the route, its table is commented out in the manifest.
    fn route_table(
        &mut self,
        process: &Name,
        port: &ServicePort,
        listen: Option<u16>,
        is_approved: bool,
    ) -> Table {
        let mut keys = vec![("process", Toml::text(process))];
        if let Some(target) = port.target {
            keys.push(("port", Toml::raw(target)));
        }
        if let Some(listen) = listen {
            keys.push(("listen", Toml::raw(listen)));
        }
        if port.is_udp {
            keys.push(("mode", Toml::text("udp")));
        }
        if let Some((_route_name, path)) = &port.coolify_route
            && !path.is_empty()
        {
            keys.push(("path", Toml::text(path)));
            self.note(
                &port.at,
                "each process gets its own host name; to serve several under one, set `host` in a manifest",
            );
        }

        let number = port.public.unwrap_or_default();
        let target = port.target.map(|target| format!(":{target}")).unwrap_or_default();
        let description = match listen {
            Some(_) if port.is_udp => format!("port {number} (UDP, to {process}{target})"),
            Some(_) => format!("port {number} (TCP, to {process}{target})"),
            None => format!("port {number} (the website of {process}{target})"),
        };

        // On an unusual port, it is only a guess that the service speaks HTTP.
        let is_unusual_port = port.target.is_some_and(|target| !USUAL_HTTP_PORTS.contains(&target));
        let is_http_guessed = listen.is_none() && is_unusual_port;

        let is_deployed = self.is_deployed(process, port, listen);
        let topic = if is_deployed || is_approved { Topic::Other } else { Topic::PrivatePort };
        let outcome = if is_deployed {
            "stays public. To make it private, write `127.0.0.1:` before its number, or remove it".to_owned()
        } else if is_approved && is_http_guessed {
            "gets a host name, and its number stays closed. If it is not a website, declare a route with `mode: tcp`".to_owned()
        } else if is_approved {
            "becomes public".to_owned()
        } else {
            format!("stays private; to make it public: --publish {number}")
        };
        let message = port.at.message(&format!("{description} {outcome}"));
        add_message(&mut self.notes, Message { topic, ..message });

        self.ports.push(Port { number, description, is_public: is_approved });
        Table { is_comment: !is_approved, ..Table::new("[[routes]]", keys, &port.at) }
    }

    /// What stands in the manifest for one of Coolify's `URL.NAME` and `FQDN.NAME`.
    pub(crate) fn address_text(&self, reference: &str) -> String {
        let (kind, id) = reference.split_once('.').unwrap_or_default();
        match (self.addresses.get(id).or(self.addresses.get(name_and_port(id).0)), kind) {
            (Some(Address { process, reach: Reach::Routed, .. }), "URL") => {
                format!("${{routes.{process}.url}}")
            }
            (Some(Address { process, reach: Reach::Routed, .. }), _) => format!("${{routes.{process}.host}}"),
            (Some(Address { process, port, .. }), "URL") => format!("http://{process}:{port}"),
            (Some(Address { process, .. }), _) => process.to_string(),
            (None, _) => name_of(id).to_string(),
        }
    }
}
