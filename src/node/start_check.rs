//! Keeps track of whether the node would start again. One check runs at a time, and nobody waits for it
//! without a limit, so a file system that hangs blocks no request and no report.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

/// Interval between checks that nobody has asked for.
const START_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The shortest pause between checks. Anybody may ask for one.
const START_CHECK_PAUSE: Duration = Duration::from_millis(100);

/// A check that takes longer counts as failed until it ends.
const START_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

const HANGS: &str = "reading its files takes too long; check the file systems of its settings, keys and logs";

/// The result of the last check.
#[derive(Default)]
pub(super) struct StartCheck {
    last: watch::Sender<Checked>,
    wanted: Notify,
}

#[derive(Default)]
struct Checked {
    began: Option<Instant>,
    obstacle: Option<String>,
}

impl StartCheck {
    /// Returns what kept the node from starting a moment ago.
    pub(super) fn obstacle(&self) -> Option<String> {
        self.last.borrow().obstacle.clone()
    }

    /// Returns the result of a check that begins after this call. A script may replace a file, and ask in
    /// the next millisecond.
    pub(super) async fn fresh_obstacle(&self) -> Option<String> {
        let (asked, mut last) = (Some(Instant::now()), self.last.subscribe());
        self.wanted.notify_one();
        match timeout(START_CHECK_TIMEOUT, last.wait_for(|last| last.began >= asked)).await {
            Ok(Ok(last)) => last.obstacle.clone(),
            _ => Some(HANGS.to_owned()),
        }
    }

    /// Repeats a check as long as the node runs.
    pub(super) async fn run(&self, check: impl Fn() -> BoxFuture<'static, anyhow::Result<()>>) {
        loop {
            let _ = timeout(START_CHECK_INTERVAL, self.wanted.notified()).await;
            let (began, mut checking) = (Instant::now(), check());
            let result = match timeout(START_CHECK_TIMEOUT, &mut checking).await {
                Ok(result) => result,
                Err(_) => {
                    self.record(began, Some(HANGS.to_owned()));
                    checking.await
                }
            };
            self.record(began, result.err().map(|error| format!("{error:#}")));
            sleep(START_CHECK_PAUSE).await;
        }
    }

    fn record(&self, began: Instant, obstacle: Option<String>) {
        match (self.obstacle(), &obstacle) {
            (None, Some(reason)) => tracing::warn!(%reason, "this node would not come back from a restart"),
            (Some(_), None) => tracing::info!("this node can be restarted again"),
            _ => {}
        }
        self.last.send_replace(Checked { began: Some(began), obstacle });
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_check_that_hangs_is_an_obstacle_until_it_ends() {
        let (state, checks) = (StartCheck::default(), Cell::new(0));
        let resumes = Instant::now() + Duration::from_secs(60);
        let check = || {
            checks.set(checks.get() + 1);
            tokio::time::sleep_until(resumes).map(anyhow::Ok).boxed()
        };
        let ask = async {
            for _ in 0..5 {
                assert_eq!(state.fresh_obstacle().await.as_deref(), Some(HANGS));
            }
            assert_eq!((state.obstacle().as_deref(), checks.get()), (Some(HANGS), 1));
            tokio::time::sleep_until(resumes).await;
            assert_eq!(state.fresh_obstacle().await, None);
        };
        tokio::select! {
            () = state.run(check) => unreachable!(),
            () = ask => {}
        }
    }
}
