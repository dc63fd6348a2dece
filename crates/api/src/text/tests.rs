//! A text is the same however it is saved, joined, or cut into pieces.

use std::{
    fs,
    io::{self, BufReader, Read},
    path::Path,
};

use proptest::prelude::*;

use super::*;

/// Gives at most `.1` bytes at a time, as a pipe may.
struct Pieces<'a>(&'a [u8], usize);

impl Read for Pieces<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let most = self.1.min(buffer.len());
        self.0.read(&mut buffer[..most])
    }
}

fn streamed(bytes: &[u8], piece_bytes: usize, most_bytes: usize) -> io::Result<Vec<u8>> {
    let decoder = Decoder::new(Pieces(bytes, piece_bytes))?;
    let (mut lines, mut line, mut text) = (Lines::new(BufReader::new(decoder), most_bytes), vec![], vec![]);
    while lines.read(&mut line)? {
        text.extend([&line[..], b"\n"].concat());
    }
    Ok(text)
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(unit).collect()
}

proptest! {
    #[test]
    fn a_text_is_the_same_however_it_is_saved(
        files in prop::collection::vec(prop::collection::vec("([a-z é👩]\\PC{0,9}\u{feff}?)?", 1..4), 1..4),
        end in prop::sample::select(&["\n", "\r\n", "\r"][..]),
        encoding in 0..4,
        piece_bytes in 1..30_usize,
    ) {
        let save = |lines: &Vec<String>| {
            let text = lines.join(end) + end;
            match encoding {
                0 => text.into_bytes(),
                1 => [MARK, text.as_bytes()].concat(),
                2 => utf16(&text, u16::to_le_bytes),
                _ => utf16(&text, u16::to_be_bytes),
            }
        };
        let joined: Vec<u8> = files.iter().flat_map(save).collect();
        let clean = files.concat().join("\n") + "\n";
        prop_assert_eq!(&normalize(&joined).unwrap()[..], clean.as_bytes());
        prop_assert_eq!(streamed(&joined, piece_bytes, 100).unwrap(), clean.as_bytes());
    }

    #[test]
    fn a_stream_and_a_whole_text_agree_on_any_bytes(
        mark in prop::sample::select(vec![&b"text"[..], MARK, b"\xff\xfe", b"\xfe\xff"]),
        rest in prop::collection::vec(prop_oneof![any::<u8>(), 0xd8..0xe0_u8, 10..14_u8], 0..40),
        piece_bytes in 1..30_usize,
    ) {
        let bytes = [mark, &rest].concat();
        let whole = normalize(&bytes).map(|text| text.to_vec()).map_err(|error| error.to_string());
        prop_assert_eq!(streamed(&bytes, piece_bytes, 100).map_err(|error| error.to_string()), whole);
    }
}

#[test]
fn what_cannot_be_read_is_named() {
    let snapshot = [&[0; 16][..], &[0xed, 0xda, 0x0c, 0xed, 2, 0]].concat();
    for (bytes, name) in [
        (&b"a\0b\0"[..], "UTF-16 without a byte order mark"),
        (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
        (b"\xff\xfea\0b", "cut off"),
        (b"\xff\xfe\x3d\xd8", "cut off"),
        (b"\x1f\x8b\x08", "compressed"),
        (b"PK\x03\x04", "workbook"),
        (&snapshot, "snapshot of etcd"),
    ] {
        for error in
            [decode(bytes).unwrap_err().to_string(), streamed(bytes, 1, 100).unwrap_err().to_string()]
        {
            assert!(error.contains(name), "{error}");
        }
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), b"a\r\nZo\xeb").unwrap();
    let error = read(file.path(), 100).unwrap_err().to_string();
    assert!(error.starts_with("line 2: ") && error.contains("Windows-1252"), "{error}");
}

#[test]
fn files_and_lines_have_limits() {
    let error = read(Path::new("/dev/zero"), 1 << 10).unwrap_err().to_string();
    assert!(error.contains("more than 1 KiB"), "{error}");
    assert_eq!(streamed(b"abc\nabc", 2, 3).unwrap(), b"abc\nabc\n");
    assert_eq!(streamed(b"abc\nabcd", 2, 3).unwrap_err().to_string(), "a line is longer than 3 B");
}

/// The program that writes a script may wait for the answer to each line.
#[test]
fn a_line_is_returned_before_more_is_read() {
    struct Waiting;
    impl Read for Waiting {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            panic!("this read would wait")
        }
    }
    for first in [b"a\n", b"a\r"] {
        let (decoder, mut line) = (Decoder::new(first.chain(Waiting)).unwrap(), Vec::new());
        assert!(Lines::new(BufReader::new(decoder), 9).read(&mut line).unwrap());
        assert_eq!(line, b"a");
    }
}

#[test]
fn a_long_message_keeps_its_ends() {
    let short = printable::shortened(&format!("unknown field `{}` at line 1", "é".repeat(1_000)));
    assert!(short.starts_with("unknown field `é") && short.ends_with("é` at line 1"), "{short}");
    assert_eq!(short.chars().count(), 401);
    assert_eq!(printable::shortened(&"é".repeat(400)), "é".repeat(400));
}
