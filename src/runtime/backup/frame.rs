//! The bytes of a backup. Numbers are big-endian.
//!
//! ```text
//! header   "QRBACKUP" | format u8 | encrypted u8 | salt 16 | key check 8 | CRC-32
//! frame…   length u32 | zstd, encrypted if there is a key | tag 16
//! footer   offset of the manifest's frame u64 | SHA-256 of all bytes before it | "QRBKDONE"
//! ```
//!
//! A tag covers the header, the frame's kind and its offset, so a frame is valid in one place of one backup.
//! It is that of ChaCha20-Poly1305, or XXH3-128 without a key. The random salt gives each backup a key of its
//! own (HKDF, RFC 5869), so the offset can serve as the nonce.

use std::path::Path;

use bytes::Bytes;
use quoring_api::text;
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce},
    hkdf::{HKDF_SHA256, Prk, Salt},
};
use xxhash_rust::xxh3::Xxh3;
use zeroize::Zeroizing;

use super::error::{Error, damaged};

const MAGIC: &[u8] = b"QRBACKUP";
/// Rises with any change of the bytes, also of the cells and answers inside the chunks.
const FORMAT: u8 = 1;
/// The format of a cluster under the partitioner `folders`, which the manifest cannot name. Nothing else
/// differs.
const FOLDERS_FORMAT: u8 = 2;
pub(super) const END_MARK: &[u8] = b"QRBKDONE";
pub(super) const HEADER_BYTES: u64 = 8 + 1 + 1 + 16 + 8 + 4;
pub(super) const FOOTER_BYTES: u64 = 8 + 32 + 8;

/// The most bytes of a frame, compressed or not: above a chunk that ends with the largest idempotency record.
pub(super) const MAX_BACKUP_FRAME_BYTES: usize = 128 << 20;

/// The fastest regular level of zstd: a backup shares the processors with requests.
const COMPRESSION_LEVEL: i32 = 1;

/// The sizes of a key file, bytes.
const KEY_FILE_BYTES: std::ops::RangeInclusive<usize> = 32..=4096;

/// The secret that backups are encrypted with.
#[derive(Clone)]
pub struct Key {
    secret: Prk,
    /// Other readings of the key's file, which only open backups. The release `dc6ca39` takes a byte order
    /// mark, UTF-16 and line ends for a part of the key.
    former: Vec<Key>,
}

impl Key {
    /// Reads a key file: as text, unless it is binary. White space at its end does not count, as editors add
    /// some.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let invalid = |why: String| Error::Invalid(format!("the key file {}: {why}", path.display()));
        let (least, most) = KEY_FILE_BYTES.into_inner();
        let bytes = text::read_bytes(path, most).map_err(|error| invalid(error.to_string()))?;
        // Random bytes may end in a little white space, but not in this much.
        let is_long = |key: &[u8]| key.trim_ascii_end().len() >= least - 8;
        if bytes.len() < least || !is_long(&bytes) {
            let how = "make one with: openssl rand -hex 32";
            return Err(invalid(format!("it must have {least} to {most} random bytes; {how}")));
        }
        let text = text::normalize(&bytes).ok().filter(|text| str::from_utf8(text).is_ok() && is_long(text));
        let secret = text.as_ref().unwrap_or(&bytes).trim_ascii_end();
        // The file may have lost its mark since a backup was made.
        let marked = Zeroizing::new([text::MARK, secret].concat());
        Ok(Self { former: vec![Self::new(bytes.trim_ascii_end()), Self::new(&marked)], ..Self::new(secret) })
    }

    pub(super) fn new(secret: &[u8]) -> Self {
        Self { secret: Salt::new(HKDF_SHA256, MAGIC).extract(secret), former: Vec::new() }
    }

    /// Returns this key, which also opens what the key that it has replaced opens.
    pub(crate) fn succeeding(mut self, earlier: &Self) -> Self {
        self.former.push(Self { secret: earlier.secret.clone(), former: Vec::new() });
        self
    }

    /// Returns a value that is equal for equal keys, and reveals nothing about them.
    pub(crate) fn check_value(&self) -> [u8; 32] {
        self.derive(0).1
    }

    /// Returns a short name by which people tell keys apart.
    pub(crate) fn id(&self) -> String {
        format!("{:08x}", bytes::Buf::get_u32(&mut &self.check_value()[..]))
    }

    /// Returns the cipher of one backup, and the value that tells a wrong key from damage.
    fn derive(&self, salt: u128) -> (LessSafeKey, [u8; 32]) {
        let (salt, mut check) = (salt.to_be_bytes(), [0; 32]);
        let cipher =
            (self.secret.expand(&[b"check", &salt], HKDF_SHA256).and_then(|okm| okm.fill(&mut check)))
                .and_then(|()| self.secret.expand(&[b"cipher", &salt], &CHACHA20_POLY1305).map(Into::into));
        (LessSafeKey::new(cipher.expect("HKDF gives 32 bytes")), check)
    }
}

/// What a frame holds.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Chunk = 0,
    Manifest = 1,
    Index = 2,
    DeltaSummary = 3,
    DeltaPiece = 4,
}

