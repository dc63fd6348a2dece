//! Histories of concurrent clients under faults, checked for linearizability (`src/check`).

mod across_restore;
mod under_cuts;
mod under_faults;
