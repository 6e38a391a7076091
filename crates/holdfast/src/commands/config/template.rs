//! Files that are generated from values: from a template, or in a format.

use crate::{failure::Failure, files::directory};
use clap::Args;
use holdfast_client::{
    Document,
    render::{self, Format, Keys},
};
use holdfast_formats::Unwritable;
use holdfast_types::ValueKind;
use minijinja::{AutoEscape, Environment, ErrorKind, UndefinedBehavior, syntax::SyntaxConfig, value::Serde};
use serde_json::json;
use std::{
    io,
    path::{Path, PathBuf},
};

/// Steps that a template takes to write a file.
const TEMPLATE_STEPS: u64 = 50_000_000;

/// What a file is generated from.
#[derive(Clone, Debug, Args)]
pub struct TextArgs {
    /// A Jinja template, with the values in `values`
    #[arg(long, value_name = "FILE", conflicts_with = "format")]
    pub template: Option<PathBuf>,
    /// Write all values as env, json, yaml or toml, with unchanged keys, as in "db/pool": 5
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<Format>,
    /// Write the slashes in keys as levels, as in "db": {"pool": 5}
    #[arg(long, requires = "format")]
    pub nested: bool,
}

/// How a file is generated.
#[derive(Debug)]
pub enum Text {
    /// A template.
    Template {
        /// The environment with the one template.
        parsed: Box<Environment<'static>>,
        /// The template's file name.
        name: String,
    },
    /// A format.
    Form(Format, Keys),
}

/// Values cannot be rendered as a [`Text`].
#[derive(Debug, thiserror::Error)]
pub enum RenderError {
    /// The format cannot represent them.
    #[error(transparent)]
    Unwritable(#[from] Unwritable),
    /// The template has failed.
    #[error("{}", describe(name, error))]
    Template { name: String, error: minijinja::Error },
    /// The template uses an undefined value, which may be one of the secrets that were left out.
    #[error("{}; clients do not get secrets", describe(name, error))]
    MaybeSecret { name: String, error: minijinja::Error },
}

impl Text {
    /// Reads the arguments; `to` is the file to write, if there is one. An invalid template is refused here, before anything
    /// is written.
    pub fn from_args(args: &TextArgs, to: Option<&Path>) -> Result<Option<Self>, Failure> {
        if to.is_some() != (args.template.is_some() || args.format.is_some()) {
            let what = "--to must be used together with --template or --format";
            return Err(Failure::usage(what, "--format json --to FILE"));
        }

        let keys = if args.nested { Keys::Levels } else { Keys::Whole };
        let Some(path) = &args.template else { return Ok(args.format.map(|form| Self::Form(form, keys))) };
        let name = path.display().to_string();
        let source = directory::open_named(path)
            .and_then(io::read_to_string)
            .map_err(|error| Failure::usage(format!("the template {name}: {error}"), "--template FILE"))?;

        let mut parsed = Environment::new();
        parsed.set_undefined_behavior(UndefinedBehavior::Strict);
        parsed.set_auto_escape_callback(|_| AutoEscape::None);
        parsed
            .set_syntax(SyntaxConfig::builder().keep_trailing_newline(true).build().expect("its own marks"));
        // Ends an endless loop.
        parsed.set_fuel(Some(TEMPLATE_STEPS));
        parsed.add_template_owned(name.clone(), source).map_err(|error| {
            Failure::usage(describe(&name, &error), "correct the template; nothing was written")
        })?;
        Ok(Some(Self::Template { parsed: Box::new(parsed), name }))
    }

    /// Whether two texts have the same values, however they are laid out.
    pub fn is_equivalent(&self, old: &str, new: &str) -> bool {
        let Self::Form(format, _) = self else { return false };
        let Ok(old) = holdfast_formats::read(*format, old) else { return false };
        let Ok(new) = holdfast_formats::read(*format, new) else { return false };
        old.fields == new.fields
    }

