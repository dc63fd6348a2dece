//! What is selected for an undo, and the parts of a backup that can hold it.

use std::{
    collections::BTreeSet,
    ops::Bound::{Included, Unbounded},
};

use quoring_api::{
    ids::{KeyRange, Position},
    lease::LEASE_TABLE,
};
use quoring_core::shard::{RawKeyRange, consul, import, keys};

use super::item::Namespace;
use crate::runtime::backup::{Backup, Error};

/// What follows the key of a large Terraform state in the keys of its chunks.
const TERRAFORM_CHUNKS: &str = "/tfstate.";

/// The rows or keys to restore. Without any name or prefix, those are all. Each cell of a table is
/// looked up here, and a script may name thousands of rows.
#[derive(Default)]
pub(crate) struct Selection {
    pub(crate) names: BTreeSet<String>,
    pub(crate) prefixes: BTreeSet<String>,
}

impl Selection {
    pub(crate) fn is_all(&self) -> bool {
        self.names.is_empty() && self.prefixes.is_empty()
    }

    pub(crate) fn has_row(&self, row: &str) -> bool {
        self.is_all() || self.names.contains(row) || self.has_prefix_of(row)
    }

    /// Whatever sorts between a row and its prefix has that prefix too. For example, with the prefixes `a`
    /// and `ab`, the row `ac` first meets `ab`, and goes on with the `a` that both share.
    fn has_prefix_of(&self, mut row: &str) -> bool {
        while let Some(before) = self.prefixes.range::<str, _>((Unbounded, Included(row))).next_back() {
            if row.starts_with(before) {
                return true;
            }
            let shared = row.chars().zip(before.chars()).take_while(|(one, other)| one == other);
            row = &row[..shared.map(|(letter, _)| letter.len_utf8()).sum()];
        }
        false
    }

    /// The key of a large Terraform state only lists its chunks, and is useless without them.
    pub(crate) fn has_consul_key(&self, key: &str) -> bool {
        let is_state = |state: &str| {
            let later = self.names.range::<str, _>((Included(state), Unbounded));
            later.take_while(|name| name.starts_with(state)).any(|name| name.trim_end_matches('/') == state)
        };
        self.has_row(key) || key.rsplit_once(TERRAFORM_CHUNKS).is_some_and(|(state, _)| is_state(state))
    }
}

/// Some rows of one section.
pub(super) struct Span {
    pub(super) arc: KeyRange,
    only_row: Option<(Position, String)>,
}

impl Span {
    pub(super) fn keys(&self, table: &str) -> RawKeyRange {
        match &self.only_row {
            Some((position, row)) => keys::row(table, *position, row),
            None => keys::table_in(table, self.arc),
        }
    }
}

/// Returns the table that has a namespace's cells, and disjoint spans with all that are selected.
pub(super) fn of<'n>(
    backup: &Backup,
    namespace: &'n Namespace,
    selection: &Selection,
) -> (&'n str, Vec<Span>) {
    let partitioner = backup.partitioner();
    let (table, names, prefixes) = match namespace {
        Namespace::Datacenter(name) => (LEASE_TABLE, [consul::row(name)].into(), BTreeSet::new()),
        Namespace::Table(name) if selection.is_all() => (&**name, BTreeSet::new(), [String::new()].into()),
        Namespace::Table(name) => (&**name, selection.names.clone(), selection.prefixes.clone()),
    };
    let rows: BTreeSet<_> = names.into_iter().map(|row| (partitioner.position(&row), row)).collect();
    let mut spans = Vec::new();
    for arc in backup.manifest().sections.iter().map(|section| section.key_range) {
        let rows: Vec<_> = rows.iter().filter(|(position, _)| arc.contains(*position)).collect();
        let folders: Vec<_> =
            prefixes.iter().filter_map(|prefix| partitioner.arc_of_prefix(prefix).intersect(&arc)).collect();
        match folders[..] {
            [] if rows.len() <= 1 || backup.are_few_rows(arc, rows.len()) => {
                spans.extend(rows.into_iter().map(|row| Span { arc, only_row: Some(row.clone()) }));
            }
            [arc] if rows.is_empty() => spans.push(Span { arc, only_row: None }),
            _ => spans.push(Span { arc, only_row: None }),
        }
    }
    (table, spans)
}

