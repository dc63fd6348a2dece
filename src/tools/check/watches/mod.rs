//! Compares what watchers saw with what was acknowledged. [`find_anomalies`] and its types are pure, and
//! [`WatchClients`] record a history over HTTP.

mod clients;
mod facts;
mod follower;
mod history;
mod judge;
#[cfg(test)]
mod tests;
mod writers;

pub use self::{
    clients::{Findings, WatchClients},
    history::{Anomaly, Cell, Change, ChangeKind, Data, History, Item, Rule, Start, Watcher, Write},
    judge::find_anomalies,
};
