//! Orders the idempotency records of all old shards by their age. A new shard that gets more than it can keep
//! evicts those that came first, and clients retry the newest.

use std::{cmp::Reverse, collections::BTreeMap, ops::RangeInclusive};

use quoring_api::ids::KeyRange;
use quoring_core::shard::import;

use crate::{
    cluster::rpc::restore::Upload,
    runtime::backup::{Backup, Error},
};

/// The bytes of records after which a pass over the backup takes no further age.
const SORTED_ANSWERS_BYTES: usize = 128 << 20;

/// The size at which records are sent, bytes. They may go to many shards within one timeout.
const ANSWERS_REQUEST_BYTES: usize = 16 << 10;

/// The bytes of consecutive records that are grouped by their old shards, so that requests are not tiny. That
/// is a few percent of what a shard keeps.
const GROUPED_ANSWERS_BYTES: usize = 256 << 10;

/// Returns the ages that each pass over the backup takes, in milliseconds, the oldest first.
pub(super) async fn passes(backup: &mut Backup) -> Result<Vec<RangeInclusive<u64>>, Error> {
    let mut bytes_by_age: BTreeMap<u64, usize> = BTreeMap::new();
    for section in backup.manifest().sections.clone() {
        backup.seek_answers(&section).await?;
        while let Some((key, record)) = backup.next().await? {
            *bytes_by_age.entry(import::answer_age_ms(&key)).or_default() += key.len() + record.len();
        }
    }
    let mut passes: Vec<(RangeInclusive<u64>, usize)> = Vec::new();
    for (age, bytes) in bytes_by_age.into_iter().rev() {
        let open = passes.pop_if(|(_, taken)| *taken < SORTED_ANSWERS_BYTES);
        passes.push(open.map_or((age..=age, bytes), |(ages, taken)| (age..=*ages.end(), taken + bytes)));
    }
    Ok(passes.into_iter().map(|(ages, _)| ages).collect())
}

/// Returns the uploads of the records with these ages, the oldest first. `moves_rows` says that the new
/// cluster has another partitioner.
pub(super) async fn uploads(
    backup: &mut Backup,
    ages_ms: RangeInclusive<u64>,
    moves_rows: bool,
) -> Result<Vec<Upload>, Error> {
    let mut records = Vec::new();
    for section in backup.manifest().sections.clone() {
        backup.seek_answers(&section).await?;
        // A record does not name its rows, so under another partitioner any shard may need it.
        let arc = if moves_rows { KeyRange::FULL } else { section.key_range };
        while let Some((key, record)) = backup.next().await? {
            let (age_ms, mut pair) = (import::answer_age_ms(&key), Vec::new());
            if ages_ms.contains(&age_ms) && !(moves_rows && import::is_in_ring_order(&record)) {
                import::put_pair(&mut pair, &key, &record);
                records.push((age_ms, arc, pair));
            }
        }
    }
    records.sort_by_key(|(age_ms, ..)| Reverse(*age_ms));
    let (mut chunks, mut open, mut bytes) = (Vec::<(KeyRange, Vec<u8>)>::new(), BTreeMap::new(), 0);
    for (_, arc, pair) in records {
        let at = *open.entry(arc.start).or_insert_with(|| {
            chunks.push((arc, Vec::new()));
            chunks.len() - 1
        });
        chunks[at].1.extend_from_slice(&pair);
        bytes += pair.len();
        if bytes >= GROUPED_ANSWERS_BYTES {
            (open, bytes) = (BTreeMap::new(), 0);
        } else if chunks[at].1.len() >= ANSWERS_REQUEST_BYTES {
            open.remove(&arc.start);
        }
    }
    Ok(chunks.into_iter().map(|(arc, chunk)| Upload::Answers(arc, chunk.into())).collect())
}
