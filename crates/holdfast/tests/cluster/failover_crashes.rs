//! Members killed at each boundary of a change of authority, by themselves and on the very instruction:
//! see `holdfast_rt::Failpoint`. The failure model says what each may leave; every act has words of its own, which
//! stand in the epoch that it opened, so that afterwards the logs themselves say what came of it.

use crate::cluster::{ALL, log_corruption::REPAIR, others};
use holdfast_log::{Kind, wal};
use holdfast_rt::Failpoint::{self, *};
use holdfast_rt::RealDisk;
use holdfast_testkit::cluster::http_client::{self, Answer, Call, TransportError};
use holdfast_testkit::cluster::ledger::{Ledger, Writers, wait_writable};
use holdfast_testkit::cluster::{Cluster, NAMES, REQUEST_TIMEOUT, TIMEOUT, retry};
use holdfast_testkit::net::Direction;
use holdfast_testkit::wait_for;
use holdfast_types::EventId;
use serde_json::{Value, json};
use std::thread::JoinHandle;

/// Who is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Who {
    /// The one that is to lead.
    Target,
    /// The one that leads.
    Primary,
    /// The one that votes.
    Third,
    /// The first eligible member to reach the failpoint.
    Any,
}

/// What it leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gives {
    /// The authority before, as if never asked: not even another term.
    Nothing,
    /// The authority before.
    Old,
    /// One or the other, wholly.
    Either,
    /// The new one.
    New,
}

/// Who dies where, when it comes there for the how manieth time, and what that leaves.
type Row = (Who, Failpoint, u32, Gives);

/// Before anything is durable. The voters are asked twice: what is confirmed must still be as it was
/// explained, and what is begun must still be so.
const BEFORE: &[Row] = &[
    (Who::Target, PromotionAsked, 1, Gives::Nothing),
    (Who::Target, PromotionAnswered, 1, Gives::Nothing),
    (Who::Target, PromotionValidated, 1, Gives::Nothing),
    (Who::Target, ActConfirmed, 1, Gives::Nothing),
    (Who::Target, PromotionAsked, 2, Gives::Nothing),
    (Who::Target, PromotionAnswered, 3, Gives::Nothing),
    (Who::Target, PromotionValidated, 2, Gives::Nothing),
    (Who::Target, VoteOwn, 1, Gives::Nothing),
];

/// A voter whose promise is asked for.
const PROMISES: &[Row] =
    &[(Who::Third, PromiseAsked, 1, Gives::Nothing), (Who::Third, PromiseAsked, 2, Gives::Nothing)];

/// From the first vote on, until the epoch is committed.
const DURING: &[Row] = &[
    (Who::Target, VoteOwnDurable, 1, Gives::Old),
    (Who::Third, VoteGiven, 1, Gives::Either),
    (Who::Third, VoteGivenDurable, 1, Gives::Either),
    (Who::Target, EpochOpening, 1, Gives::Either),
    (Who::Target, EpochAppended, 1, Gives::Either),
    (Who::Target, EpochDurable, 1, Gives::Either),
    (Who::Third, EpochCopied, 1, Gives::Either),
];

/// From then on.
const AFTER: &[Row] = &[
    (Who::Target, EpochCommitted, 1, Gives::New),
    (Who::Third, EpochLearned, 1, Gives::New),
    (Who::Target, PromotionSucceeded, 1, Gives::New),
    (Who::Target, ActEnded, 1, Gives::New),
];

/// Of a handover.
const HANDING: &[Row] = &[
    (Who::Target, HandoverExpected, 1, Gives::Nothing),
    (Who::Primary, HandoverAnnounced, 1, Gives::Old),
    (Who::Primary, HandoverDrained, 1, Gives::Old),
    (Who::Primary, HandoverCaughtUp, 1, Gives::Old),
    (Who::Target, HandoverTaking, 1, Gives::Nothing),
    (Who::Primary, HandoverAsked, 1, Gives::Either),
    (Who::Target, VoteOwn, 1, Gives::Nothing),
    (Who::Third, VoteGivenDurable, 1, Gives::Either),
    (Who::Primary, VoteGivenDurable, 1, Gives::Either),
    (Who::Target, EpochDurable, 1, Gives::Either),
    (Who::Primary, HandoverTaken, 1, Gives::New),
];

