//! How the tenants of etcd's API share what a node has a bounded amount of. A tenant may hold four times as
//! much as is still free. A lone tenant thus gets four fifths, and a newcomer never finds nothing. Under
//! pressure, whatever is freed goes to the tenants that hold least.
//!
//! For example, A holds 800 of 1,000, and B arrives. B gets 160 at once. A's next calls wait while B's take
//! the freed places, until each has about 444.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use super::error::{Kind, Problem};

/// A tenant may hold this many times what is free.
pub(super) const TENANT_FREE_FACTOR: usize = 4;
/// It may always hold this part of a pool, as a divisor. Tenants whose shards hang then keep no other
/// waiting.
const TENANT_FLOOR_DIVISOR: usize = 64;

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
    /// The tenant's calls wait here, in their order.
    queue: tokio::sync::Mutex<()>,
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
        Allowance(Arc::new(Holder { pool: self.clone(), held: Mutex::new(0), queue: Default::default() }))
    }
}

impl Allowance {
    /// Returns what a call counts for. A huge one keeps out a second one, but no usual call.
    fn count(&self, amount: usize) -> usize {
        amount.min(self.0.pool.most * 2 / 3)
    }

    fn exceeded(&self) -> Problem {
        let Pool { most, what, .. } = &*self.0.pool;
        Problem::new(Kind::Busy, format!("the keyspace has its share of this node's {most} {what}"))
    }

    fn grant(&self, amount: usize) -> Option<Permit> {
        let (pool, amount) = (&self.0.pool, self.count(amount));
        let (mut used, mut held) = (pool.used.lock(), self.0.held.lock());
        let most = TENANT_FREE_FACTOR * pool.most.saturating_sub(*used + amount);
        if *held > 0 && amount > 0 && *held + amount > most.max(pool.most / TENANT_FLOOR_DIVISOR) {
            return None;
        }
        (*used, *held) = (*used + amount, *held + amount);
        Some(Permit { holder: self.0.clone(), amount })
    }

    /// Takes an amount of a pool for which nobody waits.
    pub(super) fn take(&self, amount: usize) -> Result<Permit, Problem> {
        self.grant(amount).ok_or_else(|| self.exceeded())
    }

    /// Takes an amount if that needs no wait, and passes no call that waits.
    pub(super) fn try_take(&self, amount: usize) -> Option<Permit> {
        self.0.queue.try_lock().map(drop).ok().and_then(|()| self.grant(amount))
    }

    /// Takes an amount that a call can do without. It never overdraws the pool.
    pub(super) fn take_spare(&self, amount: usize) -> Option<Permit> {
        let is_free = *self.0.pool.used.lock() + amount <= self.0.pool.most;
        is_free.then(|| self.try_take(amount)).flatten()
    }

    pub(super) async fn wait(&self, amount: usize, deadline: Instant) -> Result<Permit, Problem> {
        if let Some(permit) = self.try_take(amount) {
            return Ok(permit);
        }
        let wait = async {
            let _head = self.0.queue.lock().await;
            loop {
                let freed = self.0.pool.freed.notified();
                if let Some(permit) = self.grant(amount) {
                    return permit;
                }
                freed.await;
            }
        };
        Box::pin(timeout_at(deadline, wait)).await.map_err(|_| self.exceeded())
    }
}

impl Permit {
    pub(super) fn amount(&self) -> usize {
        self.amount
    }

    /// Takes over another permit of the same allowance.
    pub(super) fn merge(&mut self, mut other: Self) {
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
