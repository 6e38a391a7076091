//! Makes sure that a step never gets an empty secret without a word. Builders skip a mount whose secret they lack.

use super::{
    built_stages::{BuiltStages, SecretMount},
    mount_flag::{Mount, MountType},
};
use crate::{
    consent::{Consent, OWN_VARIABLES},
    failure::Failure,
    manifest::{Build, BuildSecret},
};
use holdfast_api::Code;
use holdfast_dockerfile::{GENERATED_HEADER, declare_build_args};
use holdfast_os::Random as _;
use std::{collections::BTreeSet, fs, io, path::Path};

/// The secret from which a generated Dockerfile makes a `.env` file, if the build has one.
const GENERATED_ID: &str = "env";
const GENERATED_TARGET: &str = ".env.production.local";
/// The argument that changes with the values of the secrets.
const STAMP_ARGUMENT: &str = "SECRETS_STAMP";

/// The name of a build's Dockerfile in messages.
pub(super) fn file_name(build: &Build) -> &str {
    build.dockerfile.as_deref().unwrap_or("Dockerfile")
}

/// Checks that a build gets the secrets that its steps mount. Returns a note for each optional one that it lacks.
pub(super) fn check_mounts(dockerfile: &str, build: &Build) -> Result<Vec<String>, Failure> {
    let file = file_name(build);
    let stages = BuiltStages::read(dockerfile, build);
    let mut notes = Vec::new();

    let mut seen = BTreeSet::new();
    let mut missing = Vec::new();
    for secret in &stages.secrets {
        let SecretMount { line, id, mount } = secret;
        let is_unknown = id.contains('$');
        if build.secrets.contains_key(id) || is_unknown || is_generated(dockerfile, secret) {
            continue;
        }

        if mount.switch("required") == Some(false) {
            notes.push(format!("{file}:{line}: the step runs without its optional secret {id}"));
        } else if seen.insert(id) {
            missing.push(secret);
        }
    }
    if !missing.is_empty() {
        return Err(missing_secrets(file, &missing));
    }

    for instruction in &stages.instructions {
        let mounts = instruction.flags.iter().filter_map(|flag| Mount::parse(flag));
        for mount in mounts.filter(|mount| mount.kind() == MountType::Ssh) {
            let what = format!("{file}:{}: the step gets no SSH agent", instruction.lines.start + 1);
            if mount.switch("required") == Some(true) {
                let next = "give it the key as a secret: --mount=type=secret,id=ssh_key,target=/root/.ssh/id_ed25519";
                return Err(Failure::new(Code::BuildFailed, what, next));
            }
            notes.push(what);
        }
    }
    Ok(notes)
}

/// Whether this is the optional mount of a generated Dockerfile. A user may have saved that file, and edited it.
fn is_generated(dockerfile: &str, secret: &SecretMount) -> bool {
    let has_generated_target = secret.mount.target().is_some_and(|path| path.ends_with(GENERATED_TARGET));
    secret.id == GENERATED_ID && (has_generated_target || dockerfile.starts_with(GENERATED_HEADER))
}

fn missing_secrets(file: &str, missing: &[&SecretMount]) -> Failure {
    let mut lines = Vec::new();
    for SecretMount { line, id, mount } in missing {
        let name = match mount.get("env") {
            Some(name) => name.to_owned(),
            None => id.to_ascii_uppercase().replace(['-', '.'], "_"),
        };
        let key = if id.contains('.') { format!("{id:?}") } else { id.clone() };
        lines.push(format!(
            "{file}:{line}: the step mounts the secret {id}, which the build does not get; add secrets.{key}.env = \
             \"{name}\" to [image.build] in holdfast.toml (in a Compose file, to build.secrets), and run: holdfast secrets \
             set {name}"
        ));
    }
    lines.push("if a step works without its secret, add required=false to its mount".to_owned());
    Failure::new(Code::BuildFailed, lines.join("\n"), "nothing was built")
}

/// Checks that this shell has a value for each variable among a build's secrets. The user is not asked for consent yet.
pub(super) fn check_shell(build: &Build) -> Result<(), Failure> {
    let mut variables = Vec::new();
    // Holdfast's own variables are refused later, whether they are set or not.
    for name in build.variables().filter(|name| !name.starts_with(OWN_VARIABLES)) {
        if std::env::var_os(name).is_none_or(|value| value.is_empty()) {
            variables.push(name.as_str());
        }
    }

    if variables.is_empty() {
        return Ok(());
    }
    let what = format!("the build's secrets need a value in this shell for {}", variables.join(", "));
    let next =
        "export each; or set each with holdfast secrets set NAME, and build on the cluster with --remote";
    Err(Failure::new(Code::BuildFailed, what, next))
}

