//! From the fields of a form to the request of an apply. It is pure: it reads neither files nor variables.

use crate::form_fields::FormData;
use holdfast_api::{ApplyRequest, EnvStatus, SecretText};
use holdfast_compose::{File, Message, Pasted, Port, Topic};
use holdfast_manifest::{ManifestError, Target, at_origins, parse_pasted};
use holdfast_types::{
    ByteSize, HostPattern, Name,
    limits::MANIFEST_BYTES,
    manifest::{Route, RouteMode},
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, fmt::Display, num::NonZeroU16, str::FromStr};

/// The name of the field `variables` in messages.
pub(super) const DOT_ENV: &str = ".env";
/// Marks the text of a deployed manifest, of which a preview leaves nothing out.
pub(super) const EDIT: &str = "edit";

/// An apply before its plan.
pub(super) struct Draft {
    pub(super) request: ApplyRequest,
    pub(super) notes: Vec<Message>,
    /// The published ports of a Compose file.
    pub(super) ports: Vec<Port>,
}

type Parsed<T> = Result<T, Vec<Message>>;

/// What all kinds of input need.
struct Input<'a> {
    form: &'a FormData,
    app: Option<Name>,
    env: Name,
    status: Option<&'a EnvStatus>,
    /// The images that may be OCI layouts on the server.
    layouts: Vec<&'a str>,
}

/// Reads a form. `status` is that of its environment, if that exists.
pub(super) fn read(form: &FormData, status: Option<&EnvStatus>) -> Parsed<Draft> {
    if form.exact("text").len().max(form.exact("variables").len()) > MANIFEST_BYTES {
        return Err(error(format!("The text is too large (maximum {} KiB).", MANIFEST_BYTES >> 10)));
    }
    let running =
        status.and_then(|status| status.release.as_ref()).into_iter().flat_map(|it| it.distinct_images());
    // An image that is typed into its own field is judged by the API, as that of a deploy is.
    let layouts = running.map(|image| image.reference.as_str()).chain([form.get("image")]).collect();
    let app = field(form, "app", "App")?;
    let env = required(form, "env", "Environment")?;
    let input = Input { form, app, env, status, layouts };
    if form.has("image") {
        input.image()
    } else if is_manifest(form.exact("text")) {
        input.manifest()
    } else {
        input.compose()
    }
}

/// Whether the first line with content is TOML and not YAML.
fn is_manifest(text: &str) -> bool {
    let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#')).unwrap_or_default();
    first.starts_with('[') || first.chars().find(|sign| matches!(sign, '=' | ':')) == Some('=')
}

/// An error without a position.
fn error(text: String) -> Vec<Message> {
    vec![Message { file: String::new(), lines: Vec::new(), column: 0, text, topic: Topic::Other }]
}

fn field<T: FromStr<Err: Display>>(form: &FormData, name: &str, label: &str) -> Parsed<Option<T>> {
    let text = Some(form.get(name)).filter(|text| !text.is_empty());
    text.map(str::parse::<T>).transpose().map_err(|why| error(format!("{label}: {why}")))
}

fn required(form: &FormData, name: &str, label: &str) -> Parsed<Name> {
    field(form, name, label)?.ok_or_else(|| error(format!("{label}: enter a name.")))
}

fn message(error: ManifestError) -> Message {
    let next = error.next.map_or(String::new(), |next| format!("; {next}"));
    let (lines, column) = error.at.map_or((Vec::new(), 0), |at| (vec![at.line], at.column));
    Message { file: error.file, lines, column, text: error.what + &next, topic: Topic::Other }
}

