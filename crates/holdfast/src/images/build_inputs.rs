//! All that a build reads on this machine. The paths are resolved once, so the builder gets what the user was asked about.

use super::{
    build_context::{self, IGNORE_FILES, Ignored},
    file_sync::Recipe,
    private_files::{self, Private},
};
use crate::{
    consent::{Consent, OWN_VARIABLES},
    failure::Failure,
    files::{self, directory::Entry},
    manifest::{Build, BuildSecret},
};
use holdfast_api::{Code, built_release::BuiltRelease};
use holdfast_dockerfile::{
    DeployedImage, GENERATED_HEADER, SettingKey, Settings, default_ignore, generate_dockerfile,
    ignore_rules_below, secrets_ignore,
};
use holdfast_manifest::deployed_image;
use holdfast_types::manifest::Manifest;
use std::{
    collections::BTreeSet,
    fmt::Display,
    io,
    path::{Path, PathBuf},
};

/// The largest Dockerfile or ignore file.
const TEXT_BYTES_MAX: u64 = 1 << 20;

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
    /// If the Dockerfile was generated: what was recognised, and what was assumed.
    pub(super) notes: Vec<String>,
    /// The ignore rules that the project has written itself.
    pub(super) own_ignore_rules: String,
    /// The paths that are not copied although no rule excludes them.
    pub(super) left_out: BTreeSet<PathBuf>,
}

/// The deployed image of the first process or task that gets the image `reference` from a new manifest.
pub(super) fn deployed_image_of(
    release: Option<&BuiltRelease>,
    manifest: &Manifest,
    reference: &str,
) -> Option<DeployedImage> {
    let release = release?;
    for (name, workload) in manifest.workloads() {
        let gets_it = workload.image.as_ref().unwrap_or(&manifest.image.reference) == reference;
        if gets_it && let Some(image) = release.images.get(name) {
            return Some(deployed_image(image));
        }
    }
    None
}

