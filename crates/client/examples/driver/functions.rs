//! The commands `transact`, `mix` and `crowd`, whose functions take lists of steps.

use std::time::{Duration, Instant};

use quoring_client::{
    Client, Error, Key, LockGuard, Tx, TxPutOptions,
    serde_json::{Value, json},
};
use tokio::{task::LocalSet, time::sleep};

use super::{Command, Outcome, failure, rows::shown_columns, shown, shown_all, unless_missing};

/// The function's own error.
#[derive(Debug, thiserror::Error)]
#[error("the last two reads differ")]
pub(super) struct Unequal;

pub(super) async fn run(client: &Client, guard: Option<&LockGuard>, command: &Command) -> Outcome {
    let mut runs = 0;
    let seen = run_counted(client, guard, command, &mut runs).await?;
    Ok(json!({"runs": runs, "seen": seen}))
}

async fn run_counted(
    client: &Client,
    guard: Option<&LockGuard>,
    command: &Command,
    runs: &mut u64,
) -> Outcome<Vec<Value>> {
    let steps = command.0["steps"].as_array().ok_or("no steps")?;
    let function = |tx| {
        *runs += 1;
        Box::pin(take_steps(client, tx, steps, *runs))
    };
    if command.0["fenced"] == true {
        guard.ok_or("no lock")?.transact_with(function).await
    } else if command.0["timeout"].is_number() {
        client.with_timeout(command.seconds("timeout")).transact_with(function).await
    } else {
        client.transact_with(function).await
    }
}

pub(super) async fn mix(client: &Client, command: &Command) -> Outcome {
    let (tasks, mut all) = (LocalSet::new(), Vec::new());
    let begin = |call: &Value| tasks.spawn_local(run_later(client.clone(), Command(call.clone())));
    let calls: Vec<_> = command.0["calls"].as_array().ok_or("no calls")?.iter().map(begin).collect();
    for call in calls {
        all.push(tasks.run_until(call).await?);
    }
    Ok(all.into())
}

async fn run_later(client: Client, command: Command) -> Value {
    sleep(command.seconds("after")).await;
    let mut runs = 0;
    let result = run_counted(&client, None, &command, &mut runs).await;
    let mut answer = result.map_or_else(|error| failure(&*error), |_| json!({}));
    answer["runs"] = runs.into();
    answer
}

pub(super) async fn crowd(client: &Client, command: &Command) -> Outcome {
    let until = Instant::now() + Duration::from_secs_f64(command.0["seconds"].as_f64().unwrap_or(0.0));
    let (tasks, mut all) = (LocalSet::new(), Vec::new());
    let begin = |steps| tasks.spawn_local(repeat(client.clone(), Command(json!({"steps": steps})), until));
    let callers: Vec<_> =
        command.0["functions"].as_array().ok_or("no functions")?.iter().map(begin).collect();
    for caller in callers {
        all.push(tasks.run_until(caller).await??);
    }
    Ok(all.into())
}

async fn repeat(client: Client, command: Command, until: Instant) -> Outcome {
    let mut runs = Vec::new();
    while runs.is_empty() || Instant::now() < until {
        runs.push(match run(&client, None, &command).await {
            Err(error) if error.downcast_ref().is_some_and(Error::is_precondition_failed) => Value::Null,
            result => result?["runs"].take(),
        });
    }
    Ok(runs.into())
}

async fn take_steps(client: &Client, tx: Tx, steps: &[Value], run: u64) -> Outcome<Vec<Value>> {
    let mut seen = Vec::new();
    for step in steps.iter().cloned().map(Command) {
        let (key, table, row) = (step.key(), step.text("table"), step.text("row"));
        match step.text("do") {
            "get" => seen.push(json!(tx.get(key).await?.map(|got| shown(&got.bytes)))),
            "get_many" => seen.push(shown_all(&tx.get_many(&step.keys()).await?)),
            "row" => seen.push(json!(tx.row(table, row).await?.map(|row| shown_columns(&row.columns)))),
            "list" => {
                let keys = tx.list_keys(&step.list_options()?).await?;
                seen.push(
                    keys.iter().map(|it| json!([it.key, it.cell.bytes().as_deref().map(shown)])).collect(),
                );
            }
            "put" if step.0["ttl"].is_null() => tx.put(key, step.value())?,
            "put" if step.0["ttl"] == "keep" => {
                tx.put_with(key, step.value(), &TxPutOptions::default().keep_ttl())?
            }
            "put" => {
                let ttl_ms = step.seconds("ttl").as_millis().try_into()?;
                tx.put_with(key, step.value(), &TxPutOptions::default().ttl_ms(ttl_ms))?;
            }
            "delete" => tx.delete(key)?,
            "delete_row" => tx.delete_row(table, row)?,
            "put_cell" => tx.put(step.cell(), step.value())?,
            "merge" => tx.merge(key, &step.0["patch"])?,
            "increment" => {
                let number = tx.get(key).await?.map_or(Some(0), |got| got.number()).ok_or("no number")?;
                tx.put(key, (number + 1).to_string().into())?;
            }
            "outside" | "outside_cell" | "outside_add" | "nested" if Some(run) > step.0["runs"].as_u64() => {}
            "nested" => Box::pin(self::run(client, None, &step)).await.map(drop)?,
            "outside" => write_outside(client, key, &step).await?,
            "outside_cell" => write_outside(client, step.cell(), &step).await?,
            "outside_add" => client.add(key, 1).await.map(drop)?,
            "sleep" => sleep(step.seconds("seconds")).await,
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

async fn write_outside(client: &Client, key: Key<'_>, step: &Command) -> Result<(), Error> {
    match step.0["value"] {
        Value::Null => unless_missing(client.delete(key).await).map(drop),
        _ => client.put(key, step.value()).await.map(drop),
    }
}
