//! The memory that the machine, or a cgroup, grants this process.

use std::{fs, path::Path};

/// Returns the least of the machine's memory and the limits of this process's cgroups, with their ancestors.
pub(crate) fn memory_limit_bytes() -> Option<u64> {
    memory_bytes(|path| fs::read_to_string(path).ok())
}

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
    fn the_least_limit_counts() {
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
    }
}