/// Those of them after which members that elect may come to another end than those that wait.
const HANDING_ELECTED: &[Row] = &[
    (Who::Primary, HandoverAnnounced, 1, Gives::Either),
    (Who::Primary, HandoverCaughtUp, 1, Gives::Either),
    (Who::Primary, HandoverAsked, 1, Gives::Either),
    (Who::Target, VoteOwnDurable, 1, Gives::Either),
    (Who::Target, EpochDurable, 1, Gives::Either),
];

/// An automatic election: the leader is killed, and so is the first member to reach the failpoint.
const ELECTING: &[Row] = &[
    (Who::Any, VoteOwn, 1, Gives::Either),
    (Who::Any, VoteOwnDurable, 1, Gives::Either),
    (Who::Any, VoteGivenDurable, 1, Gives::Either),
    (Who::Any, EpochOpening, 1, Gives::Either),
    (Who::Any, EpochAppended, 1, Gives::Either),
    (Who::Any, EpochDurable, 1, Gives::Either),
    (Who::Any, EpochCopied, 1, Gives::Either),
    (Who::Any, EpochCommitted, 1, Gives::Either),
];

#[test]
fn fm_p2_every_boundary_is_covered() {
    let rows = [BEFORE, PROMISES, DURING, AFTER, HANDING, ELECTING].concat();
    // That of a join is in `joining`, that of webhooks in `webhooks`, that of master keys in the failure model's
    // `secrets`, those of a repair are in `damage`; those of writes, of acts that are requests and of the command
    // line are in the tests of operators' control, and those of certificates are with the runbooks.
    let operators = ["write.", "act.explained", "act.judged", "act.done", "call.", "placement."];
    let elsewhere = |at: &Failpoint| {
        [MemberAdmitted, WebhookArrived, KeyWrapped, ChallengeOffered, CertificateReceived].contains(at)
            || REPAIR.contains(at)
            || operators.iter().any(|name| at.name().starts_with(name))
    };
    for boundary in Failpoint::ALL.iter().filter(|at| !elsewhere(at)) {
        assert!(rows.iter().any(|(_, at, ..)| at == boundary), "no member is killed at {}", boundary.name());
    }
}

/// What was asked for, under which words, and what came of it.
struct Act {
    why: String,
    gives: Gives,
    response: Result<Answer, TransportError>,
    moved: bool,
}

/// A cluster in which authority changes, and the outcomes that clients got.
struct Trial {
    cluster: Cluster,
    primary: usize,
    ledger: Ledger,
    acts: Vec<Act>,
}

impl Trial {
    fn of(cluster: Cluster) -> Self {
        let primary = cluster.wait_leader(&ALL);
        Self { cluster, primary, ledger: Ledger::default(), acts: Vec::new() }
    }

    /// The epoch and the term that a member knows.
    fn authority(&self, at: usize) -> (u64, u64) {
        let status = self.cluster.status(at).expect("a status");
        let number = |name: &str| status[name].as_u64().expect("a number");
        (number("epoch"), number("term"))
    }

    /// A write through each member is executed.
    fn writable(&mut self) {
        self.ledger.0.extend(wait_writable(&self.cluster, &ALL).0);
    }

    /// Explains an act and gives what confirms it; asks until it is not denied, for a primary that has
    /// just gone was heard a moment ago.
    fn explained(&self, at: usize, act: &str, about: usize, why: &str) -> Confirmation {
        let path = format!("/v1/cluster/{act}");
        let body = json!({ "node": NAMES[about], "reason": why });
        let explain = format!("{path}?explain");
        let token = retry(&format!("an explanation of {act} {}", NAMES[about]), || {
            match self.cluster.call(at, &Call::post(&explain, &[], &body), REQUEST_TIMEOUT) {
                Ok(answer) if answer.status == 200 => {
                    Ok(answer.body["token"].as_str().expect("a token").to_owned())
                }
                other => Err(format!("{other:?}")),
            }
        });
        Confirmation { at, path, body, token }
    }

    /// Confirms an act, and does not wait for what comes of it.
    fn confirm(&self, request: Confirmation) -> JoinHandle<Result<Answer, TransportError>> {
        let (host, token) = (self.cluster.host(request.at).clone(), self.cluster.token().to_owned());
        std::thread::spawn(move || {
            let headers = [("holdfast-confirm", request.token.as_str())];
            let call = Call::post(&request.path, &headers, &request.body);
            http_client::call_as(&host, &token, &call, REQUEST_TIMEOUT)
        })
    }

