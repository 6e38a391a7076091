//! Certificates: list, upload, renew, delete. A private key leaves the server only for an edge whose plan names it.

use axum::{
    extract::State,
    response::{IntoResponse as _, Response},
};
use holdfast_api::{
    ActRequest, CertificateDetails, CertificateRequest, CertificateRow, CertificateState, CertificatesQuery,
    Code, NodeCertificates, NodeCertificatesQuery, Page, PageQuery, Problem,
};
use holdfast_domain::{
    Command,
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

/// The names of an org that the caller may see, with their certificates.
pub(crate) fn rows<Q>(read: &Read<Q>, org: OrgId, selection: Selection) -> Vec<CertificateRow> {
    let state = &read.state;
    let acme = &read.http.acme;
    let now = read.http.core.now();
    let stored = &state.certificates;
    let names = state.http_hosts().chain(stored.all().map(|((of, name), _)| (*of, name)));
    let sees_all = read.caller.reaches(state, state.org_scope(org));
    let routes = state.routes.values().filter(|route| !sees_all && read.shows(org, route.env));
    let own: BTreeSet<HostPattern> = routes.filter_map(|route| route.matches.host()).collect();
    let names = names.filter(|(of, name)| *of == org && (sees_all || own.contains(*name)));
    let mut names: BTreeMap<&HostPattern, OrgId> = names.map(|(_, name)| (name, org)).collect();
    // The console is of no org: operators of the cluster see it in the list of each.
    if acme.is_on() && state.operates_cluster(read.caller.actor()) {
        names.extend(stored.console.iter().map(|name| (name, NO_ORG)));
    }
    names.retain(|name, org| selection == Selection::All || is_failing(state, *org, name, now));
    // Mostly none is failing, and the search for those in use is saved.
    let mut served = BTreeSet::<&Digest>::new();
    if !names.is_empty() {
        let in_use = state.in_use().filter(|(of, ..)| *of == org || *of == NO_ORG);
        served.extend(in_use.map(|(.., certificate)| &certificate.facts().fingerprint));
    }
    let rows = names.into_iter().map(|(name, org)| {
        let chosen = stored.chosen(org, name);
        let wanted = (acme.is_on() && state.needs_acme(org, name)).then(|| acme.wanted(state, org, name));
        let renewal = wanted.as_ref().map(|wanted| &wanted.renewal);
        let error = match renewal {
            Some(renewal) => renewal.failure().map(|failure| failure.message.clone()),
            None => state.needs_acme(org, name).then(|| ACME_OFF.to_owned()),
        };
        // Wrong settings are not tried again until they change.
        let is_planned = |it: &&holdfast_acme::Wanted| {
            it.renewal.failure().is_none_or(|failure| failure.cause != Cause::Setup)
        };
        CertificateRow {
            name: name.clone(),
            state: match chosen {
                Some(certificate) if !served.contains(&certificate.facts().fingerprint) => {
                    CertificateState::Unused
                }
                chosen => state_of(chosen, now),
            },
            certificate: chosen.map(details),
            last_try: renewal.and_then(|renewal| Some(renewal.last_try.as_ref()?.at)),
            error,
            next_try: wanted
                .as_ref()
                .filter(is_planned)
                .map(|it| it.renewal.due(it.certificate.as_ref()).max(now)),
        }
    });
    rows.collect()
}

fn is_failing(state: &holdfast_domain::State, org: OrgId, name: &HostPattern, now: Timestamp) -> bool {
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
    let read = holdfast_acme::check_upload(chain.reveal(), key.reveal(), core.now());
    let read = read.map_err(|error| refused(Code::InvalidValue, error.to_string()))?;
    let certificate = seal(core, org, read).await.map_err(Problem::from)?;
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

/// `POST …/certificates/{host}/delete`
pub(crate) async fn delete(write: Write<ActRequest>, org: OrgId) -> Result<GuardedAction> {
    let state = &write.state;
    let host = host_of(&write.path)?;
    let stored = state.certificates.chosen(org, &host);
    let facts = stored.ok_or_else(|| missing(format_args!("a certificate for {host}")))?.facts();
    let fingerprint = facts.fingerprint.clone();
    let served =
        state.served().filter(|(of, _, stored)| *of == org && stored.facts().fingerprint == fingerprint);
    let served: Vec<&HostPattern> = served.map(|(_, host, _)| host).collect();
    let then = if write.http.acme.is_on() {
        "Without another certificate, HTTPS fails there until the CA has issued one."
    } else {
        "Without another certificate, HTTPS fails there until you upload one."
    };
    let effect = match served.as_slice() {
        [] => "No route uses it.".to_owned(),
        [one] => format!("It is no longer served for {one}. {then}"),
        [first, more @ ..] => {
            format!("It is no longer served for {first} and {} more hosts. {then}", more.len())
        }
    };
    let shown = ActionPreview {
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
    let command =
        move |confirmed| Command::Certificate(CertificateCommand::Delete { org, fingerprint, confirmed });
    Ok(GuardedAction::new(format!("certs delete {host}"), Ok(shown), command))
}

fn host_of(path: &PathParams) -> Result<HostPattern> {
    let host = &path["host"];
    host.parse().map_err(|_| missing(format_args!("host {host}")))
}

/// `GET /v1/node/certificates`
pub(crate) async fn of_node(
    State(http): State<Http>,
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
    // The plan of a disabled node is empty.
    let has_plan = state.nodes.get(&node).is_some_and(|found| found.state != NodeState::Disabled);
    let planned = state.served().map(|(org, _, found)| (found.facts().fingerprint.as_str(), (org, found)));
    let planned: BTreeMap<_, _> =
        planned.filter(|(print, _)| has_plan && requested.contains(print)).collect();
    let opened = async {
        let mut certificates = Vec::new();
        for (org, found) in planned.values() {
            certificates.push(open(&http.core, *org, &found.certificate).await?);
        }
        Ok::<_, KeyError>(certificates)
    };
    let opened = opened.await;
    // This server may be behind the plan of the edge, or lack the master key.
    if (opened.is_err() || planned.len() < requested.len())
        && !http.core.leads()
        && let Some(answer) = forwarding::instead(&http, &request).await
    {
        return Ok(answer);
    }
    let certificates = opened.map_err(Problem::from)?;
    Ok(Versioned::new(state.head, NodeCertificates { certificates }).into_response())
}

async fn open(core: &Core, org: OrgId, stored: &Certificate) -> std::result::Result<CertifiedKey, KeyError> {
    let fingerprint = stored.facts.fingerprint.clone();
    let key = core.decrypt_password(org, &certificate_context(&fingerprint), &stored.sealed).await?;
    Ok(CertifiedKey { fingerprint, chain: stored.chain.clone(), key })
}