/// Makes and reads the frames of one backup.
pub(super) struct Codec {
    pub(super) salt: u128,
    pub(super) header: Vec<u8>,
    cipher: Option<LessSafeKey>,
}

impl Codec {
    pub(super) fn new(salt: u128, key: Option<&Key>, has_folders: bool) -> Self {
        let format = if has_folders { FOLDERS_FORMAT } else { FORMAT };
        let (cipher, check) = key.map(|key| key.derive(salt)).unzip();
        let check = &check.unwrap_or_default()[..8];
        let mut header = [MAGIC, &[format, key.is_some().into()], &salt.to_be_bytes(), check].concat();
        header.extend(crc32fast::hash(&header).to_be_bytes());
        Self { salt, header, cipher }
    }

    /// Returns whether the backup's partitioner is `folders`.
    pub(super) fn has_folders(&self) -> bool {
        self.header[MAGIC.len()] == FOLDERS_FORMAT
    }

    /// Reads a header, or all that there is of it.
    pub(super) fn from_header(header: &[u8], key: Option<&Key>) -> Result<Self, Error> {
        let (has_folders, encrypted, salt) = match header.strip_prefix(MAGIC).ok_or(Error::Foreign)? {
            [format, rest @ ..] if ![FORMAT, FOLDERS_FORMAT].contains(format) => {
                // Another format may have its checksum elsewhere, so only a match as this one proves damage.
                let is_ours = rest.split_last_chunk::<4>().is_some_and(|(rest, sum)| {
                    let sum_of = |format| crc32fast::hash(&[MAGIC, &[format], rest].concat()).to_be_bytes();
                    [FORMAT, FOLDERS_FORMAT].map(sum_of).contains(sum)
                });
                return Err(if is_ours {
                    damaged("its format byte is wrong")
                } else {
                    Error::Future(*format)
                });
            }
            [format, encrypted, rest @ ..] if header.len() as u64 == HEADER_BYTES => {
                (*format == FOLDERS_FORMAT, *encrypted != 0, bytes::Buf::get_u128(&mut &*rest))
            }
            _ => return Err(Error::Incomplete),
        };
        let (checked, sum) = header.split_at(header.len() - 4);
        let mut former =
            key.iter().flat_map(|key| &key.former).map(|key| Self::new(salt, Some(key), has_folders));
        let codec =
            former.find(|codec| codec.header == header).unwrap_or_else(|| Self::new(salt, key, has_folders));
        match (crc32fast::hash(checked).to_be_bytes() == sum, encrypted, key) {
            _ if codec.header == header => Ok(codec),
            (true, true, None) => Err(Error::NeedsKey),
            (true, true, Some(_)) => Err(Error::WrongKey),
            (true, false, Some(_)) => Err(Error::NotEncrypted),
            _ => Err(damaged("its header fails its checksum")),
        }
    }

    /// Returns the frame for `offset`, without its length.
    pub(super) fn seal(&self, kind: Kind, offset: u64, plain: &[u8]) -> Result<Vec<u8>, Error> {
        if zstd::zstd_safe::compress_bound(plain.len()) + 16 > MAX_BACKUP_FRAME_BYTES {
            return Err(Error::Invalid(format!("a record of {} bytes is too large to back up", plain.len())));
        }
        let mut body = zstd::bulk::compress(plain, COMPRESSION_LEVEL)
            .map_err(|error| Error::Storage(format!("compress a chunk: {error}")))?;
        match &self.cipher {
            Some(cipher) => cipher
                .seal_in_place_append_tag(nonce(kind, offset), Aad::from(&self.header), &mut body)
                .expect("a frame is not too long for the cipher"),
            None => body.extend(self.checksum(kind, offset, &body)),
        }
        Ok(body)
    }

    /// Checks and decodes what [`Codec::seal`] returned.
    pub(super) fn open(&self, kind: Kind, offset: u64, mut frame: Vec<u8>) -> Result<Bytes, Error> {
        let body = match &self.cipher {
            Some(cipher) => {
                let opened = cipher.open_in_place(nonce(kind, offset), Aad::from(&self.header), &mut frame);
                opened.ok().map(|body| &*body)
            }
            None => (frame.split_last_chunk())
                .and_then(|(body, tag)| (self.checksum(kind, offset, body) == *tag).then_some(body)),
        };
        let body = body.ok_or_else(|| damaged(format!("the chunk at byte {offset} fails its checksum")))?;
        let size = zstd::zstd_safe::get_frame_content_size(body).ok().flatten();
        let size = size.filter(|size| *size <= MAX_BACKUP_FRAME_BYTES as u64);
        let size = size.ok_or_else(|| damaged(format!("the chunk at byte {offset} has no valid size")))?;
        zstd::bulk::decompress(body, size as usize).map(Bytes::from).map_err(damaged)
    }

    fn checksum(&self, kind: Kind, offset: u64, body: &[u8]) -> [u8; 16] {
        let mut hasher = Xxh3::new();
        for part in [&self.header[..], nonce(kind, offset).as_ref(), body] {
            hasher.update(part);
        }
        hasher.digest128().to_be_bytes()
    }
}

fn nonce(kind: Kind, offset: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[3] = kind as u8;
    nonce[4..].copy_from_slice(&offset.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}
