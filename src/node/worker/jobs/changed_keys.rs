//! Ends a shard's log of changed keys with the schedule, and removes the records of a log that has ended.

use std::time::Duration;

use quoring_api::error::Error;
use quoring_core::shard::{
    changed_keys::{Change, has_needless_records, is_on},
    request::Request,
};

use super::runner::{Job, Led, Pace, step_deadline};

pub(super) struct TrimChangedKeys;

impl Job for TrimChangedKeys {
    const NAME: &str = "trim the log of changed keys";
    const PACE: Pace = Pace { interval: Duration::from_secs(2), rest_factor: 1, ..Pace::USUAL };

    fn is_due(&mut self, shard: &Led) -> bool {
        let is_wanted = shard.map.has_continuous_backups();
        shard.finds(|view, own| Ok(has_needless_records(view, own)? || (!is_wanted && is_on(view, own)?)))
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        let change =
            if shard.map.has_continuous_backups() { Change::Trim } else { Change::End(shard.map.epoch) };
        shard.group.propose(Request::ChangedKeys(change).encode(), step_deadline()).await?;
        Ok(shard.finds(has_needless_records))
    }
}
