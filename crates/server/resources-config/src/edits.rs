//! Turns the edits in a request, and its preconditions, into those of a command.

use crate::{from_api, namespace_requests::unconditional};
use holdfast_api::{Code, ConditionBody, EditBody, Problem};
use holdfast_domain::{
    State,
    config::{ConfigCommand, ConfigRefusal, Edit, InvalidValue},
};
use holdfast_server_http::{ApiError, Precondition, Result};
use holdfast_types::{ConfigKey, NamespaceId};

/// Converts the edits of a write of several values.
pub(crate) fn convert_edits(
    state: &State,
    precondition: &Precondition,
    namespace: NamespaceId,
    edits: Vec<EditBody>,
) -> Result<Vec<Edit>> {
    unconditional(precondition, "use `expect` to give the required version of each key")?;
    from_api::edits(state, namespace, None, edits).map_err(|(key, why)| invalid_value(key, why))
}

/// Adds conditions on other keys.
pub(crate) fn with_conditions(
    write: ConfigCommand,
    namespace: NamespaceId,
    only_if: Vec<ConditionBody>,
) -> ConfigCommand {
    if only_if.is_empty() {
        return write;
    }
    let versions = only_if.into_iter().map(|ConditionBody { key, expect }| (key, expect)).collect();
    ConfigCommand::OnlyIf { namespace, versions, write: Box::new(write) }
}

/// The error for a value that does not match its type.
pub(crate) fn invalid_value(key: ConfigKey, why: InvalidValue) -> ApiError {
    let path = format!("edits.{key}");
    let detail = ConfigRefusal::InvalidValue { key, why }.to_string();
    Problem::new(Code::InvalidValue, detail).with_path(path).into()
}
