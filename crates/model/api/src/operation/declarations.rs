//! Every operation of the API, and how a client fills a path.
//!
//! The word after `=>` is the [`Exposure`](crate::operation::Exposure) of an operation: whether it runs code or reads data in an
//! environment.

use crate::{
    AppRow, ApplyRequest, ApproveRequest, AuditNews, AuditPage, AuditVerified, BackupAsked,
    CertificateRequest, CertificateRow, ChangeEdit, ChangeRow, ChangeView, ChannelRequest, ChannelRow,
    ClientHeard, ClientHeartbeat, ClientRow, ClusterActRequest, ClusterStatus, CommentRequest, ComparedRow,
    ConfigNews, ConfigNewsPage, ConfigRollbackRequest, DeliveryRow, DeployRequest, DeployRow, DraftRequest,
    EnrolRequest, Enrolled, EnvRow, EnvStatus, EventPage, EventRow, Explanation, InstanceRow,
    JoinTokenRequest, KeyRotated, LayerRow, LeaseAnswer, Live, LogList, LoginAnswer, LoginRequest, LogsAsk,
    MemberJoinRequest, MemberJoinSecret, NamespaceChange, NamespaceRequest, NamespaceRow, NodeCertificates,
    NodeImages, NodeRegistry, NodeRow, NodeSecrets, NodeSettings, OwnTokenRequest, PasswordChange,
    PersonChange, PersonIdentity, PersonRequest, PersonRow, PlanAnswer, PublicationRow, Ready, RebuildAnswer,
    RegistryLoginRequest, RegistryRow, RejectRequest, ReleaseRow, ReportAnswer, ReportRequest, RequestState,
    RestartRequest, RevealRequest, RollbackRequest, RolloutAnswer, RolloutRequest, RouteRow, ScaleRequest,
    ScheduleRequest, SchemaAnswer, SchemaRequest, SecretsRequest, SecretsRollbackRequest, SecretsStatus,
    SecretsVersionRow, SnapshotDone, StagedPublishRequest, StagedWriteRequest, StagesRequest, TokenRequest,
    TokenRow, ValueBody, ValueRow, Version, VersionRow, ViewRow, WebhookRequest, WebhookRow, Whoami,
    WithdrawRequest, WriteRequest,
    operation::{
        Access::{May, Node, Open},
        Act, List, One, Operation, Order,
        Permission::{
            Arrange, Configure, Deploy, Enlarge, Exec, Govern, Operate, Own, Read, ReadAccess, ReadLogs,
            ReadServer, Review, Visit,
        },
        Stream, Text, Write, data_plane, get, guarded, list, log, nothing, one, operations, order, post,
        registry, session, start, stream, text, write,
    },
};
use bytes::Bytes;
use std::fmt::Display;

/// The header with the request id of a write.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The header with the event that an answer reflects.
pub const HOLDFAST_EVENT: &str = "holdfast-event";
/// The header with the age of an answer from a follower: milliseconds since it last heard from a leader.
pub const HOLDFAST_AGE: &str = "holdfast-age";
/// The header with the URLs of all servers, separated by commas. An authenticated client gets it by sending it.
pub const HOLDFAST_SERVERS: &str = "holdfast-servers";
/// The header with which a client asks for a redirect to the leader: `redirect`.
pub const HOLDFAST_FORWARD: &str = "holdfast-forward";
/// The header with which a node asks for [deltas](crate::delta): the digest of the version that it has, or `none`.
pub const HOLDFAST_DELTA_BASE: &str = "holdfast-delta-base";
/// The header that makes a renewal a [ping](crate::renewals::Ping): the id of the lease.
pub const HOLDFAST_LEASE: &str = "holdfast-lease";
/// The header with the last event id of a stream's reader.
pub const LAST_EVENT_ID: &str = "last-event-id";
/// The header with the confirmation token of a guarded act.
pub const CONFIRM: &str = "holdfast-confirm";
/// The header that says who confirms a guarded act: `person`, or `script` by default.
pub const CONFIRMED_BY: &str = "holdfast-confirmed-by";
/// The header with the CSRF token of a session, without which its cookie is not valid.
pub const CSRF: &str = "holdfast-csrf";
/// The header with the time and the signature of a webhook message: `t=…,v1=…`.
pub const HOLDFAST_SIGNATURE: &str = "holdfast-signature";
/// The header with the client address of a forwarded request: accepted from servers of the cluster only.
pub const HOLDFAST_SOURCE: &str = "holdfast-source";
/// The query parameter that only explains a guarded act: `POST path?explain`.
pub const EXPLAIN_FLAG: &str = "explain";

