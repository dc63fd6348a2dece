//! Judges whether a history of transactions over several keys is strictly serializable. It is pure.
//!
//! Each key holds a list, and each write appends an element that is unique to it. A read therefore shows in
//! which order the writes before it took effect, and no search for an order is needed: the history is right
//! if the reads agree, and the dependencies between its transactions have no cycle. The method is that of
//! Elle (Kingsbury and Alvaro, 2020).

mod anomaly;
mod cycles;
mod graph;
mod history;
mod orders;
#[cfg(test)]
mod tests;

pub use self::{
    anomaly::{Anomaly, Kind},
    history::{Element, Ending, Transaction, parse, text},
};
use self::{graph::Dependencies, orders::Orders};

/// Returns at most one anomaly of each kind, the plainest first, and none if the history is strictly
/// serializable.
///
/// An append is missed only if its key is read later, so a history should end with a read of every key.
pub fn find_anomalies(history: &[Transaction]) -> Vec<Anomaly> {
    let (orders, mut found) = Orders::infer(history);
    let mut graph = Dependencies::new(history, &orders);
    let mut cycles = cycles::find(history, &graph);
    // Real time would offer shortcuts that hide what kind of cycle the data have by themselves.
    if cycles.is_empty() {
        graph.add_real_time(history, &orders);
        cycles = cycles::find(history, &graph);
    }
    found.append(&mut cycles);
    found.sort_by_key(|anomaly| (anomaly.kind, anomaly.transactions.len()));
    found.dedup_by_key(|anomaly| anomaly.kind);
    found
}

/// Judges a history. Returns a summary, or what is wrong.
pub fn verify(history: &[Transaction]) -> Result<String, String> {
    let anomalies = find_anomalies(history);
    if !anomalies.is_empty() {
        return Err(anomalies.iter().map(Anomaly::to_string).collect::<Vec<_>>().join("\n\n"));
    }
    let [ok, unknown, failed] = [Ending::Ok, Ending::Unknown, Ending::Failed]
        .map(|ending| history.iter().filter(|transaction| transaction.ending == ending).count());
    Ok(format!("{ok} transactions, {unknown} unknown, {failed} failed"))
}
