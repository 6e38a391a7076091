//! Decisions about the cluster. A member is admitted with a secret that works once and removed by a confirmed
//! act. Its id is never used again, not even for the same machine.

use super::{ClusterCommand, NewMember, adoption, clock_correction};
use crate::{
    confirmation::{Confirmation, Confirmed, confirm},
    decide::{Context, Decision, Rejection, at_most, conflict, done, missing},
    event::{Actor, Event, Role},
    state::{MemberState, State},
    tokens::{NewToken, check_join_token, create, created},
};
use holdfast_types::{Name, NodeId, OrgId, TokenId, limits};

/// An address of a member: for its peers, or the URL of its API.
pub const ADDRESS_CHARS: usize = 300;

/// Decides a command about the cluster.
pub(crate) fn decide(
    state: &State,
    command: &ClusterCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    match command {
        ClusterCommand::Bootstrap { cluster, org, owner } => bootstrap(state, cluster, org, owner, context),
        ClusterCommand::CreateJoin { token } => Ok(create(None, Role::MemberJoin, token, context)),
        ClusterCommand::FoundMember { node, member, recovered } => {
            add_first_member(state, *node, member, *recovered, context)
        }
        ClusterCommand::AdmitMember { secret, member } => admit(state, *secret, member, context),
        ClusterCommand::RemoveMember { node, confirmed } => remove(state, *node, confirmed, context),
        ClusterCommand::ConfirmAct { act, target, confirmed } => confirm(act, target, confirmed),
        ClusterCommand::Adopt { cluster, taken, absent, confirmed } => {
            adoption::adopt(state, cluster, taken, absent, confirmed)
        }
        ClusterCommand::RecordAddresses { hosts } => crate::hosts::record(hosts),
        ClusterCommand::CorrectClock { to, spent } => clock_correction::correct(state, *to, spent, context),
    }
}

/// Names the log, and creates the first org with its owner token.
fn bootstrap(
    state: &State,
    cluster: &str,
    org_name: &Name,
    owner: &NewToken,
    context: &Context,
) -> Result<Decision, Rejection> {
    if !state.cluster.is_empty() {
        return Err(Rejection::Begun);
    }
    let org = OrgId::from_parts(context.now, context.random_bits(0));
    let token = TokenId::from_parts(context.now, context.random_bits(1));
    let events = vec![
        Event::ClusterCreated { cluster: cluster.to_owned() },
        Event::OrgCreated { org, name: org_name.clone() },
        created(token, Some(org), Role::Owner, owner),
        // A server that joins later must read this format.
        Event::FormatRaised { format: limits::EVENT_FORMAT },
    ];
    Ok(done(events, format!("created cluster {cluster}")).with_token(token))
}

/// The member that began the cluster, under the id that its log was made with.
fn add_first_member(
    state: &State,
    node: NodeId,
    new: &NewMember,
    recovered: bool,
    context: &Context,
) -> Result<Decision, Rejection> {
    if let Some(found) = state.members.get(&node) {
        return Ok(done(Vec::new(), format!("member {} already exists", found.name)).with_node(node));
    }
    let is_begun = !recovered && state.members.values().any(MemberState::is_present);
    if context.actor != Actor::System || is_begun {
        return Err(Rejection::Begun);
    }
    check_member(state, new)?;
    Ok(done(vec![admitted(node, new, None)], format!("added the first member {}", new.name)).with_node(node))
}

/// Makes a member and uses its join secret up.
fn admit(state: &State, secret: [u8; 32], new: &NewMember, context: &Context) -> Result<Decision, Rejection> {
    let join = state.token_hashes.get(&secret).copied().ok_or(Rejection::TokenDead)?;
    check_join_token(state, join, Role::MemberJoin, context.now)?;
    check_member(state, new)?;
    let node = NodeId::from_parts(context.now, context.random_bits(0));
    let decision = done(vec![admitted(node, new, Some(join))], format!("admitted member {}", new.name));
    Ok(decision.with_node(node))
}

fn admitted(node: NodeId, new: &NewMember, join: Option<TokenId>) -> Event {
    let NewMember { name, peer, api, votes } = new.clone();
    Event::MemberAdmitted { node, name, peer, api, votes, join }
}

fn check_member(state: &State, new: &NewMember) -> Result<(), Rejection> {
    let NewMember { name, peer, api, .. } = new;
    peer_address(peer)?;
    let is_url = api.starts_with("http://") || api.starts_with("https://");
    if !api.is_empty() && (!is_url || !is_plain(api)) {
        return Err(Rejection::Invalid {
            what: format!("the address {:?} of its API", truncated(api)),
            why: "must be empty, or a URL with http:// or https:// of at most 300 characters",
        });
    }

    let members: Vec<&MemberState> = state.members.values().filter(|member| member.is_present()).collect();
    if members.iter().any(|member| member.name == *name) {
        return Err(Rejection::NameTaken { what: "member", name: name.clone() });
    }
    if let Some(other) = members.iter().find(|member| member.peer == *peer) {
        let is = format!("used by member {}", other.name);
        return Err(conflict(format!("the address {peer}"), is, "be reused"));
    }
    at_most("members of a cluster", members.len() + 1, limits::MEMBERS)
}

/// `host:port`, with IPv6 addresses in brackets.
fn peer_address(peer: &str) -> Result<(), Rejection> {
    let is_valid = peer.rsplit_once(':').is_some_and(|(host, port)| {
        let bracketed = host.starts_with('[') && host.ends_with(']');
        !host.is_empty()
            && (bracketed || !host.contains(':'))
            && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    if is_valid && is_plain(peer) {
        Ok(())
    } else {
        Err(Rejection::Invalid {
            what: format!("the address {:?} for peers", truncated(peer)),
            why: "must be host:port, of at most 300 characters",
        })
    }
}

fn is_plain(text: &str) -> bool {
    text.len() <= ADDRESS_CHARS && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn truncated(text: &str) -> String {
    text.chars().take(80).collect()
}

/// Removes a member from the cluster.
fn remove(
    state: &State,
    node: NodeId,
    confirmed: &Confirmed,
    context: &Context,
) -> Result<Decision, Rejection> {
    let member = state.members.get(&node).ok_or_else(|| missing(format!("member {node}")))?;
    if !member.is_present() {
        return Ok(done(Vec::new(), format!("member {} is already removed", member.name)).with_node(node));
    }
    confirmed.check()?;

    let voters = state.members.values().filter(|member| member.is_present() && member.votes).count();
    // Offline, the last of a cluster that this log was recovered from: its voter is another now.
    let is_lost = confirmed.kind == Confirmation::Offline && context.actor == Actor::System;
    if member.votes && !is_lost && voters < 2 {
        return Err(conflict(format!("member {}", member.name), "the only voter", "be removed"));
    }

    let removed = Event::MemberRemoved { node, confirmed: confirmed.clone() };
    Ok(done(vec![removed], format!("removed member {}", member.name)).with_node(node))
}