    /// One promotion of the next member, in which a member dies. The primary is cut off meanwhile.
    fn promotion(&mut self, (who, boundary, times, gives): Row) {
        let (old, target, third) = (self.primary, (self.primary + 1) % 3, (self.primary + 2) % 3);
        let victim = if who == Who::Target { target } else { third };
        let why = format!("{} of {}, {}", boundary.name(), NAMES[victim], self.acts.len());
        eprintln!("{} is promoted: {why}", NAMES[target]);
        self.cluster.wait_replicated();
        let before = self.authority(old);
        self.cluster.host(old).cut(Direction::Both);
        let request = self.explained(target, "promote", target, &why);
        self.cluster.arm(victim, boundary, times);
        let response = self.confirm(request);
        self.cluster.wait_killed(victim, boundary);
        if gives == Gives::New {
            // All of them at once, and twice: what is decided is decided.
            self.cluster.kill_all(&others(victim));
            self.cluster.host(old).heal();
            self.cluster.start_all(&ALL);
            self.cluster.kill_all(&ALL);
            self.cluster.start_all(&ALL);
        } else {
            // A voter is back while the candidate still asks; the candidate when the old one is heard.
            if victim == target {
                self.cluster.host(old).heal();
            }
            self.cluster.start(victim);
            if gives == Gives::Nothing {
                self.cluster.host(old).heal();
            }
        }
        let response = response.join().expect("it does not panic");
        self.cluster.host(old).heal();
        self.check_outcome(Act { why, gives, response, moved: false }, old, target, before);
    }

    /// One handover to the next member, under load, in which a member dies.
    fn handover(&mut self, (who, boundary, times, gives): Row) {
        let (old, target, third) = (self.primary, (self.primary + 1) % 3, (self.primary + 2) % 3);
        let victim = match who {
            Who::Target => target,
            Who::Primary => old,
            Who::Third | Who::Any => third,
        };
        let why = format!("{} of {}, {}", boundary.name(), NAMES[victim], self.acts.len());
        eprintln!("{} hands over to {}: {why}", NAMES[old], NAMES[target]);
        self.cluster.wait_replicated();
        let before = self.authority(old);
        // Through one that does not die.
        let at = if victim == third { old } else { third };
        let writers = Writers::start(&self.cluster, &[at]);
        writers.wait_executed(3);
        let request = self.explained(at, "handover", target, &why);
        self.cluster.arm(victim, boundary, times);
        let response = self.confirm(request);
        self.cluster.wait_killed(victim, boundary);
        self.cluster.start(victim);
        let response = response.join().expect("it does not panic");
        self.ledger.0.extend(writers.stop().0);
        self.check_outcome(Act { why, gives, response, moved: false }, old, target, before);
    }

    /// The primary stands still in the middle of a handover, another is elected, and it goes on.
    fn handover_that_stands_still(&mut self) {
        let (old, target, third) = (self.primary, (self.primary + 1) % 3, (self.primary + 2) % 3);
        let why = format!("{} stands still, {}", NAMES[old], self.acts.len());
        self.cluster.wait_replicated();
        let before = self.authority(old);
        let writers = Writers::start(&self.cluster, &[third]);
        writers.wait_executed(3);
        let request = self.explained(third, "handover", target, &why);
        self.cluster.arm_to_stop(old, HandoverCaughtUp);
        let response = self.confirm(request);
        self.cluster.wait_stopped(old);
        self.cluster.wait_leader(&[target, third]);
        writers.wait_executed(3);
        self.cluster.signal(old, libc::SIGCONT);
        let response = response.join().expect("it does not panic");
        self.ledger.0.extend(writers.stop().0);
        self.check_outcome(Act { why, gives: Gives::Either, response, moved: false }, old, target, before);
    }

    /// Kills the leader, then the first member that reaches a failpoint of the election.
    fn election(&mut self, (_, boundary, times, _): Row) {
        let old = self.primary;
        eprintln!("{} is gone; {}", NAMES[old], boundary.name());
        self.cluster.wait_replicated();
        let voters = others(old);
        voters.iter().for_each(|at| self.cluster.arm(*at, boundary, times));
        self.cluster.kill(old);
        let victim = self.cluster.wait_any_killed(&voters, boundary);
        let mut dead = vec![old, victim];
        for at in voters.into_iter().filter(|at| *at != victim) {
            // Both may have stood for election at the same time.
            if !self.cluster.disarm(at) {
                self.cluster.wait_killed(at, boundary);
                dead.push(at);
            }
        }
        for at in dead {
            self.cluster.start(at);
        }
        self.primary = self.one_leads();
        self.writable();
    }

