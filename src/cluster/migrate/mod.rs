//! Reads the directories of a cluster from before cluster version 1, and writes their data as a backup
//! (docs/operations/upgrading-previews.md, decision 32). The only readers of these formats are in `formats`.
//!
//! The directories are never written to: `stores` opens copies of them.
//!
//! Not here: how the backup becomes a cluster (`restore`), and how that takes the place of the old one
//! (`launcher`).

mod error;
mod export;
mod formats;
mod replay;
mod stores;
#[cfg(test)]
mod tests;

pub use self::{
    error::Error,
    export::{Export, Exported},
    formats::{NEEDS_MIGRATION, is_old},
    stores::OldDirectory,
};
