//! What an operator is shown before an operation is run (docs/operations/changes.md).

#[doc(hidden)]
pub use quoring_api::bodies::plans::{ChangePlan, Move, Preview, Seconds, Stored, Verdict, WorkerChange};

/// Identifies a risk that an operator has seen.
pub fn fingerprint(risk: &str) -> u32 {
    xxhash_rust::xxh3::xxh3_64(risk.as_bytes()) as u32
}

// The released name.
#[doc(hidden)]
pub use quoring_api::bodies::plans::ChangePlan as Plan;
