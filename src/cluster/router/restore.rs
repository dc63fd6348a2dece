//! Takes the uploads of `quoring restore` and of a standby's follower, and hands each shard its part.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quoring_api::{
    command::Import,
    error::Error,
    format::ClusterVersion,
    ids::{GroupId, KeyRange, Position},
};
use quoring_core::{
    coordinator::standby::{self, Order, Standby},
    ring::{
        map::ClusterMap,
        partitioner::AnyPartitioner,
        restore::{Refused, Restore, Step},
    },
    shard::{
        import, keys,
        request::Request,
        standby::{Follow, Part},
    },
    version_epoch,
};
use tokio::time::Instant;

use super::Router;
use crate::cluster::rpc::{
    deltas::{GetStandby, OrderStandby, StandbyUpload},
    restore::{AdvanceRestore, Upload},
};

/// The most shards that one upload goes to at once.
const MAX_PARALLEL_IMPORTS: usize = 32;

/// What each of some shards gets.
type Shares<T> = Vec<(GroupId, KeyRange, T)>;

pub(crate) fn malformed_upload() -> Error {
    Error::Invalid("this is no upload of quoring restore; use the nodes' version of it".into())
}

fn refused(why: Refused) -> Error {
    Error::Refused(why.to_string())
}

fn not_learnt() -> Error {
    Error::Unavailable("this node has not learnt of the restore yet; try again".into())
}

impl Router {
    /// Takes a part of the backup with this fingerprint, and returns how far the restore is.
    pub(crate) async fn upload(
        &self,
        backup: u128,
        upload: Upload,
        deadline: Instant,
    ) -> Result<Restore, Error> {
        let map = self.require_map()?;
        let restore = map.restore.ok_or_else(|| refused(Refused::NotAwaited))?;
        let advance = |step| self.coordinate(AdvanceRestore { backup, step }, deadline);
        if restore.backup != Some(backup)
            && !matches!(upload, Upload::Step(Step::Begin { .. } | Step::Loaded(_)))
        {
            // The coordinators refuse the step if the backup is not theirs. Otherwise this map is old, and
            // may have the shards of another partitioner.
            advance(Step::Loaded(0)).await?;
            return Err(not_learnt());
        }
        match upload {
            Upload::Cells(chunk) => {
                self.import_all(cells_by_shard(&map, chunk)?, Import::Cells, deadline).await?
            }
            Upload::Answers(arc, chunk) => {
                self.import_all(answers_by_shard(&map, arc, chunk)?, Import::Answers, deadline).await?
            }
            Upload::Step(Step::Open) => return Box::pin(self.seal_and_open(&map, backup, deadline)).await,
            Upload::Step(step) => return advance(step).await,
        }
        Ok(restore)
    }

    async fn seal_and_open(
        &self,
        map: &ClusterMap,
        backup: u128,
        deadline: Instant,
    ) -> Result<Restore, Error> {
        let advance = |step| self.coordinate(AdvanceRestore { backup, step }, deadline);
        // A seal is final, so no shard gets it before the cluster could open.
        let restore = advance(Step::Loaded(0)).await?;
        restore.after(backup, &Step::Open, map.partitioner().stand_in()).map_err(refused)?;
        let no_time = || Error::Unavailable("the nodes do not agree on the time; set their clocks".into());
        let now = self.clock().stamp().ok_or_else(no_time)?;
        let version = version_epoch::jump_or_leap(restore.version, now)
            .map_err(|why| Error::Unavailable(why.to_string()))?;
        self.import_all(to_all(map, KeyRange::FULL, &version), Import::Seal, deadline).await?;
        // The seals have taken effect.
        advance(Step::Open).await.map_err(|error| match error {
            Error::Unavailable(why) => Error::Unknown(why),
            error => error,
        })
    }

    async fn import_all<T>(
        &self,
        shares: Shares<T>,
        kind: fn(T) -> Import,
        deadline: Instant,
    ) -> Result<(), Error> {
        let one = |share: (GroupId, KeyRange, T)| self.import(share.0, share.1, kind(share.2), deadline);
        stream::iter(shares.into_iter().map(Ok)).try_for_each_concurrent(MAX_PARALLEL_IMPORTS, one).await
    }

