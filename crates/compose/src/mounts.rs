//! What a service mounts: files, directories in memory, and what becomes a volume.

mod folders;

pub(crate) use folders::VolumeFolders;

use crate::yaml::ValueProblem;
use crate::{
    Entry, Translator, name_of,
    passwords::{MARK, has_word, is_password_name, reference, secret_name},
    pasted,
    project::{Project, inside, text_of},
    toml_tree::{Key, Toml},
    translated_service::{Mount, Service, Source},
    untranslated_keys::POWER,
    value_syntax,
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
    writable: Vec<String>,
    /// The paths of the folders that fill volumes.
    filling: Vec<String>,
    /// How many files of its folders are in the manifest.
    listed_files: usize,
    /// The size of those files, in bytes.
    listed_bytes: usize,
}

impl Extras {
    /// A later file replaces an earlier one.
    fn file(&mut self, at: &At, target: &str, content: (&str, Toml), is_executable: bool) {
        let mut table = vec![("path", Toml::text(target)), content];
        table.extend(is_executable.then(|| ("executable", Toml::raw(true))));
        self.files.retain(|(path, _)| path != target);
        self.single_files.push((target.to_owned(), at.clone()));
        self.files.push((target.to_owned(), Key::new("", Toml::table(table), at)));
    }
}

/// The rest of a path that is this directory or below it.
pub(crate) fn below<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    let is_outside = path == ".." || path.starts_with("../");
    let rest = if directory == "." && path != "." && !is_outside { Some(path) } else { None };
    rest.or_else(|| {
        path.strip_prefix(directory).and_then(|rest| rest.strip_prefix('/').or(rest.is_empty().then_some("")))
    })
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
    let parse = |mode: &str| u32::from_str_radix(mode, if mode.starts_with('0') { 8 } else { 10 }).ok();
    node.text_of("mode").and_then(parse).is_some_and(|mode| mode & 0o100 != 0)
}

