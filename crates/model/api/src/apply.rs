//! Manifests: what an apply would change, and the receipt of every write.

use crate::{Code, Outcome, Problem, SecretText};
use holdfast_types::{
    AppId, ChangeId, DeployId, Digest, EnvId, EventId, EventKind, InstanceId, Name, NamespaceId, NodeId,
    ReleaseId, RequestId, SecretKey, TokenId, VolumeId, manifest::Manifest, plan::PinnedImage,
    project::ProjectId,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Apply a manifest to an environment. With `?plan=true` nothing is written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyRequest {
    /// The environment; created if it does not exist.
    pub env: Name,
    /// The manifest, which declares the desired state of the environment.
    pub manifest: Manifest,
    /// Makes a new environment a preview, or renews one: it is deleted with its volumes after this time. The manifest is
    /// taken as it is: the client leaves out what a preview is not to have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<holdfast_types::DurationMs>,
    /// Ports to claim although another program listens on them. The route gets each port when that program releases it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub take_ports: BTreeSet<u16>,
    /// Paths whose files may be lost from now on. No volume adopts data there; see also `uncovered` in the plan.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub allow_ephemeral: BTreeSet<String>,
    /// Volumes and databases that may start empty although data is left behind; see `empty_starts` in the plan.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub start_empty: BTreeSet<Name>,
    /// Routes that may be opened although someone else has closed them; see `reopened_routes` in the plan.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub reopen: BTreeSet<String>,
    /// The folder that the manifest comes from. The environment remembers it; absent leaves the one that it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ProjectId>,
    /// Also takes the newer images of the tags that would be kept; see `newer_images` in the plan.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pull: bool,
    /// The digest of the app's image, from a plan. This image is deployed even if its tag has moved since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<Digest>,
    /// The same for processes and tasks with their own image.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub digests: BTreeMap<Name, Digest>,
    /// Secrets to set in the same write, by name. Unchanged values are left out; a plan names the others.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<SecretKey, SecretText>,
}

impl ApplyRequest {
    /// A request that confirms nothing, and names no digests.
    pub fn new(env: Name, manifest: Manifest) -> Self {
        Self {
            env,
            manifest,
            expires: None,
            take_ports: BTreeSet::new(),
            allow_ephemeral: BTreeSet::new(),
            start_empty: BTreeSet::new(),
            reopen: BTreeSet::new(),
            project: None,
            pull: false,
            digest: None,
            digests: BTreeMap::new(),
            secrets: BTreeMap::new(),
        }
    }
}

/// The manifest that an environment runs or is deploying.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseManifest {
    /// The number of the release that has this manifest.
    pub release: u64,
    /// The manifest as it was applied, with generated host names. Secrets are references.
    pub manifest: Manifest,
    /// Whether each mounted file has [`HIDDEN_FILE`] in place of its content, and each `hidden` key has `(hidden)`, because
    /// the caller may not run commands in the environment.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub are_files_hidden: bool,
}

/// What stands for the content of a mounted file that a caller may not read. No manifest with it can be applied.
pub const HIDDEN_FILE: &str =
    "(hidden: only those who may run commands in this environment can read this file)";

/// Whether an apply is only planned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanQuery {
    /// Return the changes without writing anything.
    #[serde(default)]
    pub plan: bool,
}

/// The changes that an apply would make; nothing has changed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlanAnswer {
    /// Differences from the current declaration, in manifest order. Empty if there is nothing to do.
    pub changes: Vec<Difference>,
    /// The app's image as it would be pinned or, if nothing runs that, one of `images`.
    pub image: PinnedImage,
    /// The image of each process and task, if any has its own.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<Name, PinnedImage>,
    /// Tags that have moved, while their processes keep the image that they have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub newer_images: Vec<NewerImage>,
    /// Whether a release with identical content already exists.
    pub release_exists: bool,
    /// The deploy in progress, if any. If there are no changes, it deploys exactly this content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolling: Option<DeployId>,
    /// Ports that another program listens on: the apply is refused unless its request names them in `take_ports`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ports_in_use: BTreeSet<u16>,
    /// Paths where data would miss the volumes from now on, except those that the request names in `allow_ephemeral`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uncovered: Vec<UncoveredPath>,
    /// Volumes and databases that would start empty while data is left behind. The apply is refused unless its request
    /// names them in `start_empty`, and then they are not listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub empty_starts: Vec<EmptyStart>,
    /// Routes that someone else has closed, and that would be opened. The apply is refused unless its request names them
    /// in `reopen`, and then they are not listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reopened_routes: Vec<ReopenedRoute>,
    /// Whether others have changed the environment since the `project` of the request was last applied. If the plan has
    /// no changes, the file has caught up with them, and an apply only records that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unseen_changes: bool,
    /// Whether the app is deployed, and not from the `project` of the request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_other_project: bool,
    /// The secrets of the environment that some process or task would get.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub app_secrets: BTreeSet<SecretKey>,
    /// Warnings to show before asking for confirmation.
    pub warnings: Vec<String>,
}

