//! A Compose file that was pasted into the console.
//!
//! A server translates it, so it gets none of the server's files or variables: [`Pasted`] has no way to name a folder,
//! and the translation's own has nothing. Keys that need one are refused earlier, for a better message.

use crate::{Deployed, Entry, File, Folder, Input, Message, ReadError, Translation, Translator, yaml::Node};
use holdfast_types::Name;
use std::collections::BTreeSet;

/// The weight of a pasted file with all that is copied. Some steps take the square of it.
pub(crate) const EXPANDED_BYTES_MAX: usize = 1 << 20;
pub(crate) const USE_APPLY: &str = "run `holdfast apply` in the project's folder";

/// All that is known of a pasted Compose file.
pub struct Pasted {
    pub file: File,
    /// The file's only variables, in the format of `.env`.
    pub variables: File,
    /// See [`Input::app`].
    pub app: Option<Name>,
    /// See [`Input::publish`].
    pub publish: BTreeSet<u16>,
    /// See [`Input::deployed`].
    pub deployed: Deployed,
}

struct NoFolder;

impl Folder for NoFolder {
    fn read(&self, _: &str) -> Result<Entry, ReadError> {
        Err(ReadError::Pasted { advice: USE_APPLY })
    }

    fn variable(&self, _: &str) -> Option<String> {
        None
    }
}

/// Translates a Compose file that has no folder. If nothing names the app, it is `app`.
///
/// # Errors
/// As [`crate::translate`], and all that needs a file.
pub fn translate_pasted(pasted: Pasted) -> Result<Translation, Vec<Message>> {
    let Pasted { file, variables, app, publish, deployed } = pasted;
    let input = Input {
        named_paths: Vec::new(),
        purpose: Default::default(),
        settings: crate::Settings::default(),
        folder: &NoFolder,
        files: vec![file],
        directory: String::new(),
        directory_name: String::new(),
        app,
        env_files: vec![variables],
        port: None,
        profiles: Vec::new(),
        publish,
        deployed,
    };
    crate::translate_files(Translator { is_pasted: true, ..Translator::new(&input) })
}

pub(crate) fn no_file(path: &str) -> String {
    format!("{path} is a file, and pasted text reads none; {USE_APPLY}")
}

pub(crate) fn no_mount(source: &str) -> String {
    format!(
        "pasted text cannot mount {source}; use a named volume or `configs` with `content`, or {USE_APPLY}"
    )
}

impl Translator<'_> {
    /// Refuses what needs a folder, before the user fills in variables for nothing.
    pub(crate) fn refuse_folder_keys(&mut self, service: &Node) {
        if !self.is_pasted {
            return;
        }

        for (key, instead) in
            [("build", "name an image"), ("env_file", "list the variables under `environment`")]
        {
            if let Some(node) = service.get(key) {
                self.refuse(
                    &node.at,
                    format!("`{key}` needs files, and pasted text has none; {instead}, or {USE_APPLY}"),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    /// Translates a file whose service `web` has these lines, from line 4 on.
    fn web(lines: &str, variables: &str) -> Result<Translation, Vec<Message>> {
        let text = format!("services:\n  web:\n    image: shop:1\n{lines}\n");
        translate_pasted(Pasted {
            file: File { name: "compose.yaml".into(), text },
            variables: File { name: ".env".into(), text: variables.into() },
            app: None,
            publish: BTreeSet::new(),
            deployed: Deployed::default(),
        })
    }

    fn first_error(lines: &str, variables: &str) -> Message {
        web(lines, variables).err().unwrap_or_else(|| panic!("accepted: {lines}")).remove(0)
    }

    /// `Cargo.toml` is in the directory of the test.
    #[test]
    fn pasted_text_reads_no_file() {
        for (lines, line) in [
            ("    build: .", 4),
            ("    env_file: Cargo.toml", 4),
            ("    env_file: [{ path: Cargo.toml, required: false }]", 4),
            ("    extends: { file: Cargo.toml, service: a }", 4),
            ("include: [Cargo.toml]", 4),
            ("    volumes: ['./Cargo.toml:/a:ro']", 4),
            ("    volumes: ['./src:/a:ro']", 4),
            ("    volumes: ['../compose:/a']", 4),
            ("    volumes: ['~/.profile:/a']", 4),
            ("    volumes: [{ type: bind, source: /etc/hostname, target: /a }]", 4),
            ("    configs: [a]\nconfigs: { a: { file: Cargo.toml } }", 5),
            ("    secrets: [a]\nsecrets: { a: { file: /etc/hostname } }", 5),
        ] {
            let error = first_error(lines, "");
            assert!(error.text.contains(USE_APPLY) && error.lines == [line], "{lines}: {error}");
        }
        assert_eq!(first_error("    build: .", "").column, 5);
        assert!(!web("    label_file: Cargo.toml", "").expect("left out").text.contains("package"));
    }

    #[test]
    fn pasted_data_folder_becomes_an_empty_volume() {
        let text = web("    volumes: ['./data:/data']", "").expect("valid").text;
        assert!(text.contains("[[volumes]]\nname = \"data\"") && !text.contains("source"), "{text}");
    }

    /// `PATH` is a variable of the test.
    #[test]
    fn pasted_text_has_only_its_own_variables() {
        for lines in ["    command: echo $PATH", "    secrets: [a]\nsecrets: { a: { environment: PATH } }"] {
            assert_eq!(first_error(lines, "").missing_variable(), Some("PATH"), "{lines}");
        }
        assert!(!web("    environment: [PATH]", "PATH").expect("left out").text.contains("PATH"));
        assert!(web("    environment: [PATH]", "PATH=/own").expect("given").text.contains("/own"));
    }

    #[test]
    fn copies_in_pasted_text_are_bounded() {
        let long = "a".repeat(100_000);
        let configs: String = (0..12).map(|index| format!("{{ source: a, target: /{index} }},")).collect();
        let missing: String = (0..2000).map(|index| format!("$B{index}")).collect();
        let heirs: String = (0..12).map(|index| format!("  w{index}: {{ extends: web }}\n")).collect();
        for (label, lines) in [
            ("missing variables in heirs", format!("    command: {missing}\n{heirs}")),
            ("ranges of ports", format!("    ports: [{}]", "1-16,".repeat(300))),
            ("aliases", format!("x-a: &a {long}\nx-b: [{}]", "*a,".repeat(12))),
            ("long variable", format!("    command: {}", "$A ".repeat(12))),
            ("long config", format!("    configs: [{configs}]\nconfigs: {{ a: {{ content: {long} }} }}")),
        ] {
            assert_wording!(label, first_error(&lines, &format!("A={long}")).text);
        }
    }
}
