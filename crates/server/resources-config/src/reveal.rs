//! Reveals a secret value of configuration.

use crate::namespace_requests::NamespaceRef;
use holdfast_api::Problem;
use holdfast_domain::{Command, config::ConfigCommand};
use holdfast_server_http::{ApiError, Prepared, Result, Write, missing};
use holdfast_types::{ConfigKey, NamespacePath, ValueKind};

/// `POST …/config/{namespace}/values/{key}/reveal`: the log records who has seen which version.
pub(crate) async fn reveal_value(write: Write, namespace_ref: NamespaceRef) -> Result<Prepared> {
    let caller = &write.caller;
    let state = &write.state;
    caller.must_reveal(state)?;

    let namespace = &namespace_ref.record.path;
    let text = &write.path["key"];
    let key: ConfigKey = text.parse().map_err(|_| no_secret(text, namespace))?;
    let (from, entry) =
        state.config.effective(namespace_ref.id, &key).ok_or_else(|| no_secret(text, namespace))?;

    // An inherited secret needs the permission on the namespace that sets it.
    caller.must_reach(state, state.namespace_scope(from))?;
    let Some(value) = entry.value().filter(|value| value.kind == ValueKind::Secret) else {
        return Err(no_secret(text, namespace));
    };

    let opened = write.http.core.decrypt_value(namespace_ref.org, from, &key, value).await;
    tracing::warn!(by=%caller.actor(),%key,%namespace,"revealing a secret of configuration");
    let command = ConfigCommand::Reveal { namespace: namespace_ref.id, key, from, version: entry.version };
    let plaintext = opened.map_err(Problem::from)?;
    Ok(Prepared::new(Command::Config(command)).with_secret(plaintext))
}

fn no_secret(key: &str, namespace: &NamespacePath) -> ApiError {
    missing(format_args!("secret {key} of {namespace}"))
}
