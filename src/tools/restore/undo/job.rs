//! Decides what becomes of each item in a batch, and carries it out.
//!
//! **Only the [`Policy`] permits an overwrite, and never a read.** Every other write has the condition that
//! its name is absent, which the shard checks in its log. For example, the job reads that `app/port` is
//! missing, and a client then sets it to 81. The job's write of 80 fails its condition, and 81 stays. The
//! read only saves writes, and tells the operator what differs.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use hyper::StatusCode;
use quoring_client::{Client, Error, Target, TargetError};

use super::{
    datacenter,
    item::{Found, Item, Namespace, Put, Verdict},
    table,
};

/// Which existing values may be overwritten.
pub(crate) enum Policy {
    /// Nothing is read, and every item is written.
    Blind,
    /// All that differ from the backup.
    All,
    /// Only those with these [ids](Item::id).
    Only(BTreeSet<u128>),
}

/// What has become of an item, or would in a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    Created,
    Overwritten,
    /// It was written without a comparison.
    Written,
    /// The cluster has the same content.
    Same,
    /// The cluster has a value that the policy protects.
    Kept,
    /// The cluster's value belongs to a lease or a session, whose owner relies on it.
    Held,
    /// It was to end with a lease or a session, and would become permanent.
    Ephemeral,
    /// Its TTL has ended.
    Expired,
}

/// A restore into a running cluster.
pub(crate) struct Job {
    pub(crate) target: Target,
    pub(crate) into: Namespace,
    pub(crate) policy: Policy,
    pub(crate) is_dry_run: bool,
}

/// Returns whether the token lacks a permission.
pub(crate) fn is_forbidden(error: &TargetError) -> bool {
    matches!(error, TargetError::Refused(why) if why.status() == Some(StatusCode::FORBIDDEN))
}

fn applied(Put { item, found, only_if_absent }: Put) -> (Item, Outcome) {
    match found {
        Found::Other => (item, Outcome::Overwritten),
        Found::Unknown if !only_if_absent => (item, Outcome::Written),
        _ => (item, Outcome::Created),
    }
}

impl Job {
    pub(super) fn compares(&self) -> bool {
        !matches!(self.policy, Policy::Blind)
    }

    /// Returns whether an item needs a batch of its own.
    pub(super) fn is_large(&self, item: &Item) -> bool {
        let most_bytes = match self.into {
            Namespace::Table(_) => table::LARGE_BYTES,
            Namespace::Datacenter(_) => datacenter::LARGE_CONSUL_BYTES,
        };
        item.content.value.len() > most_bytes
    }

    pub(super) async fn restore(&self, items: Vec<Item>) -> Result<Vec<(Item, Outcome)>, TargetError> {
        let (mut done, mut puts, mut existing) = (Vec::new(), Vec::new(), Vec::new());
        let found = self.compare(&items).await?;
        for (item, found) in items.into_iter().zip(found) {
            let only_if_absent = matches!(&self.policy, Policy::Only(ids) if !ids.contains(&item.id()));
            match found {
                Found::Same => done.push((item, Outcome::Same)),
                Found::Held => done.push((item, Outcome::Held)),
                Found::Other if only_if_absent => done.push((item, Outcome::Kept)),
                _ if self.is_dry_run => done.push(applied(Put { item, found, only_if_absent })),
                _ => puts.push(Put { item, found, only_if_absent }),
            }
        }
        // A write is aborted only by another one that exists, so each round has fewer writes.
        while !puts.is_empty() {
            let verdicts = self.write(&puts).await?;
            for (put, verdict) in std::mem::take(&mut puts).into_iter().zip(verdicts) {
                match verdict {
                    Verdict::Applied => done.push(applied(put)),
                    Verdict::Exists => existing.push(put.item),
                    Verdict::Aborted => puts.push(put),
                }
            }
        }
        // Consul's API has no idempotency keys, so a write whose answer was lost meets its own value.
        let found = self.compare(&existing).await?;
        let outcome = |found| if found == Found::Same { Outcome::Created } else { Outcome::Kept };
        done.extend(existing.into_iter().zip(found.into_iter().map(outcome)));
        Ok(done)
    }

    /// Makes one attempt to read the first `most` items. Their values may have grown so much since the backup
    /// that the answer is too large or too slow, so the next attempt then takes fewer.
    async fn compare_some(
        &self,
        client: Client,
        items: &[Item],
        most: &AtomicUsize,
    ) -> Result<Vec<Found>, Error> {
        loop {
            let part = &items[..items.len().min(most.load(Relaxed))];
            let read = match &self.into {
                Namespace::Table(name) => Box::pin(table::compare(&client, name, part)).await,
                Namespace::Datacenter(name) => Box::pin(datacenter::compare(&client, name, part)).await,
            };
            let Err(why) = &read else { return read };
            if why.is_too_large()
                || why.status().is_none_or(|status| status == StatusCode::SERVICE_UNAVAILABLE)
            {
                most.store(part.len().div_ceil(4), Relaxed);
            }
            if !why.is_too_large() || part.len() == 1 {
                return read;
            }
        }
    }

    async fn compare(&self, items: &[Item]) -> Result<Vec<Found>, TargetError> {
        let (mut found, most) = (Vec::new(), &AtomicUsize::new(items.len()));
        while self.compares() && found.len() < items.len() {
            let rest = &items[found.len()..];
            match self.target.clone().call(move |client| self.compare_some(client, rest, most)).await {
                // The permission to write is enough for a restore.
                Err(error) if is_forbidden(&error) && !self.is_dry_run => break,
                read => found.extend(read?),
            }
        }
        found.resize(items.len(), Found::Unknown);
        Ok(found)
    }

    /// Writes by one request, or by several if a proxy refuses it for its size.
    async fn write(&self, puts: &[Put]) -> Result<Vec<Verdict>, TargetError> {
        let (mut verdicts, mut most) = (Vec::new(), puts.len());
        while verdicts.len() < puts.len() {
            let part = &puts[verdicts.len()..puts.len().min(verdicts.len() + most)];
            let written = match &self.into {
                Namespace::Table(name) => Box::pin(table::write(&self.target, name, part)).await,
                Namespace::Datacenter(name) => Box::pin(datacenter::write(&self.target, name, part)).await,
            };
            match written {
                Err(TargetError::Refused(why))
                    if why.is_too_large() && why.status().is_none() && part.len() > 1 =>
                {
                    most = part.len() / 2;
                }
                written => verdicts.extend(written?),
            }
        }
        Ok(verdicts)
    }
}
