//! The signals that `quoring lock` takes, so that it can pass them on to its command.

use std::{fs, future, io, thread};

use rustix::process::Signal;
use signal_hook::{
    iterator::{SignalsInfo, exfiltrator::WithRawSiginfo},
    low_level::emulate_default_handler,
};
use tokio::sync::mpsc;

/// The signals that ask a program to end.
const ENDING: [Signal; 7] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::ALARM, Signal::POWER, Signal::XCPU];
/// The signals by which a program is given other orders.
const OTHERS: [Signal; 3] = [Signal::USR1, Signal::USR2, Signal::WINCH];
/// The signals that a terminal sends to all processes in its foreground.
const OF_TERMINALS: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::WINCH];
/// The `si_code` of a signal that no process has sent (sigaction(2)).
const SENT_BY_KERNEL: i32 = 0x80;
/// The most signals that wait to be handled. The kernel merges further ones of a kind.
const MAX_WAITING_SIGNALS: usize = 64;

/// Returns the exit code by which a shell reports a death by this signal.
pub(super) fn code_of_signal(number: i32) -> u8 {
    u8::try_from(128 + number).unwrap_or(u8::MAX)
}

/// Ends this process by SIGINT. A shell goes on with its script after ^C unless its child dies of that
/// signal.
pub(super) fn die_of_interrupt() {
    // After a failure, the exit code says the same.
    let _ = emulate_default_handler(Signal::INT.as_raw());
}

/// A signal that has arrived.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) signal: Signal,
    /// Whether the whole process group has got it. Many programs take a second ^C as the order to skip their
    /// cleanup.
    pub(super) is_from_terminal: bool,
}

impl Arrival {
    pub(super) fn asks_to_end(self) -> bool {
        ENDING.contains(&self.signal)
    }
}

pub(super) struct Signals {
    arrivals: mpsc::Receiver<Arrival>,
    /// Whether SIGINT has arrived for the command, or from the terminal.
    pub(super) is_interrupted: bool,
}

impl Signals {
    pub(super) fn listen() -> io::Result<Self> {
        // A handler would undo `nohup`, or the `&` of a script, for the command as well.
        let taken: Vec<Signal> =
            ENDING.into_iter().chain(OTHERS).filter(|signal| !is_ignored(*signal)).collect();
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(taken.iter().map(|signal| signal.as_raw()))?;
        let (sender, arrivals) = mpsc::channel(MAX_WAITING_SIGNALS);
        thread::Builder::new().name("signals".into()).spawn(move || {
            for info in signals.forever() {
                let Some(&signal) = taken.iter().find(|signal| signal.as_raw() == info.si_signo) else {
                    continue;
                };
                let is_from_terminal = info.si_code == SENT_BY_KERNEL && OF_TERMINALS.contains(&signal);
                if sender.blocking_send(Arrival { signal, is_from_terminal }).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { arrivals, is_interrupted: false })
    }

    pub(super) async fn next(&mut self) -> Arrival {
        let Some(arrival) = self.arrivals.recv().await else { return future::pending().await };
        self.is_interrupted |= arrival.signal == Signal::INT;
        arrival
    }

    /// Waits for a signal that asks this process to end, while there is no command that other ones could be
    /// for.
    pub(super) async fn ending(&mut self) -> Signal {
        loop {
            let was_interrupted = self.is_interrupted;
            let arrival = self.next().await;
            // A program that stops a standby by SIGINT expects the exit code 130.
            self.is_interrupted &= was_interrupted || arrival.is_from_terminal;
            if arrival.asks_to_end() {
                return arrival.signal;
            }
        }
    }
}

fn is_ignored(signal: Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default();
    mask & (1_u64 << (signal.as_raw() - 1)) != 0
}
