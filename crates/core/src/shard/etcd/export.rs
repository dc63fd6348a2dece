//! The reads for a copy of the whole keyspace.
//!
//! **All parts show one revision.** The first part names it, and has the leases of that moment. Each later
//! part reads at that revision, or is refused. For example, the leader dies after the first part, and its
//! view is lost. The next leader answers from its own state, unless its sweep has passed the revision.

use std::ops::ControlFlow::{Break, Continue};

use super::{
    answer::{Answer, Entry, Record, Refusal, Stop, require},
    draft::Draft,
    layout::{self, Kind},
    request::Export,
};

/// The keys that one part looks at.
const EXPORT_PART_KEYS: usize = 32_768;

impl Draft<'_> {
    pub(super) fn export(&self, part: &Export) -> Result<Answer, Stop> {
        let (revision, from, after, until) = match part {
            Export::Origin => {
                let leases = self.lease_records()?.iter().map(|lease| (lease.id, lease.ttl)).collect();
                return Ok(Answer::Origin(self.revision(), leases));
            }
            Export::Values(places) => return self.values(places).map(Answer::Values),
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
