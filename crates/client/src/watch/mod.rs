//! Learning of changes: by a stream, by polling, or by waiting for one cell.

mod delivery;
mod framing;
mod mirror;
mod options;
mod polling;
mod stream;

pub use self::{
    delivery::WatchEvent,
    mirror::{Mirror, Mirrored},
    options::WatchOptions,
    stream::Watch,
};
