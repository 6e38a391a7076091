//! Upgrades of Holdfast itself: their status, and the guarded actions that start and finalise one.

use crate::cluster::cluster;
use holdfast_api::{
    ActRequest, Code,
    upgrades::{HostVersion, UpgradeProgress, UpgradeRequest, UpgradeState, UpgradeStatus, VersionFault},
};
use holdfast_domain::{
    Command, State,
    upgrades::{self, End, Next, Obstacle, Plan, Survey, Upgrade, UpgradeCommand},
};
use holdfast_log::Log as _;
use holdfast_server_cluster::{Cluster, releases};
use holdfast_server_http::{
    ActionPreview, ApiError, GuardedAction, Http, Read, Result, Write, guarded_action::Confirm, refused,
};
use holdfast_types::{
    Timestamp, limits,
    upgrade::{Installation, ProgramVersion},
    wait::counted,
};
use serde_json::json;
use sha2::{Digest as _, Sha256};

/// The most hosts that an explanation lists.
const LISTED_HOSTS_MAX: usize = 50;

/// `GET /v1/cluster/upgrade`: returns the version of each host, and the progress of the last upgrade.
pub(crate) async fn status(read: Read, (): ()) -> Result<UpgradeStatus> {
    let cluster = cluster(&read.http)?;
    let state = &read.state;
    let survey = survey_with_refused_nodes(&read.http, state).await?;
    let hosts = survey.hosts(state);

    let mut rows = Vec::new();
    for host in &hosts {
        // A server that does not answer is listed separately from the node on the same machine. Both rows then have
        // the same name, so the server's gets a suffix.
        let runs_only_server = matches!(host.processes[..], [upgrades::Process::Server(_)]);
        let needs_suffix =
            runs_only_server && hosts.iter().filter(|other| other.name == host.name).count() > 1;
        let name = if needs_suffix { format!("{} (server)", host.name) } else { host.name.clone() };
        rows.push(HostVersion {
            leads: survey.leads(host),
            is_installing: survey.is_installing(host),
            name,
            version: host.version,
        });
    }

    Ok(UpgradeStatus {
        hosts: rows,
        oldest: oldest_version(&survey, state),
        has_older_format: state.format < limits::EVENT_FORMAT,
        newest: cluster.versions().newest(),
        release_url: known_release_url(cluster, state),
        upgrade: state.upgrades.last.as_ref().map(|last| progress(last, &survey, read.http.core.now())),
    })
}

/// The versions of all hosts. A node that is too old cannot send its report, but its refused requests show its version.
async fn survey_with_refused_nodes(http: &Http, state: &State) -> Result<Survey> {
    let mut survey = cluster(http)?.survey(state).await;
    for (id, node) in &state.nodes {
        if !state.is_disabled(*id)
            && let Some(version) = http.node_shares.outdated(*id, http.core.steady())
        {
            for role in &node.roles {
                let report = Installation { version, installer: None };
                survey.reports.insert(upgrades::Process::Node(*id, *role), report);
            }
        }
    }
    Ok(survey)
}

/// The oldest version that the cluster can go back to. Without an installer, only the log's format shows that there is one.
fn oldest_version(survey: &Survey, state: &State) -> Option<ProgramVersion> {
    match survey.oldest(state) {
        None if state.format < limits::EVENT_FORMAT => Some(state.required_version()),
        oldest => oldest,
    }
}

fn known_release_url(cluster: &Cluster, state: &State) -> Option<String> {
    match cluster.versions().releases.get() {
        Some(settings) => Some(settings.url.clone()),
        None => state.upgrades.release_url.clone(),
    }
}

fn progress(upgrade: &Upgrade, survey: &Survey, now: Timestamp) -> UpgradeProgress {
    let plan = &upgrade.plan;
    let state = match upgrade.end.clone() {
        Some(End::Finished) => UpgradeState::Finished,
        Some(End::Stopped { why }) => UpgradeState::Stopped { why },
        None => UpgradeState::Running {
            waits_for: match upgrades::next(upgrade, survey, now) {
                Next::BackUp => "the backup of the log".to_owned(),
                Next::Record(_) => "the next step".to_owned(),
                Next::Wait(wait) => wait.to_string(),
            },
        },
    };
    UpgradeProgress {
        from: plan.hosts.iter().filter_map(|host| host.version).min(),
        to: plan.to,
        release_url: plan.release_url.clone(),
        backup: upgrade.backup.clone(),
        upgraded: upgrade.upgraded.iter().map(|host| plan.hosts[*host].name.clone()).collect(),
        state,
    }
}