impl Inputs {
    /// Reads the Dockerfile and the ignore files of a build. Paths outside the project are recorded in `consent`, so
    /// that the user can be asked about them. `deployed` is the image that this build will replace.
    ///
    /// # Errors
    /// Fails with `build_failed` if a file is missing, or if there is no Dockerfile and none can be generated.
    pub(super) fn find(
        build: &Build,
        deployed: Option<DeployedImage>,
        consent: &Consent,
    ) -> Result<Self, Failure> {
        let declared_context = Path::new(&build.context);
        let mut context =
            consent.register_path(declared_context).map_err(|error| unreadable(declared_context, &error))?;

        // A Dockerfile may have an ignore file of its own, such as `Dockerfile.dockerignore`.
        let mut dockerfile_ignore_rules = None;
        let mut app_directory = context.clone();
        let mut notes = Vec::new();
        let dockerfile = if let Some(text) = &build.dockerfile_inline {
            refuse_settings(build, "`dockerfile_inline`")?;
            text.clone()
        } else {
            let name = build.dockerfile.as_deref().unwrap_or_else(|| default_dockerfile_name(&context));
            dockerfile_ignore_rules = read_optional(&context.join(format!("{name}.dockerignore")), consent)?;

            let path = context.join(name);
            // A build that names its language is generated although the context has a Dockerfile.
            let is_generated =
                build.dockerfile.is_none() && (build.language.is_some() || path.symlink_metadata().is_err());
            if is_generated {
                let settings = Settings { deployed, ..build.settings() };
                let generated = generate_dockerfile(consent, &build.context, &settings)
                    .map_err(|why| unreadable(&context, &why))?;

                // An app in a workspace is built from the root of that workspace.
                if let Some(root) = &generated.context {
                    let path = declared_context.join(root);
                    context = consent.register_path(&path).map_err(|error| unreadable(&path, &error))?;
                }
                notes.push(generated.summary());
                notes.extend(generated.notes);
                generated.dockerfile
            } else {
                refuse_settings(build, &path.display().to_string())?;
                app_directory = crate::files::parent(&path).to_owned();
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

        let mut own_rules = dockerfile_ignore_rules.clone();
        if own_rules.is_none() && !ignore_files.is_empty() {
            own_rules = Some(ignore_files.join("\n"));
        }
        let mut own_ignore_rules = own_rules.clone().unwrap_or_default();
        if dockerfile.starts_with(GENERATED_HEADER) {
            let member_rules = rules_of_member(&context, &app_directory, consent)?;
            dockerfile_ignore_rules = Some(rules_of_generated(&dockerfile, own_rules) + &member_rules);
            own_ignore_rules += &format!("\n{member_rules}");
        }
        Ok(Self {
            build: build.clone(),
            context,
            dockerfile,
            dockerfile_ignore_rules,
            context_ignore_rules,
            notes,
            own_ignore_rules,
            left_out: BTreeSet::new(),
        })
    }

    /// Keeps the private files of a working copy out of the build. Returns a note that lists them, if there are any.
    pub(super) fn leave_out_private_files(&mut self, is_preview: bool) -> Result<Option<String>, Failure> {
        let private = if self.dockerfile.starts_with(GENERATED_HEADER) {
            Private::AllFor(&self.dockerfile)
        } else if is_preview {
            Private::EnvFiles
        } else {
            return Ok(None);
        };

        let own = Ignored::parse(&self.own_ignore_rules);
        self.left_out = private_files::find(&self.context, private, &self.ignored(), &own)
            .map_err(|error| unreadable(&self.context, &error))?;
        Ok(private_files::note(&self.left_out, private))
    }

    fn ignored(&self) -> Ignored {
        Ignored::parse(self.dockerfile_ignore_rules.as_ref().unwrap_or(&self.context_ignore_rules))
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
        build_context::copy(&self.context, &copy, &self.ignored(), &self.left_out, consent).map_err(
            |error| {
                let what = format!("the context of the build cannot be copied: {error}");
                Failure::new(
                    Code::BuildFailed,
                    what,
                    "name what the build does not need in .dockerignore, or set TMPDIR for more room",
                )
            },
        )?;
        Ok(copy)
    }
}

/// The ignore rules of a generated Dockerfile, also of a saved one. The project's own rules may be written for another
/// Dockerfile, so they come after the rules that keep a laptop's secrets out.
fn rules_of_generated(dockerfile: &str, own_rules: Option<String>) -> String {
    match own_rules {
        Some(rules) => secrets_ignore(dockerfile) + rules.trim_end() + "\n",
        None => default_ignore(dockerfile),
    }
}

/// The rules of an app that is built from the root of its workspace, as rules for that root.
fn rules_of_member(context: &Path, app_directory: &Path, consent: &Consent) -> Result<String, Failure> {
    let path = app_directory.strip_prefix(context).unwrap_or(Path::new("")).to_string_lossy();
    let mut rules = String::new();
    if !path.is_empty() {
        for name in IGNORE_FILES {
            let text = read_optional(&app_directory.join(name), consent)?;
            rules += &ignore_rules_below(&path, &text.unwrap_or_default());
        }
    }
    Ok(rules)
}

/// Refuses the keys for a generated Dockerfile in a build that has this Dockerfile of its own.
fn refuse_settings(build: &Build, dockerfile: &str) -> Result<(), Failure> {
    let settings = build.settings();
    let Some(key) = SettingKey::ALL.into_iter().find(|key| settings.get(*key).is_some()) else {
        return Ok(());
    };
    let what = format!(
        "`image.build.{}` is only for a generated Dockerfile, and this build has {dockerfile}",
        key.name()
    );
    Err(Failure::new(Code::BuildFailed, what, "remove the key, and make the change in the Dockerfile"))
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

#[cfg(test)]
mod tests {
    use super::{GENERATED_HEADER, Inputs};
    use crate::{
        consent::{Consent, Grants},
        manifest::Build,
    };
    use std::fs;

    /// The ignore rules of a build in a folder with these files.
    fn rules_of(files: &[(&str, &str)], context: &str) -> String {
        let folder = tempfile::tempdir().expect("a folder");
        for (name, text) in files {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, text).expect("written");
        }

        let build = Build { context: context.to_owned(), ..Build::default() };
        let consent = Consent::new(folder.path(), &Grants::default());
        let inputs = Inputs::find(&build, None, &consent).expect("the project is recognised");
        inputs.dockerfile_ignore_rules.expect("rules for this Dockerfile")
    }

    #[test]
    fn own_ignore_file_does_not_let_variables_into_a_generated_image() {
        let saved = format!("{GENERATED_HEADER}\nFROM scratch");
        for files in [
            [("index.html", ""), (".dockerignore", "drafts\n")],
            [("index.html", ""), ("Dockerfile.dockerignore", "drafts")],
            [("Dockerfile", saved.as_str()), (".dockerignore", "drafts\n")],
        ] {
            assert_eq!(
                rules_of(&files, "."),
                "**/.env\n**/.env.*\n!**/.env.production\ndrafts\n",
                "{files:?}"
            );
        }
    }

    #[test]
    fn member_of_a_workspace_keeps_its_ignore_file() {
        let files = [
            ("package.json", r#"{"workspaces":["apps/*"]}"#),
            ("apps/web/package.json", r#"{"scripts":{"start":"node a.js"}}"#),
            ("apps/web/.dockerignore", "# Keys\n/keys\n!keys/public"),
        ];
        let rules = rules_of(&files, "apps/web");
        assert!(rules.ends_with("holdfast.toml\napps/web/keys\n!apps/web/keys/public\n"), "{rules}");
    }
}
