//! The size of a node's cache if nobody has set one: a share of the memory of the machine, or of the cgroup.

use quoring_core::config::Memory;

use crate::runtime::machine;

/// The caches of all nodes that are known to share the memory take this fraction of it. The kernel caches the
/// same files in compressed form, and nodes that were started separately do not know of each other.
const DIVISOR: u64 = 8;

/// The smallest cache that is chosen, in MiB.
const MIN_MIB: u64 = 16;

/// The largest cache that is chosen, in MiB.
const MAX_MIB: u64 = 32 << 10;

/// Returns the size of the cache of each of `nodes` nodes on this machine, in bytes.
pub(crate) fn default_cache_bytes(nodes: usize) -> u64 {
    machine::memory_limit_bytes().map_or(Memory::default().cache_bytes, |bytes| share(bytes, nodes))
}

fn share(memory_bytes: u64, nodes: usize) -> u64 {
    ((memory_bytes / DIVISOR / nodes.max(1) as u64) >> 20).clamp(MIN_MIB, MAX_MIB) << 20
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_is_shared_among_the_nodes() {
        assert_eq!([0, 1, 6, 1_000].map(|nodes| share(8 << 30, nodes) >> 20), [1_024, 1_024, 170, MIN_MIB]);
    }
}
