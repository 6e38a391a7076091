//! Every operation of the API, and how a client fills a path.

use crate::{
    AppRow, ApplyRequest, ApproveRequest, AuditNews, AuditPage, AuditVerified, BackupAsked,
    CertificateRequest, CertificateRow, ChangeEdit, ChangeRow, ChangeView, ChannelRequest, ChannelRow,
    ClientHeard, ClientRow, ClientWord, ClusterActRequest, ClusterStatus, CommentRequest, ComparedRow,
    ConfigNews, ConfigNewsPage, ConfigRollbackRequest, DeliveryRow, DeployRequest, DeployRow, DraftRequest,
    EnrolRequest, Enrolled, EnvRow, EnvStatus, EventPage, EventRow, Explanation, InstanceRow,
    JoinTokenRequest, KeyRotated, LayerRow, LeaseAnswer, Live, LogList, LoginAnswer, LoginRequest, LogsAsk,
    MemberJoinRequest, MemberJoinSecret, NamespaceChange, NamespaceRequest, NamespaceRow, NodeCertificates,
    NodeImages, NodeRegistry, NodeRow, NodeSecrets, OwnTokenRequest, PasswordChange, PersonChange,
    PersonIdentity, PersonRequest, PersonRow, PlanAnswer, PublicationRow, Ready, RebuildAnswer,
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
            Arrange, Configure, Deploy, Enlarge, Govern, Operate, Own, Read, ReadAccess, ReadLogs,
            ReadServer, Review,
        },
        Stream, Text, Write, data_plane, get, guarded, list, log, nothing, one, operations, order, post,
        start, stream, text, write,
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
/// The header with which a client asks for a redirect to the leader: `redirect`.
pub const HOLDFAST_FORWARD: &str = "holdfast-forward";
/// The header with the last event id of a stream's reader.
pub const LAST_EVENT_ID: &str = "last-event-id";
/// The header with the confirmation token of a guarded act.
pub const CONFIRM: &str = "holdfast-confirm";
/// The header that says who confirms a guarded act: `person`, or `script` by default.
pub const CONFIRMED_BY: &str = "holdfast-confirmed-by";
/// The header with the CSRF token of a session.
pub const CSRF: &str = "holdfast-csrf";
/// The header with the time and the signature of a webhook message: `t=…,v1=…`.
pub const HOLDFAST_SIGNATURE: &str = "holdfast-signature";
/// The header with the client address of a forwarded request: accepted from servers of the cluster only.
pub const HOLDFAST_SOURCE: &str = "holdfast-source";
/// The query parameter that only explains a guarded act: `POST path?explain`.
pub const EXPLAIN_FLAG: &str = "explain";

