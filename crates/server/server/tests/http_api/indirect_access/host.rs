//! The one host: an agent and an edge that follow their plan without running anything.

use super::{actors::BASE_IMAGES, forge::Forge};
use crate::http_api::test_server::*;
use holdfast_api::{
    ApplyRequest, NodeClient,
    builds::{BaseImageAccess, BuildCall, BuildJob, CommitApply},
    routes,
};
use holdfast_domain::{Command, InstanceCommand, node_plans::node_plan};
use holdfast_types::{
    ByteSize, Digest, DurationMs, InstanceId, VolumeId,
    build::BuildLimits,
    git::Commit,
    plan::{Change, Desired, InstancePlan, Lease, Listening, NodePlan, NodeRole, Reason, Transition},
    run::{Outcome, RunEnd},
    volume::{
        Backup, Condition, DesiredVolume, NodeVolumes, Proof, Snapshot, TaskResult, VolumePlan, VolumeReport,
    },
};
use serde_json::Value;
use std::collections::BTreeMap;

/// The id of the one backup that each volume has.
pub const BACKUP: &str = "abababababababababababababababababababababababababababababababab";
pub const STORE: &str = "s3://backups/main";

/// Whether builds come to their end. One that goes on meets the operations that follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Builds {
    Finish,
    GoOn,
}

pub struct Host {
    client: NodeClient,
    /// The last report about each instance, with its number.
    instances: BTreeMap<InstanceId, (u64, Change)>,
    volumes: BTreeMap<VolumeId, VolumeReport>,
    /// The builds that the server has given secrets to, until the oracle takes them.
    pub got_secrets: Vec<InstanceId>,
    /// The same for private base images.
    pub got_images: Vec<GrantedImage>,
}

/// A base image that the server lets a build have.
pub struct GrantedImage {
    pub run: InstanceId,
    pub access: BaseImageAccess,
}

pub fn plan_of(api: &TestServer) -> NodePlan {
    node_plan(&api.core.state(), "test-cluster", ONE).expect("a plan")
}

impl Host {
    pub fn new(api: &TestServer) -> Self {
        Self {
            client: api.node(NODE_ONE),
            instances: BTreeMap::new(),
            volumes: BTreeMap::new(),
            got_secrets: Vec::new(),
            got_images: Vec::new(),
        }
    }

    /// Renews the leases of the agent and the edge, with their newest plans.
    pub async fn renew(&self, api: &TestServer) {
        let state = api.core.state();
        let agent = Lease {
            volumes: Some(NodeVolumes { room: ByteSize::from_mib(1 << 20), ..NodeVolumes::default() }),
            builds: Some(BuildLimits {
                memory: ByteSize::from_mib(512),
                timeout: DurationMs::from_secs(3600),
            }),
            ..lease(NodeRole::Agent, state.plan_generation(ONE).expect("a node"))
        };
        let ports = Listening { http: Some(Default::default()), ..Listening::default() };
        let edge = Lease { ports, ..lease(NodeRole::Edge, state.edge_generation) };

        self.client.renew(&agent).await.expect("renewed");
        self.client.renew(&edge).await.expect("renewed");
    }

    /// Takes each volume and each instance one step further.
    pub async fn advance(&mut self, api: &TestServer, forge: &Forge, builds: Builds) {
        let plan = plan_of(api);
        for (id, volume) in &plan.volumes {
            self.report_volume(api, *id, volume).await;
        }

        let mut transitions = Vec::new();
        for (id, planned) in &plan.instances {
            let last = self.instances.get(id).cloned();
            let Some(change) = next_change(&plan, *id, planned, last.as_ref().map(|(_, change)| change))
            else {
                continue;
            };

            if matches!(change, Change::Ended(_)) && planned.spec.builds_for().is_some() {
                if builds == Builds::GoOn {
                    continue;
                }
                self.build(api, forge, *id).await;
            }

            let sequence = last.map_or(1, |(sequence, _)| sequence + 1);
            self.instances.insert(*id, (sequence, change.clone()));
            transitions.push(Transition { instance: *id, sequence, at: api.core.now(), change });
        }

        if !transitions.is_empty() {
            api.submit(Command::Instance(InstanceCommand::Report { node: ONE, transitions })).await;
        }
    }

