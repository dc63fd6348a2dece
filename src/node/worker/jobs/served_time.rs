//! Commits the empty entries by which an idle shard proves that its leases and sessions could be renewed.
//! [`prelude`](crate::cluster::replica::prelude) has the rule.

use quoring_api::{command::Timestamp, error::Error, format::ClusterVersion};
use quoring_core::shard::{leases, revision};
use tokio::time::Instant;

use super::runner::{Job, Led, step_deadline};
use crate::cluster::replica::prelude::NEAR_END_MS;

/// The end of timers that allow no pause, or are not known.
const AT_ONCE: Timestamp = Timestamp(0);

/// No renewal reaches the source of a merge while it is frozen.
fn keeps_time(shard: &Led) -> bool {
    shard.map.settings.version >= ClusterVersion::REVISED_RULES && shard.group.holds().frozen().is_none()
}

pub(super) struct Tick;

impl Job for Tick {
    const NAME: &str = "count the time of leases";

    fn is_due(&mut self, shard: &Led) -> bool {
        // Below this version, no leader gives back the time of an outage.
        let may_pause = shard.map.settings.version >= ClusterVersion::SERVED_TIME && shard.group.is_quiet();
        keeps_time(shard) && shard.group.holds().prelude.needs_tick(shard.term, shard.now, may_pause)
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        shard.group.commit_time(step_deadline()).await?;
        // After a slow commit, the next look would be late.
        Ok(shard.group.cluster_version() >= ClusterVersion::REVISED_RULES && self.is_due(shard))
    }
}

#[derive(Default)]
pub(super) struct FindTimers {
    began: Option<Instant>,
    first_end: Option<Timestamp>,
}

impl Job for FindTimers {
    const NAME: &str = "find the lease that ends first";

    fn is_due(&mut self, shard: &Led) -> bool {
        self.began =
            keeps_time(shard).then(|| shard.group.holds().prelude.begin_search(shard.term)).flatten();
        self.first_end = Some(AT_ONCE);
        self.began.is_some()
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        let soon = Timestamp(shard.now.0 + NEAR_END_MS);
        let read = shard.read(move |view, own| {
            // A read names the lease of a cell only once an entry has switched to the revised rules.
            if !revision::is_on(view, own)? && leases::has_any(view, own)? {
                return Ok(Some(AT_ONCE));
            }
            leases::timers::first_end(view, own, soon)
        });
        self.first_end = read.await?;
        Ok(false)
    }

    fn end(&mut self, shard: &Led) {
        if let Some(began) = self.began {
            shard.group.holds().prelude.end_search(began, self.first_end);
        }
    }
}
