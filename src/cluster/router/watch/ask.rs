//! The questions of watches to shards, and the subscriptions on which the answers rest.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use quoring_api::{
    changes::{ChangePage, ChangeQuery, ChangeReply, Scope},
    command::{Query, QueryResult},
    error::{Error, Outcome},
    ids::{GroupId, KeyRange},
    partitioner::AnyPartitioner,
};
use quoring_core::{
    auth::TokenId,
    ring::{
        frontier::Frontier,
        map::{IndexedMap, Shard},
    },
    shard::changes::MAX_WATCHED_TABLES,
};
use tokio::time::{Instant, sleep};

use super::{feed::Seed, feeds::Feeds};
use crate::cluster::{
    router::{
        Router,
        across::{MAX_PARALLEL_SHARDS, txn::Participants},
        requests::Target,
    },
    rpc::shard::{Consistency, TypedQuery},
};

/// The most shards of one watch. Its position has a number for each.
pub const MAX_WATCHED_SHARDS: usize = 1_024;
/// The pause before a request is divided by a newer map.
pub(super) const MAP_RETRY_PAUSE: Duration = Duration::from_millis(5);
/// How long a shard's leader waits for a change before it proves that it has none.
pub(in crate::cluster::router) const CHANGE_WAIT: Duration = Duration::from_secs(2);

/// The shards of a cluster, as watches reach them.
pub trait Watchable: Participants {
    /// Begins or renews a subscription in one shard. Returns false if the shard has no room for it.
    fn subscribe(
        &self,
        shard: (GroupId, KeyRange),
        scope: Scope,
        deadline: Instant,
    ) -> impl Future<Output = Result<bool, Error>> + Send;

    /// Returns what the watches of this node share.
    fn feeds(&self) -> &Feeds;

    /// Returns the token whose share of subscriptions and feeds the watches count against.
    fn owner(&self) -> Option<TokenId> {
        None
    }

    /// Returns the router, through which quiet feeds share their calls. Without one, each asks by itself.
    fn router(&self) -> Option<&Router> {
        None
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "nothing asks for it; the bug is a patch in tests/mutants")]
    fn has_snapshot_gap(&self) -> bool {
        false
    }
}

/// The reason why a watch cannot go on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchError {
    /// Changes after its position may be missing.
    Lost,
    /// A shard does not answer, or a limit is reached.
    Failed(Error),
}

impl From<Error> for WatchError {
    fn from(error: Error) -> Self {
        // A watch changes nothing that its client could see.
        let is_unknown = error.outcome() == Outcome::Unknown;
        Self::Failed(if is_unknown { Error::Unavailable(error.to_string()) } else { error })
    }
}

/// The part of an arc that one shard has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) shard: (GroupId, KeyRange),
    pub(super) key_range: KeyRange,
}

/// Divides an arc by a map.
pub(super) fn divide(map: &IndexedMap, arc: KeyRange) -> Vec<Part> {
    let part = |(own, shard): (KeyRange, &Shard)| {
        Some(Part { shard: (shard.group, own), key_range: own.intersect(&arc)? })
    };
    map.arcs_in(arc).filter_map(part).collect()
}

/// Returns whether no position may divide a transaction that lay in one shard.
pub(super) fn keeps_transactions(map: &IndexedMap) -> bool {
    map.partitioner() == AnyPartitioner::Folders
}

/// Returns the longest time for which a shard may fail to answer.
pub(super) fn timeout(map: &IndexedMap) -> Duration {
    Duration::from_millis(map.settings.request_timeout_ms)
}

impl TypedQuery for ChangeQuery {
    type Reply = ChangeReply;

    fn into_query(self) -> Query {
        Query::Changes(Box::new(self))
    }

    fn reply(result: QueryResult) -> Option<Self::Reply> {
        if let QueryResult::Changes(reply) = result { Some(reply) } else { None }
    }
}

/// The rows that a reader asks for, and the subscription that it relies on.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub(super) scope: &'a Scope,
    pub(super) prefix: &'a str,
}

impl Wanted<'_> {
    /// Returns the query for the changes of a part after a position, or for its present number.
    pub(super) fn query(self, part: Part, after: Option<&Frontier>, max_bytes: usize) -> ChangeQuery {
        ChangeQuery {
            scope: self.scope.clone(),
            prefix: self.prefix.to_owned(),
            key_range: part.key_range,
            after: after.map(|after| after.clipped(part.key_range).arcs(usize::MAX)),
            max_bytes: u32::try_from(max_bytes).unwrap_or(u32::MAX),
            spare_ms: None,
        }
    }
}

