//! `POST /cluster/restore`: takes the uploads of `quoring restore`, and hands each shard its part.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream};
use quoring_api::{
    command::Import,
    error::Error,
    format,
    ids::{GroupId, KeyRange, Position},
};
use quoring_core::{
    ring::{
        map::ClusterMap,
        partitioner::AnyPartitioner,
        restore::{Refused, Step},
    },
    shard::{import, keys},
    version_epoch,
};

use crate::{
    cluster::rpc::restore::{
        AdoptSettings, AdvanceRestore, Progress, SETTINGS_FORMAT, UPLOAD_FORMAT, Upload,
    },
    http::{
        error::{Kind, Problem},
        routing::{
            request::Call,
            response::{self, Response},
        },
    },
};

/// The most shards that one upload goes to at once.
const MAX_PARALLEL_IMPORTS: usize = 32;

type Imports = Vec<(GroupId, KeyRange, Import)>;

/// `POST /cluster/restore`.
pub(crate) async fn post(call: Call) -> Result<Response, Problem> {
    let map = call.backend().require_map()?;
    let refused = |why: Refused| Problem::new(Kind::Refused, why.to_string());
    let mut restore = map.restore.ok_or_else(|| refused(Refused::NotAwaited))?;
    let malformed = || Problem::invalid("this is no upload of quoring restore; use the nodes' version of it");
    if let Ok(offer) = format::decode::<SETTINGS_FORMAT, AdoptSettings>(&call.body) {
        call.require_version(format::ClusterVersion::SERVED_TIME)?;
        call.backend().coordinate(offer, call.deadline).await?;
        return response::json(&Progress { loaded: restore.loaded, done: restore.is_done });
    }
    let (backup, upload) = format::decode::<UPLOAD_FORMAT, _>(&call.body).map_err(|_| malformed())?;
    let advance = |step| call.backend().coordinate(AdvanceRestore { backup, step }, call.deadline);
    if restore.backup != Some(backup) && !matches!(upload, Upload::Step(Step::Begin { .. } | Step::Loaded(_)))
    {
        // The coordinators refuse the step if the backup is not theirs. Otherwise this map is old, and may
        // have the shards of another partitioner.
        advance(Step::Loaded(0)).await?;
        return Err(Problem::new(
            Kind::Unavailable,
            "this node has not learnt of the restore yet; try again",
        ));
    }
    let upload = match upload {
        Upload::Answers(arc, chunk) if map.settings.version < format::ClusterVersion::BIRTHS => {
            Upload::Answers(arc, without_stripped(chunk).ok_or_else(malformed)?)
        }
        upload => upload,
    };
    match upload {
        Upload::Cells(chunk) => {
            let cells =
                by_shard(&map, chunk, Import::Cells, |key, _| Some([keys::read_cell(key).ok()?.position]));
            commit(&call, cells.ok_or_else(malformed)?).await?;
        }
        Upload::Answers(arc, chunk) if map.partitioner() == AnyPartitioner::Xxh3 => {
            let answers = by_shard(&map, chunk, Import::Answers, |key, value| {
                let mut positions = import::check_answer(key, value).ok()?;
                if import::is_of_slot(key, value) || import::is_stripped(value) {
                    return Some(map.arcs_in(arc).map(|(part, _)| part.start).collect());
                }
                // After a split, a shard also has the answers of its sibling.
                positions.retain(|at| arc.contains(*at));
                Some(positions)
            });
            commit(&call, answers.ok_or_else(malformed)?).await?;
        }
        Upload::Answers(arc, chunk) => commit(&call, to_all(&map, arc, &Import::Answers(chunk))).await?,
        Upload::Step(Step::Open) => {
            // A seal is final, so no shard gets it before the cluster could open.
            restore = advance(Step::Loaded(0)).await?;
            restore.after(backup, &Step::Open, map.partitioner().stand_in()).map_err(refused)?;
            let no_time =
                || Problem::new(Kind::Unavailable, "the nodes do not agree on the time; set their clocks");
            let now = call.backend().clock().stamp().ok_or_else(no_time)?;
            let version = version_epoch::jump_or_leap(restore.version, now)
                .map_err(|why| Problem::new(Kind::Unavailable, why.to_string()))?;
            commit(&call, to_all(&map, KeyRange::FULL, &Import::Seal(version))).await?;
            // The seals have taken effect.
            restore = advance(Step::Open).await.map_err(|error| match error {
                Error::Unavailable(why) => Error::Unknown(why),
                error => error,
            })?;
        }
        Upload::Step(step) => restore = advance(step).await?,
    }
    response::json(&Progress { loaded: restore.loaded, done: restore.is_done })
}

/// Leaves out the idempotency records that a cluster before version 13 would have evicted.
fn without_stripped(chunk: Bytes) -> Option<Bytes> {
    let mut kept = Vec::new();
    for (key, record) in import::pairs(chunk)?.iter().filter(|(_, record)| !import::is_stripped(record)) {
        import::put_pair(&mut kept, key, record);
    }
    Some(kept.into())
}

/// Gives each pair of a chunk to the shards of its positions; `None` if one is malformed.
fn by_shard<P: IntoIterator<Item = Position>>(
    map: &ClusterMap,
    chunk: Bytes,
    kind: fn(Bytes) -> Import,
    positions: impl Fn(&[u8], &[u8]) -> Option<P>,
) -> Option<Imports> {
    let mut chunks: BTreeMap<_, (Option<usize>, Vec<u8>)> = BTreeMap::new();
    for (number, (key, value)) in import::pairs(chunk)?.iter().enumerate() {
        for position in positions(key, value)? {
            let (start, shard) = map.shard_at(position)?;
            let (last, chunk) = chunks.entry((start, shard.group)).or_default();
            if last.replace(number) != Some(number) {
                import::put_pair(chunk, key, value);
            }
        }
    }
    let chunks = chunks.into_iter();
    Some(
        chunks
            .map(|((start, group), (_, chunk))| (group, map.key_range(start), kind(chunk.into())))
            .collect(),
    )
}

/// Gives an import to every shard that has a part of an arc.
fn to_all(map: &ClusterMap, within: KeyRange, import: &Import) -> Imports {
    let overlapping = map.arcs().filter(|(arc, _)| arc.contains(within.start) || within.contains(arc.start));
    overlapping.map(|(arc, shard)| (shard.group, arc, import.clone())).collect()
}

async fn commit(call: &Call, imports: Imports) -> Result<(), Problem> {
    let one = |(group, arc, import)| call.backend().import(group, arc, import, call.deadline);
    Ok(stream::iter(imports.into_iter().map(Ok)).try_for_each_concurrent(MAX_PARALLEL_IMPORTS, one).await?)
}
