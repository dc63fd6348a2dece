//! Reads the time of `--at`. A time without an offset is in UTC, as are all times that Quoring prints.

use quoring_api::{command::Timestamp, units::parse_time_ms};

use crate::runtime::clock::Clock;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

pub(super) fn parse(text: &str) -> Result<Timestamp, String> {
    let time = milliseconds(text.trim(), Clock::system().wall().0);
    time.map(Timestamp).ok_or_else(|| {
        "use a time such as 2030-01-31T14:05:00+01:00, '2030-01-31 13:05' (UTC), '2h ago' or now".to_owned()
    })
}

fn milliseconds(typed: &str, now: u64) -> Option<u64> {
    let text = &*with_separators(typed.to_ascii_lowercase());
    let today = now - now % DAY_MS;
    if matches!(text, "now" | "latest") {
        return Some(now);
    }
    // Seconds since 1970 have ten digits, unlike a year or a date without hyphens.
    let seconds = text.trim_start_matches('@');
    if let Some(seconds) = seconds.parse::<u64>().ok().filter(|_| seconds.len() == 10) {
        return Some(seconds * 1_000);
    }
    // `1M` is a month, and `1m` is a minute.
    if let Ok(age) = humantime::parse_duration(typed.trim_start_matches('-').trim_end_matches("ago").trim()) {
        return now.checked_sub(age.as_millis().try_into().ok()?);
    }
    match text.split_once(' ').unwrap_or((text, "")) {
        ("yesterday", "") => now.checked_sub(DAY_MS),
        ("yesterday", time) => on_day(today.checked_sub(DAY_MS)?, time),
        ("today", time) => on_day(today, time),
        _ => on_day(today, text).or_else(|| {
            let (date, time) = text.split_once([' ', 't']).unwrap_or((text, "00:00"));
            on_day(parse_time_ms(&format!("{}T00:00:00Z", date.replace('/', "-")))?, time)
        }),
    }
}

/// Turns `20300131t130500z`, as in the names of scheduled backups, into `2030-01-31t13:05:00z`.
fn with_separators(mut text: String) -> String {
    if text.is_ascii() && text.len() >= 15 && text.find(|letter: char| !letter.is_ascii_digit()) == Some(8) {
        for (at, separator) in [(13, ':'), (11, ':'), (6, '-'), (4, '-')] {
            text.insert(at, separator);
        }
    }
    text
}

/// Reads `HH:MM`, with optional seconds and an optional offset, as a time on the day that begins at `day`.
fn on_day(day: u64, time: &str) -> Option<u64> {
    let (clock, offset) = time.split_at(time.find(['+', '-', 'z', 'u']).unwrap_or(time.len()));
    let seconds = if clock.matches(':').count() == 1 { ":00" } else { "" };
    let offset = if matches!(offset, "" | "z" | "utc") { "Z" } else { offset };
    let minutes = if offset.len() == "+01".len() { ":00" } else { "" };
    let clock = clock.trim().replace(',', ".");
    // On the second day of 1970, no offset makes the time negative.
    (day + parse_time_ms(&format!("1970-01-02T{clock}{seconds}{offset}{minutes}"))?).checked_sub(DAY_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_that_people_type_are_read_and_ambiguous_ones_are_refused() {
        let now = parse_time_ms("2030-01-31T02:00:00Z").unwrap();
        let midnight = "2030-01-31t00:00:00.000z|2030-01-31t01:00+01:00|2030-01-30 19:00:00 -0500|2030-01-31|\
            2030/01/31 00:00 utc|2030-01-31 02:00:00,000+02|0:00|today 00:00|yesterday 23:00-01:00|2h ago|\
            2 hours ago|1h60m|-120m|@1896048000|20300131T000000.000Z";
        for text in midnight.split('|') {
            assert_eq!(milliseconds(text, now), Some(now - now % DAY_MS), "{text}");
        }
        for text in
            "|ago|2030|01/02/2030|30-01-31|2030-02-30|25:00|1:00 pm|1:00 cet|99 years ago|é".split('|')
        {
            assert_eq!(milliseconds(text, now), None, "{text}");
        }
    }
}
