//! The API: requests, answers, problem codes, operations and typed clients.
//!
//! Server and clients share these types. The crate depends on `types` only.
//!
//! - [`routes`]: every operation, declared once (see [`operation`]).
//! - [`Problem`] and [`Code`]: every way in which a call can fail.
//! - [`Client`]: for people and programs, with a bearer token. It never repeats a request.
//! - [`WriteAttempt`]: a write that is sent once, and whose outcome is looked up if the answer is lost.
//! - [`NodeClient`]: for agents and edges, with a node's credential.
//! - [`pagination`]: pages of lists, and their columns on the command line and in the web console.

#![warn(missing_docs)]

mod activity;
pub mod advised_commands;
mod app_routes;
mod apply;
mod apps;
mod audit;
mod backups;
pub mod builds;
pub mod built_release;
mod certificates;
mod channels;
mod client;
mod cluster;
mod config;
pub mod config_display;
mod confirmation;
mod databases;
pub mod delta;
mod deploys;
mod diff;
mod dns;
pub mod env_var_names;
mod environments;
mod events;
pub mod exact_json;
pub mod exec;
pub mod git;
pub mod graphs;
mod images;
mod incidents;
mod instances;
pub mod join_token_lifetimes;
mod layers;
pub mod local_socket;
mod log_filter;
mod log_merge;
mod logs;
mod maintenance;
pub mod memory_caps;
mod microvms;
mod moves;
mod node_client;
mod node_server_selector;
mod nodes;
pub mod operation;
mod org_status;
mod orgs;
mod overlay;
pub mod pagination;
mod problem_codes;
mod problem_list;
mod pushed_images;
mod quotas;
mod recovery_points;
mod registries;
pub mod renewals;
mod requests;
mod roles;
mod search;
mod second_factor;
mod secret_text;
mod secrets;
mod server_address;
pub mod shell;
mod short_plan;
mod sizes;
mod sse;
mod state_label;
mod system;
mod tasks;
mod tokens;
mod undelete;
pub mod upgrades;
mod users;
mod visits;
pub mod volume_copy;
mod volumes;
mod webhooks;
mod write_outcome;

