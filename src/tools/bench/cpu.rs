//! CPU time, memory and disk writes of processes on this machine, read from `/proc` (proc(5)).
//!
//! The kernel counts CPU time in ticks (mostly of 10 ms), which is precise enough over seconds.

use std::{collections::BTreeMap, fs, time::Duration};

use rustix::param::clock_ticks_per_second;

/// The processes to measure.
#[derive(Debug, Default)]
pub(crate) struct Processes(Vec<u32>);

/// The reading of one process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sample {
    /// Start time in ticks since boot, which distinguishes it from a later process with the same id.
    start_ticks: u64,
    cpu_ticks: u64,
    resident_bytes: u64,
    /// `None` for the process of another user.
    written_bytes: Option<u64>,
}

/// The readings of all measured processes.
#[derive(Debug, Default)]
pub(super) struct Samples(BTreeMap<u32, Sample>);

/// CPU time used between two readings, and memory held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ResourceUsage {
    pub(crate) processes: usize,
    pub(crate) cpu: Duration,
    /// Memory held at the end, in bytes.
    pub(crate) resident_bytes: u64,
    /// Bytes written to disks, if the kernel tells.
    pub(crate) written_bytes: Option<u64>,
}

impl Processes {
    pub(crate) fn new(pids: Vec<u32>) -> Self {
        Self(pids)
    }

    /// Returns a set with this process only.
    pub(crate) fn current() -> Self {
        Self(vec![std::process::id()])
    }

    /// Returns the first id that belongs to no process.
    pub(crate) fn missing(&self) -> Option<u32> {
        self.0.iter().copied().find(|pid| read(*pid).is_none())
    }

    /// Reads the processes that are running.
    pub(super) fn sample(&self) -> Samples {
        Samples(self.0.iter().filter_map(|pid| Some((*pid, read(*pid)?))).collect())
    }
}

impl ResourceUsage {
    /// Returns the usage between two readings. `None` if there are no processes, or if one was started or
    /// ended in between, as its usage is unknown.
    pub(super) fn between(before: Samples, after: Samples) -> Option<ResourceUsage> {
        let (before, after) = (before.0, after.0);
        let same = before
            .iter()
            .all(|(pid, sample)| after.get(pid).is_some_and(|later| later.start_ticks == sample.start_ticks));
        if before.is_empty() || before.len() != after.len() || !same {
            return None;
        }
        let ticks = |samples: &BTreeMap<u32, Sample>| samples.values().map(|r| r.cpu_ticks).sum::<u64>();
        let spent = ticks(&after).saturating_sub(ticks(&before));
        let cpu = Duration::from_secs_f64(spent as f64 / clock_ticks_per_second() as f64);
        let resident_bytes = after.values().map(|sample| sample.resident_bytes).sum();
        let written =
            |(pid, sample): (&u32, &Sample)| after[pid].written_bytes?.checked_sub(sample.written_bytes?);
        let written_bytes = before.iter().map(written).sum();
        Some(ResourceUsage { processes: after.len(), cpu, resident_bytes, written_bytes })
    }
}

fn read(pid: u32) -> Option<Sample> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    parse(&stat, &status, &fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default())
}

fn parse(stat: &str, status: &str, io: &str) -> Option<Sample> {
    // The second field is the program's name in parentheses, which may contain any character.
    let (_, fields) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = fields.split_whitespace().collect();
    // Fields are numbered from 1 in proc(5); `fields` starts with the third.
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let (user, system, start_ticks) = (field(14)?, field(15)?, field(22)?);
    // A zombie process has no memory.
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let resident_kib = resident.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    let resident_bytes = resident_kib.unwrap_or_default() << 10;
    let written_bytes = io.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok());
    Some(Sample { start_ticks, cpu_ticks: user + system, resident_bytes, written_bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_whatever_the_name() {
        let stat = "17 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 1200 34 0 0 20 0 8 0 998877 5 6";
        let status = "Name:\ta\nVmRSS:\t   2048 kB\nThreads:\t8\n";
        let sample = Sample {
            start_ticks: 998_877,
            cpu_ticks: 1_234,
            resident_bytes: 2 << 20,
            written_bytes: Some(8),
        };
        assert_eq!(parse(stat, status, "wchar: 7\nwrite_bytes: 8\ncancelled_write_bytes: 9\n"), Some(sample));
        assert_eq!(parse("17 (a) S 1 2", status, ""), None);
        assert_eq!(parse(stat, "Name:\ta\n", "").unwrap().resident_bytes, 0);
    }

    #[test]
    fn cpu_time_is_measured_unless_a_process_was_replaced() {
        let own = Processes::current();
        assert_eq!(own.missing(), None);
        let before = own.sample();
        let first = ResourceUsage::between(own.sample(), own.sample()).unwrap();
        assert_eq!(first.processes, 1);
        assert!(first.resident_bytes > 0);
        // Works until the kernel has counted a tick for this process.
        let mut sum = 0_u64;
        loop {
            (0..1_000_000_u64).for_each(|number| sum = std::hint::black_box(sum ^ number));
            let after = ResourceUsage::between(Samples(before.0.clone()), own.sample()).unwrap();
            if !after.cpu.is_zero() {
                break;
            }
        }
        let mut other = before;
        other.0.values_mut().for_each(|sample| sample.start_ticks += 1);
        assert_eq!(ResourceUsage::between(other, own.sample()), None);
        assert_eq!(ResourceUsage::between(Samples::default(), own.sample()), None);
        assert_eq!(ResourceUsage::between(Samples::default(), Samples::default()), None);
    }
}
