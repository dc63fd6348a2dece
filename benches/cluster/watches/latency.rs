//! The time from a write's request to its event at another node, in an open loop.
//!
//! A time counts from the moment at which its write was due, so a stall delays all writes that fall into it.

use std::{cell::Cell, os::fd::OwnedFd, time::Duration};

use futures_util::future::{try_join_all, try_join3};
use memchr::memmem::Finder;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::{io::unix::AsyncFd, sync::Semaphore, time::Instant};

use super::{
    client::Client,
    cluster::Cluster,
    table::{Figures, Table},
    turn::Plan,
    watcher::Watcher,
};
use crate::Error;

/// Interval between writes.
const INTERVAL: Duration = Duration::from_millis(1);

/// The most writes in flight.
const CONNECTIONS: usize = 64;

const TABLE: &str = "timed";

/// A value is this mark and the number of its write, so an event needs no decoding.
const MARK: &str = "write=";
const DIGITS: usize = 10;

pub(super) fn measure(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    // A percentile needs more samples than a rate does.
    let plan = plan.longer(2);
    let sides =
        plan.on_each(clusters, async |cluster: &Cluster, round: usize| turn(&plan, cluster, round).await)?;
    Ok(Table { title: format!("from a put to its event, {:.0} puts/s", 1.0 / INTERVAL.as_secs_f64()), sides })
}

async fn turn(plan: &Plan, cluster: &Cluster, round: usize) -> Result<Figures, Error> {
    // The nodes change with the round, because it matters which of them leads.
    let watcher = Watcher::open(cluster.endpoint(round + 1), TABLE, None).await?;
    let clients = Client::many(CONNECTIONS, |_| cluster.endpoint(round)).await?;
    let writes_in = |time: Duration| u32::try_from(time.as_nanos() / INTERVAL.as_nanos());
    let (unmeasured, total) = (writes_in(plan.warmup)?, writes_in(plan.warmup + plan.duration)?);
    let (due, next) = (&Semaphore::new(0), &Cell::new(0_u32));
    let sessions = clients.into_iter().map(|mut client| async move {
        loop {
            due.acquire().await?.forget();
            let number = next.replace(next.get() + 1);
            if number >= total {
                return Ok::<(), Error>(());
            }
            client.put(TABLE, u64::from(number), format!("{MARK}{number:0DIGITS$}").as_bytes()).await?;
        }
    });
    let (begin, _, arrivals) =
        try_join3(release(due, total), try_join_all(sessions), observe(watcher, total)).await?;
    let waits = (1..=total).zip(arrivals).map(|(nth, arrival)| arrival - (begin + INTERVAL * nth));
    let mut waits: Vec<Duration> = waits.skip(unmeasured as usize).collect();
    waits.sort_unstable();
    let last = waits.len().checked_sub(1).ok_or("the turn is too short for a write")?;
    let percentile = |percent: usize| waits[(last * percent).div_ceil(100)].as_secs_f64() * 1e3;
    Ok(vec![("p50, ms", percentile(50)), ("p99, ms", percentile(99)), ("longest, ms", percentile(100))])
}

/// Adds a permit whenever a write is due, and at the end one for each session. Returns when it began.
async fn release(due: &Semaphore, total: u32) -> Result<Instant, Error> {
    let (begin, timer) = start_timer()?;
    let mut left = u64::from(total);
    while left > 0 {
        let mut guard = timer.readable().await?;
        let mut expirations = [0_u8; 8];
        let Ok(read) = guard.try_io(|timer| Ok(rustix::io::read(timer.get_ref(), &mut expirations)?)) else {
            continue;
        };
        read?;
        let more = u64::from_ne_bytes(expirations).min(left);
        left -= more;
        due.add_permits(usize::try_from(more)?);
    }
    due.add_permits(CONNECTIONS);
    Ok(begin)
}

/// Starts a timer of the kernel. Those of tokio are up to a millisecond late, which would count as latency.
#[expect(
    deprecated,
    reason = "its replacement is unsafe for the sake of types that do not own what they name; OwnedFd does"
)]
fn start_timer() -> Result<(Instant, AsyncFd<OwnedFd>), Error> {
    let timer =
        timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK.union(TimerfdFlags::CLOEXEC))?;
    let interval = Timespec::try_from(INTERVAL)?;
    let begin = Instant::now();
    timerfd_settime(
        &timer,
        TimerfdTimerFlags::empty(),
        &Itimerspec { it_interval: interval, it_value: interval },
    )?;
    Ok((begin, AsyncFd::new(timer)?))
}

/// Returns the arrival of each write's event, in the order of the writes.
async fn observe(mut watcher: Watcher, total: u32) -> Result<Vec<Instant>, Error> {
    let mark = Finder::new(MARK);
    let number = |event: &[u8]| -> Option<u32> {
        let start = mark.find(event)? + MARK.len();
        std::str::from_utf8(event.get(start..start + DIGITS)?).ok()?.parse().ok()
    };
    let mut arrivals: Vec<(Option<u32>, Instant)> = Vec::with_capacity(total as usize);
    while arrivals.len() < total as usize {
        watcher.read(|event| arrivals.push((number(event), Instant::now()))).await?;
    }
    arrivals.sort_unstable();
    if !arrivals.iter().map(|(number, _)| *number).eq((0..total).map(Some)) {
        return Err("the events are not one for each write".into());
    }
    Ok(arrivals.into_iter().map(|(_, arrival)| arrival).collect())
}
