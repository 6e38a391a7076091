//! The rules of a namespace: who writes and reviews its values, limits, the schema, and which namespace sets each.

use super::{
    namespace_url,
    namespaces::{names, reviewers},
    rollouts, values,
};
use crate::{
    actions::{Action, IF_MATCH, repeated},
    components::{self, card, head, table},
    form_fields::{Field, FormData, Kind},
    forms::Forms,
    layout::Refresh,
    page_context::{ApiResult, PageContext},
};
use axum::{extract::Path, response::Response};
use holdfast_api::{NamespaceRow, NamespaceSettings, RolloutAnswer, SchemaAnswer, exact_json, routes};
use holdfast_types::{ByteSize, NamespacePath, limits};
use maud::{Html, html};
use serde_json::{Map, Value, json};

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("set-rules", "Change the rules", &routes::NAMESPACE_SET)
        .command("config namespaces set {namespace}")
        .note("Empty fields are inherited. Weaker review rules trigger an alert.")
        .fields(&[
            Field::new("inherits", "Inherits from (empty: unchanged)", Kind::Optional),
            Field::new("description", "Description (empty: unchanged)", Kind::Optional),
            Field::new(
                "direct",
                "Values are written",
                Kind::Choice(&[
                    ("", "inherited"),
                    ("yes", "directly or as changes"),
                    ("no", "only as changes"),
                ]),
            ),
            Field::new("approvals", "Approvals that a change needs", Kind::Optional),
            Field::new(
                "four_eyes",
                "Authors cannot approve their own changes",
                Kind::Choice(&[("", "inherited"), ("yes", "yes"), ("no", "no")]),
            ),
            Field::new("roles", "Roles that review, separated by spaces", Kind::Optional),
            Field::new("people", "Users that review, separated by spaces", Kind::Optional),
            Field::new("writer_roles", "Roles that write, separated by spaces", Kind::Optional),
            Field::new("writers", "Users that write, separated by spaces", Kind::Optional),
            Field::new("entries", "Maximum number of values", Kind::Optional),
            Field::new("bytes", "Maximum size of all values, such as 1Mi", Kind::Optional),
        ])
        .body(|form| {
            let (set, inherited): (Map<_, _>, Map<_, _>) =
                settings(form).into_iter().partition(|(_, value)| !value.is_null());
            let mut body = json!({ "settings": set, "inherit": inherited.keys().collect::<Vec<_>>() });
            for name in ["inherits", "description"] {
                if !form.get(name).is_empty() {
                    body[name] = json!(form.get(name));
                }
            }
            body
        })
        .arguments(|form| {
            let mut arguments = Vec::new();
            for name in ["inherits", "description", "direct", "approvals", "four_eyes", "entries", "bytes"] {
                arguments.extend([format!("--{}", name.replace('_', "-")), form.get(name).to_owned()]);
            }
            for (option, name) in [
                ("--reviewer-role", "roles"),
                ("--reviewer", "people"),
                ("--writer-role", "writer_roles"),
                ("--writer", "writers"),
            ] {
                arguments.extend(repeated(option, form.get(name)));
            }
            let inherited = settings(form).into_iter().filter(|(_, value)| value.is_null());
            arguments.extend(inherited.flat_map(|(name, _)| ["--reset".to_owned(), name]));
            arguments
        }),
    Action::new("set-schema", "Set the schema", &routes::NAMESPACE_SCHEMA_SET)
        .command("config schema {namespace} --reason {reason}")
        .note("Values must match it. The explanation lists the present values that do not.")
        .fields(&[
            Field::new("schema", "JSON Schema, 2020-12 (empty: inherited)", Kind::Lines),
            Field::new("reason", "Reason", Kind::Optional),
        ])
        .body(|form| {
            let schema: Value = match form.get("schema") {
                "" => Value::Null,
                // Invalid JSON was refused by the check.
                text => exact_json::read(text.as_bytes()).unwrap_or_default(),
            };
            json!({ "schema": schema, "reason": form.get("reason") })
        })
        .check(|form| match form.get("schema") {
            "" => None,
            text => values::json_fault(text).map(|fault| format!("the schema {fault}")),
        })
        .arguments(|form| match form.get("schema") {
            "" => vec!["--inherit".to_owned()],
            _ => vec!["--set".to_owned(), "FILE".to_owned()],
        }),
];

