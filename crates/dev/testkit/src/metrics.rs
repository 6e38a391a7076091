//! The edge's metrics.

use crate::{Failure, Outcome};
use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, TcpStream},
    path::Path,
    time::Duration,
};

/// The longest wait for a part of the page.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Connections that the backend closed before the client did, by instance.
pub const CLOSED_FIRST: &str = "holdfast_edge_backend_closed_first_total";
/// Open connections, by instance.
pub const OPEN: &str = "holdfast_edge_backend_open";

/// A metrics page in the Prometheus text format.
#[derive(Clone, Debug, Default)]
pub struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    /// Reads the page at a loopback port, with the token in the edge's data directory.
    ///
    /// # Errors
    /// The token cannot be read, or the page does not answer.
    pub fn read(port: u16, data_dir: &Path) -> Outcome<Self> {
        read_page(port, data_dir).map(|page| Self::parse(&page))
    }

    /// Parses the text format. Comments and invalid lines are ignored.
    pub fn parse(text: &str) -> Self {
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        Self(
            samples
                .filter_map(|line| line.rsplit_once(' '))
                .filter_map(|(series, value)| Some((series.to_owned(), value.parse().ok()?)))
                .collect(),
        )
    }

    /// The value of the series `name` for one instance; 0 if there is none.
    pub fn of_instance(&self, name: &str, instance: &str) -> u64 {
        let label = format!("instance=\"{instance}\"");
        let matching = self.0.iter().filter(|(series, _)| {
            series.split_once('{').is_some_and(|(metric, labels)| metric == name && labels.contains(&label))
        });
        matching.map(|(_, value)| *value as u64).sum()
    }
}

/// The text of the page at a loopback port, read with the token in the data directory of an agent or an edge.
pub(crate) fn read_page(port: u16, data_dir: &Path) -> Outcome<String> {
    let response = request(port, data_dir).map_err(|error| Failure::new("read the metrics", error))?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200 ") => Ok(body.to_owned()),
        _ => Err(Failure::new("read the metrics", response.as_str())),
    }
}

/// The whole response, with its head.
fn request(port: u16, data_dir: &Path) -> io::Result<String> {
    let token = fs::read_to_string(data_dir.join("metrics-token"))?;
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    let head = format!("GET /metrics HTTP/1.1\r\nAuthorization: Bearer {}\r\n\r\n", token.trim());
    stream.write_all(head.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_found_by_instance() {
        let metrics =
            Metrics::parse("# TYPE a counter\na{instance=\"ins_1\"} 3\na{instance=\"ins_2\"} 4\nb 9\n");
        assert_eq!(metrics.of_instance("a", "ins_2"), 4);
        assert_eq!(metrics.of_instance("a", "ins_3"), 0);
    }
}
