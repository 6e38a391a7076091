//! This build writes the bytes of version 1.0, and openraft gets from those bytes what the sender meant.

use super::{
    Health, Position, Question, RepairResponse, Unfit, transport,
    type_config::{Candidate, Data, Leader, LogEntry, Member, TypeConfig, decode_members, encode_members},
    wire::{
        AppendAnswer, AppendRequest, TransferAnswer, TransferRejection, TransferRequest, VoteAnswer,
        VoteRequest,
    },
};
use crate::fixtures::id;
use holdfast_types::{Epoch, EventId, Index, NodeId, Term, Timestamp, hex};
use openraft::{EntryPayload, LogId, Membership, Vote, raft};
use serde::{Serialize, de::DeserializeOwned};
use std::{collections::BTreeMap, fmt::Debug};

const VERSION_1_0: &str = include_str!("../../../../../compat/1.0/member-messages.txt");

/// The bytes of the sample with this name, in hexadecimal.
fn golden(name: &str) -> &'static str {
    let mut samples = VERSION_1_0.lines().filter_map(|line| line.split_once(' '));
    samples.find(|(sample, _)| *sample == name).expect("the file has this sample").1
}

/// Asserts that `content` is encoded as in version 1.0, and returns what a receiver decodes.
fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, content: &T) -> T {
    let bytes = postcard::to_vec(content).expect("encodes");
    assert_eq!(hex::encode(&bytes), golden(name), "{name}");

    let received = transport::content(&bytes).expect("decodes");
    assert_eq!(&received, content, "{name}");
    received
}

fn leader() -> Vote<Candidate> {
    Vote { leader_id: Candidate { term: 300, node: id(1) }, committed: true }
}

fn candidate() -> Vote<Candidate> {
    Vote { leader_id: Candidate { term: 301, node: id(2) }, committed: false }
}

fn at(index: u64) -> LogId<Leader> {
    LogId { leader_id: Leader { term: 300, node: id(1) }, index }
}

/// Two sets of voters, as during a change, and a learner.
fn members() -> Membership<NodeId, Member> {
    let mut nodes = BTreeMap::new();
    for n in 1..=4 {
        nodes.insert(id(n), Member { name: format!("n{n}"), peer: format!("p{n}"), api: format!("a{n}") });
    }
    Membership::new(vec![[id(1), id(2)].into(), [id(2), id(3)].into()], nodes)
        .expect("all voters are members")
}

fn heartbeat(prev_log_id: Option<LogId<Leader>>) -> raft::AppendEntriesRequest<TypeConfig> {
    raft::AppendEntriesRequest { vote: leader(), prev_log_id, entries: Vec::new(), leader_commit: None }
}

fn append() -> raft::AppendEntriesRequest<TypeConfig> {
    let entries = vec![
        LogEntry { id: at(1001), payload: EntryPayload::Blank },
        LogEntry { id: at(1002), payload: EntryPayload::Normal(Data { code: 200, payload: "data".into() }) },
        LogEntry { id: at(1003), payload: EntryPayload::Membership(members()) },
    ];
    raft::AppendEntriesRequest { entries, leader_commit: Some(at(999)), ..heartbeat(Some(at(1000))) }
}

#[test]
fn stored_members_keep_their_bytes() {
    let bytes = encode_members(&members());
    assert_eq!(hex::encode(&bytes), golden("stored.members"));
    assert_eq!(decode_members(&bytes), Ok(members()));
}

#[test]
fn append_requests_keep_their_bytes() {
    for (name, sent) in [("append.heartbeat", heartbeat(None)), ("append.entries", append())] {
        let received = check(name, &AppendRequest::from_raft(sent.clone())).into_raft().expect("is valid");

        assert_eq!(received.vote, sent.vote);
        assert_eq!(received.prev_log_id, sent.prev_log_id);
        assert_eq!(received.entries, sent.entries);
        assert_eq!(received.leader_commit, sent.leader_commit);
    }
}

