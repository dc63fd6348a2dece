//! What the accounts must hold after a run of transfers or increments, by the responses that the sessions
//! received. A rate counts only if the servers really did what they acknowledged.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use quoring_api::error::Outcome;

use super::{
    data::FIRST_ACCOUNT,
    driver::Driver,
    stats::{Failure, Success},
    workload::Mix,
};

/// The balance with which the accounts of transfers begin. No run is long enough to empty one.
const OPENING_BALANCE: i64 = 1_000_000_000;

/// The accounts that one request reads. etcd allows 128 operations in a transaction.
const ACCOUNTS_PER_READ: usize = 100;

/// The expected balances.
#[derive(Debug)]
pub(super) struct Ledger {
    balances: Vec<AtomicI64>,
    /// Operations with an unknown outcome. Each may have changed a balance by 1.
    unknown: AtomicU64,
    /// Whether the total stays the same, whatever the outcomes are.
    keeps_total: bool,
}

impl Ledger {
    /// Creates the ledger of a mix, which is empty if the mix changes no accounts.
    pub(super) fn new(mix: &Mix) -> Self {
        let keeps_total = mix.transfer > 0 || mix.transfer_function > 0;
        let opening = || AtomicI64::new(if keeps_total { OPENING_BALANCE } else { 0 });
        let balances = std::iter::repeat_with(opening).take(mix.accounts().unwrap_or(0)).collect();
        Self { balances, unknown: AtomicU64::new(0), keeps_total }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.balances.is_empty()
    }

    fn expected(&self) -> impl Iterator<Item = i64> {
        self.balances.iter().map(|balance| balance.load(Ordering::Relaxed))
    }

    /// Writes the opening balances.
    pub(super) async fn open(&self, driver: &mut Driver) -> Result<(), String> {
        let balances: Vec<_> = self.expected().map(|balance| balance.to_string()).collect();
        let written = driver.batch((FIRST_ACCOUNT..).zip(balances.iter().map(String::as_str))).await;
        written.map_err(|failure| format!("cannot open the accounts: {failure}"))?;
        Ok(())
    }

    /// Notes the result of adding amounts to accounts.
    pub(super) fn note(&self, changes: &[(u64, i64)], result: &Result<Success, Failure>) {
        match result {
            Ok(_) => {
                for (account, amount) in changes {
                    self.balances[*account as usize].fetch_add(*amount, Ordering::Relaxed);
                }
            }
            Err(failure) => {
                self.unknown.fetch_add(u64::from(failure.outcome == Outcome::Unknown), Ordering::Relaxed);
            }
        }
    }

    /// Reads the balances and returns their total, or says what is wrong with them.
    pub(super) async fn audit(&self, driver: &mut Driver) -> Result<i64, String> {
        let keys: Vec<_> = (FIRST_ACCOUNT..).take(self.balances.len()).collect();
        let mut found = Vec::new();
        for keys in keys.chunks(ACCOUNTS_PER_READ) {
            let read = driver.balances(keys).await;
            found.extend(read.map_err(|failure| format!("cannot read the balances: {failure}"))?);
        }
        self.compare(&found)
    }

    fn compare(&self, found: &[i64]) -> Result<i64, String> {
        let unknown = self.unknown.load(Ordering::Relaxed);
        for (account, (found, expected)) in found.iter().zip(self.expected()).enumerate() {
            // A counter only rises, so unknown outcomes cannot explain a deficit.
            if found.abs_diff(expected) > unknown || (!self.keeps_total && *found < expected) {
                return Err(format!(
                    "account {account} holds {found}, but the responses add up to {expected}, with \
                     {unknown} unknown outcomes"
                ));
            }
        }
        let (total, expected): (i64, i64) = (found.iter().sum(), self.expected().sum());
        if self.keeps_total && total != expected {
            return Err(format!("the accounts hold {total} in total, but began with {expected}"));
        }
        Ok(total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tools::bench::stats::Cause;

    fn failed(outcome: Outcome) -> Result<Success, Failure> {
        Err(Failure { cause: Cause::Broken, outcome, detail: String::new() })
    }

    #[test]
    fn a_counter_holds_what_was_acknowledged_and_perhaps_what_is_unknown() {
        let ledger = Ledger::new(&Mix { increment: 1, ..Mix::default() });
        for result in [Ok(Success::default()), failed(Outcome::None), failed(Outcome::Unknown)] {
            ledger.note(&[(0, 1)], &result);
        }
        assert_eq!([0, 1, 2, 3].map(|count| ledger.compare(&[count]).ok()), [None, Some(1), Some(2), None]);
    }

    #[test]
    fn a_lost_transfer_and_half_of_one_are_found() {
        let ledger = Ledger::new(&Mix { transfer: 1, ..Mix::default() });
        let compare = |first: i64, second: i64| {
            let mut found = [OPENING_BALANCE; 10];
            found[0] += first;
            found[1] += second;
            ledger.compare(&found)
        };
        ledger.note(&[(0, -1), (1, 1)], &Ok(Success::default()));
        assert_eq!(compare(-1, 1), Ok(10 * OPENING_BALANCE));
        assert!(compare(0, 0).unwrap_err().starts_with("account 0 holds"));
        ledger.note(&[(0, -1), (1, 1)], &failed(Outcome::Unknown));
        assert_eq!(compare(-2, 2), Ok(10 * OPENING_BALANCE));
        assert!(compare(-2, 1).unwrap_err().contains("in total"));
    }
}
