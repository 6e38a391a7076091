//! Certificates: list, upload, renew, delete. A private key leaves the server only for an edge whose plan names it.

use axum::{
    extract,
    response::{IntoResponse as _, Response},
};
use holdfast_api::{
    ActRequest, CertificateDetails, CertificateRequest, CertificateRow, CertificateState, CertificatesQuery,
    Code, NodeCertificates, NodeCertificatesQuery, Page, PageQuery, Problem,
};
use holdfast_domain::{
    Actor, Command, State,
    certificates::{ACME_OFF, Age, Certificate, CertificateCommand, NO_ORG, Stored},
    state::NodeState,
};
use holdfast_server_core::{Core, encryption::KeyError};
use holdfast_server_http::{
    ActionPreview, Caller, GuardedAction, Http, Order, PathParams, Query, RawRequest, Read, Result,
    Versioned, Write, layers::forwarding, missing, node_roles::check_role, page, refused,
};
use holdfast_server_services::acme::{certificate_context, seal};
use holdfast_types::{
    Digest, HostPattern, OrgId, Timestamp,
    certificate::Cause,
    limits,
    plan::{CertifiedKey, NodeRole},
};
use std::collections::{BTreeMap, BTreeSet};

/// Which names of an org are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    All,
    Failing,
}

/// `GET …/certificates`
pub(crate) async fn list(read: Read<CertificatesQuery>, org: OrgId) -> Result<Page<CertificateRow>> {
    let selection = if read.query.failing { Selection::Failing } else { Selection::All };
    let rows = rows(&read, org, selection).into_iter().map(|row| (row.name.to_string(), row));
    let query = PageQuery { cursor: read.query.cursor.clone(), limit: read.query.limit, at_least: None };
    Ok(page(rows, &query, Order::Ascending))
}

/// Lists the host names of an org that the caller may see, each with its certificate.
pub(crate) fn rows<Q>(read: &Read<Q>, org: OrgId, selection: Selection) -> Vec<CertificateRow> {
    let state = &read.state;
    let now = read.http.core.now();

    let mut owners = visible_names(read, org);
    if selection == Selection::Failing {
        owners.retain(|name, owner| is_failing(state, *owner, name, now));
    }
    // Usually no name is failing, which saves the search for the certificates in use.
    if owners.is_empty() {
        return Vec::new();
    }

    let mut in_use = BTreeSet::new();
    for (owner, _, certificate) in state.certificates_in_use() {
        if owner == org || owner == NO_ORG {
            in_use.insert(&certificate.facts().fingerprint);
        }
    }
    owners.into_iter().map(|(name, owner)| row(read, owner, name, &in_use, now)).collect()
}

/// Returns the host names of routes and stored certificates that the caller may see, each with the org that owns it.
fn visible_names<Q>(read: &Read<Q>, org: OrgId) -> BTreeMap<&HostPattern, OrgId> {
    let state = &read.state;

    // A caller without a role on the whole org sees only the hosts of its own environments.
    let sees_all = read.caller.reaches(state, state.org_scope(org));
    let mut own_hosts = BTreeSet::new();
    if !sees_all {
        let own_routes = state.routes.values().filter(|route| read.shows(org, route.env));
        own_hosts.extend(own_routes.filter_map(|route| route.matches.host()));
    }

    let mut owners = BTreeMap::new();
    let stored_names = state.certificates.all().map(|((owner, name), _)| (*owner, name));
    for (owner, name) in state.http_hosts().chain(stored_names) {
        if owner == org && (sees_all || own_hosts.contains(name)) {
            owners.insert(name, org);
        }
    }

    // The console belongs to no org, so operators of the cluster see it in the list of every org.
    let sees_console = state.operates_cluster(read.caller.actor()) || read.caller.actor() == Actor::System;
    if read.http.acme.is_on()
        && sees_console
        && let Some(console) = &state.certificates.console
    {
        owners.insert(console, NO_ORG);
    }
    owners
}

