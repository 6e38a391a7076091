//! What a service mounts: files, directories in memory, and what becomes a volume.

mod folders;

pub(crate) use folders::VolumeFolders;

use crate::yaml::ValueProblem;
use crate::{
    Entry, Translator,
    bound_volumes::{BoundFolder, copy_advice},
    name_of,
    passwords::{has_word, is_password_name, reference, secret_name},
    pasted,
    project::{Project, inside, text_of},
    toml_tree::{Key, Toml},
    translated_service::{Mount, Service, Source},
    untranslated_keys::POWER,
    value_syntax,
    volume_names::volume_name,
    yaml::{At, Node, Value},
};
use holdfast_dockerfile::resolve;
use holdfast_types::{Name, secret_reference};

/// A path with such an ending is that of a file.
const FILE_ENDINGS: &str = "conf cnf cfg ini yml yaml json toml xml env sql txt properties pem crt key db sqlite hcl template py js rb php sh html";
/// Paths of the host that give power over it.
const SYSTEM_PATHS: [&str; 8] =
    ["/dev", "/proc", "/sys", "/run", "/var/run", "/var/lib/docker", "/lib/modules", "/var/log"];

/// An item of `volumes`, in its long form.
struct Item {
    node: Node,
    /// The service that declares it.
    owner: Name,
    source: String,
    target: String,
    is_read_only: bool,
    /// The name of the volume that the item names, if `source` is the folder which that volume binds.
    bound_volume: Option<String>,
}

/// A service whose `volumes` are mounted: one in `volumes_from`, or the service itself.
struct MountOwner<'p> {
    name: Name,
    node: &'p Node,
    /// Whether all of its mounts become read-only.
    is_read_only: bool,
}

/// A file of the project's folder that is sent with the manifest.
struct ProjectFile {
    path: String,
    text: String,
    is_executable: bool,
}

/// The files, the folders and the directories in memory of one service.
#[derive(Default)]
struct Extras {
    files: Vec<(String, Key)>,
    tmpfs: Vec<(String, Toml)>,
    /// The paths of the files that are mounted by themselves, and not as a part of a folder.
    single_files: Vec<(String, At)>,
    folders: Vec<Key>,
    /// The paths of the service's writable mounts.
    writable_targets: Vec<String>,
    /// The paths of the folders that fill volumes.
    volume_targets: Vec<String>,
    /// How many files of its folders are in the manifest.
    listed_files: usize,
    /// The size of those files, in bytes.
    listed_bytes: usize,
}

impl Extras {
    /// A later file replaces an earlier one.
    fn add_file(&mut self, at: &At, target: &str, content: (&str, Toml), is_executable: bool) {
        let mut table = vec![("path", Toml::text(target)), content];
        if is_executable {
            table.push(("executable", Toml::raw(true)));
        }

        self.files.retain(|(path, _)| path != target);
        self.single_files.push((target.to_owned(), at.clone()));
        self.files.push((target.to_owned(), Key::new("", Toml::table(table), at)));
    }
}

/// The rest of a path that is this directory or below it.
pub(crate) fn path_below<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    let is_outside = path == ".." || path.starts_with("../");
    if directory == "." && path != "." && !is_outside {
        return Some(path);
    }

    let rest = path.strip_prefix(directory)?;
    if rest.is_empty() { Some("") } else { rest.strip_prefix('/') }
}

