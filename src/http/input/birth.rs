//! `Quoring-Birth`: the time at which a client first sent a write. `Quoring-Time` tells clients the cluster's
//! time.

use hyper::{HeaderMap, header::HeaderName};
use quoring_api::command::Timestamp;
use quoring_core::shard::births::MAX_BIRTH_AHEAD_MS;

use super::idempotency::IDEMPOTENCY_KEY;
use crate::{
    http::error::{Kind, Problem},
    runtime::clock::Clock,
};

pub(crate) const BIRTH: HeaderName = HeaderName::from_static("quoring-birth");

const TIME: HeaderName = HeaderName::from_static("quoring-time");

/// A birth has this many digits, so that one in seconds or microseconds is refused at once.
const BIRTH_DIGITS: usize = 13;

/// Returns the birth of a write; `None` without the header.
pub(crate) fn parse(headers: &HeaderMap, clock: &Clock) -> Result<Option<Timestamp>, Problem> {
    let mut lines = headers.get_all(BIRTH).iter();
    let Some(line) = lines.next() else { return Ok(None) };
    let birth_ms = line
        .to_str()
        .ok()
        .filter(|text| text.len() == BIRTH_DIGITS)
        .and_then(|text| text.parse::<u64>().ok());
    let (Some(birth_ms), None, true) = (birth_ms, lines.next(), headers.contains_key(IDEMPOTENCY_KEY)) else {
        return Err(Problem::invalid(format!(
            "send one Quoring-Birth beside an Idempotency-Key, as {BIRTH_DIGITS} digits: the milliseconds since 1970"
        )));
    };
    let ahead_ms = birth_ms.saturating_sub(clock.now().0);
    if ahead_ms > MAX_BIRTH_AHEAD_MS {
        let detail = format!(
            "Quoring-Birth is {ahead_ms} ms ahead of the cluster's time; set the client's clock, or take the \
             time from the header Quoring-Time of GET /healthz"
        );
        return Err(Problem::new(Kind::Unavailable, detail));
    }
    Ok(Some(Timestamp(birth_ms)))
}

/// Adds the cluster's time to the headers of a response.
pub(crate) fn tell_time(headers: &mut HeaderMap, clock: &Clock) {
    if let Ok(time) = format!("{:0BIRTH_DIGITS$}", clock.now().0).try_into() {
        headers.insert(TIME, time);
    }
}
