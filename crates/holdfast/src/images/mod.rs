//! Sends images from this machine to the cluster: what a manifest builds, `local:NAME`, and `oci:PATH`.
//!
//! ```text
//!   build ─► engine ─ export ─┐
//!                      oci: ──┴─► a configuration and layers ─ what the cluster lacks ─► holdfast.internal/ORG/APP@sha256:…
//! ```
//!
//! Without an engine, `remote` has the cluster build, where `builder` takes the same way.
//!
//! [`Sources::find`] comes first. It notes all that needs the user's consent, and neither builds nor sends.

mod agent_link;
mod base_images;
mod build_args;
mod build_context;
mod build_engine;
mod build_inputs;
mod build_output;
mod build_secrets;
mod buildah_syntax;
#[cfg(feature = "roles")]
pub mod builder;
pub mod built_release;
mod built_stages;
mod file_sync;
mod folder_layers;
mod layers;
mod mount_flag;
mod private_files;
mod push;
mod remote;

use crate::{
    consent::{Consent, Thing},
    context::{Context, EnvironmentName},
    failure::Failure,
    manifest::{LOCAL, Loaded, absolute_reference},
};
use build_args::BuildValues;
use build_engine::Engine;
use build_inputs::{Inputs, deployed_image_of};
use holdfast_api::{ApplyRequest, ClientError, Code, builds::BuildRequest, routes};
use holdfast_oci::{FetchError, ImageConfig, Login, Platform, Reference, RegistryAccess, Trust};
use holdfast_types::{
    Digest, Name,
    manifest::Manifest,
    registry::{CLUSTER_REGISTRY, Repository},
};
use push::{Blob, Registry, Target};
use std::{
    collections::BTreeMap,
    net::{IpAddr, UdpSocket},
    path::{Path, PathBuf},
};

/// Where the images of a manifest are.
pub struct Sources {
    /// By the reference in the manifest.
    images: BTreeMap<String, Source>,
    /// The layouts with absolute paths that this machine has too, and that would be sent if they were allowed.
    unsent: Vec<Thing>,
    /// The folders that are sent as layers.
    folders: folder_layers::Layers,
}

/// Where one image is.
enum Source {
    /// The cluster finds the image by this reference.
    Cluster(String),
    /// In an OCI layout on this machine.
    Layout {
        reference: String,
        dir: PathBuf,
    },
    /// In the container engine, under this name.
    Engine(String),
    Build(Box<Inputs>, Builder),
}

/// What builds an image.
#[derive(Clone)]
enum Builder {
    /// This engine if one was found, with these values of `--secret`.
    Local(Result<Engine, Failure>, Vec<String>),
    Cluster,
}

/// Chooses what builds an image. The cluster does if the user wants that, or if it can and this machine cannot: because
/// it has no engine, another architecture than the hosts, too old an engine, or no value for a secret.
async fn choose_builder(
    context: &Context,
    app: &Name,
    inputs: &Inputs,
    consent: &Consent,
) -> Result<Builder, Failure> {
    for note in build_secrets::check_mounts(&inputs.dockerfile, &inputs.build)? {
        // The note quotes a Dockerfile, which may be a link to a file that the user has not allowed yet.
        if consent.missing().is_empty() {
            context.form.note(&format!("note: {note}"));
        }
    }
    if context.builds_remotely {
        return Ok(Builder::Cluster);
    }

    let engine = Engine::for_builds();
    let mut local_check = build_secrets::check_shell(&inputs.build);
    if let Ok(engine) = &engine {
        local_check = local_check.and_then(|()| engine.check_dockerfile(inputs));
    }

    // If this read fails, so does sending the image, which reports the error.
    if !Engine::is_chosen()
        && let Ok(cluster) = context.client.read(routes::PUSHED_IMAGES, &[&context.org, app]).await
        && cluster.can_build
    {
        if engine.is_err() || cluster.architecture != Platform::host().architecture {
            return Ok(Builder::Cluster);
        }

        // The cluster cannot read a secret from a file of this machine.
        let has_secret_file = inputs.build.variables().count() < inputs.build.secrets.len();
        if !has_secret_file && let Err(obstacle) = &local_check {
            let why = obstacle.problem.detail.lines().next().unwrap_or_default();
            context
                .form
                .note(&format!("note: the cluster builds {}, because on this machine: {why}", inputs.name()));
            return Ok(Builder::Cluster);
        }
    }

    // If no engine is installed, `Builder::Local` keeps the error, and `send` reports it.
    local_check?;
    if let Ok(engine) = &engine {
        engine.register_base_images(inputs, consent);
    }
    Ok(Builder::Local(engine, inputs.local_secrets(consent)?))
}

