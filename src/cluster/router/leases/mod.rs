//! Leases and locks, as their gateway drives them. [`quoring_core::shard::leases`] says why that is right.
//!
//! Not here: who may use a lease, and the search for leases that have ended (`node::worker::leases`).

mod id;
mod lifetime;
pub mod locks;
mod ops;
mod reap;

pub use self::{
    id::LeaseId,
    lifetime::{Revoked, grant, remaining, renew, revoke},
    ops::{Attachment, attach, fence, is_alive},
    reap::{member_row, probe, reap, reap_all},
};
