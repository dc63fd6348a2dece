//! A keyspace's share of this node. Whatever a call holds, it takes from its share first, and only then from
//! the node. A tenant that floods or stops reading thus queues behind itself, with or without tokens.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use metrics::{Counter, Gauge};
use parking_lot::RwLock;
use tokio::{
    sync::{Mutex, MutexGuard, OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep_until, timeout_at},
};

use super::{
    method::{METHODS, Method},
    status::{CODES, Code, Status},
};
use crate::{
    cluster::router::{Router, etcd::Keyspace},
    http::{context::Gateway, keyspace_tokens::TABLE_PREFIX, wait_limits::WaitLimits},
    runtime::{
        memory::{
            MemoryBudget, Reservation,
            budgets::{BODY_BUDGET, Budget, EVENT_BUDGET, RESPONSE_BUDGET},
        },
        metrics::{ETCD_REQUESTS_TOTAL, ETCD_WATCHES},
        rest::Rest,
    },
};

/// The keyspaces that use a node at once. Only as many get metrics of their own.
const MAX_NODE_KEYSPACES: usize = 4_096;
/// A keyspace's unary calls, until their answers have left.
const MAX_KEYSPACE_CALLS: usize = 1_024;
/// Its streams: a quarter of the node's waiters.
const MAX_KEYSPACE_STREAMS: usize = 4_096;
/// Its watches. One with long keys counts several times.
const MAX_KEYSPACE_WATCHES: usize = 65_536;
/// Its reads of ranges at the shard, and as many of history and of values.
const MAX_KEYSPACE_WIDE_READS: usize = 2;
/// Its streams that ask the shard for the revision at once.
const MAX_KEYSPACE_ROUNDS: usize = 256;
/// Its streams that have taken events, and wait for their memory.
const MAX_UNRESERVED_NOTICES: usize = 32;
/// Its writes at the shard, in bytes.
const MAX_KEYSPACE_WRITE_BYTES: usize = 4 << 20;
/// The least that a write counts for, in bytes.
pub(super) const MIN_ETCD_WRITE_BYTES: usize = 8 << 10;
/// The least that a write counts for, for each key that it touches.
pub(super) const WRITTEN_KEY_BYTES: usize = 4 << 10;
/// Its part of each memory budget, as a divisor.
const KEYSPACE_MEMORY_DIVISOR: usize = 4;

/// The shares of a node, by keyspace.
#[derive(Default)]
pub(super) struct Shares {
    by_name: RwLock<BTreeMap<String, Arc<Share>>>,
    made: AtomicUsize,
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
        let part = |budget: Budget, node: &MemoryBudget| Part {
            own: Allowance::new(budget.bytes() / KEYSPACE_MEMORY_DIVISOR, "bytes of messages"),
            node: node.clone(),
            wait_limits: gateway.wait_limits.clone(),
            waiters: Arc::default(),
        };
        let make = || {
            let label = if self.made.fetch_add(1, Relaxed) < MAX_NODE_KEYSPACES { name } else { "" };
            Arc::new(Share {
                keyspace: Keyspace::new(router, name),
                origin: Origin::default(),
                table: [TABLE_PREFIX, name].concat(),
                cluster_id: xxhash_rust::xxh3::xxh3_64(format!("{cluster}/{name}").as_bytes()) | 1,
                calls: Allowance::new(MAX_KEYSPACE_CALLS, "calls"),
                streams: Allowance::new(MAX_KEYSPACE_STREAMS, "streams"),
                watches: Allowance::new(MAX_KEYSPACE_WATCHES, "watches"),
                wide_reads: Allowance::new(MAX_KEYSPACE_WIDE_READS, "reads of ranges"),
                backlog_reads: Allowance::new(MAX_KEYSPACE_WIDE_READS, "reads of history"),
                value_reads: Allowance::new(MAX_KEYSPACE_WIDE_READS, "reads of large values"),
                rounds: Allowance::new(MAX_KEYSPACE_ROUNDS, "requests on streams"),
                notices: Allowance::new(MAX_UNRESERVED_NOTICES, "streams that wait for memory"),
                write_bytes: Allowance::new(MAX_KEYSPACE_WRITE_BYTES, "bytes of writes"),
                next_wide_write: Mutex::new(Instant::now()),
                bodies: part(BODY_BUDGET, &gateway.body_memory),
                responses: part(RESPONSE_BUDGET, &gateway.response_memory),
                events: part(EVENT_BUDGET, &gateway.event_memory),
                counters: Counters { keyspace: label.to_owned(), ..Counters::default() },
                watch_gauge: metrics::gauge!(ETCD_WATCHES, "keyspace" => label.to_owned()),
            })
        };
        Ok(shares.entry(name.to_owned()).or_insert_with(make).clone())
    }
}

