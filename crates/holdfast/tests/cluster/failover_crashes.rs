//! Members killed at each failpoint of a leader change (see `holdfast_os::Failpoint`). The failure model
//! lists the allowed results. Each action has a unique reason, which is stored in the epoch that it opens, so
//! the logs show afterwards whether it took effect.

use crate::cluster::{ALL, log_corruption::REPAIR, others};
use holdfast_log::{Kind, wal};
use holdfast_os::Failpoint::{self, *};
use holdfast_os::RealDisk;
use holdfast_testkit::cluster::http_client::{self, ApiResponse, Call, TransportError};
use holdfast_testkit::cluster::ledger::{Ledger, Writers, wait_writable};
use holdfast_testkit::cluster::{Cluster, NAMES, REQUEST_TIMEOUT, TIMEOUT, retry};
use holdfast_testkit::net::Direction;
use holdfast_testkit::wait_for;
use holdfast_types::EventId;
use serde_json::{Value, json};
use std::thread::JoinHandle;

/// The member that is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    /// The intended new leader.
    Target,
    /// The current leader.
    Primary,
    /// The remaining voter.
    Third,
    /// The first eligible member to reach the failpoint.
    Any,
}

/// The expected leader after the crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    /// The old leader, with the same epoch and term.
    Unchanged,
    /// The old leader.
    Old,
    /// Either the old or the new leader.
    Either,
    /// The new leader.
    New,
}

/// A crash of one member, and its expected result.
#[derive(Clone, Copy)]
struct Row {
    who: Victim,
    boundary: Failpoint,
    /// The hit of the failpoint that kills the victim.
    times: u32,
    expected: Expected,
}

impl Row {
    const fn new(who: Victim, boundary: Failpoint, times: u32, expected: Expected) -> Self {
        Self { who, boundary, times, expected }
    }
}

/// Before anything is durable. The voters are polled twice: at the confirmation and when the promotion
/// starts.
const BEFORE: &[Row] = &[
    Row::new(Victim::Target, PromotionAsked, 1, Expected::Unchanged),
    Row::new(Victim::Target, PromotionAnswered, 1, Expected::Unchanged),
    Row::new(Victim::Target, PromotionValidated, 1, Expected::Unchanged),
    Row::new(Victim::Target, ActConfirmed, 1, Expected::Unchanged),
    Row::new(Victim::Target, PromotionAsked, 2, Expected::Unchanged),
    Row::new(Victim::Target, PromotionAnswered, 3, Expected::Unchanged),
    Row::new(Victim::Target, PromotionValidated, 2, Expected::Unchanged),
    Row::new(Victim::Target, VoteOwn, 1, Expected::Unchanged),
];

/// A voter is killed when asked whether it would vote.
const PROMISES: &[Row] = &[
    Row::new(Victim::Third, PromiseAsked, 1, Expected::Unchanged),
    Row::new(Victim::Third, PromiseAsked, 2, Expected::Unchanged),
];

/// From the first vote on, until the epoch is committed.
const DURING: &[Row] = &[
    Row::new(Victim::Target, VoteOwnDurable, 1, Expected::Old),
    Row::new(Victim::Third, VoteGiven, 1, Expected::Either),
    Row::new(Victim::Third, VoteGivenDurable, 1, Expected::Either),
    Row::new(Victim::Target, EpochOpening, 1, Expected::Either),
    Row::new(Victim::Target, EpochAppended, 1, Expected::Either),
    Row::new(Victim::Target, EpochDurable, 1, Expected::Either),
    Row::new(Victim::Third, EpochCopied, 1, Expected::Either),
];

/// After the epoch is committed.
const AFTER: &[Row] = &[
    Row::new(Victim::Target, EpochCommitted, 1, Expected::New),
    Row::new(Victim::Third, EpochLearned, 1, Expected::New),
    Row::new(Victim::Target, PromotionSucceeded, 1, Expected::New),
    Row::new(Victim::Target, ActEnded, 1, Expected::New),
];