impl PlanAnswer {
    /// A warning for each of these secrets of a build that the app gets too.
    pub fn build_secret_warnings(&self, build_secrets: &BTreeSet<SecretKey>) -> Vec<String> {
        let mut warnings = Vec::new();
        for name in build_secrets.intersection(&self.app_secrets) {
            warnings.push(format!(
                "the build secret {name} also reaches the app; if only builds need it, deploy a manifest that gives it to no \
                 process, and run: holdfast secrets set {name} --build-only"
            ));
        }
        warnings
    }
}

/// The digits of a digest that a message shows.
const DIGEST_DIGITS: usize = 12;

/// The image that a tag has moved to, and that an apply takes only with `pull`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewerImage {
    /// The tag, with the digest that it has now.
    pub image: PinnedImage,
    /// The processes and tasks that keep an older image.
    pub processes: Vec<Name>,
    /// Whether the manifest asks for that with `pull`. Otherwise an apply that changes nothing else is refused.
    pub is_kept_by_policy: bool,
}

impl NewerImage {
    /// Names the image and the command that takes it.
    pub fn warning(&self) -> String {
        let names: Vec<&str> = self.processes.iter().map(Name::as_str).collect();
        format!(
            "{} has a newer image, {}, which this does not deploy to {}. To take it, run: holdfast pull {}",
            self.image.reference,
            &self.image.digest.hex()[..DIGEST_DIGITS],
            names.join(", "),
            names.join(" ")
        )
    }

    /// The refusal of an apply that changes nothing, if it could be mistaken for a deploy of one of these images.
    pub fn refusal(images: &[Self]) -> Option<Problem> {
        let newer = images.iter().find(|newer| !newer.is_kept_by_policy)?;
        let detail = format!(
            "nothing was deployed: {} has a newer image, but an image with data is updated only on request",
            newer.image.reference
        );
        let hint = "to take it, the same command with --pull; to decide for every apply, set pull to \"always\" or \
                    \"missing\" in the process (in a Compose file: pull_policy)";
        Some(Problem::new(Code::Conflict, detail).with_hint(hint))
    }
}

/// A path at which a process keeps data and that nothing covers, while the process has a volume at another path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UncoveredPath {
    /// The process that runs the image.
    pub process: Name,
    /// The path as the image declares it with `VOLUME`, or at which the process has had a volume until now.
    pub path: String,
    /// In the second case: the path to which that volume moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<String>,
    /// Whether a volume of the process exists already. Then the apply is refused unless it names the path in
    /// `allow_ephemeral`.
    pub has_data: bool,
}

impl UncoveredPath {
    /// What is wrong, as a clause for people.
    pub fn problem(&self) -> String {
        let Self { process, path, .. } = self;
        match &self.moved_to {
            Some(new_path) => format!(
                "the volume of {process} moves from {path} to {new_path}, but neither the image nor the settings of \
                 {process} name the new path"
            ),
            None => format!(
                "the image of {process} keeps data in {path}, but {process} has its volume at another path"
            ),
        }
    }
}

/// A volume or database that an apply would create, while the data of the app stays behind in another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EmptyStart {
    /// The volume or database that would start empty.
    pub name: Name,
    /// Whether it is a database.
    pub is_database: bool,
    /// The volume or database that has the data.
    pub left_behind: Name,
    /// Whether `renamed_from` can give that data to the new name.
    pub can_rename: bool,
}

impl EmptyStart {
    /// What is wrong, as a clause for people.
    pub fn problem(&self) -> String {
        let kind = if self.is_database { "database" } else { "volume" };
        format!(
            "the {kind} {} would start empty, and the data in {} would be left behind",
            self.name, self.left_behind
        )
    }

    /// How to keep the data, as a clause for people.
    pub fn remedy(&self) -> String {
        let Self { name, left_behind, .. } = self;
        if !self.can_rename {
            return format!(
                "to keep the data, leave {left_behind} where it is, add {name} beside it, and copy the data over; \
                 renamed_from cannot do that here"
            );
        }

        if self.is_database {
            format!("to keep the data, add renamed_from = \"{left_behind}\" to [databases.{name}]")
        } else {
            format!(
                "to keep the data, add renamed_from = \"{left_behind}\" to the volume {name} (in a Compose file, at the \
                 top: x-holdfast: {{ volumes: {{ {name}: {{ renamed_from: {left_behind} }} }} }})"
            )
        }
    }

    /// Both ways on for a user of the command line.
    pub fn hint(&self) -> String {
        format!("{}; to start empty, the same command with --start-empty {}", self.remedy(), self.name)
    }
}

