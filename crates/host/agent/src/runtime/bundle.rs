//! Prepares all that `runc` makes a container of: its user namespace, root file system, volumes, files and specification.
//!
//! The order matters. The user and the volumes are prepared from a view with the image's own ids. They decide which ids the
//! user namespace needs. Only with that namespace can the root and the volumes be mounted.

use super::{
    Parts, StartError,
    bind_mounts::{self, Access, Bind},
    disk_and_pid_shares::Shares,
    exit_reason,
    files::{self, HostIds, StagedFolder},
    folders,
    layer::{self, Adoptions},
    oci_spec::{self, SpecInput},
    secrets_file::{self, SecretsFile},
    user::{self, Identity},
    user_namespaces::{self, UserNamespaces},
};
use holdfast_agent_host::{
    cgroup::Cgroups,
    cleanup::remove_tree,
    paths::{AgentPaths, InstancePaths, Lifetime},
    preflight::Tools,
    started::Started,
    user_namespace::{MountAccess, UserNamespace},
};
use holdfast_agent_images::{UnpackedImage, rootfs};
use holdfast_guest::shared::{program_check, programs, seed::Seed};
use holdfast_types::{
    InstanceId, VolumeId,
    plan::{InstanceSpec, Reason},
};
use serde_json::Value;
use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

/// Makes the specification of a container from that of its app and from the app's user. May block.
pub(super) trait Wrap: FnOnce(Value, &Identity) -> Result<Value, StartError> + Send + 'static {}
impl<F: FnOnce(Value, &Identity) -> Result<Value, StartError> + Send + 'static> Wrap for F {}

/// What the instance of a database needs beyond its specification. Both functions ignore other instances.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DatabaseSetup {
    /// Adds files and variables, after the secrets are filled in. The second argument is [`Parts::moved_from`].
    pub(crate) complete: fn(&mut InstanceSpec, Option<VolumeId>),
    /// Returns the rules for `nft` in the network namespace of the instance, if it needs any.
    pub(crate) isolation_rules: fn(&InstanceSpec) -> Option<String>,
}

/// What a bundle needs of its host.
pub(super) struct Host<'a> {
    pub(super) tools: &'a Tools,
    pub(super) paths: &'a AgentPaths,
    pub(super) cgroups: &'a Cgroups,
    pub(super) shares: &'a Shares,
    pub(super) user_namespaces: &'a UserNamespaces,
    pub(super) max_open_files: u64,
    pub(super) database_setup: DatabaseSetup,
}

/// A bundle that is ready for the runtime.
pub(super) struct Bundle {
    /// See [`super::Created::is_complete`].
    pub(super) is_complete: bool,
    /// It must exist until the runtime has joined it.
    pub(super) namespace: Option<UserNamespace>,
    pub(super) ids: HostIds,
}

/// Where the runtime finds the directories that it mounts.
struct Sources {
    root: PathBuf,
    volumes: Vec<Bind>,
    folders: Vec<StagedFolder>,
    config: Option<PathBuf>,
}

