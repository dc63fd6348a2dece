//! The forms that releases have promised to Rust programs, as adapters over the live code.
//!
//! Live code has one function and one type for each thing, and cannot call an adapter, because the unit tests
//! are built without this module. A live module only re-exports an adapter under its released path.

pub(crate) mod defaults;
pub(crate) mod groups;
pub(crate) mod requests;
pub(crate) mod settings;
pub(crate) mod views;
pub(crate) mod wire;
