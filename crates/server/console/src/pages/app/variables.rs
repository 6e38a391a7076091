//! The card of the settings in which users set variables without a change to the manifest.

use super::AppPage;
use crate::{
    actions::Action,
    components::{table, unreadable},
    form_fields::{Field, FormData, Kind},
    page_context::ApiResult,
};
use holdfast_api::{SecretsStatus, VariableRow, routes};
use maud::{Html, html};
use serde_json::json;

/// The processes that get a variable.
pub(super) const PROCESSES: Field = Field::new("processes", "Processes (optional)", Kind::Optional);

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("set-variable", "Set a variable", &routes::SECRETS_SET)
        .command("vars set {name}={value} --process {processes} --app {app} --env {env}")
        .note(
            "Everyone who may read this environment sees the value. If the app has several images, name the processes that \
             get it, separated by commas. Their instances are replaced, as in a deploy.",
        )
        .fields(&[Field::new("name", "Name", Kind::Text), Field::new("value", "Value", Kind::Text), PROCESSES])
        .body(|form| {
            let options = json!({ "plain": true, "processes": processes(form) });
            json!({ "secrets": { form.get("name"): form.get("value") }, "variables": options })
        }),
    Action::new("unset-variable", "Remove a variable", &routes::SECRETS_SET)
        .command("vars unset {name} --app {app} --env {env}")
        .note("Instances that have it are replaced, and get the manifest's value if there is one.")
        .fields(&[Field::new("name", "Variable", Kind::Choice(&[]))])
        .body(|form| json!({ "unset": [form.get("name")] })),
];

/// The names in the field [`PROCESSES`].
pub(super) fn processes(form: &FormData) -> Vec<&str> {
    form.get(PROCESSES.name).split([' ', ',']).filter(|name| !name.is_empty()).collect()
}

/// The card with the table of variables and its forms.
pub(super) fn set_variables(app: &AppPage, secrets: &ApiResult<SecretsStatus>) -> Html {
    let names = secrets.iter().flat_map(|status| &status.variables).map(|row| (&row.name, &row.name));
    let forms = app.forms().choices("name", names);
    html! {
        section .card.acts #own-variables aria-label="Variables" {
            h2 { "Variables" }
            div #variable-list data-renewed {
                @match secrets {
                    Ok(status) => { (variable_list(status)) }
                    Err(problem) => { (unreadable("the variables", problem)) }
                }
            }
            (forms.collapsed(&app.page, ACTIONS))
        }
    }
}

fn variable_list(status: &SecretsStatus) -> Html {
    html! {
        @if status.variables.is_empty() {
            p .none { "No variables were set here. Those that you set override the manifest, and outlive a deploy." }
        } @else {
            (table("", "List of variables that override the manifest", "none", &status.variables, &[
                ("Name", &|row: &VariableRow| html! { span .variable { (row.name) } }),
                ("Value", &|row: &VariableRow| html! { span .variable { (row.value_text()) } }),
                ("Processes", &|row: &VariableRow| html! { (row.processes_text()) }),
            ]))
        }
    }
}
