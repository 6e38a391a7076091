//! Ports, and the routes that the user agreed to.

use crate::{
    Message, Port, Topic, Translator, add, name_of,
    passwords::MARK,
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
/// The weight of each port of a range, which may become a route.
const PORT_BYTES: usize = 256;

/// Where one of Coolify's names leads.
pub(crate) struct Address {
    process: Name,
    port: u16,
    is_routed: bool,
}

/// `WEB_8000` is the name `WEB` and a port.
fn name_and_port(id: &str) -> (&str, Option<u16>) {
    let split = id.rsplit_once('_').and_then(|(name, port)| Some((name, Some(port.parse().ok()?))));
    split.unwrap_or((id, None))
}

fn range(text: &str) -> Result<RangeInclusive<u16>, String> {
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

impl Translator<'_> {
    /// Reads `ports` and `expose`.
    pub(crate) fn published(&mut self, node: &Node, service: &mut Service) {
        for item in node.items_of("ports") {
            self.port(item, service);
        }
        for item in node.items_of("expose") {
            let text = self.plain(item).filter(|text| !text.ends_with("/udp"));
            let ports = text.and_then(|text| self.accept(&item.at, range(text.trim_end_matches("/tcp"))));
            service
                .ports
                .extend(ports.into_iter().flatten().take(1).map(|port| ServicePort::private(&item.at, port)));
        }
    }

    fn port(&mut self, item: &Node, service: &mut Service) -> Option<()> {
        self.known_keys(item, "ports", "target published host_ip protocol app_protocol");
        let text = if item.entries().is_empty() {
            self.plain(item)?
        } else {
            let [address, public, target, protocol] = ["host_ip", "published", "target", "protocol"]
                .map(|key| item.get(key).and_then(|it| self.plain(it)).unwrap_or_default());
            format!("{address}:{public}:{target}/{protocol}")
        };
        let (text, protocol) = text.split_once('/').unwrap_or((&text, ""));
        let mut parts = text.rsplitn(3, ':');
        let [target, public, address] = std::array::from_fn(|_| parts.next().unwrap_or_default());
        let public = if public.is_empty() || public == "0" { target } else { public };
        let targets = self.accept(&item.at, range(target))?;
        let publics = self.accept(&item.at, range(public))?;
        self.afford(&item.at, targets.len().min(PORTS_MAX) * PORT_BYTES)?;
        // An address that is not understood stays private too.
        let address = address.trim_matches(['[', ']']);
        let is_local = !address.is_empty()
            && !address.parse::<IpAddr>().is_ok_and(|it| !it.to_canonical().is_loopback());
        let is_udp = protocol.eq_ignore_ascii_case("udp");
        if !protocol.is_empty() && !protocol.eq_ignore_ascii_case("tcp") && !is_udp {
            self.note(
                &item.at,
                format!(
                    "port {public}/{protocol} is not routed: routes carry only TCP and UDP; other processes reach it"
                ),
            );
        } else if targets.len() > PORTS_MAX {
            self.note(&item.at, format!("ports {public} are not routed: a range has at most {PORTS_MAX}"));
        } else if is_udp && is_local {
            self.note(&item.at, format!("port {public}/udp is bound to {address} and stays private"));
        } else if is_udp {
            let udp = |(target, public)| ServicePort {
                public: Some(public),
                is_udp,
                ..ServicePort::private(&item.at, target)
            };
            service.udp_ports.extend(targets.zip(publics).map(udp));
        } else {
            if is_local {
                let way =
                    format!("holdfast port-forward {} {}:{}", service.name, publics.start(), targets.start());
                self.note(
                    &item.at,
                    format!("port {public} is bound to {address} and stays private; to reach it: {way}"),
                );
            }
            for (target, public) in targets.zip(publics) {
                let is_http =
                    item.text_of("app_protocol").map_or(!NOT_HTTP.contains(&target), |it| it == "http");
                let public = Some(public).filter(|_| !is_local);
                service.ports.push(ServicePort { public, is_http, ..ServicePort::private(&item.at, target) });
            }
        }
        Some(())
    }

    /// The port of a well-known image, unless the service may choose another.
    pub(crate) fn known_port(&self, port: Option<u16>, node: &Node, service: &mut Service) {
        let words = node.items_of("command").iter().filter_map(Node::text);
        let mut texts = words.chain(service.env.iter().map(|key| key.name.as_str()));
        let may_differ = texts.any(|text| ["port", "PORT", "-p", ".conf"].iter().any(|it| text.contains(it)));
        let is_plain = !may_differ && !service.has("command") && !service.is_task && service.ports.is_empty();
        // A service with a command may run a client or a script instead of the server.
        let is_server = node.get("command").is_none() || service.has("health");
        service
            .ports
            .extend(port.filter(|_| is_plain && is_server).map(|port| ServicePort::private(&node.at, port)));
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
        // A template names the port of its main service in a comment.
        let header = self.input.files.iter().flat_map(|file| file.text.lines().take(20));
        let main = || header.filter_map(|line| line.strip_prefix("# port:")?.trim().parse().ok()).next();
        let target = name_and_port(id).1;
        let public = Some(target.or_else(main).unwrap_or(80));
        let coolify = Some((id.to_owned(), path.to_owned()));
        service.ports.push(ServicePort {
            at: at.clone(),
            target,
            public,
            is_http: true,
            is_udp: false,
            coolify,
        });
    }

    /// Gives a route to each of Coolify's names that is used and not declared: at the service of that name, else at the
    /// first that uses it.
    fn implied_routes(&self, services: &mut [Service]) {
        let mut used = Vec::new();
        for (index, service) in services.iter().enumerate() {
            for key in service.env.iter().chain(&service.keys) {
                let references =
                    key.value.templates().into_iter().flat_map(|text| text.split(MARK).skip(1).step_by(2));
                let ids = references.filter_map(|it| it.strip_prefix("URL.").or(it.strip_prefix("FQDN.")));
                used.extend(ids.map(|id| (id.to_owned(), key.at.clone(), index)));
            }
        }
        for (id, at, user) in used {
            let name = name_and_port(&id).0;
            let mut declared = services.iter().flat_map(|it| &it.ports).filter_map(|it| it.coolify.as_ref());
            if !declared.any(|(other, _)| name_and_port(other).0 == name) {
                let index = services.iter().position(|it| it.name == name_of(name)).unwrap_or(user);
                self.ask_for_route(&id, "", &at, &mut services[index]);
            }
        }
        let mut asking = services.iter_mut().flat_map(|it| &mut it.ports).filter(|it| it.coolify.is_some());
        if let (Some(only), None) = (asking.next(), asking.next()) {
            only.target = only.target.or(only.public.filter(|port| *port != 80));
        }
    }

    /// The routes of all services. Those that the user did not agree to are comments.
    pub(crate) fn routes(&mut self, services: &mut [Service]) -> Vec<Table> {
        self.implied_routes(services);
        let mut routes = Vec::new();
        for service in services.iter_mut() {
            let mut seen = BTreeSet::new();
            routes.extend(service.routes.iter().map(|route| route.table.clone()));
            let declared = service.routes.iter().filter(|route| !route.is_udp);
            let mut routed: Vec<u16> = declared.filter_map(|route| route.port).collect();
            let mut http = None;
            for port in &service.ports {
                if has_declared_route(service, port) {
                    self.address(port, &service.name, port.is_http);
                    continue;
                }
                let Some(public) = port.public.filter(|_| !service.is_task) else {
                    self.address(port, &service.name, false);
                    continue;
                };
                // A process has one generated host name. It goes to the first HTTP port, so no answer changes a question.
                let is_http = port.is_http && http.is_none_or(|target| target == port.target);
                let listen = (!is_http).then_some(public);
                let is_agreed =
                    self.input.publish.contains(&public) || self.is_deployed(&service.name, port, listen);
                self.address(port, &service.name, is_agreed && is_http);
                if !seen.insert(port.target) {
                    continue;
                }
                if !is_http && (port.coolify.is_some() || [80, 443].contains(&public)) {
                    let why = "edges serve HTTP and HTTPS themselves, with one generated name for a process";
                    self.note(
                        &port.at,
                        format!(
                            "port {public} stays private: {why}; `routes` under x-holdfast can give it a `host`"
                        ),
                    );
                    continue;
                }
                http = http.or(Some(port.target).filter(|_| is_http));
                routed.extend(port.target.filter(|_| is_agreed));
                routes.push(self.route(&service.name, port, listen, is_agreed));
            }
            routes.extend(self.udp_routes(service));
            // Without a check, an instance is ready only when it listens on all of them, and a debugger's port may stay closed.
            let all = service.ports.iter().filter_map(|port| port.target);
            let is_checked =
                service.keys.iter().any(|key| key.name == "health" && matches!(key.value, Toml::Table(_)));
            let ports: BTreeSet<u16> =
                routed.into_iter().chain(all).take(if is_checked { PORTS_MAX } else { 1 }).collect();
            if let Some(first) = service
                .ports
                .first()
                .filter(|_| !ports.is_empty() && !service.is_task && !service.has("ports"))
            {
                let key =
                    Key::new("ports", Toml::List(ports.into_iter().map(Toml::raw).collect()), &first.at);
                service.keys.push(key);
            }
        }
        routes
    }

    fn udp_routes(&mut self, service: &Service) -> Vec<Table> {
        let mut seen = BTreeSet::new();
        let mut routes = Vec::new();
        for port in
            service.udp_ports.iter().filter(|port| !service.is_task && !has_declared_route(service, port))
        {
            let Some(public) = port.public.filter(|public| seen.insert(*public)) else { continue };
            if HOLDFAST_UDP_PORTS.contains(&public) || [80, 443].contains(&public) {
                let why = "Holdfast itself uses it; publish it under another number";
                self.note(&port.at, format!("port {public}/udp stays private: {why}"));
                continue;
            }
            let is_agreed =
                self.input.publish.contains(&public) || self.is_deployed(&service.name, port, port.public);
            routes.push(self.route(&service.name, port, port.public, is_agreed));
        }
        routes
    }

    /// Whether the environment has this very route. Its number alone could also open another service.
    fn is_deployed(&self, process: &Name, port: &ServicePort, listen: Option<u16>) -> bool {
        let deployed = &self.input.deployed;
        let routes = if port.is_udp { &deployed.udp_routes } else { &deployed.routes };
        routes.iter().any(|route| {
            route.0 == *process && port.target.is_none_or(|target| target == route.1) && route.2 == listen
        })
    }

    fn address(&mut self, port: &ServicePort, process: &Name, is_routed: bool) {
        let Some((id, _)) = &port.coolify else { return };
        for id in [id, name_and_port(id).0] {
            let address = Address {
                process: process.clone(),
                port: port.target.or(port.public).unwrap_or(80),
                is_routed,
            };
            self.addresses.entry(id.to_owned()).or_insert(address);
        }
    }

    /// An HTTP route or, with `listen`, a TCP or UDP route.
    fn route(&mut self, process: &Name, port: &ServicePort, listen: Option<u16>, is_agreed: bool) -> Table {
        let number = port.public.unwrap_or_default();
        let mut keys = vec![("process", Toml::text(process))];
        keys.extend(port.target.map(|target| ("port", Toml::raw(target))));
        keys.extend(listen.map(|listen| ("listen", Toml::raw(listen))));
        keys.extend(port.is_udp.then(|| ("mode", Toml::text("udp"))));
        if let Some((_, path)) = port.coolify.as_ref().filter(|(_, path)| !path.is_empty()) {
            keys.push(("path", Toml::text(path)));
            self.note(
                &port.at,
                "each process gets its own host name; to serve several under one, set `host` in a manifest",
            );
        }
        let target = port.target.map_or(String::new(), |target| format!(":{target}"));
        let description = match listen {
            Some(_) if port.is_udp => format!("port {number} (UDP, to {process}{target})"),
            Some(_) => format!("port {number} (TCP, to {process}{target})"),
            None => format!("port {number} (the website of {process}{target})"),
        };
        let is_guess =
            listen.is_none() && port.target.is_some_and(|it| ![80, 3000, 8000, 8080].contains(&it));
        let is_deployed = self.is_deployed(process, port, listen);
        let topic = if is_deployed || is_agreed { Topic::Other } else { Topic::PrivatePort };
        let state = if is_deployed {
            "stays public. To make it private, write `127.0.0.1:` before its number, or remove it".to_owned()
        } else if is_agreed && is_guess {
            "gets a host name, and its number stays closed. If it is not a website, declare a route with `mode: tcp`".to_owned()
        } else if is_agreed {
            "becomes public".to_owned()
        } else {
            format!("stays private; to make it public: --publish {number}")
        };
        add(&mut self.notes, Message { topic, ..port.at.message(&format!("{description} {state}")) });
        self.ports.push(Port { number, description, is_public: is_agreed });
        Table { is_comment: !is_agreed, ..Table::new("[[routes]]", keys, &port.at) }
    }

    /// What stands in the manifest for one of Coolify's `URL.NAME` and `FQDN.NAME`.
    pub(crate) fn address_text(&self, reference: &str) -> String {
        let (kind, id) = reference.split_once('.').unwrap_or_default();
        match (self.addresses.get(id).or(self.addresses.get(name_and_port(id).0)), kind) {
            (Some(Address { process, is_routed: true, .. }), "URL") => format!("${{routes.{process}.url}}"),
            (Some(Address { process, is_routed: true, .. }), _) => format!("${{routes.{process}.host}}"),
            (Some(Address { process, port, .. }), "URL") => format!("http://{process}:{port}"),
            (address, _) => address.map_or_else(|| name_of(id), |it| it.process.clone()).to_string(),
        }
    }
}
