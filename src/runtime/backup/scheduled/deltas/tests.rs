//! Deltas in a directory: their way from a backup, their folding, damage, and pruning.

use std::{collections::BTreeMap, fs, path::PathBuf};

use bytes::Bytes;
use quoring_api::{
    command::Timestamp,
    ids::{KeyRange, PinId, Position},
};
use quoring_core::{
    coordinator::backups::chains::Name,
    ring::map::{equal_ranges, sample},
    shard::{
        cell::{self, Header},
        import::put_pair,
        keys,
    },
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::*;
use crate::runtime::backup::{
    Backup, Destination, Error, Head, Key, Location, Sink, Writer, storage::PART_BYTES,
};

type Cells = BTreeMap<Bytes, Bytes>;

/// The time of the delta with the number 0. Each further one is a minute later.
const START_MS: u64 = 1_900_000_000_000;

struct Place {
    dir: tempfile::TempDir,
    deltas: Deltas,
    key: Key,
}

fn time(number: u64) -> Timestamp {
    Timestamp(START_MS + number * 60_000)
}

fn key_of(row: u32) -> Bytes {
    let row = row.to_string();
    keys::cell("t", sample::map().partitioner().position(&row), &row, "c").into()
}

fn cell_of(value: &[u8]) -> Bytes {
    cell::encode(
        &Header { version: 0, written_at: Timestamp(1), expires_at: None, content_type: None },
        value,
    )
}

impl Place {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let location = Location::Path(dir.path().into());
        Destination::open(&location).await.unwrap().mark(sample::map().cluster).await.unwrap();
        let deltas =
            Deltas::create(&Destination::open(&location).await.unwrap(), sample::map().cluster).await;
        Self { dir, deltas: deltas.unwrap(), key: Key::new(b"key") }
    }

    /// Writes a delta that follows these cuts. Its base is the first of them.
    async fn write(&self, number: u64, cut: u64, follows: &[u64], changes: &Cells) -> DeltaName {
        let map = sample::map();
        let follows: Vec<_> = follows.iter().copied().map(PinId).collect();
        let name = DeltaName { number, at: time(number), cut: PinId(cut), base: follows.first().copied() };
        let partitioner = map.partitioner();
        let summary = Summary {
            cluster: map.cluster,
            partitioner,
            cut: name.cut,
            at: name.at,
            follows,
            version: 0,
            facts: None,
        };
        let mut encoder = Encoder::begin(&summary, Some(&self.key)).await.unwrap();
        let mut chunk = Vec::new();
        changes.iter().for_each(|change| put_pair(&mut chunk, change.0, change.1));
        for piece in [Some(Piece::Cells(chunk.into())), None] {
            for file in encoder.push(piece).await.unwrap() {
                self.deltas.put(name, file.0, file.1).await.unwrap();
            }
        }
        name
    }

    /// Writes a full backup of three shards, shortly after the delta with this number.
    async fn back_up(&self, number: u64, cut: u64, cells: &Cells) -> Backup {
        let map = sample::map();
        let place = Location::Path(self.dir.path().join(cut.to_string()));
        let head = Head::new("1".into(), Timestamp(time(number).0 + 1), &map);
        let sink = Sink::create(&place).await.unwrap();
        let mut writer =
            Writer::of_cut(PinId(cut), map.partitioner(), sink, head, Some(&self.key), None).unwrap();
        for ends in equal_ranges(3).zip(equal_ranges(3).skip(1).chain([Position(0)])) {
            let arc = KeyRange { start: ends.0, end: ends.1 };
            let own =
                cells.clone().into_iter().filter(|it| arc.contains(keys::read_cell(&it.0).unwrap().position));
            writer.begin_shard(arc).await.unwrap();
            writer.write(own.collect()).await.unwrap();
        }
        writer.finish().await.unwrap();
        Backup::open(&place, Some(&self.key)).await.unwrap()
    }

    fn path(&self, name: DeltaName) -> PathBuf {
        name.within(self.dir.path().to_str().unwrap(), Name::tag(sample::map().cluster)).into()
    }

    /// Returns the cuts of the route from a backup, and the cut beyond its gap.
    async fn cuts(&self, from: Origin) -> (Vec<u64>, Option<u64>) {
        let route = self.deltas.route(from, Timestamp(u64::MAX), Some(&self.key)).await.unwrap();
        (route.names.iter().map(|name| name.cut.0).collect(), route.beyond_gap.map(|name| name.cut.0))
    }

    async fn verify(&self, name: DeltaName) -> Result<(), Error> {
        self.deltas.open(name, Some(&self.key)).await?.verify().await
    }
}

