//! Timers for groups with microsecond resolution. tokio's timers count in milliseconds, and a round of a
//! group is often shorter than a few.

use std::{
    collections::BTreeMap,
    future::pending,
    io,
    os::fd::OwnedFd,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::ids::GroupId;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::{
    io::unix::AsyncFd,
    sync::Notify,
    task::AbortHandle,
    time::{Instant, sleep_until},
};

use crate::runtime::tasks::spawn;

/// The source of timer events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimerKind {
    /// A kernel timer (`timerfd_create(2)`).
    Kernel,
    /// tokio's timers, for simulated time.
    Tokio,
}

/// The receiver of an expired timer.
pub(crate) trait OnExpiry: Send + Sync {
    /// Called when the timer has expired. Must not block.
    fn wake(self: Arc<Self>);
}

/// The timers of a node's groups; dropping this stops them.
pub(crate) struct TimerQueue {
    inner: Arc<Inner>,
    task: AbortHandle,
}

struct Inner {
    entries: Mutex<BTreeMap<(Instant, GroupId), Weak<dyn OnExpiry>>>,
    source: Source,
}

enum Source {
    Kernel(AsyncFd<OwnedFd>),
    Tokio(Notify),
}

impl TimerQueue {
    /// Starts the timer task. Must be called within a tokio runtime.
    pub(crate) fn start(timer: TimerKind) -> Self {
        let source = match timer {
            TimerKind::Kernel => Source::kernel().unwrap_or_else(|error| {
                tracing::warn!(%error, "create a timer; commands may wait a millisecond longer");
                Source::Tokio(Notify::new())
            }),
            TimerKind::Tokio => Source::Tokio(Notify::new()),
        };
        let inner = Arc::new(Inner { entries: Mutex::default(), source });
        let task = spawn(run(inner.clone())).abort_handle();
        Self { inner, task }
    }

    /// Schedules a group's timer: wakes `on_expiry` at this moment.
    pub(crate) fn schedule(&self, at: Instant, group: GroupId, on_expiry: Weak<dyn OnExpiry>) {
        let mut entries = self.inner.entries.lock();
        entries.insert((at, group), on_expiry);
        if is_first(&entries, at, group) {
            self.inner.source.arm(Some(at));
        }
    }

    /// Cancels a timer. One that is expiring right now may still wake its receiver.
    pub(crate) fn cancel(&self, at: Instant, group: GroupId) {
        let mut entries = self.inner.entries.lock();
        let was_first = is_first(&entries, at, group);
        entries.remove(&(at, group));
        if was_first {
            self.inner.source.arm(first(&entries));
        }
    }
}

