//! The commands of users and reconcilers in a round: some valid, some refused, some sent twice.

use holdfast_domain::{
    Actor, ClusterCommand, Command, DeployCommand, NewToken, NodeCommand, RequestCommand, Role, State,
    TokenCommand,
};
use holdfast_os::{Random, SimRandom};
use holdfast_server_core::Proposal;
use holdfast_types::{DurationMs, EnvId, Name, OrgId, RequestId, Timestamp, TokenId};

fn name(text: &str) -> Name {
    text.parse().expect("the name is valid")
}

pub(crate) fn token(random: &SimRandom) -> NewToken {
    let mut hash = [0; 32];
    hash[..16].copy_from_slice(&random.u128().to_le_bytes());
    // Half of the names have the same length: records of equal size expose an untruncated tail.
    let length = if random.percent(50) { 8 } else { 1 + random.below(30) as usize };
    NewToken { name: name(&"n".repeat(length)), hash, expires: None }
}

/// The bootstrap command.
pub(crate) fn begin(random: &SimRandom) -> Command {
    Command::Cluster(ClusterCommand::Bootstrap {
        cluster: "sim".into(),
        org: name("acme"),
        owner: token(random),
    })
}

/// Draws the next few proposals of a client. New requests are added to `sent`, and some earlier ones are resent.
pub(crate) fn proposals(
    state: &State,
    random: &SimRandom,
    now: Timestamp,
    sent: &mut Vec<Proposal>,
) -> Vec<Proposal> {
    let mut proposals = Vec::new();
    let is_cluster_new = state.cluster.is_empty();
    if is_cluster_new {
        let command = begin(random);
        proposals.push(Proposal { command, actor: Actor::System, judged: None, request: None, cause: None });
    }

    let request_count = 1 + random.below(6);
    for _ in 0..request_count {
        // A client without a response resends its request.
        if !sent.is_empty() && random.percent(15) {
            proposals.push(sent[random.below(sent.len() as u64) as usize].clone());
            continue;
        }

        let mut body_hash = [0; 32];
        body_hash[..16].copy_from_slice(&random.u128().to_le_bytes());
        let request = RequestId::from_parts(now, random.u128());
        let actor = Actor::Token(TokenId::from_u128(1 + u128::from(random.below(3))));
        let command = command(state, random);
        let proposal =
            Proposal { command, actor, judged: None, request: Some((request, body_hash)), cause: None };
        sent.push(proposal.clone());
        proposals.push(proposal);
    }

    // Now and then, the system lets the log forget the requests that are older than a day.
    if random.percent(5) {
        let to = now.minus(DurationMs::from_secs(24 * 3600));
        let command = Command::Request(RequestCommand::MoveHorizon { to });
        proposals.push(Proposal { command, actor: Actor::System, judged: None, request: None, cause: None });
    }
    proposals
}

fn command(state: &State, random: &SimRandom) -> Command {
    let org = state.orgs.keys().next().copied().unwrap_or(OrgId::from_u128(0));
    match random.below(10) {
        0..6 => Command::Token(TokenCommand::Create { org, role: Role::Viewer, token: token(random) }),
        6 => Command::Node(NodeCommand::CreateJoin { token: token(random) }),
        7 => {
            let tokens: Vec<TokenId> = state.tokens.keys().copied().collect();
            let known = tokens.get(random.below(tokens.len().max(1) as u64) as usize);
            Command::Token(TokenCommand::Revoke {
                token: known.copied().unwrap_or(TokenId::from_u128(random.u128())),
            })
        }
        8 => Command::Deploy(DeployCommand::Scale {
            env: EnvId::from_u128(random.u128()),
            process: name("web"),
            replicas: 2,
        }),
        _ => Command::Token(TokenCommand::Create {
            org: OrgId::from_u128(random.u128()),
            role: Role::Owner,
            token: token(random),
        }),
    }
}
