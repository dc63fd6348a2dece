//! Replication of a group's log: the two ends of the messages between its members.
//!
//! [`sender`] passes openraft's messages on to a member, with the appends in a [`session`]. [`receiver`]
//! takes the appends of leaders. Large commands travel [`ahead`] of their appends.

pub(crate) mod acks;
pub(crate) mod ahead;
pub(crate) mod pace;
pub(crate) mod receiver;
mod replicated_index;
pub(crate) mod sender;
mod session;
pub(crate) mod signals;
mod streams;