impl Input<'_> {
    fn target(&self) -> Target<'_> {
        let is_preview = self.status.is_some_and(|status| status.expires.is_some()) && !self.form.has(EDIT);
        if is_preview { Target::Preview(self.env.as_str()) } else { Target::Env(self.env.as_str()) }
    }

    fn manifest(&self) -> Parsed<Draft> {
        let manifest = parse_pasted(self.form.exact("text"), self.target(), &self.layouts)
            .map_err(|errors| errors.0.into_iter().map(message).collect::<Vec<_>>())?;
        if let Some(app) = self.app.as_ref().filter(|app| **app != manifest.app) {
            return Err(error(format!(
                "App is {app}, but this is the manifest of {}. Change one of them.",
                manifest.app
            )));
        }
        if !self.form.get("variables").is_empty() || !self.form.get("publish").is_empty() {
            return Err(error(
                "Variables and public ports are for Compose files. A manifest has `env` and `routes`.".into(),
            ));
        }
        Ok(Draft {
            request: ApplyRequest::new(self.env.clone(), manifest),
            notes: Vec::new(),
            ports: Vec::new(),
        })
    }

    fn compose(&self) -> Parsed<Draft> {
        let numbers = self.form.get("publish").split([' ', ',']).filter(|word| !word.is_empty());
        let publish: Result<BTreeSet<u16>, _> = numbers.map(str::parse::<u16>).collect();
        let publish =
            publish.map_err(|_| error("Ports to make public: expected numbers, as in 8080 5432.".into()))?;
        let draft = self.translate(self.form.exact("text").to_owned(), publish.clone())?;
        // All files without a name would replace each other.
        if self.app.is_none() && draft.request.manifest.app.as_str() == "app" {
            return Err(error("App: enter a name. The Compose file has none.".into()));
        }
        match publish.iter().find(|number| draft.ports.iter().all(|port| port.number != **number)) {
            Some(number) => {
                Err(error(format!("Ports to make public: no service publishes {number} beyond 127.0.0.1.")))
            }
            None => Ok(draft),
        }
    }

    fn translate(&self, text: String, publish: BTreeSet<u16>) -> Parsed<Draft> {
        let translation = holdfast_compose::translate_pasted(Pasted {
            file: File { name: "compose.yaml".to_owned(), text },
            variables: File { name: DOT_ENV.to_owned(), text: self.form.exact("variables").to_owned() },
            app: self.app.clone(),
            publish,
            deployed: self.status.cloned().map(holdfast_manifest::deployed).unwrap_or_default(),
        })?;
        let manifest = parse_pasted(&translation.text, self.target(), &self.layouts)
            .map_err(|errors| at_origins(&translation, &errors))?;
        let secrets =
            translation.secrets.into_iter().map(|(name, value)| (name, SecretText::new(value))).collect();
        let request = ApplyRequest { secrets, ..ApplyRequest::new(self.env.clone(), manifest) };
        Ok(Draft { request, notes: translation.notes, ports: translation.ports })
    }

    /// An image is translated as a Compose file with one service, so that passwords become secrets.
    fn image(&self) -> Parsed<Draft> {
        let form = self.form;
        required(form, "app", "App")?;
        let memory = field::<ByteSize>(form, "memory", "Memory")?;
        let port = field::<NonZeroU16>(form, "port", "HTTP port")?;
        let host = field::<HostPattern>(form, "host", "Host name")?;
        let names = form.exact("variables").lines().filter_map(|line| Some(line.split_once('=')?.0.trim()));
        let environment: Value =
            names.map(|name| (name.trim_start_matches("export ").trim(), Value::Null)).collect();
        let service = json!({ "image": form.get("image").replace('$', "$$"), "environment": environment, "restart": "always" });
        let translated =
            self.translate(format!("{:#}", json!({ "services": { "web": service } })), BTreeSet::new());
        let mut request = translated.map_err(without_positions)?.request;
        for (name, process) in &mut request.manifest.processes {
            process.memory = memory.or(process.memory);
            if port.is_some() || host.is_some() {
                let port = port.map(|number| number.to_string().parse::<Name>().expect("a number is a name"));
                let route = Route::new(RouteMode::Http, name.clone(), name.clone());
                request.manifest.routes.push(Route { host: host.clone(), port, ..route });
            }
        }
        Ok(Draft { request, notes: Vec::new(), ports: Vec::new() })
    }
}

/// Drops the lines of a Compose file that the user has never seen.
fn without_positions(mut errors: Vec<Message>) -> Vec<Message> {
    errors.iter_mut().filter(|error| error.file != DOT_ENV).for_each(|error| error.lines.clear());
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::action_tests::form;

    #[test]
    fn kind_of_text_is_detected() {
        for text in ["# a: b\n\napp = \"shop\"", "[processes.web]", "image='shop:1'"] {
            assert!(is_manifest(text), "{text}");
        }
        for text in ["# a = b\nservices:", "---\nname: a", "x-env: A=b", "{\"services\": {}}", ""] {
            assert!(!is_manifest(text), "{text}");
        }
    }

    #[test]
    fn image_gets_a_route_and_its_passwords_become_secrets() {
        let variables = "# MODE=old\nMODE=live\nDB_PASSWORD='a$b c'";
        let fields =
            [("app", "shop"), ("env", "prod"), ("image", "shop:1"), ("port", "8080"), ("memory", "64Mi")];
        let request =
            read(&form(&[&fields[..], &[("variables", variables)]].concat()), None).expect("valid").request;
        let manifest = json!(request.manifest);
        let secrets = json!(request.secrets);
        let web = &manifest["processes"]["web"];
        assert_eq!(web["env"], json!({ "MODE": "live", "DB_PASSWORD": "${secrets.DB_PASSWORD}" }));
        assert_eq!(secrets, json!({ "DB_PASSWORD": "a$b c" }));
        assert_eq!((&web["memory"], &manifest["routes"][0]["port"]), (&json!("64Mi"), &json!("8080")));
        assert_eq!(request.manifest.check(), Ok(()));
    }
}