/// Each setting of the form; `null` is inherited. Invalid values are refused by the API, which names the field.
fn settings(form: &FormData) -> [(String, Value); 7] {
    let bytes = form.get("bytes");
    [
        ("direct", setting(form, "direct")),
        ("approvals", setting(form, "approvals")),
        ("four_eyes", setting(form, "four_eyes")),
        ("reviewers", people_setting(form, "roles", "people")),
        ("writers", people_setting(form, "writer_roles", "writers")),
        ("entries", setting(form, "entries")),
        ("bytes", if bytes.is_empty() { Value::Null } else { json!(bytes) }),
    ]
    .map(|(name, value)| (name.to_owned(), value))
}

fn setting(form: &FormData, field: &str) -> Value {
    match form.get(field) {
        "" => Value::Null,
        "yes" => json!(true),
        "no" => json!(false),
        text => match text.parse::<u64>() {
            Ok(number) => json!(number),
            Err(_) => json!(text),
        },
    }
}

fn people_setting(form: &FormData, roles_field: &str, people_field: &str) -> Value {
    let roles: Vec<&str> = form.get(roles_field).split_whitespace().collect();
    let people: Vec<&str> = form.get(people_field).split_whitespace().collect();
    if roles.is_empty() && people.is_empty() {
        return Value::Null;
    }
    json!({ "roles": roles, "people": people })
}

struct PageData {
    namespace: NamespaceRow,
    /// The namespaces that it inherits from, the nearest first.
    parents: Vec<NamespaceRow>,
    schema: SchemaAnswer,
    rollout: RolloutAnswer,
}

/// `GET /config/{namespace}/rules`
pub(crate) async fn show(page: PageContext, Path(path): Path<String>) -> Response {
    let content = collect(&page, &path).await.map(|data| {
        let stages = rollouts::ACTIONS.iter().filter(|action| action.key == "set-stages");
        let forms = forms(&data);
        let path = &data.namespace.path;
        html! {
            (head(html! { "Rules of " a href=(namespace_url(path)) { (path) } }, &forms.collapsed(&page, &ACTIONS[..1])))
            (render(&data))
            (forms.show(&page, ACTIONS[1..].iter().chain(stages)))
        }
    });
    page.render("Rules", Refresh::OnEvents, content)
}

async fn collect(page: &PageContext, path: &str) -> ApiResult<PageData> {
    let namespace = page.get(&routes::NAMESPACE, &[path], "").await?;

    // The list of parents ends before the first one that the user may not read.
    let mut parents = Vec::<NamespaceRow>::new();
    let mut next = namespace.inherits.clone();
    while let Some(parent_path) = next
        && parents.len() < limits::CONFIG_INHERITANCE_DEPTH_MAX
    {
        let parent = match page.get(&routes::NAMESPACE, &[parent_path.as_str()], "").await {
            Ok(parent) => parent,
            Err(problem) if problem.code == holdfast_api::Code::Forbidden => break,
            Err(problem) => return Err(problem),
        };
        next = parent.inherits.clone();
        parents.push(parent);
    }

    let schema = page.get(&routes::NAMESPACE_SCHEMA, &[path], "").await?;
    let rollout = page.get(&routes::CONFIG_ROLLOUT, &[path], "").await?;
    Ok(PageData { namespace, parents, schema, rollout })
}

fn render(data: &PageData) -> Html {
    let namespace = &data.namespace;
    let stages = &data.rollout.stages;
    html! {
        dl .card #about data-renewed {
            dt { "Inherits from" }
            dd { @match &namespace.inherits { Some(path) => (rules_link(path)), None => "nothing" } }
            dt { "Rollout" }
            dd { @if stages.is_empty() { "to all clients at once" } @else { "in stages: " code { (stages) } } }
        }
        (rules_table(data))
        (card("schema", "Schema", &html! {
            @match &data.schema.of {
                Some(of) => { p { "Defined in " (rules_link(of)) ":" } pre tabindex="0" { (pretty(&data.schema)) } }
                None => p { "None: all values are allowed." },
            }
        }))
        (components::command(&format!("holdfast config namespaces show {}", namespace.path)))
    }
}

fn rules_link(path: &NamespacePath) -> Html {
    html! { a href={ (namespace_url(path)) "/rules" } { (path) } }
}

fn pretty(answer: &SchemaAnswer) -> String {
    serde_json::to_string_pretty(&answer.schema).expect("JSON can be written")
}

