//! The position of a watch as its client sees it: opaque, versioned and checked. It needs no secret. Rights
//! apply to each event whatever the position says, so a forged one misleads only its sender.
//!
//! Layout before base64url: format version (1 byte), CRC-32 of the rest (4), xxh3 of the selection (8), the
//! end of the cluster's id (8), xxh3 of the visible rows (8), and then in postcard's encoding the length of
//! the scope's prefix, and for each arc its start (8 bytes, big-endian) and its number.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use quoring_api::{
    format,
    ids::{ClusterId, Position},
};
use quoring_core::ring::frontier::Frontier;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    cluster::router::watch::{Place, Resume, Rows, Selection},
    http::{error::Problem, limits::MAX_POSITION_BYTES},
};

/// Differs from the formats of cursors and sessions.
const FORMAT: u8 = 17;

/// The length of the scope's prefix, and the arcs.
type Numbers = (u8, Vec<([u8; 8], u64)>);

/// What the positions of a watch are bound to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Binding {
    selection: [u8; 8],
    /// The cluster and the visible rows. With others, a client's copy may lack rows, or have too many.
    history: [[u8; 8]; 2],
}

impl Binding {
    pub(crate) fn new(selection: &Selection, cluster: ClusterId) -> Self {
        let Selection { table, rows, column, visible } = selection;
        let asked = (table, matches!(rows, Rows::One(_)), selection.prefix(), column);
        let [selection, visible] = [format::encode_plain(&asked, &[]), format::encode_plain(visible, &[])]
            .map(|bytes| xxh3_64(&bytes).to_be_bytes());
        Self { selection, history: [cluster.0.as_u64_pair().1.to_be_bytes(), visible] }
    }

    /// Encodes a position for a client.
    pub(crate) fn encode(&self, place: &Place) -> String {
        let arcs =
            place.numbers.arcs(usize::MAX).into_iter().map(|(start, number)| (start.0.to_be_bytes(), number));
        let numbers: Numbers = (u8::try_from(place.scope_bytes).unwrap_or(u8::MAX), arcs.collect());
        let checked = format::encode_plain(&(self.selection, self.history, numbers), &[]);
        URL_SAFE_NO_PAD
            .encode(format::encode_plain(&(FORMAT, crc32fast::hash(&checked).to_be_bytes()), &checked))
    }

    /// Decodes what [`Self::encode`] wrote for the same selection.
    pub(crate) fn decode(&self, text: &[u8]) -> Result<Resume, Problem> {
        let (binding, place) = read(text).ok_or_else(|| {
            Problem::invalid("the position is malformed; send the last 'id' or 'position', unchanged")
        })?;
        if binding.selection != self.selection {
            return Err(Problem::invalid(
                "the position belongs to another table, 'prefix', 'row' or 'column'",
            ));
        }
        Ok(if binding == *self { Resume::From(place) } else { Resume::Lost })
    }
}

fn read(text: &[u8]) -> Option<(Binding, Place)> {
    if text.len() > MAX_POSITION_BYTES {
        return None;
    }
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (sum, checked) = bytes.strip_prefix(&[FORMAT])?.split_first_chunk()?;
    if crc32fast::hash(checked) != u32::from_be_bytes(*sum) {
        return None;
    }
    let (selection, history, (scope_bytes, arcs)): (_, _, Numbers) = format::decode_plain(checked).ok()?;
    let arcs: Vec<_> =
        arcs.into_iter().map(|(start, number)| (Position(u64::from_be_bytes(start)), number)).collect();
    let place = Place { scope_bytes: scope_bytes.into(), numbers: Frontier::from_arcs(&arcs)? };
    Some((Binding { selection, history }, place))
}

#[cfg(test)]
mod tests {
    use quoring_api::names::NameRange;

    use super::*;
    use crate::cluster::router::watch::MAX_WATCHED_SHARDS;

    const CLUSTER: ClusterId = ClusterId(uuid::Uuid::from_u128(7));

    fn selection() -> Selection {
        Selection::new("t", Rows::Prefix("a/".into()), None)
    }

    fn place(arcs: u64) -> Place {
        let arcs: Vec<_> = (0..arcs).map(|n| (Position(n << 54), (1 << 53) - n)).collect();
        Place { scope_bytes: 2, numbers: Frontier::from_arcs(&arcs).unwrap() }
    }

    #[test]
    fn a_position_keeps_its_bytes() {
        let (binding, text) = (
            Binding::new(&selection(), CLUSTER),
            "EW8ONux6-aodLiR3rAAAAAAAAAAHwiIcC33auowCAgAAAAAAAAAAgICAgICAgBAAQAAAAAAAAP________8P",
        );
        assert_eq!(binding.encode(&place(2)), text);
        assert_eq!(binding.decode(text.as_bytes()), Ok(Resume::From(place(2))));
    }

    #[test]
    fn the_position_of_the_most_shards_fits_into_a_url() {
        let (binding, place) = (Binding::new(&selection(), CLUSTER), place(MAX_WATCHED_SHARDS as u64));
        assert_eq!(binding.decode(binding.encode(&place).as_bytes()), Ok(Resume::From(place)));
    }

    #[test]
    fn a_position_is_bound_to_its_selection_its_cluster_and_its_rights() {
        let text = Binding::new(&selection(), CLUSTER).encode(&place(3));
        let decode =
            |selection: Selection, cluster| Binding::new(&selection, cluster).decode(text.as_bytes());
        assert_eq!(decode(selection(), ClusterId(uuid::Uuid::nil())), Ok(Resume::Lost));
        assert_eq!(
            decode(Selection { visible: vec![NameRange::of_name("a/b")], ..selection() }, CLUSTER),
            Ok(Resume::Lost)
        );
        for other in [
            Selection::new("u", Rows::Prefix("a/".into()), None),
            Selection::new("t", Rows::One("a/".into()), None),
            Selection::new("t", Rows::Prefix("a".into()), None),
            Selection::new("t", Rows::Prefix("a/".into()), Some("c")),
        ] {
            assert!(decode(other, CLUSTER).unwrap_err().detail.contains("another table"));
        }
        let binding = Binding::new(&selection(), CLUSTER);
        for cut in 0..text.len() {
            assert!(
                binding.decode(&text.as_bytes()[..cut]).unwrap_err().detail.contains("malformed"),
                "{cut}"
            );
        }
    }
}
