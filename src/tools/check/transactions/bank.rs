//! A bank whose transfers must never change its total, or overdraw an account.

use std::{
    fmt,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use quoring_client as client;
use serde::Serialize;
use serde_json::json;

use crate::tools::check::requests::{Manner, Sender, status, transaction};

/// Few accounts, so that transfers contend for them.
const ACCOUNTS: usize = 8;

/// The first balance of each account. A transfer moves up to as much, so that many are refused.
const OPENING_BALANCE: i64 = 100;

/// The sum of all balances, at every moment.
pub const BANK_TOTAL: i64 = ACCOUNTS as i64 * OPENING_BALANCE;

/// What one transaction has read in all accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Audit {
    /// The moment before it was sent.
    pub called: u64,
    /// The moment after its answer.
    pub returned: u64,
    /// The balances; `None` for an account that is missing or holds no number.
    pub balances: Vec<Option<i64>>,
}

impl Audit {
    fn is_right(&self) -> bool {
        let add = |sum: i64, balance: &Option<i64>| sum.checked_add(balance.filter(|balance| *balance >= 0)?);
        self.balances.iter().try_fold(0, add) == Some(BANK_TOTAL)
    }
}

impl fmt::Display for Audit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show =
            |balance: &Option<i64>| balance.map_or_else(|| "none".into(), |balance| balance.to_string());
        let balances = self.balances.iter().map(show).collect::<Vec<_>>().join(" ");
        writeln!(f, "wrong balances:\n  {}..{}: {balances}", self.called, self.returned)?;
        write!(f, "They must add up to {BANK_TOTAL}, and none may be negative.")
    }
}

/// What the clients know about the bank.
#[derive(Debug, Default)]
pub(super) struct Bank {
    /// The number of acknowledged transfers.
    pub transfers: AtomicU64,
    /// The number of answered audits.
    pub audits: AtomicU64,
    /// The first audit that was wrong.
    pub wrong: OnceLock<Audit>,
}

/// Returns the names of the accounts.
pub(super) fn accounts() -> impl Iterator<Item = String> {
    (0..ACCOUNTS).map(account)
}

fn account(number: usize) -> String {
    format!("account-{number}")
}

impl Bank {
    /// Opens all accounts, unless that has happened.
    pub(super) async fn open(&self, sender: &Sender) -> Result<(), client::Error> {
        let workload = &sender.workload;
        let put = json!({"op": "put", "value": OPENING_BALANCE.to_string()});
        let puts: Vec<_> = accounts().map(|name| workload.write(&name, put.clone())).collect();
        let request = transaction(&[workload.item(&account(0), json!({"exists": false}))], &puts);
        match sender.send(request, Manner::Unkeyed, &[412]).await.answer {
            Err(error) if status(&error) != 412 => Err(error),
            _ => Ok(()),
        }
    }

    /// Moves a random amount between two random accounts, if the first has that much.
    pub(super) async fn transfer(&self, sender: &Sender, manner: Manner) {
        let from = rand::random_range(0..ACCOUNTS);
        let to = (from + rand::random_range(1..ACCOUNTS)) % ACCOUNTS;
        let amount = rand::random_range(1..=OPENING_BALANCE);
        let mut adds = [
            sender.workload.write(&account(from), json!({"op": "add", "by": -amount, "min": 0})),
            sender.workload.write(&account(to), json!({"op": "add", "by": amount})),
        ];
        // A refused debit must also undo a credit before it.
        adds.rotate_left(rand::random_range(0..2));
        if sender.send(transaction(&[], &adds), manner, &[409]).await.answer.is_ok() {
            self.transfers.fetch_add(1, Relaxed);
        }
    }

    /// Reads all accounts in one transaction.
    pub(super) async fn audit(&self, sender: &Sender) -> Result<(), client::Error> {
        let gets: Vec<_> = accounts().map(|name| sender.workload.item(&name, json!({"op": "get"}))).collect();
        let exchange = sender.send(transaction(&[], &gets), Manner::Read, &[]).await;
        let Some(results) = sender.results(&exchange.answer?, ACCOUNTS) else { return Ok(()) };
        let balances = results.iter().map(|result| result.text().parse().ok()).collect();
        let audit = Audit { called: exchange.called, returned: exchange.returned, balances };
        self.audits.fetch_add(1, Relaxed);
        if !audit.is_right() {
            self.wrong.get_or_init(|| audit);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_audit_needs_the_total_in_sound_accounts() {
        let is_right =
            |balances: &[_]| Audit { called: 0, returned: 1, balances: balances.into() }.is_right();
        assert!(is_right(&[Some(BANK_TOTAL - 1), Some(1), Some(0)]));
        assert!(!is_right(&[Some(BANK_TOTAL), Some(1)]));
        assert!(!is_right(&[Some(BANK_TOTAL + 1), Some(-1)]));
        assert!(!is_right(&[Some(BANK_TOTAL), None]));
        assert!(!is_right(&[Some(i64::MAX), Some(i64::MAX)]));
    }
}
