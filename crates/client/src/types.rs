//! The types that the calls about the cluster and its tokens take and return.

pub(super) use quoring_api::time::rfc3339;
pub use quoring_api::{
    bodies::{
        backups::{BackupRequest, BackupSchedule, Job as BackupJob, ScheduleStatus},
        diagnosis::{Diagnosis, Finding, Severity},
        events::{Event as ClusterEvent, Events as ClusterEvents},
        keyspaces::{Keyspace, Keyspaces},
        plans::ChangePlan,
        recovery::{RecoveryPlan, Request as RecoveryRequest},
        settings::SettingsDocument,
        status::{Cluster, Coordinators, Warning},
        tokens::Limits,
        verification::Report as VerificationReport,
        versions::Versions,
    },
    ids::{GroupId, NodeId, Position, WorkerId},
    restore::Progress,
    secret::Secret,
};
