//! Clients that run transactions over HTTP, each at any node: appends to lists, whose history
//! [`appends`](super::appends) judges, and transfers in a bank.

mod answers;
mod bank;
mod clients;
mod findings;
mod lists;
mod requests;

pub(super) use self::requests::{Exchange, Manner, Sender, explain, is_unoffered, status, transaction};
pub use self::{
    bank::{Audit, BANK_TOTAL},
    clients::TransactionClients,
    findings::{Findings, Judgement},
    requests::TransactionWorkload,
};
