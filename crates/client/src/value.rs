//! Values and numbers, as single requests and batches both carry them.

use std::time::UNIX_EPOCH;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Serialize;

/// A value in the body of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub(super) enum ValueJson {
    Text { value: String },
    Binary { base64: String },
}

impl ValueJson {
    pub(super) fn of(bytes: &[u8]) -> Self {
        match str::from_utf8(bytes) {
            Ok(text) => Self::Text { value: text.to_owned() },
            Err(_) => Self::Binary { base64: STANDARD.encode(bytes) },
        }
    }
}

/// The range in which the result of an addition must lie. By default, only its 64 bits bound it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Bounds {
    /// The least result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min: Option<i64>,
    /// The greatest result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<i64>,
}

/// Returns the milliseconds since 1970, which turn the TTL of a value into its expiry and back.
pub(super) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |now| now.as_millis() as u64)
}

/// Reads a number, which is stored as decimal text.
pub(super) fn number(bytes: &[u8]) -> Option<i64> {
    str::from_utf8(bytes.trim_ascii()).ok()?.parse().ok()
}
