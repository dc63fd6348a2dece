//! The programs that work on a cluster from outside, through its API or by starting its processes.
//!
//! The groups below are layers, lowest first.

pub mod bench;
pub mod import_export;
pub mod launcher;
pub mod restore;

pub mod check;