/// During a handover.
const HANDING: &[Row] = &[
    Row::new(Victim::Target, HandoverExpected, 1, Expected::Unchanged),
    Row::new(Victim::Primary, HandoverAnnounced, 1, Expected::Old),
    Row::new(Victim::Primary, HandoverDrained, 1, Expected::Old),
    Row::new(Victim::Primary, HandoverCaughtUp, 1, Expected::Old),
    Row::new(Victim::Target, HandoverTaking, 1, Expected::Unchanged),
    Row::new(Victim::Primary, HandoverAsked, 1, Expected::Either),
    Row::new(Victim::Target, VoteOwn, 1, Expected::Unchanged),
    Row::new(Victim::Third, VoteGivenDurable, 1, Expected::Either),
    Row::new(Victim::Primary, VoteGivenDurable, 1, Expected::Either),
    Row::new(Victim::Target, EpochDurable, 1, Expected::Either),
    Row::new(Victim::Primary, HandoverTaken, 1, Expected::New),
];

/// Handover failpoints whose result may differ under automatic failover.
const HANDING_ELECTED: &[Row] = &[
    Row::new(Victim::Primary, HandoverAnnounced, 1, Expected::Either),
    Row::new(Victim::Primary, HandoverCaughtUp, 1, Expected::Either),
    Row::new(Victim::Primary, HandoverAsked, 1, Expected::Either),
    Row::new(Victim::Target, VoteOwnDurable, 1, Expected::Either),
    Row::new(Victim::Target, EpochDurable, 1, Expected::Either),
];

/// An automatic election: the leader is killed, and so is the first member to reach the failpoint.
const ELECTING: &[Row] = &[
    Row::new(Victim::Any, VoteOwn, 1, Expected::Either),
    Row::new(Victim::Any, VoteOwnDurable, 1, Expected::Either),
    Row::new(Victim::Any, VoteGivenDurable, 1, Expected::Either),
    Row::new(Victim::Any, EpochOpening, 1, Expected::Either),
    Row::new(Victim::Any, EpochAppended, 1, Expected::Either),
    Row::new(Victim::Any, EpochDurable, 1, Expected::Either),
    Row::new(Victim::Any, EpochCopied, 1, Expected::Either),
    Row::new(Victim::Any, EpochCommitted, 1, Expected::Either),
];

#[test]
fn fm_p2_every_boundary_is_covered() {
    let rows = [BEFORE, PROMISES, DURING, AFTER, HANDING, ELECTING].concat();
    // Covered elsewhere: joins in `joining`, webhooks in `webhooks`, repairs in `log_corruption`, master keys
    // in `single_host::secrets`, certificates in `runbooks`, and writes, guarded requests, the CLI and
    // placement in `request_failures` and `scheduler`.
    let covered_elsewhere = ["write.", "act.explained", "act.judged", "act.done", "call.", "placement."];
    let elsewhere = |at: &Failpoint| {
        [MemberAdmitted, WebhookArrived, KeyWrapped, ChallengeOffered, CertificateReceived].contains(at)
            || REPAIR.contains(at)
            || covered_elsewhere.iter().any(|name| at.name().starts_with(name))
    };
    for boundary in Failpoint::ALL.iter().filter(|at| !elsewhere(at)) {
        assert!(
            rows.iter().any(|row| row.boundary == *boundary),
            "no member is killed at {}",
            boundary.name()
        );
    }
}

/// A promotion or handover: its reason, expected result and actual result.
struct Act {
    why: String,
    expected: Expected,
    response: Result<ApiResponse, TransportError>,
    moved: bool,
}

