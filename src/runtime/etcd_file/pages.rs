//! Walks the buckets of a file. No number in the file is trusted: a walk reads at most as many pages as the
//! file has, and holds a bounded part of them.

use std::io::{self, Read, Seek, SeekFrom};

use bytes::Bytes;
use ring::digest::{Context, SHA256};

use super::format::{BRANCH, CHECKSUM_BYTES, HEADER_BYTES, LEAF, MAGIC, META_BYTES, VERSION, fnv};

/// The most levels of a bucket. A terabyte needs six.
const MAX_BOLT_DEPTH: usize = 16;
/// The most bytes of a leaf and the branches above it.
const MAX_BOLT_PATH_BYTES: u64 = 64 << 20;
/// The formats in which backup jobs keep snapshots, each with the place and the bytes of its mark.
const PACKINGS: [(&str, usize, &[u8]); 6] = [
    ("gzip", 0, b"\x1f\x8b"),
    ("zip", 0, b"PK\x03\x04"),
    ("zstd", 0, b"\x28\xb5\x2f\xfd"),
    ("xz", 0, b"\xfd7zXZ"),
    ("bzip2", 0, b"BZh"),
    ("tar", 257, b"ustar"),
];

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the file is empty")]
    Empty,
    #[error("this is a {0} file; unpack it, and give the snapshot or the data directory in it")]
    Packed(&'static str),
    #[error(
        "this is no snapshot of etcd, or it was copied as text; give the file of `etcdctl snapshot save`, or \
         member/snap/db"
    )]
    Foreign,
    #[error("the file is cut off or damaged: its {0} bytes are not the whole database")]
    Cut(u64),
    #[error("the file has {0} bytes, which is too long for its database; it may have been copied as text")]
    Long(u64),
    #[error("the file is damaged: {0}")]
    Damaged(&'static str),
    #[error("a keyspace cannot take {0}")]
    Exceeds(String),
}

pub(super) fn require(holds: bool, otherwise: &'static str) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(Error::Damaged(otherwise)) }
}

fn slice(bytes: &Bytes, at: u64, length: u64) -> Result<Bytes, Error> {
    require(at + length <= bytes.len() as u64, "an item lies outside its page")?;
    Ok(bytes.slice(at as usize..(at + length) as usize))
}

