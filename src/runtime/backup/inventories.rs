//! The files in which a worker keeps what recent backups have seen of its shards:
//! `inventories/KIND/BACKUP/POSITION`. They only save work, so they are not synced, and anybody may delete
//! them.
//!
//! A file is one zstd stream with a checksum. It has fields, each after its length as a `u32`: a label; the
//! locked names; an empty field; names and marks in turn; and an empty field.

use std::{
    cmp::Reverse,
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use quoring_api::{format, ids::KeyRange};
use serde::{Deserialize, Serialize};

pub(crate) const INVENTORIES_DIR: &str = "inventories";

const FORMAT: u8 = 1;

/// The backups whose inventories stay. Manual ones have their own, or an hourly schedule would displace the
/// base of a daily increment.
const KEPT_SCHEDULED_INVENTORIES: usize = 2;
const KEPT_MANUAL_INVENTORIES: usize = 3;

/// A longer field is damage, bytes.
const MAX_INVENTORY_FIELD_BYTES: u32 = 1 << 20;

/// A section of a backup. Each attempt at a backup has a random salt and one cut, so the salt of a complete
/// backup names exactly the states in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SectionId {
    pub(crate) salt: u128,
    pub(crate) arc: KeyRange,
}

/// The inventories of the scheduled backups, or of the manual ones. All methods block.
pub(crate) struct Inventories {
    dir: PathBuf,
    kept: usize,
}

impl Inventories {
    pub(crate) fn new(node_dir: &Path, are_scheduled: bool) -> Self {
        let (kind, kept) = if are_scheduled {
            ("scheduled", KEPT_SCHEDULED_INVENTORIES)
        } else {
            ("manual", KEPT_MANUAL_INVENTORIES)
        };
        Self { dir: node_dir.join(INVENTORIES_DIR).join(kind), kept }
    }

    pub(crate) fn remove_all(node_dir: &Path) {
        for are_scheduled in [false, true] {
            Self { kept: 0, ..Self::new(node_dir, are_scheduled) }.remove_oldest(&[]);
        }
    }

    fn folder(&self, salt: u128) -> PathBuf {
        self.dir.join(format!("{salt:032x}"))
    }

    fn path(&self, id: SectionId) -> PathBuf {
        self.folder(id.salt).join(id.arc.start.to_string())
    }

    /// Begins an inventory, and makes room for it among those of other backups than `base`.
    pub(super) fn create(&self, id: SectionId, base: Option<SectionId>) -> io::Result<FieldWriter> {
        fs::create_dir_all(self.folder(id.salt))?;
        self.remove_oldest(&[id.salt, base.unwrap_or(id).salt]);
        let file = File::options().write(true).create_new(true).mode(0o600).open(self.path(id))?;
        let mut encoder = zstd::Encoder::new(file, 1)?;
        encoder.include_checksum(true)?;
        let mut writer = FieldWriter(BufWriter::new(encoder));
        writer.put(&format::encode::<FORMAT>(&id)).map(|()| writer)
    }

    pub(super) fn open(&self, id: SectionId) -> io::Result<FieldReader> {
        let mut reader = FieldReader(BufReader::new(zstd::Decoder::new(File::open(self.path(id))?)?));
        let is_right = reader.take()? == Some(format::encode::<FORMAT>(&id));
        is_right.then_some(reader).ok_or(io::ErrorKind::InvalidData.into())
    }

    fn remove_oldest(&self, spared: &[u128]) {
        let rank = |entry: fs::DirEntry| {
            let salt = u128::from_str_radix(entry.file_name().to_str()?, 16).ok()?;
            Some(Reverse((spared.contains(&salt), entry.metadata().ok()?.modified().ok()?, salt)))
        };
        let mut all: Vec<_> =
            fs::read_dir(&self.dir).into_iter().flatten().flatten().filter_map(rank).collect();
        all.sort_unstable();
        for Reverse((.., salt)) in all.into_iter().skip(self.kept) {
            // The next backup tries again.
            let _ = fs::remove_dir_all(self.folder(salt));
        }
    }
}

pub(super) struct FieldWriter(BufWriter<zstd::Encoder<'static, File>>);

impl FieldWriter {
    pub(super) fn put(&mut self, field: &[u8]) -> io::Result<()> {
        self.0.write_all(&(field.len() as u32).to_be_bytes())?;
        self.0.write_all(field)
    }

    pub(super) fn finish(self) -> io::Result<()> {
        self.0.into_inner()?.finish().map(drop)
    }
}

pub(super) struct FieldReader(BufReader<zstd::Decoder<'static, BufReader<File>>>);

impl FieldReader {
    /// Returns `None` for an empty field.
    pub(super) fn take(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut field = match u32::from_be_bytes(length) {
            0 => return Ok(None),
            length @ ..=MAX_INVENTORY_FIELD_BYTES => vec![0; length as usize],
            _ => return Err(io::ErrorKind::InvalidData.into()),
        };
        self.0.read_exact(&mut field).map(|()| Some(field))
    }

    /// Verifies the checksum. No field may be trusted before that.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        if self.0.read(&mut [0])? == 0 { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
    }
}