/// Checks, without a server, that each build of a manifest has a Dockerfile or can get a generated one.
///
/// # Errors
/// As for [`Sources::find`].
pub fn check_builds(loaded: &Loaded) -> Result<(), Failure> {
    for (_, reference) in loaded.manifest.images() {
        if let Some(build) = loaded.builds.get(reference) {
            let deployed = None;
            Inputs::find(build, deployed, &loaded.consent)?;
        }
    }
    Ok(())
}

impl Sources {
    /// Determines where each image of a manifest comes from. Anything outside the project that an image needs is
    /// recorded in `loaded.consent`, so that the user can be asked about it.
    ///
    /// # Errors
    /// Fails with `build_failed` if a build lacks a file or a variable.
    pub async fn find(context: &Context, loaded: &Loaded) -> Result<Self, Failure> {
        let consent: &Consent = &loaded.consent;
        let folders = folder_layers::Layers::find(&loaded.manifest, consent)?;
        let mut sources = Self { images: BTreeMap::new(), unsent: Vec::new(), folders };

        let has_builds =
            loaded.manifest.images().any(|(_, reference)| loaded.builds.get(reference).is_some());
        let release =
            if has_builds { built_release::read(context, &loaded.manifest.app).await? } else { None };
        if release.as_ref().is_some_and(|release| release.lacks_image) {
            context.form.note(built_release::LACKS_IMAGE);
        }

        for (_, reference) in loaded.manifest.images() {
            if sources.images.contains_key(reference) {
                continue;
            }

            let source = if let Some(build) = loaded.builds.get(reference) {
                let deployed = deployed_image_of(release.as_ref(), &loaded.manifest, reference);
                let inputs = Inputs::find(build, deployed, consent)?;
                let builder = choose_builder(context, &loaded.manifest.app, &inputs, consent).await?;
                Source::Build(Box::new(inputs), builder)
            } else {
                let source = Source::of_reference(context, reference, &loaded.home);
                sources.with_consent(reference, source, consent)
            };
            sources.images.insert(reference.to_owned(), source);
        }
        Ok(sources)
    }

    /// Notes what an image that is not built needs. An absolute path that is not allowed means the server's disk.
    fn with_consent(&mut self, written: &str, source: Source, consent: &Consent) -> Source {
        match &source {
            Source::Engine(name) => consent.want(Thing::Image(name.clone())),
            Source::Layout { reference, dir } => {
                // A layout that does not exist is reported when it is sent.
                let Ok(layout) = dir.canonicalize().map(Thing::Path) else { return source };
                if reference == written && !consent.allows(&layout) {
                    self.unsent.push(layout);
                    return Source::Cluster(reference.clone());
                }
                consent.want(layout);
            }
            Source::Cluster(_) | Source::Build(..) => {}
        }
        source
    }

    /// Keeps the private files of the working copy out of the builds, and returns a note for each that has some.
    ///
    /// # Errors
    /// The context of a build cannot be read.
    pub fn leave_out_private_files(&mut self, is_preview: bool) -> Result<Vec<String>, Failure> {
        let mut notes = Vec::new();
        for source in self.images.values_mut() {
            if let Source::Build(inputs, _) = source {
                notes.extend(inputs.leave_out_private_files(is_preview)?);
            }
        }
        notes.dedup();
        Ok(notes)
    }

