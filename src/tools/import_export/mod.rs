//! Import and export: moves cells between files and a cluster by the public API, so rights, quotas and audit
//! apply. Both hold one request's worth of data at a time, and resume from a checkpoint.
//!
//! Not here: a copy of one moment, with versions and tokens (`backup`).

mod cell;
mod checkpoint;
mod error;
mod export;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../../../fuzz/import.rs"]
pub(crate) mod fuzz;
mod import;
mod input;

pub(crate) use self::input::{Options, Packed, Reader};
pub use self::{
    cell::{Cell, Expiry, Place},
    error::Error,
    export::{Export, Selection},
    import::{Import, Imported},
    input::{Format, Input, Leased},
};
