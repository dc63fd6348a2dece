//! Detects clocks that are far off. No safety depends on a clock, but TTLs do: the leader of a shard dates
//! its writes, and a leader whose clock is hours ahead ends every TTL at once.
//!
//! No clock is authoritative, but most are right if any are. Each clock is therefore compared with the median
//! of all known ones, so a coordinator whose own clock is off misjudges no other.

/// How far a clock may differ from the median, milliseconds. Clocks that NTP keeps right differ by far less.
/// TTLs may end this much too early or too late.
pub const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// Returns the median of all known clocks. Offsets are milliseconds from the caller's own clock, which counts
/// as one of them.
pub fn median(offsets_ms: impl Iterator<Item = i64>) -> i64 {
    let mut known: Vec<i64> = offsets_ms.chain([0]).collect();
    known.sort_unstable();
    let (low, high) = (known[(known.len() - 1) / 2], known[known.len() / 2]);
    // Of two in the middle, take the one nearer to the caller's own clock.
    if low.unsigned_abs() <= high.unsigned_abs() { low } else { high }
}

/// Returns how far a clock is off the median if that is too much: positive if ahead, negative if behind.
pub fn excess(offset_ms: i64, median_ms: i64) -> Option<i64> {
    let off = offset_ms.saturating_sub(median_ms);
    (off.unsigned_abs() > MAX_CLOCK_SKEW_MS).then_some(off)
}

/// Returns the message for the operator of a worker whose clock is off.
pub fn message(off_ms: i64) -> String {
    let seconds = off_ms.unsigned_abs() / 1_000;
    let (hours, minutes) = (seconds / 3_600, seconds / 60 % 60);
    let way = if off_ms > 0 { "ahead of" } else { "behind" };
    format!(
        "the clock of this worker is {hours} h {minutes} min {} s {way} most others in the cluster; set it \
         correctly, because TTLs depend on it",
        seconds % 60
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    fn judged(offset: i64, others: &[i64]) -> Option<i64> {
        excess(offset, median(others.iter().copied().chain([offset])))
    }

    #[test]
    fn skew_is_measured_from_the_median() {
        assert_eq!(judged(3 * HOUR, &[]), Some(3 * HOUR), "with nobody else the judge's own is right");
        assert_eq!(judged(-HOUR, &[5, -20]), Some(-HOUR));
        assert_eq!(judged(HOUR, &[5, HOUR + 7]), Some(HOUR - 5));
        assert_eq!(judged(59_999, &[0, 0]), None);
        // The caller's own clock is off: the clocks that agree with each other are not.
        let all = [HOUR, HOUR + 3, HOUR - 8];
        for offset in all {
            assert_eq!(judged(offset, &all), None);
        }
        assert_eq!(excess(0, median(all.into_iter())), Some(8 - HOUR));
        assert_eq!(judged(i64::MAX, &[-1, -1]), Some(i64::MAX), "no overflow");
        assert_eq!(judged(i64::MIN, &[i64::MAX, i64::MAX]), Some(i64::MIN));
    }

    #[test]
    fn skew_message_names_hours_and_minutes() {
        assert!(message(3 * HOUR + 61_000).contains("is 3 h 1 min 1 s ahead of most"));
        assert!(message(-90_500).contains("is 0 h 1 min 30 s behind most"));
    }
}
