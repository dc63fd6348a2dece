//! Supervises nodes until all have stopped or this process is asked to stop. Each exit is reported, and a
//! node that died is restarted if requested.

use std::{future::Future, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Error, Launcher, Process, Report, Spec, Started, start::RunningNode};

/// Delay before the first restart of a node. It doubles with each further restart.
const BACKOFF_MIN: Duration = Duration::from_secs(1);

/// Maximum delay before a restart.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// A node that ran for this long has recovered: its next restart waits [`BACKOFF_MIN`] again.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);

/// Interval between checks whether a stopped node was started by other means.
const RESTART_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How the supervision ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// This process was asked to stop, and has stopped the nodes that it had started.
    Asked,
    /// Every node has stopped on request.
    AllStopped,
    /// No node is left, and not all of them were asked to stop.
    AllDied,
}

struct SupervisedNode {
    spec: Spec,
    state: State,
    started: Instant,
    backoff: Duration,
}

enum State {
    Up(Box<RunningNode>),
    /// To be restarted at this time.
    BackingOff(Instant),
    /// Stopped on request, or died and is not restarted.
    Stopped {
        asked: bool,
    },
}

enum Event {
    Exited(String),
    RestartDue,
    Appeared(Process),
}

impl SupervisedNode {
    async fn next(&mut self) -> Result<Event, Error> {
        match &mut self.state {
            State::Up(running) => Ok(Event::Exited(running.wait().await)),
            State::BackingOff(until) => {
                sleep_until(*until).await;
                Ok(Event::RestartDue)
            }
            State::Stopped { .. } => loop {
                sleep(RESTART_POLL_INTERVAL).await;
                if let Some(process) = self.spec.process()? {
                    return Ok(Event::Appeared(process));
                }
            },
        }
    }

    fn up(&mut self, running: RunningNode) {
        self.state = State::Up(Box::new(running));
        self.started = Instant::now();
    }

    /// Returns the delay before the node is restarted. It doubles each time, unless the node ran for long
    /// enough.
    fn next_backoff(&mut self, ran: Duration) -> Duration {
        if ran >= BACKOFF_RESET_AFTER {
            self.backoff = BACKOFF_MIN;
        }
        let wait = self.backoff;
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        wait
    }
}

impl Launcher {
    /// Supervises the nodes until `shutdown`, then stops those that this process started. Also returns when
    /// no node is left.
    pub async fn supervise(
        &self,
        started: Started,
        restart: bool,
        shutdown: &mut (impl Future<Output = ()> + Unpin),
        report: Report<'_>,
    ) -> Result<Ended, Error> {
        let Started { nodes, supervisor, .. } = started;
        let mut slots: Vec<_> = nodes
            .into_iter()
            .map(|running| SupervisedNode {
                spec: running.spec.clone(),
                state: State::Up(Box::new(running)),
                started: Instant::now(),
                backoff: BACKOFF_MIN,
            })
            .collect();
        let ended = loop {
            if slots.iter().all(|slot| matches!(slot.state, State::Stopped { .. })) {
                let asked = slots.iter().all(|slot| matches!(slot.state, State::Stopped { asked: true }));
                break if asked { Ended::AllStopped } else { Ended::AllDied };
            }
            let (index, event) = {
                let mut all: FuturesUnordered<_> = slots
                    .iter_mut()
                    .enumerate()
                    .map(|(index, slot)| async move { (index, slot.next().await) })
                    .collect();
                tokio::select! {
                    () = &mut *shutdown => break Ended::Asked,
                    Some(next) = all.next() => next,
                }
            };
            self.handle(&mut slots[index], event?, restart, report).await?;
        };
        let running = slots.iter().filter_map(|slot| match &slot.state {
            State::Up(running) => Some(&**running),
            _ => None,
        });
        let (own, others): (Vec<_>, Vec<_>) = running.partition(|running| running.is_child());
        self.stop(own.iter().map(|running| (running.spec.to_string(), &running.process)), report).await?;
        for other in others {
            report(&format!("{} was not started here and is left running", other.spec));
        }
        drop(supervisor);
        Ok(ended)
    }

    async fn handle(
        &self,
        slot: &mut SupervisedNode,
        event: Event,
        restart: bool,
        report: Report<'_>,
    ) -> Result<(), Error> {
        let spec = slot.spec.clone();
        match (event, &slot.state) {
            (Event::Exited(how), State::Up(running)) => {
                let asked = !spec.pid_file().exists();
                if asked {
                    report(&format!("{spec} has stopped"));
                    slot.state = State::Stopped { asked };
                } else if restart {
                    let log = running.log_tail();
                    let wait = slot.next_backoff(slot.started.elapsed());
                    report(&format!("{spec} has died{how}, restarting it in {} s{log}", wait.as_secs()));
                    slot.state = State::BackingOff(Instant::now() + wait);
                } else {
                    let log = running.log_tail();
                    report(&format!("{spec} has died{how}; restart it with `quoring up`{log}"));
                    slot.state = State::Stopped { asked };
                }
            }
            (Event::RestartDue, _) => {
                let start_lock = self.lock_start(report).await?;
                let running = match spec.process()? {
                    Some(process) => RunningNode::adopt(spec, process),
                    None => match self.spawn(spec.clone()) {
                        Ok(running) => running,
                        Err(error) => {
                            let wait = slot.next_backoff(Duration::ZERO);
                            report(&format!(
                                "{spec} cannot be started, retrying in {} s: {error}",
                                wait.as_secs()
                            ));
                            slot.state = State::BackingOff(Instant::now() + wait);
                            return Ok(());
                        }
                    },
                };
                wait_for_pid_file(&running).await?;
                drop(start_lock);
                report(&format!("{} was restarted, process {}", running.spec, running.process.pid()));
                slot.up(running);
            }
            (Event::Appeared(process), _) => {
                report(&format!("{spec} is running again, process {}", process.pid()));
                slot.up(RunningNode::adopt(spec, process));
            }
            (Event::Exited(_), _) => {}
        }
        Ok(())
    }
}

/// Waits until the node's pid file names it, or the node has ended. Until then it would be taken for stopped.
async fn wait_for_pid_file(running: &RunningNode) -> Result<(), Error> {
    let noted = async {
        loop {
            if running.spec.process()?.is_some() {
                return Ok(());
            }
            sleep(super::POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        noted = noted => noted,
        _ = running.process.exited() => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tools::launcher::NodeRole;

    #[test]
    fn backoff_grows_until_the_node_has_recovered() {
        let (role, dir) = (NodeRole::Worker, "d".into());
        let spec = Spec { role, port: 1, dir, args: vec![], is_secure: false };
        let state = State::Stopped { asked: false };
        let mut slot = SupervisedNode { spec, state, started: Instant::now(), backoff: BACKOFF_MIN };
        let waits: Vec<_> = (0..7).map(|_| slot.next_backoff(Duration::ZERO).as_secs()).collect();
        assert_eq!(waits, [1, 2, 4, 8, 16, 30, 30]);
        assert_eq!(slot.next_backoff(BACKOFF_RESET_AFTER), BACKOFF_MIN);
    }
}