    /// Makes the calls of a builder. The server may refuse any of them, and the build then ends without a result.
    async fn build(&mut self, api: &TestServer, forge: &Forge, run: InstanceId) {
        let Some(job) = call(api, run, BuildCall::Job).await else { return };
        let job: BuildJob = serde_json::from_value(job).expect("a job");
        if call(api, run, BuildCall::Secrets(job.variables.into_keys().collect())).await.is_some() {
            self.got_secrets.push(run);
        }

        // A hostile builder names every image that it has heard of.
        for reference in BASE_IMAGES {
            let request = BuildCall::BaseImage { reference: reference.to_owned(), digest: None };
            let Some(answer) = call(api, run, request).await else { continue };
            let access: Option<BaseImageAccess> = serde_json::from_value(answer).expect("an answer");
            self.got_images.extend(access.map(|access| GrantedImage { run, access }));
        }

        let Some(checkout) = job.checkout else { return };
        let (version, wishes) = forge.content(&checkout.commit);
        let commit = Commit::new(&checkout.commit, "Ann", "A change");
        call(api, run, BuildCall::Fetched { commit, files: Digest::from_sha256([0; 32]) }).await;

        let request = ApplyRequest::new(job.env.clone(), wishes.manifest("shop", &job.env, version));
        let request = Box::new(CommitApply {
            request,
            missing_env_files: Default::default(),
            notes: Vec::new(),
            build_secrets: Default::default(),
        });
        call(api, run, BuildCall::Built { request, images: BTreeMap::new() }).await;
    }

    /// Each volume is ready at once, with one snapshot and one proven backup, and its tasks succeed.
    async fn report_volume(&mut self, api: &TestServer, id: VolumeId, plan: &VolumePlan) {
        let last = self.volumes.get(&id);
        let mut report = last.cloned().unwrap_or_else(|| first_report(api, id, plan));
        report.size = plan.size;
        report.results =
            plan.tasks.keys().map(|task| (*task, TaskResult::Backup(BACKUP.to_owned()))).collect();
        if plan.desired == DesiredVolume::Deleted {
            report.condition = Condition::Deleted;
        }

        if last != Some(&report) {
            report.sequence += 1;
            self.client.report_volumes(&[(id, report.clone())].into()).await.expect("reported");
            self.volumes.insert(id, report);
        }
    }
}

fn first_report(api: &TestServer, id: VolumeId, plan: &VolumePlan) -> VolumeReport {
    let at = api.core.now();
    let backup = Backup {
        wal: None,
        id: BACKUP.to_owned(),
        repository: format!("{STORE}/{id}"),
        at,
        size: plan.size,
        added: plan.size,
        took: DurationMs::from_secs(1),
        content: Digest::from_sha256([1; 32]),
        proof: Some(Proof { at, restored_in: DurationMs::from_secs(1), with_command: false }),
    };
    let snapshot = Snapshot {
        number: 1,
        at,
        before_release: None,
        point: None,
        size: plan.size,
        pause: DurationMs::from_ms(1),
    };
    VolumeReport {
        condition: Condition::Ready,
        backups: vec![backup],
        snapshots: vec![snapshot],
        ..VolumeReport::default()
    }
}

/// What an agent reports next about an instance, if anything.
fn next_change(
    plan: &NodePlan,
    id: InstanceId,
    planned: &InstancePlan,
    last: Option<&Change>,
) -> Option<Change> {
    if planned.desired == Desired::Stopped {
        return match last {
            Some(Change::Collected) => None,
            Some(Change::Stopped | Change::Ended(_)) => Some(Change::Collected),
            _ => Some(Change::Stopped),
        };
    }

    let has_volumes = planned.spec.volumes.iter().all(|mount| plan.volumes[&mount.volume].admits(id));
    match last {
        None => Some(Change::Preparing),
        Some(Change::Preparing) if !has_volumes => {
            Some(Change::Waiting { reason: Reason::VolumeInUse, detail: String::new() })
        }
        Some(Change::Preparing | Change::Waiting { .. }) if has_volumes => Some(Change::Booting),
        Some(Change::Booting) if planned.spec.run.is_some() => {
            Some(Change::Ended(RunEnd { outcome: Outcome::Succeeded, code: Some(0), detail: String::new() }))
        }
        Some(Change::Booting) => Some(Change::Ready),
        _ => None,
    }
}

async fn call(api: &TestServer, run: InstanceId, call: BuildCall) -> Option<Value> {
    let request = api.bare("POST", &routes::NODE_BUILD.filled(&[run])).bearer_auth(NODE_ONE).json(&call);
    let response = request.fetch().await;
    assert!(!response.status().is_server_error(), "{call:?}: {:?}", response.text().await);
    response.error_for_status().ok()?.json().await.ok()
}
