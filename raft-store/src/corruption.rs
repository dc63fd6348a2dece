//! Corruption: data that the disk no longer returns as it was written.
//!
//! The *state* (the data instance) is the same on every replica of a group, and is rebuilt from another one.
//! The *log* holds what this node has voted for and acknowledged. No other node has that, so a store with a
//! damaged log is given up as a whole (`disk/abandon.rs`).

use std::fmt;

use rocksdb::ErrorKind;

/// Phrases that RocksDB uses for failed reads only, together with the operating system's error
/// (`env/io_posix.cc`, `env/fs_posix.cc`).
const READS: [&str; 4] = ["While pread", "for random read", "for sequentially read", "While reading"];

/// The operating system's messages for a file or a sector that is lost. Errors that may pass, such as too
/// many open files, are not among them.
const LOSSES: [&str; 3] = ["Input/output error", "No such file or directory", "Structure needs cleaning"];

/// What is wrong with a store. A later kind replaces an earlier one, which is repaired too or found again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    /// A part of the state cannot be read. The rest is right.
    State,
    /// A part of the log cannot be read.
    Log,
    /// The state can be read, but differs from that of other replicas. No part of it can be trusted.
    Diverged,
}

/// A part of the store that is not as it was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Corruption {
    /// The kind of damage.
    pub damage: Damage,
    /// The file's name, if RocksDB names one.
    pub file: Option<String>,
    /// The finding, such as RocksDB's message.
    pub what: String,
}

impl Corruption {
    /// Returns `None` if the error is about something else.
    pub(crate) fn of(error: &rocksdb::Error) -> Option<Corruption> {
        let what = error.as_ref();
        let is_corruption = match error.kind() {
            ErrorKind::Corruption => true,
            ErrorKind::IOError => {
                READS.iter().any(|read| what.contains(read)) && LOSSES.iter().any(|loss| what.contains(loss))
            }
            _ => false,
        };
        is_corruption.then(|| Corruption::new(Damage::State, what.to_owned()))
    }

    /// Finds the file's name in RocksDB's message.
    pub(crate) fn new(damage: Damage, what: String) -> Corruption {
        Corruption { damage, file: file_name(&what), what }
    }

    /// Returns whether RocksDB's message blames a blob file without naming the file.
    pub(crate) fn is_in_unnamed_blob_file(&self) -> bool {
        self.file.is_none() && self.what.to_lowercase().contains("blob")
    }
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dir = match self.damage {
            Damage::State => "data",
            Damage::Log => "log",
            Damage::Diverged => return f.write_str(&self.what),
        };
        match &self.file {
            Some(file) => write!(f, "the file {dir}/{file} is damaged ({})", self.what),
            None => write!(f, "a file in {dir}/ is damaged ({})", self.what),
        }
    }
}

/// Returns the name of the first table, blob file or manifest in a message. The path before it may contain
/// any character.
fn file_name(message: &str) -> Option<String> {
    let is_digit = |c: &char| c.is_ascii_digit();
    for (at, end) in message.match_indices(".sst").chain(message.match_indices(".blob")) {
        let digits = message[..at].chars().rev().take_while(is_digit).count();
        if digits > 0 {
            return Some(message[at - digits..at + end.len()].to_owned());
        }
    }
    let (at, manifest) = message.match_indices("MANIFEST-").next()?;
    let digits = message[at + manifest.len()..].chars().take_while(is_digit).count();
    Some(message[at..at + manifest.len() + digits].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_name_is_found_in_any_path() {
        let of = |message: &str| file_name(message);
        let mismatch = "Corruption: block checksum mismatch: stored = 1, computed = 2, type = 4  in \
                        /a dir.sst/data/000012.sst offset 0 size 4096";
        assert_eq!(of(mismatch).as_deref(), Some("000012.sst"));
        let missing = "IO error: No such file or directory: While open a file for random read: \
                       /d/data/000007.sst: No such file or directory";
        assert_eq!(of(missing).as_deref(), Some("000007.sst"));
        assert_eq!(of(&missing.replace("sst", "blob")).as_deref(), Some("000007.blob"));
        let manifest = "Corruption: checksum mismatch in file /d/data/MANIFEST-000005";
        assert_eq!(of(manifest).as_deref(), Some("MANIFEST-000005"));
        assert_eq!(of("Corruption: bad entry in block"), None);
    }
}