/// Describes the certificate of one host name, and its renewal. `in_use` has the fingerprints of all served
/// certificates.
fn row<Q>(
    read: &Read<Q>,
    org: OrgId,
    name: &HostPattern,
    in_use: &BTreeSet<&Digest>,
    now: Timestamp,
) -> CertificateRow {
    let state = &read.state;
    let chosen = state.certificates.chosen(org, name);
    let is_unused = chosen.is_some_and(|certificate| !in_use.contains(&certificate.facts().fingerprint));
    let mut row = CertificateRow {
        name: name.clone(),
        state: if is_unused { CertificateState::Unused } else { state_of(chosen, now) },
        certificate: chosen.map(details),
        last_try: None,
        error: None,
        next_try: None,
    };

    if !state.needs_acme(org, name) {
        return row;
    }
    if !read.http.acme.is_on() {
        row.error = Some(ACME_OFF.to_owned());
        return row;
    }

    let acme = read.http.acme.wanted(state, org, name);
    let failure = acme.renewal.failure();
    row.last_try = acme.renewal.last_try.as_ref().map(|attempt| attempt.at);
    row.error = failure.map(|failure| failure.message.clone());

    // After a failure that wrong settings have caused, there is no next try until the settings change.
    let has_wrong_settings = failure.is_some_and(|failure| failure.cause == Cause::Setup);
    if !has_wrong_settings {
        row.next_try = Some(acme.renewal.due(acme.certificate.as_ref()).max(now));
    }
    row
}

fn is_failing(state: &State, org: OrgId, name: &HostPattern, now: Timestamp) -> bool {
    let renewal = state.certificates.renewals.get(&(org, name.clone()));
    renewal.is_some_and(|renewal| renewal.failure().is_some())
        || state_of(state.certificates.chosen(org, name), now) != CertificateState::Valid
}

/// The state of a host of a route.
pub fn state_of(chosen: Option<&Stored>, now: Timestamp) -> CertificateState {
    match chosen.map(|stored| Age::of(stored.facts(), now)) {
        None => CertificateState::Missing,
        Some(Age::Valid) => CertificateState::Valid,
        Some(Age::Expiring) => CertificateState::Expiring,
        Some(Age::Expired) => CertificateState::Expired,
    }
}

fn details(stored: &Stored) -> CertificateDetails {
    let facts = stored.facts().clone();
    CertificateDetails {
        fingerprint: facts.fingerprint,
        uploaded: stored.is_uploaded,
        names: facts.names,
        issuer: facts.issuer,
        not_before: facts.not_before,
        not_after: facts.not_after,
    }
}

/// `POST …/certificates`
pub(crate) async fn upload(write: Write<CertificateRequest>, org: OrgId) -> Result<Command> {
    let core = &write.http.core;
    let CertificateRequest { chain, key } = &write.body;
    let uploaded = holdfast_acme::check_upload(chain.reveal(), key.reveal(), core.now())
        .map_err(|error| refused(Code::InvalidValue, error.to_string()))?;
    let certificate = seal(core, org, uploaded).await.map_err(Problem::from)?;
    Ok(Command::Certificate(CertificateCommand::Upload { org, certificate }))
}

/// `POST …/certificates/{host}/renew`
pub(crate) async fn renew(write: Write, org: OrgId) -> Result<Command> {
    let host = host_of(&write.path)?;
    if !write.http.acme.is_on() {
        return Err(refused(Code::Conflict, ACME_OFF));
    }
    let is_console = write.state.certificates.console.as_ref() == Some(&host);
    let org = if is_console && write.state.operates_cluster(write.caller.actor()) { NO_ORG } else { org };
    Ok(Command::Certificate(CertificateCommand::Renew { org, host }))
}

