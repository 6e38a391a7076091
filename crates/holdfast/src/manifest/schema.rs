//! The JSON Schema of the file, for editors: that of the type, with what [`holdfast_manifest`] adds.
//!
//! Tests keep `docs/holdfast.schema.json` and the keys in `docs/reference/manifest.md` equal to it.

use holdfast_manifest::{
    DATABASE_MEMORY, DATABASE_PROCESS_KEYS, DATABASE_SIZE, DATABASE_VOLUME_KEYS, NOT_INHERITED,
    NOT_PER_ENVIRONMENT, TMPFS_SIZE, VOLUME_SIZE,
};
use holdfast_types::manifest::schema::json_schema;
use serde_json::{Map, Value, json};

/// Returns the JSON Schema of `holdfast.toml`.
///
/// It starts from the schema of the expanded manifest, and adds the short forms and sections that only the file has.
pub fn file_schema() -> Value {
    let mut schema = json_schema();
    remove_nulls(&mut schema);
    schema["$schema"] = json!("http://json-schema.org/draft-07/schema#");
    schema["description"] = json!("The manifest of a Holdfast app.");
    // Only `app` is required at the top level, because every other key may come from an `[environments]` section.
    schema["required"] = json!(["app"]);

    let keys = &mut schema["properties"];
    keys["image"]["properties"]["build"] = build_schema();
    keys["image"]["required"] = json!([]);
    allow_form(&mut keys["image"], json!({ "type": "string" }), "A string is its `ref`.");
    allow_form(&mut keys["sleep_after"], json!({ "const": false }), "`false` keeps it awake.");

    let login = "The `login` of each HTTP route that has none of its own. Absent means `false`.";
    keys["login"] = json!({ "description": login, "type": "boolean" });

    for kind in ["processes", "tasks"] {
        add_short_forms(&mut keys[kind]["additionalProperties"]["properties"]);
    }

    // A task has fewer keys than a process, and its `volumes_from` also accepts `false`.
    if let Some(task) = keys["tasks"]["additionalProperties"]["properties"].as_object_mut() {
        let process_only = ["replicas", "ports", "health", "unique", "aliases", "database"];
        task.retain(|key, _| !process_only.contains(&key.as_str()));

        let description = "The process whose volumes each run gets; that process is stopped meanwhile. Absent means the \
                           process that the task is `like`, and `false` means none.";
        let forms = json!([{ "type": "string" }, { "const": false }]);
        task.insert("volumes_from".to_owned(), json!({ "description": description, "anyOf": forms }));
    }

    let volume = &mut keys["volumes"]["items"];
    volume["required"] = json!(["name"]);
    volume["properties"]["size"]["description"] = json!(format!(
        "The volume's size; absent means that it starts at {VOLUME_SIZE} and grows by itself. A volume that is larger \
         already stays so."
    ));

    keys["databases"] = databases_schema(keys);
    keys["environments"] = environments_schema(keys);
    schema
}

/// The schema of `environments`, in which each environment may repeat most `keys` of the manifest.
fn environments_schema(keys: &Value) -> Value {
    let mut overlay = Map::new();
    for key in keys.as_object().into_iter().flat_map(Map::keys) {
        if !NOT_PER_ENVIRONMENT.contains(&key.as_str()) {
            overlay.insert(key.clone(), json!({ "$ref": format!("#/properties/{key}") }));
        }
    }

    json!({
        "description": "What differs in each environment. Tables are merged key by key; lists are replaced.",
        "type": "object",
        "additionalProperties": { "type": "object", "properties": overlay, "additionalProperties": false },
    })
}

/// Builds the schema of the `[databases]` section. `keys` has the schemas of the manifest's top-level keys.
///
/// In the expanded manifest, a database is a process with a `database` key. The file does not have that key, so its
/// schema is moved out of `keys` and becomes the base of the result.
fn databases_schema(keys: &mut Value) -> Value {
    let process_keys = keys["processes"]["additionalProperties"]["properties"].as_object_mut();
    let mut database =
        process_keys.and_then(|process_keys| process_keys.remove("database")).unwrap_or_default();
    // No key is required, because an `[environments]` section may override a single key of a database.
    database["required"] = json!([]);
    database["description"] = json!("A database.");

    // A database also accepts some keys of a process and some keys of a volume.
    let database_keys = &mut database["properties"];
    for key in DATABASE_PROCESS_KEYS {
        database_keys[key] = keys["processes"]["additionalProperties"]["properties"][key].clone();
    }
    for key in DATABASE_VOLUME_KEYS {
        database_keys[key] = keys["volumes"]["items"]["properties"][key].clone();
    }
    if let Some(backup_keys) = database_keys["backup"]["properties"].as_object_mut() {
        backup_keys.remove("verify");
    }

    database_keys["stop_grace"]["default"] = json!("60s");
    database_keys["image"]["description"] =
        json!("An image with that version of PostgreSQL; absent means the official one.");
    database_keys["memory"]["description"] =
        json!(format!("The memory cap, which its settings follow; absent means {DATABASE_MEMORY}."));
    database_keys["size"]["description"] = json!(format!(
        "The size of data and WAL together; absent means that it starts at {DATABASE_SIZE} and grows by itself."
    ));
    database_keys["settings"]["additionalProperties"]["type"] = json!(["string", "number", "boolean"]);
    database_keys["variable"] =
        json!({ "description": "The variable with its URL; absent means `DATABASE_URL`.", "type": "string" });

    json!({ "description": "PostgreSQL databases, each a process with a volume of the same name.", "type": "object", "additionalProperties": database })
}

