//! Compares what watchers saw with what was acknowledged. [`find_anomalies`] and its types are pure.

mod facts;
mod history;
mod judge;
#[cfg(test)]
mod tests;

pub use self::{
    history::{Anomaly, Cell, Change, ChangeKind, Data, History, Item, Rule, Start, Watcher, Write},
    judge::find_anomalies,
};
