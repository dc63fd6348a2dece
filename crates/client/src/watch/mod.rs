//! Learning of changes: by a stream, by polling, or by waiting for one cell.

mod delivery;
mod framing;
mod options;
mod polling;
mod stream;

pub use self::{delivery::WatchEvent, options::WatchOptions, stream::Watch};