impl Drop for TimerQueue {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn first<T>(entries: &BTreeMap<(Instant, GroupId), T>) -> Option<Instant> {
    entries.first_key_value().map(|((at, _), _)| *at)
}

fn is_first<T>(entries: &BTreeMap<(Instant, GroupId), T>, at: Instant, group: GroupId) -> bool {
    entries.first_key_value().is_some_and(|(first, _)| *first == (at, group))
}

async fn run(inner: Arc<Inner>) {
    loop {
        inner.expired().await;
        let mut due = Vec::new();
        {
            let mut entries = inner.entries.lock();
            let now = Instant::now();
            while first(&entries).is_some_and(|at| at <= now) {
                due.extend(entries.pop_first().map(|(_, on_expiry)| on_expiry));
            }
            // If nothing was due, the first timer was changed just now, and the source was armed with it.
            if !due.is_empty() {
                inner.source.arm(first(&entries));
            }
        }
        due.iter().filter_map(Weak::upgrade).for_each(OnExpiry::wake);
    }
}

impl Inner {
    /// Waits until the first timer may have expired.
    async fn expired(&self) {
        match &self.source {
            Source::Kernel(timer) => {
                // Fails only if the runtime is shutting down.
                let Ok(mut ready) = timer.readable().await else { return pending().await };
                // Reads the number of expirations. If the timer was set again meanwhile, there is nothing to
                // read.
                let mut expirations = [0; 8];
                let _ = ready.try_io(|timer| Ok(rustix::io::read(timer.get_ref(), &mut expirations)?));
            }
            Source::Tokio(changed) => {
                let first = first(&self.entries.lock());
                let moment = async {
                    match first {
                        Some(at) => sleep_until(at).await,
                        None => pending().await,
                    }
                };
                tokio::select! {
                    () = moment => {}
                    () = changed.notified() => {}
                }
            }
        }
    }
}

impl Source {
    #[expect(
        deprecated,
        reason = "its replacement is unsafe for the sake of types that do not own what they name; OwnedFd does"
    )]
    fn kernel() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK.union(TimerfdFlags::CLOEXEC);
        Ok(Source::Kernel(AsyncFd::new(timerfd_create(TimerfdClockId::Monotonic, flags)?)?))
    }

    /// Arms the source for the next timer; `None` disarms it.
    fn arm(&self, at: Option<Instant>) {
        match self {
            Source::Kernel(timer) => {
                // Setting a kernel timer to 0 disarms it.
                let ahead = at.map_or(Duration::ZERO, |at| {
                    at.saturating_duration_since(Instant::now()).max(Duration::from_nanos(1))
                });
                let it_value = Timespec::try_from(ahead).expect("deadlines are near");
                let times = Itimerspec { it_interval: Timespec::default(), it_value };
                timerfd_settime(timer.get_ref(), TimerfdTimerFlags::empty(), &times)
                    .expect("a timer takes any moment");
            }
            Source::Tokio(changed) => changed.notify_one(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{sync::mpsc, task::yield_now, time::timeout};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    struct Recorder(u64, mpsc::UnboundedSender<(u64, Instant)>);

    impl OnExpiry for Recorder {
        fn wake(self: Arc<Self>) {
            let _ = self.1.send((self.0, Instant::now()));
        }
    }

    async fn wakes_in_order(timer: TimerKind) {
        let (woken, mut wakes) = mpsc::unbounded_channel();
        let recorders: Vec<Arc<Recorder>> =
            (0..7).map(|number| Arc::new(Recorder(number, woken.clone()))).collect();
        let timers = TimerQueue::start(timer);
        let start = Instant::now();
        let at = |ms: u32| start + MS * ms;
        let schedule = |ms, recorder: usize| {
            let on_expiry: Weak<Recorder> = Arc::downgrade(&recorders[recorder]);
            timers.schedule(at(ms), GroupId(recorder as u64), on_expiry);
        };
        for (ms, recorder) in [(30, 1), (10, 2), (20, 3), (15, 4), (5, 5)] {
            schedule(ms, recorder);
        }
        // A timer that is neither first nor last, and the first one.
        timers.cancel(at(15), GroupId(4));
        timers.cancel(at(5), GroupId(5));
        for (ms, recorder) in [(10, 2), (20, 3), (30, 1)] {
            let (woken, when) = wakes.recv().await.unwrap();
            assert_eq!(woken, recorder);
            assert!(when >= at(ms));
        }
        schedule(0, 6);
        assert_eq!(wakes.recv().await.unwrap().0, 6, "a moment that has passed");
        let inner = Arc::downgrade(&timers.inner);
        drop(timers);
        let gone = async {
            while inner.strong_count() > 0 {
                yield_now().await;
            }
        };
        timeout(Duration::from_secs(60), gone).await.expect("the task goes with its alarms");
    }

    #[tokio::test]
    async fn the_kernel_wakes_in_order() {
        wakes_in_order(TimerKind::Kernel).await;
    }

    #[tokio::test(start_paused = true)]
    async fn tokio_wakes_in_order() {
        wakes_in_order(TimerKind::Tokio).await;
    }
}
