//! What the readers of all formats share.

use quoring_core::config::Settings;

use crate::tools::import_export::{
    cell::{Cell, Place},
    error::Error,
};

/// The longest line, entry or row of an input, bytes. JSON takes up to six for a byte of a value.
pub(super) const MAX_IMPORT_RECORD_BYTES: usize = 200 << 20;

const _: () = assert!(MAX_IMPORT_RECORD_BYTES as u64 > 6 * Settings::MAX_VALUE_BYTES);

/// The most of a parser's message that is shown, characters. It may quote a whole value.
const MAX_MESSAGE_CHARS: usize = 200;

/// Takes the cells of an input.
pub(super) type Sink<'a> = &'a mut dyn FnMut(Place, Cell) -> Result<(), Error>;

pub(super) fn too_long() -> String {
    format!("a record is longer than {} MiB; is --format right?", MAX_IMPORT_RECORD_BYTES >> 20)
}

/// Returns the message of an error without the parser's own count of lines.
pub(super) fn json_error(error: serde_json::Error) -> String {
    if error.is_eof() {
        return "the JSON ends too early; is it cut off?".to_owned();
    }
    let message = error.to_string();
    message
        .rsplit_once(" at line ")
        .map_or(&*message, |(why, _)| why)
        .chars()
        .take(MAX_MESSAGE_CHARS)
        .collect()
}
