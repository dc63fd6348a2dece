//! The write-ahead journal of the audit log: the lines of changes that have no result in the log yet.
//!
//! `ID LINE` begins a change, and `ID ` alone ends it. Each record ends with a newline.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use crate::runtime::durable::{self, Readers};

const NAME: &str = "audit.pending";

/// The journal is rewritten after this many bytes were appended.
const MAX_JOURNAL_GROWTH_BYTES: usize = 8 << 20;

/// Lines, each with its newline, by the ids of their requests.
pub(super) type Lines = BTreeMap<u64, String>;

pub(super) struct Journal {
    /// `None` for a node that keeps nothing on disk.
    dir: Option<PathBuf>,
    /// `None` if the file must be rewritten.
    file: Option<File>,
    appended_bytes: usize,
    pub(super) pending: Lines,
}

impl Journal {
    /// Reads the changes that the node's last run has left. Nothing was done on account of a torn record.
    pub(super) fn open(dir: Option<&Path>) -> io::Result<Self> {
        let bytes = match dir.map(|dir| fs::read(dir.join(NAME))).transpose() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?.unwrap_or_default(),
        };
        let mut pending = Lines::new();
        for record in String::from_utf8_lossy(&bytes).split_inclusive('\n') {
            match record.split_once(' ').map(|(id, line)| (u64::from_str_radix(id, 16), line)) {
                Some((Ok(id), "\n")) => drop(pending.remove(&id)),
                Some((Ok(id), line)) if line.ends_with('\n') => drop(pending.insert(id, line.into())),
                _ => {}
            }
        }
        Ok(Self { dir: dir.map(Path::to_owned), file: None, appended_bytes: 0, pending })
    }

    /// Forgets the changes that have `ended`, and makes those that `begin` durable.
    pub(super) fn update(&mut self, ended: &Lines, begin: Lines) -> io::Result<()> {
        self.pending.retain(|id, _| !ended.contains_key(id));
        if let Some(dir) = &self.dir {
            let mut file = match self.file.take() {
                Some(file) if self.appended_bytes < MAX_JOURNAL_GROWTH_BYTES => file,
                _ => {
                    self.appended_bytes = 0;
                    durable::replace(&dir.join(NAME), records(&self.pending), Readers::Owner)?
                }
            };
            let text = records(&ended.keys().map(|id| (*id, "\n".into())).collect()) + &records(&begin);
            file.write_all(text.as_bytes())?;
            if !begin.is_empty() {
                file.sync_data()?;
            }
            self.appended_bytes += text.len();
            self.file = Some(file);
        }
        self.pending.extend(begin);
        Ok(())
    }
}

fn records(lines: &Lines) -> String {
    lines.iter().map(|(id, line)| format!("{id:016x} {line}")).collect()
}
