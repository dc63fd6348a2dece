//! The signals that ask `quoring lock` to end.

use std::{fs, future::poll_fn, io, io::IsTerminal as _, task::Poll};

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use super::tree;

/// Returns the exit code by which a shell reports a death by this signal.
pub(super) fn code_of_signal(number: i32) -> u8 {
    u8::try_from(128 + number).unwrap_or(u8::MAX)
}

pub(super) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    pub(super) fn listen() -> io::Result<Self> {
        // A handler would undo `nohup`, for the command as well.
        let unless_ignored = [Signal::HUP, Signal::QUIT].into_iter().filter(|signal| !is_ignored(*signal));
        let signals = [Signal::INT, Signal::TERM].into_iter().chain(unless_ignored);
        let listen =
            |signal: Signal| unix::signal(SignalKind::from_raw(signal.as_raw())).map(|on| (signal, on));
        signals.map(listen).collect::<io::Result<Vec<_>>>().map(Self)
    }

    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, arrivals) in &mut self.0 {
                if arrivals.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// Returns whether a terminal may have sent this signal, and so has sent it to the command as well. Many
/// programs take a second ^C as the order to skip their cleanup.
pub(super) fn may_be_from_keyboard(signal: Signal) -> bool {
    [Signal::INT, Signal::QUIT].contains(&signal) && io::stdin().is_terminal() && tree::is_in_foreground()
}

fn is_ignored(signal: Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default();
    mask & (1_u64 << (signal.as_raw() - 1)) != 0
}
