//! A keyspace's share of this node. Whatever a call holds, it takes from its share first, and only then from
//! the node. A tenant that floods or stops reading thus queues behind itself, with or without tokens.

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use metrics::{Counter, Gauge};
use parking_lot::{Mutex, RwLock};
use tokio::{sync::Semaphore, time::Instant};

use super::{
    method::{METHODS, Method},
    status::{CODES, Code, Status},
};
use crate::{
    cluster::router::{Router, etcd::Keyspace},
    http::{
        allowance::{Allowance, Permit, Pool},
        context::Gateway,
        keyspace_tokens::TABLE_PREFIX,
        limits::MAX_WAITING,
        wait_limits::WaitLimits,
    },
    runtime::{
        memory::{
            MemoryBudget, Reservation,
            budgets::{BODY_BUDGET, Budget, EVENT_BUDGET, RESPONSE_BUDGET, node_memory_bytes},
        },
        metrics::{ETCD_REQUESTS_TOTAL, ETCD_WATCHES},
    },
};

/// The keyspaces that use a node at once. Only as many get metrics of their own.
const MAX_NODE_KEYSPACES: usize = 4_096;
/// The unary calls of a node, until their answers have left: one for this much of its memory, within a range.
const ETCD_CALLS: (u64, RangeInclusive<usize>) = (256 << 10, 2_048..=32_768);
/// The same for its streams, and for the calls that wait for a lock.
const ETCD_STREAMS: (u64, RangeInclusive<usize>) = (64 << 10, 5_120..=MAX_WAITING);
/// The same for its watches. One with long keys counts several times.
const ETCD_WATCH_UNITS: (u64, RangeInclusive<usize>) = (8 << 10, 81_920..=4 << 20);
/// The same for the bytes of its writes that are at their shards.
const ETCD_WRITE_BYTES: (u64, RangeInclusive<usize>) = (128, 5 << 20..=16 << 20);
/// The least that a write counts for, in bytes.
pub(super) const MIN_ETCD_WRITE_BYTES: usize = 8 << 10;
/// A node's reads that are at their shards.
const MAX_ETCD_READS: usize = 1_024;
/// Its renewals of leases that are at their shards.
const MAX_ETCD_RENEWALS: usize = 2_048;
/// Its streams that read history for themselves.
const MAX_ETCD_BACKLOG_READS: usize = 16;
/// Its streams that have taken events, and wait for their memory.
const MAX_UNRESERVED_NOTICES: usize = 40;
/// The snapshots that it sends at once. Each is of another keyspace.
const MAX_ETCD_SNAPSHOTS: usize = 3;

/// The shares of a node, by keyspace.
#[derive(Default)]
pub(super) struct Shares {
    by_name: RwLock<BTreeMap<String, Arc<Share>>>,
    made: AtomicUsize,
    /// The pools by what they count. The first share makes them.
    pools: Mutex<BTreeMap<&'static str, Arc<Pool>>>,
    snapshots: OnceLock<Arc<Semaphore>>,
}

impl Shares {
    pub(super) fn of(&self, gateway: &Gateway, router: &Router, name: &str) -> Result<Arc<Share>, Status> {
        if let Some(share) = self.by_name.read().get(name) {
            return Ok(share.clone());
        }
        let (cluster, mut shares) = (gateway.backend.cluster()?, self.by_name.write());
        if shares.len() >= MAX_NODE_KEYSPACES {
            shares.retain(|_, share| Arc::strong_count(share) > 1);
        }
        if shares.len() >= MAX_NODE_KEYSPACES {
            return Err(Status::BUSY.because("too many keyspaces use this node"));
        }
        let allowance =
            |most, what| self.pools.lock().entry(what).or_insert_with(|| Pool::new(most, what)).allowance();
        let by_memory = |(bytes_each, range): (u64, RangeInclusive<usize>)| {
            ((node_memory_bytes() / bytes_each) as usize).clamp(*range.start(), *range.end())
        };
        // A quarter of each budget is only for small bodies.
        let shared = |budget: Budget| budget.bytes() / 4 * 3;
        let part = |budget, node: &MemoryBudget, what| Part {
            own: allowance(shared(budget), what),
            node: node.clone(),
            wait_limits: gateway.wait_limits.clone(),
            waiters: Arc::default(),
        };
        let snapshots = self.snapshots.get_or_init(|| Arc::new(Semaphore::new(MAX_ETCD_SNAPSHOTS)));
        let make = || {
            let label = if self.made.fetch_add(1, Relaxed) < MAX_NODE_KEYSPACES { name } else { "" };
            Arc::new(Share {
                keyspace: Keyspace::new(router, name),
                origin: Origin::default(),
                table: [TABLE_PREFIX, name].concat(),
                cluster_id: xxhash_rust::xxh3::xxh3_64(format!("{cluster}/{name}").as_bytes()) | 1,
                calls: allowance(by_memory(ETCD_CALLS), "calls"),
                streams: allowance(by_memory(ETCD_STREAMS), "streams"),
                watches: allowance(by_memory(ETCD_WATCH_UNITS), "watches"),
                write_bytes: allowance(by_memory(ETCD_WRITE_BYTES), "bytes of writes"),
                range_write_bytes: allowance(by_memory(ETCD_WRITE_BYTES) / 4, "bytes of writes with ranges"),
                renewals: allowance(MAX_ETCD_RENEWALS, "renewals"),
                reads: allowance(MAX_ETCD_READS, "reads"),
                range_reads: allowance(MAX_ETCD_READS / 2, "reads of ranges"),
                backlog_reads: allowance(MAX_ETCD_BACKLOG_READS, "reads of history"),
                notices: allowance(MAX_UNRESERVED_NOTICES, "streams that wait for memory"),
                rooms: allowance(shared(RESPONSE_BUDGET) / 2, "bytes for lists"),
                own_snapshot: Semaphore::new(1),
                node_snapshots: snapshots.clone(),
                bodies: part(BODY_BUDGET, &gateway.body_memory, "bytes of requests"),
                responses: part(RESPONSE_BUDGET, &gateway.response_memory, "bytes of answers"),
                events: part(EVENT_BUDGET, &gateway.event_memory, "bytes of events"),
                counters: Counters { keyspace: label.to_owned(), ..Counters::default() },
                watch_gauge: metrics::gauge!(ETCD_WATCHES, "keyspace" => label.to_owned()),
            })
        };
        Ok(shares.entry(name.to_owned()).or_insert_with(make).clone())
    }
}

