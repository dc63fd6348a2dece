//! The coordinator group's state and its plans, as pure functions.
//!
//! Not here: the leadership of the group, the storage of its records, the receipt of heartbeats, and the
//! execution of plans.

mod adoption;
pub mod backups;
pub mod clock_skew;
pub mod command;
mod extended;
mod following;
mod joining;
pub mod leave;
pub mod load;
#[doc(hidden)]
pub mod logged;
pub mod machine;
pub mod membership;
pub mod merges;
pub mod observed;
pub mod operations;
pub mod plan;
pub mod records;
pub mod recovery;
mod released;
pub mod scaling;
pub mod settings;
#[doc(hidden)]
pub mod silent_zones;
#[doc(hidden)]
pub mod split_size;
#[doc(hidden)]
pub mod standby;
pub mod state;
pub mod status;
mod tokens;
pub mod verification;
#[doc(hidden)]
pub mod zones;

// The released name.
#[doc(hidden)]
pub use self::operations as orders;