/// A route that an apply would open, although someone else has closed it since the file was last applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReopenedRoute {
    /// The route's host with its path, or its port, as in `shop.example/admin`, `5432` or `53/udp`.
    pub route: String,
    /// What the apply does to it, for people, as in `it loses allow_from`.
    pub effect: String,
    /// The name of the user or token that closed it, or `a Git push`.
    pub closed_by: String,
    /// When it was closed.
    pub closed_at: holdfast_types::Timestamp,
}

impl ReopenedRoute {
    /// What is wrong, as a clause for people.
    pub fn problem(&self) -> String {
        let Self { route, effect, closed_by, closed_at } = self;
        format!("this opens the route {route}, which {closed_by} closed at {closed_at}: {effect}")
    }

    /// Both ways on for a user of the command line.
    pub fn hint(&self) -> String {
        format!(
            "to keep the route closed, make the same change in your file; to open it, the same command with --reopen {}",
            crate::shell::quoted(&self.route)
        )
    }
}

/// One difference between the current and the new declaration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Difference {
    /// The path of the field, as keys joined by dots.
    pub path: String,
    /// The current value, if any.
    pub before: Option<String>,
    /// The new value, if any.
    pub after: Option<String>,
}

/// The result of a write. Repeating a request id returns the same receipt, except that a secret is returned only once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Receipt {
    /// The id of the request, with which its outcome can be looked up again.
    pub request_id: RequestId,
    /// Whether the request was executed.
    pub outcome: Outcome,
    /// The last event it caused or, if it changed nothing, the event the answer reflects.
    pub event: EventId,
    /// The events that the request caused.
    pub events: Vec<EventSummary>,
    /// The objects that the write created or changed.
    pub result: ResultBody,
}

impl Receipt {
    /// What the write has only started, and the command that shows its end; none if the write is all there is to it.
    pub fn started(&self) -> Option<(&'static str, &'static str)> {
        self.events.iter().find_map(|event| match event.known_kind()? {
            EventKind::DeployStarted => Some(("the deploy", "holdfast status")),
            EventKind::RunCreated => Some(("the run", "holdfast tasks runs")),
            EventKind::RunWithdrawn if !self.has_event(EventKind::RunJudged) => {
                Some(("stopping the run", "holdfast tasks runs"))
            }
            EventKind::VolumeCreated
            | EventKind::VolumeResized
            | EventKind::VolumeRestoreStarted
            | EventKind::VolumeTaskRequested => {
                Some(("the work on the volume", "holdfast volumes show VOLUME"))
            }
            EventKind::VolumeMoveRequested | EventKind::VolumeMovePauseAllowed => {
                Some(("the move", "holdfast move --wait"))
            }
            EventKind::CertificateRequested => Some(("the order", "holdfast certs")),
            EventKind::NodeDraining => Some(("the drain", "holdfast nodes")),
            EventKind::NodeKeyRetired => Some(("the change of its key", "holdfast nodes links")),
            _ => None,
        })
    }

    /// Whether the request caused an event of this kind.
    pub fn has_event(&self, kind: EventKind) -> bool {
        self.events.iter().any(|event| event.is(kind))
    }
}

/// An event without its payload, as a receipt lists it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventSummary {
    /// The position of the event in the log.
    pub id: EventId,
    /// The event's kind, as in `deploy.started`.
    pub kind: String,
    /// The id of the resource that the event is about.
    pub subject: String,
}

impl EventSummary {
    /// Whether the event is of this kind.
    pub fn is(&self, kind: EventKind) -> bool {
        self.kind == kind.as_str()
    }

    /// The kind of the event, if it is one that clients act on.
    fn known_kind(&self) -> Option<EventKind> {
        EventKind::ALL.into_iter().find(|kind| self.is(*kind))
    }
}

/// The objects that a write created or changed. Fields that do not apply are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResultBody {
    /// What the request did, in a few words for people, as in `added user ann`. Absent if it changed nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    /// The app that the request created or changed, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<AppId>,
    /// The environment that the request created or changed, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env: Option<EnvId>,
    /// The release that the request created or deploys, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<ReleaseId>,
    /// The release's number within its app.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release_number: Option<u64>,
    /// The image that the release pins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<PinnedImage>,
    /// The image of each process and task, if any has its own.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<Name, PinnedImage>,
    /// The deploy to follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deploy: Option<DeployId>,
    /// The node that the request enrolled or changed, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The token that the request created or changed, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenId>,
    /// The token's secret. Returned in the first response only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// The configuration namespace that the request created or changed, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<NamespaceId>,
    /// The configuration change that the request drafted or moved on, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<ChangeId>,
    /// The namespace release that it created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_release: Option<u32>,
    /// The volume that the request created or changed, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeId>,
    /// The number of the volume's task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<u64>,
    /// The run of a task that the request is about, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<InstanceId>,
    /// Why nothing changed, if the write had no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unchanged: Option<String>,
    /// Consequences that the user may not expect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}