    /// Renders the values in `document`, either in a file format or with a template.
    ///
    /// # Errors
    /// The values cannot be rendered. For a template, the message names the line that has failed.
    pub fn render(&self, document: &Document) -> Result<String, RenderError> {
        match self {
            Self::Form(format, keys) => {
                let written = render::write(document, *format, *keys)?;
                for loss in written.lost() {
                    crate::output::note(&format!(
                        "note: {loss}; use --format json or holdfast config exec NAMESPACE -- COMMAND for them"
                    ));
                }
                Ok(written.text)
            }
            Self::Template { parsed, name } => {
                let template = parsed.get_template(name).expect("it was added under this name");
                let event = document.event;
                let release = document.release;

                // Clients get `null` in place of a secret, which a template prints as `none`. Remove the keys of
                // secrets, so that a template that uses one fails instead.
                let mut values = render::json(document);
                let mut has_secrets = false;
                for (key, row) in &document.values {
                    if row.kind == ValueKind::Secret {
                        let was_removed = values.remove(key.as_str()).is_some();
                        has_secrets |= was_removed;
                    }
                }

                let variables = json!({"values": values, "event": event, "release": release});
                template.render(Serde(variables)).map_err(|error| match error.kind() {
                    ErrorKind::UndefinedError if has_secrets => {
                        RenderError::MaybeSecret { name: name.clone(), error }
                    }
                    _ => RenderError::Template { name: name.clone(), error },
                })
            }
        }
    }
}

/// An error of a template, with its line.
fn describe(name: &str, error: &minijinja::Error) -> String {
    let line = error.line().map_or_else(String::new, |line| format!(", line {line}"));
    let more = error.detail().map_or_else(String::new, |detail| format!(": {detail}"));
    format!("the template {name}{line}: {}{more}", error.kind())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use holdfast_api::ValueRow;
    use holdfast_golden::assert_wording;
    use serde_json::json;
    use std::{fs, sync::Arc};

    pub fn document(values: &[(&str, serde_json::Value)]) -> Document {
        let row = |(key, value): &(&str, serde_json::Value)| {
            let row: ValueRow = serde_json::from_value(json!({
                "key": key, "kind": holdfast_formats::kind(value), "value": value, "from": "shop", "version": 1, "release": 1, "event": 1,
            }))
            .expect("a row");
            (row.key.clone(), Arc::new(row))
        };
        Document { values: values.iter().map(row).collect(), ..Document::default() }
    }

    fn template(dir: &Path, text: &str) -> Result<Text, String> {
        let path = dir.join("t.conf");
        fs::write(&path, text).expect("written");
        let args = TextArgs { template: Some(path), format: None, nested: false };
        Text::from_args(&args, Some(Path::new("to")))
            .map(|text| text.expect("the arguments require one"))
            .map_err(|failure| failure.text())
    }

    #[test]
    fn renders_values_and_reports_error_line() {
        let dir = tempfile::tempdir().expect("a directory");
        let values = document(&[("db/host", json!("<h>")), ("ports", json!([1, 2]))]);
        let text = "{{ values['db/host'] }}\n{% for p in values.ports %}{{ p }};{% endfor %}\n";
        assert_eq!(
            template(dir.path(), text).expect("sound").render(&values).expect("rendered"),
            "<h>\n1;2;\n"
        );
        let error = template(dir.path(), "a\nb {{ values.nope }}\n").expect("sound").render(&values);
        let error = error.expect_err("strict").to_string();
        assert!(error.contains("t.conf, line 2") && error.contains("undefined"), "{error}");
        assert!(!error.contains("secrets"), "{error}");
        let mut values = values;
        let secret = values.values.values_mut().next().expect("a row");
        *secret = Arc::new(ValueRow { kind: ValueKind::Secret, value: json!(null), ..(**secret).clone() });
        let error = template(dir.path(), "{{ values['db/host'] }}").expect("sound").render(&values);
        assert_wording!("secret in a template", error.expect_err("a secret").to_string());
        let error = template(dir.path(), "a\n\n{% for %}\n").expect_err("no template");
        assert!(error.contains("t.conf, line 3"), "{error}");
    }
}
