//! The launcher's part in `quoring check` and `quoring demo`: faults of nodes, and throw-away clusters.

mod faults;
mod temporary;
mod watchdog;

pub use self::temporary::Temporary;
pub(super) use self::watchdog::Watchdog;
