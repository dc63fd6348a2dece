//! Tells the encoding of a text by its first bytes, and converts the text to UTF-8.

use std::{
    borrow::Cow,
    collections::VecDeque,
    io::{self, Read},
};

use crate::units::display_size_bytes;

/// The byte order mark, in UTF-8.
pub const MARK: &[u8] = "\u{feff}".as_bytes();

/// The bytes that tell what a file is.
const SIGNATURE_BYTES: usize = 20;

/// The bytes that a [`Decoder`] converts at once.
const PIECE_BYTES: usize = 8 << 10;

/// Why an input is no text that can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// The input is a binary file of this kind.
    #[error("this is {0}")]
    Binary(&'static str),
    /// The input is text in this other encoding.
    #[error("this is {0}; save it as UTF-8, or convert it with iconv")]
    Encoding(&'static str),
    /// The input has bytes that are not UTF-8.
    #[error(
        "this is not UTF-8, but perhaps Windows-1252; save it as UTF-8, or convert it with \
         iconv -f WINDOWS-1252 -t UTF-8"
    )]
    NotUtf8,
    /// The input begins as UTF-16, and does not go on so.
    #[error("this begins as UTF-16, but is cut off, damaged, or joined with text in another encoding")]
    BrokenUtf16,
    /// The input has more than this number of bytes.
    #[error("it has more than {}; is it the right file?", display_size_bytes(*.0 as u64))]
    LargeFile(usize),
    /// A line has more than this number of bytes.
    #[error("a line is longer than {}", display_size_bytes(*.0 as u64))]
    LongLine(usize),
}

impl From<Unreadable> for io::Error {
    fn from(why: Unreadable) -> Self {
        Self::new(io::ErrorKind::InvalidData, why)
    }
}

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    /// With the function that reads a code unit.
    Utf16(fn([u8; 2]) -> u16),
}

/// Returns the encoding of a text that begins with `head`, and the length of its mark.
fn detect(head: &[u8]) -> Result<(Encoding, usize), Unreadable> {
    use Unreadable::Binary;
    // bbolt's magic number follows the header of its first page.
    if head.get(16..SIGNATURE_BYTES) == Some(&[0xed, 0xda, 0x0c, 0xed]) {
        return Err(Binary(
            "a snapshot of etcd, not text; dump its keys with etcdctl get --prefix '' -w json",
        ));
    }
    match head {
        [0xef, 0xbb, 0xbf, ..] => Ok((Encoding::Utf8, MARK.len())),
        [0xff, 0xfe, 0, 0, ..]
        | [0, 0, 0xfe, 0xff, ..]
        | [1..=0xff, 0, 0, 0, ..]
        | [0, 0, 0, 1..=0xff, ..] => Err(Unreadable::Encoding("UTF-32")),
        [0xff, 0xfe, ..] => Ok((Encoding::Utf16(u16::from_le_bytes), 2)),
        [0xfe, 0xff, ..] => Ok((Encoding::Utf16(u16::from_be_bytes), 2)),
        [0, 0, 0, 0, ..] => Err(Binary("a binary file, not text")),
        [_, 0, _, 0, ..] | [0, _, 0, _, ..] => Err(Unreadable::Encoding("UTF-16 without a byte order mark")),
        [b'P', b'K', 3, 4, ..] | [0xd0, 0xcf, 0x11, 0xe0, ..] => {
            Err(Binary("a workbook or an archive; save it as text, such as CSV UTF-8"))
        }
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] | [0xfd, b'7', b'z', b'X', b'Z', ..] => {
            Err(Binary("compressed; unpack it, such as with zcat"))
        }
        _ if head.starts_with(b"QRBACKUP") => Err(Binary("a backup, not text; use quoring restore")),
        _ => Ok((Encoding::Utf8, 0)),
    }
}

/// Converts the whole characters at the start of `bytes`, and returns the number of bytes that they had.
fn convert(bytes: &[u8], unit: fn([u8; 2]) -> u16, text: &mut impl Extend<u8>) -> Result<usize, Unreadable> {
    let (mut units, _) = bytes.as_chunks::<2>();
    if let [before @ .., last] = units
        && (0xd800..0xdc00).contains(&unit(*last))
    {
        // The second half of a surrogate pair is still to come.
        units = before;
    }
    for character in char::decode_utf16(units.iter().copied().map(unit)) {
        text.extend(character.map_err(|_| Unreadable::BrokenUtf16)?.encode_utf8(&mut [0; 4]).bytes());
    }
    Ok(2 * units.len())
}

/// Returns a whole text without its first mark, converted if it is UTF-16. The caller's parser checks that
/// any other text is UTF-8.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, [u8]>, Unreadable> {
    let (encoding, mark_bytes) = detect(bytes)?;
    let bytes = &bytes[mark_bytes..];
    let Encoding::Utf16(unit) = encoding else { return Ok(bytes.into()) };
    // A buffer that grew would leave copies of a secret behind.
    let mut text = Vec::with_capacity(bytes.len() / 2 * 3);
    if convert(bytes, unit, &mut text)? == bytes.len() {
        Ok(text.into())
    } else {
        Err(Unreadable::BrokenUtf16)
    }
}

/// Does for a stream what [`decode`] does.
pub struct Decoder<R> {
    source: R,
    encoding: Encoding,
    /// What was read from the source, and is not converted yet.
    raw: Vec<u8>,
    /// What is converted, and was not returned yet.
    text: VecDeque<u8>,
}

impl<R: Read> Decoder<R> {
    /// Reads the first bytes. It waits for none after a whole line: a program may be waiting for its answer.
    pub fn new(mut source: R) -> io::Result<Self> {
        let is_enough = |head: &[u8]| match head {
            [0 | 0xfe | 0xff, ..] => head.len() >= SIGNATURE_BYTES,
            _ => head.len() >= SIGNATURE_BYTES || head.contains(&b'\n') || head.contains(&b'\r'),
        };
        let mut raw = Vec::new();
        while !is_enough(&raw) && read_piece(&mut source, &mut raw)? {}
        let (encoding, mark_bytes) = detect(&raw)?;
        raw.drain(..mark_bytes);
        let text = if matches!(encoding, Encoding::Utf8) { raw.drain(..).collect() } else { VecDeque::new() };
        Ok(Self { source, encoding, raw, text })
    }
}

/// Appends what one read gives. Returns false at the end.
fn read_piece(source: &mut impl Read, bytes: &mut Vec<u8>) -> io::Result<bool> {
    let mut piece = [0; PIECE_BYTES];
    loop {
        match source.read(&mut piece) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => return read.inspect(|length| bytes.extend(&piece[..*length])).map(|length| length > 0),
        }
    }
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.text.is_empty() {
            let Encoding::Utf16(unit) = self.encoding else { return self.source.read(buffer) };
            let converted = convert(&self.raw, unit, &mut self.text)?;
            self.raw.drain(..converted);
            if converted == 0 && !read_piece(&mut self.source, &mut self.raw)? {
                return if self.raw.is_empty() { Ok(0) } else { Err(Unreadable::BrokenUtf16.into()) };
            }
        }
        self.text.read(buffer)
    }
}
