//! JSON bodies of requests, accepted only in the forms that are documented ([`quoring_api::strict`]).

use std::fmt;

pub(crate) use quoring_api::strict::{Object, StringEnum, integer, non_null, unexpected_string};
use quoring_api::text::{self, Unreadable, printable::shortened};
use serde::de::DeserializeOwned;

use crate::http::error::Problem;

/// Parses a whole body; `what` says what it should be.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8], what: &str) -> Result<T, Problem> {
    let invalid =
        |why: &dyn fmt::Display| Problem::invalid(format!("the body is not {what}: {}", shortened(&why)));
    let text = text::decode(body).map_err(|why| invalid(&why))?;
    serde_json::from_slice(&text).map_err(|error| match str::from_utf8(&text) {
        Ok(_) => invalid(&error),
        Err(_) => invalid(&Unreadable::NotUtf8),
    })
}