impl Translator<'_> {
    /// `context` is that of the service's build.
    pub(crate) fn mounts(
        &mut self,
        project: &Project,
        node: &Node,
        context: Option<&str>,
        service: &mut Service,
    ) {
        let mut extras = Extras::default();
        let mut items = Vec::<Item>::new();
        let own = (service.name.clone(), node, false);
        for (name, owner, is_read_only) in self.lenders(project, node).into_iter().chain([own]) {
            if self.afford(&node.at, owner.get("volumes").map_or(0, |all| all.weight().0)).is_none() {
                break;
            }
            for mut item in owner.items_of("volumes").iter().filter_map(|item| self.item(&name, item)) {
                item.is_read_only |= is_read_only;
                items.retain(|earlier| earlier.target != item.target);
                items.push(item);
            }
        }
        let is_kept = |item: &&Item| !item.is_read_only && item.node.text_of("type") != Some("tmpfs");
        extras.writable = items.iter().filter(is_kept).map(|item| item.target.clone()).collect();
        // As in Compose, a mount inside a folder replaces what the folder has there.
        items.sort_by_key(|item| item.target.matches('/').count());
        for item in items {
            service.targets.extend((!item.is_read_only).then(|| (item.target.clone(), item.node.at.clone())));
            let source = if item.node.text_of("type") == Some("tmpfs") {
                let size = item.node.get("tmpfs").and_then(|it| it.get("size"));
                let size = self.parsed(size, value_syntax::size).map(|size| size.to_string());
                self.tmpfs(&item.node.at, &item.target, size, &mut extras);
                None
            } else {
                self.source(project, &item, context, &mut extras)
            };
            let options = self.section(&item.node, "volumes.volume", "subpath");
            let subdir = options.get("subpath").and_then(|it| self.plain(it));
            let Item { node, target, is_read_only, .. } = item;
            service.mounts.extend(source.map(|source| Mount {
                at: node.at,
                source,
                subdir,
                target,
                is_read_only,
            }));
        }
        for item in node.items_of("tmpfs") {
            let text = self.plain(item).unwrap_or_default();
            let (path, options) = text.split_once(':').unwrap_or((&text, ""));
            let size = options.split(',').find_map(|option| option.strip_prefix("size="));
            let size = size.and_then(|size| self.accept(&item.at, value_syntax::size(size)));
            self.tmpfs(&item.at, &absolute(path), size.map(|size| size.to_string()), &mut extras);
        }
        for kind in ["configs", "secrets"] {
            for item in node.items_of(kind) {
                self.config(project, kind, item, &mut extras);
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
            service.set(
                "files",
                Toml::Lines(extras.files.into_iter().map(|(_, key)| key).collect()),
                &node.at,
            );
        }
    }

    /// The services in `volumes_from`, each with whether its mounts become read-only.
    fn lenders<'p>(&mut self, project: &'p Project, node: &Node) -> Vec<(Name, &'p Node, bool)> {
        let lender = |item: &Node| {
            let text = self.plain(item)?;
            let (name, mode) = text.split_once(':').unwrap_or((&text, ""));
            let found =
                project.services.iter().find(|(other, it)| other == name && it.get("volumes_from").is_none());
            let problem = || {
                format!("expected an active service with its own volumes, not {name}; list the volumes here")
            };
            self.accept(&item.at, found.map(|(_, it)| (name_of(name), it, mode == "ro")).ok_or_else(problem))
        };
        node.items_of("volumes_from").iter().filter_map(lender).collect()
    }

    fn item(&mut self, owner: &Name, node: &Node) -> Option<Item> {
        let known = "type source target read_only volume tmpfs content mode is_directory isDirectory";
        self.known_keys(node, "volumes", known);
        let (source, target, is_read_only) = if let Some(target) = node.get("target") {
            let source = node.get("source").map_or(Some(String::new()), |it| self.plain(it))?;
            (source, self.plain(target)?, node.get("read_only").is_some_and(Node::is_true))
        } else {
            let text = self.plain(node)?;
            match text.split(':').collect::<Vec<_>>()[..] {
                [target] => (String::new(), target.to_owned(), false),
                [source, target] => (source.to_owned(), target.to_owned(), false),
                [source, target, options] => {
                    (source.to_owned(), target.to_owned(), options.split(',').any(|it| it == "ro"))
                }
                _ => {
                    return self
                        .accept(&node.at, Err("expected SOURCE:TARGET or SOURCE:TARGET:ro".to_owned()));
                }
            }
        };
        Some(Item {
            node: node.clone(),
            owner: owner.clone(),
            source,
            target: absolute(&target),
            is_read_only,
        })
    }

    fn tmpfs(&mut self, at: &At, path: &str, size: Option<String>, extras: &mut Extras) {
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

    /// The volume of a mount; none if it became files, is needless or is refused.
    fn source(
        &mut self,
        project: &Project,
        item: &Item,
        context: Option<&str>,
        extras: &mut Extras,
    ) -> Option<Source> {
        let Item { node, source, target, .. } = item;
        let at = &node.at;
        if let Some(content) = node.entry("content").filter(|_| !is_directory(node)) {
            let text = content.text().unwrap_or_default();
            extras.file(
                at,
                target,
                ("content", Toml::Content(text.to_owned())),
                text.starts_with("#!") || is_executable(node),
            );
        } else if node.text_of("type").is_some_and(|kind| !has_word("bind volume", kind)) {
            self.refuse(at, "expected the type volume, bind or tmpfs");
        } else if context.is_some() && source.is_empty() && target.ends_with("/node_modules") {
            self.note(at, format!("{target} is not mounted: the image has it"));
        } else if source.is_empty() {
            return Some(Source::Anonymous(format!("{}{target}", item.owner)));
        } else if !source.starts_with(['.', '/', '~'])
            && !source.contains('/')
            && node.text_of("type") != Some("bind")
        {
            return Some(Source::Named(source.clone()));
        } else if let Some(path) = inside(&at.directory, source) {
            return self.bind(project, item, path, context, extras);
        } else if has_word("/etc/localtime /etc/timezone", source) {
            self.note(at, "the host's time zone is not mounted; set the variable TZ");
        } else if has_word("/dev/urandom /dev/random /dev/shm", source) {
            self.note(at, format!("{source} is needless: instances have their own"));
        } else if source.ends_with("docker.sock") || source.ends_with("podman.sock") {
            self.refuse(at, format!("Docker's socket {POWER}"));
        } else if source == "/" || SYSTEM_PATHS.iter().any(|path| below(source, path).is_some()) {
            self.refuse(at, format!("{source} {POWER}"));
        } else if self.is_pasted {
            self.refuse(at, pasted::no_mount(source));
        } else if !source.starts_with(['/', '~']) {
            return self.bind(project, item, resolve(&at.directory, source), context, extras);
        } else {
            let way = "use a named volume for data, or copy files into the project's folder";
            self.refuse(at, format!("{source} is a path of the host, outside the project's folder; {way}"));
        }
        None
    }

    /// A path in the folder becomes files or a volume.
    fn bind(
        &mut self,
        project: &Project,
        item: &Item,
        path: String,
        context: Option<&str>,
        extras: &mut Extras,
    ) -> Option<Source> {
        let Item { node: Node { at, .. }, target, is_read_only, .. } = item;
        // In Coolify, another service may have the content.
        let mut others = project.services.iter().flat_map(|(_, it)| it.items_of("volumes"));
        if let Some(text) =
            others.find_map(|it| it.text_of("content").filter(|_| it.text_of("source") == Some(&item.source)))
        {
            self.afford(at, text.len())?;
            extras.file(at, target, ("content", Toml::Content(text.to_owned())), text.starts_with("#!"));
            return None;
        }
        if self.is_pasted {
            return self.pasted_directory(project, item, path, extras);
        }
        match self.read(&path) {
            Ok(Entry::Directory(_)) => {}
            Ok(Entry::Missing) if is_directory(&item.node) || !has_ending(FILE_ENDINGS, &path) => {}
            Ok(Entry::Missing) => {
                return self
                    .accept(at, Err(format!("there is no file {path}; create it, or remove this line")));
            }
            Ok(Entry::File { bytes, is_executable }) => {
                let text = self.accept(at, text_of(&path, bytes))?;
                if !is_read_only {
                    self.note(
                        at,
                        "a mounted file is read-only; if the app writes to it, mount its directory",
                    );
                }
                self.send(at, target, ProjectFile { path, text, is_executable }, extras);
                return None;
            }
            Err(problem) => return self.accept(at, Err(problem)),
        }
        self.directory(project, item, path, context, extras)
    }

    /// A file of the folder is part of the release, unless it holds passwords.
    fn send(&mut self, at: &At, target: &str, file: ProjectFile, extras: &mut Extras) {
        let ProjectFile { path, text, is_executable } = file;
        let name = last_part(&path);
        let stem = name.split('.').next().unwrap_or(name);
        let is_secret = name.starts_with(".env") || has_ending("env key", name) || is_password_name(stem);
        let content = if is_secret || text.contains("PRIVATE KEY-----") || self.secrets.appear_in(&text) {
            (
                "content",
                Toml::Template(self.secrets.hide(&format!("FILE_{}", name.trim_start_matches('.')), text)),
            )
        } else if secret_reference::is_special(&text) {
            ("content", Toml::Content(text))
        } else {
            ("source", Toml::Text(path))
        };
        extras.file(at, target, content, is_executable);
    }

    /// The name that an item of `configs` or `secrets` refers to, and its declaration.
    pub(crate) fn declared<'p>(
        &mut self,
        project: &'p Project,
        kind: &str,
        item: &Node,
    ) -> Option<(String, &'p Node)> {
        self.known_keys(item, kind, "source target mode uid gid");
        let name = self.plain(item.get("source").unwrap_or(item))?;
        let declared = project.root.get(kind).and_then(|all| all.get(&name));
        let declared = self.accept(
            &item.at,
            declared.ok_or(format!("{name} is not declared; add it to `{kind}` at the top")),
        )?;
        self.known_keys(declared, kind, "file environment content external name");
        Some((name, declared))
    }

    fn config(&mut self, project: &Project, kind: &str, item: &Node, extras: &mut Extras) -> Option<()> {
        let (name, declared) = self.declared(project, kind, item)?;
        let target = item.get("target").map_or(Some(name.clone()), |it| self.plain(it))?;
        let is_secret = kind == "secrets";
        let target = absolute(&if is_secret && !target.starts_with('/') {
            format!("run/secrets/{target}")
        } else {
            target
        });
        if item.get("uid").or(item.get("gid")).is_some() {
            self.note(&item.at, "`uid` and `gid` are needless: the instance's user can read its files");
        }
        let text = if let Some(file) = declared.get("file") {
            let path = self.path(file)?;
            let text = self.read_text(&file.at, &path)?;
            if !is_secret {
                let can_run = is_executable(item) || text.starts_with("#!");
                self.send(&item.at, &target, ProjectFile { path, text, is_executable: can_run }, extras);
                return Some(());
            }
            text
        } else if let Some(variable) = declared.get("environment") {
            let name = self.plain(variable)?;
            let value = self.value_or_variable(&name, &Node::new(&variable.at, Value::Null));
            let text = value.and_then(|it| it.text().map(str::to_owned));
            if text.is_none() {
                self.refuse_value(
                    &variable.at,
                    &ValueProblem::unset(&name, &format!("; add {name}=VALUE to .env")),
                );
            }
            text?
        } else if let Some(content) = declared.get("content") {
            self.template(content)?
        } else {
            let name = secret_name(&name);
            self.note(
                &declared.at,
                format!("it is external; set its value with: holdfast secrets set {name}"),
            );
            reference(&format!("secrets.{name}"))
        };
        self.afford(&item.at, text.len())?;
        let is_open = is_secret && !text.contains(MARK);
        let text = if is_open { self.secrets.hide(&name, text) } else { text };
        extras.file(&item.at, &target, ("content", Toml::Content(text)), is_executable(item));
        Some(())
    }
}

/// Coolify's mark of a directory.
fn is_directory(node: &Node) -> bool {
    node.get("is_directory").or(node.get("isDirectory")).is_some_and(Node::is_true)
}