/// The values of a build's secrets on this machine, which the user has allowed it to read.
pub(super) fn local_values(build: &Build, consent: &Consent) -> Vec<Vec<u8>> {
    let mut values = Vec::new();
    for secret in build.secrets.values() {
        // The builder reports a value that cannot be read. A pipe can be read only once, so it is left to the builder.
        let value = match secret {
            BuildSecret::Env(name) => consent.variable(name).map(String::into_bytes),
            BuildSecret::File(path) => match consent.register_path(Path::new(path)) {
                Ok(real) if real.is_file() => fs::read(real).ok(),
                _ => None,
            },
        };
        values.extend(value);
    }
    values
}

/// Makes a generated Dockerfile run its build again when the value of a secret has changed. Frameworks write such values
/// into what they build, and a secret is no part of the key of a builder's cache. Any other Dockerfile stays as it is.
pub(super) fn with_stamp(dockerfile: &str, values: &[Vec<u8>]) -> String {
    let declared = declare_build_args(dockerfile, [STAMP_ARGUMENT]);
    if values.is_empty() || declared == dockerfile {
        return dockerfile.to_owned();
    }

    // The image's history has the stamp. The salt stays on this machine, so the stamp cannot be used to guess a value.
    let salt = salt().unwrap_or_else(|_| new_salt());
    let digests: String =
        values.iter().map(|value| holdfast_oci::digest_of(value).hex().to_owned()).collect();
    let stamp = holdfast_oci::digest_of(format!("{salt}{digests}").as_bytes());
    let line = format!("ARG {STAMP_ARGUMENT}");
    declared.replacen(&format!("{line}\n"), &format!("{line}={:.16}\n", stamp.hex()), 1)
}

fn salt() -> io::Result<String> {
    let dir = crate::files::cache_dir("builds").ok_or(io::ErrorKind::NotFound)?;
    let path = dir.join("salt");
    if let Ok(salt) = fs::read_to_string(&path)
        && !salt.is_empty()
    {
        return Ok(salt);
    }

    let salt = new_salt();
    fs::create_dir_all(dir)?;
    fs::write(path, &salt)?;
    Ok(salt)
}

fn new_salt() -> String {
    holdfast_os::OsRandom.u128().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(steps: &str) -> Result<Vec<String>, String> {
        let secrets = [("given".to_owned(), BuildSecret::Env("GIVEN".to_owned()))].into();
        let build = Build { secrets, ..Build::default() };
        check_mounts(&format!("FROM scratch\n{steps}"), &build).map_err(|failure| failure.problem.detail)
    }

    #[test]
    fn all_missing_secrets_are_named_with_their_lines() {
        let error = check("RUN --mount=type=secret,id=npm-token a\nRUN --mount=type=secret,id=b,env=TOKEN a")
            .expect_err("two are missing");
        for part in
            ["Dockerfile:2", "secrets.npm-token.env = \"NPM_TOKEN\"", "Dockerfile:3", "secrets set TOKEN"]
        {
            assert!(error.contains(part), "{part} in {error}");
        }
    }

    #[test]
    fn optional_secret_gets_a_note() {
        let notes = check("RUN --mount=type=secret,id=a,required=false a").expect("it is optional");
        assert_eq!(notes, ["Dockerfile:2: the step runs without its optional secret a"]);
    }

    #[test]
    fn given_generated_and_unused_secrets_are_quiet() {
        for steps in [
            "RUN --mount=type=secret,id=given a",
            "RUN --mount=type=secret,id=env,target=/app/.env.production.local a",
            "RUN --mount=type=secret,id=unused a\nFROM scratch",
        ] {
            assert_eq!(check(steps), Ok(Vec::new()), "{steps}");
        }
    }

    #[test]
    fn step_that_requires_an_ssh_agent_is_refused() {
        assert!(check("RUN --mount=type=ssh,required a").is_err());
        assert_eq!(check("RUN --mount=type=ssh a").expect("it is optional").len(), 1);
    }
}
