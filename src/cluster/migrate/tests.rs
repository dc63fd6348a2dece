//! Tests of the export, on logs that a crash can leave but a fixture seldom has.

use std::{collections::BTreeMap, path::PathBuf};

use bytes::Bytes;
use openraft::{
    EntryPayload,
    storage::{RaftLogStorage as _, RaftLogStorageExt as _},
};
use quoring_api::{
    command::{Action, Command, Condition, IdempotencyKey, Proposal, RowOp, Split, Value, Write},
    format,
    ids::{GroupId, KeyRange, Position},
};
use quoring_core::{
    config::Partitioner,
    ring::map::sample::CLUSTER_ID,
    shard::{cell, keys},
};
use raft_store::{
    Options, Store,
    types::{self, Entry, LogId, Membership, Node, leader_vote},
};
use tempfile::TempDir;

use super::*;
use crate::runtime::backup::{Backup, Location};

const GROUP: u64 = 1;
const MINUTE_MS: u64 = 60_000;

/// The stores of three workers, whose map has one shard of ordered rows.
struct Old {
    dir: TempDir,
    stores: Vec<Store>,
}

impl Old {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let open = |number| Store::open(Options::at(dir.path().join(format!("{number}")))).unwrap();
        let stores: Vec<_> = (0..3).map(open).collect();
        let settings = ("old", 3_u32, 1_u32, Partitioner::Ordered, [5_000_u64; 6]);
        let shards = BTreeMap::from([(Position(0), (GROUP, vec![0_u64, 1, 2], true, None::<u64>))]);
        let none = BTreeMap::<u64, ()>::new();
        let map = format::encode::<1>(&(7_u64, CLUSTER_ID, settings, &none, &none, shards));
        stores.iter().for_each(|store| store.set_meta(formats::MAP, &map).unwrap());
        Self { dir, stores }
    }

    /// Gives a worker a log: the voters, and then an entry for each term, time and command.
    async fn log(&self, worker: usize, commands: &[(u64, u64, &Proposal)]) {
        let nodes =
            (0..).zip(&self.stores).map(|(id, store)| (id, Node { addr: String::new(), store: store.id() }));
        let voters = Membership::new(vec![[0, 1, 2].into()], nodes.collect::<BTreeMap<_, _>>()).unwrap();
        let id = |term, index| LogId::new(*leader_vote(term, 0).leader_id(), index);
        let mut entries = vec![Entry { log_id: id(0, 0), payload: EntryPayload::Membership(voters) }];
        for (index, (term, at, command)) in (1..).zip(commands) {
            let command = format::encode_plain(command, &[]);
            let entry =
                [&[1][..], &at.to_le_bytes(), &(command.len() as u32).to_le_bytes(), &command].concat();
            let payload = EntryPayload::Normal(types::Command(entry.into()));
            entries.push(Entry { log_id: id(*term, index), payload });
        }
        let mut log = self.stores[worker].log(GROUP);
        log.save_vote(&leader_vote(1, 0)).await.unwrap();
        log.blocking_append(entries).await.unwrap();
    }

    /// Exports some of the workers. Returns each cell as `row=value@version`, and the number of shards.
    async fn export(self, workers: &[usize]) -> Result<(Vec<String>, usize), Error> {
        self.stores.into_iter().for_each(|store| store.shutdown().unwrap());
        let path = |name: &dyn ToString| -> PathBuf { self.dir.path().join(name.to_string()) };
        let dirs: Vec<_> = workers.iter().map(|number| OldDirectory::lock(&path(number)).unwrap()).collect();
        Export { dirs: &dirs, to: &path(&"backup"), accept_loss: false, report: &|_| () }.run().await?;
        let mut backup = Backup::open(&Location::Path(path(&"backup")), None).await?;
        let (sections, mut cells) = (backup.manifest().sections.clone(), Vec::new());
        for section in &sections {
            backup.seek_cells(section.key_range).await?;
            while let Some((key, bytes)) = backup.next().await? {
                let ((header, value), name) = (cell::read(&bytes).unwrap(), keys::read_cell(&key).unwrap());
                cells.push(format!("{}={}@{}", name.row, String::from_utf8_lossy(value), header.version));
            }
        }
        Ok((cells, sections.len()))
    }
}

