//! Compares values with their bytes on disk and on the wire, as given in docs/internals/formats.md. For tests
//! only; the program includes this file in `src/fixed_bytes.rs`.
//!
//! Bytes are written as hexadecimal digits or as `'text'`; `00*7` is seven zero bytes. Blanks and bars
//! separate fields.

/// Parses the notation of this module.
pub(crate) fn parse(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (number, part) in text.split('\'').enumerate() {
        if number % 2 == 1 {
            bytes.extend_from_slice(part.as_bytes());
        } else {
            part.split([' ', '|']).for_each(|word| bytes.extend(digits(word)));
        }
    }
    bytes
}

fn digits(word: &str) -> Vec<u8> {
    let (digits, times) = word.split_once('*').unwrap_or((word, "1"));
    let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).expect("hexadecimal digits");
    let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect();
    bytes.repeat(times.parse().expect("a number behind the star"))
}

/// Writes bytes as digits.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Checks that `found` equals the bytes that `text` describes.
#[track_caller]
pub(crate) fn check(found: &[u8], text: &str) {
    assert_eq!(hex(found), hex(&parse(text)), "{text}");
}

#[test]
fn bytes_are_read_as_they_are_written() {
    assert_eq!(parse("01 | 00*2 ac02 'a b' 0102*2"), b"\x01\0\0\xac\x02a b\x01\x02\x01\x02");
}
