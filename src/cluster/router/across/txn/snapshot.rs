//! Transactions that only read. They lock nothing, unless their own cells keep changing.
//!
//! One query reads a shard's part at a moment at which nothing in it is locked. Several shards then
//! [confirm](reads) their parts.
//!
//! Shards without journals are read twice instead, and must give equal fingerprints. There, a range or an
//! absent cell counts as unchanged only if its shard has taken no version.

use futures_util::future::join_all;
use quoring_api::{
    command::{QueryResult, WriteResult},
    error::Error,
    transaction::{Evaluated, Others, Size, Step, TxnId},
};
use quoring_core::{
    shard::request::{self, Query},
    shard::{
        ranges::{Extension, Found, MAX_UNPREVIEWED_BYTES},
        reads::{self, Answer, Confirm, Ticket},
        txn::{is_applied, is_failed_condition},
    },
};
use tokio::time::Instant;

use super::participants::{ExtendedDecision, Part, Participants, Rows};
use crate::cluster::{
    router::{Target, across::MAX_PARALLEL_SHARDS},
    rpc::shard::Covered,
};

/// The rounds of reads after which a transaction locks its cells instead.
const SNAPSHOT_ROUNDS: usize = 3;

/// What a shard gives with its part, to show later that the part has not changed.
#[derive(PartialEq, Eq)]
enum Proof {
    Ticket(Ticket),
    Fingerprint(u128),
}

/// Why a read has no result.
pub(super) enum Miss {
    /// Its cells were too busy, or have other shards by now.
    Busy,
    /// Its values may be large, and the caller has reserved no memory for them.
    NeedsMemory,
    Failed(Error),
}

impl From<Error> for Miss {
    fn from(error: Error) -> Self {
        if matches!(error, Error::WrongShard { .. }) { Self::Busy } else { Self::Failed(error) }
    }
}

struct Reader<'a, S> {
    shards: &'a S,
    rows: &'a Rows,
    parts: Vec<Part>,
    has_journals: bool,
    has_memory: bool,
    deadline: Instant,
}

/// Reads the rows and ranges at one instant.
pub(super) async fn read(
    shards: &impl Participants,
    rows: &Rows,
    has_memory: bool,
    deadline: Instant,
) -> Result<ExtendedDecision, Miss> {
    let (mut parts, has_journals) = (rows.divide(shards)?, shards.has_journals());
    parts.retain(Part::is_used);
    if !has_journals && !has_memory {
        return Err(Miss::NeedsMemory);
    }
    let (reader, mut previous) = (Reader { shards, rows, parts, has_journals, has_memory, deadline }, None);
    for round in 0..SNAPSHOT_ROUNDS {
        let (decision, proofs) = match reader.read_all(round == 0).await {
            Err(Miss::Busy) => continue,
            read => read?,
        };
        // A failed condition was false at some instant, whatever the other rows were then.
        let is_decided = reader.parts.len() <= 1
            || decision.rows.results.iter().any(is_failed_condition)
            || match decision.found {
                Found::Failed(index) => rows.ranges[index as usize].is_exact(),
                ref found => !found.is_accepted(),
            };
        if is_decided
            || if has_journals {
                reader.confirm_all(&proofs).await?
            } else {
                previous.as_ref() == Some(&proofs)
            }
        {
            return Ok(decision);
        }
        // After two whole reads, a third one would seldom help.
        if previous.replace(proofs).is_some() && (has_journals || !rows.ranges.is_empty()) {
            break;
        }
    }
    Err(if has_memory || previous.is_some() { Miss::Busy } else { Miss::NeedsMemory })
}

