//! A further run of a function first fetches what the last one has read, in one request.
//!
//! That request reads at one instant, so a function that only reads the same again needs no check, however
//! busy its keys are. What a run does not ask for becomes no condition of its commit.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::transaction::MAX_TXN_ITEMS;

use super::names::CellName;
use crate::{BatchOp, BatchReply, Client, Error, Transaction};

/// The most ranges and rows that a node accepts in a transaction.
pub(super) const MAX_FUNCTION_LISTS: usize = 100;

/// What was fetched for a run, and what the run has asked for.
#[derive(Debug, Default)]
pub(super) struct Source {
    cells: BTreeMap<CellName, Option<BatchReply>>,
    /// The reads of ranges and of rows.
    lists: Vec<(BatchOp, Option<BatchReply>)>,
    pub(super) asked_cells: BTreeSet<CellName>,
    asked_lists: Vec<BatchOp>,
    requests: usize,
    uses_fetched: bool,
}

impl Source {
    /// Returns the number of instants at which the run has read.
    pub(super) fn answers(&self) -> usize {
        self.requests + usize::from(self.uses_fetched)
    }

    /// Returns cells; `None` if they need a request.
    pub(super) fn cells(&mut self, cells: &[CellName]) -> Option<Vec<Option<BatchReply>>> {
        self.asked_cells.extend(cells.iter().cloned());
        self.count(cells.iter().map(|cell| self.cells.get(cell).cloned()).collect())
    }

    /// Does the same for the read of a range or a row.
    pub(super) fn list(&mut self, list: &BatchOp) -> Option<Vec<Option<BatchReply>>> {
        self.asked_lists.push(list.clone());
        self.count(self.lists.iter().find(|(known, _)| known == list).map(|(_, reply)| vec![reply.clone()]))
    }

    fn count<T>(&mut self, fetched: Option<T>) -> Option<T> {
        self.uses_fetched |= fetched.is_some();
        self.requests += usize::from(fetched.is_none());
        fetched
    }

    /// Returns the source of the next run.
    pub(super) async fn fetch_again(self, client: &Client, had_writes: bool) -> Result<Self, Error> {
        let Self { mut cells, mut lists, mut asked_cells, mut asked_lists, requests, .. } = self;
        if requests < 2 && cells.is_empty() && lists.is_empty() {
            return Ok(Self::default());
        }
        // A reader that follows changing names may come back to those of earlier runs.
        cells.retain(|cell, _| !asked_cells.contains(cell));
        lists.retain(|(list, _)| !asked_lists.contains(list));
        let all_lists = lists.len() + asked_lists.len();
        if !had_writes
            && all_lists <= MAX_FUNCTION_LISTS
            && all_lists + cells.len() + asked_cells.len() <= MAX_TXN_ITEMS
        {
            asked_cells.extend(cells.into_keys());
            asked_lists.extend(lists.into_iter().map(|(list, _)| list));
        }
        let request = {
            let gets = asked_cells.iter().map(|cell| BatchOp::get(cell.key()));
            gets.chain(asked_lists.iter().cloned()).fold(Transaction::new(), Transaction::then)
        };
        let mut replies = match client.transact(&request).await {
            Ok(replies) => replies.into_iter(),
            Err(error) if error.is_passing() => return Err(error),
            // The values may be too large for one request.
            Err(_) => return Ok(Self::default()),
        };
        let cells = asked_cells.into_iter().zip(&mut replies).collect();
        Ok(Self { cells, lists: asked_lists.into_iter().zip(replies).collect(), ..Self::default() })
    }
}
