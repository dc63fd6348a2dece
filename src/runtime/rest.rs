//! The rest after a piece of work, in which a shard serves its other callers.

use std::time::Duration;

#[derive(Clone, Copy)]
pub(crate) enum Rest {
    /// This many times as long as the work took.
    Times(u32),
}

impl Rest {
    pub(crate) fn after(self, took: Duration) -> Duration {
        let Self::Times(factor) = self;
        took * factor
    }
}
