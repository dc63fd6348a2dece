//! Histories of concurrent clients under faults, judged by `src/tools/check`.

mod across_restore;
mod observers;
mod transactions;
mod under_cuts;
mod under_faults;