    /// What was recognised and assumed for the builds that have no Dockerfile.
    pub fn notes_of_generated_builds(&self) -> Vec<&str> {
        let mut notes = Vec::new();
        for source in self.images.values() {
            if let Source::Build(inputs, _) = source {
                notes.extend(inputs.notes.iter().map(String::as_str));
            }
        }
        notes
    }

    /// The flags with which the layouts that the server is left to find on its own disk are sent from this machine.
    pub fn flags_to_send(&self) -> Option<String> {
        let flags: Vec<String> = self.unsent.iter().map(Thing::flag).collect();
        (!flags.is_empty()).then(|| flags.join(" "))
    }

    /// Sends the images that are on this machine, and returns the manifest with their references in the cluster.
    ///
    /// # Errors
    /// A build or an upload has failed.
    ///
    /// # Panics
    /// The project lacks consent for something.
    pub async fn send_all(
        &self,
        context: &Context,
        loaded: Loaded,
        request: &BuildRequest,
    ) -> Result<Manifest, Failure> {
        let Loaded { mut manifest, home, consent, .. } = loaded;
        assert!(consent.missing().is_empty(), "consent is settled before anything is built or sent");
        for layout in &self.unsent {
            let note = format!("note: {layout} is read on the server; {} sends it from here", layout.flag());
            context.form.note(&crate::output::plain(&note));
        }

        let mut references_in_cluster = BTreeMap::new();
        for (reference, source) in &self.images {
            let with_values = source.with_values(context, &manifest, reference, &consent).await?;
            let source = with_values.as_ref().unwrap_or(source);
            let in_cluster = source.send(context, &manifest.app, &consent, request).await?;
            references_in_cluster.insert(reference.clone(), in_cluster);
        }

        replace_reference(&mut manifest.image.reference, &references_in_cluster, &home);
        for image in manifest.workloads_mut().filter_map(|(_, workload)| workload.image.as_mut()) {
            replace_reference(image, &references_in_cluster, &home);
        }

        if !self.folders.is_empty() {
            let repository = Repository { org: context.org.clone(), app: manifest.app.clone() };
            let target = target_of(context, &repository).await?;
            self.folders.send(&target, &mut manifest, &consent).await?;
        }
        Ok(manifest)
    }
}

/// Replaces a reference of a manifest in `home` by the one with which the cluster finds the image.
fn replace_reference(reference: &mut String, in_cluster: &BTreeMap<String, String>, home: &Path) {
    *reference = match in_cluster.get(reference) {
        Some(replacement) => replacement.clone(),
        None => absolute_reference(reference, home),
    };
}

/// The reference by which the cluster finds an image that the user has typed, which is consent. The image is sent first
/// if it is on this machine.
pub async fn send_typed(context: &Context, app: &Name, reference: &str) -> Result<String, Failure> {
    let here = Path::new(".");
    let consent = Consent::new(here, &crate::consent::Grants::default());
    Source::of_reference(context, reference, here)
        .send(context, app, &consent, &BuildRequest { expires: None })
        .await
}

impl Source {
    /// The source of a reference whose relative path begins in `home`.
    fn of_reference(context: &Context, reference: &str, home: &Path) -> Self {
        if let Some(name) = reference.strip_prefix(LOCAL) {
            return Self::Engine(name.to_owned());
        }
        let absolute = absolute_reference(reference, home);
        match absolute.parse::<Reference>() {
            // An absolute path may mean the disks of the server and the hosts.
            Ok(Reference::Layout(layout))
                if absolute != reference || (layout.path.exists() && !is_server_here(context)) =>
            {
                Self::Layout { reference: absolute, dir: layout.path }
            }
            _ => Self::Cluster(as_cluster_names_it(context, absolute)),
        }
    }

