//! Chains of increments from inventories, against full backups of the same states.

use std::{collections::BTreeMap, fs, path::Path};

use bytes::Bytes;
use proptest::{collection::vec, option, prelude::*, sample::select};
use quoring_api::{
    command::{Action, Command, Condition, Proposal, Reply, RowOp, Split, Timestamp, Value, Write},
    ids::{GroupId, KeyRange, Position},
    partitioner::AnyPartitioner,
    transaction::{Step, TxnId},
};
use quoring_core::{
    additions::{AddedProposal, AnyProposal, AnyReply, apply_proposal},
    ring::map::sample,
    shard::{AnyShard, Effect, intent::Intent, keys, machine::CommandRun, view::Overlay},
};

use super::Comparison;
use crate::runtime::backup::{inventories::Inventories, *};

const PARTITIONER: AnyPartitioner = AnyPartitioner::Xxh3;
const ROW: &str = "[a-h]";

#[derive(Debug, Clone)]
enum Event {
    Write(Write),
    Lock(Write),
    Resolve(String),
    Wait(u64),
    Split {
        row: String,
        is_prepared: bool,
    },
    BuildIndexes,
    /// Another replica, which has no inventory, takes over.
    Move,
    DamageInventories(usize),
    BackUp,
}

fn write() -> impl Strategy<Value = Write> {
    (ROW, select(&["", "s", "t"][..]), 0..4, option::of(1..300_u64), "[xy]?").prop_map(
        |(row, table, kind, ttl_ms, value)| {
            let column = "c".to_owned();
            let action = match kind {
                0 => Action::Delete { column },
                1 => Action::Touch { column, ttl_ms },
                _ => Action::Put { column, value: Value { bytes: value.into(), content_type: None, ttl_ms } },
            };
            Write { row, ops: vec![RowOp { table: table.into(), action, condition: Condition::Always }] }
        },
    )
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        60 => write().prop_map(Event::Write),
        15 => write().prop_map(Event::Lock),
        30 => ROW.prop_map(Event::Resolve),
        6 => (1..200_u64).prop_map(Event::Wait),
        3 => (ROW, any::<bool>()).prop_map(|(row, is_prepared)| Event::Split { row, is_prepared }),
        6 => Just(Event::BuildIndexes),
        1 => Just(Event::Move),
        1 => any::<usize>().prop_map(Event::DamageInventories),
        8 => Just(Event::BackUp),
    ]
}

/// Two of three transactions commit.
fn is_committed(id: TxnId) -> bool {
    !id.stamp.is_multiple_of(3)
}

struct Cluster {
    keys: BTreeMap<Vec<u8>, Bytes>,
    shards: Vec<(AnyShard, KeyRange)>,
    now: u64,
    dir: tempfile::TempDir,
    chain: Option<Backup>,
    /// The shards of the last backup whose changes a comparison has found.
    compared: usize,
}

impl Cluster {
    fn owner(&self, row: &str) -> usize {
        self.shards.iter().position(|(_, arc)| arc.contains(PARTITIONER.position(row))).unwrap()
    }

    fn propose(&mut self, shard: usize, proposal: Proposal) -> AnyReply {
        self.apply(shard, AnyProposal::Released(proposal))
    }

    fn apply(&mut self, shard: usize, proposal: AnyProposal) -> AnyReply {
        let (mut run, mut state) = (CommandRun::of(self.shards[shard].0), Overlay::new(&self.keys));
        let (reply, effects) =
            apply_proposal(&mut run, &mut state, proposal, Timestamp(self.now).into()).unwrap();
        for effect in effects {
            if let Effect::Fork(fork) = effect {
                fork.write(&mut state, true);
            }
        }
        run.finish(&mut state);
        for (key, value) in state.into_writes().0 {
            self.keys.remove(&key);
            self.keys.extend(value.map(|value| (key, value)));
        }
        reply
    }

    fn split(&mut self, row: &str, is_prepared: bool) {
        let (parent, at) = (self.owner(row), PARTITIONER.position(row));
        let (child, key_range) = (GroupId(self.now), self.shards[parent].1);
        self.apply(
            parent,
            AnyProposal::Added(AddedProposal::PrepareSplit {
                at: is_prepared.then_some(at),
                max_entries: 100,
            }),
        );
        if self.propose(parent, Proposal::Split(Split { child, at, key_range }))
            == AnyReply::Released(Reply::Split(true))
        {
            self.shards[parent].1.end = at;
            self.shards
                .insert(parent + 1, (AnyShard::new(child, PARTITIONER), KeyRange { start: at, ..key_range }));
        }
    }

