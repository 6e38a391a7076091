//! All that a build reads on this machine. The paths are resolved once, so the builder gets what the user was asked about.

use super::{
    build_context::{self, IGNORE_FILES},
    file_sync::Recipe,
};
use crate::{
    consent::{Consent, OWN_VARIABLES},
    failure::Failure,
    files::{self, directory::Entry},
    manifest::{Build, BuildSecret},
};
use holdfast_api::Code;
use holdfast_dockerfile::{DEFAULT_IGNORE, GENERATED_HEADER, declare_build_args, generate_dockerfile};
use holdfast_types::SecretKey;
use std::{
    collections::BTreeMap,
    fmt::Display,
    io,
    path::{Path, PathBuf},
};

/// The largest Dockerfile or ignore file.
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// The prefixes of the variables that frameworks write into the files for browsers while they build.
const PUBLIC_PREFIXES: [&str; 4] = ["VITE_", "NEXT_PUBLIC_", "PUBLIC_", "REACT_APP_"];

/// A build with its files.
#[derive(Clone, Debug)]
pub(super) struct Inputs {
    pub(super) build: Build,
    /// The real path of the context.
    pub(super) context: PathBuf,
    /// The text of the Dockerfile.
    pub(super) dockerfile: String,
    /// The text of the ignore file that is named after the Dockerfile, if there is one.
    pub(super) dockerfile_ignore_rules: Option<String>,
    /// The text of the context's ignore file. It is empty unless there is exactly one, because builders differ in which
    /// they read.
    pub(super) context_ignore_rules: String,
}

impl Inputs {
    /// Reads the Dockerfile and the ignore files of a build. Paths outside the project are recorded in `consent`, so
    /// that the user can be asked about them.
    ///
    /// # Errors
    /// Fails with `build_failed` if a file is missing, or if there is no Dockerfile and none can be generated.
    pub(super) fn find(build: &Build, consent: &Consent) -> Result<Self, Failure> {
        let declared_context = Path::new(&build.context);
        let context =
            consent.register_path(declared_context).map_err(|error| unreadable(declared_context, &error))?;

        // A Dockerfile may have an ignore file of its own, such as `Dockerfile.dockerignore`.
        let mut dockerfile_ignore_rules = None;
        let dockerfile = if let Some(text) = &build.dockerfile_inline {
            text.clone()
        } else {
            let name = build.dockerfile.as_deref().unwrap_or_else(|| default_dockerfile_name(&context));
            dockerfile_ignore_rules = read_optional(&context.join(format!("{name}.dockerignore")), consent)?;

            let path = context.join(name);
            let lacks_default_dockerfile = build.dockerfile.is_none() && path.symlink_metadata().is_err();
            if lacks_default_dockerfile {
                let generated = generate_dockerfile(consent, &build.context, &build.settings());
                generated.map_err(|why| unreadable(&context, &why))?.dockerfile
            } else {
                read(&path, consent)?
            }
        };

        // The context may have several ignore files, and builders disagree on which one counts. Apply an ignore file
        // here only if there is exactly one, and otherwise leave the choice to the builder.
        let mut ignore_files = Vec::new();
        for name in IGNORE_FILES {
            ignore_files.extend(read_optional(&context.join(name), consent)?);
        }
        let context_ignore_rules = match &ignore_files[..] {
            [only] => only.clone(),
            _ => String::new(),
        };

        // A generated Dockerfile gets default ignore rules, unless the project has rules of its own.
        let has_ignore_file = dockerfile_ignore_rules.is_some() || !ignore_files.is_empty();
        if !has_ignore_file && dockerfile.starts_with(GENERATED_HEADER) {
            dockerfile_ignore_rules = Some(DEFAULT_IGNORE.to_owned());
        }
        Ok(Self { build: build.clone(), context, dockerfile, dockerfile_ignore_rules, context_ignore_rules })
    }

    /// The value of `--secret` for each secret of a build on this machine. Notes those that need consent.
    pub(super) fn local_secrets(&self, consent: &Consent) -> Result<Vec<String>, Failure> {
        let mut values = Vec::new();
        for (id, secret) in &self.build.secrets {
            let source = secret_source(id, secret, consent)?;
            values.push(format!("id={id},{source}"));
        }
        Ok(values)
    }

