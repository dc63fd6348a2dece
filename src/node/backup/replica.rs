//! The part of a worker in a cut: it marks the shards that it leads, and serves its pinned states.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quoring_api::{
    error::Error,
    ids::{GroupId, KeyRange, PinId},
};
use quoring_core::shard::{
    AnyShard,
    changed_keys::{Marking, Summary},
    keys,
    view::{Fatal, View as _},
};
use raft_store::{Chunk, SnapshotPosition, StoreError};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::{
        consensus::snapshot::chunk_size::ChunkSize,
        replica::{AppliedView, pins::Pin, shard::unavailable},
        rpc::{
            backup::{ComparePin, Compared, EndHolds, Mark, Marked, ReadPin, ReadPinPart},
            deltas::{GetPinned, Pinned, SummarizePin},
        },
    },
    node::state::Node,
    runtime::tasks::spawn_blocking,
};

/// How long a read waits for a follower to apply the mark.
const MARK_APPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// Interval between checks whether it has.
const MARK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The size at which a reply with the values of changed keys ends, bytes.
const PINNED_VALUES_BYTES: usize = 1 << 20;

pub(in crate::node) async fn mark(
    node: &Node,
    Mark { pin, shards }: Mark,
    marking: Option<Marking>,
    deadline: Instant,
) -> Result<Vec<Marked>, Error> {
    let mark = |(group, key_range): (GroupId, KeyRange)| {
        of_shard(group, async move {
            let (replica, _) = node.router.replica(group, node.epoch())?;
            let pinned = replica.mark_with(pin, marking, deadline).await?;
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

async fn pinned(node: &Node, group: GroupId, pin: PinId, index: u64) -> Result<Pin, Error> {
    let until = Instant::now() + MARK_APPLY_TIMEOUT;
    loop {
        match node.pins().get(group, pin) {
            Some(pinned) if pinned.index == index => return Ok(pinned),
            _ if Instant::now() < until => sleep(MARK_POLL_INTERVAL).await,
            _ => return Err(Error::NotFound("the state at the cut is not pinned here".into())),
        }
    }
}

fn check_whole(node: &Node) -> Result<(), Error> {
    if node.host.store().is_corrupted() {
        Err(unavailable("the state of this node is corrupt"))
    } else {
        Ok(())
    }
}

pub(in crate::node) async fn compare_pin(node: &Node, request: ComparePin) -> Result<Compared, Error> {
    let view = pinned(node, request.group, request.pin, request.index).await?.applied_view();
    check_whole(node)?;
    if node.host.store().is_low_on_space() {
        return Err(unavailable("this node's disk has no space for an inventory"));
    }
    let shard = AnyShard::new(request.group, node.router.require_map()?.partitioner());
    node.comparisons.step(view, shard, request).await
}

pub(in crate::node) async fn read_pin(node: &Node, request: ReadPinPart) -> Result<Bytes, Error> {
    let ReadPinPart { read: ReadPin { pin, group, index, mut after }, end, chunk_bytes, only_changes } =
        request;
    let (pinned, max_bytes) = (pinned(node, group, pin, index).await?, ChunkSize::granted(chunk_bytes));
    let changes = only_changes.then(|| node.comparisons.changes(group, pin));
    let changes =
        changes.map(|it| it.ok_or_else(|| unavailable("the changes are not known here"))).transpose()?;
    let read = async {
        if let Some(changes) = changes {
            let (view, last) = (pinned.applied_view(), after.clone().unwrap_or_default());
            let failed = |reason| StoreError::Engine { verb: "read the changed cells", reason };
            let cells = spawn_blocking(move || changes.read(&view, &last, max_bytes)).await;
            let cells = cells.map_err(|error| failed(error.to_string()))?.map_err(|fatal| failed(fatal.0))?;
            if !cells.is_empty() {
                return Ok(Chunk::of_cells(&cells));
            }
            // An increment has all idempotency records, which follow the expiry index.
            after = after.max(Some(keys::expiries().1.into()));
        }
        pinned.source.chunk_within(SnapshotPosition { seq: 0, after }, end, max_bytes).await
    };
    let chunk = node.host.throttled(read).await.map_err(unavailable)?;
    check_whole(node)?;
    Ok([&chunk.header()[..], &chunk.body].concat().into())
}

/// Reads a pinned state on a blocking thread.
async fn inspect<T: Send + 'static>(
    node: &Node,
    Pinned { pin, group, index }: Pinned,
    read: impl FnOnce(&AppliedView, AnyShard) -> Result<T, Fatal> + Send + 'static,
) -> Result<T, Error> {
    let view = pinned(node, group, pin, index).await?.applied_view();
    let shard = AnyShard::new(group, node.router.require_map()?.partitioner());
    let found =
        spawn_blocking(move || read(&view, shard)).await.map_err(unavailable)?.map_err(unavailable)?;
    check_whole(node).map(|()| found)
}

pub(in crate::node) async fn summarize(
    node: &Node,
    SummarizePin(at, arc): SummarizePin,
) -> Result<Summary, Error> {
    inspect(node, at, move |view, shard| Summary::read(view, shard, arc)).await
}

pub(in crate::node) async fn get_pinned(
    node: &Node,
    GetPinned(at, keys): GetPinned,
) -> Result<Vec<Bytes>, Error> {
    let read = move |view: &AppliedView, _| {
        let (mut values, mut bytes) = (Vec::new(), 0);
        for key in &keys {
            let value = view.get(key)?.unwrap_or_default();
            bytes += value.len();
            values.push(value);
            if bytes >= PINNED_VALUES_BYTES {
                break;
            }
        }
        Ok(values)
    };
    inspect(node, at, read).await
}
