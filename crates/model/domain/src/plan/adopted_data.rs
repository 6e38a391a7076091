//! Data outside of volumes in a rollout: it is adopted before its instance goes, and adopted uploads do not tie a process to a
//! lost host. See [`crate::adopted_data`].

use super::{
    Difference,
    environment_inventory::{Group, Inventory},
    node_liveness::{is_offline, why_not_replaced},
    rollout::{Pass, placement_request},
};
use crate::{
    adopted_data::{AdoptedVolume, DataCommand, decide::Adopter},
    decide::{Command, Context},
    event::Actor,
    placement::Fleet,
    volumes::Rooms,
};
use holdfast_types::{
    EnvHealth, InstanceId, Name,
    env_fault::{EnvFault, Symptom},
    layer::{LAYER_KEPT, listed},
    shell::quoted,
};

impl Pass<'_, '_> {
    /// Takes one step that gives a process other volumes. Returns whether it has; the rest of the pass would be outdated.
    pub(super) fn reconcile_data(&mut self) -> bool {
        let inventory = self.inventory;
        let data = &inventory.env.data;
        if (data.found.is_empty() && data.adopted.is_empty()) || inventory.state.is_deleted(inventory.env_id)
        {
            return false;
        }

        let env = inventory.env_id;
        for (name, group) in inventory.groups.iter().filter(|(_, group)| group.declared) {
            let process = name.clone();
            let (command, why) = if let Some(rooms) = inventory.rooms_to_adopt(name, group) {
                (
                    DataCommand::Keep { env, process, rooms },
                    "its instance goes, and has data outside a volume",
                )
            } else if inventory.may_leave_uploads(name) {
                (DataCommand::LeaveBehind { env, process }, "the host of its uploads is lost")
            } else if let Some(adopted) =
                data.adopted.iter().find(|adopted| inventory.may_return(name, adopted))
            {
                (DataCommand::Return { env, volume: adopted.volume.name.clone() }, "its uploads are back")
            } else {
                continue;
            };
            self.push(Command::Data(command), inventory.env.changed, why);
            return true;
        }
        false
    }
}

