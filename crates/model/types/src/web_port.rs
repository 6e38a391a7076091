//! The port on which a web app listens: which one an image suggests, and what users read if the app has another.

use crate::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, ops::RangeInclusive};

/// The port of an app whose image suggests none.
pub const DEFAULT_PORT: u16 = 8080;
/// The process that a project without a manifest or a Compose file makes public.
pub const WEB_PROCESS: &str = "web";

/// The defaults of web servers and frameworks, in the order of preference. Port 8080 comes before 80, because an image
/// with both has usually inherited port 80 from a web server, and then moved that server to a port that needs no root.
const USUAL_PORTS: [u16; 15] =
    [8080, 80, 3000, 8000, 5000, 4000, 3333, 4173, 4200, 4321, 5173, 7860, 8501, 8888, 1337];
/// The ports of programs that run beside a web app, or that need TLS.
const SIDE_PORTS: [RangeInclusive<u16>; 14] = [
    22..=22,       // SSH
    443..=443,     // HTTPS
    2019..=2019,   // the administration of Caddy
    2112..=2112,   // metrics of Go programs
    3306..=3306,   // MySQL
    4369..=4369,   // Erlang's epmd
    5005..=5005,   // the debugger of Java
    5432..=5432,   // PostgreSQL
    5678..=5678,   // the debugger of Python
    6379..=6379,   // Redis
    8443..=8443,   // HTTPS
    9090..=9999,   // exporters for Prometheus, and the debugger of Node.js
    11211..=11211, // Memcached
    27017..=27017, // MongoDB
];
/// PHP-FPM speaks FastCGI on this port, and all images that are based on it expose the port.
const FASTCGI_PORT: u16 = 9000;

/// Whether web servers or frameworks listen on this port by default.
pub fn is_usual(port: u16) -> bool {
    USUAL_PORTS.contains(&port)
}

/// Whether this port usually belongs to metrics, a debugger, a database or TLS.
pub fn is_side_port(port: u16) -> bool {
    SIDE_PORTS.iter().any(|range| range.contains(&port))
}

/// The port on which an image with these exposed ports most likely serves plain HTTP.
pub fn of_image(exposed: &BTreeSet<u16>) -> u16 {
    if let Some(usual) = USUAL_PORTS.into_iter().find(|port| exposed.contains(port)) {
        return usual;
    }

    let other = exposed.iter().copied().find(|port| !is_side_port(*port) && *port != FASTCGI_PORT);
    other.unwrap_or(DEFAULT_PORT)
}

/// The port behind the route of [`WEB_PROCESS`] in a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WebPort {
    /// The number of the port.
    pub number: u16,
    /// The TCP ports that the image of the process exposes.
    pub exposed: BTreeSet<u16>,
}

/// An instance answers HTTP, but not where its route leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrongPort {
    /// The port that the route leads to.
    pub expected: u16,
    /// The port that answers.
    pub actual: u16,
    /// Whether that port is open only on localhost.
    pub is_only_local: bool,
}

/// Where a user sets the port of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PortSetting {
    /// With `holdfast apply --port`, unless the project has a manifest or a Compose file.
    Apply,
    /// With `holdfast git connect --port`, unless the project has one of these files.
    GitConnection,
    /// Only in a manifest or a Compose file.
    File,
}

impl WrongPort {
    /// Says what is wrong with a process, and how to mend it.
    pub fn with_advice(&self, process: &Name, setting: PortSetting) -> String {
        let Self { expected, actual, is_only_local } = *self;
        let mut clauses = vec![format!("{process} {self}")];

        if is_only_local {
            clauses.push(format!("make it listen on the address 0.0.0.0 and port {expected}"));
            return clauses.join("; ");
        }

        match setting {
            PortSetting::Apply => clauses.push(format!("use that port with: holdfast apply --port {actual}")),
            PortSetting::GitConnection => {
                clauses.push(format!("use that port with: holdfast git connect --port {actual}"));
            }
            PortSetting::File => {}
        }
        clauses.push(format!(
            "if the project has a holdfast.toml or a Compose file, change {expected} to {actual} in the ports of \
             {process} there"
        ));
        clauses.join("; ")
    }
}

/// Completes a sentence that begins with the name of a process.
impl fmt::Display for WrongPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { expected, actual, is_only_local } = *self;
        write!(f, "listens on port {actual}")?;
        if is_only_local {
            f.write_str(" only on localhost")?;
        }

        if actual == expected {
            f.write_str(", where no request can reach it")
        } else {
            write!(f, ", but requests go to port {expected}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_suggests_its_port_for_plain_http() {
        let port_of = |exposed: &[u16]| of_image(&exposed.iter().copied().collect());
        assert_eq!(port_of(&[]), 8080);
        assert_eq!(port_of(&[80, 443, 9000]), 80, "nginx beside PHP-FPM");
        assert_eq!(port_of(&[9000]), 8080, "only PHP-FPM");
        assert_eq!(port_of(&[80, 8080]), 8080);
        assert_eq!(port_of(&[22, 2368, 9229]), 2368);
    }
}
