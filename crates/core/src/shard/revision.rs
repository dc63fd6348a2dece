//! The switch of a shard to the rules of cluster version 8.
//!
//! Those rules give some released commands another result. All replicas must change over at the same entry,
//! and the version in a node's map changes at another moment on each. The leader therefore puts
//! [`AddedProposal::Revise`](crate::additions::AddedProposal::Revise) before the commands of its entries
//! until it is applied. An idle shard needs no entry for that.
//!
//! The revised rules:
//! - A transaction pays only for the stored values that it uses (`draft`).
//! - An idempotency key does not keep a refusal for a quota ([`super::machine`]).
//! - The tokens have fair shares of a lock's queue, an update keeps a cell's lease, a read names it, and a
//!   lease outlasts an outage ([`super::leases`]).
//! - Expiries wait neither for a locked row nor for cells that nobody watches (`reclaim`).
//! - A subscription can name a single row ([`super::changes`]).

use super::{
    AnyShard, leases,
    meta::Meta,
    view::{Fatal, State, View},
};

/// Switches a shard to the revised rules. A repeat changes nothing.
pub(crate) fn begin(state: &mut impl State, shard: AnyShard) -> Result<(), Fatal> {
    let mut meta = Meta::read(state, shard)?;
    if !meta.revised.is_on {
        meta.revised.is_on = true;
        leases::find_leased_tables(state, &mut meta)?;
        meta.write(state, shard);
    }
    Ok(())
}

/// Returns whether a shard follows the revised rules.
pub fn is_on(view: &impl View, shard: impl Into<AnyShard>) -> Result<bool, Fatal> {
    let shard = shard.into();
    Ok(Meta::read(view, shard)?.revised.is_on)
}
