//! Writers whose data shows whether it is that of one instant. Each runs numbered transactions, one after the
//! other, and its rows are a function of the last number. Most rows are written once and deleted once, so a
//! change that a backup misses stays wrong.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoring_api::command::{Action, Condition, Value, Write};
use quoring_core::shard::{cell, keys};
use rand::rngs::StdRng;
use tokio::sync::oneshot::{Receiver, error::TryRecvError};

use crate::{
    clients::TABLE,
    requests::{COLUMN, spawn_on},
    scenario::violation,
    transactions::requests::{op, transact},
    world::{Failure, World},
};

pub(super) const WRITERS: usize = 3;

/// Every other row is deleted this many transactions after its own.
const LIFETIME: u64 = 41;

/// The last transaction of each writer.
pub(super) type Counts = [u64; WRITERS];

fn put(row: String, number: u64, condition: Condition) -> Write {
    let value = Value { bytes: number.to_string().into(), content_type: None, ttl_ms: None };
    let mut put = op(TABLE, Action::Put { column: COLUMN.into(), value });
    put.condition = condition;
    Write { row, ops: vec![put] }
}

fn deleted_by(number: u64) -> Option<u64> {
    number.checked_sub(LIFETIME).filter(|earlier| *earlier > 0 && earlier % 2 == 0)
}

/// A repeat that arrives late finds another count, and changes nothing.
fn writes(writer: usize, number: u64) -> Vec<Write> {
    let first = if number == 1 { Condition::Absent } else { Condition::Always };
    let mut count = put(format!("{writer}-count"), number, first);
    if number > 1 {
        let value = Some((number - 1).to_string().into());
        count.ops.insert(0, op(TABLE, Action::Check { column: COLUMN.into(), value }));
    }
    let delete = deleted_by(number).map(|earlier| Write {
        row: format!("{writer}-{earlier}"),
        ops: vec![op(TABLE, Action::Delete { column: COLUMN.into() })],
    });
    [count, put(format!("{writer}-{number}"), number, Condition::Always)].into_iter().chain(delete).collect()
}

/// Returns the counts of some cells, and fails unless the cells are all that those counts give.
pub(super) fn judge(what: &str, cells: &[(Bytes, Bytes)]) -> Result<Counts, Failure> {
    let row = |pair: &(Bytes, Bytes)| {
        let number: u64 = str::from_utf8(cell::read(&pair.1).unwrap().1).unwrap().parse().unwrap();
        (keys::read_cell(&pair.0).unwrap().row.into_owned(), number)
    };
    let found: BTreeMap<String, u64> = cells.iter().map(row).collect();
    let counts: Counts =
        std::array::from_fn(|writer| found.get(&format!("{writer}-count")).copied().unwrap_or(0));
    let mut expected = BTreeMap::new();
    for (writer, &count) in counts.iter().enumerate() {
        for number in 1..=count {
            expected.extend([(format!("{writer}-count"), number), (format!("{writer}-{number}"), number)]);
            deleted_by(number).map(|earlier| expected.remove(&format!("{writer}-{earlier}")));
        }
    }
    let wrong: Vec<_> =
        expected.keys().chain(found.keys()).filter(|row| expected.get(*row) != found.get(*row)).collect();
    if wrong.is_empty() {
        Ok(counts)
    } else {
        Err(violation(format!("{what} is no instant: at {counts:?}, {wrong:?} differ")))
    }
}

pub(super) struct Writers {
    rng: StdRng,
    /// The transactions that were acknowledged.
    pub(super) done: Counts,
    pending: [Option<Receiver<bool>>; WRITERS],
}

impl Writers {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: crate::rng(seed, "writers", 0), done: Counts::default(), pending: Default::default() }
    }

    pub(super) fn step(&mut self, world: &World) {
        for writer in 0..WRITERS {
            match self.pending[writer].as_mut().map(Receiver::try_recv) {
                Some(Err(TryRecvError::Empty)) => continue,
                // A transaction that its condition rejects was applied by an earlier attempt.
                Some(Ok(true)) => self.done[writer] += 1,
                _ => {}
            }
            let writes = writes(writer, self.done[writer] + 1);
            let at = world.any_up(&mut self.rng).filter(|_| world.now.is_multiple_of(10));
            self.pending[writer] = at.map(|at| {
                spawn_on(world, at, |node, deadline| async move {
                    transact(node.router(), writes, None, deadline).await.is_ok()
                })
            });
        }
    }
}
