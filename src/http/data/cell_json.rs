//! Cells and rows in JSON. A value is text if it is UTF-8, and base64 if it is not.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quoring_api::command::Cell;
use serde::{Serialize, Serializer, ser::SerializeMap};

use super::leased;
use crate::{
    http::{limits::MAX_CONTENT_TYPE_BYTES, routing::response},
    runtime::read_cell::{Lease, ReadCell},
};

/// A cell in JSON.
pub(crate) struct CellJson<'a> {
    pub(crate) cell: &'a Cell,
    pub(crate) lease: Option<&'a Lease>,
    /// Whether the field `value` or `base64` is shown.
    pub(crate) with_value: bool,
}

impl<'a> CellJson<'a> {
    pub(crate) fn of(read: &'a ReadCell, with_value: bool) -> Self {
        Self { cell: &read.cell, lease: read.lease.as_deref(), with_value }
    }

    /// Writes the cell's fields into an object that may have others.
    pub(crate) fn add_to<M: SerializeMap>(&self, object: &mut M) -> Result<(), M::Error> {
        let Self { cell, lease, with_value } = *self;
        if with_value {
            match str::from_utf8(&cell.bytes) {
                Ok(text) => object.serialize_entry("value", text)?,
                Err(_) => object.serialize_entry("base64", &STANDARD.encode(&cell.bytes))?,
            }
        }
        object.serialize_entry("version", &cell.version)?;
        if let Some(content_type) = &cell.content_type {
            object.serialize_entry("content_type", content_type)?;
        }
        if let Some(at) = cell.expires_at {
            object.serialize_entry("expires_at", &response::rfc3339(at))?;
        }
        if let Some(lease) = lease {
            object.serialize_entry("lease", &leased::to_json(lease))?;
        }
        Ok(())
    }
}

impl Serialize for CellJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        self.add_to(&mut object)?;
        object.end()
    }
}

/// The columns of a row in JSON, with or without their values.
pub(super) struct ColumnsJson<'a>(pub(super) &'a [(String, ReadCell)], pub(super) bool);

impl Serialize for ColumnsJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, cell)| (name, CellJson::of(cell, self.1))))
    }
}

/// A row in JSON, or a page of one.
pub(crate) struct RowJson<'a> {
    pub(crate) row: &'a str,
    pub(crate) columns: &'a [(String, ReadCell)],
    /// Whether the columns are shown with their values.
    pub(crate) values: bool,
    /// For a page: where to continue; `Some(None)` is shown as `null`.
    pub(crate) next: Option<Option<String>>,
}

impl Serialize for RowJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut members = serializer.serialize_map(None)?;
        members.serialize_entry("row", self.row)?;
        members.serialize_entry("columns", &ColumnsJson(self.columns, self.values))?;
        if let Some(next) = &self.next {
            members.serialize_entry("next", next)?;
        }
        members.end()
    }
}

/// Returns the bytes that `value` or `base64` stand for, of which exactly one is given; the error is a
/// sentence.
pub(crate) fn bytes(value: Option<String>, base64: Option<String>) -> Result<Bytes, &'static str> {
    match (value, base64) {
        (Some(text), None) => Ok(Bytes::from(text)),
        (None, Some(encoded)) => STANDARD
            .decode(encoded)
            .map(Bytes::from)
            .map_err(|_| "'base64' is not padded standard base64 (RFC 4648, section 4)"),
        (Some(_), Some(_)) => Err("specify 'value' or 'base64', not both"),
        (None, None) => Err("a 'value' (text) or a 'base64' is required"),
    }
}

/// Checks whether a text can appear in a `Content-Type` header; the error is a sentence.
pub(crate) fn check_content_type(text: &str) -> Result<(), String> {
    let is_visible = |byte| matches!(byte, b'\t' | b' '..=b'~');
    if text.len() <= MAX_CONTENT_TYPE_BYTES && text.bytes().all(is_visible) {
        Ok(())
    } else {
        Err(format!("a content type must be at most {MAX_CONTENT_TYPE_BYTES} bytes of visible ASCII"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quoring_api::command::Timestamp;

    fn cell(bytes: &'static [u8]) -> Cell {
        Cell {
            version: 7,
            written_at: Timestamp(1),
            expires_at: None,
            content_type: None,
            bytes: Bytes::from_static(bytes),
        }
    }

    #[test]
    fn text_stays_text_and_bytes_become_base64() {
        let json =
            |cell: &Cell| serde_json::to_string(&CellJson { cell, lease: None, with_value: true }).unwrap();
        assert_eq!(json(&cell("é\"".as_bytes())), r#"{"value":"é\"","version":7}"#);
        assert_eq!(json(&cell(b"")), r#"{"value":"","version":7}"#);
        assert_eq!(json(&cell(b"\xff\x00")), r#"{"base64":"/wA=","version":7}"#);
        let all = Cell { expires_at: Some(Timestamp(0)), content_type: Some("text/x".into()), ..cell(b"v") };
        assert_eq!(
            json(&all),
            r#"{"value":"v","version":7,"content_type":"text/x","expires_at":"1970-01-01T00:00:00.000Z"}"#
        );
        let without = serde_json::to_string(&CellJson::of(&ReadCell::decode(all), false)).unwrap();
        assert_eq!(
            without,
            r#"{"version":7,"content_type":"text/x","expires_at":"1970-01-01T00:00:00.000Z"}"#
        );
    }

    #[test]
    fn a_row_has_its_columns_by_name() {
        let columns =
            ReadCell::decode_columns(vec![("a".to_owned(), cell(b"1")), ("\n".to_owned(), cell(b"2"))]);
        let row = RowJson { row: "r", columns: &columns, values: true, next: None };
        let json = serde_json::to_string(&row).unwrap();
        assert_eq!(
            json,
            r#"{"row":"r","columns":{"a":{"value":"1","version":7},"\n":{"value":"2","version":7}}}"#
        );
    }

    #[test]
    fn a_content_type_is_a_header() {
        for good in ["text/plain; charset=utf-8", "x", ""] {
            assert!(check_content_type(good).is_ok(), "{good}");
        }
        for bad in ["a\r\nb", "\0", "é", &"x".repeat(MAX_CONTENT_TYPE_BYTES + 1)] {
            assert!(check_content_type(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn one_of_value_and_base64_is_given() {
        assert_eq!(bytes(Some("x".into()), None).unwrap(), "x");
        assert_eq!(bytes(None, Some("/wA=".into())).unwrap(), &b"\xff\x00"[..]);
        assert_eq!(bytes(None, Some("".into())).unwrap(), "");
        for bad in [
            (None, None),
            (Some("x"), Some("")),
            (None, Some("/wA")),
            (None, Some("_wA=")),
            (None, Some("a b=")),
        ] {
            assert!(bytes(bad.0.map(str::to_owned), bad.1.map(str::to_owned)).is_err(), "{bad:?}");
        }
    }
}
