//! Tells a waiting request when to read its cell again. The answer is always that of an ordinary read.
//!
//! The first wake-up comes once the watch has begun. A change is then either seen by the read after it, or
//! wakes the request again, so none falls between the read and the wait.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use quoring_api::error::Error;
use tokio::time::sleep;

use super::{
    ask::{WatchError, Watchable},
    cursor::Watch,
    selection::{Rows, Selection},
};

/// The pause after a watch could not begin, although its shard may answer reads.
const REWATCH_PAUSE: Duration = Duration::from_millis(100);
/// The bytes of changes that one wake-up skips.
const SKIPPED_BYTES: usize = 1 << 20;

/// The watch of one cell.
pub struct Waker<S> {
    shards: S,
    selection: Arc<Selection>,
    watch: Option<Watch<S>>,
}

impl<S: Watchable> Waker<S> {
    pub fn new(shards: S, table: &str, row: &str, column: &str) -> Self {
        let selection = Arc::new(Selection::new(table, Rows::One(row.to_owned()), Some(column)));
        Self { shards, selection, watch: None }
    }

    /// Returns once the cell may have changed since the previous return, or its shard may be unavailable. The
    /// future may be dropped.
    pub async fn changed(&mut self) -> Result<(), Error> {
        let failure = loop {
            let Some(watch) = &mut self.watch else {
                match Watch::begin(self.shards.clone(), self.selection.clone()).boxed().await {
                    Ok(watch) => self.watch = Some(watch),
                    Err(failure) => break failure,
                }
                return Ok(());
            };
            watch.ready().await;
            match watch.read_of_any_size(SKIPPED_BYTES).await {
                Ok(changes) if changes.is_empty() => {}
                Ok(_) => return Ok(()),
                Err(WatchError::Lost) => self.watch = None,
                Err(failure) => break failure,
            }
        };
        self.watch = None;
        if let WatchError::Failed(error @ (Error::Busy(_) | Error::Refused(_))) = failure {
            return Err(error);
        }
        sleep(REWATCH_PAUSE).await;
        Ok(())
    }
}
