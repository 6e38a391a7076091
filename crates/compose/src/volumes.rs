//! The volumes behind the mounts of all services.

use crate::{
    Translator,
    extension::is_renamed,
    mounts::below,
    name_of,
    project::Project,
    toml_tree::{Key, Table, Toml},
    translated_service::{Mount, Service, Source},
    value_syntax,
    yaml::Node,
};
use std::collections::BTreeSet;

/// Mounts of all services together; more than a valid manifest has.
const MOUNTS_MAX: usize = 2048;

impl Translator<'_> {
    pub(crate) fn volumes(&mut self, project: &Project, services: &mut [Service]) -> Vec<Table> {
        let all = services
            .iter()
            .enumerate()
            .flat_map(|(index, it)| it.mounts.iter().map(move |it| (index, it.clone())));
        let mut mounts: Vec<(usize, Mount)> = all.collect();
        if mounts.len() > MOUNTS_MAX {
            self.refuse(&project.at, format!("too many mounts (maximum {MOUNTS_MAX})"));
            return Vec::new();
        }
        self.name_volumes(project, &mut mounts);
        self.drop_inner(&mut mounts);
        share_folders(&mut mounts);
        self.keep_data(project, services, &mounts);
        // A named volume keeps its name, whatever else is mounted.
        mounts.sort_by_key(|(_, mount)| !matches!(mount.source, Source::Named(_)));
        let mut names = BTreeSet::new();
        let mut tables = Vec::new();
        while let Some((_, first)) = mounts.first().cloned() {
            let users: Vec<_> = mounts.extract_if(.., |(_, mount)| mount.source == first.source).collect();
            let source = first.source.text();
            let name = name_of(source);
            // A number in its name could give a volume the data of another one after an edit.
            if !names.insert(name.clone()) {
                self.refuse(&first.at, format!("another volume is named {name} too; rename one"));
            }
            let declared = declaration(project, source);
            let declared = declared.filter(|_| matches!(first.source, Source::Named(_)));
            let mut extension = self.extend_volume(project, declared, &name);
            let index = extension.iter().position(|key| key.name == "size");
            let passed = index.map(|index| extension.remove(index).value);
            let size = declared.and_then(|declared| self.declared_size(declared)).or(passed);
            let default = services[users[0].0].volume_size;
            if size.is_none() {
                let way = "To change it, add `x-holdfast: { size: 20Gi }` to a named volume";
                self.note(&first.at, format!("volumes get the default size of {default}. {way}"));
            }
            let mut table = Table::new("[[volumes]]", vec![("name", Toml::text(name))], &first.at);
            table.keys.extend(users_of(&users, services));
            table.keys.push(match size {
                Some(size) => Key::new("size", size, &first.at),
                None => Key::new("size", Toml::text(default), &first.at)
                    .with("a default: it can grow, and never shrinks"),
            });
            table.keys.extend(extension);
            tables.push(table);
        }
        tables
    }

    /// What a folder becomes depends on its files and on other mounts. A change of these must not take its data away.
    fn keep_data(&mut self, project: &Project, services: &[Service], mounts: &[(usize, Mount)]) {
        for (volume, process, path) in &self.input.deployed.mounts {
            let Some(index) = services.iter().position(|it| it.name == *process) else { continue };
            let Some(at) = services[index].targets.get(path) else { continue };
            // For another named volume, the servers ask.
            let is_kept =
                mounts.iter().filter(|(user, it)| *user == index && it.target == *path).any(|(_, it)| {
                    let name = name_of(it.source.text());
                    matches!(it.source, Source::Named(_))
                        || name == *volume
                        || is_renamed(project, &name, volume)
                });
            if !is_kept {
                self.refuse(
                    at,
                    format!(
                        "{process} has its data at {path} in the volume {volume}, and would start without it; mount \
                         {volume}:{path} outside of other volumes, give the new volume renamed_from: {volume} under \
                         volumes in x-holdfast, or first: holdfast volumes detach {volume}"
                    ),
                );
            }
        }
    }

    /// Gives each named volume its `name`, so that its key can change, and two keys can stand for one volume.
    fn name_volumes(&mut self, project: &Project, mounts: &mut [(usize, Mount)]) {
        let mut seen = std::collections::BTreeMap::new();
        for (_, mount) in mounts {
            let Source::Named(key) = &mount.source else { continue };
            let declared = project.root.get("volumes").and_then(|all| all.get(key));
            if let Some(name) = declared.and_then(|declared| declared.get("name")) {
                self.plain(name);
            }
            let VolumeName { name, has_prefix } = volume_name(project, key, declared);
            if seen.insert(name.clone(), has_prefix).is_some_and(|other| other != has_prefix) {
                self.refuse(&mount.at, format!("another volume is named {name} too; rename one"));
            }
            mount.source = Source::Named(name);
        }
    }

    /// One volume cannot be in another. The outer one keeps the data of an inner one that is not shared.
    fn drop_inner(&mut self, mounts: &mut Vec<(usize, Mount)>) {
        let all = mounts.clone();
        mounts.retain(|(user, mount)| {
            let is_outer = |other: &Mount| {
                !other.is_read_only && below(&mount.target, &other.target).is_some_and(|it| !it.is_empty())
            };
            let outer = all.iter().find(|(other_user, other)| other_user == user && is_outer(other));
            let is_shared = all.iter().filter(|(_, other)| other.source == mount.source).count() > 1;
            let Some((_, outer)) = outer.filter(|_| !is_shared) else { return true };
            self.note(
                &mount.at,
                format!(
                    "{} gets no volume of its own: it is kept in the one at {}",
                    mount.target, outer.target
                ),
            );
            false
        });
    }

    fn declared_size(&mut self, declared: &Node) -> Option<Toml> {
        self.known_keys(declared, "volumes", "name external driver driver_opts");
        if declared.get("driver_opts").is_some() || declared.text_of("driver").is_some_and(|it| it != "local")
        {
            self.refuse(
                &declared.at,
                "a volume with a driver or its options needs storage of the host; remove them",
            );
        }
        if declared.get("external").is_some_and(|it| it.text() != Some("false")) {
            self.note(&declared.at, "an external volume becomes a new, empty one");
        }
        self.parsed(declared.get("x-holdfast")?.get("size"), value_syntax::size).map(Toml::text)
    }
}