fn last_part(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn has_ending(list: &str, path: &str) -> bool {
    last_part(path).rsplit_once('.').is_some_and(|(_, ending)| has_word(list, ending))
}

fn absolute(path: &str) -> String {
    format!("/{}", inside("", path.trim_start_matches('/')).unwrap_or_default())
}

/// Whether a `mode` lets the owner run a file. An unquoted one has become a decimal number.
fn is_executable(node: &Node) -> bool {
    let Some(mode) = node.text_of("mode") else { return false };
    let radix = if mode.starts_with('0') { 8 } else { 10 };
    u32::from_str_radix(mode, radix).is_ok_and(|mode| mode & 0o100 != 0)
}

impl Translator<'_> {
    /// Translates the keys `volumes`, `volumes_from`, `tmpfs`, `configs` and `secrets` of a service.
    ///
    /// `context` is the service's build context, or `None` if its image is not built from the project.
    pub(crate) fn translate_mounts(
        &mut self,
        project: &Project,
        node: &Node,
        context: Option<&str>,
        service: &mut Service,
    ) {
        let mut items = self.volume_items(project, node, &service.name);

        // `extras` collects the mounts that are not volumes: files, folders and tmpfs directories.
        let mut extras = Extras::default();
        for item in &items {
            let is_tmpfs = item.node.text_of("type") == Some("tmpfs");
            if !item.is_read_only && !is_tmpfs {
                extras.writable_targets.push(item.target.clone());
            }
        }

        // Handle shallow targets first. As in Compose, a deeper mount then replaces that part of the outer mount.
        items.sort_by_key(|item| item.target.matches('/').count());
        for item in items {
            if !item.is_read_only {
                service.writable_targets.insert(item.target.clone(), item.node.at.clone());
            }
            if let Some(mount) = self.volume_mount(project, item, context, &mut extras) {
                service.mounts.push(mount);
            }
        }

        // An entry of `tmpfs` looks like `/path` or `/path:size=64m,mode=1777`.
        for item in node.items_of("tmpfs") {
            let text = self.plain_text(item).unwrap_or_default();
            let (path, options) = text.split_once(':').unwrap_or((&text, ""));
            let size_option = options.split(',').find_map(|option| option.strip_prefix("size="));
            let size = size_option.and_then(|size| self.ok_or_refuse(&item.at, value_syntax::size(size)));
            let size_text = size.map(|size| size.to_string());
            self.add_tmpfs(&item.at, &absolute(path), size_text, &mut extras);
        }

        for kind in ["configs", "secrets"] {
            for item in node.items_of(kind) {
                self.mount_config(project, kind, item, &mut extras);
            }
        }
        self.refuse_files_in_volumes(&extras);

        if !extras.folders.is_empty() {
            service.set("folders", Toml::Lines(extras.folders), &node.at);
        }
        if !extras.tmpfs.is_empty() {
            service.set("tmpfs", Toml::Table(extras.tmpfs), &node.at);
        }
        if !extras.files.is_empty() {
            let files = extras.files.into_iter().map(|(_, key)| key).collect();
            service.set("files", Toml::Lines(files), &node.at);
        }
    }

    /// The items of `volumes` of the services in `volumes_from`, and then the service's own. The last one for a target
    /// wins.
    fn volume_items(&mut self, project: &Project, node: &Node, name: &Name) -> Vec<Item> {
        let mut owners = Vec::new();
        for entry in node.items_of("volumes_from") {
            owners.extend(self.lender(project, entry));
        }
        owners.push(MountOwner { name: name.clone(), node, is_read_only: false });

        let mut items = Vec::<Item>::new();
        for owner in owners {
            let bytes = owner.node.get("volumes").map_or(0, |volumes| volumes.weight().bytes);
            if self.charge_or_refuse(&node.at, bytes).is_none() {
                break;
            }

            for entry in owner.node.items_of("volumes") {
                let Some(mut item) = self.read_item(project, &owner.name, entry) else { continue };
                item.is_read_only |= owner.is_read_only;
                items.retain(|earlier| earlier.target != item.target);
                items.push(item);
            }
        }
        items
    }

    /// The service that an entry of `volumes_from` names.
    fn lender<'p>(&mut self, project: &'p Project, entry: &Node) -> Option<MountOwner<'p>> {
        let text = self.plain_text(entry)?;
        let (name, mode) = text.split_once(':').unwrap_or((&text, ""));

        for (service_name, node) in &project.services {
            if service_name == name && node.get("volumes_from").is_none() {
                return Some(MountOwner { name: name_of(name), node, is_read_only: mode == "ro" });
            }
        }
        self.refuse(
            &entry.at,
            format!("expected an active service with its own volumes, not {name}; list the volumes here"),
        );
        None
    }

    /// The mount of a volume that an item becomes. Any other item ends up in `extras`, is needless or is refused.
    fn volume_mount(
        &mut self,
        project: &Project,
        item: Item,
        context: Option<&str>,
        extras: &mut Extras,
    ) -> Option<Mount> {
        let source = if item.node.text_of("type") == Some("tmpfs") {
            let size_node = item.node.get("tmpfs").and_then(|options| options.get("size"));
            let size = self.parse_or_refuse(size_node, value_syntax::size).map(|size| size.to_string());
            self.add_tmpfs(&item.node.at, &item.target, size, extras);
            None
        } else {
            self.volume_source(project, &item, context, extras)
        };

        let options = self.checked_mapping(&item.node, "volumes.volume", "subpath");
        let subpath = self.plain_text_of(&options, "subpath");
        // The path of a bound folder includes the subpath.
        let subdir = if item.bound_volume.is_some() { None } else { subpath };

        let source = source?;
        Some(Mount { at: item.node.at, source, subdir, target: item.target, is_read_only: item.is_read_only })
    }

    /// Reads one entry of the `volumes` list of a service. A named volume that binds a folder becomes a bind mount.
    fn read_item(&mut self, project: &Project, owner: &Name, node: &Node) -> Option<Item> {
        let mut item = self.parse_item(owner, node)?;
        let declared = project.root.get("volumes").and_then(|all| all.get(&item.source));
        let Some(folder) = declared.and_then(BoundFolder::of) else { return Some(item) };

        let name = volume_name(project, &item.source, declared).name;
        if self.has_volume_instead_of(&folder, &name) {
            let text =
                format!("{name} keeps the volume that it has, so the files of this folder are not used");
            self.note(&folder.device.at, text);
            return Some(item);
        }

        let mut path = self.plain_text(folder.device)?;
        if !path.starts_with(['.', '/', '~']) {
            path = format!("./{path}");
        }
        if let Some(subpath) = node.get("volume").and_then(|options| options.text_of("subpath")) {
            path = format!("{path}/{subpath}");
        }

        // The path begins at the file that declares the volume.
        item.node.at.directory = folder.device.at.directory.clone();
        item.source = path;
        item.is_read_only |= folder.is_read_only;
        item.bound_volume = Some(name);
        Some(item)
    }

    /// Parses one entry of the `volumes` list of the service `owner`. Returns `None` after recording an error.
    fn parse_item(&mut self, owner: &Name, node: &Node) -> Option<Item> {
        let keys = "type source target read_only volume tmpfs content mode is_directory isDirectory";
        self.check_keys(node, "volumes", keys);

        let mut item = Item {
            node: node.clone(),
            owner: owner.clone(),
            source: String::new(),
            target: String::new(),
            is_read_only: false,
            bound_volume: None,
        };

        // The long form is a mapping with a `target`.
        if let Some(target) = node.get("target") {
            if let Some(source) = node.get("source") {
                item.source = self.plain_text(source)?;
            }
            item.target = absolute(&self.plain_text(target)?);
            item.is_read_only = node.get("read_only").is_some_and(Node::is_true);
            return Some(item);
        }

        // The short form is a text such as `SOURCE:TARGET:ro`.
        let text = self.plain_text(node)?;
        let parts: Vec<&str> = text.split(':').collect();
        let (source, target, options) = match parts[..] {
            [target] => ("", target, ""),
            [source, target] => (source, target, ""),
            [source, target, options] => (source, target, options),
            _ => {
                self.refuse(&node.at, "expected SOURCE:TARGET or SOURCE:TARGET:ro");
                return None;
            }
        };
        item.source = source.to_owned();
        item.target = absolute(target);
        item.is_read_only = options.split(',').any(|option| option == "ro");
        Some(item)
    }

    fn add_tmpfs(&mut self, at: &At, path: &str, size: Option<String>, extras: &mut Extras) {
        if path == "/dev/shm" {
            return self.note(at, "/dev/shm is in memory already; `shm_size` sets its size");
        }
        if size.is_none() {
            self.note(
                at,
                "a tmpfs has 256Mi by default, and counts against the memory cap; `size` sets another",
            );
        }
        extras.tmpfs.retain(|(earlier, _)| earlier != path);
        extras.tmpfs.push((path.to_owned(), Toml::text(size.as_deref().unwrap_or("256Mi"))));
    }

    /// Returns the source of the volume that `item` mounts, or `None` if the item does not become a volume.
    ///
    /// A file or folder of the project is added to `extras`. For any other mount, the user gets a note or an error.
    /// `context` is the service's build context, if it has one.
    fn volume_source(
        &mut self,
        project: &Project,
        item: &Item,
        context: Option<&str>,
        extras: &mut Extras,
    ) -> Option<Source> {
        let Item { node, source, target, .. } = item;
        let at = &node.at;
        let mount_type = node.text_of("type");

        // Coolify extends Compose with a `content` key, which gives the text of the mounted file inline.
        if let Some(content) = node.entry("content")
            && !is_directory(node)
        {
            let text = content.text().unwrap_or_default();
            let can_run = text.starts_with("#!") || is_executable(node);
            extras.add_file(at, target, ("content", Toml::Content(text.to_owned())), can_run);
            return None;
        }

        if mount_type.is_some_and(|kind| !matches!(kind, "bind" | "volume")) {
            self.refuse(at, "expected the type volume, bind or tmpfs");
            return None;
        }

        // A mount without a source is an anonymous volume.
        if source.is_empty() {
            // Compose files use a volume at `node_modules` so that a bind mount does not hide that directory. A built
            // image already has the directory, so the volume is not needed.
            let is_built_image = context.is_some();
            if is_built_image && target.ends_with("/node_modules") {
                self.note(at, format!("{target} is not mounted: the image has it"));
                return None;
            }
            return Some(Source::Anonymous(format!("{}{target}", item.owner)));
        }

        let is_path =
            source.starts_with(['.', '/', '~']) || source.contains('/') || mount_type == Some("bind");
        if !is_path {
            return Some(Source::Named(source.clone()));
        }
        if let Some(path) = inside(&at.directory, source) {
            return self.mount_path(project, item, path, context, extras);
        }

        // The source is a path outside the project's folder. Most such paths cannot be mounted.
        if has_word("/etc/localtime /etc/timezone", source) {
            self.note(at, "the host's time zone is not mounted; set the variable TZ");
        } else if has_word("/dev/urandom /dev/random /dev/shm", source) {
            self.note(at, format!("{source} is needless: instances have their own"));
        } else if source.ends_with("docker.sock") || source.ends_with("podman.sock") {
            self.refuse(at, format!("Docker's socket {POWER}"));
        } else if source == "/" || SYSTEM_PATHS.iter().any(|path| path_below(source, path).is_some()) {
            self.refuse(at, format!("{source} {POWER}"));
        } else if self.is_pasted {
            self.refuse(at, pasted::no_mount(source));
        } else if !source.starts_with(['/', '~']) {
            // A relative path such as `../shared` is read like a path of the project.
            return self.mount_path(project, item, resolve(&at.directory, source), context, extras);
        } else {
            let advice = match &item.bound_volume {
                Some(name) => copy_advice(name),
                None => "use a named volume for data, or copy files into the project's folder".to_owned(),
            };
            self.refuse(
                at,
                format!("{source} is a path of the host, outside the project's folder; {advice}"),
            );
        }
        None
    }

    /// Translates a bind mount of `path`, which is a file or directory of the project.
    ///
    /// Returns the source of a volume if the path is a directory that becomes a volume. Otherwise returns `None`, and
    /// the files are added to `extras` or an error is recorded.
    fn mount_path(
        &mut self,
        project: &Project,
        item: &Item,
        path: String,
        context: Option<&str>,
        extras: &mut Extras,
    ) -> Option<Source> {
        let at = &item.node.at;
        let target = &item.target;

        // In a Coolify template, another mount of the same path may give the file's text inline.
        if let Some(text) = inline_content(project, &item.source) {
            self.charge_or_refuse(at, text.len())?;
            let is_script = text.starts_with("#!");
            extras.add_file(at, target, ("content", Toml::Content(text.to_owned())), is_script);
            return None;
        }

        // A pasted Compose file comes without a folder, so there is nothing to read.
        if self.is_pasted {
            return self.mount_pasted_directory(project, item, path, extras);
        }

        let entry = self.read(&path);
        match self.ok_or_refuse(at, entry)? {
            // A missing path is an error if its name looks like a file name. Otherwise it counts as an empty directory.
            Entry::Missing if !is_directory(&item.node) && has_ending(FILE_ENDINGS, &path) => {
                self.refuse(at, format!("there is no file {path}; create it, or remove this line"));
                None
            }
            Entry::Directory(_) | Entry::Missing => {
                self.mount_directory(project, item, path, context, extras)
            }
            Entry::File { bytes, is_executable } => {
                let text = self.ok_or_refuse(at, text_of(&path, bytes))?;
                if !item.is_read_only {
                    self.note(
                        at,
                        "a mounted file is read-only; if the app writes to it, mount its directory",
                    );
                }
                self.add_project_file(at, target, ProjectFile { path, text, is_executable }, extras);
                None
            }
        }
    }

    /// A file of the folder is part of the release, unless it holds passwords.
    fn add_project_file(&mut self, at: &At, target: &str, file: ProjectFile, extras: &mut Extras) {
        let ProjectFile { path, text, is_executable } = file;
        let name = last_part(&path);
        let stem = name.split('.').next().unwrap_or(name);
        let is_env_file = name.starts_with(".env") || has_ending("env", name);
        let is_secret = is_env_file || has_ending("key", name) || is_password_name(stem);
        let secret = format!("FILE_{}", name.trim_start_matches('.'));
        let for_preview = self.with_preview_passwords(&text);

        let content = if is_env_file && self.is_preview() && !self.input.folder.is_commit() {
            ("content", Toml::Template(self.env_file_for_preview(&text, &path)))
        } else if is_secret || text.contains("PRIVATE KEY-----") {
            ("content", Toml::Template(self.secret_of_file(&secret, text)))
        } else if for_preview != text {
            ("content", Toml::Content(for_preview))
        } else if self.secrets.appear_in(&text) {
            ("content", Toml::Template(self.secrets.hide(&secret, text)))
        } else if secret_reference::is_special(&text) {
            ("content", Toml::Content(text))
        } else {
            ("source", Toml::Text(path))
        };
        extras.add_file(at, target, content, is_executable);
    }

    /// The name that an item of `configs` or `secrets` refers to, and its declaration.
    pub(crate) fn find_declaration<'p>(
        &mut self,
        project: &'p Project,
        kind: &str,
        item: &Node,
    ) -> Option<(String, &'p Node)> {
        self.check_keys(item, kind, "source target mode uid gid");
        let name = self.plain_text(item.get("source").unwrap_or(item))?;

        let Some(declared) = project.root.get(kind).and_then(|declarations| declarations.get(&name)) else {
            self.refuse(&item.at, format!("{name} is not declared; add it to `{kind}` at the top"));
            return None;
        };
        self.check_keys(declared, kind, "file environment content external name");
        Some((name, declared))
    }

    /// Adds a file to `extras` for one entry of a service's `configs` or `secrets` list. `kind` is either `"configs"`
    /// or `"secrets"`. Returns `None` after recording an error.
    fn mount_config(
        &mut self,
        project: &Project,
        kind: &str,
        item: &Node,
        extras: &mut Extras,
    ) -> Option<()> {
        let (name, declared) = self.find_declaration(project, kind, item)?;
        let is_secret = kind == "secrets";

        let mut target = match item.get("target") {
            Some(target) => self.plain_text(target)?,
            None => name.clone(),
        };
        if is_secret && !target.starts_with('/') {
            target = format!("run/secrets/{target}");
        }
        let target = absolute(&target);

        if item.get("uid").is_some() || item.get("gid").is_some() {
            self.note(&item.at, "`uid` and `gid` are needless: the instance's user can read its files");
        }

        // The top-level declaration says where the content comes from.
        let text = if let Some(file) = declared.get("file") {
            let path = self.path(file)?;
            let text = self.read_text(&file.at, &path)?;
            // A config that comes from a file is treated like a bind mount of that file.
            if !is_secret {
                let can_run = is_executable(item) || text.starts_with("#!");
                self.add_project_file(
                    &item.at,
                    &target,
                    ProjectFile { path, text, is_executable: can_run },
                    extras,
                );
                return Some(());
            }
            self.charge_or_refuse(&item.at, text.len())?;
            self.secret_of_file(&name, text)
        } else if let Some(variable) = declared.get("environment") {
            self.required_variable(variable)?
        } else if let Some(content) = declared.get("content") {
            self.text_with_secrets(content)?
        } else {
            // The content is external, so it is taken from a secret that the user must set.
            let secret = secret_name(&name);
            self.note(
                &declared.at,
                format!("it is external; set its value with: holdfast secrets set {secret}"),
            );
            reference(&format!("secrets.{secret}"))
        };
        self.charge_or_refuse(&item.at, text.len())?;

        // A secret's value must not appear in the manifest.
        let content = if is_secret { self.secrets.hide_unless_reference(&name, text) } else { text };
        extras.add_file(&item.at, &target, ("content", Toml::Content(content)), is_executable(item));
        Some(())
    }

    /// The value of the variable that a node names. A variable that is not set is refused.
    fn required_variable(&mut self, variable: &Node) -> Option<String> {
        let name = self.plain_text(variable)?;
        let value = self.value_or_variable(&name, &Node::new(&variable.at, Value::Null));
        if let Some(text) = value.as_ref().and_then(Node::text) {
            return Some(text.to_owned());
        }

        let problem = ValueProblem::unset(&name, &format!("; add {name}=VALUE to .env"));
        self.refuse_value(&variable.at, &problem);
        None
    }
}

/// The `content` that a mount of any service gives this source.
fn inline_content<'p>(project: &'p Project, source: &str) -> Option<&'p str> {
    let mounts = project.services.iter().flat_map(|(_, service)| service.items_of("volumes"));
    mounts.filter(|mount| mount.text_of("source") == Some(source)).find_map(|mount| mount.text_of("content"))
}

/// Coolify's mark of a directory.
fn is_directory(node: &Node) -> bool {
    node.get("is_directory").or(node.get("isDirectory")).is_some_and(Node::is_true)
}
