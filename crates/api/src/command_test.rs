//! The encoding of commands, queries and their replies, in a shard's log and between nodes.

use super::*;
use crate::fixed_bytes::{check_message, check_variants};

const CELL: &str = "ac02 | 01 | 01 02 | 01 03 'a/b' | 02 'xy'";

fn cell() -> Cell {
    Cell {
        version: 300,
        written_at: Timestamp(1),
        expires_at: Some(Timestamp(2)),
        content_type: Some("a/b".into()),
        bytes: Bytes::from_static(b"xy"),
    }
}

#[test]
fn commands_have_fixed_bytes() {
    let key_range = KeyRange { start: Position(4), end: Position(5) };
    check_variants::<Proposal>(&[
        (Proposal::Command(Command { writes: Vec::new(), idempotency_key: None }), "00 | 00 | 00"),
        (Proposal::Split(Split { child: GroupId(2), at: Position(3), key_range }), "01 | 02 | 03 | 04 05"),
        (Proposal::ResetTime, "02"),
        (Proposal::Maintenance, "03"),
        (Proposal::Pin(PinId(300)), "04 | ac02"),
        (Proposal::Recover { version: 300, key_range: KeyRange::FULL }, "05 | ac02 | 00 00"),
        (Proposal::Import(KeyRange::FULL, Import::Seal(3)), "06 | 00 00 | 02 03"),
        (Proposal::Merge(MergeStep::Freeze(crate::ids::Epoch(3))), "07 | 00 03"),
    ]);
    let op = RowOp { table: "t".into(), action: Action::DeleteRow, condition: Condition::Exists };
    let command = Command {
        writes: vec![Write { row: "r".into(), ops: vec![op] }],
        idempotency_key: Some(IdempotencyKey { key: 1, fingerprint: 300 }),
    };
    check_message::<Command>(&command, "01 | 01 'r' | 01 | 01 't' | 03 | 01 | 01 01 ac02");
    let value =
        Value { bytes: Bytes::from_static(b"xy"), content_type: Some("a/b".into()), ttl_ms: Some(300) };
    check_variants::<Action>(&[
        (Action::Get { column: "c".into() }, "00 | 01 'c'"),
        (Action::Put { column: "c".into(), value }, "01 | 01 'c' | 02 'xy' | 01 03 'a/b' | 01 ac02"),
        (Action::Delete { column: "c".into() }, "02 | 01 'c'"),
        (Action::DeleteRow, "03"),
        (Action::Touch { column: "c".into(), ttl_ms: Some(300) }, "04 | 01 'c' | 01 ac02"),
        (Action::LimitGrowth { bytes: 300 }, "05 | ac02"),
    ]);
    check_variants(&[
        (Condition::Always, "00"),
        (Condition::Exists, "01"),
        (Condition::Absent, "02"),
        (Condition::VersionIn(vec![3, 300]), "03 | 02 | 03 ac02"),
        (Condition::VersionNotIn(vec![3]), "04 | 01 | 03"),
    ]);
}

#[test]
fn replies_have_fixed_bytes() {
    check_variants(&[
        (Reply::Done(vec![WriteResult::TooLarge]), "00 | 01 | 02"),
        (Reply::KeyReused, "01"),
        (Reply::WrongShard, "02"),
        (Reply::Split(true), "03 | 01"),
        (Reply::TimeReset(300), "04 | ac02"),
        (Reply::Imported(true), "05 | 01"),
    ]);
    check_variants(&[
        (WriteResult::Applied { version: 300, results: vec![OpResult::Put] }, "00 | ac02 | 01 | 00"),
        (WriteResult::Failed { op: 1, current: Some(300) }, "01 | 01 | 01 ac02"),
        (WriteResult::TooLarge, "02"),
        (WriteResult::OverQuota, "03"),
    ]);
    check_variants(&[
        (OpResult::Put, "00"),
        (OpResult::Deleted(300), "01 | ac02"),
        (OpResult::Got(Some(cell())), &format!("02 | 01 {CELL}")),
        (OpResult::Touched(Some(300)), "03 | 01 ac02"),
    ]);
}

#[test]
fn queries_have_fixed_bytes() {
    let (table, row, column) = (|| "t".to_owned(), || "r".to_owned(), || "c".to_owned());
    let scan = Scan {
        table: table(),
        prefix: "p".into(),
        from: Some("f".into()),
        to: Some("g".into()),
        after: Some((300, "a".into())),
        column: Some(column()),
        values: true,
        limit: 6,
        max_bytes: 7,
    };
    let columns =
        Columns { table: table(), row: row(), after: Some("a".into()), values: true, limit: 6, max_bytes: 7 };
    check_variants(&[
        (Query::Cell { table: table(), row: row(), column: column() }, "00 | 01 't' | 01 'r' | 01 'c'"),
        (Query::Row { table: table(), row: row() }, "01 | 01 't' | 01 'r'"),
        (Query::HasTable { table: table() }, "02 | 01 't'"),
        (Query::Tables { after: Some("a".into()), limit: 300 }, "03 | 01 01 'a' | ac02"),
        (
            Query::Scan(scan),
            "04 | 01 't' | 01 'p' | 01 01 'f' | 01 01 'g' | 01 ac02 01 'a' | 01 01 'c' | 01 | 06 | 07",
        ),
        (Query::Columns(columns), "05 | 01 't' | 01 'r' | 01 01 'a' | 01 | 06 | 07"),
        (
            Query::Usage { rows: vec![RowSet::all(Names::One(table()))], from: vec![7] },
            "06 | 01 | 00 01 't' | 01 00 | 01 07",
        ),
    ]);
}

#[test]
fn query_results_have_fixed_bytes() {
    let cells = || vec![("c".to_owned(), cell())];
    let row = ScannedRow { position: 300, row: "r".into(), columns: cells(), too_large: true };
    let (rows, columns) = (vec![row], cells());
    check_variants(&[
        (QueryResult::Cell(cell()), &format!("00 | {CELL}")),
        (QueryResult::Row(cells()), &format!("01 | 01 | 01 'c' {CELL}")),
        (QueryResult::Missing(Missing::Column), "02 | 02"),
        (QueryResult::TooLarge, "03"),
        (QueryResult::HasTable(true), "04 | 01"),
        (QueryResult::Tables(vec!["t".into()]), "05 | 01 | 01 't'"),
        (
            QueryResult::Rows { rows, next: Some((5, "s".into())) },
            &format!("06 | 01 | ac02 | 01 'r' | 01 | 01 'c' {CELL} | 01 | 01 05 01 's'"),
        ),
        (
            QueryResult::Columns { columns, next: Some("d".into()) },
            &format!("07 | 01 | 01 'c' {CELL} | 01 01 'd'"),
        ),
        (QueryResult::Usage(Usage { bytes: 300, cost: 5, next: Some(vec![7]) }), "08 | ac02 | 05 | 01 01 07"),
    ]);
    check_variants(&[(Missing::Table, "00"), (Missing::Row, "01"), (Missing::Column, "02")]);
}
