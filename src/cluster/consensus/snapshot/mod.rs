//! Snapshots of a group's state, for members that need log entries which are purged.

pub(crate) mod chunk_size;
pub(crate) mod incoming;
mod misfits;
pub(crate) mod progress;
pub(crate) mod retention;
pub(crate) mod served_states;
pub(crate) mod throttle;
pub(crate) mod transfer;