impl<S: Participants> Reader<'_, S> {
    async fn read_all(&self, is_first: bool) -> Result<(ExtendedDecision, Vec<Proof>), Miss> {
        let (mut results, mut proofs, mut size) = (Vec::new(), Vec::new(), Size::default());
        let (mut covered, mut found, mut is_busy) = (Vec::new(), Found::default(), false);
        for parts in self.parts.chunks(MAX_PARALLEL_SHARDS) {
            for reply in join_all(parts.iter().map(|part| self.read(part, is_first))).await {
                // A read that needs a shard that is down must not go on to lock the others.
                if let Err(Miss::Busy) = reply {
                    is_busy = true;
                    continue;
                }
                let (mut evaluated, of_ranges, proof, of_shard) = reply?;
                found.add(of_ranges, &self.rows.ranges, self.rows.is_previewed);
                size = size.plus(evaluated.size);
                if size.is_too_large() {
                    let applied = evaluated.results.iter_mut().filter(|result| is_applied(result));
                    applied.for_each(|result| *result = WriteResult::TooLarge);
                }
                results.extend(evaluated.results);
                proofs.push(proof);
                covered.extend(of_shard);
            }
        }
        if is_busy {
            return Err(Miss::Busy);
        }
        Ok((ExtendedDecision::new(results, covered, found.judge(&self.rows.ranges)), proofs))
    }

    async fn read(
        &self,
        part: &Part,
        is_first: bool,
    ) -> Result<(Evaluated, Found, Proof, Option<Covered>), Miss> {
        let (result, covered) = self.ask(part).await?;
        let (rows, found) = match result {
            request::Answer::Read(answer) => {
                return match *answer {
                    Answer::Read(rows, found, ticket) => Ok((rows, found, Proof::Ticket(ticket), covered)),
                    Answer::Large => Err(Miss::NeedsMemory),
                    Answer::Locked => {
                        if is_first && part.arc.is_some() {
                            Box::pin(self.begin_indexes(part)).await;
                        }
                        Err(Miss::Busy)
                    }
                };
            }
            request::Answer::Plain(QueryResult::Snapshot(Some(rows))) => (rows, Found::default()),
            request::Answer::Snapshot(Some(read)) => *read,
            _ => return Err(Miss::Busy),
        };
        Ok((rows.evaluated, found, Proof::Fingerprint(rows.fingerprint), covered))
    }

    async fn ask(&self, part: &Part) -> Result<(request::Answer, Option<Covered>), Error> {
        let Self { shards, rows, deadline, .. } = *self;
        let (target, writes) =
            (Target::Shard(part.group, part.key_range), rows.writes[part.rows.clone()].to_vec());
        let query = if self.has_journals {
            let share = MAX_UNPREVIEWED_BYTES * writes.len() / rows.writes.len().max(1);
            let max_bytes = if self.has_memory { u64::MAX } else { share as u64 };
            let (extension, needs_ticket) = (rows.extension(part), self.parts.len() > 1);
            Query::Read(reads::Read { writes, extension, max_bytes, needs_ticket }.into())
        } else {
            Query::Snapshot { writes, extension: part.arc.map(|_| rows.extension(part).into()) }
        };
        shards.send_read(target, query, deadline).await
    }

    /// Until a step has had an arc, a shard takes every intent for one in the range. This step locks nothing.
    async fn begin_indexes(&self, part: &Part) {
        let (id, mut extension) =
            (TxnId { home: self.rows.position_in(part), stamp: 0, nonce: 0 }, Extension::default());
        extension.arc = part.arc;
        let step = Step::Commit { id, writes: Vec::new(), others: Others::default(), idempotency_key: None };
        // The next read reports a shard that is down.
        let _ = self.shards.send_step(step, extension, self.deadline).await;
    }

    async fn confirm_all(&self, proofs: &[Proof]) -> Result<bool, Error> {
        for (parts, proofs) in self.parts.chunks(MAX_PARALLEL_SHARDS).zip(proofs.chunks(MAX_PARALLEL_SHARDS))
        {
            for reply in
                join_all(parts.iter().zip(proofs).map(|(part, proof)| self.confirm(part, proof))).await
            {
                if !reply? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    async fn confirm(&self, part: &Part, proof: &Proof) -> Result<bool, Error> {
        let Proof::Ticket(ticket) = proof else { return Ok(false) };
        let ranges = part.arc.map(|_| self.rows.ranges.clone()).unwrap_or_default();
        let query =
            Query::Confirm(Confirm::new(*ticket, &self.rows.writes[part.rows.clone()], ranges).into());
        let (result, _) =
            self.shards.send_read(Target::Shard(part.group, part.key_range), query, self.deadline).await?;
        Ok(matches!(result, request::Answer::Confirmed(true)))
    }
}
