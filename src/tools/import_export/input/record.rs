//! What the readers of all formats share.

use quoring_core::config::Settings;

use crate::tools::import_export::{
    cell::{Cell, Place},
    error::Error,
};

/// The longest line, entry or row of an input, bytes. JSON takes up to six for a byte of a value.
pub(super) const MAX_IMPORT_RECORD_BYTES: usize = 200 << 20;

/// The most fields of a record.
pub(super) const MAX_RECORD_FIELDS: usize = 100_000;

const _: () = assert!(MAX_IMPORT_RECORD_BYTES as u64 > 6 * Settings::MAX_VALUE_BYTES);

/// The most of a parser's message that is shown, characters. It may quote a whole value.
const MAX_MESSAGE_CHARS: usize = 200;

/// The message of serde_json for a string that is not UTF-8. Its error codes are private.
const INVALID_UNICODE: &str = "invalid unicode code point";

/// Takes the cells of an input.
pub(super) type Sink<'a> = &'a mut dyn FnMut(Place, Cell) -> Result<(), Error>;

/// Takes the warnings about an input.
pub(super) type Warn<'a> = &'a mut dyn FnMut(String);

pub(super) enum Value {
    Text(String),
    /// A number, a truth value, an array or an object.
    Json(String),
    /// JSON's `null`.
    Null,
    /// An empty field of CSV, which may mean an empty text or none.
    Blank,
}

impl Value {
    /// Returns the value as a name. A number keeps the digits that it is written with.
    pub(super) fn as_name(&self) -> Result<&str, &'static str> {
        match self {
            Self::Json(json) if json.starts_with('{') => {
                Err("is an object; make it a string or a number, such as with jq")
            }
            Self::Json(json) if json.starts_with('[') => {
                Err("is an array; make it a string or a number, such as with jq")
            }
            Self::Text(text) | Self::Json(text) if !text.is_empty() => Ok(text),
            Self::Null => Err("is null"),
            _ => Err("is empty"),
        }
    }
}

pub(super) struct Field<'a> {
    /// It is empty for a field of the index, which pandas and R write without a name.
    pub(super) name: &'a str,
    pub(super) value: Value,
    pub(super) place: Place,
}

/// How records become rows.
#[derive(Debug, Clone, Default)]
pub(crate) struct Options {
    /// The table for all cells.
    pub(crate) table: Option<String>,
    /// The columns that name a row; by default the first.
    pub(crate) row_columns: Vec<String>,
    /// The column that says when a row expires.
    pub(crate) ttl_column: Option<String>,
}

impl Options {
    /// Returns the columns that name a row. `a,b` means two, unless one of `names` has that comma.
    pub(super) fn row_columns_among(&self, names: &[&str]) -> Vec<&str> {
        let parts = self.row_columns.iter().map(|wanted| match names.contains(&&**wanted) {
            true => vec![&**wanted],
            false => wanted.split(',').map(str::trim).collect(),
        });
        parts.flatten().collect()
    }
}

pub(super) fn too_long() -> String {
    format!("a record is longer than {} MiB; is --format right?", MAX_IMPORT_RECORD_BYTES >> 20)
}

/// Why a text is not the expected JSON.
#[derive(Debug, thiserror::Error)]
pub(super) enum JsonError {
    #[error("the JSON ends too early; is it cut off?")]
    CutOff,
    #[error("{INVALID_UNICODE}")]
    InvalidUnicode,
    /// The parser's message, without its own count of lines.
    #[error("{0}")]
    Other(String),
}

impl From<serde_json::Error> for JsonError {
    fn from(error: serde_json::Error) -> Self {
        let message = error.to_string();
        match message.rsplit_once(" at line ").map_or(&*message, |(why, _)| why) {
            _ if error.is_eof() => Self::CutOff,
            why if why == INVALID_UNICODE => Self::InvalidUnicode,
            why => Self::Other(why.chars().take(MAX_MESSAGE_CHARS).collect()),
        }
    }
}
