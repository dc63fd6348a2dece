//! How both state machines read commands and write replies.

use bytes::Bytes;
use quoring_api::format;
use raft_store::Fatal;

/// Decodes a committed command. Other replicas may have applied it, so this one stops if it cannot.
pub(super) fn decode<'de, T: serde::Deserialize<'de>>(command: &'de [u8]) -> Result<T, Fatal> {
    format::decode_plain(command).map_err(undecodable)
}

pub(super) fn undecodable(error: format::FormatError) -> Fatal {
    Fatal(format!("cannot decode a command of the log ({error}); run a newer binary"))
}

pub(super) fn encode(reply: &impl serde::Serialize) -> Bytes {
    format::encode_plain(reply, &[]).into()
}

pub(super) fn fatal(error: impl std::fmt::Display) -> Fatal {
    Fatal(error.to_string())
}
