//! Detects commands that make a shard larger, which a nearly full disk rejects.

use quoring_api::command::{Command, EntryTime};

use super::{
    AnyShard, keys, machine,
    view::{Fatal, View},
};

/// Bytes that a cell may gain from a new version, timestamp and expiry alone.
const HEADER_BYTES: usize = 32;

/// Returns whether the cells take more space after this command than before. A command that fails, or that
/// was applied before, adds nothing. Space that a command reclaims offsets what it adds.
pub fn grows<V: View + ?Sized>(
    view: &V,
    shard: impl Into<AnyShard>,
    command: &Command<impl AsRef<str>, impl AsRef<[u8]>>,
    stamp: impl Into<EntryTime>,
) -> Result<bool, Fatal> {
    let shard = shard.into();
    let (_, writes) = machine::apply(view, shard, command, stamp)?;
    let (from, to) = keys::cells();
    let (mut before, mut after) = (0, 0);
    for (key, value) in writes.0.iter().filter(|(key, _)| (&from..&to).contains(&key)) {
        let old = view.get(key)?;
        before += old.as_ref().map_or(0, |old| key.len() + old.len() + HEADER_BYTES);
        after += value.as_ref().map_or(0, |new| key.len() + new.len());
    }
    Ok(after > before)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::ring::partitioner::AnyPartitioner;
    use quoring_api::{
        command::{Action, Condition, RowOp, Timestamp, Value, Write},
        ids::GroupId,
    };

    const SHARD: AnyShard = AnyShard { group: GroupId(1), partitioner: AnyPartitioner::Xxh3 };

    fn command(row: &str, actions: Vec<Action>) -> Command {
        let op = |action| RowOp { table: "t".into(), action, condition: Condition::Always };
        let write = Write { row: row.into(), ops: actions.into_iter().map(op).collect() };
        Command { writes: vec![write], idempotency_key: None }
    }

    fn put(column: &str, bytes: usize) -> Action {
        let value = Value { bytes: Bytes::from(vec![7; bytes]), content_type: None, ttl_ms: None };
        Action::Put { column: column.into(), value }
    }

    #[test]
    fn only_added_cells_count_as_growth() {
        let mut state: BTreeMap<Vec<u8>, Bytes> = BTreeMap::new();
        let first = command("row", vec![put("a", 1000), put("b", 10)]);
        assert!(grows(&state, SHARD, &first, Timestamp(1)).unwrap());
        for (key, value) in machine::apply(&state, SHARD, &first, Timestamp(1)).unwrap().1.0 {
            state.insert(key, value.unwrap());
        }
        let delete = |column: &str| Action::Delete { column: column.into() };
        for (actions, is_more) in [
            (vec![put("a", 1000)], false),
            (vec![put("a", 10)], false),
            (vec![put("a", 2000)], true),
            (vec![put("c", 0)], true),
            (vec![Action::Touch { column: "a".into(), ttl_ms: Some(u64::MAX) }], false),
            (vec![delete("a")], false),
            (vec![delete("none")], false),
            (vec![Action::DeleteRow], false),
            (vec![delete("a"), put("c", 500)], false),
            (vec![delete("b"), put("c", 500)], true),
        ] {
            let told = format!("{actions:?}");
            assert_eq!(
                grows(&state, SHARD, &command("row", actions), Timestamp(2)).unwrap(),
                is_more,
                "{told:.100}"
            );
        }
        assert!(grows(&state, SHARD, &command("other", vec![put("a", 1)]), Timestamp(2)).unwrap());
    }
}
