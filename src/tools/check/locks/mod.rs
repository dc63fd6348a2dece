//! Jepsen's test of locks: a holder reads a value, may pause beyond its lease, and writes the next value in a
//! transaction that its lock fences. [`find_anomalies`] and its types are pure, and [`LockClients`] record a
//! history over HTTP.

mod clients;
mod holders;
mod judge;

pub use self::{
    clients::{Findings, LockClients},
    judge::{Anomaly, Grant, History, LastRead, Rule, Update, find_anomalies},
};