/// `POST …/certificates/{host}/delete`: deletes the certificate of a host, once the user has confirmed.
pub(crate) async fn delete(write: Write<ActRequest>, org: OrgId) -> Result<GuardedAction> {
    let state = &write.state;
    let host = host_of(&write.path)?;
    let Some(certificate) = state.certificates.chosen(org, &host) else {
        return Err(missing(format_args!("a certificate for {host}")));
    };
    let facts = certificate.facts();
    let fingerprint = facts.fingerprint.clone();

    let served: Vec<&HostPattern> = state
        .served_certificates()
        .filter(|(owner, _, stored)| *owner == org && stored.facts().fingerprint == fingerprint)
        .map(|(_, host, _)| host)
        .collect();
    let consequence = if write.http.acme.is_on() {
        "Without another certificate, HTTPS fails there until the CA has issued one."
    } else {
        "Without another certificate, HTTPS fails there until you upload one."
    };
    let effect = match served.as_slice() {
        [] => "No route uses it.".to_owned(),
        [only] => format!("It is no longer served for {only}. {consequence}"),
        [first, more @ ..] => {
            format!("It is no longer served for {first} and {} more hosts. {consequence}", more.len())
        }
    };

    let preview = ActionPreview {
        will: vec![
            format!(
                "This deletes the certificate for {host}, which {} issued and which is valid until {}.",
                facts.issuer, facts.not_after
            ),
            effect,
        ],
        irreversible: vec!["Its private key is deleted. The certificate is not revoked.".to_owned()],
        state: serde_json::json!({ "certificate": fingerprint, "hosts": served.len() }),
        ..ActionPreview::default()
    };
    Ok(GuardedAction::new(format!("certs delete {host}"), Ok(preview), move |confirmed| {
        Command::Certificate(CertificateCommand::Delete { org, fingerprint, confirmed })
    }))
}

fn host_of(path: &PathParams) -> Result<HostPattern> {
    let host = &path["host"];
    host.parse().map_err(|_| missing(format_args!("host {host}")))
}

/// `GET /v1/node/certificates`: gives an edge the certificates that it asks for, with their private keys.
pub(crate) async fn of_node(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    Query(query): Query<NodeCertificatesQuery>,
    request: RawRequest,
) -> Result<Response> {
    let node = caller.node()?;
    let state = http.core.state();
    check_role(&state, node, NodeRole::Edge)?;

    let requested: BTreeSet<&str> = query.fingerprints.split_terminator(',').collect();
    if requested.len() > limits::CERTIFICATE_FETCH_BATCH_MAX {
        let why =
            format!("at most {} certificates can be fetched at once", limits::CERTIFICATE_FETCH_BATCH_MAX);
        return Err(refused(Code::InvalidRequest, why));
    }

    // An edge gets only certificates that are being served, and a disabled node gets none.
    let is_enabled = state.nodes.get(&node).is_some_and(|record| record.state != NodeState::Disabled);
    let mut granted = BTreeMap::new();
    for (org, _host, stored) in state.served_certificates() {
        let fingerprint = stored.facts().fingerprint.as_str();
        if is_enabled && requested.contains(fingerprint) {
            granted.insert(fingerprint, (org, stored));
        }
    }
    let decrypted = open_all(&http.core, &granted).await;

    // A follower may not have the newest certificates yet, or may lack the master key. It then asks the leader to
    // answer.
    let is_incomplete = decrypted.is_err() || granted.len() < requested.len();
    if is_incomplete
        && !http.core.leads()
        && let Some(leader_answer) = forwarding::instead(&http, &request).await
    {
        return Ok(leader_answer);
    }

    let certificates = decrypted.map_err(Problem::from)?;
    Ok(Versioned::new(state.head, NodeCertificates { certificates }).into_response())
}

async fn open_all(
    core: &Core,
    by_fingerprint: &BTreeMap<&str, (OrgId, &Stored)>,
) -> std::result::Result<Vec<CertifiedKey>, KeyError> {
    let mut certificates = Vec::new();
    for (org, stored) in by_fingerprint.values() {
        certificates.push(open(core, *org, &stored.certificate).await?);
    }
    Ok(certificates)
}

async fn open(core: &Core, org: OrgId, stored: &Certificate) -> std::result::Result<CertifiedKey, KeyError> {
    let fingerprint = stored.facts.fingerprint.clone();
    let key = core.decrypt_password(org, &certificate_context(&fingerprint), &stored.sealed).await?;
    Ok(CertifiedKey { fingerprint, chain: stored.chain.clone(), key })
}
