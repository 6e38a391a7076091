//! The memory and CPU that all programs of this machine use.

use super::capacity::meminfo_bytes;
use holdfast_api::graphs::HostUsage;

/// Measures the machine. CPU usage is the difference to the previous measurement.
#[derive(Clone, Copy, Debug, Default)]
pub struct Meter {
    /// Ticks of all cores since the boot.
    busy: u64,
    total: u64,
}

impl Meter {
    /// None the first time, and if the kernel's files cannot be read.
    pub fn measure(&mut self) -> Option<HostUsage> {
        let meminfo = std::fs::read_to_string("/proc/meminfo").ok()?;
        let stat = std::fs::read_to_string("/proc/stat").ok()?;
        self.update(&meminfo, &stat)
    }

    fn update(&mut self, meminfo: &str, stat: &str) -> Option<HostUsage> {
        // user, nice, system, idle, iowait, irq, softirq, steal: proc_stat(5). The times of guests are part of these.
        let columns = stat.lines().next()?.split_whitespace().skip(1).take(8);
        let ticks: Vec<u64> = columns.filter_map(|column| column.parse().ok()).collect();
        let total: u64 = ticks.iter().sum();
        let busy = total - ticks.get(3)? - ticks.get(4)?;
        let before = std::mem::replace(self, Self { busy, total });
        if before.total == 0 {
            return None;
        }

        let elapsed = total.saturating_sub(before.total).max(1);
        let cores = stat.lines().skip(1).take_while(|line| line.starts_with("cpu")).count() as u64;
        let memory_size_bytes = meminfo_bytes(meminfo, "MemTotal:");
        Some(HostUsage {
            memory_bytes: memory_size_bytes.saturating_sub(meminfo_bytes(meminfo, "MemAvailable:")),
            memory_size_bytes,
            cpu_millicores: busy.saturating_sub(before.busy).min(elapsed) * cores * 1000 / elapsed,
            cores,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_and_waiting_for_disks_are_not_usage() {
        let mut meter = Meter::default();
        let meminfo = "MemTotal: 8 kB\nMemFree: 1 kB\nMemAvailable: 6 kB\n";
        assert_eq!(meter.update(meminfo, "cpu  100 0 0 100 0 0 0 0 0 0\ncpu0\ncpu1\nintr"), None);
        let usage = meter.update(meminfo, "cpu  150 0 50 300 100 0 0 0 50 0\ncpu0\ncpu1\nintr");
        let expected =
            HostUsage { memory_bytes: 2048, memory_size_bytes: 8192, cpu_millicores: 500, cores: 2 };
        assert_eq!(usage, Some(expected));
    }
}