fn put(row: &str, value: &'static str, key: Option<u128>) -> Proposal {
    let value = Value { bytes: Bytes::from_static(value.as_bytes()), content_type: None, ttl_ms: None };
    let op = RowOp {
        table: "t".into(),
        action: Action::Put { column: "c".into(), value },
        condition: Condition::Always,
    };
    let idempotency_key = key.map(|key| IdempotencyKey { key, fingerprint: 0 });
    Proposal::Command(Command { writes: vec![Write { row: row.into(), ops: vec![op] }], idempotency_key })
}

fn split_at(letter: u8) -> Proposal {
    Proposal::Split(Split {
        child: GroupId(2),
        at: Position(u64::from(letter) << 56),
        key_range: KeyRange::FULL,
    })
}

#[tokio::test]
async fn the_log_of_the_highest_term_wins_over_a_longer_one() {
    let old = Old::new();
    let [first, lost, kept] = [put("a", "first", None), put("b", "lost", None), put("z", "kept", None)];
    old.log(0, &[(1, 1, &first), (1, 2, &lost), (1, 3, &split_at(b'c')), (1, 4, &lost)]).await;
    old.log(1, &[(1, 1, &first), (2, 2, &kept)]).await;
    old.log(2, &[(1, 1, &first)]).await;
    assert_eq!(old.export(&[0, 1, 2]).await.unwrap(), (vec!["a=first@1".into(), "z=kept@2".into()], 1));
}

#[tokio::test]
async fn a_fork_that_no_disk_has_is_made_again() {
    let old = Old::new();
    let [low, high, late] = [put("a", "low", None), put("z", "high", None), put("z", "not here", None)];
    old.log(0, &[(1, 1, &high), (1, 2, &split_at(b'c'))]).await;
    old.log(1, &[(1, 1, &high), (2, 2, &split_at(b'm')), (2, 3, &late), (2, 4, &low)]).await;
    assert_eq!(old.export(&[0, 1]).await.unwrap(), (vec!["a=low@2".into(), "z=high@1".into()], 2));
}

#[tokio::test]
async fn a_key_is_forgotten_after_ten_minutes_even_if_the_shard_was_idle() {
    let old = Old::new();
    let [one, repeat, two] =
        [put("a", "one", Some(7)), put("a", "repeat", Some(7)), put("a", "two", Some(7))];
    let (start, repeated) = (MINUTE_MS, put("b", "repeated", Some(8)));
    let log = [(1, start, &one), (1, start + 9 * MINUTE_MS, &repeat), (1, start + 10 * MINUTE_MS, &two)];
    let log = [&log[..], &[(1, start, &repeated), (1, start + 19 * MINUTE_MS, &repeated)]].concat();
    old.log(0, &log).await;
    assert_eq!(old.export(&[0, 1]).await.unwrap().0, ["a=two@2", "b=repeated@3"]);
}

#[tokio::test]
async fn a_voter_that_has_forgotten_its_log_makes_no_majority() {
    let forget: [fn(&Store); 2] = [
        |store| store.drop_group(GROUP).unwrap(),
        |store| store.set_meta(formats::ROLLED_BACK, &format::encode::<1>(&9_u64)).unwrap(),
    ];
    for forget in forget {
        let old = Old::new();
        old.log(0, &[]).await;
        old.log(1, &[(1, 1, &put("a", "acknowledged", None))]).await;
        forget(&old.stores[1]);
        assert!(matches!(old.export(&[0, 1]).await, Err(Error::NoMajority(GroupId(GROUP)))));
    }
    assert!(matches!(Old::new().export(&[0, 1, 2]).await, Err(Error::NoCopy(Position(0)))));
}

#[tokio::test]
async fn a_voter_that_was_wiped_and_added_again_makes_no_majority() {
    let old = Old::new();
    old.log(0, &[]).await;
    old.log(1, &[(1, 1, &put("a", "acknowledged", None))]).await;
    old.stores[1].drop_group(GROUP).unwrap();
    old.stores[1].log(GROUP).save_vote(&leader_vote(2, 2)).await.unwrap();
    assert!(matches!(old.export(&[0, 1]).await, Err(Error::NoMajority(GroupId(GROUP)))));
}
