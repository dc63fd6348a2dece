//! The leases of a keyspace. A lease lives as long as its timer, which follows the shard's
//! [rule for lease time](crate::shard::leases::Pause).
//!
//! **A renewed lease keeps its keys.** The leader only proposes an end, and the entry checks the timer again.
//! For example, the leader finds a lease over by its clock, and a renewal is applied first, at an earlier
//! time of the shard. The end then does nothing. A renewal after the timer's expiry fails, so no client
//! believes in a lease whose keys are about to go.

use std::ops::ControlFlow::Continue;

use bytes::Bytes;
use quoring_api::command::Timestamp;

use super::{
    answer::{
        Answer, ENTRY_BYTES, FIRST_MAX_ETCD_LEASES, Lease, LeaseId, Limit, MAX_ETCD_LEASE_SECONDS,
        MAX_ETCD_LEASES, Record, Refusal, Stop, require,
    },
    draft::{Draft, Rules},
    layout::{self, Kind, LeaseRecord},
};
use crate::shard::{
    cell,
    view::{Fatal, View as _},
};

/// A shorter TTL is raised to this, in seconds.
const MIN_ETCD_LEASE_SECONDS: i64 = 2;

impl Draft<'_> {
    /// Returns when a lease ends, unless it has ended.
    pub(super) fn lease_end(&self, id: LeaseId) -> Result<Option<Timestamp>, Fatal> {
        let Some(timer) = self.cells.get(&self.row.cell(Kind::Timer).lease(id).0)? else { return Ok(None) };
        Ok(cell::read(&timer)?.0.expires_at.filter(|end| self.now < *end))
    }

    pub(super) fn lease_record(&self, id: LeaseId) -> Result<Option<LeaseRecord>, Fatal> {
        self.get(&self.row.cell(Kind::Lease).lease(id))
    }

    /// Returns all leases, also those whose time is over.
    pub(super) fn lease_records(&self) -> Result<Vec<LeaseRecord>, Stop> {
        let (mut records, first) = (Vec::new(), self.row.cell(Kind::Lease));
        if self.head.leases > 0 {
            self.scan(first.clone(), first.end(), &mut |_, encoded| {
                records.push(layout::decode_cell(encoded)?);
                Ok(Continue(()))
            })?;
        }
        Ok(records)
    }

    fn lease_keys(&self, id: LeaseId, takes_room: bool) -> Result<Vec<Bytes>, Stop> {
        let (mut keys, first) = (Vec::new(), self.row.cell(Kind::Attached).lease(id));
        let key_at = first.0.len() - self.row.start.len();
        self.scan(first.clone(), first.end(), &mut |column, _| {
            let key = layout::read_key(&column[key_at..])?;
            if takes_room {
                self.take_room(ENTRY_BYTES + key.len())?;
            }
            keys.push(key);
            Ok(Continue(()))
        })?;
        Ok(keys)
    }

    pub(super) fn lease(&self, id: LeaseId, wants_keys: bool) -> Result<Answer, Stop> {
        // The keys take room even if the time is over, so a gateway can tell whether a revocation is large.
        let keys = if wants_keys { self.lease_keys(id, true)? } else { Vec::new() };
        let Some((LeaseRecord { ttl, .. }, end)) = self.lease_record(id)?.zip(self.lease_end(id)?) else {
            return Ok(Answer::Lease(self.revision(), None));
        };
        // The question comes after the shard's last entry, so a whole second is no longer left.
        let left = ttl.min(((end.0 - self.now.0 - 1) / 1_000) as i64);
        Ok(Answer::Lease(self.revision(), Some(Lease { id, ttl, left, keys })))
    }

    pub(super) fn grant(&mut self, id: LeaseId, ttl: i64) -> Result<Answer, Stop> {
        require(ttl <= MAX_ETCD_LEASE_SECONDS, Refusal::Exceeds(Limit::LeaseTtl))?;
        require(id != 0, Refusal::LeaseNotFound)?;
        require(self.lease_record(id)?.is_none(), Refusal::LeaseExists)?;
        let most = if self.rules == Rules::First { FIRST_MAX_ETCD_LEASES } else { MAX_ETCD_LEASES };
        require(self.head.leases < most, Refusal::Exceeds(Limit::Leases))?;
        let record = LeaseRecord { id, ttl: ttl.max(MIN_ETCD_LEASE_SECONDS), work: 0 };
        self.put(self.row.cell(Kind::Lease).lease(id), &record);
        self.head.leases += 1;
        Ok(Answer::Lease(self.revision(), Some(self.start_timer(record))))
    }

    pub(super) fn renew(&mut self, id: LeaseId) -> Result<Answer, Stop> {
        let live = self.lease_end(id)?.and(self.lease_record(id)?);
        Ok(Answer::Lease(self.revision(), live.map(|record| self.start_timer(record))))
    }

    pub(super) fn start_timer(&mut self, LeaseRecord { id, ttl, .. }: LeaseRecord) -> Lease {
        let end = Timestamp(self.now.0.saturating_add((ttl as u64).saturating_mul(1_000)));
        self.put_bytes(self.row.cell(Kind::Timer).lease(id), &[], Some(end));
        Lease { id, ttl, left: ttl, keys: Vec::new() }
    }

    /// Removes a lease, and deletes its keys in their order.
    pub(super) fn revoke(&mut self, id: LeaseId) -> Result<(), Stop> {
        self.spend_work(self.lease_record(id)?.ok_or(Refusal::LeaseNotFound)?.work)?;
        self.remove(self.row.cell(Kind::Lease).lease(id));
        self.remove(self.row.cell(Kind::Timer).lease(id));
        self.head.leases = self.head.leases.saturating_sub(1);
        for key in self.lease_keys(id, false)? {
            self.change(&key, self.newest(&key)?, Record::default(), &[])?;
        }
        Ok(())
    }

    pub(super) fn expire(&mut self, id: LeaseId) -> Result<(), Stop> {
        if self.lease_end(id)?.is_none() { self.revoke(id) } else { Ok(()) }
    }
}
