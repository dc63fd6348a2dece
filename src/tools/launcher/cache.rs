//! The size of a node's cache if nobody has set one: a share of the memory of the machine, or of the cgroup.

use std::{fs, path::Path};

use quoring_core::config::Memory;

/// The caches of all nodes that are known to share the memory take this fraction of it. The kernel caches the
/// same files in compressed form, and nodes that were started separately do not know of each other.
const DIVISOR: u64 = 8;

/// The smallest cache that is chosen, in MiB.
const MIN_MIB: u64 = 16;

/// The largest cache that is chosen, in MiB.
const MAX_MIB: u64 = 32 << 10;

/// Returns the size of the cache of each of `nodes` nodes on this machine, in bytes.
pub(crate) fn default_cache_bytes(nodes: usize) -> u64 {
    let memory = memory_bytes(|path| fs::read_to_string(path).ok());
    memory.map_or(Memory::default().cache_bytes, |bytes| share(bytes, nodes))
}

fn share(memory_bytes: u64, nodes: usize) -> u64 {
    ((memory_bytes / DIVISOR / nodes.max(1) as u64) >> 20).clamp(MIN_MIB, MAX_MIB) << 20
}

/// Returns the least of the machine's memory and the limits of this process's cgroups, with their ancestors.
fn memory_bytes(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read("/proc/meminfo".as_ref())?;
    let total = machine.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let mut least = total.split_whitespace().next()?.parse::<u64>().ok()?.saturating_mul(1 << 10);
    for line in read("/proc/self/cgroup".as_ref()).unwrap_or_default().lines() {
        let (root, names, group): (_, &[&str], _) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", &["memory.max", "memory.high"], group),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"], group),
            _ => continue,
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            // A group without a limit has the word `max`.
            let limit = |name: &&str| read(&Path::new(root).join(group).join(name))?.trim().parse().ok();
            least = names.iter().filter_map(limit).fold(least, u64::min);
        }
    }
    Some(least)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_limit_is_shared_among_the_nodes() {
        let memory = |files: &[(&str, &str)]| {
            let files = [&[("/proc/meminfo", "MemTotal:  8388608 kB\nMemFree: 1 kB")], files].concat();
            memory_bytes(|path| files.iter().find(|(name, _)| path == *name).map(|(_, text)| (*text).into()))
        };
        assert_eq!(memory(&[]), Some(8 << 30));
        let nested = [
            ("/proc/self/cgroup", "0::/a/b\n"),
            ("/sys/fs/cgroup/a/b/memory.max", "max\n"),
            ("/sys/fs/cgroup/a/memory.max", "4096\n"),
        ];
        assert_eq!(memory(&nested), Some(4_096));
        // A container of version 1 sees its group at the root, under the name that it has outside.
        let old = [
            ("/proc/self/cgroup", "2:cpu:/c\n1:memory:/c\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "8192\n"),
        ];
        assert_eq!(memory(&old), Some(8_192));
        assert_eq!(memory_bytes(|_| None), None);
        assert_eq!([0, 1, 6, 1_000].map(|nodes| share(8 << 30, nodes) >> 20), [1_024, 1_024, 170, MIN_MIB]);
    }
}
