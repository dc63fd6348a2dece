//! Recovery of groups whose majority is lost for good, as pure logic. `node::recovery` asks the nodes
//! ([`survey`]), and takes the step that follows from their answers ([`steps`]), until none is left. Nothing
//! else records progress, so a recovery that was interrupted is simply run again.
//!
//! This departs from Raft: entries that only the dead have are lost, committed or not. The coordinators go on
//! from the newest map of any survivor, or of the kept log. The survivors keep one history, as:
//! - **The group stands still.** No surviving replica can be elected without the silent members, and all
//!   survivors durably refuse those before a replica is chosen (`Links::give_up`).
//! - **The chosen log is one that Raft could have elected.** It has every entry that a survivor knows to be
//!   committed, and of such logs it ends highest. No survivor has to undo what it has applied.
//! - **Its end agrees with the newest map.** A coordinator's entries that contradict that map were never
//!   committed, and are cut off (`first_forked_entry`). Their epochs alone could outrank it. So is a split
//!   beyond that map, and its own entry that numbers a group. No survivor knows those to be committed, as
//!   each reports the map of its commit index or a newer one.
//! - **One append makes it the only voter**, in a far higher term (`replica::recovery::force`). The other
//!   survivors still cannot be elected. They return as learners, by the ordinary change of members.

pub mod lost_splits;
mod machine;
pub mod plan;
pub mod steps;
pub mod survey;
#[cfg(test)]
mod tests;

/// What a recovery adds to terms, to the map's epoch, and to the numbers of nodes, groups and tokens: far
/// more than the lost history can have used unseen by every survivor.
pub const NUMBER_JUMP: u64 = 1_000_000;

/// The most stores that a cluster abandons in its life. None is ever forgotten.
const MAX_ABANDONED_NODES: usize = 10_000;
