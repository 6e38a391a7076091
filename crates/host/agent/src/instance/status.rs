//! The status of running instances, which is reported with the lease.

use crate::runtime::{Usage, bind_mounts::Bind};
use holdfast_agent_host::cgroup::MemoryNeed;
use holdfast_types::{
    ByteSize, EnvId, HostPattern, InstanceNote, InstanceUsage, Name, NoteKind,
    layer::{DataPath, listed},
    limits,
    plan::InstanceSpec,
    web_port::WrongPort,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// Processes for which an agent remembers an unclean last stop.
const UNCLEAN_STOPS_MAX: usize = 1024;
/// How long a process that was killed for memory makes its environment degraded.
const OOM_KILL_RECENT: Duration = Duration::from_secs(3600);
/// An instance that has used less processor time than this since its last measurement is idle. It cannot have touched
/// more than a few megabytes in that time.
const IDLE_CPU_TIME: Duration = Duration::from_millis(5);
/// The measurement of an idle instance is repeated when it is older than this.
const IDLE_USAGE_AGE_MAX: Duration = Duration::from_secs(10);

/// The status of one instance, shared by its supervisor and the lease.
#[derive(Debug, Default)]
pub(crate) struct InstanceStatus {
    pub(crate) is_running: bool,
    /// The adopted volumes of its running container.
    pub(crate) adopted_dirs: Vec<Bind>,
    /// Processes that the kernel killed at the memory limit while the instance went on.
    pub(crate) oom_kills: u64,
    /// Until when the last of them is recent. After a restart of the agent, all count as new.
    oom_recent_until: Option<Instant>,
    /// How many of them were killed before the cap was last raised.
    oom_kills_at_lower_cap: u64,
    /// Whether one of them was killed since the last measurement.
    has_new_oom_kill: bool,
    /// Notes about how it was started.
    pub(crate) notes: Vec<String>,
    /// Routes that cannot work with the protocol of the app.
    pub(crate) wrong_routes: Vec<InstanceNote>,
    /// Where the app listens instead of the port of its route. It outlasts a restart, until that port opens.
    pub(crate) wrong_port: Option<WrongPort>,
    /// Other hosts that the certificates at the ports of its TLS routes are for.
    pub(crate) certified: BTreeSet<HostPattern>,
    /// Why it is not ready yet, while it wakes.
    pub(crate) not_awake: Option<String>,
    /// The data that it has outside of volumes, while the log cannot record that.
    pub(crate) unrecorded_data: Vec<DataPath>,
    /// Its runs and starts that have failed in a row.
    pub(crate) failures: u32,
    /// What it uses, and when that was measured.
    pub(crate) usage: Option<(InstanceUsage, Instant)>,
    /// The high-water mark of its memory at the last look.
    high_water_mark: ByteSize,
}

impl InstanceStatus {
    /// Forgets what was true only of the run that has ended.
    pub(crate) fn end_run(&mut self) {
        *self = Self { wrong_port: self.wrong_port, failures: self.failures, ..Self::default() };
    }

    /// Takes over the counters of an instance that an earlier agent has started.
    pub(crate) fn adopt(&mut self, usage: &Usage) {
        self.update_oom_kills(usage.oom_kills);
        if usage.oom_kills == 0 {
            self.high_water_mark = usage.need.high_water_mark;
        } else if usage.need.high_water_mark > ByteSize::default() {
            // No agent may have seen the kills, and the cap may have been raised since. The first measurement takes the
            // kernel's mark as a spike. A microVM has no such mark, and its cap never changes.
            self.has_new_oom_kill = false;
        }
    }

    /// Records a measurement. The first one has no rate of CPU.
    pub(crate) fn update_usage(&mut self, usage: Usage, memory_limit: ByteSize, now: Instant) {
        if self.usage.is_some_and(|(last, _)| memory_limit.bytes() > last.memory_limit_bytes) {
            self.oom_kills_at_lower_cap = usage.oom_kills;
        }

        let cpu_ms = usage.cpu_time.as_millis() as u64;
        let cpu_millicores = match self.usage {
            Some((last, measured_at)) => {
                let elapsed_ms = ((now - measured_at).as_millis() as u64).max(1);
                cpu_ms.saturating_sub(last.cpu_ms) * 1000 / elapsed_ms
            }
            None => 0,
        };

        let usage = InstanceUsage {
            memory_bytes: usage.memory.bytes(),
            memory_needed_bytes: usage.need.needed.bytes(),
            memory_peak_bytes: self.update_peak(usage.need, memory_limit),
            memory_limit_bytes: memory_limit.bytes(),
            cpu_millicores,
            cpu_ms,
            received_bytes: usage.received.bytes(),
            sent_bytes: usage.sent.bytes(),
            scratch_bytes: usage.scratch.bytes(),
        };
        self.usage = Some((usage, now));
    }

    /// Returns the most that the instance has needed so far, in bytes. The kernel's mark shows a spike between two measurements,
    /// but includes caches. So it counts only when it has just risen, and the caches are still about those of that moment.
    /// A process is killed for memory only when the instance needs its whole limit.
    fn update_peak(&mut self, need: MemoryNeed, limit: ByteSize) -> u64 {
        let MemoryNeed { needed, cached, high_water_mark } = need;
        let has_risen = high_water_mark > self.high_water_mark;
        self.high_water_mark = high_water_mark;

        let spike = if std::mem::take(&mut self.has_new_oom_kill) {
            limit.bytes()
        } else if has_risen {
            high_water_mark.bytes().saturating_sub(cached.bytes())
        } else {
            0
        };
        self.usage.map_or(0, |(last, _)| last.memory_peak_bytes).max(needed.bytes()).max(spike)
    }

    /// Whether the last measurement still describes the instance, because it was idle then and has been since.
    pub(crate) fn is_usage_current(&self, cpu_time: impl FnOnce() -> Duration, now: Instant) -> bool {
        self.usage.is_some_and(|(last, at)| {
            // The time is zero on a host that does not count it.
            last.cpu_ms > 0
                && last.cpu_millicores <= 1
                && now - at < IDLE_USAGE_AGE_MAX
                && cpu_time() < Duration::from_millis(last.cpu_ms) + IDLE_CPU_TIME
        })
    }

    /// Updates the number of out-of-memory kills. Returns how many are new.
    pub(crate) fn update_oom_kills(&mut self, count: u64) -> u64 {
        let new = count.saturating_sub(self.oom_kills);
        self.oom_kills += new;
        if new > 0 {
            self.has_new_oom_kill = true;
            self.oom_recent_until = Some(Instant::now() + OOM_KILL_RECENT);
        }
        new
    }

    /// Notes for users. `unclean_stop`: how the previous instance was stopped.
    pub(crate) fn notes(&self, unclean_stop: Option<String>) -> Vec<InstanceNote> {
        let is_recent = self.oom_recent_until.is_some_and(|until| Instant::now() < until);
        let (kind, what) = if self.oom_kills <= self.oom_kills_at_lower_cap {
            (NoteKind::Info, "killed before its memory cap was raised")
        } else if is_recent {
            (NoteKind::WorkersKilled, "killed at its memory cap; the instance survived")
        } else {
            (NoteKind::Info, "killed at its memory cap, over an hour ago")
        };

        let mut notes = Vec::from_iter(self.wrong_port.map(InstanceNote::of_wrong_port));
        match self.oom_kills {
            0 => {}
            1 => notes.push(InstanceNote::new(kind, format!("1 process was {what}"))),
            count => notes.push(InstanceNote::new(kind, format!("{count} processes were {what}"))),
        }
        notes.extend_from_slice(&self.wrong_routes);
        if !self.unrecorded_data.is_empty() {
            let text = format!(
                "it has data outside a volume, in {}, which can be adopted after: holdfast upgrade finalise",
                listed(&self.unrecorded_data)
            );
            let data = self.unrecorded_data.clone();
            notes.push(InstanceNote { data, ..InstanceNote::new(NoteKind::LostAtRestart, text) });
        }
        if let Some(text) = unclean_stop {
            notes.push(InstanceNote::info(format!("the previous instance {text}")));
        }
        notes.extend(self.notes.iter().cloned().map(InstanceNote::info));

        notes.truncate(limits::INSTANCE_NOTES);
        notes
    }
}

/// Processes whose last instance did not stop cleanly, with the problem. Kept in memory only.
#[derive(Debug, Default)]
pub(crate) struct UncleanStops(Mutex<BTreeMap<(EnvId, Name), String>>);

impl UncleanStops {
    /// Records how an instance stopped; `None`: cleanly.
    pub(crate) fn note(&self, spec: &InstanceSpec, problem: Option<String>) {
        let key = (spec.env_id, spec.process.clone());
        let mut all = self.0.lock();
        all.remove(&key);
        if let Some(problem) = problem
            && all.len() < UNCLEAN_STOPS_MAX
        {
            all.insert(key, problem);
        }
    }

    /// How the last instance of the same process stopped, if not cleanly.
    pub(crate) fn note_for(&self, spec: &InstanceSpec) -> Option<String> {
        self.0.lock().get(&(spec.env_id, spec.process.clone())).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn killed_workers_are_counted_once_and_shown_while_it_runs() {
        let mut status = InstanceStatus { notes: vec!["a note".into()], ..InstanceStatus::default() };
        assert_eq!(
            (status.update_oom_kills(2), status.update_oom_kills(2), status.update_oom_kills(3)),
            (2, 0, 1)
        );
        let notes = status.notes(Some("was slow".into()));
        let killed = "3 processes were killed at its memory cap; the instance survived";
        assert_eq!(notes[0], InstanceNote::new(NoteKind::WorkersKilled, killed));
        assert_eq!(notes[1..], ["the previous instance was slow", "a note"].map(InstanceNote::info));
        status.oom_recent_until = Some(Instant::now());
        assert_eq!(status.notes(None)[0].kind, NoteKind::Info);
    }

    #[test]
    fn raising_the_cap_ends_the_symptom_until_the_next_kill() {
        let mut status = InstanceStatus::default();
        status.update_oom_kills(3);
        for (mib, kind) in [(64, NoteKind::WorkersKilled), (128, NoteKind::Info)] {
            let usage = Usage { oom_kills: 3, ..Usage::default() };
            status.update_usage(usage, ByteSize::from_mib(mib), Instant::now());
            assert_eq!(status.notes(None)[0].kind, kind);
        }

        status.update_oom_kills(4);
        assert_eq!(status.notes(None)[0].kind, NoteKind::WorkersKilled);
    }

    #[test]
    fn peak_has_spikes_between_measurements_and_no_caches() {
        let mut status = InstanceStatus::default();
        let mut peak_mib = |mib: [u64; 3]| {
            let [needed, cached, high_water_mark] = mib.map(ByteSize::from_mib);
            let usage = Usage { need: MemoryNeed { needed, cached, high_water_mark }, ..Usage::default() };
            status.update_usage(usage, ByteSize::from_mib(512), Instant::now());
            status.usage.expect("it is measured").0.memory_peak_bytes >> 20
        };
        assert_eq!(peak_mib([10, 100, 110]), 10);
        assert_eq!(peak_mib([10, 20, 110]), 10, "the kernel has dropped caches");
        assert_eq!(peak_mib([10, 20, 180]), 160);
        assert_eq!(peak_mib([10, 20, 180]), 160);
    }

    /// The peak after a measurement of 4 MiB without caches, under a cap. Sizes are in MiB.
    fn peak_after_measurement(status: &mut InstanceStatus, high_water_mark: u64, cap: u64) -> u64 {
        let [needed, high_water_mark] = [4, high_water_mark].map(ByteSize::from_mib);
        let need = MemoryNeed { needed, high_water_mark, ..MemoryNeed::default() };
        status.update_usage(Usage { need, ..Usage::default() }, ByteSize::from_mib(cap), Instant::now());
        status.usage.expect("it is measured").0.memory_peak_bytes >> 20
    }

    #[test]
    fn killed_worker_makes_the_cap_the_peak() {
        // A microVM has no high-water mark.
        let mut status = InstanceStatus::default();
        assert_eq!(peak_after_measurement(&mut status, 0, 512), 4);
        status.update_oom_kills(1);
        assert_eq!(peak_after_measurement(&mut status, 0, 512), 512);
        assert_eq!(peak_after_measurement(&mut status, 0, 2048), 512, "a higher cap was not reached");
    }

    #[test]
    fn peak_of_a_killed_worker_survives_a_restart_of_the_agent() {
        for (oom_kills, mark, cap, peak) in [(1, 512, 2048, 512), (1, 0, 512, 512), (0, 512, 512, 4)] {
            let need = MemoryNeed { high_water_mark: ByteSize::from_mib(mark), ..MemoryNeed::default() };
            let mut status = InstanceStatus::default();
            status.adopt(&Usage { need, oom_kills, ..Usage::default() });
            assert_eq!(
                peak_after_measurement(&mut status, mark, cap),
                peak,
                "{oom_kills} kills, mark {mark}"
            );
        }
    }

    #[test]
    fn cpu_rate_is_between_the_last_two_measurements() {
        let mut status = InstanceStatus::default();
        let began = Instant::now();
        let mut rate = |cpu_seconds, at| {
            let usage = Usage { cpu_time: std::time::Duration::from_secs(cpu_seconds), ..Usage::default() };
            status.update_usage(usage, ByteSize::from_mib(1), began + std::time::Duration::from_secs(at));
            status.usage.expect("measured").0.cpu_millicores
        };
        assert_eq!([rate(100, 0), rate(106, 4), rate(107, 8)], [0, 1500, 250]);
    }

    #[test]
    fn unclean_stop_is_kept_until_next_timely_stop() {
        let stops = UncleanStops::default();
        let spec = crate::fixtures::spec(1);
        stops.note(&spec, Some("was slow".into()));
        assert_eq!(stops.note_for(&spec).as_deref(), Some("was slow"));
        stops.note(&spec, None);
        assert_eq!(stops.note_for(&spec), None);
    }

    #[test]
    fn only_idle_instances_are_measured_less_often() {
        let measurements = |cpu_per_round: Duration| {
            let mut status = InstanceStatus::default();
            let began = Instant::now();
            let mut count = 0;
            for round in 1..=30 {
                let now = began + Duration::from_secs(4) * round;
                let cpu_time = cpu_per_round * round;
                if !status.is_usage_current(|| cpu_time, now) {
                    status.update_usage(Usage { cpu_time, ..Usage::default() }, ByteSize::from_mib(32), now);
                    count += 1;
                }
            }
            count
        };
        assert_eq!([Duration::from_millis(1), IDLE_CPU_TIME].map(measurements), [10, 30]);
    }
}
