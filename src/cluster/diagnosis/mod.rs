//! Finds out what is wrong with the cluster (docs/operations/monitoring.md, "Findings").
//!
//! A node asks every node of its map for a report (`survey`), and one pure function turns the answers and the
//! silences into findings (`judge`). No Raft group takes part, so a single survivor can do that, and nothing
//! runs until somebody asks or a request fails. `quoring status`, `/cluster`, the console and the details of
//! errors all show this one result.
//!
//! A remedy has each command in backticks, whole, and last in its clause. The command line adds the user's
//! connection options (`cli::hints`).
//!
//! Not here: what a node says about itself (`node::monitoring`).

pub(crate) mod causes;
pub(crate) mod fitness;
mod groups;
pub(crate) mod history;
mod judge;
pub(crate) mod kinds;
mod latest;
mod nodes;
pub(crate) mod round_trips;
pub(crate) mod survey;
#[cfg(test)]
mod tests;
mod tokens;
pub(crate) mod words;
pub(crate) mod zones;
