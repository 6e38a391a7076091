//! `holdfast open`: prints the address of a process, and starts a browser with it.

use crate::{
    commands::urls::{has_variable, http_urls, note_local},
    context::Context,
    failure::Failure,
    output,
};
use holdfast_api::{Code, routes};
use holdfast_types::Name;
use std::{
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
};

/// Prints the address of a process, and opens it if there is a browser.
pub async fn open(context: &Context, process: Option<Name>) -> Result<(), Failure> {
    let env = context.environment()?;
    let status = context.read(routes::ENV, &env.names()).await?;
    let urls = http_urls(&status.routes);
    let Some(url) = urls.iter().find(|url| process.as_ref().is_none_or(|name| *name == url.process)) else {
        let what = process.map_or_else(|| env.to_string(), |name| format!("process {name} of {env}"));
        let next = "add [[routes]] with its process to the manifest, then holdfast apply";
        return Err(Failure::new(Code::NotFound, format!("{what} has no HTTP route to open"), next));
    };

    note_local(context, std::slice::from_ref(url));
    context.form.print(url, || output::line(&url.url));

    // Without a display, xdg-open would start a browser in the terminal.
    let is_mac = cfg!(target_os = "macos");
    let has_browser = is_mac || ["DISPLAY", "WAYLAND_DISPLAY", "BROWSER"].into_iter().any(has_variable);
    if context.form.is_text() && has_browser {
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
