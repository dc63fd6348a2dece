//! Requests through the Rust client, as an application makes them: with retries and idempotency keys.

use bytes::Bytes;
use quoring_client::{BatchOp, Client, Error, Key, ListOptions, Names, Options, Transaction};

use super::function::Function;
use crate::tools::bench::{
    data::{Layout, parse_balance},
    plan::{BenchPlan, ClientKind},
    stats::{Cause, Failure, Success},
};

/// The clients that the sessions of a thread share.
pub(in crate::tools::bench) struct RustClients(Vec<Client>);

impl RustClients {
    pub(in crate::tools::bench) fn new(plan: &BenchPlan) -> Self {
        let options =
            Options { timeout: plan.timeout, tls: plan.tls().as_deref().cloned(), ..Options::default() };
        let starting_at = |first: usize| {
            let mut servers = plan.servers.clone();
            servers.rotate_left(first);
            Client::new(servers, &options).with_token(plan.token.as_ref()).with_retries(plan.timeout / 2)
        };
        Self(match plan.client {
            ClientKind::Plain => Vec::new(),
            ClientKind::Rust => (0..plan.servers.len()).map(starting_at).collect(),
            ClientKind::Leaders => vec![starting_at(0).straight_to_leaders()],
        })
    }

    /// Returns the client of a connection, if the plan asks for one.
    pub(in crate::tools::bench) fn of(&self, connection: usize) -> Option<Client> {
        self.0.get(connection.checked_rem(self.0.len())?).cloned()
    }
}

pub(super) async fn get(client: &Client, key: &str) -> Result<Success, Failure> {
    match client.get(Key::Flat(key)).await {
        Ok(_) => Ok(Success::default()),
        Err(error) if error.is_not_found() => Ok(Success { absent: true, cells: 0 }),
        Err(error) => Err(failure(&error)),
    }
}

pub(super) async fn put(client: &Client, key: &str, value: &str) -> Result<Success, Failure> {
    let written = client.put(Key::Flat(key), Bytes::copy_from_slice(value.as_bytes())).await;
    written.map(|_| Success::default()).map_err(|error| failure(&error))
}

pub(super) async fn put_all(
    client: &Client,
    layout: Layout,
    cells: &[(u64, &str)],
) -> Result<Success, Failure> {
    let put =
        |&(key, value): &(u64, &str)| BatchOp::put(Key::Flat(&layout.key_name(key)), value.to_owned().into());
    let txn = cells.iter().map(put).fold(Transaction::new(), Transaction::then);
    client.transact(&txn).await.map_err(|error| failure(&error))?;
    Ok(Success { absent: false, cells: cells.len() as u64 })
}

pub(super) async fn run(client: &Client, layout: Layout, function: Function<'_>) -> Result<Success, Failure> {
    let listed = client.transact_with(|tx| async move {
        match function {
            Function::Transfer(changes) => {
                let names = changes.map(|(key, _)| layout.key_name(key));
                let keys = names.each_ref().map(|name| Key::Flat(name));
                let read = tx.get_many(&keys).await?;
                for ((key, (_, by)), value) in keys.into_iter().zip(changes).zip(read) {
                    // The ledger finds a balance that was missing.
                    let balance = value.and_then(|value| parse_balance(&value.bytes)).unwrap_or(0);
                    tx.put(key, Bytes::from(balance.saturating_add(by).to_string()))?;
                }
                Ok::<_, Error>(0)
            }
            Function::ListAndPut(key, value) => {
                let options = ListOptions::new(&Names::prefix(layout.prefix(key))).values(true);
                let listed = tx.list_keys(&options).await?;
                tx.put(Key::Flat(&layout.key_name(key)), Bytes::copy_from_slice(value.as_bytes()))?;
                Ok(listed.len() as u64)
            }
        }
    });
    listed.await.map(|cells| Success { absent: false, cells }).map_err(|error| failure(&error))
}

fn failure(error: &Error) -> Failure {
    let cause = error.status().map_or(Cause::Broken, |status| Cause::Status(status.as_u16()));
    Failure { cause, outcome: error.outcome(), detail: error.to_string() }
}
