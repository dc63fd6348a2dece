//! Frees blob files that are partly dead, by moving their live values to new files.
//!
//! RocksDB deletes a file by itself once all of it is dead. Its own collection would also move the live
//! values of the oldest files in every compaction, even if nothing is dead. So that collection is on only
//! during a step of this module. It can take only the oldest files, and has to rewrite the tables that refer
//! to them.
//!
//! The *cost* of files is the size of their live values and of those tables. A step is due once the dead
//! bytes of all files reach the cost of all. The state therefore takes about twice its live size at most, and
//! freeing a byte costs at most one written byte. Where keys are overwritten at random, the oldest files are
//! the emptiest, and it costs far less. A step is also due once more bytes are dead than the disk has
//! available.

use std::collections::BTreeMap;

use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, LiveFile};

use super::listing::{self, Listed};
use crate::options::COMPACTION_MAX_BYTES;

/// The fewest dead bytes for which a step is due.
const MIN_DEAD_BYTES: u64 = 1 << 20;
/// On a full disk, a step is due once the dead bytes reach the cost divided by this.
const FULL_DISK_DIVISOR: u64 = 256;

/// The space on the disk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    /// The most bytes that a step may write before it frees any.
    pub(crate) bytes: u64,
    /// The free bytes beyond the reserve.
    pub(crate) available_bytes: u64,
}

/// Returns the number of the newest file that the next step frees, if one is due.
pub(super) fn plan(db: &DB, files: &[Listed], room: Room) -> Result<Option<u64>, rocksdb::Error> {
    if files.iter().map(|file| file.dead_bytes).sum::<u64>() < MIN_DEAD_BYTES {
        return Ok(None);
    }
    let tables = tables(db)?;
    Ok(choose(files, |table| tables.get(&table).map_or(0, |table| table.size as u64), room))
}

fn choose(files: &[Listed], table_bytes: impl Fn(u64) -> u64, room: Room) -> Option<u64> {
    let of_tables = |file: &Listed| file.tables.iter().map(|table| table_bytes(*table)).sum::<u64>();
    let cost: u64 = files.iter().map(|file| file.live_bytes() + of_tables(file)).sum();
    let allowed = room.available_bytes.clamp(cost / FULL_DISK_DIVISOR, cost);
    let mut dead: u64 = files.iter().map(|file| file.dead_bytes).sum();
    if dead < allowed {
        return None;
    }
    let (mut live, mut tables, mut last) = (0, 0, None);
    for file in files {
        (live, tables) = (live + file.live_bytes(), tables + of_tables(file));
        // Flushes pile up behind a long compaction. Each table is a compaction of its own, so a step that
        // rewrites many of them may move more.
        let fits = live <= room.bytes.min(COMPACTION_MAX_BYTES.max(tables));
        // A step goes a little beyond what is due, so that the next one is not due at once.
        let is_wanted = dead > allowed - allowed / 8 || file.dead_bytes >= file.live_bytes() * 7;
        if !fits || !is_wanted {
            break;
        }
        (dead, last) = (dead - file.dead_bytes, Some(file.number));
    }
    last
}

/// Frees the files up to the number `last`, as long as `goes_on`. Blocks.
pub(super) fn run(db: &DB, last: u64, goes_on: impl Fn() -> bool) -> Result<(), rocksdb::Error> {
    let result = compact_tables(db, last, goes_on);
    result.and(db.set_options(&[("enable_blob_garbage_collection", "false")]))
}

fn compact_tables(db: &DB, last: u64, goes_on: impl Fn() -> bool) -> Result<(), rocksdb::Error> {
    let mut options = CompactOptions::default();
    options.set_exclusive_manual_compaction(false);
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    // A compaction reports no failure, so the number of attempts is bounded.
    let mut attempts = None;
    while attempts != Some(0) && goes_on() {
        let files = listing::list(db)?;
        let old = &files[..files.partition_point(|file| file.number <= last)];
        let linked: Vec<_> = old.iter().flat_map(|file| &file.tables).collect();
        let Some(table) = linked.first() else { break };
        attempts = Some(attempts.unwrap_or(2 * linked.len()) - 1);
        let Some(key) = tables(db)?.remove(table).and_then(|table| table.start_key) else { continue };
        // RocksDB takes this share of the files that it has when a compaction begins, rounded down.
        let share = ((old.len() as f64 + 0.5) / files.len() as f64).min(1.0).to_string();
        let cutoff = ("blob_garbage_collection_age_cutoff", share.as_str());
        db.set_options(&[("enable_blob_garbage_collection", "true"), cutoff])?;
        // One key selects the whole table. Its range would select all tables below it, too.
        db.compact_range_opt(Some(&key), Some(&key), &options);
    }
    Ok(())
}

fn tables(db: &DB) -> Result<BTreeMap<u64, LiveFile>, rocksdb::Error> {
    let numbered = |table: LiveFile| Some((listing::table_number(&table.name)?, table));
    Ok(db.live_files()?.into_iter().filter_map(numbered).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns the last file of a step among files of 100 MiB, of which these many MiB are dead.
    fn step(dead: &[u64], table_mib: u64, room_mib: u64, is_full: bool) -> Option<u64> {
        let file = |(number, dead): (u64, &u64)| {
            let tables = if number == 0 { vec![99] } else { Vec::new() };
            Listed { number, bytes: 100 * MIB, dead_bytes: dead * MIB, tables }
        };
        let files: Vec<_> = (0..).zip(dead).map(file).collect();
        let available_bytes = if is_full { 0 } else { u64::MAX };
        choose(&files, |_| table_mib * MIB, Room { bytes: room_mib * MIB, available_bytes })
    }

    #[test]
    fn a_step_frees_the_oldest_files_once_half_is_dead() {
        assert_eq!(step(&[80, 60, 30, 20], 0, 999, false), None);
        assert_eq!(step(&[80, 60, 40, 30], 0, 999, false), Some(0));
        assert_eq!(step(&[80, 60, 40, 30], 50, 999, false), None, "the table counts as a cost");
        assert_eq!(step(&[90, 90, 90, 0], 0, 999, false), Some(2), "these are nearly free");
        assert_eq!(step(&[0, 80, 80, 80], 0, 999, false), Some(2), "a live file is in the way");
    }

    #[test]
    fn a_step_on_a_full_disk_frees_little_and_fits_the_room() {
        assert_eq!(step(&[0, 0, 5, 0], 0, 999, true), Some(2));
        assert_eq!(step(&[0, 0, 5, 0], 0, 250, true), Some(1));
        assert_eq!(step(&[0, 0, 5, 0], 0, 99, true), None);
        assert_eq!(step(&[0, 0, 0, 0, 0, 0, 9], 0, 999, true), Some(4), "one compaction is bounded");
    }
}
