//! The client of Quoring, a sharded and linearizable key-value store. It runs on tokio.
//!
//! ```no_run
//! use quoring_client::{Client, Key};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let client = Client::builder(["http://127.0.0.1:8001", "http://127.0.0.1:8002"]).build()?;
//!     client.put(Key::Flat("greeting"), "hello".into()).await?;
//!     assert_eq!(client.get(Key::Flat("greeting")).await?.bytes, "hello");
//!     Ok(())
//! }
//! ```
//!
//! [`Client::builder`] also takes a token, certificates and timeouts: see [`Builder`]. Make one client and
//! clone it, because clones share their connections. [`Client::from_env`] takes the variables of the command
//! line, and [`Client::discover`] finds the other nodes.
//!
//! # Data
//!
//! A *cell* has a table, a row and a column, and holds bytes with a [`Version`]. A [`Key`] names a cell, or
//! a flat key that needs no table. A row changes atomically.
//!
//! | subject | calls |
//! |---|---|
//! | cells | [`Client::get`], [`Client::get_many`], [`Client::put`], [`Client::delete`] |
//! | conditions | [`Client::put_with`], [`Client::delete_if`], with a [`Condition`] |
//! | TTLs | [`PutOptions::ttl_ms`], [`Client::touch`], [`Client::put_keeping_ttl`] |
//! | rows | [`Client::row`], [`Client::write_row`], [`Client::delete_row`] |
//! | lists in ring order | [`Client::scan_keys`], [`Client::scan_rows`] |
//! | single pages | [`Client::keys`], [`Client::rows`], [`Client::columns`] |
//! | many operations at once | [`Client::batch`] |
//! | lists by name | [`Client::list_keys`], [`Client::list_rows`], with [`ListOptions`] |
//! | the next page | [`ListOptions::after`] and [`ListOptions::total`], or the same of any [`Scan`] |
//! | ranges | [`Client::count_keys`], [`Client::delete_keys`], and the same for rows |
//! | updates | [`Client::add`], [`Client::append`], [`Client::merge`] |
//! | several rows atomically | [`Client::transact`], or a function with [`Client::transact_with`] |
//! | reads at any replica | [`Client::with_consistency`], [`Client::session`] |
//! | changes | [`Client::watch`], [`Client::poll_changes`], [`Client::wait_for`] |
//! | a local copy | [`Client::mirror`] |
//! | leases | [`Client::register`], [`Client::keep_lease`], [`Client::put_leased`] |
//! | locks and elections | [`Client::lock`], [`Client::campaign`], [`Client::observe`] |
//!
//! Lists by name, ranges, updates, transactions, bounded reads and sessions need cluster version 5. Do not
//! send them to a node of an older release: it ignores parameters that it does not know. Watches,
//! leases and locks need cluster version 6. Functions, and ranges in transactions, need version 12.
//! Whole rows in transactions and batches need nodes of release 0.5.
//!
//! # Errors
//!
//! A failed write either was not applied and never will be, or its outcome is unknown.
//! [`Error::may_have_been_applied`] tells the two apart, so ask it first.
//!
//! ```no_run
//! # use quoring_client::{Client, Condition, Key, PutOptions};
//! # async fn example(client: Client) {
//! let create = PutOptions { condition: Some(Condition::Absent), ..PutOptions::default() };
//! match client.put_with(Key::Flat("owner"), "me".into(), &create).await {
//!     Ok(version) => println!("created at version {version}"),
//!     Err(error) if error.may_have_been_applied() => println!("it may exist, now or later: {error}"),
//!     Err(error) if error.is_precondition_failed() => println!("it has another owner"),
//!     Err(error) => println!("nothing was written: {error}"),
//! }
//! # }
//! ```
//!
//! # Retries
//!
//! A client stays with one server until that fails, unless it goes
//! [straight to leaders](Builder::straight_to_leaders). Within its [timeout](Builder::timeout), a call
//! outlasts the loss of a node, an election and overload:
//!
//! - It tries the next server at once if one is down, is unavailable or [hangs](Builder::attempt_timeout).
//! - It asks a server again after the server's `Retry-After` and a pause that grows to one second. After a
//!   429, it asks no server before that. If the wait would outlast the timeout, the call fails at once.
//! - Every attempt at a write of data has the same `Idempotency-Key`, so the write is applied at most once.
//!   A shard keeps its newest 100,000 keys, in at most 64 MiB, for ten minutes, and no attempt begins after
//!   five. A retry that comes after 100,000 other writes to its shard can therefore be applied again.
//! - A change of the cluster or of its tokens, or the deletion of a range, is repeated only if it was
//!   certainly not applied.
//! - A call that waits retries during all of its wait, and for the timeout after it. A [`Watch`] that has
//!   once been connected reconnects without limit. Neither is part of a [`Session`].
//!
//! To repeat a write yourself after an unknown outcome, give it a [key](PutOptions::idempotency_key).

#![warn(missing_docs)]

// The page of `Client` shows its methods in the order of these groups.
mod births;
mod builder;
mod discovery;

mod data;
mod lists;
mod messages;
mod scan;
mod session;
mod slots;
mod unleased;
mod updates;

mod authorization;
mod batch;
mod cell_transactions;
mod consistency;
mod transaction;
mod turns;

mod function;
mod watch;

mod election;
mod kept_lease;
mod leases;
mod lock_guard;
mod locks;
mod registration;

mod cluster;
mod tokens;

mod calls;
mod connection;
mod copying;
mod dot_names;
mod error;
mod gate;
mod home;
mod identity;
mod leaders;
mod listing;
mod liveness;
mod message;
mod operation;
mod pool;
mod resolver;
mod retry;
mod target;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod types;
mod url;
mod value;
mod wait;
mod walk;
mod zone;
mod zone_checks;

#[doc(no_inline)]
pub use {bytes::Bytes, http, http::StatusCode, rustls, serde_json};

pub use quoring_api::{
    bodies::{
        cluster::{CoordinatorChange, RowLocation, Split},
        data::{Column, Columns, KeyEntry, Keys, Row, Rows},
        leases::{Lease, LeasedCell, ListedLock, Lock, LockAnswer, ShownLease},
        tokens::Issued,
        watch::{CellChange, ChangeKind, Events, PolledEvent},
    },
    command::{Condition, Missing, Timestamp, Version},
    error::Outcome,
};

pub use self::{
    batch::{BatchOp, BatchReply},
    builder::{BuildError, Builder},
    cluster::Uploads,
    connection::{Client, Options},
    consistency::Consistency,
    data::{GetResponse, PutOptions, ScanOptions},
    election::Observer,
    error::{Error, FailedItem},
    function::{Tx, TxPutOptions},
    kept_lease::{KeptLease, Lost},
    listing::{ListedKey, Listing, RangeCondition, RowSnapshot},
    lists::{Deleted, Entry, ListOptions, Named, Names, Page},
    lock_guard::LockGuard,
    message::{IDEMPOTENCY_KEY, Request, Response},
    messages::{Message, MessageReply},
    operation::Operation,
    registration::Registration,
    scan::Scan,
    session::Session,
    target::{Target, TargetError},
    transaction::Transaction,
    types::Secret,
    updates::Sum,
    url::{InvalidServer, Key, Server},
    value::Bounds,
    walk::ListOrder,
    watch::{Mirror, Mirrored, Watch, WatchEvent, WatchOptions},
};

// The released name.
#[doc(hidden)]
pub use self::operation::Operation as Order;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
