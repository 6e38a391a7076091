//! `holdfast config schema`

use super::edits;
use crate::{
    args::declarations::{Enables, Mode, Uses},
    commands::confirm::{self, Action, OptionalReasonArgs, quoted},
    context::Context,
    failure::Failure,
    output::{self, Form},
};
use clap::Args;
use holdfast_api::{Code, Problem, exact_json, routes};
use holdfast_types::NamespacePath;
use serde_json::Value as Json;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub struct SchemaArgs {
    /// The namespace
    pub namespace: NamespacePath,
    /// Set the JSON Schema (2020-12) in this file, or on standard input for -
    #[arg(long, value_name = "FILE")]
    #[arg(add = Mode(Uses::WRITE | Uses::ORG))]
    #[arg(add = Enables::Confirmation)]
    pub set: Option<PathBuf>,
    /// Delete the namespace's own schema, so that the inherited one applies
    #[arg(long, conflicts_with = "set")]
    #[arg(add = Mode(Uses::WRITE | Uses::ORG))]
    #[arg(add = Enables::Confirmation)]
    pub inherit: bool,
    #[command(flatten)]
    pub why: OptionalReasonArgs,
}

/// Shows or sets the schema. If present values violate the new one, they are listed and it must be confirmed.
pub async fn run(context: &Context, args: SchemaArgs) -> Result<(), Failure> {
    let SchemaArgs { namespace, set, inherit, why } = args;
    let (schema, flag) = match (set, inherit) {
        (Some(file), _) => (read(&file)?, format!("--set {}", quoted(&file.to_string_lossy()))),
        (None, true) => (Json::Null, "--inherit".to_owned()),
        (None, false) => return show(context, &namespace).await,
    };

    let path = routes::NAMESPACE_SCHEMA.filled(&[context.org.as_str(), namespace.as_str()]);
    let command = format!("config schema {namespace} {flag} --org {}", context.org);
    let mut action = Action::for_request(&command, path, &why.reason);
    action.body["schema"] = schema;
    confirm::run(context, action, why.confirm).await
}

async fn show(context: &Context, namespace: &NamespacePath) -> Result<(), Failure> {
    let response = context.read(routes::NAMESPACE_SCHEMA, &[&context.org, namespace]).await?;
    match (context.form, &response.of) {
        (Form::Json, _) => output::json(&response),
        (Form::Text, None) => output::note(&format!("{namespace} has no schema")),
        (Form::Text, Some(owner)) => {
            output::note(&format!("the schema of {owner}:"));
            let text = serde_json::to_string_pretty(&response.schema).expect("JSON can be written");
            text.lines().for_each(output::line);
        }
    }
    Ok(())
}

fn read(file: &Path) -> Result<Json, Failure> {
    let name = file.display();
    let bytes = edits::file(file)?;
    let schema = exact_json::read(&bytes).map_err(|error| {
        let text = error.to_string();
        let why = text.split(" at line ").next().unwrap_or_default();
        invalid_schema(format!("{name}:{}:{}: invalid JSON: {why}", error.line(), error.column()))
    })?;

    if exact_json::is_lost(&schema) {
        return Err(invalid_schema(format!("{name}: {}", exact_json::LOST)));
    }
    Ok(schema)
}

fn invalid_schema(what: String) -> Failure {
    Problem::new(Code::InvalidSchema, what).into()
}
