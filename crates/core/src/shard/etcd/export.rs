//! The reads for a copy of the whole keyspace.
//!
//! **All parts show one revision.** The first part names it, and has the leases of that moment. Each later
//! part reads at that revision, or is refused. For example, the leader dies after the first part, and its
//! view is lost. The next leader answers from its own state, unless its sweep has passed the revision.

use std::ops::ControlFlow::{Break, Continue};

use bytes::Bytes;

use super::{
    answer::{Answer, Entry, Place, Record, Refusal, Stop, require},
    draft::Draft,
    layout::{self, Kind},
    request::Export,
};
use crate::shard::cell;

/// The keys that one part looks at.
const EXPORT_PART_KEYS: usize = 32_768;
/// The bytes of replaced values after which a scan seeks the next present one.
const SKIPPED_VALUE_BYTES: usize = 16 << 10;

impl Draft<'_> {
    /// Reads values by scans, because neighbours share their blocks, and no cache keeps those.
    fn ascending_values(&self, places: &[Place]) -> Result<Vec<Bytes>, Stop> {
        let (mut values, all) = (Vec::with_capacity(places.len()), self.row.cell(Kind::Value));
        while let Some(first) = places.get(values.len()) {
            let (before, mut skipped) = (values.len(), 0);
            self.scan(all.clone().place(*first), all.clone().end(), &mut |column, encoded| {
                skipped += encoded.len();
                if str::from_utf8(&column[1..]).ok().and_then(layout::read_place)
                    == Some(places[values.len()])
                {
                    values.push(Bytes::copy_from_slice(cell::read(encoded)?.1));
                    skipped = 0;
                }
                Ok(if values.len() < places.len() && skipped < SKIPPED_VALUE_BYTES {
                    Continue(())
                } else {
                    Break(())
                })
            })?;
            require(values.len() > before, Refusal::Compacted(self.head.compacted))?;
        }
        Ok(values)
    }

    pub(super) fn export(&self, part: &Export) -> Result<Answer, Stop> {
        let (revision, from, after, until) = match part {
            Export::Origin => {
                let leases = self.lease_records()?.iter().map(|lease| (lease.id, lease.ttl)).collect();
                return Ok(Answer::Origin(self.revision(), leases));
            }
            Export::Values(places) => return self.ascending_values(places).map(Answer::Values),
            Export::Records { revision, from, after, until } => (*revision, from, *after, *until),
        };
        require(revision <= self.head.revision, Refusal::FutureRevision)?;
        require(revision >= self.head.whole_from - 1, Refusal::Compacted(self.head.compacted))?;
        let (mut entries, mut next, mut seen, mut bytes) = (Vec::new(), None, 0, 0);
        let newest = self.row.cell(Kind::Newest);
        self.scan(newest.clone().key(from), newest.end(), &mut |column, encoded| {
            let key = || layout::read_key(&column[1..]);
            if seen == EXPORT_PART_KEYS || bytes > self.room_bytes.get() {
                next = Some(key()?);
                return Ok(Break(()));
            }
            seen += 1;
            let mut record: Record = layout::decode_cell(encoded)?;
            if record.place.0 > revision {
                record = self.replaced_at(&key()?, revision)?;
            }
            if record.is_live() && after < record.place && record.place <= until {
                let entry = Entry::new(key()?, record);
                bytes += entry.size_bytes();
                entries.push(entry);
            }
            Ok(Continue(()))
        })?;
        Ok(Answer::Records(entries, next))
    }
}
