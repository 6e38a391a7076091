//! The options of `RUN --mount` that Buildah spells in another way, or lacks.

use super::step::Step;
use crate::images::mount_flag::{Mount, MountType};

/// Where a secret is mounted that its step wants only as a variable.
const VARIABLES_DIR: &str = "/run/secrets/.variables";

pub(super) fn adapt(step: &mut Step<'_>, mount: &mut Mount) {
    match mount.kind() {
        MountType::Bind => {
            // Without the type, Buildah takes the step from its cache although the mounted files have changed.
            if mount.get("type").is_none() {
                mount.set("type", "bind");
            }
            adapt_access(mount);
        }
        MountType::Cache => {
            // With both, no other build writes to the folder during the step.
            if mount.get("sharing") == Some("private") {
                mount.set("sharing", "locked");
            }
            adapt_access(mount);
        }
        MountType::Tmpfs => {
            if let Some(size) = mount.get("size").map(str::to_owned) {
                mount.remove("size");
                mount.set("tmpfs-size", &size);
            }
        }
        MountType::Secret => adapt_secret(step, mount),
        MountType::Ssh | MountType::Other => {}
    }
}

/// Buildah takes no value for the options that make a mount writable or not.
fn adapt_access(mount: &mut Mount) {
    const READ_ONLY: [&str; 2] = ["ro", "readonly"];
    const WRITABLE: [&str; 2] = ["rw", "readwrite"];

    for key in READ_ONLY.into_iter().chain(WRITABLE) {
        let has_value = mount.to_string().contains(&format!("{key}="));
        if has_value && let Some(value) = mount.switch(key) {
            let is_writable = value == WRITABLE.contains(&key);
            mount.remove(key);
            mount.push(if is_writable { "rw" } else { "ro" }.to_owned());
        }
    }
}

fn adapt_secret(step: &mut Step<'_>, mount: &mut Mount) {
    if let Some(id) = mount.secret_id().map(str::to_owned)
        && mount.get("id") != Some(&id)
    {
        mount.remove("source");
        mount.remove("src");
        mount.set("id", &id);
    }

    let Some(name) = mount.get("env").map(str::to_owned) else { return };
    let path = mount.target().map_or_else(|| format!("{VARIABLES_DIR}/{name}"), str::to_owned);
    let is_name = name.starts_with(|letter: char| !letter.is_ascii_digit())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
    if !is_name || path.contains(['$', '\'']) {
        let replacement = "remove env=, and read the file, as in: NAME=\"$(cat /run/secrets/ID)\" COMMAND";
        return step.refuse(&format!("a secret with env={name}"), replacement, None);
    }

    mount.remove("env");
    if mount.target().is_none() {
        mount.set("target", &path);
        // Any user of the step gets the variable.
        mount.set("mode", "0444");
    }

    // The dot keeps the shell from dropping line breaks at the end of the value. An optional secret may be missing.
    step.exports += &format!(
        "if [ -e '{path}' ]; then {name}=\"$(cat '{path}' && echo .)\" || exit; export {name}=\"${{{name}%.}}\"; fi; "
    );
}
