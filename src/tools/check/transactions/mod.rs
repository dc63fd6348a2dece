//! Clients that run transactions over HTTP, each at any node: appends to lists and inserts into ranges,
//! whose histories [`appends`](super::appends) judges, and transfers in a bank.

mod answers;
mod bank;
mod clients;
mod findings;
mod lists;
mod ranges;

pub use self::{
    bank::{Audit, BANK_TOTAL},
    clients::TransactionClients,
    findings::{Findings, Judgement},
};
pub use super::requests::TransactionWorkload;
