//! Errors of a migration.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use quoring_api::ids::{GroupId, Position};

use crate::runtime::backup;

/// Why the old directories could not be turned into a backup. None of them was changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A process has the directory open.
    #[error("a node runs in {}; stop the whole cluster first, as with `quoring down`", .0.display())]
    Running(PathBuf),
    /// The directory could not be copied, opened or read.
    #[error(
        "cannot read {}: {why}; if that node's disk is damaged, move the directory away and repeat this: the \
         other replicas may do",
        dir.display()
    )]
    Unreadable {
        /// The old directory.
        dir: PathBuf,
        /// The cause.
        why: String,
    },
    /// The place for the copies could not be used.
    #[error("cannot write to {}: {why}", dir.display())]
    Unwritable {
        /// That place.
        dir: PathBuf,
        /// The cause.
        why: String,
    },
    /// Two directories belong to different clusters.
    #[error(
        "{} and {} belong to different clusters; move away the one that is not to be migrated",
        .0.display(), .1.display()
    )]
    TwoClusters(PathBuf, PathBuf),
    /// No directory has a map.
    #[error("none of the directories is that of a worker that has joined the cluster, so none has data")]
    NoWorker,
    /// Too few replicas of a shard are there to prove that one has every acknowledged write.
    #[error(
        "the directories lack a majority of the replicas of shard {0}, so acknowledged writes may be missing; \
         add those of the other workers, or take the newest copy that is here with --accept-loss"
    )]
    NoMajority(GroupId),
    /// No directory has a part of the ring.
    #[error("no directory has a copy of the shard that begins at {0}; add those of the other workers")]
    NoCopy(Position),
    /// The backup could not be written.
    #[error(transparent)]
    Backup(#[from] backup::Error),
}

impl Error {
    pub(super) fn unreadable<E: fmt::Display>(dir: &Path) -> impl FnOnce(E) -> Error + '_ {
        move |why| Error::Unreadable { dir: dir.to_owned(), why: why.to_string() }
    }

    pub(super) fn unwritable<E: fmt::Display>(dir: &Path) -> impl FnOnce(E) -> Error + '_ {
        move |why| Error::Unwritable { dir: dir.to_owned(), why: why.to_string() }
    }
}
