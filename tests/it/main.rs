//! One binary for all tests that use the crate, or the program, from outside.
//!
//! These are cluster tests: real processes of the real binary, on loopback, in directories of their own.
//! `harness` starts, breaks and stops them and speaks HTTP to them; the tests are grouped by the guarantee
//! that they check.

// In tests a panic is the verdict, and the only users are the tests' readers.
#![allow(clippy::unwrap_used, missing_docs)]

mod api;
mod bad_input;
mod cli;
mod consul;
mod cuts;
mod etcd;
mod examples;
mod faults;
mod folders;
mod harness;
mod history;
mod limits;
mod members;
mod partitioners;
mod peer;
mod ranges;
mod recipes;
mod releases;
mod rust_client;
mod settings;
mod surroundings;
mod trace;

/// The binary of `.ci/up`, if `.ci/test rest` has compiled these tests for it. That binary is optimised, and
/// has neither debug assertions nor the feature `otlp`.
const USERS_BINARY: Option<&str> = option_env!("QUORING_TEST_BINARY");

/// The binary under test.
const QUORING: &str = match USERS_BINARY {
    Some(path) => path,
    None => env!("CARGO_BIN_EXE_quoring"),
};

/// The top of the source tree.
const ROOT: &str = env!("CARGO_MANIFEST_DIR");