#[test]
fn append_answers_keep_their_bytes() {
    let request = AppendRequest::from_raft(append());
    for (name, sent) in [
        ("append.success", Ok(Some(at(1003)))),
        ("append.conflict", Err(raft::AppendError::Conflict { log_id: at(1000), hint: None })),
        ("append.higher_vote", Err(raft::AppendError::HigherVote(candidate()))),
    ] {
        assert_eq!(check(name, &AppendAnswer::from_raft(&sent)).into_raft(&request), Ok(sent));
    }

    let partial = check("append.partial", &AppendAnswer::Partial(Some(at(1001).into())));
    assert_eq!(partial.into_raft(&request), Ok(Ok(Some(at(1001)))));
}

#[test]
fn answer_to_a_heartbeat_is_about_its_previous_entry() {
    let request = AppendRequest::from_raft(heartbeat(Some(at(1000))));
    assert_eq!(AppendAnswer::Success.into_raft(&request), Ok(Ok(Some(at(1000)))));

    let first_request = AppendRequest::from_raft(heartbeat(None));
    assert!(AppendAnswer::Conflict.into_raft(&first_request).is_err());
}

#[test]
fn votes_keep_their_bytes() {
    for (name, last_log_id, leadership_transfer_from) in [
        ("vote.empty_log", None, None),
        ("vote.election", Some(at(1000)), None),
        ("vote.transfer", Some(at(1000)), Some(leader())),
    ] {
        let sent = raft::VoteRequest { vote: candidate(), last_log_id, leadership_transfer_from };
        assert_eq!(check(name, &VoteRequest::from_raft(&sent)).into_raft(), sent);
    }

    for (name, sent) in [
        ("vote.granted", raft::VoteResponse::new(candidate(), None, true)),
        ("vote.denied", raft::VoteResponse::new(leader(), Some(at(1000)), false)),
    ] {
        assert_eq!(check(name, &VoteAnswer::from_raft(&sent)).into_raft(), sent);
    }
}

#[test]
fn transfers_keep_their_bytes() {
    let sent = raft::TransferLeaderRequest::new(leader(), id(2), Some(at(1000)));
    assert_eq!(check("transfer.request", &TransferRequest::from_raft(&sent)).into_raft(), sent);

    let vote_changed = raft::TransferLeaderError::VoteChanged { expected: leader(), actual: candidate() };
    let not_flushed = raft::TransferLeaderError::LogNotFlushed { expected: Some(at(1000)), actual: None };
    for (name, sent) in [
        ("transfer.accepted", Ok(())),
        ("transfer.vote_changed", Err(vote_changed)),
        ("transfer.log_not_flushed", Err(not_flushed)),
    ] {
        let answer: TransferAnswer = sent.clone().map_err(|error| TransferRejection::from_raft(&error));
        assert_eq!(check(name, &answer).map_err(TransferRejection::into_raft), sent);
    }
}

#[test]
fn reports_keep_their_bytes() {
    let position = Position {
        last: Some(at(1000).into()),
        committed: Index::new(999),
        epoch: Epoch::new(7),
        term: Term::new(300),
        leads: true,
        fenced: false,
        short_of_space: false,
    };
    check("position.leader", &position);
    check("position.fenced", &Position { last: None, leads: false, fenced: true, ..position });

    let clock = Timestamp::from_ms(5000);
    check("health", &Health { clock, committed: Some(EventId::new(9)), unfit: Unfit::DISK });
}

#[test]
fn repairs_keep_their_bytes() {
    check("repair.ask_lead", &Question::Lead);
    check("repair.ask_entries", &Question::Entries { after: vec![1, 2], until: Index::new(999) });

    check("repair.leads", &RepairResponse::Leads(vec![1, 2]));
    check("repair.entries", &RepairResponse::Entries(vec![1, 2]));
    check("repair.differs", &RepairResponse::Differs);
    check("repair.short", &RepairResponse::Short);
}
