//! The answers of the shard machine, as its scripts show them.

use std::fmt::Write as _;

use quoring_api::{
    command::{Cell, OpResult, QueryResult, Reply, WriteResult},
    names::NameItem,
    transaction::{Evaluated, StepReply},
};

pub(super) fn show_reply(reply: &Reply) -> String {
    match reply {
        Reply::Done(written) => show_written(written),
        Reply::KeyReused => "the idempotency key was used with another request".to_owned(),
        Reply::WrongShard => "not here".to_owned(),
        Reply::Locked => "locked".to_owned(),
        Reply::Step(StepReply::Prepared(Evaluated { results, .. }) | StepReply::Decided(results)) => {
            show_written(results)
        }
        Reply::Step(StepReply::Repeated(results)) => format!("repeated:\n{}", show_written(results)),
        Reply::Step(StepReply::Outdated(mark)) => format!("the refusal mark is {mark}"),
        Reply::Step(StepReply::Settled(Some(rows))) => format!("committed, with {rows:?}"),
        Reply::Step(StepReply::Settled(None)) => "aborted".to_owned(),
        Reply::Step(StepReply::Full) => "too many intents".to_owned(),
        Reply::Step(StepReply::Done) => String::new(),
        Reply::Split(_) | Reply::TimeReset(_) | Reply::Imported(_) | Reply::Subscribed(_) => {
            panic!("no command's reply")
        }
    }
}

fn show_written(written: &[WriteResult]) -> String {
    let mut shown = String::new();
    for written in written {
        match written {
            WriteResult::Applied { version, results } => {
                let results: Vec<String> = results.iter().map(show_result).collect();
                writeln!(shown, "version {version}: {}", results.join(", ")).unwrap();
            }
            WriteResult::Failed { op, current } => {
                let current = current.map_or("nothing".to_owned(), |version| format!("version {version}"));
                writeln!(shown, "operation {op} failed, there is {current}").unwrap();
            }
            WriteResult::OverQuota => writeln!(shown, "over quota").unwrap(),
            WriteResult::Refused { op, why } => {
                writeln!(shown, "operation {op} is refused: {why:?}").unwrap()
            }
            WriteResult::Skipped => writeln!(shown, "skipped").unwrap(),
            WriteResult::TooLarge => writeln!(shown, "too large").unwrap(),
        }
    }
    if shown.is_empty() { "nothing asked".to_owned() } else { shown }
}

fn show_result(result: &OpResult) -> String {
    match result {
        OpResult::Put => "put".to_owned(),
        OpResult::Deleted(cells) => format!("deleted {cells}"),
        OpResult::Added(sum) => format!("added up to {sum}"),
        OpResult::Checked => "checked".to_owned(),
        OpResult::Lease(result) => format!("{result:?}"),
        OpResult::Got(None) => "got nothing".to_owned(),
        OpResult::Got(Some(cell)) => format!("got {}", show_cell(cell)),
        OpResult::Touched(None) => "touched nothing".to_owned(),
        OpResult::Touched(Some(version)) => format!("touched version {version}"),
    }
}

fn show_cell(cell: &Cell) -> String {
    let mut shown = format!("{:?} version {} of {}", cell.bytes, cell.version, cell.written_at.0);
    if let Some(expires_at) = cell.expires_at {
        write!(shown, " until {}", expires_at.0).unwrap();
    }
    if let Some(content_type) = &cell.content_type {
        write!(shown, " {content_type}").unwrap();
    }
    shown.split_off(1)
}

pub(super) fn show_columns(columns: &[(String, Cell)]) -> String {
    let columns: Vec<String> =
        columns.iter().map(|(column, cell)| format!("{column:?}: {}", show_cell(cell))).collect();
    columns.join(", ")
}

pub(super) fn show_query_result(result: &QueryResult) -> String {
    match result {
        QueryResult::Cell(cell) => show_cell(cell),
        QueryResult::Row(columns) => show_columns(columns),
        QueryResult::Missing(missing) => format!("the {missing:?} is missing").to_lowercase(),
        QueryResult::Changes(_) | QueryResult::Lock(_) => panic!("no script asks for that"),
        QueryResult::Snapshot(None) => "locked".to_owned(),
        QueryResult::Snapshot(Some(snapshot)) => show_written(&snapshot.evaluated.results),
        QueryResult::Names(page) => {
            let lines = page.items.iter().map(|item| match item {
                NameItem::Row(row) => format!("{:?} {}\n", row.row, show_columns(&row.columns)),
                NameItem::Prefix(prefix) => format!("{prefix:?}…\n"),
            });
            lines.collect::<String>() + if page.is_indexed { "by the index" } else { "by a walk" }
        }
        QueryResult::Usage(usage) => format!("{} bytes", usage.bytes),
        QueryResult::TooLarge => "too large".to_owned(),
        QueryResult::HasTable(has) => if *has { "yes" } else { "no" }.to_owned(),
        QueryResult::Tables(tables) => format!("{tables:?}"),
        QueryResult::Columns { columns, next } => match next {
            Some(next) => format!("{}\nmore behind {}", show_columns(columns), next.escape_debug()),
            None => format!("{}\nno more", show_columns(columns)),
        },
        QueryResult::Rows { rows, next } => {
            let mut shown = String::new();
            for row in rows {
                writeln!(shown, "{:016x} {:?} {}", row.position, row.row, show_columns(&row.columns))
                    .unwrap();
            }
            match next {
                Some((position, row)) => {
                    writeln!(shown, "more behind {position:016x}:{}", row.escape_debug()).unwrap()
                }
                None => writeln!(shown, "no more").unwrap(),
            }
            shown
        }
    }
}