#[tokio::test]
async fn a_fold_of_many_runs_equals_the_last_cut() {
    let place = Place::new().await;
    let mut rng = StdRng::seed_from_u64(1);
    let mut cells: Cells = (0..200).map(|row| (key_of(row), cell_of(b"first"))).collect();
    let base = place.back_up(989, 1, &cells).await;
    let mut names = Vec::new();
    // The numbers pass from one folder to the next.
    for number in 990..1_015_u64 {
        let mut change = |_| {
            let value = if rng.random_bool(0.4) { Bytes::new() } else { cell_of(&number.to_be_bytes()) };
            (key_of(rng.random_range(0..300)), value)
        };
        let changes: Cells = (0..fold::RUN_BYTES / 100).map(&mut change).collect();
        names
            .push(place.write(number, number, &[if number == 990 { 1 } else { number - 1 }], &changes).await);
        cells.extend(changes);
    }
    cells.retain(|_, value| !value.is_empty());
    let route = place.deltas.route(Origin::from(&base), time(2_000), Some(&place.key)).await.unwrap();
    assert_eq!((&route.names, route.beyond_gap), (&names, None));

    let mut folded = fold(base.fork(), &place.deltas, &names, Some(&place.key)).await.unwrap();
    folded.verify(|_| ()).await.unwrap();
    let mut read = Cells::new();
    for section in folded.manifest().sections.clone() {
        folded.seek_cells(section.key_range).await.unwrap();
        while let Some(cell) = folded.next().await.unwrap() {
            read.insert(cell.0, cell.1);
        }
    }
    assert_eq!(
        (&read, folded.manifest().cells(), folded.manifest().head.at),
        (&cells, cells.len() as u64, time(1_014))
    );
    assert!(fold(base, &place.deltas, &names[1..], Some(&place.key)).await.is_err());
}

#[tokio::test]
async fn a_route_passes_the_deltas_of_two_leaders_and_ends_at_a_gap() {
    let place = Place::new().await;
    let none = &Cells::new();
    let first = place.write(1, 10, &[], none).await;
    // The write of 21 seemed to fail, so 22 has its number and follows it, too.
    let late = place.write(2, 21, &[10], none).await;
    place.write(2, 22, &[10, 21], none).await;
    place.write(3, 30, &[22, 7], none).await;
    place.write(4, 40, &[], none).await;
    place.write(5, 50, &[40, 8], none).await;
    assert_eq!(place.cuts(first.into()).await, (vec![22, 30], Some(40)));
    assert_eq!(place.cuts(late.into()).await, (vec![22, 30], Some(40)));
    assert_eq!(place.cuts((&place.back_up(2, 7, none).await).into()).await, (vec![30], Some(40)));
    assert_eq!(place.cuts((&place.back_up(4, 8, none).await).into()).await, (vec![50], None));
    assert_eq!(place.cuts((&place.back_up(4, 9, none).await).into()).await, (vec![], Some(50)));
    let spans = spans(&Location::Path(place.dir.path().into()), &[]).await.unwrap();
    assert_eq!(spans.iter().map(|span| span.deltas).collect::<Vec<_>>(), [4, 2]);
}

#[tokio::test]
async fn a_stray_file_hides_nothing_and_a_copy_of_the_cluster_is_no_gap() {
    let place = Place::new().await;
    let none = &Cells::new();
    let key = Some(&place.key);
    let backup = place.back_up(0, 7, none).await;
    place.write(1, 10, &[7], none).await;
    let second = place.write(2, 20, &[10], none).await;
    for number in [500, 5_000] {
        let stray = DeltaName { number, at: Timestamp(START_MS - 1), cut: PinId(1), base: None };
        place.deltas.put(stray, 0, "x".into()).await.unwrap();
    }
    assert_eq!(place.cuts((&backup).into()).await, (vec![10, 20], None));

    // The cluster is booted from a snapshot of the time of its first delta.
    let name = DeltaName { base: None, ..place.write(3, 31, &[10], none).await };
    fs::rename(place.path(DeltaName { base: Some(PinId(10)), ..name }), place.path(name)).unwrap();
    assert_eq!(place.deltas.beyond(second.into(), key).await, Ok(Some(Beyond::Fork(name))));
    assert_eq!(place.deltas.fork_after((&backup).into(), time(3), key).await, Ok(Some(name)));
    assert_eq!(place.deltas.fork_after(name.into(), time(9), key).await, Ok(None));
    let beside = place.write(3, 30, &[20], none).await;
    let after = place.write(4, 41, &[31], none).await;
    place.deltas.list(0).await.unwrap();
    assert_eq!(place.deltas.fork_beside(beside, key).await, Ok(Some(name)));
    assert_eq!(place.deltas.fork_beside(after, key).await, Ok(None));
    fs::write(place.path(name), "").unwrap();
    place.deltas.fork_after((&backup).into(), time(3), key).await.unwrap_err();
}

