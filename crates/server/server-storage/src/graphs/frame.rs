//! Frames: all series of the cluster during one step, and how they are combined.

use holdfast_types::{InstanceId, Name, RouteId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A frame with more rows loses some of the environments that have the most.
const ROWS_MAX: usize = 20_000;
/// Rows that an environment keeps whatever others do.
const SHARE_MIN: usize = 32;

/// The rows of one step.
pub type Frame = BTreeMap<Key, Row>;

/// Names a series. Ids are never used again, so a new app has nothing of a deleted one with its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    /// The id of its environment; for a host, of its node.
    pub owner: u128,
    pub series: Series,
}

/// What a row is about. An environment over its share loses the last ones first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Series {
    /// Peaks: used and all memory. Sums: used and all millicores.
    Host,
    /// All instances of a process or task, added up.
    Process(Name),
    /// First peak: the most memory that one replica of a process needs, without caches. Caps are fitted to it.
    Need(Name),
    /// Sums, in thousandths per second: requests, errors, then each bucket of latency.
    Route(RouteId),
    /// Peaks: used bytes, and the most that files can take.
    Volume(VolumeId),
    /// Peaks: memory and its cap. Sums: millicores.
    Instance(InstanceId),
}

/// One series during one step. [`Series`] says what its numbers are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The samples that it is made of.
    pub samples: u64,
    /// The highest values of them.
    pub peaks: [u64; 2],
    /// The sums of their values. Zeros at the end may be missing.
    pub sums: Vec<u64>,
}

impl Row {
    /// One sample.
    pub fn new(peaks: [u64; 2], sums: Vec<u64>) -> Self {
        Self { samples: 1, peaks, sums }
    }

    /// Takes in the same series at another time.
    pub fn merge(&mut self, other: &Self) {
        self.samples = self.samples.saturating_add(other.samples);
        self.peaks = [self.peaks[0].max(other.peaks[0]), self.peaks[1].max(other.peaks[1])];
        self.add_sums(other, 1);
    }

    /// Adds another part of the same sample, whose sums are divided by `weight`.
    pub fn add(&mut self, other: &Self, weight: u64) {
        self.samples = 1;
        self.peaks = [0_usize, 1].map(|index| self.peaks[index].saturating_add(other.peaks[index]));
        self.add_sums(other, weight);
    }

    fn add_sums(&mut self, other: &Self, weight: u64) {
        let length = other.sums.iter().rposition(|sum| *sum > 0).map_or(0, |last| last + 1);
        self.sums.resize(length.max(self.sums.len()), 0);
        for (own, other) in self.sums.iter_mut().zip(&other.sums) {
            *own = own.saturating_add(other / weight.max(1));
        }
    }

    /// The average of one of its sums, in whole cores or events per second.
    pub fn mean(&self, index: usize) -> f64 {
        self.sums.get(index).map_or(0.0, |sum| *sum as f64 / 1000.0 / self.samples.max(1) as f64)
    }
}

/// Adds a part of a sample to a frame; see [`Row::add`]. The needs of replicas do not add up, since each has its own cap.
pub(super) fn add(frame: &mut Frame, key: Key, part: &Row, weight: u64) {
    let is_need = matches!(key.series, Series::Need(_));
    let row = frame.entry(key).or_default();
    if is_need {
        *row = Row::new(row.peaks.max(part.peaks), Vec::new());
    } else {
        row.add(part, weight);
    }
}

/// Lowers the share of each environment until the frame is small enough.
pub(super) fn limit(frame: &mut Frame) {
    let mut share = ROWS_MAX;
    while frame.len() > ROWS_MAX && share > SHARE_MIN {
        share = (share * 3 / 4).max(SHARE_MIN);
        let mut owner = 0;
        let mut count = 0;
        frame.retain(|key, _| {
            count = if std::mem::replace(&mut owner, key.owner) == key.owner { count + 1 } else { 1 };
            count <= share
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_environment_evicts_only_its_own_instances() {
        let instance = |owner, id| Key { owner, series: Series::Instance(InstanceId::from_u128(id)) };
        let process = Key { owner: 1, series: Series::Process("web".parse().expect("a name")) };
        let keys = (0..ROWS_MAX as u128).map(|id| instance(1, id)).chain((0..500).map(|id| instance(2, id)));
        let mut frame: Frame = keys.chain([process.clone()]).map(|key| (key, Row::default())).collect();
        limit(&mut frame);
        assert!(frame.len() <= ROWS_MAX && frame.contains_key(&process));
        assert_eq!(frame.keys().filter(|key| key.owner == 2).count(), 500);
    }
}
