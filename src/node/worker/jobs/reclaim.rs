//! Reclaims the space of expired data, also in shards without writes.

use std::time::Duration;

use quoring_api::error::Error;
use quoring_core::shard::machine::needs_maintenance;

use super::runner::{Job, Led, Pace, step_deadline};

pub(super) struct Reclaim;

impl Job for Reclaim {
    const NAME: &str = "reclaim expired data";
    const PACE: Pace = Pace { interval: Duration::from_secs(2), rest_factor: 1, ..Pace::USUAL };

    fn is_due(&mut self, shard: &Led) -> bool {
        shard.finds(|view, own| needs_maintenance(view, own, shard.now))
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        shard.group.maintain(step_deadline()).await?;
        Ok(self.is_due(shard))
    }
}
