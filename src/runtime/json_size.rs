//! The sizes that names and values have in JSON, which are up to six times their own.

use quoring_api::command::Cell;

use super::json_line::LINE_ENDS;

/// The most bytes that one byte takes in JSON.
pub(crate) const MAX_ESCAPED_BYTES: usize = 6;

/// Returns the size of a text on one line, without its quotes.
pub(crate) fn of_text(text: &str) -> usize {
    let size = |byte| match byte {
        b'"' | b'\\' | b'\x08' | b'\x0c' | b'\n' | b'\r' | b'\t' => 2,
        ..0x20 => MAX_ESCAPED_BYTES,
        _ => 1,
    };
    let line_ends = if text.is_ascii() { "" } else { text }.matches(LINE_ENDS);
    text.bytes().map(size).sum::<usize>() + line_ends.map(|end| MAX_ESCAPED_BYTES - end.len()).sum::<usize>()
}

/// Returns the size of a cell's content type and of its value, which is shown as text or in base64.
pub(crate) fn of_cell(cell: &Cell) -> usize {
    let value = str::from_utf8(&cell.bytes).map_or(cell.bytes.len().div_ceil(3) * 4, of_text);
    value + cell.content_type.as_deref().map_or(0, of_text)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_size_of_a_text_is_exact(text in "[\\x00-\\x7fé€\\x{85}\\x{2028}]{0,64}") {
            prop_assert_eq!(of_text(&text) + 2, crate::runtime::json_line::to_vec(&text).len());
        }
    }
}
