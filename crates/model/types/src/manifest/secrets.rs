//! Which secrets a manifest names, and where. See [`crate::secret_reference`].

use super::{Manifest, Process, check::Errors};
use crate::{Name, SecretKey, limits, secret_reference};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

/// The format of a generated secret, for programs that need a key of one length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SecretFormat {
    /// 32 hexadecimal digits.
    Hex32,
    /// 128 hexadecimal digits.
    Hex128,
    /// 32 bytes in base64.
    Base64_32,
    /// 64 bytes in base64.
    Base64_64,
    /// The name of the first role with which an app logs in to its database.
    DatabaseUser,
}

impl Manifest {
    /// The secrets that each process and task names. Those that name none are left out.
    pub fn secret_names(&self) -> BTreeMap<Name, BTreeSet<SecretKey>> {
        let all = self.workloads().map(|(name, process)| (name.clone(), process.secret_names()));
        all.filter(|(_, names)| !names.is_empty()).collect()
    }

    /// The secrets without which it is not deployed: required, generated and referenced ones.
    pub fn needed_secrets(&self) -> BTreeSet<SecretKey> {
        let declared = self.secrets.required.union(&self.secrets.generate).cloned();
        declared.chain(self.secret_names().into_values().flatten()).collect()
    }

    /// Each text in which references are replaced, with its place.
    pub fn templates(&self) -> impl Iterator<Item = (String, &str)> {
        self.workloads().flat_map(|(name, process)| {
            let path = self.workload_path(name);
            process.templates().map(move |(key, text)| (format!("{path}.{key}"), text))
        })
    }

    /// The key of a workload: `processes.NAME` or `tasks.NAME`.
    pub fn workload_path(&self, name: &Name) -> String {
        format!("{}.{name}", if self.processes.contains_key(name) { "processes" } else { "tasks" })
    }

    pub(super) fn check_secrets(&self, errors: &mut Errors) {
        for (path, text) in self.templates() {
            if let Some(problem) = secret_reference::problem(text) {
                errors.add(path, problem);
            } else if path.ends_with(".command[0]") && secret_reference::is_special(text) {
                errors.add(path, "the name of the program cannot hold a secret, because errors show it");
            }
        }

        if self.needed_secrets().len() > limits::SECRETS {
            errors.add("secrets", format!("expected at most {} names", limits::SECRETS));
        }
        for name in self.secrets.formats.keys().filter(|name| !self.secrets.generate.contains(*name)) {
            errors.add(format!("secrets.formats.{name}"), "is not generated; add it to `generate`");
        }

        self.check_unreplaced_references(errors);
    }

    /// Rejects references to secrets in the commands of volumes and in the headers of probes, where they are not
    /// replaced.
    fn check_unreplaced_references(&self, errors: &mut Errors) {
        // The commands of a volume can change while its instance keeps running, and only a new instance gets other
        // secrets.
        for (index, volume) in self.volumes.iter().enumerate() {
            let commands = [
                ("snapshot.before", &volume.snapshot.before[..]),
                ("snapshot.after", &volume.snapshot.after),
                ("backup.verify", volume.backup.as_ref().map_or(&[], |backup| &backup.verify)),
            ];
            for (key, words) in commands {
                if words.iter().any(|word| has_reference(word)) {
                    let problem = "secrets are not replaced here; the command has the variables of its process, \
                                   so put the secret in env and read it from there";
                    errors.add(format!("volumes[{index}].{key}"), problem);
                }
            }
        }

        for (name, process) in &self.processes {
            let Some(health) = &process.health else { continue };
            if health.headers.values().any(|value| has_reference(value)) {
                let problem = "secrets are not replaced here; use a check with type = \"exec\"";
                errors.add(format!("processes.{name}.health.headers"), problem);
            }
        }
    }
}

fn has_reference(text: &str) -> bool {
    secret_reference::names(text).next().is_some()
}

