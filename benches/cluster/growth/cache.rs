//! How often the nodes find a block in their cache.

use super::nodes;
use crate::{Error, systems::Running};

/// Counters of block reads from files, by the block cache.
pub(super) struct Cache {
    hits: f64,
    misses: f64,
}

impl Cache {
    pub(super) fn of(running: &[Running]) -> Result<Cache, Error> {
        let of = |what: &str| nodes::metric(running, &format!("quoring_store_block_cache_{what}_total"));
        Ok(Cache { hits: of("hits")?, misses: of("misses")? })
    }

    /// Returns the hit ratio since `before`; `None` if no file was read.
    pub(super) fn hit_ratio_since(&self, before: &Cache) -> Option<f64> {
        let (hits, misses) = (self.hits - before.hits, self.misses - before.misses);
        (hits + misses > 0.0).then(|| hits / (hits + misses))
    }
}
