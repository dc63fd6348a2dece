//! Decides when operations are due. In a closed loop a session starts the next operation as soon as the
//! previous one ends. In an open loop operations are due at a fixed rate, whether the servers keep up or
//! not, and a latency counts from the moment the operation was *due*. If all sessions are still busy with
//! earlier operations, the waiting time is the server's fault; leaving it out ("coordinated omission", as
//! Gil Tene named it) makes a stall look like one slow request.
//!
//! Each thread has one pacer for its sessions.

use std::{
    cell::Cell,
    io,
    os::fd::OwnedFd,
    time::{Duration, Instant},
};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::{io::unix::AsyncFd, sync::Semaphore};

/// The phases of a run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Window {
    /// Operations due from here on are measured; earlier ones warm up.
    pub(super) measured_from: Instant,
    /// No operation is due from here on.
    pub(super) until: Instant,
    /// Operations that are due and not started by then are never started.
    pub(super) give_up: Instant,
}

/// Releases operations in a closed or an open loop; see the module.
pub(super) enum Pacer {
    ClosedLoop,
    OpenLoop(Schedule),
}

/// The schedule of an open loop, and its progress.
pub(super) struct Schedule {
    /// Interval between operations.
    interval: Duration,
    /// Time from the start of the schedule to the first operation.
    offset: Duration,
    begin: Instant,
    /// Number of operations on the schedule.
    scheduled: u64,
    /// Operations that are due and not yet taken by a session.
    due: Semaphore,
    taken: Cell<u64>,
    begun: Cell<u64>,
    sessions: usize,
    timer: OwnedFd,
}

impl Pacer {
    /// Creates the pacer of one of `threads` threads, which together run `rate` operations per second. This
    /// thread has `sessions` sessions.
    pub(super) fn open_loop(
        rate: f64,
        thread: usize,
        threads: usize,
        sessions: usize,
        window: &Window,
    ) -> io::Result<Pacer> {
        let interval = Duration::from_secs_f64(threads as f64 / rate).max(Duration::from_nanos(1));
        // Setting a timer to 0 disarms it.
        let offset = (interval.mul_f64(thread as f64 / threads as f64)).max(Duration::from_nanos(1));
        let timer =
            timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK.union(TimerfdFlags::CLOEXEC))?;
        let times = Itimerspec { it_interval: timespec(interval)?, it_value: timespec(offset)? };
        // Taken before the timer starts, so the timer never fires before an operation is due by this clock.
        let begin = Instant::now();
        timerfd_settime(&timer, TimerfdTimerFlags::empty(), &times)?;
        let scheduled = scheduled(window.until.saturating_duration_since(begin), offset, interval);
        let (taken, begun) = (Cell::new(0), Cell::new(0));
        let due = Semaphore::new(0);
        Ok(Pacer::OpenLoop(Schedule {
            interval,
            offset,
            begin,
            scheduled,
            due,
            taken,
            begun,
            sessions,
            timer,
        }))
    }

    /// Waits until an operation is due and returns the time at which it was due; `None` at the end of the
    /// schedule.
    pub(super) async fn next(&self, window: &Window) -> Option<Instant> {
        match self {
            Pacer::ClosedLoop => Some(Instant::now()).filter(|now| *now < window.until),
            Pacer::OpenLoop(schedule) => {
                // The semaphore is never closed: extra permits signal the end of the schedule.
                schedule.due.acquire().await.ok()?.forget();
                let number = schedule.taken.replace(schedule.taken.get() + 1);
                if number >= schedule.scheduled || Instant::now() > window.give_up {
                    return None;
                }
                schedule.begun.set(schedule.begun.get() + 1);
                Some(schedule.begin + schedule.offset + times(schedule.interval, number))
            }
        }
    }

    /// Releases operations to the sessions when they are due; returns at the end of the schedule. It uses a
    /// kernel timer, as tokio's timers have a resolution of a millisecond.
    #[expect(
        deprecated,
        reason = "its replacement is unsafe for the sake of types that do not own what they name; OwnedFd does"
    )]
    pub(super) async fn release_due(&self) -> io::Result<()> {
        let Pacer::OpenLoop(schedule) = self else { return Ok(()) };
        let timer = AsyncFd::new(schedule.timer.try_clone()?)?;
        let mut released = 0;
        while released < schedule.scheduled {
            let mut guard = timer.readable().await?;
            let mut expirations = [0; 8];
            match guard.try_io(|timer| Ok(rustix::io::read(timer.get_ref(), &mut expirations)?)) {
                Ok(read) => drop(read?),
                Err(_would_block) => continue,
            }
            let more = u64::from_ne_bytes(expirations).min(schedule.scheduled - released);
            released += more;
            schedule.due.add_permits(usize::try_from(more).unwrap_or(Semaphore::MAX_PERMITS));
        }
        // One permit per session, to signal the end of the schedule.
        schedule.due.add_permits(schedule.sessions);
        Ok(())
    }

    /// Returns the number of operations that were due and that no session was free to start.
    pub(super) fn unsent(&self) -> u64 {
        match self {
            Pacer::ClosedLoop => 0,
            Pacer::OpenLoop(schedule) => schedule.scheduled - schedule.begun.get(),
        }
    }
}

