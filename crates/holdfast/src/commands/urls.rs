//! The verdict and the addresses of an environment, which are the last lines of a deploy.

use super::envs_status::verdict_lines;
use crate::{
    context::{Context, EnvironmentName},
    output,
};
use holdfast_api::{EnvStatus, Explanation, RouteRow, routes};
use holdfast_types::{EnvHealth, Name, env_fault::EnvFault, manifest::RouteMode};
use serde::Serialize;

/// The address of a route.
#[derive(Debug, Serialize)]
pub struct Url {
    pub(super) process: Name,
    pub(super) url: String,
    /// Whether it is below `localhost`.
    #[serde(skip)]
    is_local: bool,
}

/// How an environment is doing after a command, and its addresses.
#[derive(Debug, Default, Serialize)]
pub struct Serving {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub urls: Vec<Url>,
    #[serde(skip_serializing_if = "Option::is_none")]
    verdict: Option<Explanation>,
    /// The verdict for people.
    #[serde(skip)]
    lines: Vec<String>,
}

impl Serving {
    /// Whether the environment is known to serve nothing.
    pub fn is_idle(&self) -> bool {
        let health = self.verdict.as_ref().map(|verdict| &verdict.health);
        matches!(health, Some(EnvHealth::Stopped | EnvHealth::Down))
    }
}

/// The JSON output of a command, together with the state and the addresses of its environment.
#[derive(Debug, Serialize)]
pub struct WithUrls<'a, T> {
    #[serde(flatten)]
    pub result: T,
    #[serde(flatten)]
    pub serving: &'a Serving,
}

/// Reads the verdict and the addresses of an environment. The result is empty if the read fails. Neither that nor a bad
/// verdict changes the outcome of a deploy.
pub async fn read(context: &Context, env: &EnvironmentName) -> Serving {
    let Ok(status) = context.client.read(routes::ENV, &env.names()).await else { return Serving::default() };
    let mut lines = concerns(context, &status);
    if status.expires.is_some() {
        lines.extend(status.routes.iter().filter_map(password_note));
    }
    let mut urls = http_urls(&status.routes);
    urls.extend(ports(&status.routes));
    Serving { urls, lines, verdict: Some(status.verdict) }
}

/// What the user has to know of the verdict after a command. Old instances that are still stopping are no concern.
fn concerns(context: &Context, status: &EnvStatus) -> Vec<String> {
    match status.verdict.health {
        _ if output::is_verbose() => verdict_lines(context, status),
        EnvHealth::Healthy | EnvHealth::Asleep => Vec::new(),
        EnvHealth::Stopped | EnvHealth::Maintenance => {
            vec![context.advice_about(Some(&status.app), &status.verdict.summary)]
        }
        EnvHealth::Deploying => {
            let lines = status.verdict.lines.iter();
            let routes = lines.filter(|line| matches!(line.fault, Some(EnvFault::RoutePending { .. })));
            routes.map(|line| format!("  not ready yet: {line}")).collect()
        }
        EnvHealth::Degraded | EnvHealth::Unknown | EnvHealth::Down => verdict_lines(context, status),
    }
}

/// Says how to log in to a route of a preview, if that has a password.
fn password_note(route: &RouteRow) -> Option<String> {
    let user = &route.basic_auth.as_ref()?.user;
    let command = route.password_command()?;
    Some(format!("note: log in to {} as {user}; to see the password: {command}", route.address()))
}

/// The addresses of HTTP routes. Those of `web` come first, and of each process the shortest. Redirects are left out.
pub(super) fn http_urls(routes: &[RouteRow]) -> Vec<Url> {
    let mut urls: Vec<Url> = routes.iter().filter_map(http_url).collect();
    sort_by_process(&mut urls);
    urls.sort_by_key(|url| url.process.as_str() != "web");
    urls
}

fn http_url(route: &RouteRow) -> Option<Url> {
    // Other schemes would let a server start any program through `open`.
    let url = route.url.clone().filter(|url| url.starts_with("http://") || url.starts_with("https://"))?;
    let process = route.process.clone()?;
    let is_local = route.host.as_ref()?.is_local();
    Some(Url { process, url, is_local })
}

/// Sorts addresses by their process, and those of one process from the shortest to the longest.
fn sort_by_process(urls: &mut [Url]) {
    urls.sort_by_key(|Url { process, url, .. }| (process.clone(), url.len(), url.clone()));
}

/// The addresses of TCP and UDP routes. Every edge listens on these ports, so any public host name of the app leads to
/// them. Without such a name the host is `*`.
fn ports(routes: &[RouteRow]) -> Vec<Url> {
    let hosts = routes.iter().filter_map(|route| route.host.as_ref()?.exact());
    let public_host = hosts.filter(|host| !host.is_local()).min_by_key(|host| host.as_str().len());
    let host = public_host.as_ref().map_or("*", |host| host.as_str());

    let mut urls = Vec::new();
    for route in routes {
        let scheme = match route.mode {
            RouteMode::Tcp => "tcp",
            RouteMode::Udp => "udp",
            RouteMode::Http | RouteMode::Tls => continue,
        };
        if let (Some(port), Some(process)) = (route.listen, &route.process) {
            urls.push(Url {
                process: process.clone(),
                url: format!("{scheme}://{host}:{port}"),
                is_local: false,
            });
        }
    }
    sort_by_process(&mut urls);
    urls
}

/// Prints the verdict and a line for each address, if the output is for people.
pub fn print(context: &Context, Serving { urls, lines, .. }: &Serving) {
    lines.iter().for_each(|line| context.form.note(line));
    note_local(context, urls);
    if !context.form.is_text() {
        return;
    }

    let width = urls.iter().map(|url| url.process.as_str().len()).max().unwrap_or_default();
    for Url { process, url, .. } in urls {
        let name = if urls.len() > 1 { format!("{:width$}  ", process.as_str()) } else { String::new() };
        output::outcome(&format!("  {name}{url}\n"));
    }
}

/// Says why local addresses do not open, if the user's browser seems to be on another machine.
pub(super) fn note_local(context: &Context, urls: &[Url]) {
    let server = context.client.server();
    let is_here = ["://127.", "://[::1]", "://localhost"].into_iter().any(|host| server.contains(host));
    if urls.iter().any(|url| url.is_local) && (!is_here || has_variable("SSH_CONNECTION")) {
        context.form.note(
            "note: *.localhost opens only on the machine of an edge; for a public address: holdfast domain set NAME",
        );
    }
}

pub(super) fn has_variable(name: &str) -> bool {
    std::env::var_os(name).is_some_and(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn route(mode: &str, host: Option<&str>, listen: Option<u16>) -> RouteRow {
        let row = json!({
            "id": "rte_01JD0000000000000000000001", "app": "gitea", "env": "prod", "process": "server", "port": "main",
            "mode": mode, "host": host, "listen": listen, "state": "active", "backends": [],
        });
        serde_json::from_value(row).expect("a route")
    }

    #[test]
    fn ports_are_listed_with_a_public_host_of_the_app() {
        let listed = |host: &str| -> Vec<String> {
            let routes = [
                route("udp", None, Some(5353)),
                route("http", Some(host), None),
                route("tcp", None, Some(2222)),
            ];
            ports(&routes).into_iter().map(|it| it.url).collect()
        };
        assert_eq!(listed("git.example.com"), ["tcp://git.example.com:2222", "udp://git.example.com:5353"]);
        assert_eq!(listed("gitea.localhost"), ["tcp://*:2222", "udp://*:5353"]);
    }
}
