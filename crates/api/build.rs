//! Names, ids and other plain types of the crate `types`, as schemas show them.

use utoipa_config::Config;

const STRINGS: &[&str] = &[
    "AppId",
    "BackupStep",
    "ByteSize",
    "ChangeId",
    "ChangeStepKind",
    "ClientId",
    "ConfigKey",
    "DeployId",
    "Digest",
    "DurationMs",
    "EnvHealth",
    "EnvId",
    "HostName",
    "HostPattern",
    "InstanceId",
    "Ipv6Addr",
    "MemberRole",
    "Name",
    "NamespaceId",
    "NamespacePath",
    "NodeId",
    "NodeRole",
    "OrgId",
    "Password",
    "PathPrefix",
    "PersonId",
    "Reason",
    "ReleaseId",
    "RequestId",
    "ResourceKind",
    "RoleScope",
    "RouteId",
    "RouteMode",
    "SecretKey",
    "SecretText",
    "SocketAddr",
    "Stages",
    "TokenId",
    "ValueKind",
    "VolumeId",
    "WebhookId",
];
const NUMBERS: &[&str] = &["Epoch", "EventId", "Generation", "Index", "Term", "Timestamp"];
const OBJECTS: &[&str] = &[
    "Backup",
    "BackupPolicy",
    "Capacity",
    "CertifiedKey",
    "Credential",
    "DeployWait",
    "Failure",
    "Handover",
    "Held",
    "InstanceUsage",
    "Manifest",
    "PinnedImage",
    "ProcessWait",
    "Snapshot",
    "Transition",
];

fn main() {
    let kinds = [("String", STRINGS), ("u64", NUMBERS), ("Object", OBJECTS)];
    let aliases = kinds.into_iter().flat_map(|(kind, names)| names.iter().map(move |name| (*name, kind)));
    aliases.fold(Config::new(), |config, (name, kind)| config.alias_for(name, kind)).write_to_file();
    println!("cargo::rerun-if-changed=build.rs");
}