operations! {
    /// Plan or apply a manifest
    APPLY: Write<ApplyRequest> = write("/v1/orgs/{org}/apply", Deploy).query(&["plan"]).or::<PlanAnswer>();
    /// The apps of an org
    APPS: List<AppRow> = list("/v1/orgs/{org}/apps", Read);
    /// One app
    APP: One<AppRow> = one("/v1/orgs/{org}/apps/{app}");
    /// Delete an app with its environments
    APP_DELETE: Act = guarded("/v1/orgs/{org}/apps/{app}/delete");
    /// The environments of an app
    ENVS: List<EnvRow> = list("/v1/orgs/{org}/apps/{app}/envs", Read);
    /// The status of an environment
    ENV: One<EnvStatus> = one("/v1/orgs/{org}/apps/{app}/envs/{env}");
    /// Delete an environment with all it has
    ENV_DELETE: Act = guarded("/v1/orgs/{org}/apps/{app}/envs/{env}/delete");
    /// Scale a process
    SCALE: Write<ScaleRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/scale", Deploy);
    /// Replace instances by fresh ones
    RESTART: Write<RestartRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/restart", Deploy);
    /// Go back to an earlier release
    ROLLBACK: Write<RollbackRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/rollback", Deploy);
    /// Deploy another image
    DEPLOY: Write<DeployRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/deploy", Deploy);
    /// Releases, the newest first
    RELEASES: List<ReleaseRow> = list("/v1/orgs/{org}/apps/{app}/envs/{env}/releases", Read);
    /// Deploys, the newest first
    DEPLOYS: List<DeployRow> = list("/v1/orgs/{org}/apps/{app}/envs/{env}/deploys", Read);
    /// One deploy
    DEPLOY_ONE: One<DeployRow> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/deploys/{deploy}");
    /// Instances
    INSTANCES: List<InstanceRow> = list("/v1/orgs/{org}/apps/{app}/envs/{env}/instances", Read);
    /// Why an environment is as it is
    EXPLAIN: One<Explanation> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/explain");
    /// Secrets without their values, and who has which version
    SECRETS: One<SecretsStatus> = one("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets");
    /// Set and unset secrets, all or nothing
    SECRETS_SET: Write<SecretsRequest> = write("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets", Deploy);
    /// Versions of the secrets, the newest first
    SECRETS_VERSIONS: List<SecretsVersionRow> =
        list("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets/versions", Read);
    /// Go back to the secrets of an earlier version
    SECRETS_ROLLBACK: Write<SecretsRollbackRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets/rollback", Deploy);
    /// Show one secret, to one with the scope secrets:reveal
    SECRETS_REVEAL: Write<RevealRequest> =
        write("/v1/orgs/{org}/apps/{app}/envs/{env}/secrets/reveal", Deploy);
    /// The routes of an org
    ROUTES: List<RouteRow> = list("/v1/orgs/{org}/routes", Read);
    /// The names of an org with their certificates
    CERTIFICATES: List<CertificateRow> = list("/v1/orgs/{org}/certificates", Read);
    /// Upload a certificate with its key
    CERTIFICATE_UPLOAD: Write<CertificateRequest> = write("/v1/orgs/{org}/certificates", Deploy);
    /// Order a certificate now, within the rate limits of the CA
    CERTIFICATE_RENEW: Order = order("/v1/orgs/{org}/certificates/{host}/renew", Deploy);
    /// Delete a certificate and its key
    CERTIFICATE_DELETE: Act = guarded("/v1/orgs/{org}/certificates/{host}/delete");
    /// The logs of an environment that nodes have
    ENV_LOGS: One<LogList> = get("/v1/orgs/{org}/apps/{app}/envs/{env}/logs", May(ReadLogs)).by_asked();
    /// The log of an instance
    LOGS: Text =
        log("/v1/orgs/{org}/instances/{id}/logs", ReadLogs)
            .query(&["tail", "follow", "lines", "previous", "since", "stream", "env", "node"]);
    /// Nodes
    NODES: List<NodeRow> = list("/v1/nodes", ReadServer);
    /// What images take of the disks of nodes
    IMAGES: List<NodeImages> = list("/v1/images", ReadServer);
    /// Move instances away from a node
    NODE_DRAIN: Order = order("/v1/nodes/{node}/drain", Operate);
    /// Let a node take instances again
    NODE_ACTIVATE: Order = order("/v1/nodes/{node}/activate", Operate);
    /// Have a node take nothing, and stop what it has at once
    NODE_DISABLE: Act = guarded("/v1/nodes/{node}/disable");
    /// Forget a disabled node and its credential
    NODE_REMOVE: Act = guarded("/v1/nodes/{node}/remove");
    /// Tokens
    TOKENS: List<TokenRow> = list("/v1/tokens", ReadAccess);
    /// Make a token; its secret is in this answer only
    TOKEN_CREATE: Write<TokenRequest> = write("/v1/tokens", Govern);
    /// Revoke a token
    TOKEN_REVOKE: Order = order("/v1/tokens/{id}", Govern).method("DELETE");
    /// Make a secret that enrols one node
    JOIN_TOKENS: Write<JoinTokenRequest> = write("/v1/join-tokens", Operate);
    /// Become a node
    ENROL: Operation<EnrolRequest, Enrolled> = post("/v1/enrol", Open).with_verdict();
    /// An agent's plans and asks
    AGENT_STREAM: Stream<data_plane::NodePlan> =
        stream::<_, data_plane::NodePlan>("/v1/node/agent-stream", Node).or::<LogsAsk>()
            .query(&["after", "cluster", "epoch", "event", "poll"]);
    /// An edge's plans
    EDGE_STREAM: Stream<data_plane::EdgePlan> =
        stream::<_, data_plane::EdgePlan>("/v1/node/edge-stream", Node)
            .query(&["after", "cluster", "epoch", "event", "poll"]);
    /// Have every data key wrapped by the newest master key
    MASTER_KEY_ROTATE: One<KeyRotated> = start("/v1/master-key/rotate", May(Operate));
    /// The login for an image of an instance that the node has
    NODE_REGISTRY: One<NodeRegistry> = get("/v1/node/registry", Node).query(&["env", "registry"]);
    /// Certificates in the plan of the node's edge, with their keys
    NODE_CERTIFICATES: One<NodeCertificates> = get("/v1/node/certificates", Node).query(&["fingerprints"]);
    /// The secrets of an instance that the node has
    NODE_SECRETS: One<NodeSecrets> = get("/v1/node/secrets", Node).query(&["env", "version"]);
    /// What changes in a namespace that the node's instances name
    NODE_CONFIG: Stream<ConfigNewsPage> =
        stream::<_, ConfigNews>("/v1/node/config/{org}/{namespace}", Node)
            .query(&["after", "log", "epoch", "prefix", "wait"]);
    /// Say which release of a namespace the node's instances have
    NODE_CONFIG_HEARD: Operation<ClientWord, ClientHeard> = post("/v1/node/config/{org}/{namespace}", Node);
    /// Renew a lease
    LEASE: Operation<data_plane::Lease, LeaseAnswer> = post("/v1/node/lease", Node);
    /// Report changes of instances
    REPORT: Operation<ReportRequest, ReportAnswer> = post("/v1/node/report", Node);
    /// Answer an ask for a log
    ASK: Operation<Bytes> = nothing("/v1/node/asks/{ask}", Node).bytes().by_asked();
    /// Events
    EVENTS: Stream<EventPage> =
        stream::<_, EventRow>("/v1/events", May(Read)).query(&["after", "limit", "wait"]);
    /// What anybody attempted
    AUDIT: Stream<AuditPage> =
        stream::<_, AuditNews>("/v1/audit", May(ReadAccess))
            .query(&["cursor", "last", "limit", "actor", "type", "outcome", "since"]);
    /// Every member holds its journal against its chain
    AUDIT_VERIFY: List<AuditVerified> = list("/v1/audit/verify", ReadAccess).query(&[]).by_asked();
    /// What changes in a namespace, with all that it has as the first news
    CONFIG_WATCH: Stream<ConfigNewsPage> =
        stream::<_, ConfigNews>("/v1/orgs/{org}/config/{namespace}/watch", May(Read))
            .query(&["after", "log", "epoch", "prefix", "client", "wait"]);
    /// What became of a request
    REQUEST: One<RequestState> = get("/v1/requests/{id}", May(Read));
    /// A request that was not seen may never run
    REQUEST_VOID: One<RequestState> = start("/v1/requests/{id}/void", May(Deploy));
    /// Read views
    VIEWS: List<ViewRow> = list("/v1/views", Read).by_asked();
    /// Fold a view anew and compare
    VIEW_REBUILD: One<RebuildAnswer> = start("/v1/views/{name}/rebuild", May(Operate)).by_asked();
    /// The members, and how far each is
    CLUSTER: One<ClusterStatus> = get("/v1/cluster", May(Read)).by_asked();
    /// Make a secret that admits one member
    CLUSTER_JOIN_TOKENS: Operation<MemberJoinRequest, MemberJoinSecret> =
        post("/v1/cluster/join-tokens", May(Enlarge)).with_verdict();
    /// Make a member the one that sequences, where the one that did is gone
    CLUSTER_PROMOTE: Act<ClusterActRequest> = guarded("/v1/cluster/promote").without_verdict().by_asked();
    /// Move the lead from the member that has it to another
    CLUSTER_HANDOVER: Act<ClusterActRequest> =
        guarded("/v1/cluster/handover").without_verdict().by_asked();
    /// Make a member refuse to sequence until it learns a higher epoch
    CLUSTER_FENCE: Act<ClusterActRequest> = guarded("/v1/cluster/fence").without_verdict().by_asked();
    /// Go on with nodes that hold plans which this log never made
    CLUSTER_ADOPT: Act<ClusterActRequest> = guarded("/v1/cluster/adopt").by_asked();
    /// Take a member out for ever
    CLUSTER_REMOVE: Act<ClusterActRequest> = guarded("/v1/cluster/remove").by_asked();
    /// Make a snapshot of the state now
    CLUSTER_SNAPSHOT: One<SnapshotDone> = start("/v1/cluster/snapshot", May(Operate)).by_asked();
    /// Make a backup of the log out of turn
    CLUSTER_BACKUP: One<BackupAsked> = start("/v1/cluster/backup", May(Operate));
    /// Whether the process answers
    HEALTH_LIVE: One<Live> = get("/health/live", Open);
    /// Whether it can do its work
    HEALTH_READY: One<Ready> = get("/health/ready", Open);
    /// Figures for Prometheus
    METRICS: Text = text("/metrics", Open, "text/plain");
    /// This contract
    OPENAPI: Text = text("/v1/openapi.json", Open, "application/json");
    /// What runs here
    VERSION: One<Version> = get("/v1/version", Open);
    /// Who the token is
    WHOAMI: One<Whoami> = get("/v1/whoami", May(Read)).by_asked();
    /// Change one's own password
    OWN_PASSWORD: Write<PasswordChange> = write("/v1/whoami/password", Own);
    /// Tokens of one's own
    OWN_TOKENS: List<TokenRow> = list("/v1/whoami/tokens", Own);
    /// Make a token of one's own, with at most one's own role
    OWN_TOKEN_CREATE: Write<OwnTokenRequest> = write("/v1/whoami/tokens", Own);
    /// Revoke a token of one's own
    OWN_TOKEN_REVOKE: Order = order("/v1/whoami/tokens/{id}", Own).method("DELETE");
    /// Begin a session: its secret is in a cookie
    LOGIN: Operation<LoginRequest, LoginAnswer> = post("/v1/login", Open).by_asked();
    /// End the session
    LOGOUT: Operation = nothing("/v1/logout", May(Own)).by_asked();
    /// Members of the org, who may log in
    MEMBERS: List<PersonRow> = list("/v1/members", ReadAccess);
    /// Add a member
    MEMBER_ADD: Write<PersonRequest> = write("/v1/members", Govern);
    /// Give a member another role or password
    MEMBER_SET: Write<PersonChange> = write("/v1/members/{name}", Govern);
    /// Remove a member
    MEMBER_REMOVE: Order = order("/v1/members/{name}", Govern).method("DELETE");
    /// Let a member log in by way of a provider
    MEMBER_LINK: Write<PersonIdentity> = write("/v1/members/{name}/identity", Govern);
    /// Let a member log in by way of no provider
    MEMBER_UNLINK: Order = order("/v1/members/{name}/identity", Govern).method("DELETE");
    /// Namespaces of configuration
    NAMESPACES: List<NamespaceRow> = list("/v1/orgs/{org}/config", Read);
    /// Make a namespace
    NAMESPACE_CREATE: Write<NamespaceRequest> = write("/v1/orgs/{org}/config", Arrange);
    /// One namespace, and what holds in it
    NAMESPACE: One<NamespaceRow> = one("/v1/orgs/{org}/config/{namespace}");
    /// Change what a namespace says about itself
    NAMESPACE_SET: Write<NamespaceChange> = write("/v1/orgs/{org}/config/{namespace}", Arrange);
    /// Delete a namespace with its values
    NAMESPACE_DELETE: Act = guarded("/v1/orgs/{org}/config/{namespace}/delete");
    /// The schema that holds in a namespace
    NAMESPACE_SCHEMA: One<SchemaAnswer> = one("/v1/orgs/{org}/config/{namespace}/schema");
    /// Set the schema of a namespace
    NAMESPACE_SCHEMA_SET: Act<SchemaRequest> =
        guarded("/v1/orgs/{org}/config/{namespace}/schema").to(May(Arrange));
    /// The values that hold in a namespace, as rows or one document
    VALUES: List<ValueRow> =
        list("/v1/orgs/{org}/config/{namespace}/values", Read)
            .query(&["cursor", "limit", "prefix", "tag", "search", "release", "event", "client", "format", "at_least"]);
    /// Write values directly: all of them, or none
    VALUES_WRITE: Write<WriteRequest> = write("/v1/orgs/{org}/config/{namespace}/values", Configure);
    /// The values of all namespaces, each where it is written
    ALL_VALUES: List<ValueRow> =
        list("/v1/orgs/{org}/values", Read).query(&["cursor", "limit", "search", "tag", "at_least"]);
    /// One value, as a row or as it is
    VALUE: One<ValueRow> =
        one("/v1/orgs/{org}/config/{namespace}/values/{key}")
            .query(&["version", "event", "client", "format", "at_least"]);
    /// Write one value: as JSON, or as it is
    VALUE_PUT: Write<ValueBody> =
        write("/v1/orgs/{org}/config/{namespace}/values/{key}", Configure)
            .method("PUT")
            .query(&["kind", "note"]);
    /// Delete one value, or have the inherited one show again
    VALUE_DELETE: Order =
        order("/v1/orgs/{org}/config/{namespace}/values/{key}", Configure)
            .method("DELETE")
            .query(&["inherit", "note"]);
    /// Where a value comes from, and what shadows it
    VALUE_EXPLAIN: List<LayerRow> =
        list("/v1/orgs/{org}/config/{namespace}/values/{key}/explain", Read).query(&["client", "at_least"]);
    /// The versions of a value, the newest first
    VALUE_HISTORY: List<VersionRow> = list("/v1/orgs/{org}/config/{namespace}/values/{key}/history", Read);
    /// Show a value that is a secret, to one with the scope secrets:reveal
    VALUE_REVEAL: Order = order("/v1/orgs/{org}/config/{namespace}/values/{key}/reveal", Configure);
    /// The releases of a namespace, the newest first
    PUBLICATIONS: List<PublicationRow> = list("/v1/orgs/{org}/config/{namespace}/releases", Read);
    /// What two releases have different
    COMPARE: List<ComparedRow> =
        list("/v1/orgs/{org}/config/{namespace}/compare", Read).query(&["from", "to", "cursor"]);
    /// Go back to an earlier release
    CONFIG_ROLLBACK: Write<ConfigRollbackRequest> =
        write("/v1/orgs/{org}/config/{namespace}/rollback", Configure);
    /// What goes out in stages in a namespace
    CONFIG_ROLLOUT: One<RolloutAnswer> = one("/v1/orgs/{org}/config/{namespace}/rollout");
    /// Move on what goes out in stages, or end it
    CONFIG_ROLLOUT_STEP: Write<RolloutRequest> = write("/v1/orgs/{org}/config/{namespace}/rollout", Review);
    /// Write values in stages
    CONFIG_ROLLOUT_WRITE: Write<StagedWriteRequest> =
        write("/v1/orgs/{org}/config/{namespace}/rollout/write", Configure);
    /// Say how the releases of a namespace go out
    CONFIG_STAGES: Write<StagesRequest> = write("/v1/orgs/{org}/config/{namespace}/stages", Arrange);
    /// Publish a change in stages
    CHANGE_ROLLOUT: Write<StagedPublishRequest> = write("/v1/orgs/{org}/changes/{change}/rollout", Review);
    /// Which clients have which release of a namespace
    CONFIG_CLIENTS: List<ClientRow> = list("/v1/orgs/{org}/config/{namespace}/clients", Read).by_leader();
    /// Say which release a client has, and how it is
    CONFIG_CLIENT_HEARD: Operation<ClientWord, ClientHeard> =
        post("/v1/orgs/{org}/config/{namespace}/clients", May(Read));
    /// Registries at which an org is logged in, without passwords
    REGISTRIES: List<RegistryRow> = list("/v1/orgs/{org}/registries", Read);
    /// Log in at a registry, which is asked whether it takes that
    REGISTRY_LOGIN: Write<RegistryLoginRequest> = write("/v1/orgs/{org}/registries", Deploy);
    /// Log out at a registry
    REGISTRY_LOGOUT: Order = order("/v1/orgs/{org}/registries/{registry}", Deploy).method("DELETE");
    /// The webhooks of an org
    WEBHOOKS: List<WebhookRow> = list("/v1/orgs/{org}/webhooks", ReadServer);
    /// Make a webhook; its key is in this answer only
    WEBHOOK_CREATE: Write<WebhookRequest> = write("/v1/orgs/{org}/webhooks", Arrange);
    /// Delete a webhook
    WEBHOOK_DELETE: Order = order("/v1/orgs/{org}/webhooks/{webhook}", Arrange).method("DELETE");
    /// Sign messages with another key, which is in this answer only
    WEBHOOK_KEY: Order = order("/v1/orgs/{org}/webhooks/{webhook}/key", Arrange);
    /// Send something to a webhook
    WEBHOOK_TEST: Order = order("/v1/orgs/{org}/webhooks/{webhook}/test", Arrange);
    /// Send again what was given up
    WEBHOOK_RETRY: Order = order("/v1/orgs/{org}/webhooks/{webhook}/retry", Arrange);
    /// What a webhook got, and what it did not get
    WEBHOOK_DELIVERIES: List<DeliveryRow> =
        list("/v1/orgs/{org}/webhooks/{webhook}/deliveries", ReadServer).by_leader();
    /// The notification channels of an org
    CHANNELS: List<ChannelRow> = list("/v1/orgs/{org}/channels", ReadServer);
    /// Create a notification channel
    CHANNEL_CREATE: Write<ChannelRequest> = write("/v1/orgs/{org}/channels", Arrange);
    /// Send a test notification to a channel
    CHANNEL_TEST: Order = order("/v1/orgs/{org}/channels/{channel}/test", Arrange);
    /// Delete a notification channel
    CHANNEL_DELETE: Act = guarded("/v1/orgs/{org}/channels/{channel}/delete");
    /// Begin a change of a namespace
    DRAFT: Write<DraftRequest> = write("/v1/orgs/{org}/config/{namespace}/changes", Configure);
    /// Changes of configuration, the newest first
    CHANGES: List<ChangeRow> =
        list("/v1/orgs/{org}/changes", Read)
            .query(&["cursor", "limit", "namespace", "open", "mine", "at_least"]);
    /// One change, with its difference
    CHANGE: One<ChangeView> = one("/v1/orgs/{org}/changes/{change}").query(&["cursor", "at_least"]);
    /// Edit a change: it is a draft again
    CHANGE_EDIT: Write<ChangeEdit> = write("/v1/orgs/{org}/changes/{change}", Configure);
    /// Have a change reviewed
    CHANGE_SUBMIT: Order = order("/v1/orgs/{org}/changes/{change}/submit", Configure);
    /// Say something about a change
    CHANGE_COMMENT: Write<CommentRequest> = write("/v1/orgs/{org}/changes/{change}/comment", Review);
    /// Approve a change as it was looked at
    CHANGE_APPROVE: Write<ApproveRequest> = write("/v1/orgs/{org}/changes/{change}/approve", Review);
    /// Say no to a change
    CHANGE_REJECT: Write<RejectRequest> = write("/v1/orgs/{org}/changes/{change}/reject", Review);
    /// Give a change up
    CHANGE_WITHDRAW: Write<WithdrawRequest> = write("/v1/orgs/{org}/changes/{change}/withdraw", Review);
    /// Have a change published at a time
    CHANGE_SCHEDULE: Write<ScheduleRequest> = write("/v1/orgs/{org}/changes/{change}/schedule", Review);
    /// Publish an approved change
    CHANGE_PUBLISH: Order = order("/v1/orgs/{org}/changes/{change}/publish", Review);
    /// Publish a change that nobody approved
    CHANGE_BREAK_GLASS: Act = guarded("/v1/orgs/{org}/changes/{change}/break-glass");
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
    fn a_value_never_becomes_another_path() {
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