    /// The only leader.
    fn one_leads(&self) -> usize {
        let next = self.cluster.wait_leader(&ALL);
        let leaders = ALL.iter().filter(|at| self.cluster.leads(**at)).count();
        assert!(leaders <= 1, "one authority");
        next
    }

    /// Afterwards one authority stands, and all can write.
    fn check_outcome(&mut self, act: Act, old: usize, target: usize, before: (u64, u64)) {
        let next = self.one_leads();
        self.writable();
        let allowed = match act.gives {
            Gives::Nothing | Gives::Old => next == old,
            Gives::Either => next == old || next == target,
            Gives::New => next == target,
        };
        let Act { why, gives, response, .. } = &act;
        assert!(
            allowed || self.elects(),
            "{why}: {} leads after {}, and must be {gives:?}",
            NAMES[next],
            NAMES[old]
        );
        if *gives == Gives::Nothing && next == old && !self.elects() {
            assert_eq!(self.authority(old), before, "{why}: as if never asked");
        }
        let succeeded = response.as_ref().is_ok_and(|answer| answer.status == 200);
        assert!(!succeeded || next == target || self.elects(), "{why}: it reported success: {response:?}");
        self.primary = next;
        self.acts.push(Act { moved: next == target, ..act });
    }

    /// Whether members elect a leader by themselves.
    fn elects(&self) -> bool {
        self.cluster.status(0).expect("a status")["failover"] == "automatic"
    }

    /// Checks the reported outcomes against the logs.
    fn verify(mut self) {
        self.cluster.wait_replicated();
        let elects = self.elects();
        let count = self.ledger.verify(&self.cluster, &ALL);
        assert!(count.executed >= self.acts.len(), "{count:?}");
        self.cluster.wait_replicated();
        self.cluster.kill_all(&ALL);
        let opened: Vec<Vec<(u64, String)>> = ALL.iter().map(|at| epochs(&self.cluster, *at)).collect();
        for (at, epochs) in opened.iter().enumerate() {
            assert_eq!(epochs, &opened[0], "{} has other epochs than one", NAMES[at]);
        }
        let numbers: Vec<u64> = opened[0].iter().map(|(epoch, _)| *epoch).collect();
        assert_eq!(numbers, (1..=numbers.len() as u64).collect::<Vec<_>>(), "one entry opens each epoch");
        for Act { why, gives, response, moved } in &self.acts {
            let opened = opened[0].iter().filter(|(_, words)| words.contains(why)).count();
            let outcome = match response {
                Ok(answer) if answer.status == 200 => "executed",
                Ok(answer) => answer.body["outcome"].as_str().unwrap_or("unknown"),
                Err(_) => "unknown",
            };
            eprintln!("{why}: {gives:?}, {outcome}, {opened} epochs");
            assert!(opened <= 1, "{why}: {opened} epochs of one act");
            let truth = if opened == 1 { "executed" } else { "not_executed" };
            // A node that dies with its own vote may be elected when it is back: then it leads, as was asked
            // for, and has forgotten the words.
            let led_after_all = elects && *moved && outcome == "executed";
            assert!(
                outcome == truth || outcome == "unknown" || led_after_all,
                "{why}: reported as {outcome}: {response:?}"
            );
            if !elects {
                // One that was elected and died before its epoch stands again by itself, without those words.
                assert!(if *moved { opened == 1 || *gives == Gives::Either } else { opened == 0 }, "{why}");
                let sure = match gives {
                    Gives::Nothing | Gives::Old => Some(0),
                    Gives::Either => None,
                    Gives::New => Some(1),
                };
                assert!(sure.is_none_or(|sure| sure == opened), "{why}: {opened} epochs");
            }
        }
    }
}

/// What confirms an act.
struct Confirmation {
    at: usize,
    path: String,
    body: Value,
    token: String,
}

/// The epochs in a member's log, and what each says of why it was opened.
fn epochs(cluster: &Cluster, at: usize) -> Vec<(u64, String)> {
    let mut epochs = Vec::new();
    wal::scan(&RealDisk, &cluster.data(at).join("log"), EventId::ZERO, |header, parts| {
        if header.kind == Kind::Epoch {
            let why = parts.first().and_then(wal::read_epoch).map(|(_, why)| why).unwrap_or_default();
            epochs.push((header.epoch.get(), String::from_utf8_lossy(&why).into_owned()));
        }
    })
    .expect("a readable log");
    epochs
}