fn number(bytes: &Bytes, at: u64, width: u64) -> Result<u64, Error> {
    Ok(slice(bytes, at, width)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

pub(super) struct Database<F> {
    file: F,
    pub(super) size_bytes: u64,
    page_bytes: u64,
    pages: u64,
    /// The bucket of all buckets.
    root: Bytes,
}

/// A place in a bucket.
#[derive(Default)]
pub(super) struct Cursor {
    /// The pages from the root on, each with its next item.
    path: Vec<(Bytes, u64)>,
    last_key: Bytes,
    /// The key by which a branch has announced the next item.
    announced: Option<Bytes>,
    pub(super) read_bytes: u64,
}

impl<F: Read + Seek> Database<F> {
    pub(super) fn open(mut file: F) -> Result<Self, Error> {
        let size_bytes = file.seek(SeekFrom::End(0))?;
        let mut own = Self { file, size_bytes, page_bytes: 0, pages: 0, root: Bytes::new() };
        let header = HEADER_BYTES as u64;
        if size_bytes < 2 * header || number(&own.read(header, 8)?, 0, 8)? != VERSION << 32 | MAGIC {
            let start = own.read(0, size_bytes.min(512))?;
            let is_marked =
                |at: usize, mark: &[u8]| start.get(at..).is_some_and(|rest| rest.starts_with(mark));
            return Err(match PACKINGS.into_iter().find(|(_, at, mark)| is_marked(*at, mark)) {
                Some((name, ..)) => Error::Packed(name),
                None if start.is_empty() => Error::Empty,
                None => Error::Foreign,
            });
        }
        own.page_bytes = number(&own.read(header + 8, 4)?, 0, 4)?;
        require(own.page_bytes.is_power_of_two() && own.page_bytes >= 512, "its page size is impossible")?;
        let mut newest = 0;
        for start in [0, own.page_bytes] {
            let meta = own.read(start + header, META_BYTES as u64 + 8)?;
            // The damaged one may be the newer one, and the other would then silently lack writes.
            require(fnv(&meta[..META_BYTES]) == number(&meta, 56, 8)?, "a meta page has a wrong checksum")?;
            if number(&meta, 48, 8)? >= newest {
                (newest, own.pages, own.root) =
                    (number(&meta, 48, 8)?, number(&meta, 40, 8)?, meta.slice(16..32));
            }
        }
        match size_bytes % own.page_bytes {
            _ if own.pages > size_bytes / own.page_bytes => Err(Error::Cut(size_bytes)),
            0 | CHECKSUM_BYTES => Ok(own),
            // etcd's own file has spare pages at its end, so a cut may lie behind the database.
            rest if rest < CHECKSUM_BYTES || own.pages < size_bytes / own.page_bytes => {
                Err(Error::Cut(size_bytes))
            }
            _ => Err(Error::Long(size_bytes)),
        }
    }

    fn read(&mut self, at: u64, length: u64) -> Result<Bytes, Error> {
        if at + length > self.size_bytes {
            return Err(Error::Cut(self.size_bytes));
        }
        let mut bytes = vec![0; length as usize];
        self.file.seek(SeekFrom::Start(at))?;
        self.file.read_exact(&mut bytes)?;
        Ok(bytes.into())
    }

    /// Compares the checksum, and returns whether there is one. It reports the bytes that it has read.
    pub(super) fn verify(&mut self, report: &dyn Fn(u64)) -> Result<bool, Error> {
        const STEP_BYTES: u64 = 1 << 20;
        if self.size_bytes.is_multiple_of(self.page_bytes) {
            return Ok(false);
        }
        let (mut digest, end) = (Context::new(&SHA256), self.size_bytes - CHECKSUM_BYTES);
        for at in (0..end).step_by(STEP_BYTES as usize) {
            digest.update(&self.read(at, STEP_BYTES.min(end - at))?);
            report(at);
        }
        require(self.read(end, CHECKSUM_BYTES)? == digest.finish().as_ref(), "its checksum does not match")
            .map(|()| true)
    }

    pub(super) fn bucket(&mut self, name: &str) -> Result<Cursor, Error> {
        let mut buckets = self.enter(&self.root.clone())?;
        while let Some((key, value)) = self.next(&mut buckets)? {
            if key == name {
                return self.enter(&value);
            }
        }
        Err(Error::Damaged("it lacks one of etcd's buckets, or is the database of another program"))
    }

    fn enter(&mut self, bucket: &Bytes) -> Result<Cursor, Error> {
        let mut cursor = Cursor::default();
        match number(&slice(bucket, 0, HEADER_BYTES as u64)?, 0, 8)? {
            0 => cursor.path.push((bucket.slice(HEADER_BYTES..), 0)),
            page => self.descend(&mut cursor, page)?,
        }
        Ok(cursor)
    }

    fn descend(&mut self, cursor: &mut Cursor, id: u64) -> Result<(), Error> {
        require((2..self.pages).contains(&id), "a page lies outside the database")?;
        let mut page = self.read(id * self.page_bytes, HEADER_BYTES as u64)?;
        let count = 1 + number(&page, 12, 4)?;
        require(number(&page, 0, 8)? == id && count <= self.pages - id, "a page has a wrong header")?;
        let (bytes, held) =
            (count * self.page_bytes, cursor.path.iter().map(|(page, _)| page.len() as u64).sum::<u64>());
        cursor.read_bytes += bytes;
        require(
            cursor.path.len() < MAX_BOLT_DEPTH && cursor.read_bytes <= self.size_bytes,
            "its pages form a circle",
        )?;
        require(held + bytes <= MAX_BOLT_PATH_BYTES, "a page has more than 64 MiB")?;
        page = self.read(id * self.page_bytes, bytes)?;
        cursor.path.push((page, 0));
        Ok(())
    }

    /// Returns the next key of a bucket, and its value.
    pub(super) fn next(&mut self, cursor: &mut Cursor) -> Result<Option<(Bytes, Bytes)>, Error> {
        while let Some((page, index)) = cursor.path.last_mut() {
            let (kind, count, header) = (number(page, 8, 2)?, number(page, 10, 2)?, HEADER_BYTES as u64);
            require(kind == LEAF || (kind == BRANCH && count > 0), "a page is neither a branch nor a leaf")?;
            if *index == count {
                require(cursor.announced.is_none(), "a leaf has lost its items")?;
                cursor.path.pop();
                continue;
            }
            // The texts follow the headers without a gap, which shows a wrong count or length.
            let place = |index: u64| -> Result<[u64; 3], Error> {
                let (at, skip) = (header * (1 + index), if kind == LEAF { 4 } else { 0 });
                let value = if kind == LEAF { number(page, at + 12, 4)? } else { 0 };
                Ok([at + number(page, at + skip, 4)?, number(page, at + skip + 4, 4)?, value])
            };
            let expected = if *index == 0 { header * (1 + count) } else { place(*index - 1)?.iter().sum() };
            let [start, key_bytes, value_bytes] = place(*index)?;
            require(start == expected, "the items of a page do not follow each other")?;
            let key = slice(page, start, key_bytes)?;
            let is_announced = cursor.announced.take().is_none_or(|announced| announced <= key);
            require(key > cursor.last_key && is_announced, "its keys are out of order")?;
            *index += 1;
            if kind == LEAF {
                cursor.last_key = key.clone();
                return Ok(Some((key, slice(page, start + key_bytes, value_bytes)?)));
            }
            let child = number(page, header * *index + 8, 8)?;
            cursor.announced = Some(key);
            self.descend(cursor, child)?;
        }
        Ok(None)
    }
}