async fn ask(
    shards: &impl Watchable,
    part: Part,
    query: ChangeQuery,
    deadline: Instant,
) -> Result<ChangeReply, Error> {
    let target = Target::Shard(part.shard.0, part.shard.1);
    Ok(shards.ask(target, query, Consistency::Linearizable, deadline).await?.result)
}

/// Reads a page of changes. It never begins a subscription: the changes before that would be missing anyway.
pub(super) async fn page(
    shards: &impl Watchable,
    (part, scope): (Part, &Scope),
    query: ChangeQuery,
    deadline: Instant,
) -> Result<ChangePage, WatchError> {
    let ChangeReply::Page(page) = ask(shards, part, query, deadline).await? else {
        return Err(WatchError::Lost);
    };
    if page.needs_renewal {
        // The events do not wait for that. If it fails, the next page asks for it again.
        let (own, scope) = (shards.clone(), scope.clone());
        shards.spawn(async move { drop(own.subscribe(part.shard, scope, deadline).await) }.boxed());
    }
    Ok(page)
}

/// Returns a position that covers every write acknowledged before the call, in the shards that have a part
/// of an arc. Its subscriptions last for ten minutes at least. They begin only if `may_begin`.
pub(super) async fn present(
    shards: &impl Watchable,
    wanted: Wanted<'_>,
    arc: KeyRange,
    may_begin: bool,
) -> Result<Seed, WatchError> {
    let deadline = Instant::now() + timeout(&*shards.require_map()?);
    loop {
        let map = shards.require_map()?;
        // The position covers all of the scope in these shards, so that its other watchers share a feed.
        let holders =
            map.arcs_in(arc).map(|(own, _)| own).reduce(|first, last| KeyRange { end: last.end, ..first });
        let of_scope = map.partitioner().arc_of_prefix(&wanted.scope.prefix);
        let key_range = holders.and_then(|holders| holders.intersect(&of_scope)).unwrap_or(arc);
        let parts = divide(&map, key_range);
        if parts.len() > MAX_WATCHED_SHARDS {
            return Err(WatchError::Failed(Error::Refused(format!(
                "a watch covers at most {MAX_WATCHED_SHARDS} shards; watch single rows, or merge shards"
            ))));
        }
        let (groups, mut position) = (parts.iter().map(|part| part.shard.0).collect(), Frontier::default());
        let round = || {
            let numbers = stream::iter(parts.clone())
                .map(|part| number(shards, wanted, part, may_begin, deadline).boxed());
            numbers.buffer_unordered(MAX_PARALLEL_SHARDS).try_collect::<Vec<_>>()
        };
        let mut numbers = round().await;
        // A parent may have answered before its split, and its child after a transaction in both halves. The
        // split is done once the child has answered.
        if numbers.is_ok()
            && keeps_transactions(&map)
            && map.arcs_in(key_range).any(|(_, shard)| !shard.initialized)
        {
            numbers = round().await;
        }
        match numbers {
            Err(WatchError::Failed(Error::WrongShard { .. })) if Instant::now() < deadline => {
                sleep(MAP_RETRY_PAUSE).await;
            }
            numbers => {
                numbers?.into_iter().for_each(|(part, number)| position.raise(part, number));
                return Ok(Seed { key_range, groups, position: Arc::new(position) });
            }
        }
    }
}

async fn number(
    shards: &impl Watchable,
    wanted: Wanted<'_>,
    part: Part,
    may_begin: bool,
    deadline: Instant,
) -> Result<(KeyRange, u64), WatchError> {
    loop {
        match ask(shards, part, wanted.query(part, None, 0), deadline).await? {
            ChangeReply::Page(page) if !page.needs_renewal => return Ok((part.key_range, page.reached)),
            ChangeReply::Unwatched | ChangeReply::Lost if !may_begin => return Err(WatchError::Lost),
            _ if Instant::now() >= deadline => {
                return Err(Error::Unavailable("a shard has not subscribed in time".into()).into());
            }
            _ => {}
        }
        if !shards.subscribe(part.shard, wanted.scope.clone(), deadline).await? {
            return Err(no_room().into());
        }
    }
}

/// Returns the error of a shard that takes no further subscription.
pub(super) fn no_room() -> Error {
    Error::Busy(format!("a shard has {MAX_WATCHED_TABLES} watched tables"))
}