/// The three kinds of large reads have separate turns. A read of values holds memory while it waits for its
/// turn, and the other two hold their turns while they wait for memory.
pub(super) struct Share {
    pub(super) keyspace: Keyspace,
    pub(super) origin: Origin,
    pub(super) table: String,
    pub(super) cluster_id: u64,
    pub(super) calls: Allowance,
    pub(super) streams: Allowance,
    pub(super) watches: Allowance,
    pub(super) wide_reads: Allowance,
    pub(super) backlog_reads: Allowance,
    pub(super) value_reads: Allowance,
    pub(super) rounds: Allowance,
    pub(super) notices: Allowance,
    pub(super) write_bytes: Allowance,
    next_wide_write: Mutex<Instant>,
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

    /// Waits for the turn of a write whose size does not bound its work.
    pub(super) async fn wide_write(&self, deadline: Instant) -> Result<WideWrite<'_>, Status> {
        let turn = async {
            let next = self.next_wide_write.lock().await;
            if *next > Instant::now() {
                sleep_until(*next).await;
            }
            WideWrite { next, began: Instant::now() }
        };
        let turn = Box::pin(timeout_at(deadline, turn)).await;
        turn.map_err(|_| Status::BUSY.because("the keyspace has too many writes of ranges at this node"))
    }
}

/// What a node has found out about the origin of a keyspace.
#[derive(Default)]
pub(super) struct Origin {
    pub(super) exists: AtomicBool,
    pub(super) is_reported: AtomicBool,
    pub(super) is_being_checked: AtomicBool,
}

/// The turn of a wide write.
pub(super) struct WideWrite<'s> {
    next: MutexGuard<'s, Instant>,
    began: Instant,
}

impl Drop for WideWrite<'_> {
    fn drop(&mut self) {
        *self.next = Instant::now() + Rest::WideWrite.after(self.began.elapsed());
    }
}

/// An amount that a keyspace may hold at once. A caller who needs more gets all of it.
pub(super) struct Allowance {
    free: Arc<Semaphore>,
    most: usize,
    what: &'static str,
}

impl Allowance {
    fn new(most: usize, what: &'static str) -> Self {
        Self { free: Arc::new(Semaphore::new(most)), most, what }
    }

    fn exceeded(&self) -> Status {
        Status::BUSY.because(format!("a keyspace has at most {} {} at once at a node", self.most, self.what))
    }

    fn try_take(&self, amount: usize) -> Option<OwnedSemaphorePermit> {
        self.free.clone().try_acquire_many_owned(amount.min(self.most) as u32).ok()
    }

    pub(super) fn take(&self, amount: usize) -> Result<OwnedSemaphorePermit, Status> {
        self.try_take(amount).ok_or_else(|| self.exceeded())
    }

    pub(super) async fn wait(
        &self,
        amount: usize,
        deadline: Instant,
    ) -> Result<OwnedSemaphorePermit, Status> {
        if let Some(permit) = self.try_take(amount) {
            return Ok(permit);
        }
        let permit = self.free.clone().acquire_many_owned(amount.min(self.most) as u32);
        Box::pin(timeout_at(deadline, permit)).await.ok().and_then(Result::ok).ok_or_else(|| self.exceeded())
    }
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

    /// Waits for memory, while slow readers are cut off. The caller holds none of this part.
    pub(super) async fn wait(&self, bytes: usize, deadline: Instant) -> Result<Memory, Status> {
        let _waiter = self.waiters.clone();
        let own = self.own.wait(bytes, deadline).await?;
        // A huge answer takes half of the node's budget. That keeps out a second one, but no usual answer.
        let counted = bytes.min(self.own.most * KEYSPACE_MEMORY_DIVISOR / 2);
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
    own: OwnedSemaphorePermit,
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
        drop(self.own.split(self.own.num_permits().saturating_sub(bytes)));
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
        let [greedy, neighbor] = [(); 2].map(|()| Part {
            own: Allowance::new(8 << 20, "bytes"),
            node: node.clone(),
            wait_limits: WaitLimits::new(),
            waiters: Arc::default(),
        });
        let huge = greedy.wait(64 << 20, Instant::now()).await.ok();
        assert_eq!(huge.as_ref().map(Memory::bytes), Some(64 << 20));
        assert!(greedy.take(1).is_err() && neighbor.take(3 << 20).is_ok());
    }
}
