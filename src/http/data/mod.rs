//! The operations on data: cells, rows, lists, batches and messages.

pub(super) mod batch;
pub(super) mod batch_ops;
pub(super) mod cell_json;
pub(super) mod cells;
pub(super) mod lists;
pub(super) mod message;
mod not_found;
pub(super) mod rows;
pub(super) mod scan;
