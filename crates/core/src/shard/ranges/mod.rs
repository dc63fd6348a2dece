//! The ranges of names that a transaction reads. They extend the protocol of [`super::txn`].
//!
//! The gateway divides the arcs of the ranges among the shards. Each `Prepare` reads its part, and stores a
//! *range intent*. The home's `Commit` reads the last part, joins all parts, and judges the conditions. A
//! transaction in one shard therefore needs no range intent.
//!
//! **There are no phantoms.** The parts cover every position that a name of the range can have, and no part
//! changes between its reading and the commit entry:
//!
//! - A part is not read while the intent of a row would change it. That includes an intent that inserts a
//!   cell, whose transaction may have committed already.
//! - From `Prepare` to `Resolve`, a write to any name of the part is answered with `Locked`, whether or not
//!   the name has a cell.
//! - The cells of the part do not expire meanwhile, because readers and reclaiming judge them by the time of
//!   the range intent. A part is not read while another transaction keeps one of its cells from expiring,
//!   because that cell would vanish with the other lock.
//! - Both halves of a split get the range intents of their arcs, and a merge joins them.
//!
//! The whole range is thus as it was read at the commit entry, which is the transaction's instant. A range
//! intent changes nothing, so several may overlap, reads pass them, and a backup leaves them out.
//!
//! **A whole row is a range of one name.** All its cells have one position, so one shard has all of it, also
//! after a split. The argument above holds as it is: a column that appears is a write to that name. From
//! cluster version 14, the shard finds the row's cells and its intent by their keys (`row`).
//!
//! # Example: two guests want the last bed
//!
//! Ann and Bob have both listed the four bookings under `room/7/`. Each now sends that digest with a put.
//! `room/7/ann` lies in shard A, and `room/7/bob` in shard B, which is the home of both transactions.
//!
//! ```text
//! step  event                                                        shard A                   shard B
//! 1     Bob's Prepare finds two bookings in A.                       Bob's range intent
//! 2     Ann's Prepare would write in that range, and waits.
//! 3     Bob's Commit finds two more in B. The digest holds.                                    room/7/bob
//! 4     Bob's Resolve frees A. Ann's Prepare finds two bookings.     Ann's range and row intents
//! 5     Ann's Commit finds three in B. The digest fails.
//! ```
//!
//! Without the range intent, Ann could prepare and commit between steps 1 and 3. B would still have two
//! bookings at step 3, so Bob would commit as well, and the room would have six.

mod extension;
mod folder;
mod found;
pub(super) mod intents;
pub(super) mod pending;
mod range;
pub(super) mod read;
mod row;

#[doc(hidden)]
pub use self::extension::ReadStep;
pub use self::{
    extension::Extension,
    found::{Amount, Found, MAX_RANGE_CELLS, MAX_TXN_RANGES, MAX_UNPREVIEWED_BYTES},
    intents::{RangeIntent, range_intents, table_of},
    range::{Purpose, Range, RangeDigest},
};

#[cfg(test)]
mod tests {
    use quoring_api::{
        format::encode_plain,
        ids::{GroupId, KeyRange},
        names::NameRange,
    };

    use super::*;
    use crate::fixed_bytes::{check, check_variants};

    #[test]
    fn ranges_have_fixed_bytes() {
        let range =
            Range::new("t".into(), Some("c".into()), NameRange::of_prefix("a"), Purpose::Exists(true));
        let extension = Extension {
            ranges: vec![range],
            arc: Some(KeyRange::FULL),
            is_previewed: true,
            hints: Some((GroupId(2), vec![["t", "r", "c"].map(String::from)])),
            found: Found::Failed(3),
            is_exclusive: true,
            is_retreat: false,
            kept_ttls: vec![("r".into(), 4)],
            read: None,
            claim: None,
        };
        check(
            &encode_plain(&extension, &[]),
            "01 | 01 't' | 01 01 'c' | 01 'a' 01 01 'b' | 00 | 01 01 | 03 01 | 00 \
             | 01 00 00 | 01 | 01 02 01 01 't' 01 'r' 01 'c' | 01 03 | 01 00 | 01 01 'r' 04",
        );
        check_variants(&[
            (Purpose::Headers, "00"),
            (Purpose::Values, "01"),
            (Purpose::Digest([0; 32]), "02 00*32"),
            (Purpose::Exists(false), "03 00"),
        ]);
        check_variants(&[
            (Found::Rows(vec![Vec::new()]), "00 01 00"),
            (Found::Failed(3), "01 03"),
            (Found::TooLarge, "02"),
            (Found::Unread(vec![GroupId(2)]), "03 01 02"),
        ]);
    }
}
