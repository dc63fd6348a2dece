//! The command `transact`, whose function takes a list of steps.

use quoring_client::{
    Client, ListOptions, ListOrder, LockGuard, Names, Tx, TxPutOptions,
    serde_json::{Value, json},
};

use super::{Command, Outcome, shown, unless_missing};

/// The function's own error.
#[derive(Debug, thiserror::Error)]
#[error("the last two reads differ")]
pub(super) struct Unequal;

pub(super) async fn run(client: &Client, guard: Option<&LockGuard>, command: &Command) -> Outcome {
    let (steps, mut runs) = (command.0["steps"].as_array().ok_or("no steps")?, 0);
    let function = |tx| {
        runs += 1;
        Box::pin(take_steps(client, tx, steps, runs))
    };
    let seen = match command.0["fenced"] == true {
        true => guard.ok_or("no lock")?.transact_with(function).await?,
        false => client.transact_with(function).await?,
    };
    Ok(json!({"runs": runs, "seen": seen}))
}

async fn take_steps(client: &Client, tx: Tx, steps: &[Value], run: u64) -> Outcome<Vec<Value>> {
    let mut seen = Vec::new();
    for step in steps.iter().cloned().map(Command) {
        let key = step.key();
        match step.text("do") {
            "get" => seen.push(json!(tx.get(key).await?.map(|got| shown(&got.bytes)))),
            "list" => {
                let mut options = ListOptions::new(&Names::prefix(step.text("prefix"))).values(true);
                if let Some(limit) = step.0["limit"].as_u64() {
                    options = options.limit(limit.try_into()?);
                }
                if step.0["reverse"] == true {
                    options = options.order(ListOrder::Reverse);
                }
                let keys = tx.list_keys(&options).await?;
                seen.push(
                    keys.iter().map(|it| json!([it.key, it.cell.bytes().as_deref().map(shown)])).collect(),
                );
            }
            "put" if step.0["ttl"].is_null() => tx.put(key, step.value())?,
            "put" => {
                let ttl_ms = step.seconds("ttl").as_millis().try_into()?;
                tx.put_with(key, step.value(), &TxPutOptions::default().ttl_ms(ttl_ms))?;
            }
            "delete" => tx.delete(key)?,
            "increment" => {
                let number = tx.get(key).await?.map_or(Some(0), |got| got.number()).ok_or("no number")?;
                tx.put(key, (number + 1).to_string().into())?;
            }
            "outside" if Some(run) > step.0["runs"].as_u64() => {}
            "outside" if step.0["value"].is_null() => unless_missing(client.delete(key).await).map(drop)?,
            "outside" => client.put(key, step.value()).await.map(drop)?,
            "stop_at" => {
                let items = seen.last().and_then(Value::as_array).ok_or("no list")?;
                if Some(items.len() as u64) >= step.0["count"].as_u64() {
                    break;
                }
            }
            "compare" if matches!(&seen[..], [.., one, other] if one == other) => {}
            "compare" => return Err(Unequal.into()),
            other => return Err(format!("there is no step {other}").into()),
        }
    }
    Ok(seen)
}
