//! Histories of concurrent clients under faults, most of them judged by `src/tools/check`.

mod across_restore;
mod bookings;
mod command;
mod observers;
mod transactions;
mod under_cuts;
mod under_faults;