impl Process {
    /// The process as a node gets it. Nodes read references and escapes only where a secret is named, so the escapes of
    /// any other process are replaced here.
    pub fn for_node(&self) -> Cow<'_, Self> {
        let is_special = self.templates().any(|(_, text)| secret_reference::is_special(text));
        if !is_special || !self.secret_names().is_empty() {
            return Cow::Borrowed(self);
        }
        let mut literal = self.clone();
        literal.rewrite(|text| {
            secret_reference::expand(text, &BTreeMap::new(), &mut 0).expect("it names no secret")
        });
        Cow::Owned(literal)
    }

    fn secret_names(&self) -> BTreeSet<SecretKey> {
        self.templates().flat_map(|(_, text)| secret_reference::names(text)).collect()
    }

    /// Each text in which references are replaced, with its key.
    fn templates(&self) -> impl Iterator<Item = (Key<'_>, &str)> {
        let check = self.health.as_ref().map_or(&[][..], |health| &health.command);
        let lists = [("command", &self.command[..]), ("args", &self.args), ("health.command", check)];
        let words = lists.into_iter().flat_map(|(list, words)| {
            words.iter().enumerate().map(move |(index, word)| (Key::Item(list, index), word.as_str()))
        });
        let files =
            self.files.iter().enumerate().map(|(index, file)| (Key::Item("files", index), &*file.content));
        words.chain(self.env.iter().map(|(name, value)| (Key::Variable(name), value.as_str()))).chain(files)
    }

    /// Changes each of [`Self::templates`].
    pub(super) fn rewrite(&mut self, change: impl Fn(&str) -> String) {
        let check = self.health.iter_mut().flat_map(|health| &mut health.command);
        let words = self.command.iter_mut().chain(&mut self.args).chain(check);
        words.chain(self.env.values_mut()).for_each(|text| *text = change(text));
        for file in &mut self.files {
            file.content = change(&file.content).into();
        }
    }
}

/// The position of a text in its process.
enum Key<'a> {
    Item(&'static str, usize),
    Variable(&'a str),
}

impl std::fmt::Display for Key<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Item(list, index) => write!(f, "{list}[{index}]"),
            Self::Variable(name) => write!(f, "env.{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// The errors of a manifest whose process has a volume at `/data`, and these keys.
    fn errors(mut web: Value, hook: &str) -> Vec<String> {
        web["memory"] = json!("64Mi");
        let volume = json!({
            "name": "data", "process": "web", "path": "/data", "size": "1Gi", "snapshot": { "before": ["sync", hook] }
        });
        let manifest = json!({
            "schema": 1, "app": "shop", "image": { "ref": "shop:1" }, "processes": { "web": web }, "volumes": [volume]
        });
        let manifest: Manifest = serde_json::from_value(manifest).expect("a manifest");
        manifest.errors().iter().map(ToString::to_string).collect()
    }

    #[track_caller]
    fn assert_one(errors: &[String], start: &str) {
        assert!(errors.len() == 1 && errors[0].starts_with(start), "{errors:?}");
    }

    #[test]
    fn bad_reference_is_reported_with_its_place() {
        for (web, wanted) in [
            (json!({ "env": { "URL": "${secrets.1}" } }), "env.URL: malformed reference"),
            (json!({ "args": ["-p", "${secrets.A"] }), "args[1]: malformed reference"),
            (json!({ "files": [{ "path": "/a", "content": "${secrets.A|x}" }] }), "files[0]: malformed"),
            (json!({ "command": ["${secrets.A}", "${secrets.A}"] }), "command[0]: the name of the program"),
        ] {
            assert_one(&errors(web, "$A"), &format!("processes.web.{wanted}"));
        }
        assert_one(
            &errors(json!({}), "${secrets.A}"),
            "volumes[0].snapshot.before: secrets are not replaced",
        );
    }

    #[test]
    fn file_needs_a_path_of_its_own() {
        let with = |path: &str, content: &str| {
            let files = json!([{ "path": "/etc/a", "content": "" }, { "path": path, "content": content }]);
            errors(json!({ "files": files }), "")
        };
        assert_eq!(with("/run/secrets/password", "${secrets.A}"), [""; 0]);
        for (path, wanted) in [
            ("a.ini", "expected the absolute path"),
            ("/etc/../a", "expected a path without"),
            ("/etc/a/b", "an earlier file is at /etc/a"),
            ("/data/a", "a volume is at /data"),
            ("/proc/a", "Holdfast mounts /proc"),
            ("/run/secrets/platform.env", "Holdfast mounts /run/secrets"),
        ] {
            assert_one(&with(path, ""), &format!("processes.web.files[1].path: {wanted}"));
        }
        assert_one(&with("/b", &"x".repeat(1 << 20)), "processes.web.files: too large");
    }
}
