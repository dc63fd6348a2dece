//! Fuzz targets (docs/internals/testing.md). Most parsers are private, so a file here is compiled as a module
//! of the layer that it tests, in unit tests and with the feature `fuzz`.

#![allow(deprecated, reason = "tests also use the released adapters")]

pub(crate) mod codec;
mod merge;
mod state;
mod target;

pub use target::Target;

/// Returns the targets of this crate.
pub fn targets() -> Vec<Target> {
    let binary = [
        crate::cluster::peer::fuzz::TARGET,
        crate::cluster::consensus::fuzz::TARGET,
        crate::cluster::rpc::fuzz::TARGET,
        state::TARGET,
        merge::TARGET,
        crate::runtime::backup::fuzz::TARGET,
        crate::runtime::etcd_file::fuzz::TARGET,
        crate::tools::import_export::fuzz::TARGET,
    ];
    [crate::http::fuzz::TARGETS, &binary].concat()
}
