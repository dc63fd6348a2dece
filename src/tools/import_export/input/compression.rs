//! Unpacks gzip and zstd, and recognizes the archives that need another program. The first bytes tell them
//! apart, so names do not matter, and a pipe works as a file does.

use std::io::{self, Cursor, Read};

use flate2::read::MultiGzDecoder;

/// The bytes that tell what an archive is. The signature of tar comes last.
const ARCHIVE_SIGNATURE_BYTES: u64 = 263;

/// The largest window of zstd that is unpacked, as a power of two. That is the default of `zstd --long`.
const MAX_ZSTD_WINDOW_LOG: u32 = 27;

/// The most that is unpacked after a bad record to see whether the archive is at fault, bytes.
const MAX_VERIFIED_BYTES: u64 = 1 << 30;

/// An archive that another program has to unpack.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("this is {kind}; pipe it through `{filter}`")]
pub(crate) struct Packed {
    pub(crate) kind: &'static str,
    /// The command that unpacks its standard input.
    filter: &'static str,
    /// The command that unpacks the file whose name follows.
    pub(crate) command: &'static str,
}

/// The content of an input, which may have been compressed.
pub(super) struct Unpacked<'a> {
    content: Box<dyn Read + 'a>,
    compression: Option<&'static str>,
}

impl<'a> Unpacked<'a> {
    pub(super) fn new(source: &'a mut dyn Read) -> io::Result<Self> {
        let (head, source) = peek(source)?;
        let (content, compression, tar): (Box<dyn Read + 'a>, _, _) = match head[..] {
            [0x1f, 0x8b, ..] => (Box::new(MultiGzDecoder::new(source)), Some("gzip"), "tar -xzO"),
            // pzstd begins with a frame that is to be skipped.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                let mut decoder = zstd::Decoder::new(source)?;
                decoder.window_log_max(MAX_ZSTD_WINDOW_LOG)?;
                (Box::new(decoder), Some("zstd"), "tar --zstd -xO")
            }
            // The byte after the signature tells it from a header of CSV.
            [b'P', b'A', b'R', b'1', 0x15, ..] => {
                return Err(io::Error::other(
                    "this is a Parquet file; convert it to CSV or JSON, such as with DuckDB",
                ));
            }
            _ => match packed(&head) {
                Some(packed) => return Err(io::Error::other(packed)),
                None => (Box::new(source), None, "tar -xO"),
            },
        };
        let (head, content) = peek(Self { content, compression })?;
        if matches!(head.get(257..), Some(b"ustar\0" | b"ustar ")) && head.contains(&0) {
            return Err(io::Error::other(Packed { kind: "a tar archive", filter: tar, command: "tar -xOf" }));
        }
        let (_, rest) = content.into_inner();
        Ok(Self { content: Box::new(Cursor::new(head).chain(rest.content)), compression })
    }

    /// Fails if the rest of the archive is damaged. Damage garbles records long before the checksum is due.
    pub(super) fn verify(&mut self) -> io::Result<()> {
        if self.compression.is_some() {
            io::copy(&mut self.take(MAX_VERIFIED_BYTES), &mut io::sink())?;
        }
        Ok(())
    }
}

impl Read for Unpacked<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.content.read(buffer).map_err(|error| match self.compression {
            Some(name) if error.raw_os_error().is_none() => io::Error::other(match error.kind() {
                io::ErrorKind::UnexpectedEof => format!("the {name} archive is cut off"),
                _ if name == "zstd" => format!(
                    "the zstd archive is damaged ({error}); if it only has a large window, pipe it through \
                     `zstd -dc --long=31`"
                ),
                _ => format!("the {name} archive is damaged ({error})"),
            }),
            _ => error,
        })
    }
}

type Peeked<R> = io::Chain<Cursor<Vec<u8>>, R>;

/// Returns the first bytes of a source, and a reader of all its bytes.
fn peek<R: Read>(mut source: R) -> io::Result<(Vec<u8>, Peeked<R>)> {
    let mut head = Vec::new();
    source.by_ref().take(ARCHIVE_SIGNATURE_BYTES).read_to_end(&mut head)?;
    Ok((head.clone(), Cursor::new(head).chain(source)))
}

fn packed(head: &[u8]) -> Option<Packed> {
    // A workbook is a zip archive, too. The name of its first file gives it away.
    let is_workbook = || {
        let names = ["[Content_Types].xml", "_rels/", "docProps/", "xl/", "mimetype"];
        names.iter().any(|name| head.get(30..).is_some_and(|first| first.starts_with(name.as_bytes())))
    };
    let (kind, filter, command) = match head {
        [b'P', b'K', 3, 4, ..] if !is_workbook() => ("a zip archive", "funzip", "unzip -p"),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => ("compressed with xz", "xz -dc", "xz -dc <"),
        [b'B', b'Z', b'h', _, b'1', b'A', b'Y', b'&', b'S', b'Y', ..] => {
            ("compressed with bzip2", "bzip2 -dc", "bzip2 -dc <")
        }
        [0x04, 0x22, 0x4d, 0x18, ..] => ("compressed with lz4", "lz4 -dc", "lz4 -dc <"),
        _ => return None,
    };
    Some(Packed { kind, filter, command })
}