/// Renders the table of the rules that apply to a namespace. Each row names the namespace in which the rule is set.
fn rules_table(data: &PageData) -> Html {
    let namespace = &data.namespace;
    let rules = &data.namespace.effective;
    let is_reviewed = needs_review(rules);
    let written = if rules.direct == Some(true) { "directly or as changes" } else { "only as changes" };
    let needs_other_approver = rules.four_eyes == Some(true);
    let authors_approve = if needs_other_approver { "no" } else { "yes" };
    let entries = format!("{}; in use: {}", rules.entries.unwrap_or_default(), namespace.values);
    let size_limit = components::size(rules.bytes.unwrap_or_default());
    let size_used = components::size(ByteSize::from_bytes(namespace.bytes));

    // Each row has a function `is_set`, which tells whether the given settings set the rule. `origin_of` calls it with
    // the settings of this namespace and of its ancestors.
    let rows = [
        Rule {
            name: "Values are written",
            value: written.to_owned(),
            // A namespace can also set this rule indirectly, because requiring reviews forbids direct writes.
            is_set: &|settings| settings.direct.is_some() || (is_reviewed && needs_review(settings)),
        },
        Rule {
            name: "Writers",
            value: names(rules.writers.as_ref()),
            is_set: &|settings| settings.writers.is_some(),
        },
        Rule {
            name: "Approvals of a change",
            value: rules.approvals.unwrap_or_default().to_string(),
            is_set: &|settings| settings.approvals.is_some(),
        },
        Rule {
            name: "Authors can approve",
            value: authors_approve.to_owned(),
            is_set: &|settings| settings.four_eyes.is_some(),
        },
        Rule {
            name: "Reviewers",
            value: reviewers(namespace),
            is_set: &|settings| settings.reviewers.is_some(),
        },
        Rule {
            name: "Maximum number of values",
            value: entries,
            is_set: &|settings| settings.entries.is_some(),
        },
        Rule {
            name: "Maximum size",
            value: format!("{size_limit}; in use: {size_used}"),
            is_set: &|settings| settings.bytes.is_some(),
        },
    ];

    table(
        "rules",
        "Rules",
        "none",
        &rows,
        &[
            ("Rule", &|rule: &Rule<'_>| html! { (rule.name) }),
            ("Value", &|rule| html! { (rule.value) }),
            ("Set in", &|rule| origin_of(rule, data)),
        ],
    )
}

fn needs_review(settings: &NamespaceSettings) -> bool {
    settings.approvals.is_some_and(|count| count > 0) || settings.four_eyes == Some(true)
}

/// Names the nearest namespace that sets a rule.
fn origin_of(rule: &Rule<'_>, data: &PageData) -> Html {
    let mut nearest_first = std::iter::once(&data.namespace).chain(&data.parents);
    match nearest_first.find(|row| (rule.is_set)(&row.settings)) {
        Some(row) if row.path == data.namespace.path => html! { "this namespace" },
        Some(row) => rules_link(&row.path),
        None => html! { "default" },
    }
}

/// A row of the table of rules.
struct Rule<'a> {
    name: &'a str,
    value: String,
    /// Whether these settings of a namespace set the rule.
    is_set: &'a dyn Fn(&NamespaceSettings) -> bool,
}

/// The forms with what the namespace itself sets.
fn forms(data: &PageData) -> Forms {
    let namespace = &data.namespace;
    let own = &data.namespace.settings;
    let reviewers = own.reviewers.clone().unwrap_or_default();
    let writers = own.writers.clone().unwrap_or_default();
    let has_own_schema = data.schema.of.as_ref() == Some(&namespace.path);

    Forms::default()
        .hidden("namespace", &namespace.path)
        .hidden(IF_MATCH, namespace.changed)
        .value("inherits", text(namespace.inherits.as_ref()))
        .value("description", &namespace.description)
        .value("direct", yes_or_no(own.direct))
        .value("approvals", text(own.approvals))
        .value("four_eyes", yes_or_no(own.four_eyes))
        .value("roles", words(&reviewers.roles))
        .value("people", words(&reviewers.people))
        .value("writer_roles", words(&writers.roles))
        .value("writers", words(&writers.people))
        .value("entries", text(own.entries))
        .value("bytes", text(own.bytes))
        .value("schema", if has_own_schema { pretty(&data.schema) } else { String::new() })
        .value("stages", &data.rollout.stages)
}