    async fn happen(&mut self, event: Event) {
        self.now += 1;
        match event {
            Event::Write(write) => {
                self.propose(
                    self.owner(&write.row),
                    Proposal::Command(Command { writes: vec![write], idempotency_key: None }),
                );
            }
            Event::Lock(write) => {
                let id = TxnId { home: Position(0), stamp: self.now, nonce: 0 };
                self.propose(
                    self.owner(&write.row),
                    Proposal::Step(Step::Prepare { id, writes: vec![write], age_ms: None }),
                );
            }
            Event::Resolve(row) => {
                let Some(intent) = self.keys.get(&keys::intent(PARTITIONER.position(&row), &row)) else {
                    return;
                };
                let id = Intent::decode(intent).unwrap().id;
                self.propose(
                    self.owner(&row),
                    Proposal::Step(Step::Resolve { id, rows: vec![row], is_committed: is_committed(id) }),
                );
            }
            Event::Wait(ms) => self.now += ms,
            Event::Split { row, is_prepared } => self.split(&row, is_prepared),
            Event::BuildIndexes => {
                (0..self.shards.len()).for_each(|shard| drop(self.propose(shard, Proposal::BuildIndex)))
            }
            Event::Move => Inventories::remove_all(self.dir.path()),
            Event::DamageInventories(place) => damage(&self.dir.path().join("inventories"), place),
            Event::BackUp => {
                let (mut full, base) = (self.back_up("full", None).await, self.chain.take());
                let mut chain = self.back_up("chain", base).await;
                assert_eq!(cells(&mut chain).await, cells(&mut full).await);
                self.chain = Some(chain).filter(|chain| chain.chain().len() < reader::MAX_CHAIN_BACKUPS);
            }
        }
    }

    async fn back_up(&mut self, kind: &str, base: Option<Backup>) -> Backup {
        let ((sender, mut receiver), mut pieces) = (tokio::sync::mpsc::channel(100), Vec::new());
        let head = Head {
            partitioner: PARTITIONER.stand_in(),
            ..Head::new("1".into(), Timestamp(1), &sample::map())
        };
        let mut writer = Writer::under(PARTITIONER, Sink::stream(sender), head, None, base).unwrap();
        self.compared = 0;
        for (shard, arc) in self.shards.clone() {
            self.write_shard(&mut writer, &Inventories::new(self.dir.path(), kind == "chain"), shard, arc)
                .await;
        }
        writer.finish().await.unwrap();
        receiver.recv_many(&mut pieces, 100).await;
        let path = self.dir.path().join(format!("{kind}-{}", self.now));
        fs::write(&path, pieces.concat()).unwrap();
        Backup::open(&Location::Path(path), None).await.unwrap()
    }

    async fn write_shard(
        &mut self,
        writer: &mut Writer,
        inventories: &Inventories,
        shard: AnyShard,
        arc: KeyRange,
    ) {
        let (id, base) = writer.section_ids(arc);
        let changes = Comparison::begin(&self.keys, shard, inventories, id, base).unwrap().and_then(
            |mut comparison| {
                while !comparison.step(&self.keys).unwrap() {}
                comparison.finish().unwrap()
            },
        );
        let mut pairs = BTreeMap::<Bytes, Bytes>::new();
        if let Some(changes) = &changes {
            self.compared += 1;
            writer.begin_changes(arc, changes.unchanged).await.unwrap();
            pairs.extend(changes.read(&self.keys, &[], usize::MAX).unwrap());
        } else {
            writer.begin_shard(arc).await.unwrap();
            let owned = self.keys.iter().filter(|(key, _)| keys::ownership(key, shard.group, arc).0);
            pairs.extend(owned.map(|(key, value)| (key.clone().into(), value.clone())));
        }
        let (from, to) = keys::intents(arc);
        let intents = self.keys.range(from..to).map(|(_, intent)| Intent::decode(intent).unwrap());
        let committed = intents.filter(|intent| is_committed(intent.id)).flat_map(|intent| intent.changes);
        pairs.extend(committed.map(|(key, cell)| (key.into(), cell.unwrap_or_default())));
        pairs.retain(|_, value| changes.is_some() || !value.is_empty());
        writer.write(pairs.into_iter().collect()).await.unwrap();
    }
}

/// Changes a byte of each file, or cuts the file off there.
fn damage(path: &Path, place: usize) {
    fs::read_dir(path).into_iter().flatten().for_each(|entry| damage(&entry.unwrap().path(), place));
    if let Ok(mut bytes) = fs::read(path)
        && let Some(at) = place.checked_rem(bytes.len())
    {
        if place.is_multiple_of(3) {
            bytes.truncate(at)
        } else {
            bytes[at] ^= 1
        }
        fs::write(path, bytes).unwrap();
    }
}

async fn cells(backup: &mut Backup) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut cells = Vec::new();
    backup.verify_newest(Pace::default()).await.unwrap();
    backup.verify_at(Pace::default(), |key, cell| cells.push((key.to_vec(), cell.to_vec()))).await.unwrap();
    cells
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn each_chain_of_increments_equals_a_full_backup(events in vec(event(), 0..180)) {
        let (shards, dir) = (vec![(AnyShard::new(GroupId(1), PARTITIONER), KeyRange::FULL)], tempfile::tempdir().unwrap());
        let mut cluster = Cluster { keys: BTreeMap::new(), shards, now: 1_000, dir, chain: None, compared: 0 };
        let last = [Event::BuildIndexes, Event::BackUp, Event::BackUp];
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
            for event in [Event::BuildIndexes].into_iter().chain(events).chain(last) {
                cluster.happen(event).await;
            }
        });
        prop_assert_eq!(cluster.compared, cluster.shards.len());
    }
}
