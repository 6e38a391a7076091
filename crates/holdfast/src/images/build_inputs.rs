//! All that a build reads on this machine. The paths are resolved once, so the builder gets what the user was asked about.

use super::build_context::IGNORE_FILES;
use crate::{
    consent::{Consent, OWN_VARIABLES},
    failure::Failure,
    files::{self, directory::Entry},
    manifest::{Build, BuildSecret},
};
use holdfast_api::Code;
use std::{
    io,
    path::{Path, PathBuf},
};

/// The largest Dockerfile or ignore file.
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// A build with its files.
#[derive(Debug)]
pub(super) struct Inputs {
    pub(super) build: Build,
    /// The real path of the context.
    pub(super) context: PathBuf,
    /// The text of the Dockerfile.
    pub(super) dockerfile: String,
    /// The text of the ignore file that is named after the Dockerfile, if there is one.
    pub(super) own_ignore_file: Option<String>,
    /// The text of the context's ignore file. It is empty unless there is exactly one, because builders differ in which
    /// they read.
    pub(super) ignore_file: String,
    /// The value of `--secret` for each secret.
    pub(super) secrets: Vec<String>,
}

impl Inputs {
    /// Finds the files and variables of a build, and notes those that need consent.
    ///
    /// # Errors
    /// `build_failed`: a file or a variable is missing.
    pub(super) fn find(build: &Build, consent: &Consent) -> Result<Self, Failure> {
        let context = Path::new(&build.context);
        let context = consent.want_path(context).map_err(|error| unreadable(context, &error))?;
        let optional = |path: PathBuf| path.is_file().then(|| read(&path, consent)).transpose();
        let mut own_ignore_file = None;
        let dockerfile = if let Some(text) = &build.dockerfile_inline {
            text.clone()
        } else {
            let has_other = !context.join("Dockerfile").exists() && context.join("Containerfile").exists();
            let name =
                build.dockerfile.as_deref().unwrap_or(if has_other { "Containerfile" } else { "Dockerfile" });
            own_ignore_file = optional(context.join(format!("{name}.dockerignore")))?;
            read(&context.join(name), consent)?
        };
        let mut ignore_files = Vec::new();
        for name in IGNORE_FILES {
            ignore_files.extend(optional(context.join(name))?);
        }
        let ignore_file = match &ignore_files[..] {
            [only] => only.clone(),
            _ => String::new(),
        };
        let mut secrets = Vec::new();
        for (id, secret) in &build.secrets {
            secrets.push(format!("id={id},{}", secret_source(id, secret, consent)?));
        }
        Ok(Self { build: build.clone(), context, dockerfile, own_ignore_file, ignore_file, secrets })
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Code::BuildFailed, format!("{}: {error}", path.display()), "check the path")
}

fn read(path: &Path, consent: &Consent) -> Result<String, Failure> {
    let bytes = consent.open(path).and_then(|entry| match entry {
        Entry::File(file) => files::read_to_limit(file, TEXT_BYTES_MAX),
        Entry::Directory(..) => Err(io::ErrorKind::IsADirectory.into()),
    });
    bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).map_err(|error| unreadable(path, &error))
}

/// Where a builder finds a secret, as its option says it.
fn secret_source(id: &str, secret: &BuildSecret, consent: &Consent) -> Result<String, Failure> {
    let refused = |why: String, next: &str| {
        Err(Failure::new(Code::BuildFailed, format!("the build secret {id} {why}"), next))
    };
    match secret {
        BuildSecret::File(path) => {
            let path = Path::new(path);
            let real = consent.want_path(path).map_err(|error| unreadable(path, &error))?;
            match real.display().to_string() {
                path if path.contains([',', '"']) => {
                    refused(format!("is in {path}"), "use a path without commas and quotes")
                }
                path => Ok(format!("src={path}")),
            }
        }
        BuildSecret::Env(name) if name.starts_with(OWN_VARIABLES) => {
            refused(format!("asks for {name}, which no build gets"), "use another variable")
        }
        BuildSecret::Env(name) if consent.variable(name).is_none() => {
            refused(format!("needs the variable {name}"), "export it")
        }
        BuildSecret::Env(name) => Ok(format!("env={name}")),
    }
}