/// Where [`build_schema`] is.
const BUILD: &str = "#/properties/image/anyOf/0/properties/build";

fn build_schema() -> Value {
    let secret =
        json!({ "file": text("The file with its value."), "env": text("The variable with its value.") });
    let keys = json!({
        "context": text("The directory that the build sees; absent means that of the manifest."),
        "dockerfile": text("The path of the Dockerfile in the context; absent means `Dockerfile` or `Containerfile`."),
        "dockerfile_inline": text("Instead of `dockerfile`: its text."),
        "language": text("Without a Dockerfile: the language, as in `python`, if the project has the files of several."),
        "version": text("Without a Dockerfile: the version of the language; absent means the one that the project declares."),
        "build_command": text("Without a Dockerfile: the script that builds the project after its dependencies are installed."),
        "start_command": text("Without a Dockerfile: the script that starts the server."),
        "output_dir": text("Without a Dockerfile: the folder that is served as a static site after the build."),
        "labels": map("The labels of the image.", json!({ "type": "string" })),
        "target": text("The stage to build; absent means the last."),
        "args": map("Values for `ARG`.", json!({ "type": ["string", "number", "boolean"] })),
        "secrets": map("Values for `RUN --mount=type=secret`, by id. They stay on this machine.", table("", secret)),
    });

    let mut build =
        table("Instead of `ref`: builds the image on this machine, and sends it to the cluster.", keys);
    allow_form(&mut build, json!({ "type": "string" }), "A string is its `context`.");
    build
}

fn text(description: &str) -> Value {
    json!({ "type": "string", "description": description })
}

fn table(description: &str, keys: Value) -> Value {
    json!({ "type": "object", "description": description, "properties": keys, "additionalProperties": false })
}

fn map(description: &str, values: Value) -> Value {
    json!({ "type": "object", "description": description, "additionalProperties": values })
}

/// Extends the schemas in `keys`, which are the keys of a process or a task, with the short forms that the file
/// accepts.
fn add_short_forms(keys: &mut Value) {
    let like = format!("A process or task whose keys it takes, except `{}`.", NOT_INHERITED.join("`, `"));
    keys["like"] = json!({ "description": like, "type": "string" });

    let built = json!({ "type": "object", "properties": { "build": { "$ref": BUILD } }, "additionalProperties": false });
    allow_form(&mut keys["image"], built, "Or a table with `build`, as the app's.");

    keys["env"]["additionalProperties"]["type"] = json!(["string", "number", "boolean"]);
    keys["user"]["type"] = json!(["string", "integer"]);

    let paths = json!({ "type": "array", "items": { "type": "string" } });
    allow_form(&mut keys["tmpfs"], paths, &format!("In a list of paths, each has {TMPFS_SIZE}."));

    let port = &mut keys["ports"]["items"];
    port["required"] = json!(["port"]);
    if let Some(protocols) = port["properties"]["protocol"]["oneOf"].as_array_mut() {
        protocols.push(json!({ "const": "grpc", "description": "The same as `h2c`." }));
    }
    allow_form(port, json!({ "type": "integer" }), "A number is its `port`.");

    let file = &mut keys["files"]["items"];
    file["required"] = json!(["path"]);
    let source = "Instead of `content`: a UTF-8 file in the directory of the manifest, or below it.";
    file["properties"]["source"] = json!({ "description": source, "type": "string" });

    let health = &mut keys["health"];
    health["properties"]["port"]["type"] = json!(["string", "integer"]);
    // No key is required, because an `[environments]` section may override a single key of the health check.
    health["required"] = json!([]);
    allow_form(health, json!({ "const": false }), "`false` turns off the image's `HEALTHCHECK`.");
}

/// Allows another form of a value.
fn allow_form(schema: &mut Value, form: Value, note: &str) {
    let description = format!("{} {note}", schema["description"].as_str().unwrap_or_default());
    *schema = json!({ "description": description, "anyOf": [schema.take(), form] });
}

