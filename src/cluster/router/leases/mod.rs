//! Leases and locks, as their gateway drives them. [`quoring_core::shard::leases`] says why that is right.
//!
//! Not here: who may use a lease, and the search for leases that have ended (`node::worker::leases`).

pub(crate) mod claims;
mod id;
mod lifetime;
pub mod locks;
pub(crate) mod members;
mod ops;
#[doc(hidden)]
pub mod polls;
mod reap;
mod revocation;
mod survey;

pub use self::{
    id::LeaseId,
    lifetime::{grant, remaining, renew},
    ops::{Attachment, attach, fence, is_alive, member_row},
    reap::{probe, reap, reap_all},
    revocation::{Revoked, revoke},
};
pub(crate) use self::{
    members::run_with_room,
    ops::keep,
    reap::{Attempt, Removal, remove, remove_all},
    survey::ends,
};
