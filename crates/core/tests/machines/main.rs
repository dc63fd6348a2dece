//! The golden scripts and the properties of the two state machines and of the planner.

#![allow(deprecated, reason = "tests also use the released adapters")]
// In tests a panic is the verdict.
#![allow(clippy::unwrap_used)]

mod etcd_properties;
mod plan_properties;
mod properties;
mod range_properties;
mod scripts;
mod split_properties;
mod transaction_properties;
