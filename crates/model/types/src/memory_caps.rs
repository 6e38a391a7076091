//! How a memory cap is fitted to what a program uses. The reasons are in docs/internals/resources.md.

use crate::{ByteSize, DurationMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A process must have run this long before a cap is proposed for it.
pub const OBSERVATION_MIN: DurationMs = DurationMs::from_secs(600);

/// An instance that needs this much of its cap is near it.
const NEAR_PERCENT: u64 = 90;
/// Fitted caps are multiples of this.
const STEP_MIB: u64 = 16;
/// The least room above a peak. The program's own code has to stay cached there.
const MARGIN_MIN_MIB: u64 = 32;
const FITTED_MIN_MIB: u64 = 64;
const FITTED_SELF_SIZING_MIN_MIB: u64 = 96;

/// Images and programs that choose the size of their heap or their caches when they start.
const SELF_SIZING_PROGRAMS: &str = "postgres postgresql postgis pgvector timescaledb mysql mysqld mariadb mariadbd percona \
    mongo mongod mongodb clickhouse clickhouse-server cockroach mssql sqlservr rabbitmq rabbitmq-server elasticsearch \
    opensearch logstash kafka cp-kafka cassandra neo4j keycloak metabase sonarqube jenkins tomcat java dotnet";
/// Variables by which images and manifests give such a program away.
const SELF_SIZING_VARIABLES: &str = "JAVA_HOME JAVA_VERSION JAVA_OPTS JAVA_TOOL_OPTIONS DOTNET_VERSION PGDATA MYSQL_MAJOR \
    MARIADB_VERSION MONGO_VERSION";

/// How a running instance comes to have another cap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Resize {
    /// Its host changes the limit while it runs.
    Live,
    /// A new instance replaces it, because it has sized itself by its cap.
    Replace,
}

/// Why a process has another cap than its manifest says, or has had one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CapState {
    /// A user has chosen the cap. It never changes by itself.
    Manual,
    /// The default was lowered to fit the peak.
    Fitted,
    /// An instance has reached the fitted cap. The default returns as soon as host and quota have room for it.
    Reached,
    /// An instance has reached the fitted cap, and the process has its default again.
    Restored,
}

/// A cap with a safe margin above a peak. A program that sizes itself gives only a part of its cap to its heap.
pub fn fitted(peak: ByteSize, resize: Resize) -> ByteSize {
    let peak_mib = peak.min(crate::limits::MEMORY_MAX).bytes().div_ceil(1 << 20);
    let mib = match resize {
        Resize::Live => (peak_mib + MARGIN_MIN_MIB.max(peak_mib / 2)).max(FITTED_MIN_MIB),
        Resize::Replace => (2 * peak_mib).max(FITTED_SELF_SIZING_MIN_MIB),
    };
    ByteSize::from_mib(mib.next_multiple_of(STEP_MIB))
}

/// Whether an instance that needs this much is near a cap.
pub const fn is_near(needed_bytes: u64, cap_bytes: u64) -> bool {
    needed_bytes > cap_bytes / 100 * NEAR_PERCENT
}

/// Whether the reference of an image, or the path of a program, names one that sizes itself.
pub fn is_self_sizing_program(path: &str) -> bool {
    let name = path.rsplit('/').next().and_then(|last| last.split([':', '@']).next());
    SELF_SIZING_PROGRAMS.split(' ').any(|known| Some(known) == name)
}

/// Whether a variable of this name belongs to a program that sizes itself.
pub fn is_self_sizing_variable(name: &str) -> bool {
    SELF_SIZING_VARIABLES.split(' ').any(|known| known == name)
}
