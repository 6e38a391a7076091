//! The volumes behind the mounts of all services.

use crate::{
    Translator,
    bound_volumes::BoundFolder,
    extension::is_renamed,
    mounts::path_below,
    name_of,
    project::Project,
    toml_tree::{Key, Table, Toml},
    translated_service::{Mount, Service, Source},
    value_syntax,
    volume_names::{VolumeName, volume_name},
    yaml::Node,
};
use holdfast_types::Name;
use std::collections::BTreeSet;

/// Mounts of all services together; more than a valid manifest has.
const MOUNTS_MAX: usize = 2048;

/// A mount, and the service that has it.
#[derive(Clone)]
struct ServiceMount {
    service_index: usize,
    mount: Mount,
}

impl Translator<'_> {
    /// Builds one `[[volumes]]` table for each distinct source that the `services` mount.
    pub(crate) fn volumes(&mut self, project: &Project, services: &mut [Service]) -> Vec<Table> {
        let mut mounts = Vec::new();
        for (service_index, service) in services.iter().enumerate() {
            for mount in &service.mounts {
                mounts.push(ServiceMount { service_index, mount: mount.clone() });
            }
        }
        if mounts.len() > MOUNTS_MAX {
            self.refuse(&project.at, format!("too many mounts (maximum {MOUNTS_MAX})"));
            return Vec::new();
        }

        self.name_volumes(project, &mut mounts);
        self.drop_nested_mounts(&mut mounts);
        share_folders(&mut mounts);
        self.refuse_lost_data(project, services, &mounts);

        // Handle named volumes first, so that an error about a duplicate name points to the unnamed volume.
        let (named, unnamed): (Vec<_>, Vec<_>) =
            mounts.into_iter().partition(|entry| matches!(entry.mount.source, Source::Named(_)));
        let mut remaining = [named, unnamed].concat();

        let mut names = BTreeSet::new();
        let mut tables = Vec::new();
        while let Some(ServiceMount { mount: first, .. }) = remaining.first().cloned() {
            // All mounts that have the same source as the first remaining mount belong to one volume.
            let volume_mounts: Vec<_> =
                remaining.extract_if(.., |entry| entry.mount.source == first.source).collect();

            // A duplicate name is an error. Duplicates are not numbered, because numbers would depend on the order of
            // the Compose file, and reordering it could then swap the data of two volumes.
            let name = name_of(first.source.text());
            let is_name_free = names.insert(name.clone());
            if !is_name_free {
                self.refuse(&first.at, format!("another volume is named {name} too; rename one"));
            }
            tables.push(self.volume_table(project, &name, &volume_mounts, services));
        }
        tables
    }

    /// Builds the `[[volumes]]` table of the volume `name`. `mounts` has all mounts of that volume, and is not empty.
    fn volume_table(
        &mut self,
        project: &Project,
        name: &Name,
        mounts: &[ServiceMount],
        services: &mut [Service],
    ) -> Table {
        let first = &mounts[0];
        let at = &first.mount.at;
        let declared = match &first.mount.source {
            Source::Named(source) => declaration(project, source),
            Source::Folder(path) => declaration_of_folder(project, path),
            Source::Anonymous(_) => None,
        };

        // The size comes from the volume's declaration, or else from `extension_keys`. It is removed from those keys,
        // so that it is written only once.
        let mut extension_keys = self.extend_volume(project, declared, name);
        let size_index = extension_keys.iter().position(|key| key.name == "size");
        let extension_size = size_index.map(|index| extension_keys.remove(index).value);
        let declared_size = declared.and_then(|declared| self.declared_size(declared, name));
        let stated_size = declared_size.or(extension_size);

        // Without a size it starts with one that suits its image, and grows by itself.
        if stated_size.is_none() && extension_keys.iter().all(|key| key.name != "grows") {
            extension_keys.insert(0, Key::new("grows", Toml::raw(true), at));
        }
        let size = stated_size.unwrap_or_else(|| Toml::text(services[first.service_index].volume_size));

        let mut table = Table::new("[[volumes]]", vec![("name", Toml::text(name))], at);
        table.keys.extend(mount_keys(mounts, services, &extension_keys));
        table.keys.push(Key::new("size", size, at));
        table.keys.extend(extension_keys);
        table
    }

    /// What a folder becomes depends on its files and on other mounts. A change of these must not take its data away.
    fn refuse_lost_data(&mut self, project: &Project, services: &[Service], mounts: &[ServiceMount]) {
        for (volume, process, path) in &self.input.deployed.mounts {
            let Some(index) = services.iter().position(|service| service.name == *process) else { continue };
            let Some(at) = services[index].writable_targets.get(path) else { continue };

            let mut mounts_at_path =
                mounts.iter().filter(|user| user.service_index == index && user.mount.target == *path);
            let is_kept = mounts_at_path.any(|ServiceMount { mount, .. }| {
                let name = name_of(mount.source.text());
                // For another named volume, the servers ask.
                matches!(mount.source, Source::Named(_))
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
    fn name_volumes(&mut self, project: &Project, mounts: &mut [ServiceMount]) {
        let mut seen = std::collections::BTreeMap::new();
        for ServiceMount { mount, .. } in mounts {
            let Source::Named(key) = &mount.source else { continue };
            let declared = project.root.get("volumes").and_then(|all| all.get(key));
            if let Some(name) = declared.and_then(|declared| declared.get("name")) {
                self.plain_text(name);
            }

            let VolumeName { name, has_prefix } = volume_name(project, key, declared);
            if seen.insert(name.clone(), has_prefix).is_some_and(|other| other != has_prefix) {
                self.refuse(&mount.at, format!("another volume is named {name} too; rename one"));
            }
            mount.source = Source::Named(name);
        }
    }

    /// One volume cannot be in another. The outer one keeps the data of an inner one that is not shared.
    fn drop_nested_mounts(&mut self, mounts: &mut Vec<ServiceMount>) {
        let all_mounts = mounts.clone();
        mounts.retain(|ServiceMount { service_index, mount }| {
            let is_shared = all_mounts.iter().filter(|other| other.mount.source == mount.source).count() > 1;
            if is_shared {
                return true;
            }

            let outer = all_mounts
                .iter()
                .find(|other| other.service_index == *service_index && encloses(&other.mount, mount));
            let Some(ServiceMount { mount: outer, .. }) = outer else { return true };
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

    fn declared_size(&mut self, declared: &Node, name: &Name) -> Option<Toml> {
        self.check_keys(declared, "volumes", "name external driver driver_opts");
        self.check_driver(declared, name.as_str());
        if declared.get("external").is_some_and(|external| external.text() != Some("false")) {
            self.note(&declared.at, "an external volume becomes a new, empty one");
        }
        self.parse_or_refuse(declared.get("x-holdfast")?.get("size"), value_syntax::size).map(Toml::text)
    }
}

/// Whether `outer` is writable and has the target of `inner` below its own.
fn encloses(outer: &Mount, inner: &Mount) -> bool {
    !outer.is_read_only && path_below(&inner.target, &outer.target).is_some_and(|rest| !rest.is_empty())
}

/// The first entry of `volumes` at the top that declares anything for the volume with this name.
fn declaration<'p>(project: &'p Project, name: &str) -> Option<&'p Node> {
    for (key, declared) in project.root.entries_of("volumes") {
        if !declared.is_null() && volume_name(project, key, Some(declared)).name == name {
            return Some(declared);
        }
    }
    None
}

/// The first entry of `volumes` at the top that binds this folder.
fn declaration_of_folder<'p>(project: &'p Project, path: &str) -> Option<&'p Node> {
    let mut declarations = project.root.entries_of("volumes").iter().map(|(_, declared)| declared);
    declarations.find(|declared| BoundFolder::of(declared).is_some_and(|folder| folder.path() == path))
}

/// A folder below one that another service mounts is a directory of that volume.
fn share_folders(mounts: &mut [ServiceMount]) {
    let mut folders = BTreeSet::new();
    for ServiceMount { mount, .. } in mounts.iter() {
        if let Source::Folder(path) = &mount.source {
            folders.insert(path.clone());
        }
    }

    for ServiceMount { mount, .. } in mounts {
        let Source::Folder(path) = &mount.source else { continue };
        let outermost = folders.iter().find_map(|outer| Some((outer, path_below(path, outer)?)));
        if let Some((outer, rest)) = outermost
            && !rest.is_empty()
        {
            mount.subdir = Some(rest.to_owned());
            mount.source = Source::Folder(outer.clone());
        }
    }
}

/// Builds the keys of a `[[volumes]]` table that say which processes mount the volume, and where.
///
/// If the volume needs a `mounts` list, this also sets `unique` on each single-instance service that writes to it.
fn mount_keys(mounts: &[ServiceMount], services: &mut [Service], extension_keys: &[Key]) -> Vec<Key> {
    // As in Compose, the replicas of a service share its volume, unless that has `per_replica`.
    let is_per_replica = extension_keys
        .iter()
        .any(|key| key.name == "per_replica" && matches!(&key.value, Toml::Raw(text) if text == "true"));

    // The short form, with `process` and `path`, is for an instance that has the whole volume to itself, for writing.
    if let [ServiceMount { service_index, mount }] = mounts
        && mount.subdir.is_none()
        && !mount.is_read_only
        && (is_per_replica || has_one_instance(&services[*service_index]))
    {
        return vec![
            Key::new("process", Toml::text(&services[*service_index].name), &mount.at),
            Key::new("path", Toml::text(&mount.target), &mount.at),
        ];
    }

    let mut lines = Vec::new();
    for ServiceMount { service_index, mount } in mounts {
        let service = &mut services[*service_index];
        let is_single_instance_writer = !mount.is_read_only && has_one_instance(service);
        if is_single_instance_writer && !service.has("unique") {
            let why = "as in Compose, two releases never write to a volume at once";
            service.keys.push(Key::new("unique", Toml::raw(true), &mount.at).with_comment(why));
        }

        let mut table = vec![("process", Toml::text(&service.name)), ("path", Toml::text(&mount.target))];
        if let Some(subdir) = &mount.subdir {
            table.push(("subdir", Toml::text(subdir)));
        }
        if mount.is_read_only {
            table.push(("read_only", Toml::raw(true)));
        }
        lines.push(Key::new("", Toml::table(table), &mount.at));
    }
    vec![Key::new("mounts", Toml::Lines(lines), &mounts[0].mount.at)]
}

fn has_one_instance(service: &Service) -> bool {
    !service.is_task && !service.has("replicas")
}