    /// Takes a request of a follower. Returns the state of the standby, unless the request was data that the
    /// shards have taken. It is not for programs.
    #[doc(hidden)]
    pub async fn follow(&self, upload: StandbyUpload, deadline: Instant) -> Result<Option<Standby>, Error> {
        let map = self.require_map()?;
        let order = |order| self.coordinate(OrderStandby(order), deadline);
        let look = || self.coordinate(GetStandby, deadline);
        let parts = |shares: Shares<Bytes>, kind: fn(Bytes) -> Part| -> Shares<Part> {
            shares.into_iter().map(|share| (share.0, share.1, kind(share.2))).collect()
        };
        let is_taken = match upload {
            StandbyUpload::Look => return look().await,
            StandbyUpload::Order(sent) => return order(sent).await,
            // An older map may have the shards of another partitioner.
            _ if !map.options().has_standby() => return Err(not_learnt()),
            StandbyUpload::Cells(round, chunk) => {
                self.follow_all(round, parts(cells_by_shard(&map, chunk)?, Part::Cells), deadline).await?
            }
            StandbyUpload::Answers(round, arc, chunk) => {
                self.follow_all(round, parts(answers_by_shard(&map, arc, chunk)?, Part::Answers), deadline)
                    .await?
            }
            StandbyUpload::Clear(round) => {
                let is_empty =
                    self.follow_all(round, to_all(&map, KeyRange::FULL, &Part::Clear), deadline).await?;
                return if is_empty {
                    order(Order::In(round, standby::Step::Cleared)).await
                } else {
                    look().await
                };
            }
            StandbyUpload::Open => {
                let standby = look().await?.filter(|standby| standby.is_promoted);
                let Some(Standby { round, reached: Some(reached), .. }) = &standby else {
                    return Err(refused(Refused::TooEarly));
                };
                let moment = to_all(&map, KeyRange::FULL, &Part::Moment(reached.at));
                self.follow_all(*round, moment, deadline).await?;
                Box::pin(self.seal_and_open(&map, reached.fingerprint, deadline)).await?;
                return Ok(standby);
            }
        };
        if is_taken { Ok(None) } else { look().await }
    }

    /// Returns whether every shard has taken its part.
    async fn follow_all(&self, round: u64, shares: Shares<Part>, deadline: Instant) -> Result<bool, Error> {
        let one = |share: (GroupId, KeyRange, Part)| {
            let request = Request::Follow(Follow { arc: share.1, round, part: share.2 });
            self.offer(share.0, share.1, request, deadline)
        };
        let taken = stream::iter(shares).map(one).buffer_unordered(MAX_PARALLEL_IMPORTS);
        taken.try_fold(true, |all, one| async move { Ok(all && one) }).await
    }
}

fn cells_by_shard(map: &ClusterMap, chunk: Bytes) -> Result<Shares<Bytes>, Error> {
    by_shard(map, chunk, |key, _| Some([keys::read_cell(key).ok()?.position])).ok_or_else(malformed_upload)
}

/// `arc` is that of the old shard.
fn answers_by_shard(map: &ClusterMap, arc: KeyRange, mut chunk: Bytes) -> Result<Shares<Bytes>, Error> {
    if map.settings.version < ClusterVersion::BIRTHS {
        chunk = without_stripped(chunk).ok_or_else(malformed_upload)?;
    }
    if map.partitioner() != AnyPartitioner::Xxh3 {
        return Ok(to_all(map, arc, &chunk));
    }
    let answers = by_shard(map, chunk, |key, value| {
        let mut positions = import::check_answer(key, value).ok()?;
        if import::is_of_slot(key, value) || import::is_stripped(value) {
            return Some(map.arcs_in(arc).map(|part| part.0.start).collect());
        }
        // After a split, a shard also has the answers of its sibling.
        positions.retain(|at| arc.contains(*at));
        Some(positions)
    });
    answers.ok_or_else(malformed_upload)
}

/// Leaves out the idempotency records that a cluster before version 13 would have evicted.
fn without_stripped(chunk: Bytes) -> Option<Bytes> {
    let mut kept = Vec::new();
    for pair in import::pairs(chunk)?.iter().filter(|pair| !import::is_stripped(&pair.1)) {
        import::put_pair(&mut kept, &pair.0, &pair.1);
    }
    Some(kept.into())
}

/// The chunk for one shard, and the number of its last pair.
#[derive(Default)]
struct Share {
    chunk: Vec<u8>,
    last: Option<usize>,
}

/// Gives each pair of a chunk to the shards of its positions; `None` if one is malformed.
fn by_shard<P: IntoIterator<Item = Position>>(
    map: &ClusterMap,
    chunk: Bytes,
    positions: impl Fn(&[u8], &[u8]) -> Option<P>,
) -> Option<Shares<Bytes>> {
    let mut shares: BTreeMap<Position, Share> = BTreeMap::new();
    for (number, pair) in import::pairs(chunk)?.iter().enumerate() {
        for position in positions(&pair.0, &pair.1)? {
            let share = shares.entry(map.shard_at(position)?.0).or_default();
            if share.last.replace(number) != Some(number) {
                import::put_pair(&mut share.chunk, &pair.0, &pair.1);
            }
        }
    }
    Some(
        shares
            .into_iter()
            .map(|it| (map.shards[&it.0].group, map.key_range(it.0), it.1.chunk.into()))
            .collect(),
    )
}

/// Gives something to every shard that has a part of an arc.
fn to_all<T: Clone>(map: &ClusterMap, within: KeyRange, share: &T) -> Shares<T> {
    let overlapping = map.arcs().filter(|it| it.0.contains(within.start) || within.contains(it.0.start));
    overlapping.map(|it| (it.1.group, it.0, share.clone())).collect()
}
