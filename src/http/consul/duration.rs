//! Durations as Go writes them: `15000ms`, `15.0s`, `1m30s`, `1.9876543210987s`.

/// The units, with their nanoseconds. `ms` precedes `m`, with which it begins.
const UNITS: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// The digits of a fraction that count. Later ones are less than a nanosecond in any unit.
const FRACTION_DIGITS: usize = 18;

/// Returns the nanoseconds of a duration, which may be negative.
pub(super) fn parse_ns(text: &str) -> Option<i64> {
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Some(0);
    }
    let mut total: i64 = 0;
    loop {
        let (number, after) = rest.split_at(rest.find(|it: char| !it.is_ascii_digit() && it != '.')?);
        let (unit, unit_ns) = UNITS.into_iter().find(|(unit, _)| after.starts_with(unit))?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if fraction.contains('.') || (whole.is_empty() && fraction.is_empty()) {
            return None;
        }
        let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS)];
        let scaled = |digits: &str| match digits {
            "" => Some(0),
            digits => Some(u128::from(digits.parse::<u64>().ok()?) * u128::from(unit_ns)),
        };
        let ns = scaled(whole)? + scaled(fraction)? / 10_u128.pow(fraction.len() as u32);
        (total, rest) = (total.checked_add(ns.try_into().ok()?)?, &after[unit.len()..]);
        if rest.is_empty() {
            return Some(if text.starts_with('-') { -total } else { total });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_several_parts_and_fractions() {
        for (text, ns) in [
            ("0", 0),
            ("15000ms", 15_000_000_000),
            ("15.0s", 15_000_000_000),
            ("1m30s", 90_000_000_000),
            ("1.98765432109876543210123s", 1_987_654_321),
            (".5h1.\u{b5}s", 1_800_000_001_000),
            ("-2ns", -2),
        ] {
            assert_eq!(parse_ns(text), Some(ns), "{text}");
        }
        for text in
            ["", "-", "5", "s", ".s", "1..2s", "1s5", "1d", "1 s", "1sec", "1s-1s", "2562048h", "1e3s"]
        {
            assert_eq!(parse_ns(text), None, "{text}");
        }
    }
}
