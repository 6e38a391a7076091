//! The requests of one instance in the last minute, in memory of a fixed size.

use holdfast_types::answers::{ANSWER_WINDOW, HttpOutcome, RequestCounts};
use std::{collections::VecDeque, net::IpAddr};

/// The time that one bucket covers.
const BUCKET_MS: u64 = 5000;
const MINUTE_BUCKETS: u64 = ANSWER_WINDOW.as_ms() / BUCKET_MS;
/// The buckets of the short window. The newest one is not full yet.
const RECENT_BUCKETS: u64 = 5;
/// Clients are counted in this many groups, so that no address is kept. Two clients in one group count as one.
const CLIENT_GROUPS: usize = 32;
/// The groups with the most failures that do not count as widespread.
const IGNORED_GROUPS: usize = 2;
/// The largest lead of the most common failure. It is small, so that the vote follows a change soon.
const VOTE_LEAD_MAX: u8 = 16;

/// What has become of a visitor's request.
#[derive(Clone, Copy, Debug)]
pub enum Visit {
    Answered,
    /// The app has answered that the request is at fault, as with 404.
    Rejected,
    Failed,
    /// The request of this client has failed on a path that has worked lately.
    Regressed(IpAddr),
    /// The visitor has left before the response.
    Abandoned,
}

/// The requests in some span of time.
#[derive(Debug, Default)]
pub struct Bucket {
    total: u32,
    failed: u32,
    rejected: u32,
    /// These are not part of `total`.
    pub abandoned: u32,
    /// The failures on paths that have worked, for each group of clients. It is empty until there is one.
    regressed: Vec<u32>,
}

impl Bucket {
    pub fn add(&mut self, visit: Visit) {
        match visit {
            Visit::Abandoned => {
                self.abandoned = self.abandoned.saturating_add(1);
                return;
            }
            Visit::Answered => {}
            Visit::Rejected => self.rejected = self.rejected.saturating_add(1),
            Visit::Failed => self.failed = self.failed.saturating_add(1),
            Visit::Regressed(client) => {
                self.failed = self.failed.saturating_add(1);
                self.add_regressed(group_of(client), 1);
            }
        }
        self.total = self.total.saturating_add(1);
    }

    pub fn counts(&self) -> RequestCounts {
        let mut regressed = self.regressed.clone();
        regressed.sort_unstable();
        let widespread = regressed.into_iter().rev().skip(IGNORED_GROUPS).fold(0, u32::saturating_add);
        RequestCounts { total: self.total, failed: self.failed, widespread, rejected: self.rejected }
    }

    fn add_regressed(&mut self, group: usize, count: u32) {
        self.regressed.resize(CLIENT_GROUPS, 0);
        self.regressed[group] = self.regressed[group].saturating_add(count);
    }

    fn merge(&mut self, other: &Self) {
        self.total = self.total.saturating_add(other.total);
        self.failed = self.failed.saturating_add(other.failed);
        self.rejected = self.rejected.saturating_add(other.rejected);
        self.abandoned = self.abandoned.saturating_add(other.abandoned);
        for (group, count) in other.regressed.iter().enumerate() {
            self.add_regressed(group, *count);
        }
    }
}

/// The group of a client. All addresses of an IPv6 /64 are in one group, and neighbouring networks are in different ones.
fn group_of(client: IpAddr) -> usize {
    let sum: usize = match client.to_canonical() {
        IpAddr::V4(address) => address.octets().into_iter().map(usize::from).sum(),
        IpAddr::V6(address) => address.octets().into_iter().take(8).map(usize::from).sum(),
    };
    sum % CLIENT_GROUPS
}

#[derive(Debug, Default)]
pub struct Window {
    /// The buckets that have requests, each with its number, the oldest first.
    buckets: VecDeque<(u64, Bucket)>,
    /// How most of the last failures ended.
    pub common_failure: Option<HttpOutcome>,
    vote_lead: u8,
}

impl Window {
    pub fn add(&mut self, visit: Visit, now_ms: u64) {
        let number = now_ms / BUCKET_MS;
        if self.buckets.back().is_none_or(|(newest, _)| *newest < number) {
            self.buckets.retain(|(older, _)| older + MINUTE_BUCKETS > number);
            self.buckets.push_back((number, Bucket::default()));
        }
        let (_, bucket) = self.buckets.back_mut().expect("a bucket was added above");
        bucket.add(visit);
    }

    /// Counts a failure in the majority vote of Boyer and Moore.
    pub fn vote(&mut self, failure: HttpOutcome) {
        if self.vote_lead == 0 {
            self.common_failure = Some(failure);
        }
        if self.common_failure == Some(failure) {
            self.vote_lead = VOTE_LEAD_MAX.min(self.vote_lead + 1);
        } else {
            self.vote_lead -= 1;
        }
    }

    pub fn is_empty(&self, now_ms: u64) -> bool {
        self.last(MINUTE_BUCKETS, now_ms).next().is_none()
    }

    pub fn has_failures(&self, now_ms: u64) -> bool {
        self.last(MINUTE_BUCKETS, now_ms).any(|bucket| bucket.failed > 0)
    }

    pub fn minute(&self, now_ms: u64) -> Bucket {
        self.sum(MINUTE_BUCKETS, now_ms)
    }

    pub fn recent(&self, now_ms: u64) -> Bucket {
        self.sum(RECENT_BUCKETS, now_ms)
    }

    fn sum(&self, count: u64, now_ms: u64) -> Bucket {
        let mut sum = Bucket::default();
        for bucket in self.last(count, now_ms) {
            sum.merge(bucket);
        }
        sum
    }

    fn last(&self, count: u64, now_ms: u64) -> impl Iterator<Item = &Bucket> {
        let newest = now_ms / BUCKET_MS;
        self.buckets.iter().filter(move |(number, _)| number + count > newest).map(|(_, bucket)| bucket)
    }
}
