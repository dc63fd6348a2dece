//! Exhaustive checks of small models of the protocols that the shards and coordinators rest on. Each model
//! has the rule that the code follows, and rules known to be wrong, which the check must reject.
//!
//! The explorer is our own and not the crate `stateright`: that brings a web server (tiny_http), a concurrent
//! map and an actor runtime for what is 60 lines here.

#![allow(clippy::unwrap_used)]

mod bootstrap;
mod changes;
mod early_answers;
mod elections;
mod explore;
mod keyspaces;
mod membership;
mod polls;
mod prepared_split;
mod ranges;
mod split;
mod transactions;
