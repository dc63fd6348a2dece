//! Row → position. A cluster keeps the partitioner that it was bootstrapped with, as every key on disk
//! contains the position.

use md5::{Digest, Md5};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    ids::{KeyRange, Position},
    names::{NameRange, after_prefix},
};

/// The bits of a position that the first folder of a name decides, and those that its first two decide.
pub const FOLDER_MASKS: [u64; 2] = [!0 << 40, !0 << 20];

/// The function that maps a row to its position on the ring.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Partitioner {
    /// XXH3, 64 bits.
    #[default]
    Xxh3,
    /// The first 8 bytes of MD5 (RFC 1321), big-endian.
    Md5,
    /// CRC-32 (IEEE 802.3), in the upper half of the position.
    Crc32,
    /// The first 8 bytes of the row, big-endian, so that rows keep their order.
    Ordered,
}

impl Partitioner {
    /// All partitioners, with their names in `cluster.toml`.
    pub const NAMES: [(&'static str, Partitioner); 4] = [
        ("xxh3", Partitioner::Xxh3),
        ("md5", Partitioner::Md5),
        ("crc32", Partitioner::Crc32),
        ("ordered", Partitioner::Ordered),
    ];
}

/// A [`Partitioner`], or one that the released enum lacks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline, description = "The function that maps a row to its position on the ring.")]
#[non_exhaustive]
pub enum AnyPartitioner {
    /// XXH3, 64 bits.
    #[default]
    Xxh3,
    /// The first 8 bytes of MD5 (RFC 1321), big-endian.
    Md5,
    /// CRC-32 (IEEE 802.3), in the upper half of the position.
    Crc32,
    /// The first 8 bytes of the row, big-endian, so that rows keep their order.
    Ordered,
    /// XXH3 of the row's first two folders and of its name, so that the rows of a folder lie together.
    Folders,
}

impl From<Partitioner> for AnyPartitioner {
    fn from(partitioner: Partitioner) -> Self {
        match partitioner {
            Partitioner::Xxh3 => Self::Xxh3,
            Partitioner::Md5 => Self::Md5,
            Partitioner::Crc32 => Self::Crc32,
            Partitioner::Ordered => Self::Ordered,
        }
    }
}

impl AnyPartitioner {
    /// All partitioners, with their names in `cluster.toml`.
    pub const NAMES: &[(&str, Self)] = &[
        ("xxh3", Self::Xxh3),
        ("md5", Self::Md5),
        ("crc32", Self::Crc32),
        ("ordered", Self::Ordered),
        ("folders", Self::Folders),
    ];

    /// Returns what stands for it in a field of a released type. For `Folders`, that gives other positions.
    pub fn stand_in(self) -> Partitioner {
        match self {
            Self::Xxh3 | Self::Folders => Partitioner::Xxh3,
            Self::Md5 => Partitioner::Md5,
            Self::Crc32 => Partitioner::Crc32,
            Self::Ordered => Partitioner::Ordered,
        }
    }

    /// Returns the position of a row on the ring, which decides its shard.
    pub fn position(self, row: &str) -> Position {
        if self != Self::Folders {
            return position(self.stand_in(), row);
        }
        let (bits, mask) = folder_bits(row);
        Position(bits | (xxh3_64(unrooted(row).as_bytes()) & !mask))
    }

    /// Returns whether equal arcs have about equally many rows, whatever the names are.
    pub fn spreads_evenly(self) -> bool {
        !matches!(self, Self::Ordered | Self::Folders)
    }

    /// Returns the arc of the folders with which a prefix begins. It has every row with that prefix. Without
    /// a complete folder, and under any other partitioner, it is the whole ring.
    pub fn arc_of_prefix(self, prefix: &str) -> KeyRange {
        if self != Self::Folders {
            return KeyRange::FULL;
        }
        let (bits, mask) = folder_bits(prefix);
        KeyRange { start: Position(bits), end: Position((bits | !mask).wrapping_add(1)) }
    }

