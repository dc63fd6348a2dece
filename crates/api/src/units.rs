//! Durations and sizes as text: an integer and a unit. The one syntax for `?ttl=`, cluster.toml and the
//! command line.
//!
//! Not here: which values are allowed where. Zero is valid.

/// The units in which a duration is written, in milliseconds. Released servers and clients read no others,
/// so a week is written as `168h`.
pub const DURATION_UNITS: [(&str, u64); 4] = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)];

/// The units in which a duration is read. A day always has 24 hours.
pub(crate) const ACCEPTED_DURATION_UNITS: [(&str, u64); 6] = {
    let [ms, s, m, h] = DURATION_UNITS;
    [ms, s, m, h, ("d", 86_400_000), ("w", 604_800_000)]
};

/// The units in which a size is written, in bytes.
const SIZE_UNITS: [(&str, u64); 4] = [("B", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30)];

/// The units in which a size is read. `2G` is refused, because it is decimal to Kubernetes and binary to
/// Docker and systemd.
#[rustfmt::skip]
pub(crate) const ACCEPTED_SIZE_UNITS: [(&str, u64); 14] = [
    ("B", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40),
    ("Ki", 1 << 10), ("Mi", 1 << 20), ("Gi", 1 << 30), ("Ti", 1 << 40),
    ("kB", 1_000), ("KB", 1_000), ("MB", 1_000_000), ("GB", 1_000_000_000), ("TB", 1_000_000_000_000),
];

/// Why a text is not a valid duration or size.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidUnit {
    /// It is not a duration.
    #[error("'{0}' is not a valid duration: use an integer and ms, s, m, h, d or w, such as 30s")]
    Duration(String),
    /// It is not a size.
    #[error("'{0}' is not a valid size: use an integer and B, KiB, MiB or GiB, such as 8MiB")]
    Size(String),
    /// The value does not fit into 64 bits.
    #[error("'{0}' is too large")]
    TooLarge(String),
}

/// Maximum length of the input quoted in an error, in characters.
const MAX_SHOWN_CHARS: usize = 40;

/// Parses `500ms`, `30s`, `5m`, `2h`, `7d` or `2w` into milliseconds.
pub fn parse_duration_ms(text: &str) -> Result<u64, InvalidUnit> {
    parse(text, &ACCEPTED_DURATION_UNITS, InvalidUnit::Duration)
}

/// Parses `100B`, `64KiB`, `2Gi` or `2GB` into bytes.
pub fn parse_size_bytes(text: &str) -> Result<u64, InvalidUnit> {
    parse(text, &ACCEPTED_SIZE_UNITS, InvalidUnit::Size)
}

/// Parses a time of RFC 3339, in UTC or with an offset, into milliseconds since 1970. A year before 1969
/// is refused.
pub fn parse_time_ms(text: &str) -> Option<u64> {
    // chrono would read `30-01-31` as the year 30, and the cell would be written as expired.
    // Go writes the year 1 for a time that was never set.
    text.get(..4).filter(|year| year.bytes().all(|byte| byte.is_ascii_digit()) && *year >= "1969")?;
    let time = text.parse::<chrono::DateTime<chrono::FixedOffset>>().ok()?;
    Some(u64::try_from(time.timestamp_millis()).unwrap_or(0))
}

/// Formats milliseconds in the largest of [`DURATION_UNITS`] that holds them exactly;
/// [`parse_duration_ms`] reads it back.
pub fn format_duration_ms(ms: u64) -> String {
    format(ms, &DURATION_UNITS)
}

/// Formats bytes in the largest unit that holds them exactly; [`parse_size_bytes`] reads it back.
pub fn format_size_bytes(bytes: u64) -> String {
    format(bytes, &SIZE_UNITS)
}

/// Formats bytes as [`format_size_bytes`] does, with a space before the unit: for sentences.
pub fn display_size_bytes(bytes: u64) -> String {
    let text = format_size_bytes(bytes);
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    format!("{} {}", &text[..digits], &text[digits..])
}

