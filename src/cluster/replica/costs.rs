//! What the requests of keyspaces count for in their [turns](super::turns).

use std::{sync::LazyLock, thread::available_parallelism, time::Duration};

use bytes::Bytes;
use quoring_core::{
    additions::{AddedProposal, AnyProposal, Extended::Added},
    shard::etcd::{Change, Op, Question, Range, Txn},
};
use xxhash_rust::xxh3::xxh3_64;

use super::turns::{Claim, LONE_WINDOW, Lane, REQUEST_COST};
use crate::cluster::rpc::shard::Consistency;

/// The cost of each further key of a write.
const KEY_COST: Duration = Duration::from_micros(40);
/// The cost of each byte of a write.
const BYTE_COST: Duration = Duration::from_nanos(16);
/// How the encoded reply of a keyspace begins.
const ETCD_REPLY: [u8; 2] = [127, 2];

/// Returns the keyspace of an encoded proposal, and its claim.
pub(super) fn of_write(command: &[u8]) -> Option<(String, Claim)> {
    let proposal = postcard::from_bytes::<AnyProposal<&str, &[u8]>>(command).ok()?;
    let Added(AddedProposal::Etcd(write) | AddedProposal::WideEtcd(write)) = proposal else { return None };
    let (lane, keys, ranges) = match &write.change {
        Change::Txn(txn) if txn.is_wide() => (Lane::RangeWrite, keys_of(txn), ranges_of(txn)),
        Change::Txn(txn) => (Lane::Write, keys_of(txn), 0),
        Change::Grant { .. } | Change::Compact(_) | Change::Age => (Lane::Write, 1, 0),
        Change::Renew(_) => (Lane::Renewal, 1, 0),
        Change::Revoke(_) | Change::Expire(_) => (Lane::Ending, 1, 0),
        _ => (Lane::RangeWrite, 1, 0),
    };
    let cost = REQUEST_COST + KEY_COST * keys.saturating_sub(1) + BYTE_COST * command.len() as u32;
    Some((write.keyspace, Claim { lane, cost, ranges }))
}

fn ranges_of(txn: &Txn) -> u64 {
    let of_op = |op: &Op| match op {
        Op::Range(Range { span, .. }) | Op::Delete { span, .. } => xxh3_64(&span.end),
        Op::Txn(inner) => ranges_of(inner),
        _ => 0,
    };
    let compared = txn.compare.iter().map(|(span, ..)| xxh3_64(&span.end));
    txn.success.iter().chain(&txn.failure).map(of_op).chain(compared).fold(0, u64::wrapping_add)
}

/// Counts the keys of a transaction's longest path.
fn keys_of(txn: &Txn) -> u32 {
    let of_op = |op: &Op| if let Op::Txn(inner) = op { keys_of(inner) } else { 1 };
    let of_branch = |ops: &[Op]| ops.iter().map(of_op).sum::<u32>();
    of_branch(&txn.success).max(of_branch(&txn.failure)).max(txn.compare.len() as u32)
}

pub(super) fn of_read(consistency: Consistency) -> Claim {
    let lane = if consistency == Consistency::Stale { Lane::LocalRead } else { Lane::Read };
    Claim { cost: REQUEST_COST / 2, ..Claim::of(lane) }
}

/// Returns the turn in which a read finds out whether it is long; `None` if the question bounds its work.
pub(super) fn of_attempt(question: &Question) -> Option<Claim> {
    let may_be_long = match question {
        Question::Txn(txn) => txn.is_wide(),
        question => matches!(question, Question::Leases | Question::Lease { wants_keys: true, .. }),
    };
    may_be_long.then_some(Claim { cost: LONE_WINDOW, ..Claim::of(Lane::Attempt) })
}

/// Returns the turn of a long read. A lone tenant scans on all CPUs.
pub(super) fn of_scan() -> Claim {
    static CPUS: LazyLock<usize> = LazyLock::new(|| available_parallelism().map_or(2, usize::from).max(2));
    Claim { cost: LONE_WINDOW / *CPUS as u32, ..Claim::of(Lane::Scan) }
}

/// Returns the bytes by which the state machine tells its own node the work of a write. They follow the
/// reply.
pub(super) fn trailer(work_us: Option<u64>) -> (bool, [u8; 8]) {
    (work_us.is_some(), work_us.unwrap_or(0).to_be_bytes())
}

/// Takes those bytes off a reply.
pub(super) fn take_work(reply: &mut Bytes) -> Option<Duration> {
    let (rest, &[is_known, ref work_us @ ..]) = reply.strip_prefix(&ETCD_REPLY)?.split_last_chunk::<9>()?;
    let work = (is_known == 1).then(|| Duration::from_micros(u64::from_be_bytes(*work_us)));
    reply.truncate(ETCD_REPLY.len() + rest.len());
    work
}
