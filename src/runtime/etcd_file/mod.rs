//! etcd's snapshot file: a database of bbolt, and its SHA-256. etcd's own `member/snap/db` lacks that
//! checksum. No crate reads such a file without holding it in memory, or writes one as a stream.

mod format;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../../../fuzz/etcd_file.rs"]
pub(crate) mod fuzz;
mod pages;
mod read;
pub(crate) mod wal;
mod write;

pub(crate) use self::{
    pages::Error,
    read::Snapshot,
    write::{Plan, Writer},
};
