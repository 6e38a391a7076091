//! Restores: what a new volume is filled with, where it goes, and what is lost.

use super::{
    PassedOver, Restored, Rooms, Volume, VolumeEvent, VolumeRefusal,
    decide::{busy, check_replica, database_refusal, decision_for_env, may_create, restore_in_progress},
    replica_name,
    restore_sources::ResolvedSource,
};
use crate::{
    confirmation::{Confirmed, Content},
    decide::{Context, Decision, Rejection, conflict},
    state::State,
};
use holdfast_types::{
    ByteSize, EnvId, Name, NodeId, Timestamp, VolumeId,
    database::DatabaseServer,
    limits,
    volume::{Condition, Integrity, Origin},
};

/// A restore, as a user asks for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// The environment that gets the new volume.
    pub env: EnvId,
    /// The name that it takes.
    pub name: Name,
    pub replica: u32,
    /// The volume whose snapshots and backups are meant. `None`: the one that has the name, else the last that had it.
    pub of: Option<VolumeId>,
    /// The content that the new volume is filled with.
    pub from: Source,
    /// The new volume's node. `None`: that of the volume that has the name, else one with room.
    pub to: Option<NodeId>,
    /// The new volume's size, if it is to be larger than the old volume. A new name that no release declares needs one.
    pub size: Option<ByteSize>,
}

/// The snapshot or backup that a restore reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// Of a lost or damaged volume: the newest data that is not known to be damaged. Of a healthy database: the newest such
    /// data in the store. Of another healthy volume: its last proven backup.
    Default,
    /// A database as it was at this time.
    Time(Timestamp),
    /// The present data of a database, upgraded for this server.
    Upgrade(Box<DatabaseServer>),
    /// The snapshot with this number.
    Snapshot(u32),
    /// Its part of the environment's recovery point before this release, also if a volume that it has replaced took it.
    BeforeRelease(u32),
    /// The backup whose id begins so, of any volume that had the name; or `latest`, proven or not.
    Backup(String),
    /// That backup of a database, and all WAL that can be replayed after it.
    BackupAndWal(String),
    /// A repository that the log need not know.
    Repository {
        url: String,
        /// The backup in it; `None` for the newest one that was not found damaged.
        id: Option<String>,
        /// The cluster that must have made it; `None` accepts a foreign one.
        cluster: Option<String>,
    },
}

/// The writes to a volume that a restore or a deletion gives up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// What was written after this is lost. `None`: no copy is known, so all may be.
    pub from: Option<Timestamp>,
    /// When its node was found offline. `None`: until the volume is replaced or deleted.
    pub to: Option<Timestamp>,
}

impl Loss {
    pub(super) fn of(volume: &Volume, from: Option<Timestamp>) -> Self {
        // A backup from after that has its time from a clock that is ahead.
        Self { from, to: volume.offline.filter(|to| Some(*to) > from) }
    }
}

/// The effects that a restore would have now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restoration {
    /// The volume that it makes.
    pub new: Restored,
    /// The copy that it reads, for people; `None` if the log does not know that copy.
    pub copy: Option<String>,
    /// What the proof of that copy has said.
    pub integrity: Option<Integrity>,
    /// The newer copies that it does not take, newest first.
    pub passed_over: Vec<PassedOver>,
    /// What the volume that has the name loses; `None` if the name is free.
    pub loss: Option<Loss>,
    /// That volume's node is offline and may still write: the confirmation must acknowledge
    /// [`PARTIAL_VIEW_REMOVES_NOTHING`](crate::nodes::decide::PARTIAL_VIEW_REMOVES_NOTHING).
    pub must_declare_off: bool,
    /// An earlier restore that failed, and is deleted with this one.
    pub abandons: Option<VolumeId>,
    /// What the confirmation is bound to. Of the last proven backup that is not its id: a newer one loses less.
    pub content: Content,
}