impl Inventory<'_> {
    fn adopter<'s>(&'s self, process: &'s Name) -> Option<Adopter<'s>> {
        let release = self.state.release_of(self.env.target())?;
        release.manifest.processes.contains_key(process).then_some(Adopter {
            state: self.state,
            release,
            process,
        })
    }

    /// The rooms for an adoption, if the data of a process has to be adopted now and can be. Data that cannot be adopted holds
    /// nothing up here: an apply has been refused for it, and all other reasons to replace an instance must not wait.
    fn rooms_to_adopt(&self, process: &Name, group: &Group<'_>) -> Option<Rooms> {
        let adopter = self.adopter(process)?;
        let holders = adopter.holders(self.now);
        let present: Vec<InstanceId> = holders.iter().filter(|it| it.is_present).map(|it| it.id).collect();

        let all_stay = present.iter().all(|id| group.staying.iter().any(|replica| replica.id == *id));
        let is_settled = !present.is_empty() && all_stay && group.staying.len() as u32 == group.desired;
        if holders.is_empty() || is_settled {
            return None;
        }

        let rooms = Rooms::of(self.observed);
        let context = Context {
            now: self.now,
            actor: Actor::System,
            judged: None,
            request: None,
            cause: None,
            random: 0,
        };
        adopter.adopt_found(&rooms, &context).ok().map(|_| rooms)
    }

    /// Whether only adopted uploads tie a process to an offline node, and another node could take it now.
    fn may_leave_uploads(&self, process: &Name) -> bool {
        let Self { state, observed, now, env_id: env, .. } = *self;
        let Some(Adopter { release, .. }) = self.adopter(process) else { return false };
        let Some(names) = state.only_uploads_of(env, &release.manifest, process) else { return false };
        let Some((_, volume)) = state.volumes.named(env, &names[0], 0) else { return false };

        let node = volume.node;
        let is_lost = state.nodes.get(&node).is_some_and(|record| is_offline(observed, node, record, now))
            && why_not_replaced(state, observed, env, node, now).is_none();
        if !is_lost || self.groups[process].desired == 0 {
            return false;
        }

        let mut without = release.manifest.clone();
        without.volumes.retain(|volume| !names.contains(&volume.name));
        let Some(ask) = placement_request(self, process, 1) else { return false };
        !Fleet::new(state, observed, now).place_without_volumes(state, &without, &ask).nodes.is_empty()
    }

    /// Whether a process can have the uploads again that it has left behind: their host is back, and it has no newer data.
    fn may_return(&self, process: &Name, adopted: &AdoptedVolume) -> bool {
        if !adopted.is_left_behind || !adopted.is_of(process) {
            return false;
        }
        let Some(adopter) = self.adopter(process) else { return false };
        let Some((_, volume)) = self.state.volumes.named(self.env_id, &adopted.volume.name, 0) else {
            return false;
        };

        let mut others = adopter.release.manifest.mounts_of(process);
        let has_conflict = others.any(|(other, path)| {
            let existing = self.state.volumes.named(self.env_id, &other.name, 0);
            adopted.data.overlaps(path) || existing.is_some_and(|(_, other)| other.node != volume.node)
        });
        let has_newer_data = adopter.holders(self.now).iter().any(|holder| holder.is_present);
        self.state.is_reachable(volume.node)
            && !self.state.is_disabled(volume.node)
            && !has_conflict
            && !has_newer_data
    }

    /// Whether a process waits for the time at which its instances on an offline node may be replaced.
    pub(super) fn has_uploads_on_offline_node(&self) -> bool {
        self.env.data.adopted.iter().any(|adopted| {
            let volume = self.state.volumes.named(self.env_id, &adopted.volume.name, 0);
            adopted.volume.is_shared() && volume.is_some_and(|(_, volume)| volume.offline.is_some())
        })
    }

    /// The data that has no volume, and the files that processes run without.
    pub(super) fn data_lines(&self) -> Vec<Difference> {
        let mut lines = Vec::new();
        let Some(release) = self.state.release_of(self.env.target()) else { return lines };

        for process in release.manifest.processes.keys() {
            let holders = self.state.data_holders(self.env_id, &release.manifest, process, self.now);
            let (running, gone): (Vec<_>, Vec<_>) = holders.iter().partition(|holder| {
                holder.is_present
                    && self.state.instances.get(&holder.id).is_some_and(|instance| instance.is_live())
            });

            if let Some(holder) = running.first() {
                let detail = format!("no volume holds {}", listed(&holder.data));
                lines.push(self.data_line(EnvHealth::Healthy, process, Symptom::DataOutsideVolume, detail));
            }
            let Some(holder) = gone.last() else { continue };
            let data = listed(&holder.data);
            if let Some(ended) = holder.found.ended {
                let detail = format!(
                    "an earlier instance had {data}. Its layer is kept until {}; copy from it with holdfast layers copy-out {} DIR",
                    ended.plus(LAYER_KEPT),
                    quoted(&format!("{}:{}", holder.id, holder.data[0].paths()[0]))
                );
                lines.push(self.data_line(EnvHealth::Healthy, process, Symptom::FilesLeftBehind, detail));
            } else if !self.state.is_reachable(holder.found.node) {
                let detail =
                    format!("{data} stayed on the offline node {}", self.state.node_name(holder.found.node));
                lines.push(self.data_line(EnvHealth::Degraded, process, Symptom::FilesLeftBehind, detail));
            }
        }

        for adopted in self.env.data.adopted.iter().filter(|adopted| adopted.is_left_behind) {
            let name = &adopted.volume.name;
            let Some((_, volume)) = self.state.volumes.named(self.env_id, name, 0) else { continue };
            let way_on = if self.state.is_reachable(volume.node) {
                format!("Copy them with holdfast volumes copy-out {name} DIR, and then delete that volume")
            } else {
                format!("They come back with that node, or with holdfast volumes restore {name} --to NODE")
            };
            let node = self.state.node_name(volume.node);
            let detail =
                format!("the files in {} stayed in volume {name} on node {node}. {way_on}", adopted.data);
            lines.push(self.data_line(
                EnvHealth::Degraded,
                &adopted.process,
                Symptom::FilesLeftBehind,
                detail,
            ));
        }
        lines
    }

    fn data_line(&self, health: EnvHealth, process: &Name, symptom: Symptom, detail: String) -> Difference {
        self.info_line(health, EnvFault::Symptom { process: process.clone(), symptom, detail })
    }
}
