//! The operations of an operator's plan: what they would do, and how they are committed together
//! (docs/internals/decisions/0029-plans-are-stateless.md).
//!
//! A forecast has no rules of its own for what is allowed or where replicas go. It runs the checks of the
//! single operations, the state machine and the planner ([`super::plan`]) on a copy of the state.

pub mod batch;
pub mod forecast;
mod model;
pub mod preview;
mod risks;
pub mod rules;
#[cfg(test)]
mod tests;
