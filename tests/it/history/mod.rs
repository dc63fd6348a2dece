//! Histories of concurrent clients under faults, checked for linearizability (`tests/linearizability`).

mod across_restore;
mod client;
mod under_cuts;
mod under_faults;