operations! {
    /// List orgs
    ORGS: List<crate::OrgRow> = list("/v1/orgs", Read).filtered() => Nothing;
    /// Create an org
    ORG_CREATE: Write<crate::OrgRequest> = write("/v1/orgs", Govern).reauthenticated() => Nothing;
    /// Plan or apply a manifest
    APPLY: Write<ApplyRequest> = write("/v1/orgs/{org}/apply", Deploy).query(&["plan"]).or::<PlanAnswer>().filtered() => Command;
    /// List the environments of an org with their verdicts and usage
    STATUS: List<crate::EnvSummary> = list("/v1/orgs/{org}/status", Read).by_leader_first().filtered() => Nothing;
    /// Get a digest that changes with the verdicts of an org's environments
    STATUS_DIGEST: One<crate::StatusDigest> =
        get("/v1/orgs/{org}/status/digest", May(Read)).by_leader_first().filtered() => Nothing;
    /// List the problems of an org, with those of the cluster that the caller may see
    PROBLEMS: One<crate::ProblemList> = get("/v1/orgs/{org}/problems", May(Read)).by_leader_first().filtered() => Nothing;
    /// List the apps of an org
    APPS: List<AppRow> = list("/v1/orgs/{org}/apps", Read).filtered() => Nothing;
    /// Get an app
    APP: One<AppRow> = one("/v1/orgs/{org}/apps/{app}").filtered() => Nothing;
    /// Delete an app with its environments and their volumes
    APP_DELETE: Act = guarded("/v1/orgs/{org}/apps/{app}/delete") => Nothing;
    /// List the deleted environments and volumes that can be brought back
    DELETED: List<crate::DeletedRow> = list("/v1/orgs/{org}/deleted", Read).filtered() => Nothing;
    /// Bring back a deleted app, environment or volume
    UNDELETE: Write<crate::UndeleteRequest> = write("/v1/orgs/{org}/undelete", Operate).filtered() => Command;
    /// Remove a deleted app, environment or volume for good (an admin or operator: only just after a login)
    PURGE: Act<crate::PurgeRequest> = guarded("/v1/orgs/{org}/purge").reauthenticated().filtered() => Nothing;
    /// List the environments of an app
    ENVS: List<EnvRow> = list("/v1/orgs/{org}/apps/{app}/envs", Read).filtered() => Nothing;
    /// Get the status of an environment
    ENV: One<EnvStatus> = one("/v1/orgs/{org}/apps/{app}/envs/{env}").by_leader_first() => Nothing;
    /// Get the manifest that an environment runs or is deploying
    ENV_MANIFEST: One<crate::ReleaseManifest> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/manifest") => Files;
    /// Delete an environment and its contents (a developer: only a preview)
    ENV_DELETE: Act = guarded("/v1/orgs/{org}/apps/{app}/envs/{env}/delete").to(May(Deploy)) => Nothing;
    /// Scale one or several processes
    SCALE: Write<ScaleRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/scale", Deploy) => Nothing;
    /// Get what the processes of an org reserve and use of memory, with caps that would fit
    MEMORY: One<crate::memory_caps::MemoryReport> = get("/v1/orgs/{org}/memory", May(Read)).by_leader_first().filtered() => Nothing;
    /// Set the memory caps of processes by hand
    MEMORY_SET: Write<crate::memory_caps::SetCapsRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/memory", Deploy) => Nothing;
    /// Lower default memory caps until their processes reach them
    MEMORY_FIT: Write<crate::memory_caps::FitCapsRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/memory/fit", Deploy) => Nothing;
    /// Stop an environment or some of its processes
    STOP: Write<crate::ProcessSelection> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/stop", Deploy) => Nothing;
    /// Start a stopped environment or some of its processes
    START: Write<crate::ProcessSelection> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/start", Deploy) => Nothing;
    /// Close an environment to its visitors, or change the page that they get
    MAINTENANCE_ON: Write<holdfast_types::maintenance::Notice> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/maintenance/on", Deploy) => Nothing;
    /// End the maintenance of an environment
    MAINTENANCE_OFF: Order = order("/v1/orgs/{org}/apps/{app}/envs/{env}/maintenance/off", Deploy) => Nothing;
    /// Get the links with which a team sees its app during maintenance
    MAINTENANCE_LINKS: One<crate::MaintenanceLinks> =
        get("/v1/orgs/{org}/apps/{app}/envs/{env}/maintenance/links", May(Deploy)).by_leader_first() => Nothing;
    /// Log in at a route that has `login`
    VISIT: One<crate::Visit> =
        get("/v1/visit", May(Visit)).query(&["route", "host", "port", "state"]).by_leader_first().filtered() => Nothing;
    /// Pause the schedule of a task
    SCHEDULE_PAUSE: Write<crate::TaskSelection> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/schedules/pause", Deploy) => Nothing;
    /// Resume the schedule of a task
    SCHEDULE_RESUME: Write<crate::TaskSelection> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/schedules/resume", Deploy) => Nothing;
    /// Restart instances
    RESTART: Write<RestartRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/restart", Deploy) => Nothing;
    /// Show what a rollback would change
    ROLLBACK_PLAN: One<crate::RollbackPlan> =
        get("/v1/orgs/{org}/apps/{app}/envs/{env}/rollback", May(Deploy)).query(&["target", "at_least"]) => Nothing;
    /// Roll back to an earlier release
    ROLLBACK: Write<RollbackRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/rollback", Deploy) => Command;
    /// Deploy another image
    DEPLOY: Write<DeployRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/deploy", Deploy) => Command;
    /// Deploy the newer images of tags that an apply keeps, or of some processes
    PULL: Write<crate::ProcessSelection> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/pull", Deploy) => Command;
    /// List releases, newest first
    RELEASES: List<ReleaseRow> = list("/v1/orgs/{org}/apps/{app}/envs/{env}/releases", Read) => Nothing;
    /// List deploys, newest first
    DEPLOYS: List<DeployRow> =
        list("/v1/orgs/{org}/apps/{app}/envs/{env}/deploys", Read).by_leader_first() => Nothing;
    /// Get a deploy
    DEPLOY_ONE: One<DeployRow> =
        one("/v1/orgs/{org}/apps/{app}/envs/{env}/deploys/{deploy}").by_leader_first() => Nothing;
    /// Get the timeline of a deploy, and its differences from the release before
    DEPLOY_TIMELINE: One<crate::DeployTimeline> =
        one("/v1/orgs/{org}/apps/{app}/envs/{env}/deploys/{deploy}/timeline") => Nothing;
    /// List instances
    INSTANCES: List<InstanceRow> =
        list("/v1/orgs/{org}/apps/{app}/envs/{env}/instances", Read).by_leader_first() => Nothing;
    /// List tasks with their next and last runs
    TASKS: List<crate::TaskRow> = list("/v1/orgs/{org}/apps/{app}/envs/{env}/tasks", Read).by_leader_first() => Nothing;
    /// List runs, newest first
    RUNS: List<crate::RunRow> = list("/v1/orgs/{org}/apps/{app}/envs/{env}/runs", Read).by_leader_first() => Nothing;
    /// Start a run of a task, or of another command
    RUN_START: Write<crate::RunRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/runs", Deploy) => Command;
    /// Start a build whose files the caller sends; app and environment are created if they are new
    BUILD_START: Write<crate::builds::BuildRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/builds", Deploy) => Command;
    /// Get the URLs that a manifest's processes would have in an environment, which need not exist
    ROUTE_URLS: Operation<ApplyRequest, holdfast_types::manifest::RouteUrls> =
        post("/v1/orgs/{org}/urls", May(Deploy)).filtered() => Nothing;
    /// Get the Git connection of an environment, with its latest pushes
    GIT: One<crate::git::GitStatus> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/git").by_leader_first() => Nothing;
    /// Connect an environment to a branch; app and environment are created if they are new
    GIT_CONNECT: Write<crate::git::GitConnectRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/git", Deploy) => Command;
    /// Pause, resume, approve, repeat or end deploys from Git
    GIT_ACTION: Write<crate::git::GitAction> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/git/actions", Deploy) => Command;
    /// Get the URL and the secret for the webhook of a forge
    GIT_WEBHOOK: One<crate::git::GitWebhook> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/git/webhook").to(May(Deploy)) => Nothing;
    /// Take a signed webhook of a forge as a hint to poll now
    GIT_NOTIFY: Operation = nothing("/v1/git/{id}", Open).bytes() => Nothing;
    /// Get a run
    RUN: One<crate::RunRow> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/runs/{run}").by_leader_first() => Nothing;
    /// Stop a run
    RUN_STOP: Order = order("/v1/orgs/{org}/apps/{app}/envs/{env}/runs/{run}/stop", Deploy) => Nothing;
    /// Confirm how an unknown run ended
    RUN_CONFIRM: Write<crate::RunConfirmRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/runs/{run}/confirm", Deploy) => Nothing;
    /// Explain the state of an environment
    EXPLAIN: One<Explanation> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/explain").by_leader_first() => Nothing;
    /// Get the graphs of an environment, or of one of its instances or routes
    ENV_GRAPHS: One<crate::graphs::GraphSet> =
        one("/v1/orgs/{org}/apps/{app}/envs/{env}/graphs")
            .query(&["range", "since", "until", "instance", "route"]).by_leader_first() => Nothing;
    /// List secret names and the version that each instance has
    SECRETS: One<SecretsStatus> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets") => Nothing;
    /// Set and unset secrets atomically; app and environment are created if they are new
    SECRETS_SET: Write<SecretsRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets", Deploy) => Command;
    /// List versions of the secrets, newest first
    SECRETS_VERSIONS: List<SecretsVersionRow> =
        list("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets/versions", Read) => Nothing;
    /// Roll secrets back to an earlier version
    SECRETS_ROLLBACK: Write<SecretsRollbackRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets/rollback", Deploy) => Command;
    /// Reveal a secret (needs the scope secrets:reveal, except for the password of a preview's route and a database's login)
    SECRETS_REVEAL: Write<RevealRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets/reveal", Deploy) => Command;
    /// List the volumes of an org
    VOLUMES: List<crate::VolumeRow> =
        list("/v1/orgs/{org}/volumes", Read)
            .query(&["cursor", "limit", "app", "env", "deleted", "at_least"]).by_leader().filtered() => Nothing;
    /// Create an empty volume, and its app and environment if they are new
    VOLUME_CREATE: Write<crate::VolumeRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes", Deploy) => Nothing;
    /// Get a volume with its snapshots and backups
    VOLUME: One<crate::VolumeRow> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}").by_leader() => Nothing;
    /// Get the graph of a volume's usage
    VOLUME_GRAPHS: One<crate::graphs::GraphSet> =
        one("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/graphs")
            .query(&["range", "since", "until"]).by_leader_first() => Nothing;
    /// Grow a volume
    VOLUME_GROW: Write<crate::VolumeGrowRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/grow", Deploy) => Nothing;
    /// Attach a volume to a process, with a deploy
    VOLUME_ATTACH: Write<crate::VolumeAttachRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/attach", Deploy) => Command;
    /// Detach a volume, with a deploy; its data is kept
    VOLUME_DETACH: Order = order("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/detach", Deploy) => Command;
    /// Give the data that instances have written outside of volumes a volume, and restart them
    ADOPT: Write<crate::AdoptRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/adopt", Deploy) => Nothing;
    /// List the writable layers that are kept of instances that have ended
    LAYERS: List<crate::KeptLayerRow> = list("/v1/orgs/{org}/apps/{app}/envs/{env}/layers", Exec).by_leader_first() => Nothing;
    /// Copy or list files of the writable layer of an instance
    LAYER_COPY_OUT: Text =
        text("/v1/orgs/{org}/apps/{app}/envs/{env}/layers/{id}/copy-out", May(Exec), crate::volume_copy::MEDIA)
            .method("POST").query(&["path", "before_reset", "list", "node", "release"]).by_local() => Session;
    /// Take or delete a snapshot, make a backup, or verify one
    VOLUME_TASK: Write<crate::VolumeTaskRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/tasks", Deploy) => Nothing;
    /// Copy files out of a volume, or one of its snapshots or backups
    VOLUME_COPY_OUT: Text =
        text("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/copy-out", May(Deploy), crate::volume_copy::MEDIA)
            .method("POST").query(&["path", "snapshot", "backup"]).by_local() => Volume;
    /// Copy files into a volume that no instance has
    VOLUME_COPY_IN: Operation<Bytes> =
        nothing("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/copy-in", May(Deploy))
            .bytes().query(&["path", "keep_owners"]).by_local() => Volume;
    /// Restore a volume from a snapshot or a backup, and fence the old copy
    VOLUME_RESTORE: Act<crate::VolumeRestoreRequest> =
        guarded("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/restore") => Volume;
    /// Restore a database into a new environment
    DATABASE_RESTORE: Write<crate::DatabaseRestoreRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/restore-beside", Deploy) => Volume;
    /// Upgrade a database to a higher major version, and fence the old data
    DATABASE_UPGRADE: Act<crate::DatabaseUpgradeRequest> =
        guarded("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/upgrade") => Volume;
    /// Make the standby of a database its primary
    DATABASE_PROMOTE: Act = guarded("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/promote") => Nothing;
    /// Delete a volume with its snapshots
    VOLUME_DELETE: Act<crate::VolumeDeleteRequest> =
        guarded("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/delete") => Nothing;
    /// Let a container have a volume that a microVM has written
    VOLUME_TRUST: Act = guarded("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/trust").on_cluster() => Nothing;
    /// List the moves of an environment's volumes that are under way, and the last ones that have ended
    MOVES: List<crate::MoveRow> = list("/v1/orgs/{org}/apps/{app}/envs/{env}/moves", Read).query(&["at_least"]).by_leader() => Nothing;
    /// Get what a move would do
    MOVE_PLAN: One<crate::MovePlan> =
        get("/v1/orgs/{org}/apps/{app}/envs/{env}/moves/plan", May(Deploy))
            .query(&["to", "process", "volume", "from"]).by_leader() => Nothing;
    /// Move volumes to another node, with the processes that have them
    MOVE_START: Write<crate::MoveRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/moves", Deploy) => Nothing;
    /// Let a move stop its app for a longer time (the move of a drain: only an operator of the cluster)
    MOVE_ALLOW_PAUSE: Write<crate::MovePauseRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/moves/{id}/pause", Deploy) => Nothing;
    /// Abandon a move (the move of a drain: only an operator of the cluster)
    MOVE_CANCEL: Order = order("/v1/orgs/{org}/apps/{app}/envs/{env}/moves/{id}/cancel", Deploy) => Nothing;
    /// Get the backup store of an org's volumes, without its secrets
    BACKUP_STORE: One<crate::BackupStoreRow> = one("/v1/orgs/{org}/backup-store") => Nothing;
    /// Set the backup store; a generated password is returned only once
    BACKUP_STORE_SET: Write<crate::BackupStoreRequest> = write("/v1/orgs/{org}/backup-store", Operate).on_cluster() => Nothing;
    /// Change the URL or the password of a store that holds backups
    BACKUP_STORE_REPLACE: Act<crate::BackupStoreReplaceRequest> = guarded("/v1/orgs/{org}/backup-store/replace").on_cluster() => Nothing;
    /// List the repositories in the backup store by volume, also those that the cluster has no record of
    BACKUP_STORE_VOLUMES: List<crate::StoredVolume> =
        list("/v1/orgs/{org}/backup-store/volumes", Operate).on_cluster().by_leader() => Nothing;
    /// Get the cluster's backup store, and what the loss of a machine would cost
    BACKUPS: One<crate::RecoveryStatus> = one("/v1/backups").to(May(ReadServer)).by_leader() => Nothing;
    /// Back up the log, pushed images and volumes to a store; a generated recovery key is returned only once
    BACKUPS_SET: Write<crate::BackupStoreRequest> = write("/v1/backups/store", Enlarge).reauthenticated() => Nothing;
    /// Change the URL or the recovery key of the cluster's backup store
    BACKUPS_REPLACE: Act<crate::BackupStoreReplaceRequest> = guarded("/v1/backups/store/replace").to(May(Enlarge)) => Nothing;
    /// List the routes of an org
    ROUTES: List<RouteRow> = list("/v1/orgs/{org}/routes", Read).by_leader_first().filtered() => Nothing;
    /// List the grants that an environment has given for its host names
    ROUTE_GRANTS: List<crate::RouteGrant> = list("/v1/orgs/{org}/apps/{app}/envs/{env}/route-grants", Read) => Nothing;
    /// Let another environment route a host name that this one owns
    ROUTE_GRANT: Write<crate::RouteGrant> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/route-grants", Deploy) => Nothing;
    /// Withdraw a grant, and remove the routes that needed it
    ROUTE_GRANT_WITHDRAW: Write<crate::RouteGrantWithdrawal> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/route-grants/withdraw", Deploy) => Nothing;
    /// Get the domain of generated host names
    DOMAIN: One<crate::AppDomain> = one("/v1/domain").filtered() => Nothing;
    /// Set the domain of generated host names
    DOMAIN_SET: Write<crate::AppDomain> = write("/v1/domain", Operate) => Nothing;
    /// Get the hosts of an org's routes and the addresses of the edges
    DNS: One<crate::DnsStatus> = get("/v1/orgs/{org}/dns", May(Read)).by_leader().filtered() => Nothing;
    /// Look up those hosts and connect to those edges from the server
    DNS_CHECK: One<crate::DnsStatus> = get("/v1/orgs/{org}/dns/check", May(ReadServer)).query(&["env"]).by_leader() => Nothing;
    /// The names of an org with their certificates
    CERTIFICATES: List<CertificateRow> =
        list("/v1/orgs/{org}/certificates", Read).query(&["cursor", "limit", "failing", "at_least"]).filtered() => Nothing;
    /// Upload a certificate with its key
    CERTIFICATE_UPLOAD: Write<CertificateRequest> = write("/v1/orgs/{org}/certificates", Deploy).filtered() => Nothing;
    /// Order a certificate now, within the rate limits of the CA
    CERTIFICATE_RENEW: Order = order("/v1/orgs/{org}/certificates/{host}/renew", Deploy).filtered() => Nothing;
    /// Delete a certificate and its key
    CERTIFICATE_DELETE: Act = guarded("/v1/orgs/{org}/certificates/{host}/delete") => Nothing;
    /// List the stored logs of an environment
    ENV_LOGS: One<LogList> = get("/v1/orgs/{org}/apps/{app}/envs/{env}/logs", May(ReadLogs)).by_local() => Nothing;
    /// Read the log of an instance
    LOGS: Text =
        log("/v1/orgs/{org}/instances/{id}/logs", ReadLogs)
            .query(&["tail", "follow", "lines", "previous", "since", "until", "stream", "content", "grep", "env", "node"])
            .filtered() => Nothing;
    /// Run a command in an instance, or connect to one of its ports
    EXEC: Operation = session("/v1/orgs/{org}/apps/{app}/envs/{env}/exec", May(Exec)) => Session;
    /// List nodes
    NODES: List<NodeRow> = list("/v1/nodes", ReadServer).by_leader_first() => Nothing;
    /// List instances by node, of the environments that the caller may read
    INSTANCES_BY_NODE: List<crate::NodeInstances> = list("/v1/instances", ReadServer).by_leader_first() => Nothing;
    /// List images and their disk usage on nodes
    IMAGES: List<NodeImages> = list("/v1/images", ReadServer).by_leader_first() => Nothing;
    /// List the images that were pushed for an app
    PUSHED_IMAGES: One<crate::PushedImages> = one("/v1/orgs/{org}/apps/{app}/images").filtered() => Nothing;
    /// Remove a pushed image that nothing runs
    PUSHED_IMAGE_REMOVE: Order = order("/v1/orgs/{org}/apps/{app}/images/{reference}", Deploy).method("DELETE") => Nothing;
    /// Check a login at the registry
    REGISTRY_PING: Operation = registry("GET", "/v2/") => Nothing;
    /// Get a blob
    BLOB: Operation = registry("GET", "/v2/{org}/{app}/blobs/{digest}") => Nothing;
    /// Start the upload of a blob, or resume it
    UPLOAD_START: Operation = registry("POST", "/v2/{org}/{app}/blobs/uploads/").query(&["resume", "size"]) => Nothing;
    /// Get the progress of an upload
    UPLOAD: Operation = registry("GET", "/v2/{org}/{app}/blobs/uploads/{upload}") => Nothing;
    /// Add to an upload
    UPLOAD_APPEND: Operation = registry("PATCH", "/v2/{org}/{app}/blobs/uploads/{upload}") => Nothing;
    /// Complete an upload
    UPLOAD_FINISH: Operation = registry("PUT", "/v2/{org}/{app}/blobs/uploads/{upload}").query(&["digest"]) => Nothing;
    /// Cancel an upload
    UPLOAD_CANCEL: Operation = registry("DELETE", "/v2/{org}/{app}/blobs/uploads/{upload}") => Nothing;
    /// Get the manifest of an image
    IMAGE_MANIFEST: Operation = registry("GET", "/v2/{org}/{app}/manifests/{reference}") => Nothing;
    /// Push the manifest of an image
    IMAGE_PUSH: Operation = registry("PUT", "/v2/{org}/{app}/manifests/{reference}") => Nothing;
    /// List the tags of an app's images
    IMAGE_TAGS: Operation = registry("GET", "/v2/{org}/{app}/tags/list") => Nothing;
    /// Ask or report for a build on the node
    NODE_BUILD: Operation<crate::builds::BuildCall, serde_json::Value> = post("/v1/node/builds/{run}", Node) => Nothing;
    /// Ask whether the server has a blob of a build on the node
    NODE_BUILD_BLOB: Operation = registry("GET", "/v1/node/builds/{run}/blobs/{digest}").to(Node) => Nothing;
    /// Upload a blob of a build on the node
    NODE_BUILD_UPLOAD: Operation = registry("PUT", "/v1/node/builds/{run}/blobs/{digest}").to(Node) => Nothing;
    /// Push the manifest of an image of a build on the node
    NODE_BUILD_PUSH: Operation = registry("PUT", "/v1/node/builds/{run}/manifests/{reference}").to(Node) => Nothing;
    /// A part of an image in the node's plan
    NODE_BLOB: Text =
        text("/v1/node/images/{org}/{app}/{digest}", Node, "application/octet-stream").query(&["from"]) => Nothing;
    /// Get the graphs of a node's memory and CPU
    NODE_GRAPHS: One<crate::graphs::GraphSet> =
        get("/v1/nodes/{node}/graphs", May(ReadServer)).query(&["range", "since", "until"]).by_leader_first() => Nothing;
    /// Drain a node
    NODE_DRAIN: Order = order("/v1/nodes/{node}/drain", Operate) => Nothing;
    /// Get the moves that would take all volumes off a node
    DRAIN_PLAN: One<crate::MovePlan> = get("/v1/nodes/{node}/drain/plan", May(Operate)).query(&["to"]).by_leader() => Nothing;
    /// List the moves off a node
    NODE_MOVES: List<crate::MoveRow> = list("/v1/nodes/{node}/moves", Operate).query(&["at_least"]).by_leader() => Nothing;
    /// Move the volumes of one environment off a draining node
    NODE_MOVE_START: Write<crate::DrainMoveRequest> = write("/v1/nodes/{node}/moves", Operate) => Nothing;
    /// Let a move of a drain stop its app for a longer time
    NODE_MOVE_ALLOW_PAUSE: Write<crate::MovePauseRequest> = write("/v1/nodes/{node}/moves/{id}/pause", Operate) => Nothing;
    /// Abandon a move off a node
    NODE_MOVE_CANCEL: Order = order("/v1/nodes/{node}/moves/{id}/cancel", Operate) => Nothing;
    /// Change the labels, the capacity or the drain limit of a node
    NODE_SETTINGS: Write<NodeSettings> = write("/v1/nodes/{node}/settings", Operate) => Nothing;
    /// Activate a node
    NODE_ACTIVATE: Order = order("/v1/nodes/{node}/activate", Operate) => Nothing;
    /// Replace the WireGuard key of a node
    NODE_ROTATE_KEY: Order = order("/v1/nodes/{node}/rotate-key", Operate) => Nothing;
    /// Disable a node and stop its instances immediately
    NODE_DISABLE: Act = guarded("/v1/nodes/{node}/disable") => Nothing;
    /// Revoke a node whose host is not trusted any more, and list what it knew
    NODE_REVOKE: Act = guarded("/v1/nodes/{node}/revoke") => Nothing;
    /// Confirm that an offline node is switched off, so that all its instances are replaced
    NODE_CONFIRM_LOST: Act = guarded("/v1/nodes/{node}/confirm-lost") => Nothing;
    /// Remove a disabled node and its credential
    NODE_REMOVE: Act = guarded("/v1/nodes/{node}/remove") => Nothing;
    /// List tokens
    TOKENS: List<TokenRow> = list("/v1/tokens", ReadAccess).filtered() => Nothing;
    /// Create a token; its secret is returned only once
    TOKEN_CREATE: Write<TokenRequest> = write("/v1/tokens", Govern).reauthenticated().filtered() => Nothing;
    /// Revoke a token
    TOKEN_REVOKE: Order = order("/v1/tokens/{id}", Govern).method("DELETE").filtered() => Nothing;
    /// Grant or revoke roles of a token
    TOKEN_GRANT: Write<crate::GrantRequest> = write("/v1/tokens/{id}/roles", Govern).reauthenticated().filtered() => Nothing;
    /// Create a join token for one node
    JOIN_TOKENS: Write<JoinTokenRequest> = write("/v1/join-tokens", Operate).reauthenticated() => Nothing;
    /// Create a join token for one server or node, and listen for other machines
    MACHINE_TOKENS: Write<crate::MachineTokenRequest> = write("/v1/join-tokens/machines", Enlarge).reauthenticated() => Nothing;
    /// Enrol a node
    ENROL: Operation<EnrolRequest, Enrolled> = post("/v1/enrol", Open).with_verdict() => Nothing;
    /// Get the state of the calling node
    NODE_STATUS: One<NodeRow> = get("/v1/node/status", Node).by_leader() => Nothing;
    /// Stream an agent's plans and log requests
    AGENT_STREAM: Stream<data_plane::NodePlan> =
        stream::<_, data_plane::NodePlan>("/v1/node/agent-stream", Node).or::<LogsAsk>()
            .query(&["after", "cluster", "epoch", "event", "poll"]) => Nothing;
    /// Stream an edge's plans
    EDGE_STREAM: Stream<data_plane::EdgePlan> =
        stream::<_, data_plane::EdgePlan>("/v1/node/edge-stream", Node)
            .query(&["after", "cluster", "epoch", "event", "poll"]) => Nothing;
    /// Rewrap all data keys with the newest master key
    MASTER_KEY_ROTATE: One<KeyRotated> = start("/v1/master-key/rotate", May(Operate)) => Nothing;
    /// Get the registry login for an instance on the node
    NODE_REGISTRY: One<NodeRegistry> = get("/v1/node/registry", Node).query(&["env", "registry"]) => Nothing;
    /// Certificates in the plan of the node's edge, with their keys
    NODE_CERTIFICATES: One<NodeCertificates> = get("/v1/node/certificates", Node).query(&["fingerprints"]) => Nothing;
    /// Extend the session of a visitor who still has a role
    NODE_VISIT_RENEW: Operation<crate::VisitTicket, crate::VisitTicket> = post("/v1/node/visits/renew", Node) => Nothing;
    /// Get the secrets of an instance on the node
    NODE_SECRETS: One<NodeSecrets> = get("/v1/node/secrets", Node).query(&["env", "version"]) => Nothing;
    /// Watch a namespace that the node's instances use
    NODE_CONFIG: Stream<ConfigNewsPage> =
        stream::<_, ConfigNews>("/v1/node/config/{org}/{namespace}", Node)
            .query(&["after", "log", "epoch", "prefix", "wait"]) => Nothing;
    /// Report the namespace release of the node's instances
    NODE_CONFIG_HEARD: Operation<ClientHeartbeat, ClientHeard> = post("/v1/node/config/{org}/{namespace}", Node) => Nothing;
    /// Wait for the node's next overlay plan
    NODE_OVERLAY: One<data_plane::OverlayPlan> =
        get("/v1/node/overlay", Node).by_local().query(&["after", "cluster", "epoch", "event", "poll"]) => Nothing;
    /// Report the node's WireGuard key, endpoint and links
    NODE_OVERLAY_REPORT: Operation<crate::OverlayReport> =
        nothing("/v1/node/overlay", Node).body::<crate::OverlayReport>() => Nothing;
    /// Renew a lease
    LEASE: Operation<data_plane::Lease, LeaseAnswer> = post("/v1/node/lease", Node) => Nothing;
    /// Report instance transitions
    REPORT: Operation<ReportRequest, ReportAnswer> = post("/v1/node/report", Node) => Nothing;
    /// Report the node's volumes
    NODE_VOLUMES: Operation<crate::VolumeReports> =
        nothing("/v1/node/volumes", Node).body::<crate::VolumeReports>() => Nothing;
    /// Get the backup store of a volume on the node
    NODE_BACKUP_STORE: One<crate::NodeBackupStore> = get("/v1/node/volumes/{volume}/backup-store", Node).by_leader() => Nothing;
    /// Respond to a request for a log or a copy
    ASK: Operation<Bytes> = nothing("/v1/node/asks/{ask}", Node).bytes().by_local() => Nothing;
    /// Read the files that a client copies into a volume
    ASK_INPUT: Text = text("/v1/node/asks/{ask}/input", Node, crate::volume_copy::MEDIA) => Nothing;
    /// Fetch an exec grant, and join its session
    ASK_SESSION: Operation = session("/v1/node/asks/{ask}/session", Node) => Nothing;
    /// List or stream events
    EVENTS: Stream<EventPage> =
        stream::<_, EventRow>("/v1/events", May(Read)).query(&["after", "since", "limit", "wait"]).filtered() => Nothing;
    /// List what users and Holdfast did, in words, newest first
    ACTIVITY: List<crate::ActivityRow> =
        list("/v1/orgs/{org}/activity", Read).query(&["cursor", "limit", "app", "env", "at_least"]).filtered() => Nothing;
    /// List incidents, newest first
    INCIDENTS: List<crate::IncidentRow> =
        list("/v1/orgs/{org}/incidents", Read).query(&["cursor", "limit", "app", "env", "since", "at_least"]).filtered() => Nothing;
    /// Get an incident with the changes around it
    INCIDENT: One<crate::IncidentDetail> = one("/v1/orgs/{org}/incidents/{incident}").filtered() => Nothing;
    /// Send no message about an incident for a time
    INCIDENT_SILENCE: Write<crate::SilenceRequest> =
        write("/v1/orgs/{org}/incidents/{incident}/silence", Deploy).filtered() => Nothing;
    /// Search resources by name, address or id
    SEARCH: One<crate::SearchResults> = one("/v1/orgs/{org}/search").query(&["q", "type", "limit", "at_least"]).filtered() => Nothing;
    /// List or stream the audit log
    AUDIT: Stream<AuditPage> =
        stream::<_, AuditNews>("/v1/audit", May(ReadAccess))
            .query(&["cursor", "last", "limit", "actor", "type", "outcome", "since", "request", "event"]).filtered() => Nothing;
    /// Verify the audit journals of all members
    AUDIT_VERIFY: List<AuditVerified> = list("/v1/audit/verify", ReadAccess).query(&[]).by_local() => Nothing;
    /// Watch a namespace, starting with all its values
    CONFIG_WATCH: Stream<ConfigNewsPage> =
        stream::<_, ConfigNews>("/v1/orgs/{org}/config/{namespace}/watch", May(Read))
            .query(&["after", "log", "epoch", "prefix", "client", "wait"]) => Nothing;
    /// Get the outcome of a request
    REQUEST: One<RequestState> = get("/v1/requests/{id}", May(Read)).filtered() => Nothing;
    /// Void a request that has not been seen
    REQUEST_VOID: One<RequestState> = start("/v1/requests/{id}/void", May(Deploy)).filtered() => Nothing;
    /// List read views
    VIEWS: List<ViewRow> = list("/v1/views", Read).by_local() => Nothing;
    /// Rebuild a view and compare it with the live one
    VIEW_REBUILD: One<RebuildAnswer> = start("/v1/views/{name}/rebuild", May(Operate)).by_local() => Nothing;
    /// Compare live and rebuilt views on every server, and replace none
    VIEWS_VERIFY: List<crate::ViewVerified> = list("/v1/views/verify", Operate).query(&[]).by_local() => Nothing;
    /// Get the cluster status
    CLUSTER: One<ClusterStatus> = get("/v1/cluster", May(Read)).by_local() => Nothing;
    /// List the problems of the cluster alone
    CLUSTER_PROBLEMS: One<crate::ProblemList> = get("/v1/cluster/problems", May(Read)).by_leader_first() => Nothing;
    /// Create a join token for one cluster member
    CLUSTER_JOIN_TOKENS: Operation<MemberJoinRequest, MemberJoinSecret> =
        post("/v1/cluster/join-tokens", May(Enlarge)).with_verdict().reauthenticated() => Nothing;
    /// Promote a member after the leader is lost
    CLUSTER_PROMOTE: Act<ClusterActRequest> = guarded("/v1/cluster/promote").without_verdict().by_local() => Nothing;
    /// Transfer leadership to another member
    CLUSTER_HANDOVER: Act<ClusterActRequest> =
        guarded("/v1/cluster/handover").without_verdict().by_local() => Nothing;
    /// Fence a member until it learns of a higher epoch
    CLUSTER_FENCE: Act<ClusterActRequest> = guarded("/v1/cluster/fence").without_verdict().by_local() => Nothing;
    /// Give a database that went back the entries of a member's copy
    CLUSTER_RESTORE_TAIL: Act<ClusterActRequest> = guarded("/v1/cluster/restore-tail").without_verdict().by_local() => Nothing;
    /// Adopt nodes whose plans this log did not produce
    CLUSTER_ADOPT: Act<ClusterActRequest> = guarded("/v1/cluster/adopt").by_local() => Nothing;
    /// Remove a member from the cluster permanently
    CLUSTER_REMOVE: Act<ClusterActRequest> = guarded("/v1/cluster/remove").by_local() => Nothing;
    /// Take a snapshot now
    CLUSTER_SNAPSHOT: One<SnapshotDone> = start("/v1/cluster/snapshot", May(Operate)).by_local() => Nothing;
    /// Start a backup now
    CLUSTER_BACKUP: One<BackupAsked> = start("/v1/cluster/backup", May(Operate)) => Nothing;
    /// Get the version of Holdfast on each host, and the progress of an upgrade
    UPGRADE: One<crate::upgrades::UpgradeStatus> = get("/v1/cluster/upgrade", May(ReadServer)).by_leader() => Nothing;
    /// Install another version of Holdfast on all hosts, one after the other
    UPGRADE_START: Act<crate::upgrades::UpgradeRequest> = guarded("/v1/cluster/upgrade").to(May(Enlarge)) => Nothing;
    /// Stop the running upgrade after the present host
    UPGRADE_STOP: Order = order("/v1/cluster/upgrade/stop", Operate) => Nothing;
    /// Finalise the version that all hosts run, which ends the way back
    UPGRADE_FINALISE: Act = guarded("/v1/cluster/upgrade/finalise").to(May(Enlarge)) => Nothing;
    /// Check liveness
    HEALTH_LIVE: One<Live> = get("/health/live", Open) => Nothing;
    /// Check readiness
    HEALTH_READY: One<Ready> = get("/health/ready", Open) => Nothing;
    /// Get Prometheus metrics; a client on loopback needs no token
    METRICS: Text = text("/metrics", May(ReadServer), "text/plain").by_local() => Nothing;
    /// Get this OpenAPI document
    OPENAPI: Text = text("/v1/openapi.json", Open, "application/json") => Nothing;
    /// Get the server version
    VERSION: One<Version> = get("/v1/version", Open) => Nothing;
    /// Get the caller's identity
    WHOAMI: One<Whoami> = get("/v1/whoami", May(Own)).by_local().filtered() => Nothing;
    /// Change the caller's password
    OWN_PASSWORD: Write<PasswordChange> = write("/v1/whoami/password", Own).filtered() => Nothing;
    /// List the caller's tokens
    OWN_TOKENS: List<TokenRow> = list("/v1/whoami/tokens", Own).filtered() => Nothing;
    /// Create a personal token, with at most the caller's role
    OWN_TOKEN_CREATE: Write<OwnTokenRequest> = write("/v1/whoami/tokens", Own).reauthenticated().filtered() => Nothing;
    /// Revoke a personal token
    OWN_TOKEN_REVOKE: Order = order("/v1/whoami/tokens/{id}", Own).method("DELETE").filtered() => Nothing;
    /// Log in and get a session cookie
    LOGIN: Operation<LoginRequest, LoginAnswer> = post("/v1/login", Open).by_local() => Nothing;
    /// Get the secret of a new second factor, which a login then confirms
    LOGIN_ENROL: Operation<crate::EnrolmentRequest, crate::Enrolment> = post("/v1/login/enrolment", Open).by_local() => Nothing;
    /// Record the code of a login (only for the servers of the cluster)
    LOGIN_CODE_RECORD: Operation<crate::CheckedCode, holdfast_types::EventId> = post("/v1/login/codes", Open).by_local() => Nothing;
    /// Get the state of the caller's second factor
    OWN_SECOND_FACTOR: One<crate::SecondFactorStatus> = one("/v1/whoami/second-factor").to(May(Own)).filtered() => Nothing;
    /// Replace the caller's recovery codes; the new ones are returned only once
    OWN_RECOVERY_CODES: Write<crate::SecondFactorProof> = write("/v1/whoami/second-factor/recovery-codes", Own).filtered() => Nothing;
    /// Switch off the caller's second factor
    OWN_SECOND_FACTOR_DISABLE: Write<crate::SecondFactorProof> = write("/v1/whoami/second-factor/disable", Own).filtered() => Nothing;
    /// Reset a user's second factor
    MEMBER_SECOND_FACTOR_RESET: Order = order("/v1/members/{name}/second-factor", Govern).method("DELETE").reauthenticated().filtered() => Nothing;
    /// Require a second factor for logins by password in an org, or stop requiring it
    SECOND_FACTOR_REQUIRE: Write<crate::SecondFactorRequirement> = write("/v1/orgs/{org}/second-factor", Govern).reauthenticated() => Nothing;
    /// Log out
    LOGOUT: Operation = nothing("/v1/logout", May(Own)).by_local().filtered() => Nothing;
    /// List users
    MEMBERS: List<PersonRow> = list("/v1/members", ReadAccess).filtered() => Nothing;
    /// Add a user
    MEMBER_ADD: Write<PersonRequest> = write("/v1/members", Govern).reauthenticated().filtered() => Nothing;
    /// Change a user's role or password
    MEMBER_SET: Write<PersonChange> = write("/v1/members/{name}", Govern).reauthenticated().filtered() => Nothing;
    /// Grant or revoke roles of a user
    MEMBER_GRANT: Write<crate::GrantRequest> = write("/v1/members/{name}/roles", Govern).reauthenticated().filtered() => Nothing;
    /// Remove a user, and hand over tokens that this user has made
    MEMBER_REMOVAL: Write<crate::PersonRemoval> = write("/v1/members/{name}/removal", Govern).filtered() => Nothing;
    /// Remove a user, with the tokens that this user has made
    MEMBER_REMOVE: Order = order("/v1/members/{name}", Govern).method("DELETE").filtered() => Nothing;
    /// Link a user to an OpenID identity
    MEMBER_LINK: Write<PersonIdentity> = write("/v1/members/{name}/identity", Govern).reauthenticated().filtered() => Nothing;
    /// Unlink a user's OpenID identity
    MEMBER_UNLINK: Order = order("/v1/members/{name}/identity", Govern).method("DELETE").filtered() => Nothing;
    /// List configuration namespaces
    NAMESPACES: List<NamespaceRow> = list("/v1/orgs/{org}/config", Read).filtered() => Nothing;
    /// Create a namespace
    NAMESPACE_CREATE: Write<NamespaceRequest> = write("/v1/orgs/{org}/config", Arrange).filtered() => Nothing;
    /// Get a namespace and its effective settings
    NAMESPACE: One<NamespaceRow> = one("/v1/orgs/{org}/config/{namespace}") => Nothing;
    /// Update a namespace
    NAMESPACE_SET: Write<NamespaceChange> = write("/v1/orgs/{org}/config/{namespace}", Arrange) => Nothing;
    /// Delete a namespace with its values
    NAMESPACE_DELETE: Act = guarded("/v1/orgs/{org}/config/{namespace}/delete") => Nothing;
    /// Get the effective schema of a namespace
    NAMESPACE_SCHEMA: One<SchemaAnswer> = one("/v1/orgs/{org}/config/{namespace}/schema") => Nothing;
    /// Set the schema of a namespace
    NAMESPACE_SCHEMA_SET: Act<SchemaRequest> =
        guarded("/v1/orgs/{org}/config/{namespace}/schema").to(May(Arrange)) => Nothing;
    /// Get the effective values of a namespace, as rows or a document
    VALUES: List<ValueRow> =
        list("/v1/orgs/{org}/config/{namespace}/values", Read)
            .query(&["cursor", "limit", "prefix", "tag", "search", "release", "event", "client", "format", "at_least"]) => Nothing;
    /// Write values atomically without review
    VALUES_WRITE: Write<WriteRequest> = write("/v1/orgs/{org}/config/{namespace}/values", Configure) => Nothing;
    /// Search the values of all namespaces
    ALL_VALUES: List<ValueRow> =
        list("/v1/orgs/{org}/values", Read).query(&["cursor", "limit", "search", "tag", "at_least"]).filtered() => Nothing;
    /// Get a value, as a row or raw
    VALUE: One<ValueRow> =
        one("/v1/orgs/{org}/config/{namespace}/values/{key}")
            .query(&["version", "event", "client", "format", "at_least"]) => Nothing;
    /// Write a value, as JSON or raw
    VALUE_PUT: Write<ValueBody> =
        write("/v1/orgs/{org}/config/{namespace}/values/{key}", Configure)
            .method("PUT")
            .query(&["kind", "note"]) => Nothing;
    /// Delete a value, or restore the inherited one
    VALUE_DELETE: Order =
        order("/v1/orgs/{org}/config/{namespace}/values/{key}", Configure)
            .method("DELETE")
            .query(&["inherit", "note"]) => Nothing;
    /// Explain the inheritance of a value
    VALUE_EXPLAIN: List<LayerRow> =
        list("/v1/orgs/{org}/config/{namespace}/values/{key}/explain", Read).query(&["client", "at_least"]) => Nothing;
    /// List the versions of a value, newest first
    VALUE_HISTORY: List<VersionRow> = list("/v1/orgs/{org}/config/{namespace}/values/{key}/history", Read) => Nothing;
    /// Reveal a secret value (needs the scope secrets:reveal)
    VALUE_REVEAL: Order = order("/v1/orgs/{org}/config/{namespace}/values/{key}/reveal", Configure) => Nothing;
    /// List the releases of a namespace, newest first
    PUBLICATIONS: List<PublicationRow> = list("/v1/orgs/{org}/config/{namespace}/releases", Read) => Nothing;
    /// Compare two releases
    COMPARE: List<ComparedRow> =
        list("/v1/orgs/{org}/config/{namespace}/compare", Read).query(&["from", "to", "cursor"]) => Nothing;
    /// Roll a namespace back to an earlier release
    CONFIG_ROLLBACK: Write<ConfigRollbackRequest> =
        write("/v1/orgs/{org}/config/{namespace}/rollback", Configure) => Nothing;
    /// Get the rollout of a namespace
    CONFIG_ROLLOUT: One<RolloutAnswer> = one("/v1/orgs/{org}/config/{namespace}/rollout") => Nothing;
    /// Promote, finish, pause, resume or abort a rollout
    CONFIG_ROLLOUT_STEP: Write<RolloutRequest> = write("/v1/orgs/{org}/config/{namespace}/rollout", Review) => Nothing;
    /// Write values in stages
    CONFIG_ROLLOUT_WRITE: Write<StagedWriteRequest> =
        write("/v1/orgs/{org}/config/{namespace}/rollout/write", Configure) => Nothing;
    /// Set the default rollout stages of a namespace
    CONFIG_STAGES: Write<StagesRequest> = write("/v1/orgs/{org}/config/{namespace}/stages", Arrange) => Nothing;
    /// Publish a change in stages
    CHANGE_ROLLOUT: Write<StagedPublishRequest> = write("/v1/orgs/{org}/changes/{change}/rollout", Review).filtered() => Nothing;
    /// List the clients of a namespace and their releases
    CONFIG_CLIENTS: List<ClientRow> = list("/v1/orgs/{org}/config/{namespace}/clients", Read).by_leader() => Nothing;
    /// Report a client's release and health
    CONFIG_CLIENT_HEARD: Operation<ClientHeartbeat, ClientHeard> =
        post("/v1/orgs/{org}/config/{namespace}/clients", May(Read)) => Nothing;
    /// List the use and the limits of an org and its apps
    QUOTAS: List<crate::QuotaRow> = list("/v1/orgs/{org}/quotas", Read) => Nothing;
    /// Get the use and the limits of an app
    APP_QUOTA: One<crate::QuotaRow> = one("/v1/orgs/{org}/apps/{app}/quota") => Nothing;
    /// Set or remove limits of an app
    APP_QUOTA_SET: Write<crate::QuotaRequest> = write("/v1/orgs/{org}/quotas", Operate) => Nothing;
    /// Set or remove limits of an org
    ORG_QUOTA_SET: Write<crate::QuotaRequest> = write("/v1/quotas", Operate) => Nothing;
    /// List where an org must use microVMs
    MICROVMS: List<crate::MicrovmsRow> = list("/v1/orgs/{org}/microvms", Read) => Nothing;
    /// Require microVMs of an org or an environment, or clear that
    MICROVMS_SET: Write<crate::MicrovmsRequest> = write("/v1/microvms", Operate) => Nothing;
    /// List the registry logins of an org, without passwords
    REGISTRIES: List<RegistryRow> = list("/v1/orgs/{org}/registries", Read) => Nothing;
    /// Verify and store a registry login
    REGISTRY_LOGIN: Write<RegistryLoginRequest> = write("/v1/orgs/{org}/registries", Deploy) => Nothing;
    /// Remove a registry login
    REGISTRY_LOGOUT: Order = order("/v1/orgs/{org}/registries/{registry}", Deploy).method("DELETE") => Nothing;
    /// List the webhooks of an org
    WEBHOOKS: List<WebhookRow> = list("/v1/orgs/{org}/webhooks", ReadServer) => Nothing;
    /// Create a webhook; its key is returned only once
    WEBHOOK_CREATE: Write<WebhookRequest> = write("/v1/orgs/{org}/webhooks", Arrange) => Nothing;
    /// Delete a webhook
    WEBHOOK_DELETE: Order = order("/v1/orgs/{org}/webhooks/{webhook}", Arrange).method("DELETE") => Nothing;
    /// Rotate a webhook's signing key; the key is returned only once
    WEBHOOK_KEY: Order = order("/v1/orgs/{org}/webhooks/{webhook}/key", Arrange) => Nothing;
    /// Send a test message to a webhook
    WEBHOOK_TEST: Order = order("/v1/orgs/{org}/webhooks/{webhook}/test", Arrange) => Nothing;
    /// Retry the failed deliveries of a webhook
    WEBHOOK_RETRY: Order = order("/v1/orgs/{org}/webhooks/{webhook}/retry", Arrange) => Nothing;
    /// List the deliveries of a webhook
    WEBHOOK_DELIVERIES: List<DeliveryRow> =
        list("/v1/orgs/{org}/webhooks/{webhook}/deliveries", ReadServer).by_leader() => Nothing;
    /// List the notification channels of an org
    CHANNELS: List<ChannelRow> = list("/v1/orgs/{org}/channels", ReadServer).by_leader_first() => Nothing;
    /// Create a notification channel
    CHANNEL_CREATE: Write<ChannelRequest> = write("/v1/orgs/{org}/channels", Arrange) => Nothing;
    /// Rotate the signing key of a channel of the kind `webhook`; the key is returned only once
    CHANNEL_KEY: Order = order("/v1/orgs/{org}/channels/{channel}/key", Arrange) => Nothing;
    /// Send a test notification to a channel
    CHANNEL_TEST: Order = order("/v1/orgs/{org}/channels/{channel}/test", Arrange) => Nothing;
    /// Delete a notification channel
    CHANNEL_DELETE: Act = guarded("/v1/orgs/{org}/channels/{channel}/delete") => Nothing;
    /// Create a draft change
    DRAFT: Write<DraftRequest> = write("/v1/orgs/{org}/config/{namespace}/changes", Configure) => Nothing;
    /// List configuration changes, newest first
    CHANGES: List<ChangeRow> =
        list("/v1/orgs/{org}/changes", Read)
            .query(&["cursor", "limit", "namespace", "open", "mine", "at_least"]).filtered() => Nothing;
    /// Get a change with its diff
    CHANGE: One<ChangeView> = one("/v1/orgs/{org}/changes/{change}").query(&["cursor", "at_least"]).filtered() => Nothing;
    /// Edit a change and return it to draft
    CHANGE_EDIT: Write<ChangeEdit> = write("/v1/orgs/{org}/changes/{change}", Configure).filtered() => Nothing;
    /// Submit a change for review
    CHANGE_SUBMIT: Order = order("/v1/orgs/{org}/changes/{change}/submit", Configure).filtered() => Nothing;
    /// Comment on a change
    CHANGE_COMMENT: Write<CommentRequest> = write("/v1/orgs/{org}/changes/{change}/comment", Review).filtered() => Nothing;
    /// Approve the reviewed revision of a change
    CHANGE_APPROVE: Write<ApproveRequest> = write("/v1/orgs/{org}/changes/{change}/approve", Review).filtered() => Nothing;
    /// Reject a change
    CHANGE_REJECT: Write<RejectRequest> = write("/v1/orgs/{org}/changes/{change}/reject", Review).filtered() => Nothing;
    /// Withdraw a change
    CHANGE_WITHDRAW: Write<WithdrawRequest> = write("/v1/orgs/{org}/changes/{change}/withdraw", Review).filtered() => Nothing;
    /// Schedule the publication of a change
    CHANGE_SCHEDULE: Write<ScheduleRequest> = write("/v1/orgs/{org}/changes/{change}/schedule", Review).filtered() => Nothing;
    /// Publish an approved change
    CHANGE_PUBLISH: Order = order("/v1/orgs/{org}/changes/{change}/publish", Review).filtered() => Nothing;
    /// Publish a change without approval (break-glass)
    CHANGE_BREAK_GLASS: Act = guarded("/v1/orgs/{org}/changes/{change}/break-glass").filtered() => Nothing;
}

