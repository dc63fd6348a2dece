//! `auto_shards`: the splits and merges that make the number of shards follow the workers
//! (docs/internals/decisions/0015-one-shard-per-worker.md). Splits for size are part of `plan`. Under the
//! partitioner `folders`, shards also split and move by their load.
//!
//! Nothing here affects safety: each step passes the same checks as an operator's.

mod arcs;
pub(super) mod balance;
mod cuts;
mod heat;
mod manual;
mod policy;
mod rest;
mod saturation;
#[cfg(test)]
mod tests;

pub(crate) use self::cuts::MIN_CUT_FOLDER_ROWS;
pub use self::{
    cuts::{Span, cuts},
    heat::Heats,
    policy::{Step, hot_shards, next},
    rest::Rest,
};
