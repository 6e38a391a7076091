//! What is wrong with a volume, and what to do about it.

use super::to_api::{Rows, name_or_id, node_name};
use holdfast_api::VolumeProblem;
use holdfast_domain::{
    Alert,
    plan::{Fullness, Overdue},
    volumes::{RecoveryAdvice, Volume},
};
use holdfast_types::{
    VolumeId,
    advice::Advice,
    volume::{Condition, DesiredVolume, Origin},
};

impl Rows<'_> {
    /// The problems of a volume, the most serious first.
    pub(super) fn problems(&self, id: VolumeId, volume: &Volume) -> Vec<VolumeProblem> {
        // What holds up a move is told with that move, and what is wrong with a standby is told with its primary.
        if volume.desired != DesiredVolume::Active || volume.is_unfinished_move() || volume.is_standby() {
            return Vec::new();
        }

        let mut problems = Vec::new();
        problems.extend(self.bad_condition(id, volume));
        problems.extend(self.offline_node(id, volume));
        if let Some(mismatch) = self.state.move_mismatch(volume) {
            problems.push(VolumeProblem::new(format!("it {mismatch}"), "check the app's data"));
        }
        problems.extend(self.refused_clients(id, volume));
        problems.extend(self.nearly_full(id, volume));

        if let Some(why) = self.usage(id, volume).and_then(|usage| usage.memory_wait.as_ref()) {
            let hint =
                format!("it goes on by itself when {} has the memory", node_name(self.state, volume.node));
            problems.push(VolumeProblem::new(why.clone(), hint));
        }
        if let Some(why) = &volume.report.grow_error {
            let what = format!("it has {} and cannot grow to {}: {why}", volume.report.size, volume.size);
            problems.push(VolumeProblem::new(what, self.growth_hint(id, volume)));
        }

        problems.extend(self.backup_problems(id, volume));
        problems
    }

    /// Describes the problem of a volume that is damaged, gone or could not be made, with advice on what to do.
    fn bad_condition(&self, id: VolumeId, volume: &Volume) -> Option<VolumeProblem> {
        let give_up = Advice::DeleteVolume { volume: id };
        Some(match &volume.report.condition {
            Condition::Creating | Condition::Ready => return None,
            Condition::Damaged(why) => self.with_recovery_advice(format!("it is damaged: {why}"), id, volume),
            Condition::Deleted => {
                let what = format!("it is gone from node {}", node_name(self.state, volume.node));
                self.with_recovery_advice(what, id, volume)
            }
            Condition::Failed(why) if volume.origin == Origin::Empty => {
                VolumeProblem::new(format!("it cannot be created: {why}"), self.fix_on_node(volume))
            }
            Condition::Failed(why) if matches!(volume.origin, Origin::Upgrade { .. }) => {
                let what =
                    format!("the upgrade has failed, and the old version goes on with its data: {why}");
                VolumeProblem::new(what, format!("fix the cause and upgrade again; to give up: {give_up}"))
                    .with_command(give_up)
            }
            // The backup itself is damaged, so trying it again would not help.
            Condition::Failed(why) if !volume.report.damage.is_empty() => {
                self.with_recovery_advice(format!("it cannot be restored: {why}"), id, volume)
            }
            Condition::Failed(why) => {
                let hint = format!("its agent tries again; to give up: {give_up}");
                VolumeProblem::new(format!("it cannot be restored: {why}"), hint).with_command(give_up)
            }
        })
    }

    /// The problem of a volume whose data is of no use.
    fn with_recovery_advice(&self, what: String, id: VolumeId, volume: &Volume) -> VolumeProblem {
        let advice = match self.awaited_by(volume) {
            None => self.state.recovery_advice(id, volume, self.rooms()),
            Some((old_id, old)) if self.state.needs_recovery(old) => {
                self.state.recovery_advice(old_id, old, self.rooms())
            }
            // The app still has its own data, which no other copy may replace unasked.
            Some(_) => RecoveryAdvice {
                finding: "the volume that is in use stays as it is; restore another copy, or give up"
                    .to_owned(),
                command: Some(Advice::DeleteVolume { volume: id }),
            },
        };

        let hint = match advice.command {
            Some(_) => advice.to_string(),
            None => format!("{advice}; check dmesg on its node for disk errors"),
        };
        VolumeProblem { what, hint, command: advice.command }
    }

    /// The volume that a pending restore is to replace.
    fn awaited_by(&self, volume: &Volume) -> Option<(VolumeId, &Volume)> {
        if !volume.is_pending {
            return None;
        }
        let id = volume.replaces?;
        Some((id, self.state.volumes.get(id)?))
    }

    fn offline_node(&self, id: VolumeId, volume: &Volume) -> Option<VolumeProblem> {
        let since = volume.offline?;
        let advice = if volume.is_pending {
            let finding = "give up this restore".to_owned();
            RecoveryAdvice { finding, command: Some(Advice::DeleteVolume { volume: id }) }
        } else {
            self.state.recovery_advice(id, volume, self.rooms())
        };

        Some(VolumeProblem {
            what: format!("node {} is offline since {since}", node_name(self.state, volume.node)),
            hint: format!("it resumes when the node returns; if the node is permanently lost, {advice}"),
            command: advice.command,
        })
    }

    /// Why it is nearly full, and what to do. A server without the node's lease goes by the alert.
    fn nearly_full(&self, id: VolumeId, volume: &Volume) -> Option<VolumeProblem> {
        let grow = format!("holdfast volumes grow {} --size SIZE", name_or_id(id, volume));
        let Some(usage) = self.usage(id, volume) else {
            let is_full = volume.alerts.contains_key(&Alert::VolumeFull);
            return if is_full { Some(VolumeProblem::new("it is nearly full", grow)) } else { None };
        };

        let fullness = volume.fullness(usage)?;
        let hint = match fullness {
            Fullness::Space(_) => grow,
            Fullness::Inodes(_) => format!("delete files, or add inodes with each further 128Mi: {grow}"),
        };
        Some(VolumeProblem::new(format!("it {fullness}"), hint))
    }

    /// Why its database admits no new clients, and what to do.
    fn refused_clients(&self, id: VolumeId, volume: &Volume) -> Option<VolumeProblem> {
        let refusal = self.usage(id, volume)?.database?.refusal?;
        Some(VolumeProblem::new(refusal.to_string(), refusal.remedy(&volume.name)))
    }

    /// What makes a volume grow that has failed to.
    fn growth_hint(&self, id: VolumeId, volume: &Volume) -> String {
        let grows_when_idle = self.usage(id, volume).is_some_and(|usage| usage.grows_when_idle);
        let declared = self.state.declared_volume(volume.env, &volume.name);
        match declared {
            Some(declared) if grows_when_idle && declared.is_shared() => {
                "holdfast stop, then holdfast start".to_owned()
            }
            Some(declared) if grows_when_idle => match declared.users().next() {
                Some((process, _)) => format!("holdfast restart {process}"),
                None => "holdfast restart".to_owned(),
            },
            _ => self.fix_on_node(volume),
        }
    }

    /// Lists what is wrong with the backups of a volume, with their verification, and with a database's WAL archive.
    fn backup_problems(&self, id: VolumeId, volume: &Volume) -> Vec<VolumeProblem> {
        let name = name_or_id(id, volume);
        let report = &volume.report;
        let mut problems = Vec::new();

        if volume.backup.is_some() && self.state.volumes.store_of(volume.org).is_none() {
            let what = "it is not backed up: the org has no backup store";
            problems.push(VolumeProblem::new(what, "holdfast volumes store set URL"));
        }
        if let Some(failure) = &report.backup_failure {
            let hint = format!("fix the cause, then: holdfast volumes backup {name}");
            problems.push(VolumeProblem::new(format!("its last backup failed: {}", failure.error), hint));
        }
        if let Some(problem) = volume.archive_problem() {
            let hint = match report.archive.failure {
                Some(_) => "fix the cause; the archive then goes on by itself",
                None => "a new base backup is made and proven by itself, which ends this message",
            };
            problems.push(VolumeProblem::new(format!("it {problem}"), hint));
        }

        let prove = format!("holdfast volumes backup {name}, then holdfast volumes verify {name}");
        if let Some(failure) = &report.verify_failure {
            problems
                .push(VolumeProblem::new(format!("its last verification failed: {}", failure.error), prove));
        } else if let Some(overdue) = self.state.overdue(volume, self.now) {
            let problem = match overdue {
                Overdue::Proof => "a proven copy is overdue",
                Overdue::Backup => "a backup is overdue",
            };
            problems.push(VolumeProblem::new(problem, prove));
        }
        problems
    }

    fn fix_on_node(&self, volume: &Volume) -> String {
        format!("fix that on {}; its agent tries again", node_name(self.state, volume.node))
    }
}
