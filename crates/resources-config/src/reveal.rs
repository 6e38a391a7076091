//! Reveals a secret value of configuration.

use crate::namespace_requests::NamespaceRef;
use holdfast_api::Problem;
use holdfast_domain::{Command, config::ConfigCommand};
use holdfast_server_http::{Prepared, Result, Write, missing};
use holdfast_types::{ConfigKey, ValueKind};

/// `POST …/config/{namespace}/values/{key}/reveal`: the log records who has seen which version.
pub(crate) async fn reveal_value(write: Write, namespace_ref: NamespaceRef) -> Result<Prepared> {
    let caller = &write.caller;
    let state = &write.state;
    let path = &write.path;
    caller.must_reveal(state)?;
    let namespace = &namespace_ref.record.path;
    let text = &path["key"];
    let not_found = || missing(format_args!("secret {text} of {namespace}"));
    let key: ConfigKey = text.parse().map_err(|_| not_found())?;
    let (from, entry) = state.config.effective(namespace_ref.id, &key).ok_or_else(not_found)?;
    caller.must_reach(state, state.namespace_scope(from))?;
    let value = entry.value().filter(|value| value.kind == ValueKind::Secret).ok_or_else(not_found)?;
    let opened = write.http.core.decrypt_value(namespace_ref.org, from, &key, value).await;
    tracing::warn!(by=%caller.actor(),%key,%namespace,"revealing a secret of configuration");
    let command = ConfigCommand::Reveal { namespace: namespace_ref.id, key, from, version: entry.version };
    Ok((Command::Config(command), opened.map_err(Problem::from)?).into())
}
