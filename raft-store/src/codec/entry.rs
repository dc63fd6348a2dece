//! Encoding of entries, votes, log ids, memberships and snapshot metas, on disk and for transports that send
//! the same bytes.
//!
//! Integers are LEB128 varints. An entry is `kind | term | leader | index | payload`. The payload extends to
//! the end of the buffer, so a command is a slice of what was read and is never copied. Kind numbers are
//! never reused; the store's format version covers the rest.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};
use openraft::EntryPayload;
use openraft::vote::{RaftLeaderId, RaftVote};
use uuid::Uuid;

use crate::{
    codec::{end, put_varint, take, take_u8, take_varint},
    error::StoreError,
    types::{Command, Entry, LogId, Membership, Node, SnapshotMeta, StoredMembership, TypeConfig, Vote},
};

type LeaderId = openraft::alias::LeaderIdOf<TypeConfig>;

const BLANK: u8 = 0;
const NORMAL: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Maximum size that [`encode`] adds to a command: kind and three varints, in bytes.
pub const ENTRY_OVERHEAD_BYTES: usize = 1 + 3 * 10;

/// Maximum list length for which a decoder reserves memory before it has read the elements.
const RESERVE_MAX: usize = 64;

/// Appends an encoded entry to `out`.
pub fn encode(entry: &Entry, out: &mut Vec<u8>) {
    let kind = match &entry.payload {
        EntryPayload::Blank => BLANK,
        EntryPayload::Normal(_) => NORMAL,
        EntryPayload::Membership(_) => MEMBERSHIP,
    };
    out.push(kind);
    encode_log_id(&entry.log_id, out);
    match &entry.payload {
        EntryPayload::Blank => {}
        EntryPayload::Normal(command) => out.extend_from_slice(&command.0),
        EntryPayload::Membership(membership) => encode_membership(membership, out),
    }
}

/// Decodes an entry that takes up all of `bytes`; its command is a slice of them.
pub fn decode(bytes: &Bytes) -> Result<Entry, StoreError> {
    let mut rest = bytes.clone();
    let kind = take_u8(&mut rest, "an entry")?;
    let log_id = decode_log_id(&mut rest)?;
    let payload = match kind {
        BLANK => EntryPayload::Blank,
        NORMAL => EntryPayload::Normal(Command(rest.split_off(0))),
        MEMBERSHIP => EntryPayload::Membership(decode_membership(&mut rest)?),
        _ => return Err(StoreError::Decode { what: "an entry", reason: "its kind is unknown" }),
    };
    if kind != NORMAL {
        end(&rest, "an entry")?;
    }
    Ok(Entry { log_id, payload })
}

/// Decodes only the log id of an entry.
pub(crate) fn decode_entry_log_id(bytes: &[u8]) -> Result<LogId, StoreError> {
    let mut rest = bytes;
    take_u8(&mut rest, "an entry")?;
    decode_log_id(&mut rest)
}

/// Appends a log id.
pub fn encode_log_id(id: &LogId, out: &mut Vec<u8>) {
    put_varint(id.leader_id.term, out);
    put_varint(id.leader_id.node_id, out);
    put_varint(id.index, out);
}

/// Reads a log id from the front of `bytes`.
pub fn decode_log_id(bytes: &mut impl Buf) -> Result<LogId, StoreError> {
    let what = "a log id";
    let leader_id = LeaderId::new(take_varint(bytes, what)?, take_varint(bytes, what)?);
    Ok(LogId::new(leader_id, take_varint(bytes, what)?))
}

/// Appends an optional log id.
pub fn encode_log_id_option(id: Option<&LogId>, out: &mut Vec<u8>) {
    out.push(id.is_some().into());
    if let Some(id) = id {
        encode_log_id(id, out);
    }
}

/// Reads an optional log id from the front of `bytes`.
pub fn decode_log_id_option(bytes: &mut impl Buf) -> Result<Option<LogId>, StoreError> {
    match take_u8(bytes, "a log id")? {
        0 => Ok(None),
        1 => Ok(Some(decode_log_id(bytes)?)),
        _ => Err(StoreError::Decode { what: "a log id", reason: "neither present nor absent" }),
    }
}

/// Appends a vote.
pub fn encode_vote(vote: &Vote, out: &mut Vec<u8>) {
    put_varint(vote.leader_id().term, out);
    put_varint(*vote.leader_id().node_id(), out);
    out.push(vote.is_committed().into());
}

/// Reads a vote from the front of `bytes`.
pub fn decode_vote(bytes: &mut impl Buf) -> Result<Vote, StoreError> {
    let what = "a vote";
    let leader_id = LeaderId::new(take_varint(bytes, what)?, take_varint(bytes, what)?);
    match take_u8(bytes, what)? {
        0 => Ok(Vote::from_leader_id(leader_id, false)),
        1 => Ok(Vote::from_leader_id(leader_id, true)),
        _ => Err(StoreError::Decode { what, reason: "neither committed nor not" }),
    }
}