/// Returns how many operations are due within `length`, the first at `offset`.
fn scheduled(length: Duration, offset: Duration, interval: Duration) -> u64 {
    match length.checked_sub(offset) {
        None | Some(Duration::ZERO) => 0,
        Some(rest) => u64::try_from(rest.as_nanos().div_ceil(interval.as_nanos())).unwrap_or(u64::MAX),
    }
}

fn times(interval: Duration, number: u64) -> Duration {
    let nanos = interval.as_nanos() * u128::from(number);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

fn timespec(duration: Duration) -> io::Result<Timespec> {
    Timespec::try_from(duration)
        .map_err(|_| io::Error::other(format!("{duration:?} is too long for a timer")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_counts_what_is_due_before_its_end() {
        let us = Duration::from_micros;
        assert_eq!(scheduled(us(1_000), us(0), us(100)), 10);
        assert_eq!(scheduled(us(1_000), us(1), us(100)), 10);
        assert_eq!(scheduled(us(1_001), us(0), us(100)), 11);
        assert_eq!(scheduled(us(1_000), us(999), us(100)), 1);
        assert_eq!(scheduled(us(1_000), us(1_000), us(100)), 0);
        assert_eq!(scheduled(us(1_000), us(2_000), us(100)), 0);
    }

    fn window(run: Duration, drain: Duration) -> Window {
        let begin = Instant::now();
        Window { measured_from: begin, until: begin + run, give_up: begin + run + drain }
    }

    #[tokio::test]
    async fn every_operation_is_handed_out_once_and_in_order() {
        let window = window(Duration::from_millis(40), Duration::from_secs(60));
        let pacer = Pacer::open_loop(10_000.0, 1, 2, 3, &window).unwrap();
        let session = async || {
            let mut dues = Vec::new();
            while let Some(due) = pacer.next(&window).await {
                assert!(due <= Instant::now(), "handed out before it was due");
                dues.push(due);
                tokio::task::yield_now().await;
            }
            dues
        };
        let (released, a, b, c) = tokio::join!(pacer.release_due(), session(), session(), session());
        released.unwrap();
        assert_eq!(pacer.unsent(), 0);
        let mut dues = [a, b, c].concat();
        dues.sort();
        let Pacer::OpenLoop(schedule) = &pacer else { panic!("it is an open loop") };
        assert_eq!(dues.len() as u64, schedule.scheduled);
        assert!(dues.len() <= 200, "{}", dues.len());
        assert!(dues.windows(2).all(|pair| pair[1] - pair[0] == Duration::from_micros(200)));
        assert!(dues.iter().all(|due| *due < window.until));
    }

    /// A session is stuck for the whole run. Operations that were due meanwhile start late, and their
    /// latency counts from when they were due; after the last moment they are not started, and are counted
    /// as unsent.
    #[tokio::test]
    async fn operations_due_during_a_stall_are_late_or_unsent() {
        for drain in [Duration::from_secs(60), Duration::ZERO] {
            let window = window(Duration::from_millis(20), drain);
            let pacer = Pacer::open_loop(1_000.0, 0, 1, 1, &window).unwrap();
            pacer.release_due().await.unwrap();
            while Instant::now() <= window.until {
                tokio::task::yield_now().await;
            }
            let mut late = 0;
            while let Some(due) = pacer.next(&window).await {
                assert!(due < window.until);
                late += 1;
            }
            let Pacer::OpenLoop(schedule) = &pacer else { panic!("it is an open loop") };
            assert_eq!(late + pacer.unsent(), schedule.scheduled);
            assert_eq!(late, if drain.is_zero() { 0 } else { schedule.scheduled });
        }
    }
}
