//! Tests a cluster from outside: concurrent clients, faults of local nodes, and a check that the clients'
//! history is linearizable, their transactions strictly serializable, and their watches and locks
//! correct. `quoring check`, `quoring demo`, the cluster tests and the simulation use it.
//!
//! `appends`, `history`, `search`, `shrink` and the judges of `watches` and `locks` are pure. [`Drill`] puts
//! the parts together.

pub mod appends;
mod clients;
mod drill;
mod gateway;
mod history;
mod ledger;
pub mod locks;
mod nemesis;
mod outage;
mod recorder;
mod report;
mod requests;
mod ruling;
mod search;
mod shrink;
mod streams;
#[cfg(test)]
mod tests;
mod timeline;
pub mod transactions;
pub mod watches;

pub(crate) use self::outage::check_outage;
pub use self::{
    clients::{Clients, MIN_OPERATION_INTERVAL, Workload},
    drill::Drill,
    gateway::Gateway,
    history::{Entry, Op, Origin, Outcome, Seen, Value},
    ledger::{Ledger, LedgerError},
    nemesis::{Fault, FaultKind, Nemesis},
    recorder::{Counts, Recorder, Verdict, Violation},
    report::{FullReport, Report},
    ruling::Ruling,
    timeline::timeline,
};
