//! A group's record: its space, the last log id that it has applied, and its membership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Buf;
use rocksdb::{DB, ReadOptions};

use crate::{
    codec::{end, entry, keys::DataKey},
    error::StoreError,
    types::{LogId, SnapshotMeta, StoredMembership},
};

/// The contents of a group's record, without the space.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Applied {
    pub(crate) last: Option<LogId>,
    pub(crate) membership: Arc<StoredMembership>,
}

impl Applied {
    pub(crate) fn of(meta: &SnapshotMeta) -> Applied {
        Applied { last: meta.last_log_id, membership: Arc::new(meta.last_membership.clone()) }
    }

    pub(crate) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last, last_membership: StoredMembership::clone(&self.membership) }
    }
}

pub(crate) fn encode_record(space: u64, applied: &Applied) -> Vec<u8> {
    let mut record = space.to_be_bytes().to_vec();
    entry::encode_log_id_option(applied.last.as_ref(), &mut record);
    entry::encode_stored_membership(&applied.membership, &mut record);
    record
}

pub(crate) fn decode_record(mut bytes: &[u8]) -> Result<(u64, Applied), StoreError> {
    let what = "a group's record";
    let space = bytes.try_get_u64().map_err(|_| StoreError::Decode { what, reason: "it is cut short" })?;
    let last = entry::decode_log_id_option(&mut bytes)?;
    let membership = Arc::new(entry::decode_stored_membership(&mut bytes)?);
    end(&bytes, what)?;
    Ok((space, Applied { last, membership }))
}

/// Returns the record of each group.
pub(super) fn read_records(db: &DB) -> Result<BTreeMap<u64, (u64, Applied)>, StoreError> {
    let mut read = ReadOptions::default();
    read.set_iterate_upper_bound(DataKey::records_end());
    let mut iter = db.raw_iterator_opt(read);
    let mut records = BTreeMap::new();
    iter.seek(DataKey::Record(0).encode());
    while let Some((key, value)) = iter.item() {
        let Some(DataKey::Record(id)) = DataKey::decode(key) else {
            return Err(StoreError::Decode { what: "a data record", reason: "its key is unknown" });
        };
        records.insert(id, decode_record(value)?);
        iter.next();
    }
    iter.status().map_err(StoreError::data_engine("read the data"))?;
    Ok(records)
}

/// Returns the spaces that have cells, with one seek for each.
pub(super) fn read_spaces(db: &DB) -> Result<BTreeSet<u64>, StoreError> {
    let mut read = ReadOptions::default();
    read.set_iterate_upper_bound(DataKey::cells_end());
    let mut iter = db.raw_iterator_opt(read);
    let mut spaces = BTreeSet::new();
    iter.seek(DataKey::Cell(0, &[]).encode());
    while let Some(DataKey::Cell(space, _)) = iter.key().and_then(DataKey::decode) {
        spaces.insert(space);
        iter.seek(DataKey::space_end(space));
    }
    iter.status().map_err(StoreError::data_engine("read the data"))?;
    Ok(spaces)
}