pub use crate::pagination::{Page, PageQuery};
pub use activity::{ActivityQuery, ActivityRow};
pub use app_routes::{AppDomain, BackendRow, RouteGrant, RouteGrantWithdrawal, RouteRow, RouteState};
pub use apply::{
    ApplyRequest, Difference, EmptyStart, EventSummary, HIDDEN_FILE, NewerImage, PlanAnswer, PlanQuery,
    Receipt, ReleaseManifest, ReopenedRoute, ResultBody, UncoveredPath,
};
pub use apps::AppRow;
pub use audit::{
    AuditConfirmation, AuditJournal, AuditMore, AuditNews, AuditPage, AuditQuery, AuditRequest, AuditRow,
    AuditType, AuditVerified, ConfirmationKind, UnknownAuditType,
};
pub use backups::{
    ArchiveRow, BackupAsked, BackupFailure, BackupRow, BackupStatus, RecoveryStatus, StoredVolume,
};
pub use certificates::{
    CertificateDetails, CertificateRequest, CertificateRow, CertificateState, CertificatesQuery,
    NodeCertificates, NodeCertificatesQuery,
};
pub use channels::{AlertState, ChannelKind, ChannelMessage, ChannelRequest, ChannelRow};
pub use client::{Client, ClientError, ConnectObstacle, session::Session};
pub use cluster::{
    ActDone, ApartRow, ClusterActRequest, ClusterStatus, DatabaseRow, Durability, Failover,
    MemberJoinRequest, MemberJoinSecret, MemberRow, PeerRefused, SnapshotDone,
};
pub use config::changes::{
    AffectedRow, ApproveRequest, ChangeAction, ChangeEdit, ChangeQuery, ChangeRow, ChangeStage,
    ChangeStepRow, ChangeView, ChangesQuery, CommentRequest, DraftRequest, OpenStepRow, RejectRequest,
    ScheduleRequest, ThreeWayRow, WithdrawRequest,
};
pub use config::namespaces::{
    NamespaceChange, NamespaceRequest, NamespaceRow, NamespaceSettings, ReviewersBody, SettingName,
};
pub use config::releases::{CompareQuery, ComparedRow, ConfigRollbackRequest, PublicationRow};
pub use config::rollouts::{
    ClientHeard, ClientHeartbeat, ClientRow, RolloutAct, RolloutAnswer, RolloutRequest, RolloutRow, StageRow,
    StagedPublishRequest, StagedWriteRequest, StagesRequest,
};
pub use config::schema::{SchemaAnswer, SchemaRequest};
pub use config::values::{
    ByWhom, ConditionBody, EditBody, ExplainQuery, LayerEffect, LayerRow, PutBody, SearchQuery, ValueBody,
    ValueQuery, ValueRow, ValueWriteQuery, ValuesQuery, VersionKind, VersionRow, WriteRequest,
};
pub use config::watch::{AGE_UNKNOWN, ConfigNews, ConfigNewsPage, WatchQuery};
pub use confirmation::{ActRequest, ConfirmedBy, Explained, InvariantProof, Override, UnknownConfirmedBy};
pub use databases::{
    DatabaseRestoreRequest, DatabaseStandby, DatabaseUpgradeRequest, TimeRange, VolumeDatabase,
};
pub use deploys::{
    DeployKind, DeployRequest, DeployRow, DeployState, DeployStep, DeployTimeline, Deployed, FailedInstance,
    PhaseKind, ProcessSelection, ReleaseRow, ReleaseState, RestartRequest, RollbackPlan, RollbackQuery,
    RollbackRequest, ScaleRequest, TimelineBar, TimelinePhase,
};
pub use dns::{DnsEdge, DnsName, DnsQuery, DnsStatus, TestConnection};
pub use environments::{EnvRow, EnvStatus, Explanation, ExplanationLine, PlacementRow, ProcessStatus};
pub use events::{EventPage, EventRow, EventsQuery, Subject};
pub use images::{ImageNeed, ImageRow, NodeImage, NodeImages, whole_mib};
pub use incidents::{
    IncidentDetail, IncidentRow, IncidentState, IncidentsQuery, SilenceRequest, incident_figures,
};
pub use instances::{ImagePull, InstanceRow, InstanceState, NodeInstances, PlacedInstance, percent};
pub use layers::{AdoptRequest, KeptLayerRow};
pub use log_filter::{LogFilter, LogFilterTooLarge, visible_text};
pub use log_merge::{MergedLines, OpenLog, merge_logs};
pub use logs::{
    LogContent, LogEnding, LogEvent, LogLine, LogList, LogRow, LogSelect, LogStream, LogsAsk, LogsQuery,
    RemoteLogsAsk, log_lines,
};
pub use maintenance::{MaintenanceLinks, MaintenanceStatus};
pub use microvms::{MicrovmsRequest, MicrovmsRow};
pub use moves::{
    DrainMoveRequest, DrainPlanQuery, MovePauseRequest, MovePlan, MoveQuery, MoveRequest, MoveRow, MoveState,
    MovingVolume, PlannedMove,
};
pub use node_client::NodeClient;
pub use nodes::{
    DrainStatus, EnrolRequest, Enrolled, JoinTokenRequest, LeaseAnswer, MachineTokenRequest, NodeMessage,
    NodeRow, NodeSettings, NodeState, NodeStreamQuery, PLAN_DELTA_EVENT, PLAN_EVENT, ReportAnswer,
    ReportRequest,
};
pub use operation::declarations as routes;
pub use org_status::{EnvSummary, EnvUsage, StatusDigest};
pub use orgs::{GrantRequest, OrgRequest, OrgRow};
pub use overlay::{Link, OverlayReport, OverlayUpdate};
pub use problem_codes::{BodyError, Code, Outcome, Problem};
pub use problem_list::{
    BackupFault, CertificateFault, Check, Fault, FaultText, GitFault, MemberFault, NodeFault, Passed,
    ProblemList, ProblemRow, Severity, loss_text,
};
pub use pushed_images::{IMAGE_COPY_TIMEOUT, PushedImageRow, PushedImages, UPLOAD_OFFSET, UPLOAD_STALL};
pub use quotas::{QuotaRequest, QuotaRow};
pub use recovery_points::{RecoveryCopy, RecoveryPointRow};
pub use registries::{NodeRegistry, NodeRegistryQuery, RegistryLoginRequest, RegistryRow};
pub use requests::{RequestState, RequestVerdict};
pub use roles::RoleRow;
pub use roles::TokenRole;
pub use search::{OrgSearchQuery, ResourceRef, SearchGroup, SearchResults};
pub use second_factor::{
    CheckedCode, Enrolment, EnrolmentRequest, LoginStep, SecondFactorProof, SecondFactorRequirement,
    SecondFactorStatus,
};
pub use secret_text::SecretText;
pub use secrets::{
    KeyRotated, NodeSecrets, NodeSecretsQuery, RevealRequest, SecretRow, SecretsChange, SecretsInstance,
    SecretsRequest, SecretsRollbackRequest, SecretsStatus, SecretsVersionRow, VariableOptions, VariableRow,
};
pub use server_address::{Fingerprint, PINNED_PROTOCOL, ServerAddress};
pub use short_plan::{PlanGroup, short_plan};
pub use sizes::rounded_size;
pub use sse::{SseError, SseMessage, SseParser};
pub use state_label::{StateClass, StateLabel};
pub use system::{
    Live, Ready, RebuildAnswer, VIEW_VERIFY_TIMEOUT, Version, ViewRow, ViewVerdict, ViewVerified, Whoami,
};
pub use tasks::{
    RunCause, RunConfirmRequest, RunRequest, RunRow, RunState, TaskRow, TaskSelection, TaskTrigger,
};
pub use tokens::{OwnTokenRequest, TokenRequest, TokenRow};
pub use undelete::{DeletedRow, PurgeRequest, UndeleteRequest};
pub use users::{
    LoginAnswer, LoginRequest, Password, PasswordChange, PersonChange, PersonIdentity, PersonRemoval,
    PersonRequest, PersonRow,
};
pub use visits::{Visit, VisitQuery, VisitTicket};
pub use volumes::{
    BACKUP_STORE_VARIABLES, BackupStoreReplaceRequest, BackupStoreRequest, BackupStoreRow, NodeBackupStore,
    VolumeAttachRequest, VolumeAttachment, VolumeDeleteRequest, VolumeGrowRequest, VolumeProblem,
    VolumeReports, VolumeRequest, VolumeRestoreRequest, VolumeRow, VolumeState, VolumeTaskRequest,
    VolumesQuery, proven_copy, rounded_duration,
};
pub use webhooks::{DeliveryRow, DeliveryState, WebhookMessage, WebhookRequest, WebhookRow};
pub use write_outcome::{WriteAttempt, WriteResult};