/// Fills the parameters of a path in order. Anything but letters, digits and `-._~` is percent-encoded,
/// so that a value can never become another path.
///
/// # Panics
/// If the number of values is not that of the path's parameters.
pub fn fill(path: &str, values: &[impl Display]) -> String {
    let mut filled = String::with_capacity(path.len() + 32);
    let mut values = values.iter();
    for part in path.split('/').skip(1) {
        filled.push('/');
        if part.starts_with('{') {
            encode(&values.next().expect("a value for each parameter").to_string(), &mut filled);
        } else {
            filled.push_str(part);
        }
    }
    assert!(values.next().is_none(), "more values than parameters in {path}");
    filled
}

fn encode(value: &str, to: &mut String) {
    use std::fmt::Write;
    for byte in value.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            to.push(char::from(byte));
        } else {
            write!(to, "%{byte:02X}").expect("writing to a string cannot fail");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_parameter_cannot_change_route() {
        assert_eq!(ENV.filled(&["main", "shop", "prod"]), "/v1/orgs/main/apps/shop/envs/prod");
        assert_eq!(NODE_DRAIN.filled(&["../../x?y"]), "/v1/nodes/..%2F..%2Fx%3Fy/drain");
    }

    #[test]
    fn no_operation_is_declared_twice() {
        let distinct: std::collections::BTreeSet<_> =
            ALL.iter().map(|each| (each.method, each.path)).collect();
        assert_eq!(distinct.len(), ALL.len());
    }
}
