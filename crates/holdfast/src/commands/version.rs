//! `version`

use crate::{context::Context, failure::Failure, output};
use holdfast_api::routes;
use serde::Serialize;

#[derive(Debug, Serialize)]
struct Both {
    version: &'static str,
    server: Option<holdfast_api::Version>,
}

/// Prints the version of this program and of the server. A server that does not answer is no failure.
pub async fn run(context: &Context) -> Result<(), Failure> {
    let version = env!("CARGO_PKG_VERSION");
    let response = context.client.read(routes::VERSION, &[]).await;
    if !context.form.is_text() {
        output::json(&Both { version, server: response.ok() });
        return Ok(());
    }
    output::line(&format!("holdfast {version}"));
    match response {
        Ok(server) => {
            output::line(&format!(
                "server {} (API {}, cluster {})",
                server.version, server.api, server.cluster
            ));
        }
        Err(error) => output::note(&format!("server unknown: {error}")),
    }
    Ok(())
}