fn text(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

fn words(names: &[impl ToString]) -> String {
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

fn yes_or_no(value: Option<bool>) -> &'static str {
    match value {
        Some(true) => "yes",
        Some(false) => "no",
        None => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::action_tests::{action, form};
    use holdfast_golden::assert_wording;

    #[test]
    fn empty_settings_inherit_in_api_call_and_command() {
        let typed = form(&[
            ("namespace", "shop/prod"),
            ("direct", "no"),
            ("approvals", "2"),
            ("people", "ann  bob"),
            ("writer_roles", "operator"),
            ("bytes", "1Mi"),
        ]);
        let reviewers = json!({ "roles": [], "people": ["ann", "bob"] });
        let writers = json!({ "roles": ["operator"], "people": [] });
        let settings = json!({ "direct": false, "approvals": 2, "reviewers": reviewers, "writers": writers,
            "bytes": "1Mi" });
        let body = action("set-rules").request_body(&typed);
        assert_eq!(body["settings"], settings);
        assert_eq!(body["inherit"], json!(["entries", "four_eyes"]));
        assert_eq!(
            action("set-rules").command_line(&typed),
            "holdfast config namespaces set shop/prod --direct no --approvals 2 --bytes 1Mi --reviewer ann \
             --reviewer bob --writer-role operator --reset four_eyes --reset entries"
        );
    }

    #[test]
    fn a_schema_is_json_or_inherited() {
        let form = |schema| form(&[("namespace", "shop"), ("schema", schema), ("reason", "")]);
        let set = action("set-schema");
        for (schema, body, command) in [
            (
                "{ \"type\": \"string\" }",
                json!({ "type": "string" }),
                "holdfast config schema shop --set FILE",
            ),
            (" ", Value::Null, "holdfast config schema shop --inherit"),
        ] {
            let form = form(schema);
            assert_eq!(set.fault(&form), None, "{schema}");
            assert_eq!(set.request_body(&form), json!({ "schema": body, "reason": "" }));
            assert_eq!(set.command_line(&form), command);
        }
        let fault = set.fault(&form("{ \"type\": }")).expect("a fault");
        let (cause, _parser_error) = fault.split_once(": ").expect("a cause");
        assert_wording!("invalid JSON", cause);
    }

    #[test]
    fn rule_shows_source_namespace() {
        let row = |path: &str, inherits: Option<&str>, settings: Value| -> NamespaceRow {
            let effective = json!({ "direct": false, "approvals": 2, "four_eyes": false, "entries": 5, "bytes": "1Mi",
                "reviewers": { "people": ["ann"] }, "writers": { "roles": ["operator"], "people": ["bob"] } });
            let row = json!({ "id": holdfast_types::NamespaceId::from_u128(1), "path": path, "inherits": inherits,
                "description": "", "settings": settings, "effective": effective, "release": 1, "values": 3, "bytes": 9,
                "open_changes": 0, "changed": 5 });
            serde_json::from_value(row).expect("a namespace")
        };
        let data = PageData {
            namespace: row(
                "shop/prod",
                Some("shop"),
                json!({ "entries": 5, "writers": { "people": ["bob"] } }),
            ),
            parents: vec![row("shop", None, json!({ "approvals": 2, "reviewers": { "people": ["ann"] } }))],
            schema: SchemaAnswer {
                of: Some("shop".parse().expect("a path")),
                schema: json!({ "title": "<b>" }),
            },
            rollout: serde_json::from_value(json!({ "stages": "10%:10m" })).expect("an answer"),
        };
        let text = render(&data).into_string();
        let text = text.replace(" data-label=\"Value\"", "").replace(" data-label=\"Set in\"", "");
        let of_shop = "<a href=\"/config/shop/rules\">shop</a>";
        for part in [
            "10%:10m",
            &format!("Values are written</th><td>only as changes</td><td>{of_shop}"),
            &format!("Approvals of a change</th><td>2</td><td>{of_shop}"),
            "Authors can approve</th><td>yes</td><td>default",
            "Writers</th><td>every operator, bob</td><td>this namespace",
            &format!("Reviewers</th><td>ann</td><td>{of_shop}"),
            "Maximum number of values</th><td>5; in use: 3</td><td>this namespace",
            "1 MiB; in use: 9 B",
            "&lt;b&gt;",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