/// A cluster under leader changes, and the outcomes that clients got.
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

    /// A member's current epoch and term.
    fn authority(&self, at: usize) -> (u64, u64) {
        let status = self.cluster.status(at).expect("a status");
        let number = |name: &str| status[name].as_u64().expect("a number");
        (number("epoch"), number("term"))
    }

    /// Waits until a write through each member is executed.
    fn writable(&mut self) {
        self.ledger.0.extend(wait_writable(&self.cluster, &ALL).0);
    }

    /// Explains an action and returns its confirmation. Retries while a lost primary still counts as alive.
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

    /// Confirms an action in a background thread.
    fn confirm(&self, request: Confirmation) -> JoinHandle<Result<ApiResponse, TransportError>> {
        let host = self.cluster.host(request.at).clone();
        let token = self.cluster.token().to_owned();
        std::thread::spawn(move || {
            let headers = [("holdfast-confirm", request.token.as_str())];
            let call = Call::post(&request.path, &headers, &request.body);
            let response = http_client::call_as(&host, &token, &call, REQUEST_TIMEOUT);
            eprintln!("response: {:?}", response.as_ref().map(|answer| answer.body.to_string()));
            response
        })
    }

    /// Promotes the next member while the primary is partitioned, and kills a member at the failpoint.
    fn promotion(&mut self, Row { who, boundary, times, expected }: Row) {
        let old = self.primary;
        let target = (self.primary + 1) % 3;
        let third = (self.primary + 2) % 3;
        let victim = if who == Victim::Target { target } else { third };
        let why = format!("{} of {}, {}", boundary.name(), NAMES[victim], self.acts.len());
        eprintln!("{} is promoted: {why}", NAMES[target]);
        self.cluster.wait_replicated();
        let before = self.authority(old);
        self.cluster.host(old).cut(Direction::Both);
        let request = self.explained(target, "promote", target, &why);
        self.cluster.arm(victim, boundary, times);
        let response = self.confirm(request);
        self.cluster.wait_killed(victim, boundary);
        if expected == Expected::New {
            // Restart all members at once, twice: a committed promotion must survive.
            self.cluster.kill_all(&others(victim));
            self.cluster.host(old).heal();
            self.cluster.start_all(&ALL);
            self.cluster.kill_all(&ALL);
            self.cluster.start_all(&ALL);
        } else {
            // Restart a voter while the candidate still polls; restart the candidate only after healing.
            if victim == target {
                self.cluster.host(old).heal();
            }
            self.cluster.start(victim);
            if expected == Expected::Unchanged {
                self.cluster.host(old).heal();
            }
        }
        let response = response.join().expect("it does not panic");
        self.cluster.host(old).heal();
        self.check_outcome(Act { why, expected, response, moved: false }, old, target, before);
    }

    /// Hands over to the next member under load, and kills a member at the failpoint.
    fn handover(&mut self, Row { who, boundary, times, expected }: Row) {
        let old = self.primary;
        let target = (self.primary + 1) % 3;
        let third = (self.primary + 2) % 3;
        let victim = match who {
            Victim::Target => target,
            Victim::Primary => old,
            Victim::Third | Victim::Any => third,
        };
        let why = format!("{} of {}, {}", boundary.name(), NAMES[victim], self.acts.len());
        eprintln!("{} hands over to {}: {why}", NAMES[old], NAMES[target]);
        self.cluster.wait_replicated();
        let before = self.authority(old);
        // Send requests through a member that survives.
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
        self.check_outcome(Act { why, expected, response, moved: false }, old, target, before);
    }

    /// Pauses the primary during a handover, and resumes it after another member is elected.
    fn handover_with_paused_primary(&mut self) {
        let old = self.primary;
        let target = (self.primary + 1) % 3;
        let third = (self.primary + 2) % 3;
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
        self.check_outcome(
            Act { why, expected: Expected::Either, response, moved: false },
            old,
            target,
            before,
        );
    }

    /// Kills the leader, then the first member that reaches a failpoint of the election.
    fn election(&mut self, Row { boundary, times, .. }: Row) {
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
        self.primary = self.sole_leader();
        self.writable();
    }

    /// Waits for a leader and asserts that there is no second one.
    fn sole_leader(&self) -> usize {
        let next = self.cluster.wait_leader(&ALL);
        let leaders = ALL.iter().filter(|at| self.cluster.leads(**at)).count();
        assert!(leaders <= 1, "one authority");
        next
    }

    /// Asserts that there is one leader, that it is an allowed one, and that every member accepts writes.
    fn check_outcome(&mut self, act: Act, old: usize, target: usize, before: (u64, u64)) {
        let next = self.sole_leader();
        self.writable();
        let allowed = match act.expected {
            Expected::Unchanged | Expected::Old => next == old,
            Expected::Either => next == old || next == target,
            Expected::New => next == target,
        };
        let Act { why, expected, response, .. } = &act;
        assert!(
            allowed || self.elects(),
            "{why}: {} leads after {}, and must be {expected:?}",
            NAMES[next],
            NAMES[old]
        );
        if *expected == Expected::Unchanged && next == old && !self.elects() {
            assert_eq!(self.authority(old), before, "{why}: epoch and term are unchanged");
        }
        let succeeded = response.as_ref().is_ok_and(|answer| answer.status == 200);
        assert!(!succeeded || next == target || self.elects(), "{why}: it reported success: {response:?}");
        self.primary = next;
        self.acts.push(Act { moved: next == target, ..act });
    }

    /// Whether failover is automatic.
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
            assert_eq!(epochs, &opened[0], "{} differs from the first member", NAMES[at]);
        }
        let numbers: Vec<u64> = opened[0].iter().map(|(epoch, _)| *epoch).collect();
        assert_eq!(numbers, (1..=numbers.len() as u64).collect::<Vec<_>>(), "one entry opens each epoch");
        for Act { why, expected, response, moved } in &self.acts {
            let opened = opened[0].iter().filter(|(_, reason)| reason.contains(why)).count();
            let outcome = match response {
                Ok(answer) if answer.status == 200 => "executed",
                Ok(answer) => answer.body["outcome"].as_str().unwrap_or("unknown"),
                Err(_) => "unknown",
            };
            eprintln!("{why}: {expected:?}, {outcome}, {opened} epochs");
            assert!(opened <= 1, "{why}: {opened} epochs of one act");
            let truth = if opened == 1 { "executed" } else { "not_executed" };
            // A candidate killed after voting for itself may win after its restart. It then leads as
            // requested, but its epoch lacks the reason.
            let led_after_all = elects && *moved && outcome == "executed";
            assert!(
                outcome == truth || outcome == "unknown" || led_after_all,
                "{why}: reported as {outcome}: {response:?}"
            );
            if !elects {
                // A winner killed before opening its epoch campaigns again by itself, without the reason.
                assert!(
                    if *moved { opened == 1 || *expected == Expected::Either } else { opened == 0 },
                    "{why}"
                );
                let sure = match expected {
                    Expected::Unchanged | Expected::Old => Some(0),
                    Expected::Either => None,
                    Expected::New => Some(1),
                };
                assert!(sure.is_none_or(|sure| sure == opened), "{why}: {opened} epochs");
            }
        }
    }
}

