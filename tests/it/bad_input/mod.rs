//! Invalid input is reported in one clear line, or problem, and nothing is half-started.

mod bootstrap;
mod certificates;
mod config;
pub(crate) mod membership;
mod requests;
mod startup;
mod store;
