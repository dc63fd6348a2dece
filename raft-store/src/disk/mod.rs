//! What the store keeps on its disk besides databases and the WAL, and how much room is left there.

pub(crate) mod abandon;
pub(crate) mod claim;
pub(crate) mod dirs;
pub(crate) mod lock;
pub(crate) mod markers;
pub(crate) mod mounts;
pub(crate) mod presence;
pub(crate) mod quarantine;
pub(crate) mod space;
