//! How the tenants of etcd's API share what a node has a bounded amount of. A tenant may hold [`FREE_FACTOR`]
//! times what is free, so under pressure whatever is freed goes to the tenants that hold least.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use quoring_core::fair_share::FREE_FACTOR;
use tokio::{sync::Notify, time::Instant};

use super::error::{Kind, Problem};
use crate::runtime::queue::Queue;

/// A tenant may always hold this part of a pool, so tenants whose shards hang keep no other waiting.
const LEAST_SHARE_DIVISOR: usize = 64;

/// An amount that all tenants share.
pub(super) struct Pool {
    most: usize,
    what: &'static str,
    used: Mutex<usize>,
    freed: Notify,
}

/// One tenant's access to a pool.
pub(super) struct Allowance(Arc<Holder>);

struct Holder {
    pool: Arc<Pool>,
    held: Mutex<usize>,
    queue: Queue,
}

/// An amount that is held until this is dropped.
pub(crate) struct Permit {
    holder: Arc<Holder>,
    amount: usize,
}

impl Pool {
    pub(super) fn new(most: usize, what: &'static str) -> Arc<Self> {
        Arc::new(Self { most, what, used: Mutex::new(0), freed: Notify::new() })
    }

    pub(super) fn allowance(self: &Arc<Self>) -> Allowance {
        Allowance(Arc::new(Holder { pool: self.clone(), held: Mutex::new(0), queue: Queue::default() }))
    }
}

impl Allowance {
    fn exceeded(&self) -> Problem {
        let Pool { most, what, .. } = &*self.0.pool;
        Problem::new(Kind::Busy, format!("the keyspace has its share of this node's {most} {what}"))
    }

    fn grant(&self, amount: usize) -> Option<Permit> {
        let pool = &self.0.pool;
        // A huge call keeps out a second one, but no usual call.
        let amount = amount.min(pool.most * 2 / 3);
        let mut used = pool.used.lock();
        let mut held = self.0.held.lock();
        let most = FREE_FACTOR * pool.most.saturating_sub(*used + amount);
        if *held > 0 && amount > 0 && *held + amount > most.max(pool.most / LEAST_SHARE_DIVISOR) {
            return None;
        }
        *used += amount;
        *held += amount;
        Some(Permit { holder: self.0.clone(), amount })
    }

    /// Takes an amount of a pool for which nobody waits.
    pub(super) fn take(&self, amount: usize) -> Result<Permit, Problem> {
        self.grant(amount).ok_or_else(|| self.exceeded())
    }

    /// Takes an amount if that needs no wait, and passes no call that waits.
    pub(super) fn try_take(&self, amount: usize) -> Option<Permit> {
        self.0.queue.is_empty().then(|| self.grant(amount))?
    }

    /// Takes an amount that a call can do without. It never overdraws the pool.
    pub(super) fn take_spare(&self, amount: usize) -> Option<Permit> {
        let is_free = *self.0.pool.used.lock() + amount <= self.0.pool.most;
        is_free.then(|| self.try_take(amount)).flatten()
    }

    pub(super) async fn wait(&self, amount: usize, deadline: Instant) -> Result<Permit, Problem> {
        let grant = || self.grant(amount).ok_or(Duration::MAX);
        self.0.queue.wait(&self.0.pool.freed, deadline, grant).await.ok_or_else(|| self.exceeded())
    }
}

impl Permit {
    pub(super) fn amount(&self) -> usize {
        self.amount
    }

    /// Takes over another permit of the same allowance.
    pub(super) fn merge(&mut self, mut other: Self) {
        debug_assert!(Arc::ptr_eq(&self.holder, &other.holder));
        self.amount += std::mem::take(&mut other.amount);
    }

    pub(super) fn shrink_to(&mut self, amount: usize) {
        let freed = self.amount.saturating_sub(amount);
        if freed > 0 {
            self.amount = amount;
            *self.holder.pool.used.lock() -= freed;
            *self.holder.held.lock() -= freed;
            self.holder.pool.freed.notify_waiters();
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_freed_goes_to_the_tenant_that_holds_least() {
        let pool = Pool::new(1_000, "calls");
        let (a, b) = (pool.allowance(), pool.allowance());
        let fill = |own: &Allowance| std::iter::from_fn(|| own.try_take(1)).collect::<Vec<_>>();
        let (mut of_a, mut of_b) = (fill(&a), fill(&b));
        assert_eq!((of_a.len(), of_b.len()), (800, 160));
        assert!(pool.allowance().take_spare(100).is_none() && pool.allowance().try_take(100).is_some());
        for _ in 0..1_000 {
            of_a.pop();
            of_a.extend(fill(&a));
            of_b.extend(fill(&b));
        }
        assert_eq!((of_a.len() / 10, of_b.len() / 10), (44, 44));
        drop((of_a, of_b));
        assert_eq!(fill(&b).len(), 800);
    }
}