impl Host<'_> {
    /// Writes the OCI bundle of an instance and mounts its root file system. `wrap` may change the generated
    /// `config.json` before it is written. Blocks on the disk.
    pub(super) fn write_bundle(
        &self,
        id: InstanceId,
        parts: Parts,
        wrap: impl Wrap,
    ) -> Result<Bundle, StartError> {
        let Parts {
            reservation,
            spec,
            image,
            layers,
            secrets,
            config,
            mut volumes,
            access,
            keep,
            sources: layer_sources,
            moved_from,
            network,
            on_prepared,
        } = parts;
        if spec.memory > reservation.memory() {
            let message = format!(
                "its cap of {} is more than the {} that are reserved",
                spec.memory,
                reservation.memory()
            );
            return Err(StartError::new(Reason::RuntimeFailed, &message));
        }

        let spec = &*spec;
        let image = &*image;
        let paths = self.paths.instance(id);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&paths.dir).map_err(root_failed)?;

        // The effective specification adds the host's limits, the expanded variables, and a database's files.
        let lifetime = if keep.is_some() { Lifetime::Instance } else { Lifetime::OneRun };
        let mut effective_spec =
            self.shares.admit(id, spec, &paths, self.cgroups, lifetime).map_err(root_failed)?;
        let view = rootfs::view(&paths, &image.layers).map_err(root_failed)?;
        let identity = user::of_instance(&view.root, spec, &image.config)?;
        expand(&mut effective_spec, image, secrets.as_ref())?;
        (self.database_setup.complete)(&mut effective_spec, moved_from);

        let wanted_volume_count = volumes.len().max(spec.volumes.len());
        folders::check(spec, &layers)?;

        // Only a container needs its volumes prepared and a user namespace. A microVM handles both inside the guest.
        let mut namespace = None;
        let mut writable = Vec::new();
        let mut lacks_adopted_files = false;
        if spec.microvm.is_none() {
            let (shared, exclusive) = volumes.into_iter().partition(|bind| bind.mount.sharing.is_some());
            let mut seeds = folders::seeds(&effective_spec, &layers);
            for mount in &spec.volumes {
                if layer::adopted(mount, spec, image).is_some_and(|adopted| adopted.shows_image) {
                    seeds.insert(mount.path.clone(), Seed::EMPTY);
                    lacks_adopted_files = access == Access::Waiting;
                }
            }
            volumes = bind_mounts::prepare(exclusive, &seeds, access, &view.root, spec, &identity)?;
            volumes.extend(bind_mounts::shared::prepare(
                shared, &seeds, access, &view.root, &paths, spec, &identity,
            )?);

            if access != Access::Waiting {
                writable.clone_from(&volumes);
            }
            let adoptions = Adoptions { paths: &paths, spec, image, volumes: &writable };
            adoptions.begin_run(keep.unwrap_or_default(), &layer_sources, &view.root)?;

            let variables = oci_spec::environment(id, &effective_spec, &image.config);
            let wanted =
                user_namespaces::wanted_ids(&identity, &volumes, &variables, spec, image, &view.root);
            namespace = self.user_namespaces.create(spec.env_id, &paths, wanted)?;
        }

        // A guest writes to a disk of its own, and not to this root.
        let root_lifetime = if spec.microvm.is_none() { lifetime } else { Lifetime::OneRun };
        rootfs::mount(&paths, &image.layers, namespace.as_ref(), root_lifetime).map_err(root_failed)?;
        let ids = HostIds::new(&identity, namespace.as_ref().map(UserNamespace::map));
        let staged = files::prepare(&paths, &effective_spec, secrets.as_ref(), ids)?;
        let folders = files::prepare_folders(&paths, spec, &layers, ids)?;
        let mut sources = Sources { root: paths.root.clone(), volumes, folders, config };
        let staged_mounts = match &namespace {
            Some(namespace) => self.stage(id, &mut sources, namespace),
            None => stage_adopted(&paths, &mut sources.volumes[..writable.len()]),
        };
        staged_mounts.map_err(|error| StartError::io("its mounts", &error))?;
        Adoptions { paths: &paths, spec, image, volumes: &writable }.show(
            &sources.volumes,
            &view.root,
            ids,
        )?;

        let input = SpecInput {
            id,
            spec: &effective_spec,
            image: &image.config,
            identity: &identity,
            namespace: namespace.as_ref(),
            root: &sources.root,
            files: &paths.bundle,
            secrets: secrets.is_some().then(|| files::source(&paths, secrets_file::FILES)),
            staged: &staged,
            folders: &sources.folders,
            volumes: &sources.volumes,
            cgroup: self.cgroups.path(id),
            features: self.cgroups.features(),
            config: sources.config,
            init: self.needs_init(id, spec, image)?.then_some(&self.tools.init),
            max_open_files: self.max_open_files,
            is_job: reservation.is_of_job(),
        };
        let oci_config =
            oci_spec::render(&input).map_err(|error| StartError::new(Reason::CommandInvalid, &error))?;

        let started = Started {
            spec: spec.clone(),
            stop_signal: image.config.stop_signal.clone(),
            replaced: replaced(spec, image).to_vec(),
        };
        write_files(&paths, &started, oci_spec::etc_files(id, spec, network), ids).map_err(files_failed)?;
        on_prepared(&paths).map_err(files_failed)?;
        let wrapped = wrap(oci_config, &identity)?.to_string();
        files::write_config(&paths, spec, &wrapped).map_err(files_failed)?;

        // The preparation above leaves out each volume that cannot be used yet.
        let is_complete = sources.volumes.len() >= wanted_volume_count && !lacks_adopted_files;
        Ok(Bundle { is_complete, namespace, ids })
    }

    /// Replaces each source by a mount that serves a container in this namespace.
    fn stage(&self, id: InstanceId, sources: &mut Sources, namespace: &UserNamespace) -> io::Result<()> {
        let own = self.paths.instance(id);
        for (index, bind) in sources.volumes.iter_mut().enumerate() {
            bind.source = user_namespaces::stage(namespace, &own, &bind.source, &format!("volume-{index}"))?;
        }
        for (index, folder) in sources.folders.iter_mut().filter(|folder| folder.is_layer).enumerate() {
            let target = own.staged_mounts.join(format!("folder-{index}"));
            fs::create_dir_all(&target)?;
            namespace.mount_idmapped(&folder.source, &target, MountAccess::ReadOnly)?;
            folder.source = target;
        }
        if let Some(config) = &mut sources.config {
            *config = user_namespaces::stage(namespace, &own, config, "config")?;
        }
        sources.root = self.paths.exposed_root(id);
        user_namespaces::expose_root(&own, &sources.root, namespace.map())
    }

    /// Whether process 1 of an instance is an init. Then its program is checked here: an init reports a program that
    /// cannot run only in the log.
    fn needs_init(
        &self,
        id: InstanceId,
        spec: &InstanceSpec,
        image: &UnpackedImage,
    ) -> Result<bool, StartError> {
        let command = oci_spec::command(spec, &image.config)
            .map_err(|error| StartError::new(Reason::CommandInvalid, &error))?;

        // The init may have been removed from the host. Its instances then run without one and have a note about it.
        let has_init = spec.init && !programs::is_init(&command[0]) && self.tools.init.exists();

        // In a container without an init, `runc` checks the program. The client of an attached run sees the init's
        // report itself, and gets the exit code that a shell would give.
        let is_checked_by_runc = !has_init && spec.microvm.is_none();
        if is_checked_by_runc || spec.attached().is_some() {
            return Ok(has_init);
        }

        let env = oci_spec::environment(id, spec, &image.config);
        let path = env.get("PATH").map_or("", String::as_str);
        let cwd = Path::new(oci_spec::working_dir(spec, &image.config));
        if folders::may_have_program(spec, &command[0], cwd, path) {
            return Ok(has_init);
        }
        program_check::check(&self.paths.instance(id).root, &command[0], cwd, path).map_err(|error| {
            let hint = exit_reason::replaces(replaced(spec, image)).unwrap_or_default();
            StartError::new(Reason::CommandInvalid, &format!("{error}{hint}"))
        })?;
        Ok(has_init)
    }
}

