//! The text of a transaction or an operand, from a file or stdin, however an editor has saved it.

use std::{
    io::{self, Read},
    path::Path,
};

use bytes::Bytes;
use quoring_api::text::{self, Unreadable};
use serde::de::IgnoredAny;

use crate::cli::exit::Failure;

/// The largest such text, in bytes: room for the 4 MiB that a transaction may write, with escapes.
const MAX_OPERAND_FILE_BYTES: usize = 32 << 20;

pub(super) fn file(path: &Path) -> Result<String, Failure> {
    let text = text::read(path, MAX_OPERAND_FILE_BYTES).map(|text| text.to_string());
    text.map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display())))
}

pub(super) fn stdin() -> Result<String, Failure> {
    read(io::stdin().lock()).map_err(|error| Failure::Usage(format!("cannot read stdin: {error}")))
}

fn read(input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.take(MAX_OPERAND_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_OPERAND_FILE_BYTES {
        return Err(Unreadable::LargeFile(MAX_OPERAND_FILE_BYTES).into());
    }
    Ok(str::from_utf8(&text::normalize(&bytes)?).map_err(|_| Unreadable::NotUtf8)?.to_owned())
}

/// Returns a text unchanged if it is JSON, so that its numbers keep their digits. Errors call it `what`.
pub(in crate::cli) fn json(what: &str, text: String) -> Result<Bytes, Failure> {
    match serde_json::from_str::<IgnoredAny>(&text) {
        Ok(_) => Ok(text.into()),
        Err(_) if text.trim().is_empty() => Err(Failure::Usage(format!("{what} is empty, and must be JSON"))),
        Err(error) => Err(Failure::Usage(format!("{what} is not JSON: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_way_to_save_a_text_gives_the_same_json() {
        let saved = "\u{feff}{\"a\":\r\n\"é\"}";
        let utf16 = |unit: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(unit).collect::<Vec<_>>();
        for bytes in [saved.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(json("it", read(&bytes[..]).unwrap()).unwrap(), "{\"a\":\n\"é\"}\n");
        }
    }

    #[test]
    fn bad_input_is_named() {
        assert!(read(&b"\"\xe9\""[..]).unwrap_err().to_string().contains("not UTF-8"));
        assert!(read(io::repeat(b' ')).unwrap_err().to_string().contains("more than 32 MiB"));
        for (text, part) in [("\n", "it is empty"), ("{\n\"a\" 1}", "at line 2"), ("{} {}", "trailing")] {
            let error = json("it", text.to_owned()).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
    }
}