/// Appends a membership.
pub fn encode_membership(membership: &Membership, out: &mut Vec<u8>) {
    let configs = membership.get_joint_config();
    put_varint(configs.len() as u64, out);
    for config in configs {
        put_varint(config.len() as u64, out);
        config.iter().for_each(|id| put_varint(*id, out));
    }
    put_varint(membership.nodes().count() as u64, out);
    for (id, node) in membership.nodes() {
        put_varint(*id, out);
        out.extend_from_slice(node.store.as_bytes());
        put_varint(node.addr.len() as u64, out);
        out.extend_from_slice(node.addr.as_bytes());
    }
}

/// Reads a membership from the front of `bytes`.
pub fn decode_membership(bytes: &mut impl Buf) -> Result<Membership, StoreError> {
    let what = "a membership";
    let configs_len = take_varint(bytes, what)? as usize;
    let mut configs = Vec::with_capacity(configs_len.min(RESERVE_MAX));
    for _ in 0..configs_len {
        let mut config = BTreeSet::new();
        for _ in 0..take_varint(bytes, what)? {
            config.insert(take_varint(bytes, what)?);
        }
        configs.push(config);
    }
    let mut nodes = BTreeMap::new();
    for _ in 0..take_varint(bytes, what)? {
        let id = take_varint(bytes, what)?;
        let store = Uuid::from_slice(&take(bytes, 16, what)?)
            .map_err(|_| StoreError::Decode { what, reason: "a store id is not 16 bytes" })?;
        let len = take_varint(bytes, what)? as usize;
        let addr = String::from_utf8(take(bytes, len, what)?.into())
            .map_err(|_| StoreError::Decode { what, reason: "an address is not UTF-8" })?;
        nodes.insert(id, Node { addr, store });
    }
    crate::version::membership(configs, nodes)
        .ok_or(StoreError::Decode { what, reason: "a configuration is empty, or names an unknown node" })
}

/// Appends a membership and the id of its entry.
pub fn encode_stored_membership(stored: &StoredMembership, out: &mut Vec<u8>) {
    encode_log_id_option(stored.log_id().as_ref(), out);
    encode_membership(stored.membership(), out);
}

/// Reads a membership and the id of its entry from the front of `bytes`.
pub fn decode_stored_membership(bytes: &mut impl Buf) -> Result<StoredMembership, StoreError> {
    let log_id = decode_log_id_option(bytes)?;
    Ok(StoredMembership::new(log_id, decode_membership(bytes)?))
}

/// Appends a snapshot's meta.
pub fn encode_snapshot_meta(meta: &SnapshotMeta, out: &mut Vec<u8>) {
    encode_log_id_option(meta.last_log_id.as_ref(), out);
    encode_stored_membership(&meta.last_membership, out);
}

