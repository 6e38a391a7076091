//! Ends a deploy whose app listens in the wrong place, without waiting for its deadline. Agents judge the sockets, and
//! report the result in their leases.

use super::environment_inventory::{Inventory, Mode};
use crate::{deploys::DeployFailure, event::DeployKind, feature_gates::Feature};
use holdfast_types::{
    Name,
    registry::Repository,
    web_port::{PortSetting, WEB_PROCESS},
};

impl Inventory<'_> {
    /// The failure of the deploy under way, if one of its instances listens in the wrong place.
    pub(super) fn wrong_port(&self) -> Option<DeployFailure> {
        let Mode::Rolling(id, deploy) = self.mode else { return None };
        // Other kinds of deploys start a release that has worked, so its app is only slow.
        if deploy.kind != DeployKind::Apply || !self.state.supports(Feature::V1_1) {
            return None;
        }

        for replica in self.groups.values().flat_map(|group| &group.staying) {
            if replica.instance.deploy != id {
                continue;
            }
            let Some(agent) = self.observed.agent(replica.instance.node) else { continue };
            let Some(notes) = agent.notes.get(&replica.id) else { continue };

            if let Some(port) = notes.iter().find_map(|note| note.wrong_port) {
                let process = replica.instance.process.clone();
                let setting = self.port_setting(&process);
                return Some(DeployFailure::WrongPort { process, instance: replica.id, port, setting });
            }
        }
        None
    }

    /// Where the port of a process can be set. A release does not say from which files its manifest was made.
    fn port_setting(&self, process: &Name) -> PortSetting {
        let Some(release) = self.release else { return PortSetting::File };
        let is_built = Repository::of(&release.image_of(process).reference).is_some();
        // The preview of a pull request shares its connection with the environment that serves.
        let is_of_pull_request = self.env.parent.is_some();

        if process.as_str() != WEB_PROCESS || !is_built || is_of_pull_request {
            PortSetting::File
        } else if release.commit.is_some() {
            PortSetting::GitConnection
        } else {
            PortSetting::Apply
        }
    }
}
