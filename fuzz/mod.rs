//! Fuzz targets (docs/TESTING.md). Most parsers are private, so a file here is compiled as a module of the
//! layer that it tests, in unit tests and with the feature `fuzz`.

pub(crate) mod codec;
mod state;
mod target;

pub use target::Target;

/// Returns the targets of this crate.
pub fn targets() -> Vec<Target> {
    let binary = [
        crate::peer::fuzz::TARGET,
        crate::consensus::fuzz::TARGET,
        crate::rpc::fuzz::TARGET,
        state::TARGET,
        crate::backup::fuzz::TARGET,
        crate::transfer::fuzz::TARGET,
    ];
    [crate::http::fuzz::TARGETS, &binary].concat()
}
