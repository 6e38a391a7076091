//! Every operation of the API, and how a client fills a path.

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
            ReadServer, Review,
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
    ORGS: List<crate::OrgRow> = list("/v1/orgs", Read).filtered();
    /// Create an org
    ORG_CREATE: Write<crate::OrgRequest> = write("/v1/orgs", Govern).reauthenticated();
    /// Plan or apply a manifest
    APPLY: Write<ApplyRequest> = write("/v1/orgs/{org}/apply", Deploy).query(&["plan"]).or::<PlanAnswer>().filtered();
    /// List the environments of an org with their verdicts and usage
    STATUS: List<crate::EnvSummary> = list("/v1/orgs/{org}/status", Read).by_leader_first().filtered();
    /// Get a digest that changes with the verdicts of an org's environments
    STATUS_DIGEST: One<crate::StatusDigest> =
        get("/v1/orgs/{org}/status/digest", May(Read)).by_leader_first().filtered();
    /// List the problems of an org, with those of the cluster that the caller may see
    PROBLEMS: One<crate::ProblemList> = get("/v1/orgs/{org}/problems", May(Read)).by_leader_first().filtered();
    /// List the apps of an org
    APPS: List<AppRow> = list("/v1/orgs/{org}/apps", Read).filtered();
    /// Get an app
    APP: One<AppRow> = one("/v1/orgs/{org}/apps/{app}").filtered();
    /// Delete an app with its environments and their volumes
    APP_DELETE: Act = guarded("/v1/orgs/{org}/apps/{app}/delete");
    /// List the deleted environments and volumes that can be brought back
    DELETED: List<crate::DeletedRow> = list("/v1/orgs/{org}/deleted", Read).filtered();
    /// Bring back a deleted app, environment or volume
    UNDELETE: Write<crate::UndeleteRequest> = write("/v1/orgs/{org}/undelete", Operate).filtered();
    /// Remove a deleted app, environment or volume for good (an admin or operator: only just after a login)
    PURGE: Act<crate::PurgeRequest> = guarded("/v1/orgs/{org}/purge").reauthenticated().filtered();
    /// List the environments of an app
    ENVS: List<EnvRow> = list("/v1/orgs/{org}/apps/{app}/envs", Read).filtered();
    /// Get the status of an environment
    ENV: One<EnvStatus> = one("/v1/orgs/{org}/apps/{app}/envs/{env}").by_leader_first();
    /// Get the manifest that an environment runs or is deploying
    ENV_MANIFEST: One<crate::ReleaseManifest> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/manifest");
    /// Delete an environment and its contents (a developer: only a preview)
    ENV_DELETE: Act = guarded("/v1/orgs/{org}/apps/{app}/envs/{env}/delete").to(May(Deploy));
    /// Scale one or several processes
    SCALE: Write<ScaleRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/scale", Deploy);
    /// Get what the processes of an org reserve and use of memory, with caps that would fit
    MEMORY: One<crate::memory_caps::MemoryReport> = get("/v1/orgs/{org}/memory", May(Read)).by_leader_first().filtered();
    /// Set the memory caps of processes by hand
    MEMORY_SET: Write<crate::memory_caps::SetCapsRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/memory", Deploy);
    /// Lower default memory caps until their processes reach them
    MEMORY_FIT: Write<crate::memory_caps::FitCapsRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/memory/fit", Deploy);
    /// Stop an environment or some of its processes
    STOP: Write<crate::ProcessSelection> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/stop", Deploy);
    /// Start a stopped environment or some of its processes
    START: Write<crate::ProcessSelection> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/start", Deploy);
    /// Pause the schedule of a task
    SCHEDULE_PAUSE: Write<crate::TaskSelection> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/schedules/pause", Deploy);
    /// Resume the schedule of a task
    SCHEDULE_RESUME: Write<crate::TaskSelection> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/schedules/resume", Deploy);
    /// Restart instances
    RESTART: Write<RestartRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/restart", Deploy);
    /// Show what a rollback would change
    ROLLBACK_PLAN: One<crate::RollbackPlan> =
        get("/v1/orgs/{org}/apps/{app}/envs/{env}/rollback", May(Deploy)).query(&["target", "at_least"]);
    /// Roll back to an earlier release
    ROLLBACK: Write<RollbackRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/rollback", Deploy);
    /// Deploy another image
    DEPLOY: Write<DeployRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/deploy", Deploy);
    /// List releases, newest first
    RELEASES: List<ReleaseRow> = list("/v1/orgs/{org}/apps/{app}/envs/{env}/releases", Read);
    /// List deploys, newest first
    DEPLOYS: List<DeployRow> =
        list("/v1/orgs/{org}/apps/{app}/envs/{env}/deploys", Read).by_leader_first();
    /// Get a deploy
    DEPLOY_ONE: One<DeployRow> =
        one("/v1/orgs/{org}/apps/{app}/envs/{env}/deploys/{deploy}").by_leader_first();
    /// Get the timeline of a deploy, and its differences from the release before
    DEPLOY_TIMELINE: One<crate::DeployTimeline> =
        one("/v1/orgs/{org}/apps/{app}/envs/{env}/deploys/{deploy}/timeline");
    /// List instances
    INSTANCES: List<InstanceRow> =
        list("/v1/orgs/{org}/apps/{app}/envs/{env}/instances", Read).by_leader_first();
    /// List tasks with their next and last runs
    TASKS: List<crate::TaskRow> = list("/v1/orgs/{org}/apps/{app}/envs/{env}/tasks", Read).by_leader_first();
    /// List runs, newest first
    RUNS: List<crate::RunRow> = list("/v1/orgs/{org}/apps/{app}/envs/{env}/runs", Read).by_leader_first();
    /// Start a run of a task, or of another command
    RUN_START: Write<crate::RunRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/runs", Deploy);
    /// Start a build whose files the caller sends; app and environment are created if they are new
    BUILD_START: Write<crate::builds::BuildRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/builds", Deploy);
    /// Get the Git connection of an environment, with its latest pushes
    GIT: One<crate::git::GitStatus> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/git").by_leader_first();
    /// Connect an environment to a branch; app and environment are created if they are new
    GIT_CONNECT: Write<crate::git::GitConnectRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/git", Deploy);
    /// Pause, resume, approve, repeat or end deploys from Git
    GIT_ACTION: Write<crate::git::GitAction> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/git/actions", Deploy);
    /// Get the URL and the secret for the webhook of a forge
    GIT_WEBHOOK: One<crate::git::GitWebhook> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/git/webhook").to(May(Deploy));
    /// Take a signed webhook of a forge as a hint to poll now
    GIT_NOTIFY: Operation = nothing("/v1/git/{id}", Open).bytes();
    /// Get a run
    RUN: One<crate::RunRow> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/runs/{run}").by_leader_first();
    /// Stop a run
    RUN_STOP: Order = order("/v1/orgs/{org}/apps/{app}/envs/{env}/runs/{run}/stop", Deploy);
    /// Confirm how an unknown run ended
    RUN_CONFIRM: Write<crate::RunConfirmRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/runs/{run}/confirm", Deploy);
    /// Explain the state of an environment
    EXPLAIN: One<Explanation> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/explain").by_leader_first();
    /// Get the graphs of an environment, or of one of its instances or routes
    ENV_GRAPHS: One<crate::graphs::GraphSet> =
        one("/v1/orgs/{org}/apps/{app}/envs/{env}/graphs").query(&["range", "instance", "route"]).by_leader_first();
    /// List secret names and the version that each instance has
    SECRETS: One<SecretsStatus> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets");
    /// Set and unset secrets atomically; app and environment are created if they are new
    SECRETS_SET: Write<SecretsRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets", Deploy);
    /// List versions of the secrets, newest first
    SECRETS_VERSIONS: List<SecretsVersionRow> =
        list("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets/versions", Read);
    /// Roll secrets back to an earlier version
    SECRETS_ROLLBACK: Write<SecretsRollbackRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets/rollback", Deploy);
    /// Reveal a secret (needs the scope secrets:reveal, except for the password of a preview's route and a database's login)
    SECRETS_REVEAL: Write<RevealRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets/reveal", Deploy);
    /// List the volumes of an org
    VOLUMES: List<crate::VolumeRow> =
        list("/v1/orgs/{org}/volumes", Read)
            .query(&["cursor", "limit", "app", "env", "deleted", "at_least"]).by_leader().filtered();
    /// Create an empty volume, and its app and environment if they are new
    VOLUME_CREATE: Write<crate::VolumeRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes", Deploy);
    /// Get a volume with its snapshots and backups
    VOLUME: One<crate::VolumeRow> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}").by_leader();
    /// Get the graph of a volume's usage
    VOLUME_GRAPHS: One<crate::graphs::GraphSet> =
        one("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/graphs").query(&["range"]).by_leader_first();
    /// Grow a volume
    VOLUME_GROW: Write<crate::VolumeGrowRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/grow", Deploy);
    /// Attach a volume to a process, with a deploy
    VOLUME_ATTACH: Write<crate::VolumeAttachRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/attach", Deploy);
    /// Detach a volume, with a deploy; its data is kept
    VOLUME_DETACH: Order = order("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/detach", Deploy);
    /// Take or delete a snapshot, make a backup, or verify one
    VOLUME_TASK: Write<crate::VolumeTaskRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/tasks", Deploy);
    /// Copy files out of a volume, or one of its snapshots or backups
    VOLUME_COPY_OUT: Text =
        text("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/copy-out", May(Deploy), crate::volume_copy::MEDIA)
            .method("POST").query(&["path", "snapshot", "backup"]).by_local();
    /// Copy files into a volume that no instance has
    VOLUME_COPY_IN: Operation<Bytes> =
        nothing("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/copy-in", May(Deploy))
            .bytes().query(&["path", "keep_owners"]).by_local();
    /// Restore a volume from a snapshot or a backup, and fence the old copy
    VOLUME_RESTORE: Act<crate::VolumeRestoreRequest> =
        guarded("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/restore");
    /// Restore a database into a new environment
    DATABASE_RESTORE: Write<crate::DatabaseRestoreRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/restore-beside", Deploy);
    /// Upgrade a database to a higher major version, and fence the old data
    DATABASE_UPGRADE: Act<crate::DatabaseUpgradeRequest> =
        guarded("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/upgrade");
    /// Delete a volume with its snapshots
    VOLUME_DELETE: Act<crate::VolumeDeleteRequest> =
        guarded("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/delete");
    /// Let a container have a volume that a microVM has written
    VOLUME_TRUST: Act = guarded("/v1/orgs/{org}/apps/{app}/envs/{env}/volumes/{volume}/trust").on_cluster();
    /// Get the backup store of an org's volumes, without its secrets
    BACKUP_STORE: One<crate::BackupStoreRow> = one("/v1/orgs/{org}/backup-store");
    /// Set the backup store; a generated password is returned only once
    BACKUP_STORE_SET: Write<crate::BackupStoreRequest> = write("/v1/orgs/{org}/backup-store", Operate).on_cluster();
    /// Change the URL or the password of a store that holds backups
    BACKUP_STORE_REPLACE: Act<crate::BackupStoreReplaceRequest> = guarded("/v1/orgs/{org}/backup-store/replace").on_cluster();
    /// List the repositories in the backup store by volume, also those that the cluster has no record of
    BACKUP_STORE_VOLUMES: List<crate::StoredVolume> =
        list("/v1/orgs/{org}/backup-store/volumes", Operate).on_cluster().by_leader();
    /// Get the cluster's backup store, and what the loss of a machine would cost
    BACKUPS: One<crate::RecoveryStatus> = one("/v1/backups").to(May(ReadServer)).by_leader();
    /// Back up the log, pushed images and volumes to a store; a generated recovery key is returned only once
    BACKUPS_SET: Write<crate::BackupStoreRequest> = write("/v1/backups/store", Enlarge).reauthenticated();
    /// Change the URL or the recovery key of the cluster's backup store
    BACKUPS_REPLACE: Act<crate::BackupStoreReplaceRequest> = guarded("/v1/backups/store/replace").to(May(Enlarge));
    /// List the routes of an org
    ROUTES: List<RouteRow> = list("/v1/orgs/{org}/routes", Read).by_leader_first().filtered();
    /// List the grants that an environment has given for its host names
    ROUTE_GRANTS: List<crate::RouteGrant> = list("/v1/orgs/{org}/apps/{app}/envs/{env}/route-grants", Read);
    /// Let another environment route a host name that this one owns
    ROUTE_GRANT: Write<crate::RouteGrant> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/route-grants", Deploy);
    /// Withdraw a grant, and remove the routes that needed it
    ROUTE_GRANT_WITHDRAW: Write<crate::RouteGrantWithdrawal> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/route-grants/withdraw", Deploy);
    /// Get the domain of generated host names
    DOMAIN: One<crate::AppDomain> = one("/v1/domain").filtered();
    /// Set the domain of generated host names
    DOMAIN_SET: Write<crate::AppDomain> = write("/v1/domain", Operate);
    /// Get the hosts of an org's routes and the addresses of the edges
    DNS: One<crate::DnsStatus> = get("/v1/orgs/{org}/dns", May(Read)).by_leader().filtered();
    /// Look up those hosts and connect to those edges from the server
    DNS_CHECK: One<crate::DnsStatus> = get("/v1/orgs/{org}/dns/check", May(ReadServer)).query(&["env"]).by_leader();
    /// The names of an org with their certificates
    CERTIFICATES: List<CertificateRow> =
        list("/v1/orgs/{org}/certificates", Read).query(&["cursor", "limit", "failing", "at_least"]).filtered();
    /// Upload a certificate with its key
    CERTIFICATE_UPLOAD: Write<CertificateRequest> = write("/v1/orgs/{org}/certificates", Deploy).filtered();
    /// Order a certificate now, within the rate limits of the CA
    CERTIFICATE_RENEW: Order = order("/v1/orgs/{org}/certificates/{host}/renew", Deploy).filtered();
    /// Delete a certificate and its key
    CERTIFICATE_DELETE: Act = guarded("/v1/orgs/{org}/certificates/{host}/delete");
    /// List the stored logs of an environment
    ENV_LOGS: One<LogList> = get("/v1/orgs/{org}/apps/{app}/envs/{env}/logs", May(ReadLogs)).by_local();
    /// Read the log of an instance
    LOGS: Text =
        log("/v1/orgs/{org}/instances/{id}/logs", ReadLogs)
            .query(&["tail", "follow", "lines", "previous", "since", "until", "stream", "env", "node"]).filtered();
    /// Run a command in an instance, or connect to one of its ports
    EXEC: Operation = session("/v1/orgs/{org}/apps/{app}/envs/{env}/exec", May(Exec));
    /// List nodes
    NODES: List<NodeRow> = list("/v1/nodes", ReadServer).by_leader_first();
    /// List instances by node, of the environments that the caller may read
    INSTANCES_BY_NODE: List<crate::NodeInstances> = list("/v1/instances", ReadServer).by_leader_first();
    /// List images and their disk usage on nodes
    IMAGES: List<NodeImages> = list("/v1/images", ReadServer).by_leader_first();
    /// List the images that were pushed for an app
    PUSHED_IMAGES: One<crate::PushedImages> = one("/v1/orgs/{org}/apps/{app}/images").filtered();
    /// Remove a pushed image that nothing runs
    PUSHED_IMAGE_REMOVE: Order = order("/v1/orgs/{org}/apps/{app}/images/{reference}", Deploy).method("DELETE");
    /// Check a login at the registry
    REGISTRY_PING: Operation = registry("GET", "/v2/");
    /// Get a blob
    BLOB: Operation = registry("GET", "/v2/{org}/{app}/blobs/{digest}");
    /// Start the upload of a blob, or resume it
    UPLOAD_START: Operation = registry("POST", "/v2/{org}/{app}/blobs/uploads/").query(&["resume", "size"]);
    /// Get the progress of an upload
    UPLOAD: Operation = registry("GET", "/v2/{org}/{app}/blobs/uploads/{upload}");
    /// Add to an upload
    UPLOAD_APPEND: Operation = registry("PATCH", "/v2/{org}/{app}/blobs/uploads/{upload}");
    /// Complete an upload
    UPLOAD_FINISH: Operation = registry("PUT", "/v2/{org}/{app}/blobs/uploads/{upload}").query(&["digest"]);
    /// Cancel an upload
    UPLOAD_CANCEL: Operation = registry("DELETE", "/v2/{org}/{app}/blobs/uploads/{upload}");
    /// Get the manifest of an image
    IMAGE_MANIFEST: Operation = registry("GET", "/v2/{org}/{app}/manifests/{reference}");
    /// Push the manifest of an image
    IMAGE_PUSH: Operation = registry("PUT", "/v2/{org}/{app}/manifests/{reference}");
    /// List the tags of an app's images
    IMAGE_TAGS: Operation = registry("GET", "/v2/{org}/{app}/tags/list");
    /// Ask or report for a build on the node
    NODE_BUILD: Operation<crate::builds::BuildCall, serde_json::Value> = post("/v1/node/builds/{run}", Node);
    /// Ask whether the server has a blob of a build on the node
    NODE_BUILD_BLOB: Operation = registry("GET", "/v1/node/builds/{run}/blobs/{digest}").to(Node);
    /// Upload a blob of a build on the node
    NODE_BUILD_UPLOAD: Operation = registry("PUT", "/v1/node/builds/{run}/blobs/{digest}").to(Node);
    /// Push the manifest of an image of a build on the node
    NODE_BUILD_PUSH: Operation = registry("PUT", "/v1/node/builds/{run}/manifests/{reference}").to(Node);
    /// A part of an image in the node's plan
    NODE_BLOB: Text =
        text("/v1/node/images/{org}/{app}/{digest}", Node, "application/octet-stream").query(&["from"]);
    /// Get the graphs of a node's memory and CPU
    NODE_GRAPHS: One<crate::graphs::GraphSet> =
        get("/v1/nodes/{node}/graphs", May(ReadServer)).query(&["range"]).by_leader_first();
    /// Drain a node
    NODE_DRAIN: Order = order("/v1/nodes/{node}/drain", Operate);
    /// Change the labels, the capacity or the drain limit of a node
    NODE_SETTINGS: Write<NodeSettings> = write("/v1/nodes/{node}/settings", Operate);
    /// Activate a node
    NODE_ACTIVATE: Order = order("/v1/nodes/{node}/activate", Operate);
    /// Replace the WireGuard key of a node
    NODE_ROTATE_KEY: Order = order("/v1/nodes/{node}/rotate-key", Operate);
    /// Disable a node and stop its instances immediately
    NODE_DISABLE: Act = guarded("/v1/nodes/{node}/disable");
    /// Revoke a node whose host is not trusted any more, and list what it knew
    NODE_REVOKE: Act = guarded("/v1/nodes/{node}/revoke");
    /// Confirm that an offline node is switched off, so that all its instances are replaced
    NODE_CONFIRM_LOST: Act = guarded("/v1/nodes/{node}/confirm-lost");
    /// Remove a disabled node and its credential
    NODE_REMOVE: Act = guarded("/v1/nodes/{node}/remove");
    /// List tokens
    TOKENS: List<TokenRow> = list("/v1/tokens", ReadAccess).filtered();
    /// Create a token; its secret is returned only once
    TOKEN_CREATE: Write<TokenRequest> = write("/v1/tokens", Govern).reauthenticated().filtered();
    /// Revoke a token
    TOKEN_REVOKE: Order = order("/v1/tokens/{id}", Govern).method("DELETE").filtered();
    /// Grant or revoke roles of a token
    TOKEN_GRANT: Write<crate::GrantRequest> = write("/v1/tokens/{id}/roles", Govern).reauthenticated().filtered();
    /// Create a join token for one node
    JOIN_TOKENS: Write<JoinTokenRequest> = write("/v1/join-tokens", Operate).reauthenticated();
    /// Create a join token for one server or node, and listen for other machines
    MACHINE_TOKENS: Write<crate::MachineTokenRequest> = write("/v1/join-tokens/machines", Enlarge).reauthenticated();
    /// Enrol a node
    ENROL: Operation<EnrolRequest, Enrolled> = post("/v1/enrol", Open).with_verdict();
    /// Get the state of the calling node
    NODE_STATUS: One<NodeRow> = get("/v1/node/status", Node).by_leader();
    /// Stream an agent's plans and log requests
    AGENT_STREAM: Stream<data_plane::NodePlan> =
        stream::<_, data_plane::NodePlan>("/v1/node/agent-stream", Node).or::<LogsAsk>()
            .query(&["after", "cluster", "epoch", "event", "poll"]);
    /// Stream an edge's plans
    EDGE_STREAM: Stream<data_plane::EdgePlan> =
        stream::<_, data_plane::EdgePlan>("/v1/node/edge-stream", Node)
            .query(&["after", "cluster", "epoch", "event", "poll"]);
    /// Rewrap all data keys with the newest master key
    MASTER_KEY_ROTATE: One<KeyRotated> = start("/v1/master-key/rotate", May(Operate));
    /// Get the registry login for an instance on the node
    NODE_REGISTRY: One<NodeRegistry> = get("/v1/node/registry", Node).query(&["env", "registry"]);
    /// Certificates in the plan of the node's edge, with their keys
    NODE_CERTIFICATES: One<NodeCertificates> = get("/v1/node/certificates", Node).query(&["fingerprints"]);
    /// Get the secrets of an instance on the node
    NODE_SECRETS: One<NodeSecrets> = get("/v1/node/secrets", Node).query(&["env", "version"]);
    /// Watch a namespace that the node's instances use
    NODE_CONFIG: Stream<ConfigNewsPage> =
        stream::<_, ConfigNews>("/v1/node/config/{org}/{namespace}", Node)
            .query(&["after", "log", "epoch", "prefix", "wait"]);
    /// Report the namespace release of the node's instances
    NODE_CONFIG_HEARD: Operation<ClientHeartbeat, ClientHeard> = post("/v1/node/config/{org}/{namespace}", Node);
    /// Wait for the node's next overlay plan
    NODE_OVERLAY: One<data_plane::OverlayPlan> =
        get("/v1/node/overlay", Node).by_local().query(&["after", "cluster", "epoch", "event", "poll"]);
    /// Report the node's WireGuard key, endpoint and links
    NODE_OVERLAY_REPORT: Operation<crate::OverlayReport> =
        nothing("/v1/node/overlay", Node).body::<crate::OverlayReport>();
    /// Renew a lease
    LEASE: Operation<data_plane::Lease, LeaseAnswer> = post("/v1/node/lease", Node);
    /// Report instance transitions
    REPORT: Operation<ReportRequest, ReportAnswer> = post("/v1/node/report", Node);
    /// Report the node's volumes
    NODE_VOLUMES: Operation<crate::VolumeReports> =
        nothing("/v1/node/volumes", Node).body::<crate::VolumeReports>();
    /// Get the backup store of a volume on the node
    NODE_BACKUP_STORE: One<crate::NodeBackupStore> = get("/v1/node/volumes/{volume}/backup-store", Node).by_leader();
    /// Respond to a request for a log or a copy
    ASK: Operation<Bytes> = nothing("/v1/node/asks/{ask}", Node).bytes().by_local();
    /// Read the files that a client copies into a volume
    ASK_INPUT: Text = text("/v1/node/asks/{ask}/input", Node, crate::volume_copy::MEDIA);
    /// Fetch an exec grant, and join its session
    ASK_SESSION: Operation = session("/v1/node/asks/{ask}/session", Node);
    /// List or stream events
    EVENTS: Stream<EventPage> =
        stream::<_, EventRow>("/v1/events", May(Read)).query(&["after", "limit", "wait"]).filtered();
    /// List what users and Holdfast did, in words, newest first
    ACTIVITY: List<crate::ActivityRow> =
        list("/v1/orgs/{org}/activity", Read).query(&["cursor", "limit", "app", "env", "at_least"]).filtered();
    /// Search resources by name, address or id
    SEARCH: One<crate::SearchResults> = one("/v1/orgs/{org}/search").query(&["q", "type", "limit", "at_least"]).filtered();
    /// List or stream the audit log
    AUDIT: Stream<AuditPage> =
        stream::<_, AuditNews>("/v1/audit", May(ReadAccess))
            .query(&["cursor", "last", "limit", "actor", "type", "outcome", "since", "request", "event"]).filtered();
    /// Verify the audit journals of all members
    AUDIT_VERIFY: List<AuditVerified> = list("/v1/audit/verify", ReadAccess).query(&[]).by_local();
    /// Watch a namespace, starting with all its values
    CONFIG_WATCH: Stream<ConfigNewsPage> =
        stream::<_, ConfigNews>("/v1/orgs/{org}/config/{namespace}/watch", May(Read))
            .query(&["after", "log", "epoch", "prefix", "client", "wait"]);
    /// Get the outcome of a request
    REQUEST: One<RequestState> = get("/v1/requests/{id}", May(Read)).filtered();
    /// Void a request that has not been seen
    REQUEST_VOID: One<RequestState> = start("/v1/requests/{id}/void", May(Deploy)).filtered();
    /// List read views
    VIEWS: List<ViewRow> = list("/v1/views", Read).by_local();
    /// Rebuild a view and compare it with the live one
    VIEW_REBUILD: One<RebuildAnswer> = start("/v1/views/{name}/rebuild", May(Operate)).by_local();
    /// Compare live and rebuilt views on every server, and replace none
    VIEWS_VERIFY: List<crate::ViewVerified> = list("/v1/views/verify", Operate).query(&[]).by_local();
    /// Get the cluster status
    CLUSTER: One<ClusterStatus> = get("/v1/cluster", May(Read)).by_local();
    /// List the problems of the cluster alone
    CLUSTER_PROBLEMS: One<crate::ProblemList> = get("/v1/cluster/problems", May(Read)).by_leader_first();
    /// Create a join token for one cluster member
    CLUSTER_JOIN_TOKENS: Operation<MemberJoinRequest, MemberJoinSecret> =
        post("/v1/cluster/join-tokens", May(Enlarge)).with_verdict().reauthenticated();
    /// Promote a member after the leader is lost
    CLUSTER_PROMOTE: Act<ClusterActRequest> = guarded("/v1/cluster/promote").without_verdict().by_local();
    /// Transfer leadership to another member
    CLUSTER_HANDOVER: Act<ClusterActRequest> =
        guarded("/v1/cluster/handover").without_verdict().by_local();
    /// Fence a member until it learns of a higher epoch
    CLUSTER_FENCE: Act<ClusterActRequest> = guarded("/v1/cluster/fence").without_verdict().by_local();
    /// Give a database that went back the entries of a member's copy
    CLUSTER_RESTORE_TAIL: Act<ClusterActRequest> = guarded("/v1/cluster/restore-tail").without_verdict().by_local();
    /// Adopt nodes whose plans this log did not produce
    CLUSTER_ADOPT: Act<ClusterActRequest> = guarded("/v1/cluster/adopt").by_local();
    /// Remove a member from the cluster permanently
    CLUSTER_REMOVE: Act<ClusterActRequest> = guarded("/v1/cluster/remove").by_local();
    /// Take a snapshot now
    CLUSTER_SNAPSHOT: One<SnapshotDone> = start("/v1/cluster/snapshot", May(Operate)).by_local();
    /// Start a backup now
    CLUSTER_BACKUP: One<BackupAsked> = start("/v1/cluster/backup", May(Operate));
    /// Get the version of Holdfast on each host, and the progress of an upgrade
    UPGRADE: One<crate::upgrades::UpgradeStatus> = get("/v1/cluster/upgrade", May(ReadServer)).by_leader();
    /// Install another version of Holdfast on all hosts, one after the other
    UPGRADE_START: Act<crate::upgrades::UpgradeRequest> = guarded("/v1/cluster/upgrade").to(May(Enlarge));
    /// Stop the running upgrade after the present host
    UPGRADE_STOP: Order = order("/v1/cluster/upgrade/stop", Operate);
    /// Finalise the version that all hosts run, which ends the way back
    UPGRADE_FINALISE: Act = guarded("/v1/cluster/upgrade/finalise").to(May(Enlarge));
    /// Check liveness
    HEALTH_LIVE: One<Live> = get("/health/live", Open);
    /// Check readiness
    HEALTH_READY: One<Ready> = get("/health/ready", Open);
    /// Get Prometheus metrics
    METRICS: Text = text("/metrics", Open, "text/plain");
    /// Get this OpenAPI document
    OPENAPI: Text = text("/v1/openapi.json", Open, "application/json");
    /// Get the server version
    VERSION: One<Version> = get("/v1/version", Open);
    /// Get the caller's identity
    WHOAMI: One<Whoami> = get("/v1/whoami", May(Read)).by_local().filtered();
    /// Change the caller's password
    OWN_PASSWORD: Write<PasswordChange> = write("/v1/whoami/password", Own).filtered();
    /// List the caller's tokens
    OWN_TOKENS: List<TokenRow> = list("/v1/whoami/tokens", Own).filtered();
    /// Create a personal token, with at most the caller's role
    OWN_TOKEN_CREATE: Write<OwnTokenRequest> = write("/v1/whoami/tokens", Own).reauthenticated().filtered();
    /// Revoke a personal token
    OWN_TOKEN_REVOKE: Order = order("/v1/whoami/tokens/{id}", Own).method("DELETE").filtered();
    /// Log in and get a session cookie
    LOGIN: Operation<LoginRequest, LoginAnswer> = post("/v1/login", Open).by_local();
    /// Get the secret of a new second factor, which a login then confirms
    LOGIN_ENROL: Operation<crate::EnrolmentRequest, crate::Enrolment> = post("/v1/login/enrolment", Open).by_local();
    /// Record the code of a login (only for the servers of the cluster)
    LOGIN_CODE_RECORD: Operation<crate::CheckedCode, holdfast_types::EventId> = post("/v1/login/codes", Open).by_local();
    /// Get the state of the caller's second factor
    OWN_SECOND_FACTOR: One<crate::SecondFactorStatus> = one("/v1/whoami/second-factor").to(May(Own)).filtered();
    /// Replace the caller's recovery codes; the new ones are returned only once
    OWN_RECOVERY_CODES: Write<crate::SecondFactorProof> = write("/v1/whoami/second-factor/recovery-codes", Own).filtered();
    /// Switch off the caller's second factor
    OWN_SECOND_FACTOR_DISABLE: Write<crate::SecondFactorProof> = write("/v1/whoami/second-factor/disable", Own).filtered();
    /// Reset a user's second factor
    MEMBER_SECOND_FACTOR_RESET: Order = order("/v1/members/{name}/second-factor", Govern).method("DELETE").reauthenticated().filtered();
    /// Require a second factor for logins by password in an org, or stop requiring it
    SECOND_FACTOR_REQUIRE: Write<crate::SecondFactorRequirement> = write("/v1/orgs/{org}/second-factor", Govern).reauthenticated();
    /// Log out
    LOGOUT: Operation = nothing("/v1/logout", May(Own)).by_local().filtered();
    /// List users
    MEMBERS: List<PersonRow> = list("/v1/members", ReadAccess).filtered();
    /// Add a user
    MEMBER_ADD: Write<PersonRequest> = write("/v1/members", Govern).reauthenticated().filtered();
    /// Change a user's role or password
    MEMBER_SET: Write<PersonChange> = write("/v1/members/{name}", Govern).reauthenticated().filtered();
    /// Grant or revoke roles of a user
    MEMBER_GRANT: Write<crate::GrantRequest> = write("/v1/members/{name}/roles", Govern).reauthenticated().filtered();
    /// Remove a user
    MEMBER_REMOVE: Order = order("/v1/members/{name}", Govern).method("DELETE").filtered();
    /// Link a user to an OpenID identity
    MEMBER_LINK: Write<PersonIdentity> = write("/v1/members/{name}/identity", Govern).reauthenticated().filtered();
    /// Unlink a user's OpenID identity
    MEMBER_UNLINK: Order = order("/v1/members/{name}/identity", Govern).method("DELETE").filtered();
    /// List configuration namespaces
    NAMESPACES: List<NamespaceRow> = list("/v1/orgs/{org}/config", Read).filtered();
    /// Create a namespace
    NAMESPACE_CREATE: Write<NamespaceRequest> = write("/v1/orgs/{org}/config", Arrange).filtered();
    /// Get a namespace and its effective settings
    NAMESPACE: One<NamespaceRow> = one("/v1/orgs/{org}/config/{namespace}");
    /// Update a namespace
    NAMESPACE_SET: Write<NamespaceChange> = write("/v1/orgs/{org}/config/{namespace}", Arrange);
    /// Delete a namespace with its values
    NAMESPACE_DELETE: Act = guarded("/v1/orgs/{org}/config/{namespace}/delete");
    /// Get the effective schema of a namespace
    NAMESPACE_SCHEMA: One<SchemaAnswer> = one("/v1/orgs/{org}/config/{namespace}/schema");
    /// Set the schema of a namespace
    NAMESPACE_SCHEMA_SET: Act<SchemaRequest> =
        guarded("/v1/orgs/{org}/config/{namespace}/schema").to(May(Arrange));
    /// Get the effective values of a namespace, as rows or a document
    VALUES: List<ValueRow> =
        list("/v1/orgs/{org}/config/{namespace}/values", Read)
            .query(&["cursor", "limit", "prefix", "tag", "search", "release", "event", "client", "format", "at_least"]);
    /// Write values atomically without review
    VALUES_WRITE: Write<WriteRequest> = write("/v1/orgs/{org}/config/{namespace}/values", Configure);
    /// Search the values of all namespaces
    ALL_VALUES: List<ValueRow> =
        list("/v1/orgs/{org}/values", Read).query(&["cursor", "limit", "search", "tag", "at_least"]).filtered();
    /// Get a value, as a row or raw
    VALUE: One<ValueRow> =
        one("/v1/orgs/{org}/config/{namespace}/values/{key}")
            .query(&["version", "event", "client", "format", "at_least"]);
    /// Write a value, as JSON or raw
    VALUE_PUT: Write<ValueBody> =
        write("/v1/orgs/{org}/config/{namespace}/values/{key}", Configure)
            .method("PUT")
            .query(&["kind", "note"]);
    /// Delete a value, or restore the inherited one
    VALUE_DELETE: Order =
        order("/v1/orgs/{org}/config/{namespace}/values/{key}", Configure)
            .method("DELETE")
            .query(&["inherit", "note"]);
    /// Explain the inheritance of a value
    VALUE_EXPLAIN: List<LayerRow> =
        list("/v1/orgs/{org}/config/{namespace}/values/{key}/explain", Read).query(&["client", "at_least"]);
    /// List the versions of a value, newest first
    VALUE_HISTORY: List<VersionRow> = list("/v1/orgs/{org}/config/{namespace}/values/{key}/history", Read);
    /// Reveal a secret value (needs the scope secrets:reveal)
    VALUE_REVEAL: Order = order("/v1/orgs/{org}/config/{namespace}/values/{key}/reveal", Configure);
    /// List the releases of a namespace, newest first
    PUBLICATIONS: List<PublicationRow> = list("/v1/orgs/{org}/config/{namespace}/releases", Read);
    /// Compare two releases
    COMPARE: List<ComparedRow> =
        list("/v1/orgs/{org}/config/{namespace}/compare", Read).query(&["from", "to", "cursor"]);
    /// Roll a namespace back to an earlier release
    CONFIG_ROLLBACK: Write<ConfigRollbackRequest> =
        write("/v1/orgs/{org}/config/{namespace}/rollback", Configure);
    /// Get the rollout of a namespace
    CONFIG_ROLLOUT: One<RolloutAnswer> = one("/v1/orgs/{org}/config/{namespace}/rollout");
    /// Promote, finish, pause, resume or abort a rollout
    CONFIG_ROLLOUT_STEP: Write<RolloutRequest> = write("/v1/orgs/{org}/config/{namespace}/rollout", Review);
    /// Write values in stages
    CONFIG_ROLLOUT_WRITE: Write<StagedWriteRequest> =
        write("/v1/orgs/{org}/config/{namespace}/rollout/write", Configure);
    /// Set the default rollout stages of a namespace
    CONFIG_STAGES: Write<StagesRequest> = write("/v1/orgs/{org}/config/{namespace}/stages", Arrange);
    /// Publish a change in stages
    CHANGE_ROLLOUT: Write<StagedPublishRequest> = write("/v1/orgs/{org}/changes/{change}/rollout", Review).filtered();
    /// List the clients of a namespace and their releases
    CONFIG_CLIENTS: List<ClientRow> = list("/v1/orgs/{org}/config/{namespace}/clients", Read).by_leader();
    /// Report a client's release and health
    CONFIG_CLIENT_HEARD: Operation<ClientHeartbeat, ClientHeard> =
        post("/v1/orgs/{org}/config/{namespace}/clients", May(Read));
    /// List the use and the limits of an org and its apps
    QUOTAS: List<crate::QuotaRow> = list("/v1/orgs/{org}/quotas", Read);
    /// Get the use and the limits of an app
    APP_QUOTA: One<crate::QuotaRow> = one("/v1/orgs/{org}/apps/{app}/quota");
    /// Set or remove limits of an app
    APP_QUOTA_SET: Write<crate::QuotaRequest> = write("/v1/orgs/{org}/quotas", Operate);
    /// Set or remove limits of an org
    ORG_QUOTA_SET: Write<crate::QuotaRequest> = write("/v1/quotas", Operate);
    /// List where an org must use microVMs
    MICROVMS: List<crate::MicrovmsRow> = list("/v1/orgs/{org}/microvms", Read);
    /// Require microVMs of an org or an environment, or clear that
    MICROVMS_SET: Write<crate::MicrovmsRequest> = write("/v1/microvms", Operate);
    /// List the registry logins of an org, without passwords
    REGISTRIES: List<RegistryRow> = list("/v1/orgs/{org}/registries", Read);
    /// Verify and store a registry login
    REGISTRY_LOGIN: Write<RegistryLoginRequest> = write("/v1/orgs/{org}/registries", Deploy);
    /// Remove a registry login
    REGISTRY_LOGOUT: Order = order("/v1/orgs/{org}/registries/{registry}", Deploy).method("DELETE");
    /// List the webhooks of an org
    WEBHOOKS: List<WebhookRow> = list("/v1/orgs/{org}/webhooks", ReadServer);
    /// Create a webhook; its key is returned only once
    WEBHOOK_CREATE: Write<WebhookRequest> = write("/v1/orgs/{org}/webhooks", Arrange);
    /// Delete a webhook
    WEBHOOK_DELETE: Order = order("/v1/orgs/{org}/webhooks/{webhook}", Arrange).method("DELETE");
    /// Rotate a webhook's signing key; the key is returned only once
    WEBHOOK_KEY: Order = order("/v1/orgs/{org}/webhooks/{webhook}/key", Arrange);
    /// Send a test message to a webhook
    WEBHOOK_TEST: Order = order("/v1/orgs/{org}/webhooks/{webhook}/test", Arrange);
    /// Retry the failed deliveries of a webhook
    WEBHOOK_RETRY: Order = order("/v1/orgs/{org}/webhooks/{webhook}/retry", Arrange);
    /// List the deliveries of a webhook
    WEBHOOK_DELIVERIES: List<DeliveryRow> =
        list("/v1/orgs/{org}/webhooks/{webhook}/deliveries", ReadServer).by_leader();
    /// List the notification channels of an org
    CHANNELS: List<ChannelRow> = list("/v1/orgs/{org}/channels", ReadServer);
    /// Create a notification channel
    CHANNEL_CREATE: Write<ChannelRequest> = write("/v1/orgs/{org}/channels", Arrange);
    /// Send a test notification to a channel
    CHANNEL_TEST: Order = order("/v1/orgs/{org}/channels/{channel}/test", Arrange);
    /// Delete a notification channel
    CHANNEL_DELETE: Act = guarded("/v1/orgs/{org}/channels/{channel}/delete");
    /// Create a draft change
    DRAFT: Write<DraftRequest> = write("/v1/orgs/{org}/config/{namespace}/changes", Configure);
    /// List configuration changes, newest first
    CHANGES: List<ChangeRow> =
        list("/v1/orgs/{org}/changes", Read)
            .query(&["cursor", "limit", "namespace", "open", "mine", "at_least"]).filtered();
    /// Get a change with its diff
    CHANGE: One<ChangeView> = one("/v1/orgs/{org}/changes/{change}").query(&["cursor", "at_least"]).filtered();
    /// Edit a change and return it to draft
    CHANGE_EDIT: Write<ChangeEdit> = write("/v1/orgs/{org}/changes/{change}", Configure).filtered();
    /// Submit a change for review
    CHANGE_SUBMIT: Order = order("/v1/orgs/{org}/changes/{change}/submit", Configure).filtered();
    /// Comment on a change
    CHANGE_COMMENT: Write<CommentRequest> = write("/v1/orgs/{org}/changes/{change}/comment", Review).filtered();
    /// Approve the reviewed revision of a change
    CHANGE_APPROVE: Write<ApproveRequest> = write("/v1/orgs/{org}/changes/{change}/approve", Review).filtered();
    /// Reject a change
    CHANGE_REJECT: Write<RejectRequest> = write("/v1/orgs/{org}/changes/{change}/reject", Review).filtered();
    /// Withdraw a change
    CHANGE_WITHDRAW: Write<WithdrawRequest> = write("/v1/orgs/{org}/changes/{change}/withdraw", Review).filtered();
    /// Schedule the publication of a change
    CHANGE_SCHEDULE: Write<ScheduleRequest> = write("/v1/orgs/{org}/changes/{change}/schedule", Review).filtered();
    /// Publish an approved change
    CHANGE_PUBLISH: Order = order("/v1/orgs/{org}/changes/{change}/publish", Review).filtered();
    /// Publish a change without approval (break-glass)
    CHANGE_BREAK_GLASS: Act = guarded("/v1/orgs/{org}/changes/{change}/break-glass").filtered();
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