/// Reads a snapshot's meta from the front of `bytes`.
pub fn decode_snapshot_meta(bytes: &mut impl Buf) -> Result<SnapshotMeta, StoreError> {
    let last_log_id = decode_log_id_option(bytes)?;
    Ok(SnapshotMeta { last_log_id, last_membership: decode_stored_membership(bytes)? })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::fixed_bytes::{check, parse};

    const ID: &str = "ac02 02 03";
    const MEMBERSHIP: &str =
        "02 | 01 01 | 02 02 03 | 03 | 01 51*16 03 'a:1' | 02 52*16 03 'a:2' | 03 53*16 03 'a:3'";

    fn id_and_membership() -> (LogId, Membership) {
        let node = |id: u8| Node { addr: format!("a:{id}"), store: Uuid::from_bytes([0x50 + id; 16]) };
        let nodes = BTreeMap::from([1, 2, 3].map(|id: u8| (id.into(), node(id))));
        let configs = vec![BTreeSet::from([1]), BTreeSet::from([2, 3])];
        (LogId::new(LeaderId::new(300, 2), 3), Membership::new(configs, nodes).unwrap())
    }

    #[test]
    fn entries_have_fixed_bytes() {
        let (log_id, membership) = id_and_membership();
        for (payload, text) in [
            (EntryPayload::Blank, format!("00 | {ID}")),
            (EntryPayload::Normal(Command(Bytes::from_static(b"command"))), format!("01 | {ID} | 'command'")),
            (EntryPayload::Membership(membership), format!("02 | {ID} | {MEMBERSHIP}")),
        ] {
            let (entry, mut found) = (Entry { log_id, payload }, Vec::new());
            encode(&entry, &mut found);
            check(&found, &text);
            assert_eq!(decode(&parse(&text).into()).unwrap(), entry);
        }
        let is_unknown = |kind: u8| {
            let read = decode(&vec![kind, 0, 0, 0].into());
            matches!(read, Err(StoreError::Decode { reason: "its kind is unknown", .. }))
        };
        assert!((3..=u8::MAX).all(is_unknown), "each kind has a row");
    }

    #[test]
    fn records_have_fixed_bytes() {
        let (id, membership) = id_and_membership();
        let written = |write: &dyn Fn(&mut Vec<u8>)| {
            let mut bytes = Vec::new();
            write(&mut bytes);
            bytes
        };
        check(&written(&|out| encode_log_id(&id, out)), ID);
        check(&written(&|out| encode_log_id_option(None, out)), "00");
        for (is_committed, text) in [(false, "ac02 02 00"), (true, "ac02 02 01")] {
            let vote = Vote::from_leader_id(LeaderId::new(300, 2), is_committed);
            check(&written(&|out| encode_vote(&vote, out)), text);
            assert_eq!(decode_vote(&mut &parse(text)[..]).unwrap(), vote);
        }
        let last_membership = StoredMembership::new(Some(LogId::new(LeaderId::new(1, 2), 1)), membership);
        let meta = SnapshotMeta { last_log_id: Some(id), last_membership };
        let text = format!("01 {ID} | 01 01 02 01 | {MEMBERSHIP}");
        check(&written(&|out| encode_snapshot_meta(&meta, out)), &text);
        assert_eq!(decode_snapshot_meta(&mut &parse(&text)[..]).unwrap(), meta);
    }

    fn log_id() -> impl Strategy<Value = LogId> {
        (any::<u64>(), any::<u64>(), any::<u64>()).prop_map(|(t, n, i)| LogId::new(LeaderId::new(t, n), i))
    }

    fn membership() -> impl Strategy<Value = Membership> {
        let config = proptest::collection::btree_set(0u64..300, 1..5);
        let learners = proptest::collection::btree_set(any::<u64>(), 0..3);
        (proptest::collection::vec(config, 0..3), learners, ".{0,20}", any::<u128>()).prop_map(
            |(configs, learners, addr, store)| {
                let node = Node { addr, store: Uuid::from_u128(store) };
                let ids = configs.iter().flatten().copied().chain(learners);
                let nodes: BTreeMap<u64, Node> = ids.map(|id| (id, node.clone())).collect();
                Membership::new(configs, nodes).unwrap()
            },
        )
    }

    fn entry() -> impl Strategy<Value = Entry> {
        let payload = prop_oneof![
            Just(EntryPayload::Blank),
            any::<Vec<u8>>().prop_map(|bytes| EntryPayload::Normal(Command(bytes.into()))),
            membership().prop_map(EntryPayload::Membership),
        ];
        (log_id(), payload).prop_map(|(log_id, payload)| Entry { log_id, payload })
    }

    proptest! {
        #[test]
        fn entries_round_trip(entry in entry()) {
            let mut bytes = Vec::new();
            encode(&entry, &mut bytes);
            if let EntryPayload::Normal(command) = &entry.payload {
                prop_assert!(bytes.len() <= command.0.len() + ENTRY_OVERHEAD_BYTES);
            }
            let bytes = Bytes::from(bytes);
            prop_assert_eq!(decode_entry_log_id(&bytes).unwrap(), entry.log_id);
            prop_assert_eq!(decode(&bytes).unwrap(), entry);
        }

        #[test]
        fn records_round_trip(
            applied in proptest::option::of(log_id()), at in proptest::option::of(log_id()),
            membership in membership(), committed: bool, term: u64, node: u64,
        ) {
            let last_membership = StoredMembership::new(at, membership);
            let meta = SnapshotMeta { last_log_id: applied, last_membership };
            let mut bytes = Vec::new();
            encode_snapshot_meta(&meta, &mut bytes);
            let mut rest = &bytes[..];
            prop_assert_eq!(decode_snapshot_meta(&mut rest).unwrap(), meta);
            prop_assert!(rest.is_empty());

            let vote = Vote::from_leader_id(LeaderId::new(term, node), committed);
            let mut bytes = Vec::new();
            encode_vote(&vote, &mut bytes);
            prop_assert_eq!(decode_vote(&mut &bytes[..]).unwrap(), vote);
        }

        /// A truncated entry is never read as a different one, except for a command, which may be shorter.
        #[test]
        fn cut_entries_are_refused(entry in entry(), cut in 1usize..8) {
            let mut bytes = Vec::new();
            encode(&entry, &mut bytes);
            bytes.truncate(bytes.len().saturating_sub(cut));
            if let Ok(read) = decode(&Bytes::from(bytes)) {
                prop_assert!(matches!(read.payload, EntryPayload::Normal(_)));
            }
        }

        #[test]
        fn any_bytes_are_read_without_panic(bytes: Vec<u8>) {
            let _ = decode(&Bytes::from(bytes.clone()));
            let _ = decode_snapshot_meta(&mut &bytes[..]);
            let _ = decode_vote(&mut &bytes[..]);
        }
    }

    #[test]
    fn a_command_is_not_copied() {
        let entry = Entry {
            log_id: LogId::new(LeaderId::new(1, 2), 3),
            payload: EntryPayload::Normal(Command(Bytes::from_static(b"command"))),
        };
        let mut bytes = Vec::new();
        encode(&entry, &mut bytes);
        let bytes = Bytes::from(bytes);
        let EntryPayload::Normal(command) = decode(&bytes).unwrap().payload else { panic!("not normal") };
        assert!(bytes.as_ptr_range().contains(&command.0.as_ptr()));
    }
}
