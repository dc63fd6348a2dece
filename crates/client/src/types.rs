//! The types that the calls about the cluster and its tokens take and return.

pub use quoring_api::{
    ids::{GroupId, NodeId, Position, WorkerId},
    restore::Progress,
};
pub(super) use quoring_core::coordinator::status::rfc3339;
pub use quoring_core::{
    auth::{Limits, Secret},
    config::SettingsDocument,
    coordinator::{
        backups::{Job as BackupJob, Order as BackupRequest},
        orders::preview::Plan as ChangePlan,
        recovery::plan::{Plan as RecoveryPlan, Request as RecoveryRequest},
        settings::version::Versions,
        status::{Cluster, Coordinators, single_points::Warning},
        verification::report::Report as VerificationReport,
    },
};