    /// This build with the URL and the variables of its app; none if it is no build, or has no use for them.
    async fn with_values(
        &self,
        context: &Context,
        manifest: &Manifest,
        reference: &str,
        consent: &Consent,
    ) -> Result<Option<Self>, Failure> {
        let Self::Build(inputs, builder) = self else { return Ok(None) };
        if !build_args::takes_values(inputs) {
            return Ok(None);
        }

        let secrets =
            context.client.read(routes::SECRETS, &[&context.org, &manifest.app, &context.env]).await;
        let rows = or_empty(secrets.map(|status| status.variables))?;
        let variables = rows.into_iter().map(|row| (row.name, row.value)).collect();

        let request = ApplyRequest::new(context.env.clone(), manifest.clone());
        let urls = or_empty(context.client.post(routes::ROUTE_URLS, &[&context.org], &request).await)?;

        let values = BuildValues { manifest, reference, variables: &variables, urls: &urls };
        let with_values = values.give_to(Inputs::clone(inputs))?;
        if let Builder::Local(Ok(engine), _) = builder {
            check_further_base_images(*engine, inputs, &with_values, consent)?;
        }
        Ok(Some(Self::Build(Box::new(with_values), builder.clone())))
    }

    /// Makes this image available to the cluster, and returns the reference by which the cluster can pull it. Depending
    /// on its source, the image is built or uploaded first.
    async fn send(
        &self,
        context: &Context,
        app: &Name,
        consent: &Consent,
        request: &BuildRequest,
    ) -> Result<String, Failure> {
        let repository = Repository { org: context.org.clone(), app: app.clone() };
        let digest = match self {
            Self::Cluster(reference) => return Ok(reference.clone()),
            Self::Layout { reference, dir } => {
                let target = target_of(context, &repository).await?;
                send_layout(&target, reference, dir).await?
            }
            Self::Engine(name) => {
                let target = target_of(context, &repository).await?;
                layers::send(&target, Engine::with_image(name)?, name, None).await?
            }
            Self::Build(inputs, builder) => {
                let env =
                    EnvironmentName { org: context.org.clone(), app: app.clone(), env: context.env.clone() };
                match builder {
                    Builder::Cluster => remote::build(context, &env, request, inputs, consent).await?,
                    Builder::Local(engine_or_error, secrets) => {
                        let target = target_of(context, &repository).await?;
                        let engine = engine_or_error.clone()?;
                        let name = engine.build(&target, inputs, secrets, consent)?;
                        let labels = layers::BuildLabels {
                            declared: &inputs.build.labels,
                            dockerfile: &inputs.dockerfile,
                        };
                        layers::send(&target, engine, &name, Some(labels)).await?
                    }
                }
            }
        };
        Ok(repository.reference(&digest))
    }
}

/// A variable can name a base image, and the user was asked for consent before the variables were known.
fn check_further_base_images(
    engine: Engine,
    before: &Inputs,
    after: &Inputs,
    consent: &Consent,
) -> Result<(), Failure> {
    if engine.base_image_names(after) == engine.base_image_names(before) {
        return Ok(());
    }

    engine.register_base_images(after, consent);
    match consent.missing().first() {
        None => Ok(()),
        Some(image) => Err(Failure::new(
            Code::ConfirmationRequired,
            crate::output::plain(&format!(
                "a variable makes the build read {}, which needs your consent",
                image.description()
            )),
            crate::output::plain(&format!("to allow that, run the command again with {}", image.flag())),
        )),
    }
}

/// Treats an answer that is missing or forbidden as empty. The apply creates the environment, or says which role is missing.
fn or_empty<T: Default>(response: Result<T, ClientError>) -> Result<T, Failure> {
    match response {
        Err(error) if matches!(error.code(), Some(Code::NotFound | Code::Forbidden)) => Ok(T::default()),
        response => response.map_err(Failure::of_read),
    }
}

/// Asks the server for the architecture of its hosts.
async fn target_of<'a>(context: &'a Context, repository: &Repository) -> Result<Target<'a>, Failure> {
    let pushed = context.client.read(routes::PUSHED_IMAGES, &[&repository.org, &repository.app]).await;
    let architecture = pushed.map_err(Failure::of_read)?.architecture;
    let platform = Platform { os: "linux".to_owned(), architecture };
    Ok(Target {
        registry: Registry::Server(&context.client),
        form: context.form,
        repository: repository.clone(),
        platform,
    })
}

