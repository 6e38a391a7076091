//! The variables of a service: its `environment`, and its `env_file` list.

use crate::{
    Entry, Message, Topic, Translator, add_message, name_of,
    passwords::MARK,
    toml_tree::{Key, Toml},
    translated_service::Service,
    yaml::{self, At, Node, Value},
};
use holdfast_types::env_file::Quoting;

impl Translator<'_> {
    /// A name without a value stands for the variable of that name. Passwords are hidden.
    pub(crate) fn value_or_variable(&mut self, name: &str, node: &Node) -> Option<Node> {
        let value =
            if node.is_null() { self.variable_for_program(name) } else { Ok(self.text_with_secrets(node)) };
        let Some(value) = self.ok_or_refuse(&node.at, value)? else {
            if !self.preview.lacks(name) {
                self.note(&node.at, format!("{name} is left out: it has no value, and is not in .env"));
            }
            return None;
        };

        let has_private_text = node.at.has_private_text || (node.is_null() && self.is_private(name));
        let text = self.hide_value(name, value, has_private_text);
        Some(Node::new(&At { has_private_text, ..node.at.clone() }, Value::Text(text)))
    }

    /// Creates a service that has only its environment variables.
    pub(crate) fn service_with_variables(&mut self, name: &str, node: &Node) -> Service {
        let mut variables = self.env_file_variables(name, node);
        for (name, value) in self.mapping(node, "environment").entries() {
            yaml::set(&mut variables, name.clone(), value.clone());
        }

        let mut service = Service::new(name_of(name), &node.at);
        for (name, mut value) in variables {
            if name.contains(MARK) {
                self.refuse(&value.at, "the name of a variable cannot hold a secret");
            }
            self.coolify_route(&name, &mut value, &mut service);
            if let Some(Node { at, value: Value::Text(text), .. }) = self.value_or_variable(&name, &value) {
                service.env.push(Key::new(&name, Toml::Template(text), &at));
            }
        }
        service
    }

    /// Reads the variables from each file in the `env_file` list of the service `name`. Later files override earlier
    /// ones.
    fn env_file_variables(&mut self, name: &str, node: &Node) -> Vec<(String, Node)> {
        // Reading a file adds its variables to those of the project. Other services must not see them, so the project's
        // variables are restored at the end.
        let project_variables = self.variables.from_files.clone();

        let mut variables = Vec::new();
        for item in node.items_of("env_file") {
            for (variable, value) in self.read_env_file(name, item) {
                yaml::set(&mut variables, variable, value);
            }
        }

        // A variable of the service's `environment` replaces one of its files, so a preview does not lack that.
        variables.retain(|(name, _)| node.get("environment").is_none_or(|own| own.entry(name).is_none()));
        variables.retain_mut(|(name, value)| {
            let Value::Text(text) = &mut value.value else { return true };
            self.value_for_preview(name, std::mem::take(text)).map(|own| *text = own).is_some()
        });

        self.variables.from_files = project_variables;
        variables
    }

    /// The variables of the file that one `item` of the `env_file` list of a service names.
    fn read_env_file(&mut self, service: &str, item: &Node) -> Vec<(String, Node)> {
        self.check_keys(item, "env_file", "path required format");
        let Some(path) = self.path(item.get("path").unwrap_or(item)) else { return Vec::new() };

        let is_optional = item.get("required").is_some_and(|required| !required.is_true());
        let is_commit = self.input.folder.is_commit();
        let is_missing = (is_optional || is_commit) && matches!(self.read(&path), Ok(Entry::Missing));
        if !is_missing {
            let quoting = if item.text_of("format") == Some("raw") { Quoting::Raw } else { Quoting::Compose };
            let text = self.read_text(&item.at, &path).unwrap_or_default();
            return self.read_variables(&text, &At::new(&path, ""), quoting);
        }

        // Such a file is usually not committed. The variables of the environment take its place.
        if !is_optional {
            let text = format!(
                "{path} is not in the repository, so {service} gets the values that you have set for it with \
                 `holdfast secrets set --from {path}`; if the app has several images, add --process for each service"
            );
            add_message(&mut self.notes, Message { topic: Topic::MissingEnvFile, ..item.at.message(&text) });
            self.missing_env_files.insert(name_of(service), path);
        }
        Vec::new()
    }
}
