//! Transactions as functions: read, commit unless what was read has changed, and run again after a conflict.
//! Quoring and etcd get the same loop, with the backoff of the Rust client.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::tools::bench::stats::{Failure, Success};

/// The bounds of the longest wait after a conflict.
const MIN_BACKOFF: Duration = Duration::from_millis(2);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// What a function does.
#[derive(Debug, Clone, Copy)]
pub(in crate::tools::bench) enum Function<'v> {
    /// Reads the numbers of two keys in one request, and adds an amount to each.
    Transfer([(u64, i64); 2]),
    /// Reads the keys that share a prefix with this one, with their values, and writes this one.
    ListAndPut(u64, &'v str),
}

/// Repeats an attempt for as long as it returns `None`, which stands for a conflict.
pub(super) async fn until_committed(
    mut attempt: impl AsyncFnMut() -> Result<Option<Success>, Failure>,
) -> Result<Success, Failure> {
    let (mut fastest, mut factor) = (MAX_BACKOFF, 1_u32);
    loop {
        let began = Instant::now();
        if let Some(success) = attempt().await? {
            return Ok(success);
        }
        fastest = fastest.min(began.elapsed());
        sleep((fastest.max(MIN_BACKOFF) * factor).min(MAX_BACKOFF).mul_f64(rand::random())).await;
        factor = factor.saturating_mul(2);
    }
}