/// Whether the server's URL has an address of this machine.
fn is_server_here(context: &Context) -> bool {
    if context.client.is_local() {
        return true;
    }

    let url = reqwest::Url::parse(&context.client.server()).ok();
    let address = url.and_then(|url| url.host_str()?.trim_matches(['[', ']']).parse::<IpAddr>().ok());
    // A socket can be bound only to an address that this machine has.
    address.is_some_and(|address| UdpSocket::bind((address, 0)).is_ok())
}

/// `SERVER/ORG/APP:TAG`, as it was given to `docker push`, is an image in the cluster.
fn as_cluster_names_it(context: &Context, reference: String) -> String {
    match reference.split_once('/') {
        Some((registry, path)) if is_server_of_cluster(context, registry) => {
            format!("{CLUSTER_REGISTRY}/{path}")
        }
        _ => reference,
    }
}

/// Whether `address`, a host with or without a port, is that of a named or an announced server.
fn is_server_of_cluster(context: &Context, address: &str) -> bool {
    let named = context.servers();
    let announced = context.client.learned().unwrap_or_default();
    let mut urls = named.split(',').chain(announced.iter().map(String::as_str));
    urls.any(|url| address_of(url) == Some(address))
}

fn address_of(url: &str) -> Option<&str> {
    let (_scheme, rest) = url.split_once("://")?;
    rest.split(['/', '#']).next()
}

/// Sends the image of an OCI layout as it is, so it keeps its digest.
async fn send_layout(target: &Target<'_>, reference: &str, dir: &Path) -> Result<Digest, Failure> {
    let registries = holdfast_egress::Policy::default().into();
    let access = RegistryAccess { registries: &registries, trust: Trust::Trusted, login: Login::None };
    let image =
        holdfast_oci::resolve(reference, None, &target.platform, access).await.map_err(unreadable_layout)?;
    let (manifest, bytes) = image.source.manifest(&image.pinned.digest).await.map_err(unreadable_layout)?;
    let config = image.source.document(&manifest.config).await.map_err(unreadable_layout)?;
    check(target, reference, &config, manifest.layers.len())?;

    let mut blobs = Vec::new();
    for descriptor in manifest.layers.into_iter().chain([manifest.config]) {
        let path = blob_in(dir, &descriptor.digest)?;
        blobs.push(Blob { descriptor, path });
    }
    target.push(&blobs, bytes).await
}

fn unreadable_layout(error: FetchError) -> Failure {
    let is_missing = matches!(error, FetchError::NotFound { .. });
    let code = if is_missing { Code::ImageNotFound } else { Code::ImageInvalid };
    Failure::from(holdfast_api::Problem::new(code, error.to_string()))
}

/// The real path of a blob. A link in a stranger's layout must not send other files of this machine.
fn blob_in(layout: &Path, digest: &Digest) -> Result<PathBuf, Failure> {
    let path = layout.join("blobs/sha256").join(digest.hex());
    let real_layout = layout.canonicalize().map_err(|error| invalid_blob(&path, error))?;
    let real = path.canonicalize().map_err(|error| invalid_blob(&path, error))?;

    // A layout may be the project's own folder, so a blob must be among the blobs.
    if !real.starts_with(real_layout.join("blobs")) {
        let why = format!("it is a link that leads out of the layout's blobs, to {}", real.display());
        return Err(invalid_blob(&path, why));
    }
    Ok(real)
}

fn invalid_blob(path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::new(Code::ImageInvalid, format!("{}: {why}", path.display()), "copy the layout with cp -rL")
}

/// Refuses an image that the hosts cannot run, before it is sent.
fn check(target: &Target<'_>, name: &str, config: &[u8], layers: usize) -> Result<ImageConfig, Failure> {
    ImageConfig::parse(config, layers, &target.platform).map_err(|why| {
        Failure::new(
            Code::ImageInvalid,
            format!("{name} cannot be used: {why}"),
            "image.build builds for the hosts",
        )
    })
}
