//! A queue of callers that wait for room, in their order. A caller that is cancelled just leaves it.
//!
//! Only the first caller makes an *attempt*, which takes the room, or else returns the longest pause before
//! the next attempt. The code that frees room ends that pause through the `Notify` named `freed`.

use std::time::Duration;

use tokio::{
    sync::{Mutex, MutexGuard, Notify},
    time::{Instant, timeout, timeout_at},
};

#[derive(Default)]
pub(crate) struct Queue(Mutex<()>);

impl Queue {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.try_lock().is_ok()
    }

    /// Returns what an attempt has taken; `None` at the deadline. Only a caller that has to wait allocates.
    pub(crate) async fn wait<T>(
        &self,
        freed: &Notify,
        deadline: Instant,
        mut attempt: impl FnMut() -> Result<T, Duration>,
    ) -> Option<T> {
        if let Some(Ok(taken)) = self.is_empty().then(&mut attempt) {
            return Some(taken);
        }
        Box::pin(timeout_at(deadline, self.lead(freed, attempt))).await.ok().map(|(taken, _first)| taken)
    }

    /// Waits without a deadline. The caller then stays the first until it drops the guard.
    pub(crate) async fn lead<T>(
        &self,
        freed: &Notify,
        mut attempt: impl FnMut() -> Result<T, Duration>,
    ) -> (T, MutexGuard<'_, ()>) {
        let first = self.0.lock().await;
        loop {
            // This comes before the attempt, so that room which is freed meanwhile is not missed.
            let is_freed = freed.notified();
            match attempt() {
                Ok(taken) => return (taken, first),
                Err(pause) => drop(timeout(pause, is_freed).await),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt as _;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn callers_keep_their_order_and_a_cancelled_one_blocks_nobody() {
        let queue = Queue::default();
        let freed = Notify::new();
        let room = &Cell::new(0_u32);
        let wait = |amount| {
            let take = move || room.get().checked_sub(amount).map(|left| room.set(left)).ok_or(Duration::MAX);
            Box::pin(queue.wait(&freed, Instant::now() + SECOND, take))
        };
        let mut large = wait(2);
        assert_eq!((&mut large).now_or_never(), None);
        room.set(1);
        freed.notify_one();
        let mut small = wait(1);
        assert_eq!((&mut small).now_or_never(), None, "it has room, but came later");
        drop(large);
        assert_eq!(small.now_or_never(), Some(Some(())));
        assert!(queue.is_empty());
        assert_eq!(wait(1).await, None);
        assert!(queue.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn room_that_is_freed_during_an_attempt_is_not_missed() {
        for notify in [Notify::notify_one, Notify::notify_waiters] {
            let freed = Notify::new();
            let mut results = [Err(Duration::MAX), Ok(())].into_iter();
            let attempt = || results.next().unwrap().inspect_err(|_| notify(&freed));
            assert!(Queue::default().lead(&freed, attempt).now_or_never().is_some());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_is_repeated_after_its_pause() {
        let began = Instant::now();
        let attempt = || Some(began.elapsed()).filter(|waited| *waited > SECOND).ok_or(SECOND);
        let waited = Queue::default().wait(&Notify::new(), began + 9 * SECOND, attempt).await;
        assert_eq!(waited, Some(2 * SECOND));
    }
}