/// A call waits for memory before it takes one of the `reads` or `write_bytes`, so no two wait for each
/// other.
pub(super) struct Share {
    pub(super) keyspace: Keyspace,
    pub(super) origin: Origin,
    pub(super) table: String,
    pub(super) cluster_id: u64,
    pub(super) calls: Allowance,
    pub(super) streams: Allowance,
    pub(super) watches: Allowance,
    pub(super) reads: Allowance,
    pub(super) backlog_reads: Allowance,
    pub(super) notices: Allowance,
    /// The part of `responses` for lists that wait at their shard. The rest stays for answers that are ready.
    pub(super) rooms: Allowance,
    pub(super) write_bytes: Allowance,
    /// Calls with ranges can wait long at their shard, so they have places of their own, as renewals do.
    pub(super) range_write_bytes: Allowance,
    pub(super) range_reads: Allowance,
    pub(super) renewals: Allowance,
    pub(super) own_snapshot: Semaphore,
    pub(super) node_snapshots: Arc<Semaphore>,
    pub(super) bodies: Part,
    pub(super) responses: Part,
    pub(super) events: Part,
    pub(super) counters: Counters,
    pub(super) watch_gauge: Gauge,
}

impl Share {
    pub(super) fn name(&self) -> &str {
        &self.table[TABLE_PREFIX.len()..]
    }
}

/// What a node has found out about the origin of a keyspace.
#[derive(Default)]
pub(super) struct Origin {
    pub(super) exists: AtomicBool,
    pub(super) is_reported: AtomicBool,
    pub(super) is_being_checked: AtomicBool,
}

/// A keyspace's part of one of the node's memory budgets.
pub(super) struct Part {
    own: Allowance,
    node: MemoryBudget,
    wait_limits: Arc<WaitLimits>,
    /// Each call that waits for memory holds a clone.
    waiters: Arc<()>,
}

impl Part {
    pub(super) fn take(&self, bytes: usize) -> Result<Memory, Status> {
        Ok(Memory { own: self.own.take(bytes)?, node: self.node.reserve(bytes)?, bytes })
    }

    /// Takes memory that nobody waits for.
    pub(super) fn try_take(&self, bytes: usize) -> Option<Memory> {
        Some(Memory { own: self.own.try_take(bytes)?, node: self.node.reserve(bytes).ok()?, bytes })
    }

    /// Waits for memory, while slow readers are cut off. The caller holds none of this part.
    pub(super) async fn wait(&self, bytes: usize, deadline: Instant) -> Result<Memory, Status> {
        let _waiter = self.waiters.clone();
        let own = self.own.wait(bytes, deadline).await?;
        let counted = own.amount();
        if let Ok(node) = self.node.reserve(counted) {
            return Ok(Memory { own, node, bytes });
        }
        let _eviction = self.wait_limits.evict_slow_readers();
        Ok(Memory { own, node: Box::pin(self.node.reserve_until(counted, deadline)).await?, bytes })
    }

    pub(super) fn evicts_slow_readers(&self) -> bool {
        Arc::strong_count(&self.waiters) > 1 || self.wait_limits.evicts_slow_readers()
    }
}

/// Memory of a [`Part`], released when dropped.
pub(super) struct Memory {
    own: Permit,
    node: Reservation,
    bytes: usize,
}

impl Memory {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn shrink_to(&mut self, bytes: usize) {
        self.bytes = self.bytes.min(bytes);
        self.node.shrink_to(bytes);
        self.own.shrink_to(bytes);
    }
}

/// The counters of a keyspace's calls, by method and code. Each is made at its first use.
#[derive(Default)]
pub(super) struct Counters {
    keyspace: String,
    handles: [[OnceLock<Counter>; CODES.len()]; METHODS.len()],
}

impl Counters {
    pub(super) fn count(&self, method: Method, code: Code) {
        let make = || {
            let (keyspace, code) = (self.keyspace.clone(), CODES[code as usize].1);
            metrics::counter!(ETCD_REQUESTS_TOTAL, "keyspace" => keyspace, "method" => method.name(), "code" => code)
        };
        self.handles[method as usize][code as usize].get_or_init(make).increment(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_huge_answer_leaves_memory_for_a_neighbor() {
        let node = MemoryBudget::new(32 << 20, "responses", Gauge::noop());
        let pool = Pool::new(24 << 20, "bytes");
        let [greedy, neighbor] = [(); 2].map(|()| Part {
            own: pool.allowance(),
            node: node.clone(),
            wait_limits: WaitLimits::new(),
            waiters: Arc::default(),
        });
        let huge = greedy.wait(64 << 20, Instant::now()).await.ok();
        assert_eq!(huge.as_ref().map(Memory::bytes), Some(64 << 20));
        assert!(greedy.take(4 << 20).is_err() && neighbor.take(3 << 20).is_ok());
    }
}