/// What identifies a named volume within its environment.
struct VolumeName {
    name: String,
    /// Whether Compose has the project's name before it, as in `shop_data`.
    has_prefix: bool,
}

/// Compose calls the volume `data` of the project `shop` `shop_data`, so that `name` stands for the same volume.
fn volume_name(project: &Project, key: &str, declared: Option<&Node>) -> VolumeName {
    let named = declared.and_then(|it| it.text_of("name").or_else(|| it.get("external")?.text_of("name")));
    let Some(name) = named.filter(|name| !name.is_empty()) else {
        return VolumeName { name: key.to_owned(), has_prefix: true };
    };
    let mut ends = name.match_indices('_').map(|(index, _)| index);
    match ends.find(|end| (1..name.len() - 1).contains(end) && name_of(&name[..*end]) == project.app) {
        Some(end) => VolumeName { name: name[end + 1..].to_owned(), has_prefix: true },
        None => VolumeName { name: name.to_owned(), has_prefix: false },
    }
}

/// The first entry of `volumes` at the top that declares anything for the volume with this name.
fn declaration<'p>(project: &'p Project, name: &str) -> Option<&'p Node> {
    let mut all = project.root.entries_of("volumes").iter();
    let found = all.find(|(key, it)| !it.is_null() && volume_name(project, key, Some(it)).name == name);
    found.map(|(_, declared)| declared)
}

/// A folder below one that another service mounts is a directory of that volume.
fn share_folders(mounts: &mut [(usize, Mount)]) {
    let folder = |(_, mount): &(usize, Mount)| {
        if let Source::Folder(path) = &mount.source { Some(path.clone()) } else { None }
    };
    let folders: BTreeSet<String> = mounts.iter().filter_map(folder).collect();
    for user in mounts {
        let Some(path) = folder(user) else { continue };
        let outermost = folders.iter().find_map(|outer| Some((outer, below(&path, outer)?)));
        if let Some((outer, rest)) = outermost.filter(|(_, rest)| !rest.is_empty()) {
            user.1.source = Source::Folder(outer.clone());
            user.1.subdir = Some(rest.to_owned());
        }
    }
}

/// The keys of a volume that say who mounts it.
fn users_of(users: &[(usize, Mount)], services: &mut [Service]) -> Vec<Key> {
    let is_single = |service: &Service| !service.is_task && !service.has("replicas");
    if let [(index, Mount { at, subdir: None, is_read_only: false, target, .. })] = users
        && is_single(&services[*index])
    {
        return vec![
            Key::new("process", Toml::text(&services[*index].name), at),
            Key::new("path", Toml::text(target), at),
        ];
    }
    let mut lines = Vec::new();
    for (index, mount) in users {
        let service = &mut services[*index];
        if !mount.is_read_only && is_single(service) && !service.has("unique") {
            let why = "as in Compose, two releases never write to a volume at once";
            service.keys.push(Key::new("unique", Toml::raw(true), &mount.at).with(why));
        }
        let mut table = vec![("process", Toml::text(&service.name)), ("path", Toml::text(&mount.target))];
        table.extend(mount.subdir.as_ref().map(|subdir| ("subdir", Toml::text(subdir))));
        table.extend(mount.is_read_only.then(|| ("read_only", Toml::raw(true))));
        lines.push(Key::new("", Toml::table(table), &mount.at));
    }
    vec![Key::new("mounts", Toml::Lines(lines), &users[0].1.at)]
}