impl Restore {
    /// Works out what this restore would do, without changing anything.
    ///
    /// # Errors
    /// Fails with the reason why the restore is not possible.
    pub fn plan(&self, state: &State, rooms: &Rooms) -> Result<Restoration, Rejection> {
        may_create(state, self.env, limits::VOLUME_MIN)?;
        check_replica(self.replica)?;
        state.check_restore_into_preview(self)?;

        let named = state.volumes.named(self.env, &self.name, self.replica);
        let replaces = named.map(|(id, _)| id);
        let old = named.map(|(_, old)| old.as_ref());

        // Refuse if an earlier restore of this volume is still running. If that restore has failed, or its node was
        // revoked, this one replaces it.
        let pending = replaces.and_then(|id| state.volumes.replacement(id));
        if let Some(old) = old
            && let Some((id, other)) = pending
            && (other.is_unfinished_move()
                || (other.report.condition == Condition::Creating && !state.is_revoked(other.node)))
        {
            return Err(restore_in_progress(state, old, id));
        }

        let resolved = self.resolve(state, rooms)?;
        let database = self.database_for(state, &resolved, old)?;
        let has_store = state.org_of(self.env).is_some_and(|org| state.volumes.store_of(org).is_some());
        if matches!(resolved.origin, Origin::Backup { .. }) && !has_store {
            return Err(VolumeRefusal::NoStore.into());
        }

        let size = self.size_for(state, &resolved, old)?;
        let node = self.choose_node(state, rooms, resolved.node, old, size)?;
        // If the old volume's node is offline, the user must confirm that it is really switched off.
        let must_declare_off = old.is_some_and(|old| old.offline.is_some());

        // These are the facts that the user is shown and has to confirm.
        let mut content = Content::default();
        content.add("volume", replaces.map_or_else(|| "none".to_owned(), |id| id.to_string()));
        content.add("its node", if must_declare_off { "offline" } else { "not offline" });
        content.add("new node", state.node_name(node));
        content.add("source", self.source_text(state, &resolved)?);

        // Data written after `kept_until` is lost. Use the time of the recovery point only if the old node is offline.
        // While the node is online, the newest point keeps advancing, which would change the text that the user sees.
        let as_of = resolved.as_of();
        let kept_until = if must_declare_off { resolved.point.map(|point| point.at) } else { as_of };

        let ResolvedSource { origin, point, source, passed_over, .. } = resolved;
        let name = self.name.clone();
        let replica = self.replica;
        Ok(Restoration {
            new: Restored {
                env: self.env,
                name,
                replica,
                node,
                size,
                origin,
                as_of,
                source,
                replaces,
                database,
            },
            copy: point.map(|point| point.to_string()),
            integrity: point.map(|point| point.integrity),
            passed_over,
            loss: old.map(|old| Loss::of(old, kept_until)),
            must_declare_off,
            abandons: pending.map(|(id, _)| id),
            content,
        })
    }

    /// What opens the database that this restores; `None` if it is not known to be one.
    ///
    /// # Errors
    /// There is no such source.
    pub fn database(&self, state: &State, rooms: &Rooms) -> Result<Option<Box<DatabaseServer>>, Rejection> {
        Ok(self.resolve(state, rooms)?.database)
    }

    /// What opens the new volume. Rejects data of another major version than the name has now, if there is a choice.
    fn database_for(
        &self,
        state: &State,
        resolved: &ResolvedSource<'_>,
        old: Option<&Volume>,
    ) -> Result<Option<Box<DatabaseServer>>, Rejection> {
        let present = old
            .and_then(|old| old.database.clone())
            .or_else(|| state.declared_database(self.env, &self.name));
        let (Some(restored), Some(present)) = (&resolved.database, &present) else {
            return Ok(resolved.database.clone().or(present));
        };

        let has = present.database.version;
        let gets = restored.database.version;

        // Data from before an upgrade is better than none. The database then runs the old version until it is upgraded again.
        let is_last_resort = self.from == Source::Default && old.is_some_and(|old| state.needs_recovery(old));
        let declared = state.declared_database(self.env, &self.name);
        let is_declared = declared.is_some_and(|declared| declared.database.version == gets);
        if has != gets && !is_last_resort && !is_declared && !matches!(self.from, Source::Upgrade(_)) {
            let is = format!("has PostgreSQL {has}, and that data is of version {gets}");
            let instead = "restore it as a copy, and move its data with holdfast db export";
            return Err(database_refusal(&self.name, is, instead));
        }
        Ok(Some(restored.clone()))
    }

