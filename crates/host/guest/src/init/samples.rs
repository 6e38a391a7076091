//! The guest's connection to the shim: samples go out; signals, the time and the limit of the scratch disk come in.

use super::{APP_GROUP, Guest, layer};
use crate::{
    check, lock,
    protocol::{self, Reply, Request, SAMPLE_ITEMS, Sample},
    shared::{counter, programs},
};
use rustix::time::{ClockId, Timespec};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    fs::{self, File},
    io::{self, BufRead, BufReader},
    net::TcpStream,
    path::Path,
    time::{Duration, Instant, SystemTime},
};

/// The time between samples is a tenth of the app's age within these bounds, so that its ports are noticed soon.
const INTERVAL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// The scratch disk is searched for data when its usage has changed, and else after so many of the longer intervals.
const SCAN_ROUNDS: usize = 50;
/// The pause after a search is at least so many times as long as the search.
const SCAN_PAUSE_FACTOR: u32 = 50;
/// A clock that is surely further from the host's is set. Otherwise it is adjusted slowly.
const STEP_SECONDS: f64 = 0.1;

impl Guest {
    /// Measures the state of the app.
    pub(super) fn sample(&self) -> Sample {
        let Some(started) = self.started.get() else { return Sample::default() };
        let pid = started.pid.as_raw_pid();
        let charged = read_app_group("memory.current").trim().parse().unwrap_or(0_u64);
        let stat = read_app_group("memory.stat");
        let memory = charged.saturating_sub(counter(&stat, "inactive_file"));
        let reclaimable = counter(&stat, "active_file") + counter(&stat, "slab_reclaimable");
        Sample {
            memory,
            needed_memory: memory.saturating_sub(reclaimable),
            oom_kills: counter(&read_app_group("memory.events"), "oom_kill"),
            scratch: self.scratch.space(),
            data: lock(&self.data).clone(),
            tcp: listeners(pid, "tcp", "0A"),
            udp: listeners(pid, "udp", "07"),
            programs: programs::of(pid).iter().map(|name| name.chars().take(64).collect()).collect(),
            survivors: Vec::new(),
            commands: lock(&self.commands).keys().cloned().collect(),
            volumes: started.volumes.iter().map(|(id, disk)| (id.clone(), disk.space())).collect(),
        }
    }

    /// Sends samples. The thread is unparked when the app has started.
    pub(super) fn send_samples(&self, to: &TcpStream) -> io::Result<Infallible> {
        loop {
            let sample = Reply::Sample(Box::new(self.sample()));
            lock(&self.unanswered).push_back(Instant::now());
            protocol::send(to, &sample)?;
            let pause = self.started.get().map_or(INTERVAL.1, |started| started.at.elapsed() / 10);
            std::thread::park_timeout(pause.clamp(INTERVAL.0, INTERVAL.1));
        }
    }

    /// Does what the shim says.
    pub(super) fn follow(&self, from: &TcpStream) -> io::Result<Infallible> {
        let mut limit = 0;
        loop {
            match super::request(from)? {
                Request::Signal(signal) => {
                    if let Some(started) = self.started.get() {
                        // SAFETY: a plain system call.
                        unsafe { libc::kill(started.pid.as_raw_pid(), signal) };
                    }
                }
                Request::Tick { now, scratch_limit } => {
                    if let Some(sent) = lock(&self.unanswered).pop_front() {
                        set_clock(now, sent.elapsed())?;
                    }
                    if limit != scratch_limit {
                        limit = scratch_limit;
                        self.scratch.set_limit(scratch_limit)?;
                    }
                }
                _ => {}
            }
        }
    }

    /// Does what may take long: grows volumes, and looks for data on the scratch disk.
    pub(super) fn keep_disks(&self) {
        let mut sizes = BTreeMap::new();
        let mut searched_usage = 0;
        let mut next_search = Instant::now();
        for round in (1..=SCAN_ROUNDS).cycle() {
            std::thread::sleep(INTERVAL.1);
            let Some(started) = self.started.get() else { continue };
            for (id, disk) in &started.volumes {
                let size = sizes.entry(id).or_default();
                *size = disk.grow(*size).unwrap_or(*size);
            }

            let usage = self.scratch.space().used;
            let began = Instant::now();
            if (usage != searched_usage || round == SCAN_ROUNDS) && began >= next_search {
                let _retried_with_the_next_search = layer::mirror(started.app);
                let data = layer::find_data(started.app);
                *lock(&self.data) = Some(data);
                searched_usage = usage;
                next_search = began + began.elapsed() * SCAN_PAUSE_FACTOR;
            }
        }
    }
}

/// Reads a file of the app's control group; empty if there is none.
fn read_app_group(file: &str) -> String {
    fs::read_to_string(Path::new(APP_GROUP).join(file)).unwrap_or_default()
}

/// Returns the start of each row with this state in the kernel's tables of sockets. Of rows with the same address, it
/// keeps the first.
fn listeners(pid: i32, table: &str, state: &str) -> Vec<String> {
    let mut rows = BTreeMap::new();
    for suffix in ["", "6"] {
        let Ok(file) = File::open(format!("/proc/{pid}/net/{table}{suffix}")) else { continue };
        for row in BufReader::new(file).lines().map_while(Result::ok).skip(1) {
            let words: Vec<&str> = row.split_ascii_whitespace().take(5).collect();
            match words[..] {
                // By port, so that the sockets of clients are the first to be left out.
                [_, local, _, row_state, _] if row_state == state => {
                    let key = local.split_once(':').map(|(ip, port)| format!("{port}{ip}"));
                    rows.entry(key).or_insert_with(|| words.join(" "));
                }
                // Listeners come first, and there may be thousands of connections.
                _ if table == "tcp" => break,
                _ => {}
            }
        }
    }
    rows.into_values().take(SAMPLE_ITEMS).collect()
}

/// Keeps the clock at the host's, as NTP does. The host had the time `host` at some moment of the last round trip.
fn set_clock(host: Duration, round_trip: Duration) -> io::Result<()> {
    let host = host + round_trip / 2;
    let own = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let offset = host.as_secs_f64() - own.as_secs_f64();
    let doubt = round_trip.as_secs_f64() / 2.0;
    if offset.abs() > doubt + STEP_SECONDS {
        let time = Timespec::try_from(host).map_err(io::Error::other)?;
        Ok(rustix::time::clock_settime(ClockId::Realtime, time)?)
    } else if offset.abs() > doubt {
        let delta =
            libc::timeval { tv_sec: 0, tv_usec: (offset.clamp(-STEP_SECONDS, STEP_SECONDS) * 1e6) as _ };
        // SAFETY: `delta` outlives the call, and nothing is returned.
        check(unsafe { libc::adjtime(&raw const delta, std::ptr::null_mut()) })
    } else {
        Ok(())
    }
}
