//! How long a reader waits out a break before it starts over at another replica: about as long as starting
//! over would take.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The longest break.
const MAX_BREAK: Duration = Duration::from_secs(60);

/// The pause between two tries.
const BREAK_PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct Patience {
    first_progress: Option<Instant>,
    until: Instant,
}

impl Patience {
    pub(crate) fn new() -> Self {
        Self { first_progress: None, until: Instant::now() }
    }

    /// Takes the result of a step. Returns `None`, after a pause, if the step should be tried again.
    pub(crate) async fn judge<T, E>(&mut self, result: Result<T, E>) -> Result<Option<T>, E> {
        let now = Instant::now();
        if result.is_ok() {
            self.until = now + MAX_BREAK.min(now - *self.first_progress.get_or_insert(now));
        } else if now + BREAK_PAUSE < self.until {
            sleep(BREAK_PAUSE).await;
            return Ok(None);
        }
        result.map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn more_work_is_worth_more_tries() {
        for (worked_seconds, expected) in [(0, 0), (5, 9), (3_600, 119)] {
            let (mut patience, mut tries) = (Patience::new(), 0);
            for seconds in [0, worked_seconds] {
                sleep(Duration::from_secs(seconds)).await;
                assert_eq!(patience.judge(Ok::<_, ()>(1)).await, Ok(Some(1)));
            }
            while patience.judge(Err::<(), _>(())).await.is_ok() {
                tries += 1;
            }
            assert_eq!(tries, expected);
        }
    }
}
