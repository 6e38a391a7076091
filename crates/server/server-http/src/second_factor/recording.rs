//! Writes the code of a login to the log, so that no other server accepts it again.
//!
//! A login is answered by the server that keeps its session, and only the leader writes. So other servers send the code
//! that they have checked to the leader, over the connection between servers.
//!
//! Invariant: the operation for that is never forwarded on behalf of a client, and is refused unless a server sent it.

use crate::{
    audit_attempt::Attempt,
    extract::RawRequest,
    response::{Result, refused},
    state::Http,
    submission,
};
use holdfast_api::{CheckedCode, Code, Problem, routes};
use holdfast_domain::{
    Actor, Command,
    second_factor::{OwnChange, Purpose, SecondFactorCommand},
};
use holdfast_server_cluster::{Cluster, Forwarded, HttpRequest};
use holdfast_types::{DurationMs, EventId};

/// How long a login waits for the log. During an outage, each login with a code may take this long.
const RECORD_TIMEOUT: DurationMs = DurationMs::from_secs(3);

/// Has the log decide a change, and returns its event.
pub(crate) async fn record(http: &Http, change: OwnChange) -> Result<EventId> {
    let recorded = async {
        match &http.cluster {
            Some(cluster) if !http.core.leads() => send_to_leader(cluster, &change).await,
            _ => decide(http, change).await,
        }
    };

    match tokio::time::timeout(RECORD_TIMEOUT.into(), recorded).await {
        Ok(result) => result,
        Err(_) => {
            Err(refused(Code::UnknownOutcome, format!("the log did not answer within {RECORD_TIMEOUT}")))
        }
    }
}

/// Whether an error of [`record`] says that the log takes no writes now, and nothing about the code.
pub(crate) const fn is_outage(problem: &Problem) -> bool {
    matches!(problem.code, Code::Unavailable | Code::NoQuorum | Code::StorageFull | Code::UnknownOutcome)
}

/// Records the code that another server has checked for a login, and returns its event.
pub async fn record_for_member(http: &Http, request: &RawRequest) -> Result<EventId> {
    if request.parts.extensions.get::<Forwarded>().is_none() {
        return Err(refused(Code::Forbidden, "only the servers of the cluster may call this"));
    }

    let CheckedCode { credential } = request.json()?;
    let change = match serde_json::from_value::<OwnChange>(credential) {
        Ok(change) if matches!(change.purpose, Purpose::LogIn | Purpose::Enable(_)) => change,
        _ => return Err(refused(Code::InvalidRequest, "this is not the code of a login")),
    };

    Attempt::set_actor(&request.parts.extensions, Actor::Person(change.person));
    decide(http, change).await
}

async fn decide(http: &Http, change: OwnChange) -> Result<EventId> {
    let actor = Actor::Person(change.person);
    submission::decide(http, actor, None, Command::SecondFactor(SecondFactorCommand::Own(change))).await
}

async fn send_to_leader(cluster: &Cluster, change: &OwnChange) -> Result<EventId> {
    let Some(leader) = cluster.leader() else {
        return Err(refused(Code::Unavailable, cluster.why_no_leader()));
    };

    let body = CheckedCode { credential: serde_json::to_value(change).expect("a change is plain data") };
    let request = HttpRequest {
        method: "POST".to_owned(),
        uri: routes::LOGIN_CODE_RECORD.path().to_owned(),
        headers: vec![("content-type".to_owned(), b"application/json".to_vec())],
        body: serde_json::to_vec(&body).expect("a request is plain data").into(),
        by: cluster.node_id(),
    };

    let answer = match cluster.forward(leader.node, &leader.member, request, RECORD_TIMEOUT.into()).await {
        Ok(answer) => answer,
        Err(error) => return Err(refused(Code::UnknownOutcome, format!("member {} {error}", leader.node))),
    };

    if let Ok(event) = serde_json::from_slice::<EventId>(&answer.body) {
        return Ok(event);
    }
    match serde_json::from_slice::<Problem>(&answer.body) {
        Ok(problem) => Err(problem.into()),
        Err(error) => Err(refused(Code::Internal, format!("the leader's answer cannot be read: {error}"))),
    }
}
