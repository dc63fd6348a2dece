//! The coordinator group's state as small records, so that a command rewrites only those it touched.
//!
//! ```text
//! 01                       header: cluster, settings, coordinators, epoch, counters, options
//! 02 node                  a worker
//! 03 start                 a shard
//! 04 id                    an id that only pings
//! 05 node                  the name of a removed worker
//! 06 node                  the last incarnation of a worker's store
//! 07 name                  a token and its last use
//! 0a                       the latest run that compares replicas
//! 0b start                 the last verdict on a shard
//! 0c                       the last merges; then the groups that a restore has replaced, if there are any
//! 0d position              an operator's split, under `auto_shards`
//! 0e                       the number of workers at an operator's last merge, under `auto_shards`
//! 10 number                a backup job
//! 11                       the state of a standby
//! ```
//!
//! Numbers are big-endian, a store is the 16 bytes of its UUID. Each value is a format byte and
//! postcard (docs/internals/formats.md).

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::{
    command::Timestamp,
    format,
    ids::{ClusterId, Epoch, NodeId, Position, StoreId},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::state::{Changed, Record, State};
use crate::{
    auth::Token,
    config::{Settings, WithOptions},
    ring::{
        map::{ClusterMap, Coordinator},
        restore::Restore,
    },
};

const FORMAT: u8 = 5;
const HEADER: u8 = 1;
const WORKER: u8 = 2;
const SHARD: u8 = 3;
const PINGED: u8 = 4;
const REMOVED: u8 = 5;
const INCARNATION: u8 = 6;
const TOKEN: u8 = 7;
const RUN: u8 = 10;
const VERDICT: u8 = 11;
const MERGES: u8 = 12;
const MANUAL_SPLIT: u8 = 13;
const MANUAL_MERGE: u8 = 14;
const BACKUP: u8 = 0x10;
const STANDBY: u8 = 0x11;

/// The error for stored records that cannot be decoded: the node must not continue with them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the coordinators' records cannot be read: {0}")]
pub struct Unreadable(String);

#[derive(Serialize, Deserialize)]
struct Header {
    cluster: ClusterId,
    settings: Settings,
    restore: Option<Restore>,
    settings_revision: u64,
    coordinators: BTreeMap<NodeId, Coordinator>,
    epoch: Epoch,
    next_node: u64,
    next_group: u64,
    auth_enabled: bool,
    last_token: u64,
    given_up: BTreeSet<StoreId>,
}

impl Record {
    /// Returns the record's key.
    pub fn key(&self) -> Vec<u8> {
        match self {
            Record::Header => vec![HEADER],
            Record::Worker(node) => join(WORKER, &node.0.to_be_bytes()),
            Record::Shard(start) => join(SHARD, &start.0.to_be_bytes()),
            Record::Run => vec![RUN],
            Record::Merges => vec![MERGES],
            Record::ManualSplit(at) => join(MANUAL_SPLIT, &at.0.to_be_bytes()),
            Record::ManualMerge => vec![MANUAL_MERGE],
            Record::Verdict(start) => join(VERDICT, &start.0.to_be_bytes()),
            Record::Pinged(id) => join(PINGED, id.as_str().as_bytes()),
            Record::Removed(node) => join(REMOVED, &node.0.to_be_bytes()),
            Record::Incarnation(node) => join(INCARNATION, &node.0.to_be_bytes()),
            Record::Token(name) => join(TOKEN, name.as_bytes()),
            Record::Backup(number) => join(BACKUP, &number.to_be_bytes()),
        }
    }

    fn read(key: &[u8]) -> Option<Self> {
        let (kind, rest) = key.split_first()?;
        let number = || Some(u64::from_be_bytes(rest.try_into().ok()?));
        let id = |bytes: &[u8]| std::str::from_utf8(bytes).ok()?.parse().ok();
        Some(match *kind {
            HEADER if rest.is_empty() => Record::Header,
            WORKER => Record::Worker(NodeId(number()?)),
            SHARD => Record::Shard(Position(number()?)),
            RUN if rest.is_empty() => Record::Run,
            MERGES if rest.is_empty() => Record::Merges,
            MANUAL_SPLIT => Record::ManualSplit(Position(number()?)),
            MANUAL_MERGE if rest.is_empty() => Record::ManualMerge,
            VERDICT => Record::Verdict(Position(number()?)),
            PINGED => Record::Pinged(id(rest)?),
            REMOVED => Record::Removed(NodeId(number()?)),
            INCARNATION => Record::Incarnation(NodeId(number()?)),
            TOKEN => Record::Token(std::str::from_utf8(rest).ok()?.to_owned()),
            BACKUP => Record::Backup(number()?),
            _ => return None,
        })
    }
}

impl State {
    /// Returns a record's key and its value, `None` if the record no longer exists.
    pub fn write(&self, record: &Record) -> (Vec<u8>, Option<Vec<u8>>) {
        let map = self.map.as_ref();
        let value = match record {
            Record::Header => map.map(|map| {
                let header = Header {
                    cluster: map.cluster,
                    settings: map.settings.clone(),
                    restore: map.restore,
                    settings_revision: map.settings_revision,
                    coordinators: map.coordinators.clone(),
                    epoch: map.epoch,
                    next_node: self.next_node,
                    next_group: self.next_group,
                    auth_enabled: map.auth.enabled,
                    last_token: map.auth.last_id,
                    given_up: map.given_up.clone(),
                };
                encode(&WithOptions::new(header, self.options.clone()))
            }),
            Record::Worker(node) => map.and_then(|map| map.workers.get(node)).map(encode),
            Record::Shard(start) => map.and_then(|map| map.shards.get(start)).map(encode),
            Record::Run => self.verification.run.as_ref().map(encode),
            Record::Merges if !self.replaced_groups.is_empty() => {
                Some(encode(&(&self.merges, &self.replaced_groups)))
            }
            Record::Merges => (!self.merges.is_empty()).then(|| encode(&self.merges)),
            Record::ManualSplit(at) => self.manual.splits.contains(at).then(|| encode(&())),
            Record::ManualMerge => self.manual.merged_at_workers.as_ref().map(encode),
            Record::Verdict(start) => self.verification.verdicts.get(start).map(encode),
            Record::Pinged(id) => self.pinged.get(id).map(encode),
            Record::Removed(node) => self.removed.get(node).map(encode),
            Record::Incarnation(node) => self.incarnations.get(node).map(encode),
            Record::Backup(number) => self.backups.0.get(number).map(encode),
            Record::Token(name) => {
                let token = map.and_then(|map| map.auth.tokens.get(name));
                token.map(|token| encode(&(&**token, self.last_used(token.id))))
            }
        };
        (record.key(), value)
    }

    /// Works as [`Self::write`], for all that a command has changed.
    #[doc(hidden)]
    pub fn write_changed(&self, changed: &Changed) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let standby = changed.has_standby.then(|| (vec![STANDBY], self.standby.as_ref().map(encode)));
        changed.iter().map(|record| self.write(record)).chain(standby).collect()
    }

    /// Returns the keys and values of all records, for a snapshot.
    pub fn records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let map = self.map.iter();
        let map = map.flat_map(|map| {
            let workers = map.workers.keys().map(|node| Record::Worker(*node));
            let shards = map.shards.keys().map(|start| Record::Shard(*start));
            std::iter::once(Record::Header).chain(workers).chain(shards)
        });
        let pinged = self.pinged.keys().map(|id| Record::Pinged(id.clone()));
        let removed = self.removed.keys().map(|node| Record::Removed(*node));
        let incarnations = self.incarnations.keys().map(|node| Record::Incarnation(*node));
        let tokens = self.map.iter().flat_map(|map| map.auth.tokens.keys().cloned().map(Record::Token));
        let verdicts = self.verification.verdicts.keys().copied().map(Record::Verdict);
        let backups = self.backups.0.keys().copied().map(Record::Backup);
        let records = map.chain(pinged).chain(removed).chain(incarnations).chain(tokens);
        let manual = self.manual.splits.iter().copied().map(Record::ManualSplit).chain([Record::ManualMerge]);
        records
            .chain([Record::Run])
            .chain(verdicts)
            .chain([Record::Merges])
            .chain(manual)
            .chain(backups)
            .filter_map(|record| {
                let (key, value) = self.write(&record);
                value.map(|value| (key, value))
            })
            .chain(self.standby.iter().map(|standby| (vec![STANDBY], encode(standby))))
    }

    /// Builds the state from its records, in any order.
    pub fn from_records<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        records: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, Unreadable> {
        let mut state = State::default();
        let (mut workers, mut shards, mut tokens) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for (key, value) in records {
            let (key, value) = (key.as_ref(), value.as_ref());
            match Record::read(key) {
                Some(Record::Header) => {
                    let WithOptions::<Header> { value: header, options } = decode(value)?;
                    state.options = options;
                    state.next_node = header.next_node;
                    state.next_group = header.next_group;
                    let mut map = ClusterMap::initial(header.cluster, header.settings, header.coordinators);
                    map.restore = header.restore;
                    map.epoch = header.epoch;
                    map.given_up = header.given_up;
                    map.settings_revision = header.settings_revision;
                    (map.auth.enabled, map.auth.last_id) = (header.auth_enabled, header.last_token);
                    state.map = Some(map);
                }
                Some(Record::Worker(node)) => {
                    workers.insert(node, decode(value)?);
                }
                Some(Record::Shard(start)) => {
                    shards.insert(start, decode(value)?);
                }
                Some(Record::Run) => state.verification.run = Some(decode(value)?),
                Some(Record::Merges) => match decode(value) {
                    Ok(merges) => state.merges = merges,
                    Err(_) => (state.merges, state.replaced_groups) = decode(value)?,
                },
                Some(Record::ManualSplit(at)) => {
                    decode::<()>(value)?;
                    state.manual.splits.insert(at);
                }
                Some(Record::ManualMerge) => state.manual.merged_at_workers = Some(decode(value)?),
                Some(Record::Verdict(start)) => {
                    state.verification.verdicts.insert(start, decode(value)?);
                }
                Some(Record::Pinged(id)) => {
                    state.pinged.insert(id, decode(value)?);
                }
                Some(Record::Removed(node)) => {
                    state.removed.insert(node, decode(value)?);
                }
                Some(Record::Incarnation(node)) => {
                    state.incarnations.insert(node, decode(value)?);
                }
                Some(Record::Token(name)) => {
                    let (token, last_used): (Token, Option<Timestamp>) = decode(value)?;
                    state.last_used.extend(last_used.map(|at| (token.id, at)));
                    tokens.insert(name, token.into());
                }
                Some(Record::Backup(number)) => {
                    state.backups.0.insert(number, decode(value)?);
                }
                None if key == [STANDBY] => state.standby = Some(decode(value)?),
                None => return Err(Unreadable(format!("a key of {} bytes is none of ours", key.len()))),
            }
        }
        match &mut state.map {
            Some(map) => (map.workers, map.shards, map.auth.tokens) = (workers, shards, tokens),
            None if workers.is_empty() && shards.is_empty() && tokens.is_empty() => {}
            None => return Err(Unreadable("the header is missing".to_owned())),
        }
        if let Some(map) = &state.map {
            map.check().map_err(|error| Unreadable(error.to_string()))?;
            state.by_id = map.workers.iter().map(|(node, worker)| (worker.id.clone(), *node)).collect();
            state.by_group = map.shards.iter().map(|(start, shard)| (shard.group, *start)).collect();
        }
        Ok(state)
    }
}

