//! `auto_shards`: the splits and merges that make the number of shards follow the workers
//! (docs/internals/decisions/0015-one-shard-per-worker.md). Splits for size are part of `plan`.
//!
//! Nothing here affects safety: each step passes the same checks as an operator's.

mod arcs;
mod manual;
mod policy;
mod rest;
#[cfg(test)]
mod tests;

pub use self::{
    policy::{Step, next},
    rest::Rest,
};
