//! Times as JSON shows them.

use std::time::{Duration, UNIX_EPOCH};

use crate::command::Timestamp;

/// Formats a time as RFC 3339, in UTC, with milliseconds. Times after the year 9999, which the format cannot
/// express, are shown as its last moment.
///
/// The coordinators store this text in their replicated state, so it must never change.
pub fn rfc3339(at: Timestamp) -> String {
    const LAST_MS: u64 = 253_402_300_799_999;
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at.0.min(LAST_MS))).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected texts are those of GNU `date -u --rfc-3339=seconds -d @SECONDS`.
    #[test]
    fn times_as_rfc_3339() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (951_868_799_999, "2000-02-29T23:59:59.999Z"),
            (1_709_251_199_001, "2024-02-29T23:59:59.001Z"),
            (1_735_689_599_000, "2024-12-31T23:59:59.000Z"),
            (1_735_689_600_000, "2025-01-01T00:00:00.000Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
            (u64::MAX, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(rfc3339(Timestamp(ms)), text);
        }
    }
}