/// Finds the faults of versions: a stopped upgrade, mixed versions, a new release, or an upgrade that is not
/// finalised. Reports nothing while an upgrade runs.
pub(crate) fn faults(state: &State, survey: &Survey, newest: Option<ProgramVersion>) -> Vec<VersionFault> {
    if state.upgrades.running().is_some() {
        return Vec::new();
    }
    let versions: Vec<ProgramVersion> = survey.reports.values().map(|report| report.version).collect();
    let Some(&highest_installed) = versions.iter().max() else { return Vec::new() };

    // The last upgrade was stopped before all hosts had its version.
    if let Some(Upgrade { end: Some(End::Stopped { why }), plan, .. }) = &state.upgrades.last
        && versions.iter().any(|version| *version != plan.to)
    {
        let mut faults = vec![VersionFault::UpgradeStopped(why.clone())];
        if let Some(newest) = newest
            && newest > highest_installed.max(plan.to)
        {
            faults.push(VersionFault::NewRelease(newest));
        }
        return faults;
    }

    if versions.iter().any(|version| *version != highest_installed) {
        return vec![VersionFault::Mixed(highest_installed)];
    }
    if let Some(newest) = newest
        && newest > highest_installed
    {
        return vec![VersionFault::NewRelease(newest)];
    }

    // An upgrade is final once hosts may no longer install an older version, and the log uses the current format.
    let oldest_allowed = survey.oldest(state);
    let rules_out_older = oldest_allowed.is_none_or(|oldest| oldest >= highest_installed);
    let is_finalised = rules_out_older && state.format >= limits::EVENT_FORMAT;
    if is_finalised { Vec::new() } else { vec![VersionFault::NotFinalised(highest_installed)] }
}

/// `POST /v1/cluster/upgrade`: plans an upgrade of all hosts, which starts once the user confirms it.
pub(crate) async fn start(write: Write<UpgradeRequest>, (): ()) -> Result<GuardedAction> {
    let cluster = cluster(&write.http)?;
    let state = &write.state;
    let Some(url_text) = write.body.release_url.clone().or_else(|| known_release_url(cluster, state)) else {
        return Err(refused(
            Code::Conflict,
            "this cluster does not know where releases of Holdfast are published",
        )
        .with_hint("holdfast upgrade --release-url URL"));
    };
    let url = holdfast_api::upgrades::parse_release_url(&url_text)
        .map_err(|why| refused(Code::InvalidRequest, why))?;

    let survey = cluster.survey(state).await;
    let target_version = choose_target_version(&survey, &url, write.body.to).await?;
    let name = format!("cluster upgrade {target_version}");
    match survey.plan(state, target_version, url) {
        Ok(plan) => {
            let preview = explain(&plan, &survey, state);
            Ok(GuardedAction::new(name, Ok(preview), |confirmed| {
                Command::Upgrade(UpgradeCommand::Start { plan, confirmed })
            }))
        }
        // All hosts have this version already. That is not an error, and needs no confirmation.
        Err(Obstacle::UpToDate(version)) => {
            let will = vec![format!("Nothing changes, because {}.", Obstacle::UpToDate(version))];
            let preview = ActionPreview { will, ..ActionPreview::default() };
            Ok(GuardedAction::with(Confirm::Never, name, Ok(preview), move |_| {
                Command::Upgrade(UpgradeCommand::Keep { version })
            }))
        }
        Err(obstacle) => Err(refusal(&obstacle)),
    }
}

/// The version to install. Only a person names an older one, and that need not be published: hosts keep its packages.
async fn choose_target_version(
    survey: &Survey,
    url: &str,
    wanted: Option<ProgramVersion>,
) -> Result<ProgramVersion> {
    let running = survey.reports.values().map(|report| report.version).max();
    if let Some(version) = wanted.filter(|wanted| Some(*wanted) <= running) {
        return Ok(version);
    }

    let published = releases::look_up(url, wanted).await.map_err(|why| {
        refused(Code::Conflict, format!("the release cannot be found at {why}"))
            .with_hint("check the version, and that the leader can reach that address")
    })?;
    if let Some(wanted) = wanted {
        return Ok(wanted);
    }

    match survey.reports.get(&upgrades::Process::Server(survey.leader)) {
        Some(leader) if leader.version > published => Ok(leader.version),
        _ => Ok(published),
    }
}