    fn size_for(
        &self,
        state: &State,
        resolved: &ResolvedSource<'_>,
        old: Option<&Volume>,
    ) -> Result<ByteSize, Rejection> {
        let mut size =
            self.size.max(state.declared_volume(self.env, &self.name).map(|declared| declared.size));

        // A revoked node may have reported any size, so a size that is asked for overrules it.
        let is_overruled = self.size.is_some() && old.is_some_and(|old| state.is_revoked(old.node));
        if !is_overruled {
            size = size.max(resolved.size).max(old.map(|old| old.size));
        }

        let Some(size) = size else {
            let what = "a restore under a new name".to_owned();
            return Err(Rejection::Invalid {
                what,
                why: "needs a size: give one, or create the volume first",
            });
        };
        may_create(state, self.env, size)?;
        Ok(size)
    }

    /// What a confirmation binds of the source. The default of a healthy volume may move on to a newer backup meanwhile.
    fn source_text(&self, state: &State, resolved: &ResolvedSource<'_>) -> Result<String, Rejection> {
        if self.from == Source::Default {
            let (_, volume) = self.source_volume(state)?;
            if !state.needs_recovery(volume) {
                return Ok(volume.proof_text());
            }
        }
        Ok(resolved.as_of().map_or_else(|| "a repository".to_owned(), |at| at.to_string()))
    }

    /// Starts this restore, if its plan is still the one that the user was shown and has confirmed.
    pub(super) fn decide(
        &self,
        state: &State,
        rooms: &Rooms,
        shown: &Content,
        confirmed: &Confirmed,
        context: &Context,
    ) -> Result<Decision, Rejection> {
        confirmed.check()?;
        let Restoration { new, must_declare_off, abandons, content, .. } = self.plan(state, rooms)?;
        content.unchanged_since(shown)?;

        let name = replica_name(&self.name, self.replica);

        // An offline node may still be writing to the old volume, so the user must confirm that it is switched off.
        let is_declared_off = confirmed.declares_node_off();
        if must_declare_off && !is_declared_off {
            let cannot = "be replaced until you confirm that the node is off";
            return Err(conflict(format!("volume {name}"), "on an offline node", cannot));
        }

        let node = new.node;
        let volume = VolumeId::from_parts(context.now, context.random_bits(0));
        let mut events = Vec::new();
        // Delete the volume of an earlier restore that cannot finish.
        if let Some(abandoned) = abandons {
            events.push(VolumeEvent::Deleted {
                volume: abandoned,
                forced: false,
                confirmed: confirmed.clone(),
            });
        }
        events.push(VolumeEvent::RestoreStarted {
            volume,
            restore: Box::new(new),
            confirmed: confirmed.clone(),
        });

        let verb = if matches!(self.from, Source::Upgrade(_)) { "upgrading" } else { "restoring" };
        let summary = format!("{verb} volume {name} on {} as {volume}", state.node_name(node));
        Ok(decision_for_env(state, self.env, events, summary).with_node(node))
    }

    fn choose_node(
        &self,
        state: &State,
        rooms: &Rooms,
        required_node: Option<NodeId>,
        old: Option<&Volume>,
        size: ByteSize,
    ) -> Result<NodeId, Rejection> {
        let node = match (self.to, required_node, old) {
            (Some(to), Some(required_node), _) if to != required_node => {
                let why =
                    "must be the snapshot's own; to take the present data to another node, use holdfast move";
                return Err(Rejection::Invalid { what: "the node".to_owned(), why });
            }
            (Some(node), ..) | (_, Some(node), _) => node,
            (None, None, Some(old)) if old.offline.is_some() => {
                let is = format!("is on node {}, which is offline", state.node_name(old.node));
                return Err(busy(old, is, "name another node with --to"));
            }
            (None, None, Some(old)) => old.node,
            (None, None, None) => rooms.choose(state, self.env, self.replica, size)?,
        };
        rooms.takes(state, node, size)?;
        Ok(node)
    }
}
