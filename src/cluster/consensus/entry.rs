//! Encoding of log entries. An entry is a batch: commands that waited together, and the timestamp from the
//! leader.
//!
//! Format: `version u8 | at u64 | confirmed u8 | (length u32 | command)…`, integers little-endian. The
//! commands were encoded once, by the front-end that took the request; they are joined here without being
//! decoded.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quoring_api::command::{EntryTime, Timestamp};

const VERSION: u8 = 8;

/// The version of an entry that [resumes](quoring_core::shard::time::resume) its shard before its commands.
const RESUMING_VERSION: u8 = 9;

/// Bytes before the first command.
pub const HEADER_BYTES: usize = 1 + 8 + 1;

/// Overhead per command, bytes.
pub const PER_COMMAND_BYTES: usize = 4;

/// Joins commands into one entry.
pub fn encode<'a>(stamp: impl Into<EntryTime>, commands: impl Iterator<Item = &'a Bytes> + Clone) -> Bytes {
    encode_as(VERSION, stamp.into(), commands)
}

/// Does the same for an entry that resumes its shard, which needs
/// [`IDLE_SHARDS`](quoring_api::format::ClusterVersion::IDLE_SHARDS).
pub fn encode_resuming<'a>(stamp: EntryTime, commands: impl Iterator<Item = &'a Bytes> + Clone) -> Bytes {
    encode_as(RESUMING_VERSION, stamp, commands)
}

/// Returns whether an entry resumes its shard.
pub fn is_resuming(entry: &[u8]) -> bool {
    entry.first() == Some(&RESUMING_VERSION)
}

fn encode_as<'a>(version: u8, stamp: EntryTime, commands: impl Iterator<Item = &'a Bytes> + Clone) -> Bytes {
    let length = commands.clone().map(|command| PER_COMMAND_BYTES + command.len()).sum::<usize>();
    let mut out = BytesMut::with_capacity(HEADER_BYTES + length);
    out.put_u8(version);
    out.put_u64_le(stamp.at.0);
    out.put_u8(u8::from(stamp.confirmed));
    for command in commands {
        out.put_u32_le(u32::try_from(command.len()).expect("a command fits a frame, far below 4 GiB"));
        out.extend_from_slice(command);
    }
    out.freeze()
}

/// The entry's bytes are not in this version's format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed batch: {0}")]
pub struct Malformed(&'static str);

/// Splits an entry into its timestamp and commands, without copying.
pub fn decode(entry: &Bytes) -> Result<(EntryTime, Vec<Bytes>), Malformed> {
    let mut rest = entry.clone();
    if rest.len() < HEADER_BYTES {
        return Err(Malformed("shorter than its header"));
    }
    if !matches!(rest.get_u8(), VERSION | RESUMING_VERSION) {
        return Err(Malformed("written by another version"));
    }
    let stamp = EntryTime { at: Timestamp(rest.get_u64_le()), confirmed: rest.get_u8() != 0 };
    let mut commands = Vec::new();
    while rest.has_remaining() {
        if rest.len() < PER_COMMAND_BYTES {
            return Err(Malformed("cut in a length"));
        }
        let length = rest.get_u32_le() as usize;
        if rest.len() < length {
            return Err(Malformed("cut in a command"));
        }
        commands.push(rest.split_to(length));
    }
    Ok((stamp, commands))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixed_bytes::{check, parse};

    proptest! {
        #[test]
        fn what_was_joined_comes_apart(
            at in any::<u64>(),
            confirmed in any::<bool>(),
            commands in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 0..20),
        ) {
            let commands: Vec<Bytes> = commands.into_iter().map(Bytes::from).collect();
            let stamp = EntryTime { at: Timestamp(at), confirmed };
            prop_assert_eq!(decode(&encode(stamp, commands.iter())), Ok((stamp, commands)));
        }

        #[test]
        fn a_cut_entry_is_never_taken_for_a_whole_one(cut in 0usize..30) {
            let commands = [Bytes::from_static(b"0123456789"), Bytes::from_static(b"abc")];
            let whole = encode(Timestamp(1), commands.iter());
            prop_assume!(cut < whole.len() && cut != HEADER_BYTES && cut != HEADER_BYTES + 14);
            prop_assert!(decode(&whole.slice(..cut)).is_err());
        }
    }

    #[test]
    fn an_entry_has_fixed_bytes() {
        let commands = [Bytes::from_static(b"abc"), Bytes::new()];
        let stamp = EntryTime { at: Timestamp(0x0102_0304_0506_0708), confirmed: true };
        let text = |version| format!("{version} | 0807060504030201 | 01 | 03 00*3 'abc' | 00*4");
        check(&encode(stamp, commands.iter()), &text("08"));
        assert_eq!(decode(&parse(&text("08")).into()), Ok((stamp, commands.to_vec())));
        check(&encode_resuming(stamp, commands.iter()), &text("09"));
        assert_eq!(decode(&parse(&text("09")).into()), Ok((stamp, commands.to_vec())));
        assert_eq!(["08", "09"].map(|version| is_resuming(&parse(&text(version)))), [false, true]);
        for version in ["07", "0a"] {
            let unknown = Malformed("written by another version");
            assert_eq!(decode(&parse(&text(version)).into()), Err(unknown));
        }
    }
}