#[tokio::test]
async fn no_changed_cut_or_foreign_file_passes() {
    let place = Place::new().await;
    let name = place.write(1, 2, &[1], &[(key_of(1), cell_of(b"v"))].into()).await;
    let good = fs::read(place.path(name)).unwrap();
    let other = fs::read(place.path(place.write(2, 3, &[2], &Cells::new()).await)).unwrap();
    let flipped = (0..good.len()).map(|at| [&good[..at], &[good[at] ^ 1], &good[at + 1..]].concat());
    let cut = (0..good.len()).map(|length| good[..length].to_vec());
    for bad in flipped.chain(cut).chain([other, [&good[..], &[0]].concat()]) {
        fs::write(place.path(name), bad).unwrap();
        assert!(place.verify(name).await.unwrap_err().to_string().contains(&name.to_string()));
    }
    fs::write(place.path(name), good).unwrap();
    place.verify(name).await.unwrap();
    assert!(place.deltas.open(name, None).await.is_err());
}

#[tokio::test]
async fn a_large_delta_needs_all_of_its_files() {
    let place = Place::new().await;
    let mut noise = vec![0_u8; 2 * PART_BYTES as usize];
    rand::fill(&mut noise[..]);
    let first = place.write(0, 1, &[], &Cells::new()).await;
    let name = place.write(1, 2, &[1], &[(key_of(1), cell_of(&noise))].into()).await;
    let names = [first, name, place.write(2, 3, &[2], &Cells::new()).await];
    let whole = async || {
        let mut route = Route { names: names.into(), ..Route::default() };
        place.deltas.end_at_missing_file(&mut route).await.unwrap();
        let spans = spans(&Location::Path(place.dir.path().into()), &[]).await.unwrap();
        let spans: Vec<_> = spans.iter().map(|span| (span.deltas, span.longest_pause_ms)).collect();
        (route.names.len(), spans, place.deltas.last_readable(&names, Some(&place.key)).await)
    };
    assert_eq!(whole().await, (3, vec![(3, 60_000)], Some(names[2])));
    fs::remove_file(place.path(name).with_file_name(name.file(2))).unwrap();
    assert_eq!(whole().await, (1, vec![(1, 0), (1, 0)], Some(first)));
}

#[tokio::test]
async fn pruning_keeps_what_the_oldest_backup_needs_and_other_files() {
    let place = Place::new().await;
    let mut paths = Vec::new();
    for number in 998..1_004 {
        paths.push(place.path(place.write(number, number, &[number - 1], &Cells::new()).await));
    }
    let note = paths[2].with_file_name("note");
    fs::write(&note, "").unwrap();
    for step in [(998, 6), (1_001, 3), (9_000, 1)] {
        place.deltas.prune(time(step.0), time(9_000)).await.unwrap();
        assert_eq!(paths.iter().rev().take_while(|path| path.exists()).count(), step.1);
    }
    assert!(note.exists() && !paths[0].parent().unwrap().exists());
}

#[test]
fn a_name_has_one_form() {
    let text = "000000001002-20300317T174640.000Z-00000000000000ab-none.delta";
    let name = DeltaName::parse(text).unwrap();
    assert_eq!(name, DeltaName { number: 1_002, at: time(0), cut: PinId(0xab), base: None });
    let url = format!("s3://b/p/deltas-0000000c/000000001/{text}");
    assert_eq!(
        (name.within("s3://b/p/", 12), DeltaName::in_place(&url)),
        (url.clone(), Some(("s3://b/p", 12, name)))
    );
    for other in [&text[1..], &format!("{text}.draft"), &format!("{text}.1.part")] {
        assert_eq!((DeltaName::parse(other), DeltaName::of_any_file(other)), (None, Some(name)));
    }
}