    /// Whether [`Self::with_variables`] can make a difference.
    pub(super) fn takes_variables(&self) -> bool {
        self.dockerfile.starts_with(GENERATED_HEADER)
            || PUBLIC_PREFIXES.iter().any(|prefix| self.dockerfile.contains(prefix))
    }

    /// Adds the environment's plain variables for browsers to the arguments. A secret has no value in `variables`.
    pub(super) fn with_variables(mut self, variables: &BTreeMap<SecretKey, Option<String>>) -> Self {
        for (name, value) in variables {
            let is_public = PUBLIC_PREFIXES.iter().any(|prefix| name.as_str().starts_with(prefix));
            if is_public
                && self.takes_variables()
                && let Some(value) = value
            {
                self.build.args.entry(name.to_string()).or_insert_with(|| value.clone());
            }
        }
        self.dockerfile = declare_build_args(&self.dockerfile, self.build.args.keys().map(String::as_str));
        self
    }

    /// The name of its folder.
    pub(super) fn name(&self) -> String {
        self.context.file_name().unwrap_or(self.context.as_os_str()).to_string_lossy().into_owned()
    }

    pub(super) fn recipe(&self) -> Recipe {
        Recipe {
            build: self.build.clone(),
            dockerfile: self.dockerfile.clone(),
            ignore_file: self.dockerfile_ignore_rules.clone(),
        }
    }

    /// Copies what the build may see into a temporary directory, and returns the path of that copy.
    pub(super) fn copy_context(&self, scratch: &Path, consent: &Consent) -> Result<PathBuf, Failure> {
        let copy = scratch.join("context");
        let ignored = self.dockerfile_ignore_rules.as_ref().unwrap_or(&self.context_ignore_rules);
        build_context::copy(&self.context, &copy, ignored, consent).map_err(|error| {
            let what = format!("the context of the build cannot be copied: {error}");
            Failure::new(
                Code::BuildFailed,
                what,
                "name what the build does not need in .dockerignore, or set TMPDIR for more room",
            )
        })?;
        Ok(copy)
    }
}

fn default_dockerfile_name(context: &Path) -> &'static str {
    if !context.join("Dockerfile").exists() && context.join("Containerfile").exists() {
        "Containerfile"
    } else {
        "Dockerfile"
    }
}

fn unreadable(path: &Path, error: &impl Display) -> Failure {
    Failure::new(Code::BuildFailed, format!("{}: {error}", path.display()), "check the path")
}

fn read_optional(path: &Path, consent: &Consent) -> Result<Option<String>, Failure> {
    if path.is_file() { read(path, consent).map(Some) } else { Ok(None) }
}

fn read(path: &Path, consent: &Consent) -> Result<String, Failure> {
    let bytes = consent.open(path).and_then(|entry| match entry {
        Entry::File(file) => files::read_to_limit(file, TEXT_BYTES_MAX),
        Entry::Directory(..) => Err(io::ErrorKind::IsADirectory.into()),
    });
    bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).map_err(|error| unreadable(path, &error))
}

/// The part of a `--secret` flag that says where the builder finds the value.
fn secret_source(id: &str, secret: &BuildSecret, consent: &Consent) -> Result<String, Failure> {
    match secret {
        BuildSecret::File(path) => {
            let path = Path::new(path);
            let real = consent.register_path(path).map_err(|error| unreadable(path, &error))?;
            let text = real.display().to_string();
            if text.contains([',', '"']) {
                return Err(unusable_secret(
                    id,
                    &format!("is in {text}"),
                    "use a path without commas and quotes",
                ));
            }
            if real.metadata().is_ok_and(|file| file.is_file() && file.len() == 0) {
                return Err(unusable_secret(
                    id,
                    &format!("is in {text}, which is empty"),
                    "write its value there",
                ));
            }
            Ok(format!("src={text}"))
        }
        BuildSecret::Env(name) if name.starts_with(OWN_VARIABLES) => {
            Err(unusable_secret(id, &format!("asks for {name}, which no build gets"), "use another variable"))
        }
        BuildSecret::Env(name) if consent.variable(name).is_none() => {
            Err(unusable_secret(id, &format!("needs the variable {name}"), "export it"))
        }
        BuildSecret::Env(name) => Ok(format!("env={name}")),
    }
}

fn unusable_secret(id: &str, why: &str, next: &str) -> Failure {
    Failure::new(Code::BuildFailed, format!("the build secret {id} {why}"), next)
}