fn parse(text: &str, units: &[(&str, u64)], invalid: fn(String) -> InvalidUnit) -> Result<u64, InvalidUnit> {
    let shown = || text.chars().take(MAX_SHOWN_CHARS).collect();
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let Some((_, factor)) = units.iter().find(|(name, _)| *name == unit) else {
        return Err(invalid(shown()));
    };
    if number.is_empty() {
        return Err(invalid(shown()));
    }
    // Only digits are left, so parsing fails only if the number does not fit.
    let number: u64 = number.parse().map_err(|_| InvalidUnit::TooLarge(shown()))?;
    number.checked_mul(*factor).ok_or_else(|| InvalidUnit::TooLarge(shown()))
}

fn format(amount: u64, units: &[(&str, u64)]) -> String {
    let (name, factor) = units
        .iter()
        .rev()
        .find(|(_, factor)| amount >= *factor && amount.is_multiple_of(*factor))
        .unwrap_or(&units[0]);
    format!("{}{name}", amount / factor)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_unit_counts() {
        for (text, ms) in
            [("0s", 0), ("500ms", 500), ("30s", 30_000), ("5m", 300_000), ("2h", 7_200_000), ("007s", 7_000)]
        {
            assert_eq!(parse_duration_ms(text), Ok(ms), "{text}");
        }
        for (text, bytes) in
            [("0B", 0), ("100B", 100), ("64KiB", 65_536), ("8MiB", 8 << 20), ("1GiB", 1 << 30)]
        {
            assert_eq!(parse_size_bytes(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn the_units_of_other_tools_have_their_usual_meanings() {
        assert_eq!(parse_duration_ms("2w"), parse_duration_ms("14d"));
        assert_eq!(["2Gi", "2GB", "1TiB"].map(parse_size_bytes), [2 << 30, 2_000_000_000, 1 << 40].map(Ok));
    }

    #[test]
    fn days_are_read_but_never_written() {
        assert_eq!(parse_duration_ms("7d").map(format_duration_ms), Ok("168h".to_owned()));
    }

    #[test]
    fn a_time_needs_a_zone_and_may_have_any() {
        for text in ["1970-01-01T01:00:00.5Z", "1970-01-01T02:00:00.500+01:00", "1969-12-31 20:00:00.5-0500"]
        {
            assert_eq!(parse_time_ms(text), Some(3_600_500), "{text}");
        }
        assert_eq!(["0001-01-01T00:00:00Z", "30-01-31T12:00:00Z"].map(parse_time_ms), [None; 2]);
        assert_eq!(["2030-01-31T12:00:00", "2030-01-31", "30s"].map(parse_time_ms), [None; 3]);
    }

    #[test]
    fn anything_else_is_refused() {
        for text in
            ["", "30", "s", "30 s", " 30s", "30s ", "+30s", "-1s", "1.5s", "30S", "1y", "30sec", "٣s", "8MiB"]
        {
            assert_eq!(parse_duration_ms(text), Err(InvalidUnit::Duration(text.into())));
        }
        for text in ["", "8", "MiB", "8 MiB", "8Mb", "8mib", "8K", "-8B", "8.5MiB", "2G", "30s"] {
            assert_eq!(parse_size_bytes(text), Err(InvalidUnit::Size(text.into())));
        }
    }

    #[test]
    fn overflowing_values_are_too_large() {
        for text in ["18446744073709551616ms", "5124095576031h", "213503982335d"] {
            assert_eq!(parse_duration_ms(text), Err(InvalidUnit::TooLarge(text.into())));
        }
        assert_eq!(parse_duration_ms("18446744073709551615ms"), Ok(u64::MAX));
        assert_eq!(parse_size_bytes("17179869184GiB"), Err(InvalidUnit::TooLarge("17179869184GiB".into())));
    }

    #[test]
    fn a_long_text_is_cut_in_the_error() {
        let error = parse_duration_ms(&"é".repeat(10_000)).unwrap_err();
        assert_eq!(error, InvalidUnit::Duration("é".repeat(MAX_SHOWN_CHARS)));
    }

    proptest! {
        #[test]
        fn formatted_values_parse_back(amount: u64) {
            prop_assert_eq!(parse_duration_ms(&format_duration_ms(amount)), Ok(amount));
            prop_assert_eq!(parse_size_bytes(&format_size_bytes(amount)), Ok(amount));
        }

        #[test]
        fn no_text_panics(text in ".*") {
            let _ = parse_duration_ms(&text);
            let _ = parse_size_bytes(&text);
        }
    }
}