    /// Works as [`Self::arc_of_prefix`], for the rows in a range of names.
    pub fn arc_of_names(self, names: &NameRange) -> KeyRange {
        let (Self::Folders, Some(to)) = (self, &names.to) else { return KeyRange::FULL };
        let has_all = |folder: &&str| after_prefix(folder).is_none_or(|end| *to <= end);
        self.arc_of_prefix(folders(&names.from).take_while(has_all).last().unwrap_or_default())
    }
}

fn unrooted(name: &str) -> &str {
    name.strip_prefix('/').unwrap_or(name)
}

/// Returns the beginnings of a name that decide its arc under [`AnyPartitioner::Folders`]: `a/` and `a/b/`
/// for the name `a/b/c/x`. A leading slash ends no folder.
pub fn folders(name: &str) -> impl Iterator<Item = &str> {
    let slashes = name.match_indices('/').filter(|(at, _)| *at > 0);
    slashes.take(FOLDER_MASKS.len()).map(|(at, _)| &name[..=at])
}

/// Returns the bits of a position that the folders of a name decide, and their mask.
fn folder_bits(name: &str) -> (u64, u64) {
    folders(name).zip(FOLDER_MASKS).fold((0, 0), |(bits, decided), (folder, mask)| {
        (bits | (xxh3_64(unrooted(folder).as_bytes()) & mask & !decided), mask)
    })
}

/// Returns the position of a row on the ring, which decides its shard.
pub fn position(partitioner: Partitioner, row: &str) -> Position {
    of_bytes(partitioner, row.as_bytes())
}

fn of_bytes(partitioner: Partitioner, bytes: &[u8]) -> Position {
    Position(match partitioner {
        Partitioner::Xxh3 => xxh3_64(bytes),
        Partitioner::Md5 => first_eight(&Md5::digest(bytes)),
        Partitioner::Crc32 => u64::from(crc32fast::hash(bytes)) << 32,
        Partitioner::Ordered => first_eight(bytes),
    })
}

/// Returns the first 8 bytes as a big-endian number, padded with zeros. For rows without zero bytes the
/// numbers have the order of the rows, except for ties.
fn first_eight(bytes: &[u8]) -> u64 {
    let mut first = [0; 8];
    let length = bytes.len().min(8);
    first[..length].copy_from_slice(&bytes[..length]);
    u64::from_be_bytes(first)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[track_caller]
    fn check(partitioner: Partitioner, row: &str, position: u64) {
        assert_eq!(super::position(partitioner, row), Position(position), "{row:?}");
    }

    /// `XSUM_XXH3_testdata` of the reference implementation (xxHash 0.8, cli/xsum_sanity_check.c),
    /// seed 0, over its generated buffer; one length for each of the algorithm's branches.
    #[test]
    fn xxh3_as_in_its_reference_implementation() {
        let mut generator: u64 = 0x9E37_79B1;
        let buffer: Vec<u8> = std::iter::repeat_with(|| {
            let byte = (generator >> 56) as u8;
            generator = generator.wrapping_mul(0x9E37_79B1_85EB_CA8D);
            byte
        })
        .take(512)
        .collect();
        for (length, hash) in [
            (0, 0x2D06_8005_38D3_94C2),
            (1, 0xC44B_DFF4_074E_ECDB),
            (6, 0x27B5_6A84_CD2D_7325),
            (12, 0xA713_DAF0_DFBB_77E7),
            (24, 0xA3FE_70BF_9D35_10EB),
            (48, 0x397D_A259_ECBA_1F11),
            (80, 0xBCDE_FBBB_2C47_C90A),
            (195, 0xCD94_217E_E362_EC3A),
            (403, 0xCDEB_804D_65C6_DEA4),
            (512, 0x617E_4959_9013_CB6B),
        ] {
            assert_eq!(of_bytes(Partitioner::Xxh3, &buffer[..length]), Position(hash), "{length} bytes");
        }
    }

    /// The test suite of RFC 1321, appendix A.5, cut to its first 16 digits.
    #[test]
    fn md5_as_in_rfc_1321() {
        for (row, position) in [
            ("", 0xd41d8cd98f00b204),
            ("a", 0x0cc175b9c0f1b6a8),
            ("abc", 0x900150983cd24fb0),
            ("message digest", 0xf96b697d7cb7938d),
            ("abcdefghijklmnopqrstuvwxyz", 0xc3fcd3d76192e400),
            ("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789", 0xd174ab98d277d9f5),
            (
                "12345678901234567890123456789012345678901234567890123456789012345678901234567890",
                0x57edf4a22be3c955,
            ),
        ] {
            check(Partitioner::Md5, row, position);
        }
    }

    /// "123456789": the check value of CRC-32/ISO-HDLC in the catalogue of parametrised CRC
    /// algorithms (reveng.sourceforge.io/crc-catalogue); the others: the test of Go's hash/crc32.
    #[test]
    fn crc32_as_in_the_catalogue() {
        for (row, crc) in [
            ("", 0),
            ("123456789", 0xcbf4_3926),
            ("a", 0xe8b7_be43),
            ("ab", 0x9e83_486d),
            ("abc", 0x3524_41c2),
            ("Discard medicine more than two years old.", 0x6b9c_dfe7),
        ] {
            check(Partitioner::Crc32, row, crc << 32);
        }
    }

    #[test]
    fn ordered_is_the_row_itself() {
        for (row, position) in [
            ("", 0),
            ("a", 0x6100_0000_0000_0000),
            ("abcdefgh", 0x6162_6364_6566_6768),
            ("abcdefghi", 0x6162_6364_6566_6768),
            ("ÿ", 0xc3bf_0000_0000_0000),
        ] {
            check(Partitioner::Ordered, row, position);
        }
    }

    /// Every key on disk has its position, so these never change.
    #[test]
    fn folders_takes_its_bits_from_two_folders_and_the_name() {
        let (at, hash) =
            (|row| AnyPartitioner::Folders.position(row).0, |text: &str| xxh3_64(text.as_bytes()));
        assert_eq!(at("x"), hash("x"));
        assert_eq!(at("a/x"), hash("a/") & 0xffff_ff00_0000_0000 | hash("a/x") & 0xff_ffff_ffff);
        let folder = hash("a/") & 0xffff_ff00_0000_0000 | hash("a/b/") & 0xff_fff0_0000;
        for row in ["a/b/", "a/b/x", "a/b/c/x"] {
            assert_eq!(at(row), folder | hash(row) & 0xf_ffff);
        }
        assert_eq!([at("/x"), at("/a/b/x")], [at("x"), at("a/b/x")]);
        for prefix in ["", "/", "app", "/app"] {
            assert_eq!(AnyPartitioner::Folders.arc_of_prefix(prefix), KeyRange::FULL);
        }
        let arc = AnyPartitioner::Folders.arc_of_names(&NameRange::of_prefix("a/b/"));
        assert_eq!((arc.start.0, arc.end.0), (folder, folder + (1 << 20)));
    }

    proptest! {
        #[test]
        fn a_row_lies_in_the_arc_of_each_prefix_and_range_that_has_it(
            row in "[/a0é]{0,7}", from in "[/a0é]{0,5}", to in "[/a0é]{0,5}",
        ) {
            let (folders, mut wider) = (AnyPartitioner::Folders, KeyRange::FULL);
            for end in (0..=row.len()).filter(|end| row.is_char_boundary(*end)) {
                let arc = folders.arc_of_prefix(&row[..end]);
                prop_assert!(arc.contains(folders.position(&row)) && wider.covers(&arc));
                prop_assert_eq!(folders.arc_of_names(&NameRange::of_prefix(&row[..end])), arc);
                wider = arc;
            }
            let names = NameRange { from, to: Some(to) };
            prop_assert!(!names.contains(&row) || folders.arc_of_names(&names).contains(folders.position(&row)));
        }

        #[test]
        fn ordered_keeps_the_order(a: String, b: String) {
            let place = |row: &String| (position(Partitioner::Ordered, row), row.clone());
            prop_assert_eq!(place(&a).cmp(&place(&b)), a.cmp(&b));
        }
    }
}
