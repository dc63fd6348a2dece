//! Writes unique values to the watched rows, records the answers, and reads the rows at the end.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use http::Method;
use parking_lot::Mutex;
use quoring_api::units::format_duration_ms;
use serde_json::{Value, json};

use super::history::{Cell, Data, Write};
use crate::tools::check::{
    appends::Ending,
    requests::{Exchange, Manner, Sender, transaction},
};

/// The beginning of the names of the watched rows.
pub(super) const WATCHED: &str = "watched-";

/// Enough rows to reach several shards, and few enough that each changes often.
const ROWS: usize = 8;

/// Plain requests use only the first column.
const COLUMNS: [&str; 2] = ["value", "other"];

/// What the writers share.
#[derive(Debug, Default)]
pub(super) struct Writers {
    pub history: Mutex<Vec<Write>>,
    last_value: AtomicU64,
}

/// A write that is yet to be sent.
struct Plan {
    name: String,
    column: &'static str,
    value: Option<String>,
}

/// Returns the name and the column of each watched cell.
fn cells() -> impl Iterator<Item = (String, &'static str)> {
    (0..ROWS).flat_map(|row| COLUMNS.map(|column| (format!("{WATCHED}{row}"), column)))
}

/// Returns an operation of this kind for each watched cell.
pub(super) fn on_all_cells(sender: &Sender, op: &str) -> Vec<Value> {
    cells()
        .map(|(name, column)| in_column(sender.workload.item(&name, json!({ "op": op })), column))
        .collect()
}

fn in_column(mut operation: Value, column: &str) -> Value {
    operation["column"] = column.into();
    operation
}

impl Writers {
    /// Sends a plain write, or a transaction on one row or on two.
    pub(super) async fn step(&self, sender: &Sender) {
        let (row, column) = (rand::random_range(0..ROWS), rand::random_range(0..COLUMNS.len()));
        let other = (row + rand::random_range(1..ROWS)) % ROWS;
        match rand::random_range(0..4) {
            0 => self.transact(sender, [self.plan(row, 0), self.plan(row, 1)]).await,
            1 => self.transact(sender, [self.plan(row, column), self.plan(other, column)]).await,
            _ => self.write(sender, self.plan(row, 0)).await,
        }
    }

    fn plan(&self, row: usize, column: usize) -> Plan {
        let value = rand::random_bool(0.75).then(|| self.last_value.fetch_add(1, Relaxed).to_string());
        Plan { name: format!("{WATCHED}{row}"), column: COLUMNS[column], value }
    }

    async fn write(&self, sender: &Sender, plan: Plan) {
        let workload = &sender.workload;
        let exchange = if let Some(value) = &plan.value {
            let ttl =
                workload.ttl_ms.map(|ms| format!("?ttl={}", format_duration_ms(ms))).unwrap_or_default();
            let mut request = workload.plain(Method::PUT, &plan.name, &ttl);
            request.body = value.clone().into();
            sender.send(request, Manner::Unkeyed, &[]).await
        } else {
            sender.send(workload.plain(Method::DELETE, &plan.name, ""), Manner::Unkeyed, &[404]).await
        };
        let version = exchange.answer.as_ref().ok().and_then(|response| response.version());
        self.record(sender, plan, &exchange, exchange.ending, version);
    }

    async fn transact(&self, sender: &Sender, plans: [Plan; 2]) {
        let operations = plans.each_ref().map(|Plan { name, column, value }| {
            let operation = match value {
                Some(value) => sender.workload.write(name, json!({"op": "put", "value": value})),
                None => sender.workload.item(name, json!({"op": "delete"})),
            };
            in_column(operation, column)
        });
        let exchange = sender.send(transaction(&[], &operations), Manner::Keyed, &[]).await;
        let results =
            exchange.answer.as_ref().ok().and_then(|response| sender.results(response, plans.len()));
        for (index, plan) in plans.into_iter().enumerate() {
            let (ending, version) = match results.as_ref().map(|results| &results[index]) {
                Some(result) if result.status == 404 => (Ending::Failed, None),
                Some(result) => (Ending::Ok, Some(result.version)),
                None if exchange.ending == Ending::Failed => (Ending::Failed, None),
                None => (Ending::Unknown, None),
            };
            self.record(sender, plan, &exchange, ending, version);
        }
    }

    fn record(&self, sender: &Sender, plan: Plan, exchange: &Exchange, ending: Ending, version: Option<u64>) {
        self.history.lock().push(Write {
            row: sender.workload.row(&plan.name),
            column: plan.column.into(),
            // The answer to a delete has no version.
            version: version.filter(|_| plan.value.is_some()),
            value: plan.value,
            may_expire: false,
            ending,
            called: exchange.called,
            returned: exchange.returned,
        });
    }
}

/// Reads all watched cells in one transaction.
pub(super) async fn read_data(sender: &Sender) -> Result<Data, String> {
    let gets = on_all_cells(sender, "get");
    let Exchange { called, returned, answer, .. } =
        sender.send(transaction(&[], &gets), Manner::Read, &[]).await;
    let response = answer.map_err(|error| error.to_string())?;
    let results = sender.results(&response, gets.len()).ok_or("the answer has no results")?;
    let present = cells().zip(results).filter(|(_, result)| result.status == 200);
    let cells = present.map(|((name, column), result)| Cell {
        row: sender.workload.row(&name),
        column: column.into(),
        version: result.version,
    });
    Ok(Data { cells: cells.collect(), called, returned })
}
