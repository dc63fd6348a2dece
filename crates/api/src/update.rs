//! Updates: changes of a cell that its shard computes from the present value.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// An update of a cell. `T` and `B` are those of [`crate::command::Proposal`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update<T = String, B = Bytes> {
    /// How the new value follows from the old one.
    pub change: Change<B>,
    /// The `Content-Type` of the cell if the update creates it.
    pub content_type: Option<T>,
    /// The time to live of the cell if the update creates it, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// The largest result, in bytes. The command carries it, because replicas may know different settings.
    pub max_value_bytes: u64,
}

/// The kind of an [`Update`], with its operand.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change<B = Bytes> {
    /// Adds to a decimal number. A missing cell counts as 0.
    Add {
        /// The addend.
        by: i64,
        /// The lowest result allowed.
        min: Option<i64>,
        /// The highest result allowed.
        max: Option<i64>,
    },
    /// Appends bytes. A missing cell counts as empty.
    Append(B),
    /// Applies a JSON merge patch (RFC 7396). A missing cell counts as `null`.
    Merge(B),
}

/// The reason why the present value of a cell does not allow an [`Update`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The value is no decimal integer of 64 bits.
    #[error("the stored value is not a decimal integer of 64 bits")]
    NotANumber,
    /// The sum does not fit into 64 bits.
    #[error("the sum would overflow 64 bits")]
    Overflow,
    /// The sum is below `min`.
    #[error("the sum would be below 'min'")]
    BelowMin,
    /// The sum is above `max`.
    #[error("the sum would be above 'max'")]
    AboveMax,
    /// The value, or the patch, is no JSON.
    #[error("the stored value is not JSON")]
    NotJson,
    /// The result exceeds [`Update::max_value_bytes`].
    #[error("the new value would be larger than the setting max_value allows")]
    ValueTooLarge,
    /// The value, the patch or the result of a merge is too large or too deep.
    #[error("a merge handles JSON of at most 1 MiB and 64 levels")]
    MergeTooLarge,
}

impl Refusal {
    /// Returns whether a limit of size is the reason (413), rather than the value itself (409).
    pub fn is_too_large(self) -> bool {
        matches!(self, Refusal::ValueTooLarge | Refusal::MergeTooLarge)
    }
}

/// Reads a decimal integer. White space may surround it, as `echo` ends its output with a line feed.
///
/// Replicas apply updates by this function, so what it accepts must never change.
pub fn parse_number(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text.trim_ascii()).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::{check_message, check_variants};

    #[test]
    fn numbers_are_decimal_integers() {
        for (text, number) in
            [("0", 0), ("-7", -7), ("+7", 7), (" 007\r\n", 7), ("-9223372036854775808", i64::MIN)]
        {
            assert_eq!(parse_number(text.as_bytes()), Some(number), "{text:?}");
        }
        for text in ["", " ", "-", "1.0", "1e3", "0x10", "1 2", "1_000", "9223372036854775808", "٣"] {
            assert_eq!(parse_number(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn updates_have_fixed_bytes() {
        check_variants::<Change>(&[
            (Change::Add { by: -2, min: Some(1), max: None }, "00 | 03 | 01 02 | 00"),
            (Change::Append("xy".into()), "01 | 02 'xy'"),
            (Change::Merge("{}".into()), "02 | 02 '{}'"),
        ]);
        let change = Change::Append("x".into());
        let update =
            Update { change, content_type: Some("a/b".into()), ttl_ms: Some(5), max_value_bytes: 300 };
        check_message::<Update>(&update, "01 01 'x' | 01 03 'a/b' | 01 05 | ac02");
        check_variants(&[
            (Refusal::NotANumber, "00"),
            (Refusal::Overflow, "01"),
            (Refusal::BelowMin, "02"),
            (Refusal::AboveMax, "03"),
            (Refusal::NotJson, "04"),
            (Refusal::ValueTooLarge, "05"),
            (Refusal::MergeTooLarge, "06"),
        ]);
    }
}