/// The request that confirms an action.
struct Confirmation {
    at: usize,
    path: String,
    body: Value,
    token: String,
}

/// The epochs in a member's log, each with the reason it was opened for.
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
    trial.handover_with_paused_primary();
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

/// The result of each attempt with this reason, from a member's audit journal.
fn journal(cluster: &Cluster, at: usize, why: &str) -> Vec<String> {
    let mut ended = Vec::new();
    holdfast_server::Journal::read(&RealDisk, cluster.data(at), |entry| {
        if serde_json::to_string(&entry.request).expect("plain data").contains(why) {
            ended.push(entry.ended.as_str().to_owned());
        }
    })
    .expect("an intact journal");
    ended
}

#[test]
fn fm_o3_promotion_survives_disconnect_and_uses_reason_once() {
    let mut trial = Trial::of(Cluster::with_manual_failover());
    trial.cluster.wait_replicated();
    trial.cluster.host(0).cut(Direction::Both);
    let why = "the client does not wait";
    let request = trial.explained(1, "promote", 1, why);
    // Pause the server mid-promotion; the client disconnects before it resumes.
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
    wait_for("the action to be recorded as executed", TIMEOUT, || {
        journal(&trial.cluster, 1, why).contains(&"executed".to_owned()).then_some(())
    })
    .unwrap_or_else(|error| panic!("{error}: {:?}", journal(&trial.cluster, 1, why)));
    assert_eq!(trial.cluster.wait_leader(&[1, 2]), 1);
    trial.cluster.host(0).heal();
    trial.writable();
    // The next epoch that this process opens is automatic and must not reuse the reason.
    trial.cluster.kill_all(&[0, 2]);
    trial.cluster.start(2);
    trial.cluster.start(0);
    trial.writable();
    let response = Err(TransportError::Unknown("the client hung up".into()));
    trial.acts.push(Act { why: why.to_owned(), expected: Expected::New, response, moved: true });
    trial.verify();
}
