//! The forms of texts and numbers that the server checks after parsing. A member names its form by
//! `#[schemars(with = "…")]`.

use std::num::NonZeroU64;

use schemars::JsonSchema;

use super::patterns;
use crate::command::MAX_NAME_BYTES;

/// A name. The API counts its length in bytes, and JSON Schema in characters.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("minLength" = 1, "maxLength" = MAX_NAME_BYTES))]
pub struct Name(pub String);

/// A name or, with a `*` at its end, all names that begin with the rest.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("minLength" = 1, "pattern" = "^[^*]*[*]?$"))]
pub struct NamePattern(pub String);

/// A shard's id.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("maximum" = u64::MAX))]
pub struct ShardId(pub NonZeroU64);

/// A position on the ring, in hex digits of either case.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("pattern" = patterns::POSITION))]
pub struct AnyPosition(pub String);

/// `HOST:PORT`, with an IPv6 address in brackets.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("pattern" = patterns::host_and_port()))]
pub struct Address(pub String);

/// The URL of a backup.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("pattern" = "^(file|s3)://"))]
pub struct Place(pub String);

/// A time in the format of RFC 3339.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("format" = "date-time"))]
pub struct Time(pub String);

/// A time in the format of RFC 3339, in UTC, from 1970 on.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("format" = "date-time", "pattern" = patterns::UTC_TIME))]
pub struct UtcTime(pub String);

/// A time to live, such as `90s`.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("pattern" = patterns::ttl()))]
pub struct Ttl(pub String);

/// A time to live, or `none`.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("pattern" = patterns::new_ttl()))]
pub struct NewTtl(pub String);

/// The content type that is stored with a value.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("pattern" = patterns::content_type()))]
pub struct ContentType(pub String);

/// Bytes in padded standard base64.
#[derive(Debug, JsonSchema)]
#[schemars(inline, extend("contentEncoding" = "base64", "pattern" = patterns::BASE64))]
pub struct Base64(pub String);

/// A size.
#[derive(Debug, JsonSchema)]
#[schemars(inline, untagged)]
pub enum Size {
    /// A number of bytes.
    Bytes(u64),
    /// A number with a unit, such as `8MiB`.
    Text(#[schemars(extend("pattern" = patterns::size("[0-9]+")))] String),
}

/// A size per second, which is not zero.
#[derive(Debug, JsonSchema)]
#[schemars(inline, untagged)]
pub enum Rate {
    /// A number of bytes.
    Bytes(NonZeroU64),
    /// A number with a unit, such as `8MiB`.
    Text(#[schemars(extend("pattern" = patterns::size("0*[1-9][0-9]*")))] String),
}
