//! The build script. It sets `cfg(stable_openraft)` unless the program's lock file keeps openraft's alpha.
//!
//! Cargo tells no crate the versions of its dependencies, so the compiler decides. The script asks the small
//! `openraft-rt`, because each version of openraft compiles only with its own version of that crate, and
//! cargo takes one version for the script and the library.

use std::time::{Duration, Instant};

/// Stands in for a method that only the stable version's trait `Instant` has.
#[allow(dead_code, reason = "the stable version needs no stand-in")]
trait Lacking {
    fn checked_add(&self, _: Duration) -> Option<()> {
        None
    }
}

impl<T> Lacking for T {}

/// The compiler prefers a method of a parameter's bound to that of any other trait.
fn is_stable(now: impl openraft_rt::Instant) -> bool {
    now.checked_add(Duration::ZERO).is_some()
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(stable_openraft)");
    if is_stable(Instant::now()) {
        println!("cargo::rustc-cfg=stable_openraft");
    }
}
