//! The comparison of replicas: what the coordinator group records of it, and what an operator sees.

pub mod report;
pub mod runs;
#[cfg(test)]
mod tests;
