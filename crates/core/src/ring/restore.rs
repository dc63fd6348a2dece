//! The restore of a new cluster, as its map records it (decision 24).
//!
//! A cluster awaits a restore from its first map on, or never. So no node has a map, however old, by which it
//! would serve a part of a backup.

use quoring_api::command::Version;
use serde::{Deserialize, Serialize};

use crate::{auth::Auth, config::Partitioner};

/// How far the restore of a cluster is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The fingerprint of the backup; `None` before the restore begins.
    pub backup: Option<u128>,
    /// The highest version in the backup.
    pub version: Version,
    /// The number of the backup's cells and idempotency records.
    pub items: u64,
    /// The first this many of them are committed in their shards.
    pub loaded: u64,
    /// Whether the cluster serves.
    pub is_done: bool,
}

/// A step of a restore. Each may be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Binds the cluster to a backup, and takes over its tokens.
    Begin {
        /// The backup's partitioner.
        partitioner: Partitioner,
        /// The backup's tokens.
        auth: Auth,
        /// See [`Restore::version`].
        version: Version,
        /// See [`Restore::items`].
        items: u64,
    },
    /// Raises [`Restore::loaded`] to this number.
    Loaded(u64),
    /// Lets the cluster serve. Every shard must be sealed.
    Open,
}

/// Why a cluster does not take a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// It was bootstrapped to serve.
    #[error(
        "this cluster does not await a restore: start the coordinators of a new one with --restore, or put \
         a table back with --into"
    )]
    NotAwaited,
    /// It is bound to another backup.
    #[error(
        "this cluster's restore began with another backup: name that one, by the place or the time that the \
         first run has printed, or begin on empty directories"
    )]
    OtherBackup,
    /// It has another partitioner than this one of the backup.
    #[error("the backup needs a new cluster with partitioner = \"{}\"", format!("{:?}", .0).to_lowercase())]
    Partitioner(Partitioner),
    /// An earlier step is missing.
    #[error("the cluster has not loaded all of the backup: run quoring restore again")]
    TooEarly,
}

/// Why a cluster serves no data before its restore is done.
pub const RESTORING: &str =
    "the cluster serves no data until its restore is complete; if quoring restore does not run, run it";

/// Why a standby serves no data.
#[doc(hidden)]
pub const STANDBY: &str =
    "the cluster is a standby, and serves no data until quoring restore --promote opens it";

impl Restore {
    /// Returns the state after a step with this backup, in a cluster with the partitioner `own`.
    pub fn after(self, backup: u128, step: &Step, own: Partitioner) -> Result<Self, Refused> {
        match (self.backup, step) {
            (Some(other), _) if other != backup && self.is_done => Err(Refused::NotAwaited),
            (Some(other), _) if other != backup => Err(Refused::OtherBackup),
            (_, &Step::Begin { partitioner, .. }) if partitioner != own => {
                Err(Refused::Partitioner(partitioner))
            }
            (None, &Step::Begin { version, items, .. }) => {
                Ok(Self { backup: Some(backup), version, items, ..self })
            }
            (Some(_), Step::Begin { .. }) => Ok(self),
            (Some(_), &Step::Loaded(loaded)) => Ok(Self { loaded: self.loaded.max(loaded), ..self }),
            (Some(_), Step::Open) if self.loaded == self.items => Ok(Self { is_done: true, ..self }),
            (_, Step::Loaded(_) | Step::Open) => Err(Refused::TooEarly),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::Partitioner::*, fixed_bytes::check_variants};

    #[test]
    fn a_cluster_opens_only_with_all_of_one_backup() {
        let begin = Step::Begin { partitioner: Md5, auth: Auth::default(), version: 7, items: 9 };
        assert_eq!(Restore::default().after(1, &Step::Open, Md5), Err(Refused::TooEarly));
        assert_eq!(Restore::default().after(1, &begin, Xxh3), Err(Refused::Partitioner(Md5)));
        let run =
            |steps: &[&Step]| steps.iter().try_fold(Restore::default(), |now, step| now.after(1, step, Md5));
        assert_eq!(run(&[&begin]).unwrap().after(2, &begin, Md5), Err(Refused::OtherBackup));
        assert_eq!(run(&[&begin, &Step::Loaded(8), &Step::Open]), Err(Refused::TooEarly));
        assert!(run(&[&begin, &Step::Loaded(9), &Step::Loaded(8), &Step::Open, &begin]).unwrap().is_done);
        let done = run(&[&begin, &Step::Loaded(9), &Step::Open]).unwrap();
        assert_eq!(done.after(2, &begin, Md5), Err(Refused::NotAwaited));
        check_variants(&[
            (begin, "00 | 01 | 00 00 00 | 07 09"),
            (Step::Loaded(8), "01 08"),
            (Step::Open, "02"),
        ]);
    }
}
