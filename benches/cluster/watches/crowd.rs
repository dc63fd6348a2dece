//! Watchers that count their events together, until the end of their turn.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use tokio::{
    task::spawn_local,
    time::{Instant, sleep},
};

use super::{cluster::Endpoint, watcher::Watcher};
use crate::Error;

/// Watchers that connect at the same time. More could overflow the backlog of a listener.
const OPENING: usize = 64;

/// The time within which the events of acknowledged writes must arrive.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between looks at the count during that time.
const LOOK_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct Crowd {
    events: Cell<u64>,
    /// The reason of each watcher that has ended.
    ended: RefCell<Vec<Error>>,
}

impl Crowd {
    /// Opens a watcher at each endpoint: of that row of the table, or of all rows.
    pub(super) async fn open(
        table: &str,
        watches: impl IntoIterator<Item = (Endpoint, Option<u64>)>,
    ) -> Result<Rc<Self>, Error> {
        Self::open_with(table, watches, "10s").await
    }

    /// Works as [`Self::open`], and asks Quoring for this interval of `progress` events.
    pub(super) async fn open_with(
        table: &str,
        watches: impl IntoIterator<Item = (Endpoint, Option<u64>)>,
        progress: &str,
    ) -> Result<Rc<Self>, Error> {
        let crowd = Rc::new(Self::default());
        let opens =
            stream::iter(watches).map(|(endpoint, row)| Watcher::open_with(endpoint, table, row, progress));
        let mut opens = opens.buffer_unordered(OPENING);
        let mut open = 0_usize;
        while let Some(watcher) = opens.next().await {
            let watcher = watcher.map_err(|error| format!("a watcher after {open} others: {error}"))?;
            spawn_local(Rc::clone(&crowd).count(watcher));
            open += 1;
        }
        Ok(crowd)
    }

    async fn count(self: Rc<Self>, mut watcher: Watcher) {
        let error = loop {
            if let Err(error) = watcher.read(|_| self.events.set(self.events.get() + 1)).await {
                break error;
            }
        };
        self.ended.borrow_mut().push(error);
    }

    pub(super) fn events(&self) -> u64 {
        self.events.get()
    }

    /// Returns the number of watchers that were cut off or have missed events.
    pub(super) fn ended(&self) -> usize {
        self.ended.borrow().len()
    }

    /// Fails if a watcher has ended.
    pub(super) fn check(&self) -> Result<(), Error> {
        match self.ended.borrow().first() {
            Some(first) => Err(format!("{} watchers have ended; the first: {first}", self.ended()).into()),
            None => Ok(()),
        }
    }

    /// Waits until exactly this many events have arrived, and returns how long that took.
    pub(super) async fn catch_up(&self, expected: u64) -> Result<Duration, Error> {
        let begin = Instant::now();
        while self.events() < expected && self.ended() == 0 && begin.elapsed() < CATCH_UP_TIMEOUT {
            sleep(LOOK_INTERVAL).await;
        }
        self.check()?;
        if self.events() != expected {
            return Err(format!("{} events have arrived, instead of {expected}", self.events()).into());
        }
        Ok(begin.elapsed())
    }
}