/// Removes `null` from a schema and from all schemas in it, because TOML has no null.
fn remove_nulls(schema: &mut Value) {
    if let Value::Array(items) = schema {
        items.iter_mut().for_each(remove_nulls);
    }
    let Some(object) = schema.as_object_mut() else { return };

    object.retain(|_, value| !value.is_null());
    if let Some(Value::Array(types)) = object.get_mut("type") {
        types.retain(|name| name != "null");
    }

    // A choice between one form and null becomes that form.
    if let Some([Value::Object(form), null]) =
        object.get("anyOf").and_then(Value::as_array).map(Vec::as_slice)
        && null["type"] == "null"
    {
        let form = form.clone();
        let field = std::mem::replace(object, form);
        object.extend(field.into_iter().filter(|(key, _)| key != "anyOf"));
    }
    object.values_mut().for_each(remove_nulls);
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::manifest::schema::{forms, keys, values};
    use std::{collections::BTreeMap, fs, path::Path};

    /// Where the generated part of the page begins.
    const KEYS: &str = "\n## Keys\n";

    fn golden(name: &str, wanted: impl Fn(&str) -> String) {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(name);
        let stored = fs::read_to_string(&path).unwrap_or_default();
        holdfast_golden::assert_file(path, &wanted(&stored));
    }

    fn type_of(schema: &Value) -> String {
        let of_form = |form: &Value| -> Vec<String> {
            let types = form["type"].as_array().cloned().unwrap_or_else(|| vec![form["type"].clone()]);
            match (form["title"].as_str(), types[0].as_str()) {
                _ if !form["const"].is_null() => vec![format!("`{}`", form["const"])],
                (Some("name"), _) if types.len() > 1 => vec!["name or number".to_owned()],
                (Some(title), _) => vec![title.to_owned()],
                (_, Some("array")) => vec![format!("list of {}", type_of(&form["items"]))],
                (_, Some("object")) if form["additionalProperties"].is_object() => {
                    vec![format!("table of {}", type_of(&form["additionalProperties"]))]
                }
                (_, Some("object")) => vec!["table".to_owned()],
                _ => types.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            }
        };
        forms(schema).into_iter().flat_map(of_form).collect::<Vec<_>>().join(" or ")
    }

    fn row(key: &str, schema: &Value, is_required: bool) -> String {
        let text = |schema: &Value| schema["description"].as_str().unwrap_or_default().replace('\n', " ");
        let default = match &schema["default"] {
            _ if is_required => "required".to_owned(),
            Value::Null | Value::Array(_) | Value::Object(_) => String::new(),
            value => format!("`{value}`"),
        };
        let variants = forms(schema).into_iter().filter(|form| !values(form).is_empty());
        let variants: String =
            variants.map(|form| format!(" `{}`: {}", values(form)[0], text(form))).collect();
        let meaning = format!("{}{variants}", text(schema)).replace('|', "\\|");
        format!("| `{key}` | {} | {default} | {meaning} |\n", type_of(schema))
    }

    /// One table of keys for each table of the file.
    fn reference() -> String {
        let schema = file_schema();
        let mut all: BTreeMap<String, &Value> = keys(&schema).into_iter().collect();
        all.insert(String::new(), &schema);
        let mut tables = BTreeMap::<&str, String>::new();
        for (path, own) in &all {
            let (table, key) = path.rsplit_once('.').unwrap_or(("", path));
            let is_shared = path
                .strip_prefix("tasks.")
                .is_some_and(|rest| all.contains_key(&format!("processes.{rest}")));
            if !(key.is_empty()
                || key == "*"
                || is_shared
                || path.starts_with("environments.")
                || path.ends_with("*.image.build"))
            {
                let required = forms(all[table]).into_iter().filter_map(|form| form["required"].as_array());
                let is_required = required.flatten().any(|it| it == key);
                tables.entry(table).or_default().push_str(&row(key, own, is_required));
            }
        }
        let section = |(table, rows): (&str, String)| {
            let name = table
                .replacen("processes.*", "processes.NAME", 1)
                .replacen("tasks.*", "tasks.NAME", 1)
                .replacen("databases.*", "databases.NAME", 1);
            let name = if name.is_empty() {
                "Top level".to_owned()
            } else {
                format!("`{}`", name.replace("secrets.*", "secrets.ID").replace(".*", "[]"))
            };
            format!("\n### {name}\n\n| key | type | default | meaning |\n|---|---|---|---|\n{rows}")
        };
        tables.into_iter().map(section).collect()
    }

    #[test]
    fn documented_manifest_schema_matches_type() {
        golden("holdfast.schema.json", |_| format!("{:#}\n", file_schema()));
        let note = "Generated from the manifest's type. A task also has the keys of a process, except `replicas`, \
                    `ports`, `health`,\n`unique` and `aliases`.";
        let prose = |page: &str| page.split(KEYS).next().unwrap_or_default().to_owned();
        golden("reference/manifest.md", |page| format!("{}{KEYS}\n{note}\n{}", prose(page), reference()));
    }
}
