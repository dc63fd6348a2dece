//! The wait for a quiet machine before a turn.

use std::{fs, time::Duration};

use crate::{Error, systems::rest};

/// A quiet machine works for at most [`QUIET_TICKS`] hundredths of a second in this time.
const QUIET_TIME: Duration = Duration::from_millis(300);
const QUIET_TICKS: u64 = 9;

/// The number of tries after which a turn begins on a busy machine, too.
const QUIET_TRIES: u32 = 200;

/// Waits for the end of compactions, so that the work of one system does not slow down another's turn.
pub(crate) fn until_quiet() -> Result<(), Error> {
    let busy_ticks = || {
        let stat = fs::read_to_string("/proc/stat")?;
        // The first line begins with a name, and the times of user, nice and system work.
        Ok::<u64, Error>(
            stat.split_whitespace().skip(1).take(3).map(str::parse::<u64>).sum::<Result<_, _>>()?,
        )
    };
    for _ in 0..QUIET_TRIES {
        let before = busy_ticks()?;
        rest(QUIET_TIME);
        if busy_ticks()? - before <= QUIET_TICKS {
            return Ok(());
        }
    }
    eprintln!("the machine is not quiet; this turn may be slowed down");
    Ok(())
}
