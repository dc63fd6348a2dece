//! Ends the Consul sessions that nobody renews.
//!
//! A session's timer is the time of its last renewal, which every outage moves on
//! ([`Resume`](quoring_core::shard::leases::Resume)). The leader proposes the end once the shard's
//! *committed* time is twice the TTL beyond that, on the condition that no renewal comes first. **So a
//! session ends only after its shard has served for twice its TTL**, however long that proposal takes to
//! commit.

use futures_util::future::join_all;
use quoring_api::{command::Timestamp, error::Error, format::ClusterVersion};
use quoring_core::{
    coordinator::clock_skew::MAX_CLOCK_SKEW_MS,
    shard::{
        consul::{self, Access, Answer, Change, Renewal, Write},
        last_time,
        leases::MAX_DRIFT_MS,
    },
};

use super::runner::{Led, step_deadline};
use crate::runtime::metrics::CONSUL_SESSIONS_EXPIRED_TOTAL;

/// A session ends after this many TTLs without a renewal. Clients of Consul count on the factor.
const TTL_FACTOR: u64 = 2;
/// The most sessions of a datacenter whose end one round proposes.
const MAX_EXPIRIES_PER_ROUND: usize = 1_024;

/// Ends the sessions that are overdue in a datacenter, which the settings have named since `served_since`.
pub(super) async fn expire(shard: &Led, datacenter: &str, served_since: Timestamp) -> Result<(), Error> {
    let name = datacenter.to_owned();
    let read = shard.read(move |view, own| Ok((consul::timers(view, own, &name)?, last_time(view, own)?)));
    let (timers, now) = read.await?;
    let group = &shard.group;
    let router = shard.router();
    // This comes after the read, so it covers every outage before `now`.
    let floor = |term| group.holds().prelude.session_floor(group.cluster_version(), term);
    let Some(floor) = group.leader_term().and_then(floor) else { return Ok(()) };
    let restored = router.require_map()?.restore.map_or(0, |restore| restore.version);
    // The next leader would not know the floor of an earlier cluster version.
    let known_since = if group.cluster_version() >= ClusterVersion::SERVED_TIME {
        served_since.max(floor)
    } else {
        served_since
    };
    let change = |(Renewal { id, version, ttl_ms, .. }, at): (Renewal, Timestamp)| {
        // The shard knows nothing of the time in a backup, or without the datacenter. A timer lies far in the
        // future once an operator has set the shard's time back. All these begin afresh.
        if version <= restored || at < known_since || at.0 > now.0 + MAX_CLOCK_SKEW_MS {
            return Some(Change::Renew(id));
        }
        (at.max(floor).0 + TTL_FACTOR * ttl_ms + MAX_DRIFT_MS <= now.0).then_some(Change::Expire(id, version))
    };
    let deadline = step_deadline();
    let propose = |change: Change| async move {
        let is_end = matches!(change, Change::Expire(..));
        let answer = router.write_consul(Write::new(datacenter, Access::default(), change), deadline).await?;
        if let (true, Answer::Sessions(_, ended)) = (is_end, answer) {
            metrics::counter!(CONSUL_SESSIONS_EXPIRED_TOTAL).increment(ended.len() as u64);
        }
        Ok(())
    };
    let changes: Vec<_> = timers.into_iter().filter_map(change).take(MAX_EXPIRIES_PER_ROUND).collect();
    join_all(changes.into_iter().map(propose)).await.into_iter().collect()
}