#[test]
fn fm_p1_crash_before_election_has_no_effect() {
    let mut trial = Trial::of(Cluster::with_manual_failover());
    BEFORE.iter().for_each(|row| trial.promotion(*row));
    trial.verify();
}

#[test]
fn fm_p2_crash_during_election_leaves_old_or_new_authority() {
    let mut trial = Trial::of(Cluster::with_manual_failover());
    DURING.iter().for_each(|row| trial.promotion(*row));
    trial.verify();
}

#[test]
fn fm_p2_crash_during_handover_leaves_one_authority() {
    let mut trial = Trial::of(Cluster::with_manual_failover());
    HANDING.iter().for_each(|row| trial.handover(*row));
    trial.verify();
}

#[test]
fn fm_p2_crash_in_automatic_mode_leaves_one_authority() {
    let mut trial = Trial::of(Cluster::of_three());
    ELECTING.iter().for_each(|row| trial.election(*row));
    HANDING_ELECTED.iter().for_each(|row| trial.handover(*row));
    trial.handover_that_stands_still();
    trial.verify();
}

#[test]
fn fm_p3_crash_after_commit_keeps_new_authority() {
    let mut trial = Trial::of(Cluster::with_manual_failover());
    AFTER.iter().for_each(|row| trial.promotion(*row));
    trial.verify();
}

#[test]
fn fm_p5_voter_crash_at_promise_leaves_authority_unchanged() {
    let mut trial = Trial::of(Cluster::with_manual_failover());
    PROMISES.iter().for_each(|row| trial.promotion(*row));
    for Act { response, why, .. } in &trial.acts {
        let answer = response.as_ref().expect("an answer");
        assert_eq!(answer.code(), "denied", "{answer:?}");
        assert!(journal(&trial.cluster, 1, why).contains(&"denied".to_owned()), "{why}");
    }
    trial.verify();
}

/// How an act ended, each time it was tried, in a member's journal.
fn journal(cluster: &Cluster, at: usize, why: &str) -> Vec<String> {
    let mut ended = Vec::new();
    holdfast_server::Journal::read(&RealDisk, cluster.data(at), |entry| {
        if serde_json::to_string(&entry.request).expect("plain data").contains(why) {
            ended.push(entry.ended.as_str().to_owned());
        }
    })
    .expect("a sound journal");
    ended
}

#[test]
fn fm_o3_promotion_survives_disconnect_and_uses_reason_once() {
    let mut trial = Trial::of(Cluster::with_manual_failover());
    trial.cluster.wait_replicated();
    trial.cluster.host(0).cut(Direction::Both);
    let why = "the client does not wait";
    let request = trial.explained(1, "promote", 1, why);
    // It is paused after it starts; the client disconnects before it resumes.
    trial.cluster.arm_to_stop(1, VoteOwn);
    let bearer = format!("Bearer {}", trial.cluster.token());
    let headers = [("authorization", bearer.as_str()), ("holdfast-confirm", request.token.as_str())];
    let call = Call::post(&request.path, &headers, &request.body);
    let client = http_client::send(trial.cluster.host(1), &call, REQUEST_TIMEOUT);
    trial.cluster.wait_stopped(1);
    client.set_nonblocking(true).expect("set");
    client.peek(&mut [0]).expect_err("no answer yet");
    drop(client);
    trial.cluster.signal(1, libc::SIGCONT);
    wait_for("the act to be written down as executed", TIMEOUT, || {
        journal(&trial.cluster, 1, why).contains(&"executed".to_owned()).then_some(())
    })
    .unwrap_or_else(|error| panic!("{error}: {:?}", journal(&trial.cluster, 1, why)));
    assert_eq!(trial.cluster.wait_leader(&[1, 2]), 1);
    trial.cluster.host(0).heal();
    trial.writable();
    // The next epoch of the same process is an automatic one.
    trial.cluster.kill_all(&[0, 2]);
    trial.cluster.start(2);
    trial.cluster.start(0);
    trial.writable();
    let response = Err(TransportError::Unknown("the client hung up".into()));
    trial.acts.push(Act { why: why.to_owned(), gives: Gives::New, response, moved: true });
    trial.verify();
}
