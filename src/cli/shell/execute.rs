//! What the commands of the shell do.

use std::io::{self, IsTerminal as _};

use bytes::Bytes;
use quoring_api::{command::Condition, ids::WorkerId, text::printable};
use quoring_client::{Client, ListOrder, Names, PutOptions};

use super::{help::HELP, list::list, parse::Command};
use crate::cli::{
    coordinators,
    data::{self, input, list::Pages},
    exit::{Failure, print_line, write_out, write_value},
    operations, show, status,
};

/// Whether to read the next line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Line,
    Exit,
}

/// Executes a command and prints its result.
pub(super) async fn execute(client: &Client, command: Command<'_>) -> Result<Next, Failure> {
    match command {
        Command::Empty => {}
        Command::Exit => return Ok(Next::Exit),
        Command::Help => print_line(HELP)?,
        Command::Get(names) => {
            let got = client.get(data::key(&names)?).await?;
            write_value(&got.bytes)?;
            write_out(b"\n")?;
        }
        Command::Put { names, value, must_exist } => {
            let condition = must_exist.then_some(Condition::Exists);
            let options = PutOptions { condition, ..PutOptions::default() };
            let value = Bytes::copy_from_slice(value.as_bytes());
            data::put(client, data::key(&names)?, value, &options).await?;
            print_line("OK")?;
        }
        Command::Delete(names) => {
            client.delete(data::key(&names)?).await?;
            print_line("OK")?;
        }
        Command::DeleteRow { table, row } => {
            client.delete_row(&table, &row).await?;
            print_line("OK")?;
        }
        Command::List(table) if io::stdout().is_terminal() => list(client, table.as_deref()).await?,
        Command::List(table) => {
            let pages = Pages::all(Some(ListOrder::Ring));
            data::list::print(client, table.as_deref(), pages, Some(printable::name), Failure::from).await?;
        }
        Command::Count(table) => {
            print_line(&data::list::count(client, table.as_deref(), &Names::all()).await?.to_string())?;
        }
        Command::Add(names, by) => print_line(&client.add(data::key(&names)?, by).await?.value.to_string())?,
        Command::Append(names, value) => {
            client.append(data::key(&names)?, value.into_owned().into()).await?;
            print_line("OK")?;
        }
        Command::Patch(names, patch) => {
            let patch = input::json("the patch", patch.into_owned())?;
            client.merge_with(data::key(&names)?, patch, &PutOptions::default()).await?;
            print_line("OK")?;
        }
        Command::Txn(body) => {
            data::txn::transact(client, input::json("the transaction", body.into_owned())?, None).await?;
        }
        Command::Join(addr) => {
            client.join(addr.as_str()).await?;
            print_line("OK")?;
        }
        Command::Leave(id) => leave(client, id).await?,
        Command::Coordinators(command) => coordinators::execute(client, command).await?,
        Command::Split(shard, at) => {
            let split =
                operations::preparation::wait(async || client.split_when_prepared(shard, at).await).await?;
            print_line(&format!(
                "shard {} keeps the data before {}, shard {} the rest",
                split.id, split.at, split.into
            ))?;
        }
        Command::Status => {
            show::cluster(&client.cluster().await?)?;
            show::findings(&match client.diagnosis().await {
                Ok(diagnosis) => diagnosis.findings,
                Err(_) => status::findings_of(client.warnings().await?),
            })?;
        }
    }
    Ok(Next::Line)
}

/// Drains a worker, waits until it holds no replicas, and removes it.
async fn leave(client: &Client, id: Option<WorkerId>) -> Result<(), Failure> {
    let id = match id {
        Some(id) => id,
        None => connected_worker(client).await?,
    };
    client.drain(&id, true).await?;
    operations::until_drained(client, &id).await?;
    client.remove(&id).await?;
    print_line(&format!("{id} has left"))
}

/// Returns the worker that this client is connected to.
pub(super) async fn connected_worker(client: &Client) -> Result<WorkerId, Failure> {
    let resolve = |address: String| async move {
        tokio::net::lookup_host(address).await.map(Iterator::collect::<Vec<_>>).unwrap_or_default()
    };
    let own = resolve(client.server().host_port().to_owned()).await;
    for worker in client.cluster().await?.workers {
        if worker.joined && resolve(worker.addr).await.iter().any(|address| own.contains(address)) {
            return Ok(worker.id);
        }
    }
    Err(Failure::NotFound(format!(
        "{} is not a worker; specify the one that should leave: LEAVE ID",
        client.server()
    )))
}
