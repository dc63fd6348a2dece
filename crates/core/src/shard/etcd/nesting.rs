//! Bounds the recursion of the decoder, so that no message, log entry or upload can overflow its stack.

use std::cell::Cell;

use serde::{Deserialize, Deserializer, de::Error as _};

/// The most levels of a transaction, or of its outcome, that are decoded. No gateway of any release passes on
/// as many, so every entry in a log stays readable.
const MAX_DECODED_TXN_LEVELS: usize = 64;

thread_local! {
    /// serde's derived code passes no state down. This is zero between two values, so the result of decoding
    /// depends only on the bytes.
    static LEVELS: Cell<usize> = const { Cell::new(0) };
}

/// Decodes a value one level further down.
pub(super) fn nested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    let above = LEVELS.get();
    if above == MAX_DECODED_TXN_LEVELS {
        return Err(D::Error::custom("a transaction is nested too deeply"));
    }
    LEVELS.set(above + 1);
    let value = T::deserialize(deserializer);
    LEVELS.set(above);
    value
}

#[cfg(test)]
mod tests {
    use super::{
        super::{answer::TxnOutcome, request::Txn},
        MAX_DECODED_TXN_LEVELS,
    };

    #[test]
    fn deep_transactions_and_outcomes_are_refused() {
        for levels in [1_000_000, MAX_DECODED_TXN_LEVELS + 1, MAX_DECODED_TXN_LEVELS] {
            let fits = levels == MAX_DECODED_TXN_LEVELS;
            let txn = [[0, 0, 1, 3].repeat(levels), vec![0; 3]].concat();
            assert_eq!(postcard::from_bytes::<Txn>(&txn).is_ok(), fits, "{levels}");
            let outcome = [[1, 1, 0, 3].repeat(levels), vec![0; 2]].concat();
            assert_eq!(postcard::from_bytes::<TxnOutcome>(&outcome).is_ok(), fits, "{levels}");
        }
    }
}