fn join(kind: u8, rest: &[u8]) -> Vec<u8> {
    [&[kind], rest].concat()
}

fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    format::encode::<FORMAT>(value)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Unreadable> {
    format::decode::<FORMAT, _>(bytes).map_err(|error| Unreadable(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::{
        super::state::{Manual, Merge, Pinged},
        *,
    };
    use crate::{
        auth::{TokenId, sample::TOKEN},
        coordinator::{
            backups::{
                Backups,
                sample::{JOB, job},
            },
            verification::runs::{Run, Verdict, Verification},
        },
        fixed_bytes::{check, parse},
        ring::map::sample::{self, CLUSTER, COORDINATORS, RESTORE, SETTINGS, SHARD, WORKER},
    };
    use quoring_api::ids::{GroupId, Incarnation, WorkerId};

    #[test]
    fn records_have_fixed_bytes() {
        let id = |id: &str| -> WorkerId { id.parse().unwrap() };
        let state = State {
            map: Some(sample::map()),
            options: Default::default(),
            pinged: BTreeMap::from([(id("p"), Pinged { addr: "p:1".into(), since: Timestamp(300) })]),
            removed: BTreeMap::from([(NodeId(8), id("w8"))]),
            incarnations: BTreeMap::from([(NodeId(2), Incarnation { id: 4, durable_seq: 5 })]),
            last_used: BTreeMap::from([(TokenId(2), Timestamp(8))]),
            verification: Verification {
                run: Some(Run { number: 1, started_at: Timestamp(2), finished_at: Some(Timestamp(3)) }),
                verdicts: [(Position(0), Verdict::of(1, 2, &BTreeMap::new()))].into(),
            },
            backups: Backups([(3, (job(), true))].into()),
            standby: None,
            merges: vec![Merge { epoch: Epoch(5), sources: [GroupId(1), GroupId(2)], into: GroupId(3) }],
            replaced_groups: BTreeSet::new(),
            manual: Manual { splits: [Position(7)].into(), merged_at_workers: Some(4) },
            next_node: 9,
            next_group: 10,
            by_id: BTreeMap::from([(id("w2"), NodeId(2))]),
            by_group: BTreeMap::from([(GroupId(3), Position(0))]),
        };
        let expected = [
            (
                "01",
                format!(
                    "05 | {CLUSTER} | {SETTINGS} | 01 {RESTORE} | 0d | {COORDINATORS} | 0c | 09 | 0a | 01 | 02 | 01 10 59*16"
                ),
            ),
            ("02 | 00*7 02", format!("05 | {WORKER}")),
            ("03 | 00*8", format!("05 | {SHARD}")),
            ("04 | 'p'", "05 | 03 'p:1' | ac02".to_owned()),
            ("05 | 00*7 08", "05 | 02 'w8'".to_owned()),
            ("06 | 00*7 02", "05 | 04 05".to_owned()),
            ("07 | 't'", format!("05 | {TOKEN} | 01 08")),
            ("0a", "05 | 01 | 02 | 01 03".to_owned()),
            ("0b | 00*8", "05 | 01 02 01 00 | 00 | 00".to_owned()),
            ("0c", "05 | 01 | 05 | 01 02 | 03".to_owned()),
            ("0d | 00*7 07", "05".to_owned()),
            ("0e", "05 | 04".to_owned()),
            ("10 | 00*7 03", format!("05 | {JOB} | 01")),
        ];
        assert_eq!(state.records().count(), expected.len());
        for ((key, value), (key_text, text)) in state.records().zip(&expected) {
            check(&key, key_text);
            check(&value, text);
        }
        let records = expected.iter().map(|(key, value)| (parse(key), parse(value)));
        assert_eq!(State::from_records(records).unwrap(), state);
        let restored = State { replaced_groups: [GroupId(6)].into(), ..state };
        check(&restored.write(&Record::Merges).1.unwrap(), "05 | 01 | 05 | 01 02 | 03 | 01 06");
        assert!(State::from_records(restored.records()).unwrap().is_retired(GroupId(6)));
        let is_kind = |kind: &u8| {
            [1, 9].into_iter().any(|length| {
                let mut key = vec![b'a'; length];
                key[0] = *kind;
                Record::read(&key).is_some()
            })
        };
        assert_eq!(
            (0..=u8::MAX).filter(is_kind).collect::<Vec<_>>(),
            [1, 2, 3, 4, 5, 6, 7, 10, 11, 12, 13, 14, 16],
            "each has a row"
        );
    }
}
