//! The verdict and the addresses of an environment, which are the last lines of a deploy, and `holdfast open`.

use super::envs_status::verdict_lines;
use crate::{
    context::{Context, EnvironmentName},
    failure::Failure,
    output,
};
use holdfast_api::{Code, Explanation, RouteRow, routes};
use holdfast_types::Name;
use serde::Serialize;
use std::{
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
};

/// The address of an HTTP route.
#[derive(Debug, Serialize)]
pub struct Url {
    process: Name,
    url: String,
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

/// The JSON output of a command, with those.
#[derive(Debug, Serialize)]
pub struct WithUrls<'a, T> {
    #[serde(flatten)]
    pub result: T,
    #[serde(flatten)]
    pub serving: &'a Serving,
}

/// Empty if it cannot be read. Neither that nor a bad verdict changes the outcome of a deploy.
pub async fn read(context: &Context, env: &EnvironmentName) -> Serving {
    let Ok(status) = context.client.read(routes::ENV, &env.names()).await else { return Serving::default() };
    Serving { urls: of(&status.routes), lines: verdict_lines(&status), verdict: Some(status.verdict) }
}

/// Those of `web` come first, and of each process the shortest. Redirects are left out.
fn of(routes: &[RouteRow]) -> Vec<Url> {
    let url = |route: &RouteRow| {
        // Other schemes would let a server start any program through `open`.
        let url =
            route.url.clone().filter(|url| url.starts_with("http://") || url.starts_with("https://"))?;
        Some(Url { process: route.process.clone()?, url, is_local: route.host.as_ref()?.is_local() })
    };
    let mut urls: Vec<Url> = routes.iter().filter_map(url).collect();
    urls.sort_by_key(|it| (it.process.as_str() != "web", it.process.clone(), it.url.len(), it.url.clone()));
    urls
}

/// Prints the verdict and a line for each address, if the output is for people.
pub fn print(context: &Context, Serving { urls, lines, .. }: &Serving) {
    lines.iter().for_each(|line| context.form.note(line));
    note_local(context, urls);
    let width = urls.iter().map(|it| it.process.as_str().len()).max().unwrap_or_default();
    for Url { process, url, .. } in urls.iter().filter(|_| context.form.is_text()) {
        output::outcome(&format!("{:width$}  {url}\n", process.as_str()));
    }
}

/// Says why local addresses do not open, if the user's browser seems to be on another machine.
fn note_local(context: &Context, urls: &[Url]) {
    let server = context.client.server();
    let is_here = ["://127.", "://[::1]", "://localhost"].into_iter().any(|host| server.contains(host));
    if urls.iter().any(|url| url.is_local) && (!is_here || has_variable("SSH_CONNECTION")) {
        context.form.note(
            "note: *.localhost opens only on the machine of an edge; for a public address: holdfast domain set NAME",
        );
    }
}

fn has_variable(name: &str) -> bool {
    std::env::var_os(name).is_some_and(|value| !value.is_empty())
}

/// Prints the address of a process, and opens it if there is a browser.
pub async fn open(context: &Context, process: Option<Name>) -> Result<(), Failure> {
    let env = context.environment()?;
    let urls = of(&context.read(routes::ENV, &env.names()).await?.routes);
    let Some(url) = urls.iter().find(|url| process.as_ref().is_none_or(|name| *name == url.process)) else {
        let what = process.map_or_else(|| env.to_string(), |name| format!("process {name} of {env}"));
        let next = "add [[routes]] with its process to the manifest, then holdfast apply";
        return Err(Failure::new(Code::NotFound, format!("{what} has no HTTP route to open"), next));
    };
    note_local(context, std::slice::from_ref(url));
    context.form.print(url, || output::line(&url.url));
    let is_mac = cfg!(target_os = "macos");
    // Without a display, xdg-open would start a browser in the terminal.
    if context.form.is_text()
        && (is_mac || ["DISPLAY", "WAYLAND_DISPLAY", "BROWSER"].into_iter().any(has_variable))
    {
        let program = if is_mac { "open" } else { "xdg-open" };
        let mut command = Command::new(program);
        command.arg(&url.url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // The browser is not waited for: it may run until the browser is closed.
        if let Err(error) = command.process_group(0).spawn() {
            output::note(&format!("note: cannot start {program}: {error}"));
        }
    }
    Ok(())
}
