//! All fuzz targets in one libFuzzer binary, which `.ci/fuzz` builds and runs.
//!
//! `FUZZ_TARGET` names the target, whose seeds are added to the directory `FUZZ_CORPUS`. Without them, the
//! binary lists its targets.

#![no_main]

use std::{env, fs, process, sync::LazyLock};

static CHECK: LazyLock<fn(&[u8]) -> bool> = LazyLock::new(|| {
    let targets = [quoring::fuzz::targets(), raft_store::fuzz::targets()].concat();
    let (Ok(wanted), Ok(corpus)) = (env::var("FUZZ_TARGET"), env::var("FUZZ_CORPUS")) else {
        targets.iter().for_each(|(name, ..)| println!("{name}"));
        process::exit(0);
    };
    let (_, check, seeds) = targets.into_iter().find(|(name, ..)| *name == wanted).expect("a listed target");
    for (number, seed) in seeds().iter().enumerate() {
        fs::write(format!("{corpus}/seed-{number}"), seed).expect("a writable corpus");
    }
    check
});

libfuzzer_sys::fuzz_target!(init: LazyLock::force(&CHECK), |input: &[u8]| {
    CHECK(input);
});