fn explain(plan: &Plan, survey: &Survey, state: &State) -> ActionPreview {
    let to = plan.to;
    let hosts = counted(plan.hosts.len(), "host");
    let mut will = vec![format!("This backs up the log, and then installs Holdfast {to} on {hosts}:")];
    for (host, number) in plan.hosts.iter().zip(1..=LISTED_HOSTS_MAX) {
        let leader = if survey.leads(host) && plan.hosts.len() > 1 { " (the leader)" } else { "" };
        will.extend(host.version.map(|from| format!("  {number}. {}  {from} → {to}{leader}", host.name)));
    }

    let silent = survey.hosts(state).into_iter().filter(|host| host.version.is_none()).take(LISTED_HOSTS_MAX);
    will.extend(silent.map(|host| format!("{} is offline, and is left out.", host.name)));
    will.push("Apps keep running. Each host refuses new connections for a moment, and closes old ones after 30 seconds.".to_owned());
    will.push(format!(
        "If {to} does not become ready on a host, that host goes back, and the upgrade stops."
    ));

    let digest = Sha256::digest(json!(plan).to_string());
    ActionPreview {
        will,
        touches: vec![format!(
            "A host that has not kept these packages downloads them from {}.",
            plan.release_url
        )],
        state: json!({ "the hosts and their versions": holdfast_types::hex::encode(digest) }),
        ..ActionPreview::default()
    }
}

/// `POST /v1/cluster/upgrade/stop`
pub(crate) async fn stop(_: Write, (): ()) -> Result<Command> {
    Ok(Command::Upgrade(UpgradeCommand::Stop))
}

/// `POST /v1/cluster/upgrade/finalise`: makes the installed version final, so that the log may use its new formats.
pub(crate) async fn finalise(write: Write<ActRequest>, (): ()) -> Result<GuardedAction> {
    let cluster = cluster(&write.http)?;
    let survey = survey_with_refused_nodes(&write.http, &write.state).await?;
    let version = survey.common_version(&write.state).map_err(|obstacle| refusal(&obstacle))?;
    let format = limits::EVENT_FORMAT;
    let is_new_format = format > write.state.format;
    if is_new_format && !cluster.log().all_read(format) {
        return Err(refused(Code::Conflict, "not every server has confirmed that it reads the new format")
            .with_hint("holdfast cluster status"));
    }

    let oldest_allowed = survey.oldest(&write.state);
    let is_final = oldest_allowed == Some(version) && !is_new_format;
    let preview = if is_final {
        let will =
            vec![format!("Holdfast {version} is final already. This only dismisses the last upgrade.")];
        ActionPreview { will, ..ActionPreview::default() }
    } else {
        ActionPreview {
            will: vec![format!(
                "This lets Holdfast {version} write its own formats, and turns on the features that need them."
            )],
            irreversible: vec![format!("No host can install a version older than {version} afterwards.")],
            state: json!({ "the version": version }),
            ..ActionPreview::default()
        }
    };

    Ok(GuardedAction::new(format!("cluster finalise {version}"), Ok(preview), move |confirmed| {
        Command::Upgrade(UpgradeCommand::Finalise { version, format, confirmed })
    }))
}

fn refusal(obstacle: &Obstacle) -> ApiError {
    let hint = match obstacle {
        Obstacle::Running(_) | Obstacle::Installing(_) | Obstacle::UpToDate(_) | Obstacle::Mixed { .. } => {
            "holdfast upgrade status".to_owned()
        }
        Obstacle::Silent(_) => {
            "try again in a moment. If that host is down, start it or take it out of the cluster".to_owned()
        }
        Obstacle::NoInstaller(_) => "replace the program on that host yourself, and restart it".to_owned(),
        Obstacle::NoKey(_) => {
            "copy the public key that signs your releases to that directory, as NAME.pub".to_owned()
        }
        Obstacle::TooOld { .. } => {
            "to run the older version, restore a backup from before the upgrade on a new machine".to_owned()
        }
    };
    refused(Code::Conflict, obstacle.to_string()).with_hint(hint)
}
