//! The commands about whole rows.

use std::collections::BTreeMap;

use quoring_client::{
    BatchOp, BatchReply, Client, Column, RangeCondition, Transaction,
    serde_json::{Value, json},
};

use super::{Command, Outcome, bytes_in, names_in, shown, unless_missing};

pub(super) fn shown_columns(columns: &BTreeMap<String, Column>) -> Value {
    columns.iter().map(|(name, cell)| (name.clone(), cell.bytes().as_deref().map(shown))).collect()
}

pub(super) async fn run(client: &Client, command: &Command) -> Outcome {
    let (table, row) = (command.text("table"), command.text("row"));
    let operations = [BatchOp::row(table, row), BatchOp::delete_row(table, row)];
    let read = match command.text("call") {
        "write_row" => {
            let columns = command.0["columns"].as_object().ok_or("no columns")?;
            let columns = columns.iter().map(|(name, value)| (name.as_str(), value.as_str().map(bytes_in)));
            return Ok(json!(
                client.write_row(table, row, &Vec::from_iter(columns), None).await?.to_string()
            ));
        }
        "rows" => {
            let names = names_in(client.list_rows(table, &command.list_options()?)).await;
            return Ok(json!(unless_missing(names)?.unwrap_or_default()));
        }
        "row_batch" => {
            let results = client.batch(&operations).await?.into_iter().map(unless_missing);
            results.collect::<Result<Vec<_>, _>>()?.swap_remove(0)
        }
        _ => {
            let condition =
                if command.0["exists"] == true { RangeCondition::NotEmpty } else { RangeCondition::Empty };
            let guarded = Transaction::new().if_row(table, row, condition);
            client.transact(&operations.into_iter().fold(guarded, Transaction::then)).await?.swap_remove(0)
        }
    };
    Ok(json!(read.as_ref().and_then(BatchReply::row).map(|row| shown_columns(&row.columns))))
}