/// Replaces the source of each adopted volume by a mount that only this container gets, as a user namespace does anyway.
fn stage_adopted(own: &InstancePaths, volumes: &mut [Bind]) -> io::Result<()> {
    for (index, bind) in volumes.iter_mut().enumerate().filter(|(_, bind)| bind.mount.adopted.is_some()) {
        let target = own.staged_mounts.join(format!("volume-{index}"));
        fs::create_dir_all(&target)?;
        rustix::mount::mount_bind(&bind.source, &target)?;
        rustix::mount::mount_change(&target, rustix::mount::MountPropagationFlags::PRIVATE)?;
        bind.source = target;
    }
    Ok(())
}

fn root_failed(error: io::Error) -> StartError {
    StartError::io("its root", &error)
}

fn files_failed(error: io::Error) -> StartError {
    StartError::io("its files", &error)
}

/// Makes the directory of the bundle anew, with the container's files in `/etc`, and stores what the run starts with.
fn write_files(
    own: &InstancePaths,
    started: &Started,
    etc: [(&str, String); 3],
    ids: HostIds,
) -> io::Result<()> {
    remove_tree(&own.bundle)?;
    fs::DirBuilder::new().mode(0o700).create(&own.bundle)?;
    for (name, text) in etc {
        let path = own.bundle.join(name);
        fs::write(&path, text)?;
        chown(&path, Some(ids.root), Some(ids.root))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644))?;
    }
    fs::write(&own.spec, serde_json::to_vec(started)?)
}

/// Puts the values of its secrets into a specification.
fn expand(
    spec: &mut InstanceSpec,
    image: &UnpackedImage,
    secrets: Option<&SecretsFile>,
) -> Result<(), StartError> {
    let Some(secrets) = secrets else {
        return if spec.secret_names.is_empty() {
            Ok(())
        } else {
            Err(files::failed(&"the secrets are missing"))
        };
    };

    let declared_program = program(spec, image);
    secrets.expand(spec).map_err(|error| files::failed(&error))?;

    // Errors of the runtime name the program, so they would show the secret.
    if program(spec, image) != declared_program {
        return Err(StartError::new(Reason::CommandInvalid, &"the name of the program cannot hold a secret"));
    }
    Ok(())
}

/// The first word of the command that an instance runs.
fn program(spec: &InstanceSpec, image: &UnpackedImage) -> Option<String> {
    let mut command = oci_spec::command(spec, &image.config).ok()?;
    Some(command.swap_remove(0))
}

/// The entry point of the image, if the command of the manifest replaces it.
fn replaced<'a>(spec: &InstanceSpec, image: &'a UnpackedImage) -> &'a [String] {
    if spec.command.is_empty() { &[] } else { &image.config.entrypoint }
}
