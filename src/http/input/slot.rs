//! `Quoring-Slot`: turns the write of one cell into a write of a [slot], whose record the next one replaces.

use hyper::{
    HeaderMap,
    header::{HeaderName, HeaderValue},
};
use quoring_api::{command::IdempotencyKey, error::Error, format::ClusterVersion};
use quoring_core::{
    auth::TokenId,
    shard::slot::{self, MAX_SLOT_NUMBER},
};

use super::idempotency::{Fingerprint, of_caller};
use crate::http::error::Problem;

/// The name of the header, in requests and in responses.
pub(crate) const SLOT: HeaderName = HeaderName::from_static("quoring-slot");

/// The value by which a response says that the cluster has slots.
pub(crate) const OFFERED: HeaderValue = HeaderValue::from_static("offered");

/// The longest name of a slot, in bytes.
pub(crate) const MAX_SLOT_NAME_BYTES: usize = 64;

/// Returns the key of a write: that of its slot if it names one, and else `own`.
pub(crate) fn key_in_slot(
    caller: Option<TokenId>,
    headers: &HeaderMap,
    own: Option<IdempotencyKey>,
    version: impl FnOnce() -> Result<ClusterVersion, Error>,
) -> Result<Option<IdempotencyKey>, Problem> {
    let mut lines = headers.get_all(SLOT).iter();
    let Some(line) = lines.next() else { return Ok(own) };
    let (Some((name, number)), Some(own), None) = (parse(line), own, lines.next()) else {
        return Err(Problem::invalid(format!(
            "send one Quoring-Slot beside an Idempotency-Key, as NAME:NUMBER; the name has 1 to \
             {MAX_SLOT_NAME_BYTES} bytes, and the number is 1 to {MAX_SLOT_NUMBER}"
        )));
    };
    // Another node may know of the version already. If this one went by `own`, a repeat there would miss the
    // record.
    let (active, needed) = (version()?, ClusterVersion::FOLDERS);
    if active < needed {
        let why = format!("Quoring-Slot needs cluster version {needed}, and this node knows of {active}");
        return Err(Error::Unavailable(why).into());
    }
    let name = of_caller(caller, Fingerprint::new().part(b"slot").part(name.as_bytes()).digest());
    Ok(Some(slot::key(name, number, (own.key ^ own.fingerprint) as u32)))
}

fn parse(line: &HeaderValue) -> Option<(&str, u32)> {
    let (name, number) = std::str::from_utf8(line.as_bytes()).ok()?.rsplit_once(':')?;
    let number = number.parse().ok().filter(|number| (1..=MAX_SLOT_NUMBER).contains(number))?;
    (1..=MAX_SLOT_NAME_BYTES).contains(&name.len()).then_some((name, number))
}
