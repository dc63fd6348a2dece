//! The store, tested from outside. The tests are one program, so that RocksDB is linked once.
//!
//! They share a process, and some of them start children. Open a directory with `common::try_open` or
//! `common::open`, and start a child under `common::starting_child`.

// In tests a panic is the verdict.
#![allow(clippy::unwrap_used)]

mod blobs;
mod common;
mod corruption;
mod crash;
mod deferred;
mod durable_seq;
mod floors;
mod forks;
mod forks_crash;
mod garbage;
mod opening;
mod operations;
mod purge;
mod raft;
mod snapshot;
mod space;
mod suite;
mod txn;
