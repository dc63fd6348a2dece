//! What the requests of keyspaces count for in their [turns](super::turns).

use std::{sync::LazyLock, thread::available_parallelism, time::Duration};

use quoring_core::shard::{
    etcd::Question,
    request::{Tenant, Work},
};

use super::turns::{Claim, LONE_WINDOW, Lane, REQUEST_COST};
use crate::cluster::rpc::shard::Consistency;

/// The cost of each further key of a write.
const KEY_COST: Duration = Duration::from_micros(40);
/// The cost of each byte of a write.
const BYTE_COST: Duration = Duration::from_nanos(16);

/// Returns the claim of a write with this many bytes.
pub(super) fn of_write(tenant: &Tenant, bytes: usize) -> Claim {
    let lane = match tenant.work {
        Work::Bounded => Lane::Write,
        Work::Unbounded => Lane::RangeWrite,
        Work::Renewal => Lane::Renewal,
        Work::Ending => Lane::Ending,
    };
    let cost = REQUEST_COST + KEY_COST * tenant.keys.saturating_sub(1) + BYTE_COST * bytes as u32;
    Claim { lane, cost, ranges: tenant.ranges }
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
