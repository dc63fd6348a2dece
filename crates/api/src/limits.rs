//! The limits of requests that clients and schemas need to know, besides those in [`crate::command`].

/// The longest `Content-Type`, in bytes.
pub const MAX_CONTENT_TYPE_BYTES: usize = 1_024;

/// The longest time to live: 100 years, in milliseconds.
pub const MAX_TTL_MS: u64 = 100 * 365 * 24 * 3_600_000;

/// The most grants of a token: each request is checked against all of them.
pub const MAX_GRANTS: usize = 64;

/// The most tables with a quota of one token: every map carries their names.
pub const MAX_TABLE_QUOTAS: usize = 16;

/// The most workers that a what-if adds.
pub const MAX_NEWCOMERS: u8 = 100;
