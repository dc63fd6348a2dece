//! Pages of a count. `tests/scripts/shard/quotas.script` shows what is counted.

use super::*;

#[test]
fn pages_and_key_ranges_count_every_cell_once() {
    let header = Header { version: 1, written_at: Timestamp(0), expires_at: None, content_type: None };
    let cell = cell::encode(&header, &vec![0; (1 << 20) - 3]);
    let places = ["t", "u", "v"].into_iter().flat_map(|table| (0..40).map(move |at| (table, Position(at))));
    let view: BTreeMap<_, _> =
        places.map(|(table, at)| (keys::cell(table, at, "r", "c"), cell.clone())).collect();
    let mebibytes_and_pages = |tables: &[Names], start, end| {
        let rows: Vec<_> = tables.iter().cloned().map(RowSet::all).collect();
        let key_range = KeyRange { start: Position(start), end: Position(end) };
        let (mut next, mut bytes, mut pages) = (Some(Vec::new()), 0, 0);
        while let Some(from) = next {
            let usage = count(&view, key_range, &rows, &from, |_| true).unwrap();
            (next, bytes, pages) = (usage.next, bytes + usage.bytes, pages + 1);
        }
        (bytes >> 20, pages)
    };
    let (one, prefix) = (|name: &str| Names::One(name.into()), |name: &str| Names::Prefix(name.into()));
    assert_eq!(mebibytes_and_pages(&[prefix(""), one("t")], 0, 0), (120, 8));
    assert_eq!(mebibytes_and_pages(&[prefix("")], 0, 16), (48, 3));
    assert_eq!(mebibytes_and_pages(&[one("v"), one("a"), prefix("t")], 16, 0), (48, 3));
    assert_eq!(mebibytes_and_pages(&[], 0, 0), (0, 1));
}
