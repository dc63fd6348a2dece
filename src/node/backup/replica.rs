//! The part of a worker in a cut: it marks the shards that it leads, and serves its pinned states.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quoring_api::{
    error::Error,
    ids::{GroupId, KeyRange},
};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::rpc::backup::{EndHolds, Mark, Marked, ReadPin},
    node::state::Node,
};

/// How long a read waits for a follower to apply the mark.
const MARK_APPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// Interval between checks whether it has.
const MARK_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(in crate::node) async fn mark(
    node: &Node,
    Mark { pin, shards }: Mark,
    deadline: Instant,
) -> Result<Vec<Marked>, Error> {
    let mark = |(group, key_range): (GroupId, KeyRange)| {
        of_shard(group, async move {
            let (replica, _) = node.router.replica(group, node.epoch())?;
            let pinned = replica.mark(pin, deadline).await?;
            if pinned.key_range.is_some_and(|own| own != key_range) {
                return Err(Error::Unavailable("it is being split".into()));
            }
            let mut members: Vec<_> = replica.members().into_keys().collect();
            members.sort_by_key(|member| Some(*member) == node.id());
            Ok(Marked { group, key_range, index: pinned.index, members })
        })
    };
    join_all(shards.into_iter().map(mark)).await.into_iter().collect()
}

pub(in crate::node) async fn end_holds(
    node: &Node,
    EndHolds { pin, groups }: EndHolds,
    deadline: Instant,
) -> Result<u64, Error> {
    let end = |group| {
        of_shard(
            group,
            async move { node.router.replica(group, node.epoch())?.0.end_hold(pin, deadline).await },
        )
    };
    let times = join_all(groups.into_iter().map(end)).await;
    times.into_iter().try_fold(0, |longest, time| Ok(longest.max(time?.as_micros().div_ceil(1000) as u64)))
}

/// Names a shard in the error of some work.
async fn of_shard<T>(group: GroupId, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    work.await.map_err(|error| Error::Unavailable(format!("shard {group}: {error}")))
}

pub(in crate::node) async fn read_pin(
    node: &Node,
    ReadPin { pin, group, index, after }: ReadPin,
) -> Result<Bytes, Error> {
    let (host, until) = (&node.host, Instant::now() + MARK_APPLY_TIMEOUT);
    let pinned = loop {
        match node.pins().get(group, pin) {
            Some(pinned) if pinned.index == index => break pinned,
            _ if Instant::now() < until => sleep(MARK_POLL_INTERVAL).await,
            _ => return Err(Error::NotFound("the state at the cut is not pinned here".into())),
        }
    };
    let chunk = pinned.read(host, after).await.map_err(|error| Error::Unavailable(error.to_string()))?;
    if host.store().is_corrupted() {
        return Err(Error::Unavailable("the state of this node is corrupt".into()));
    }
    Ok([&chunk.header()[..], &chunk.body].concat().into())
}
