//! The build script. It tells the program which commit it is built from, in `QUORING_BUILT_FROM`: `abc1234`,
//! `abc1234-dirty` if the sources differ from that commit, or nothing.
//!
//! Where the sources come without their repository, the variable `QUORING_COMMIT` can name the commit.

use std::{env, path::Path, process::Command};

/// What the binary is built from. A commit that changes none of it needs no new build, so the binary may name
/// an earlier commit with the same sources.
const SOURCES: [&str; 15] = [
    ".cargo/config.toml",
    "Cargo.lock",
    "Cargo.toml",
    "src",
    "crates/api/Cargo.toml",
    "crates/api/src",
    "crates/client/Cargo.toml",
    "crates/client/src",
    "crates/core/Cargo.toml",
    "crates/core/src",
    "crates/etcd/Cargo.toml",
    "crates/etcd/src",
    "raft-store/Cargo.toml",
    "raft-store/build.rs",
    "raft-store/src",
];

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--no-optional-locks").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok().filter(|_| output.status.success())?;
    Some(text.trim().to_owned())
}

fn commit_of_repository() -> Option<String> {
    // Sources that were unpacked inside another repository are not from its commit.
    if !Path::new(".git").exists() {
        return None;
    }
    SOURCES.iter().for_each(|path| println!("cargo::rerun-if-changed={path}"));
    let commit = git(&["rev-parse", "--short=7", "HEAD"])?;
    if git(&[&["status", "--porcelain", "--"], &SOURCES[..]].concat())?.is_empty() {
        return Some(commit);
    }
    // A binary for users must lose the mark once its sources are committed. A developer's may keep it.
    if env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        println!("cargo::rerun-if-changed={}", git(&["rev-parse", "--git-path", "logs/HEAD"])?);
    }
    Some(format!("{commit}-dirty"))
}

fn main() {
    println!("cargo::rerun-if-env-changed=QUORING_COMMIT");
    let named = env::var("QUORING_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = named.or_else(commit_of_repository).unwrap_or_default();
    let is_plain = commit.chars().all(|c| c.is_ascii_alphanumeric() || ".-_+".contains(c));
    assert!(is_plain, "QUORING_COMMIT must consist of letters, digits and .-_+, and is {commit:?}");
    println!("cargo::rustc-env=QUORING_BUILT_FROM={commit}");
}