/// Checks all frames that the restore of a selection will read, and visits the keys of its spans.
pub(crate) async fn verify_selection(
    backup: &mut Backup,
    namespace: &Namespace,
    selection: &Selection,
    visit: &mut dyn FnMut(&[u8]),
) -> Result<(), Error> {
    let (table, spans) = of(backup, namespace, selection);
    for span in spans {
        // The table of leases tells which cells are ephemeral.
        for read in BTreeSet::from([LEASE_TABLE, table]) {
            backup.seek_keys(span.arc, Some(span.keys(read))).await?;
            while let Some((key, value)) = backup.next().await? {
                import::read_cell(backup.partitioner(), &key, &value)
                    .map_err(|fatal| Error::Damaged(fatal.0))?;
                if read == table {
                    visit(&key);
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quoring_api::{
        command::{Action, Command, Condition, RowOp, Timestamp, Value, Write},
        ids::GroupId,
    };
    use quoring_core::{
        ring::map::sample,
        shard::{Shard, machine},
    };

    use super::*;
    use crate::runtime::backup::{Head, Location, Sink, Writer};

    #[test]
    fn a_row_is_selected_by_any_of_its_prefixes() {
        let words = ["a", "ab", "abc", "abd", "ac", "aä", "aäb", "aö", "b"];
        for chosen in 1..1 << words.len() {
            let picked = words.iter().enumerate().filter(|(at, _)| chosen >> at & 1 == 1);
            let prefixes = picked.map(|(_, word)| (*word).to_owned()).collect();
            let selection = Selection { prefixes, ..Selection::default() };
            for row in words.iter().chain(&["", "abz", "aü", "c"]) {
                let is_selected = selection.prefixes.iter().any(|prefix| row.starts_with(prefix));
                assert_eq!(selection.has_row(row), is_selected, "{row} by {:?}", selection.prefixes);
            }
        }
    }

    /// Each lookup decompresses a frame, so thousands of them would read the backup many times.
    #[tokio::test]
    async fn few_rows_are_looked_up_and_many_take_one_pass() {
        let write = |row: usize| {
            let mut noise = vec![0_u8; 64 << 10];
            rand::fill(&mut noise[..]);
            let value: Value = Value { bytes: noise.into(), content_type: None, ttl_ms: None };
            let action = Action::Put { column: "c".into(), value };
            Write {
                row: row.to_string(),
                ops: vec![RowOp { table: "t".into(), action, condition: Condition::Always }],
            }
        };
        let (dir, head) = (tempfile::tempdir().unwrap(), Head::new("1".into(), Timestamp(1), &sample::map()));
        let shard = Shard { group: GroupId(1), partitioner: head.partitioner };
        let command = Command { writes: (0..64).map(write).collect(), idempotency_key: None };
        let (_, writes) =
            machine::apply(&std::collections::BTreeMap::new(), shard, &command, Timestamp(1)).unwrap();
        let place = Location::Path(dir.path().join("backup"));
        let sink = Sink::create(&place).await.unwrap();
        let mut writer = Writer::under(head.partitioner.into(), sink, head, None, None).unwrap();
        writer.begin_shard(KeyRange::FULL).await.unwrap();
        let pairs = writes.0.into_iter().filter_map(|(key, value)| Some((key.into(), value?)));
        writer.write(pairs.collect()).await.unwrap();
        writer.finish().await.unwrap();

        let (backup, table) = (Backup::open(&place, None).await.unwrap(), Namespace::Table("t".into()));
        let lookups = |rows: usize| {
            let names = (0..rows).map(|row| row.to_string()).collect();
            let (_, spans) = of(&backup, &table, &Selection { names, prefixes: BTreeSet::new() });
            Vec::from_iter(spans.iter().map(|span| span.only_row.is_some()))
        };
        assert_eq!(lookups(3), [true; 3]);
        assert_eq!(lookups(60), [false]);
    }
}
