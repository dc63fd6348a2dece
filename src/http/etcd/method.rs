//! The calls that are served.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    Range,
    Txn,
    Put,
    DeleteRange,
    Compact,
    Watch,
    Grant,
    Revoke,
    KeepAlive,
    TimeToLive,
    Leases,
    Status,
    Alarm,
    Defragment,
    MemberList,
    Snapshot,
    Authenticate,
    AuthStatus,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
    HealthCheck,
    HealthWatch,
}

/// The path of each method, in the order of the variants.
pub(super) const METHODS: [(Method, &str); 27] = [
    (Method::Range, "/etcdserverpb.KV/Range"),
    (Method::Txn, "/etcdserverpb.KV/Txn"),
    (Method::Put, "/etcdserverpb.KV/Put"),
    (Method::DeleteRange, "/etcdserverpb.KV/DeleteRange"),
    (Method::Compact, "/etcdserverpb.KV/Compact"),
    (Method::Watch, "/etcdserverpb.Watch/Watch"),
    (Method::Grant, "/etcdserverpb.Lease/LeaseGrant"),
    (Method::Revoke, "/etcdserverpb.Lease/LeaseRevoke"),
    (Method::KeepAlive, "/etcdserverpb.Lease/LeaseKeepAlive"),
    (Method::TimeToLive, "/etcdserverpb.Lease/LeaseTimeToLive"),
    (Method::Leases, "/etcdserverpb.Lease/LeaseLeases"),
    (Method::Status, "/etcdserverpb.Maintenance/Status"),
    (Method::Alarm, "/etcdserverpb.Maintenance/Alarm"),
    (Method::Defragment, "/etcdserverpb.Maintenance/Defragment"),
    (Method::MemberList, "/etcdserverpb.Cluster/MemberList"),
    (Method::Snapshot, "/etcdserverpb.Maintenance/Snapshot"),
    (Method::Authenticate, "/etcdserverpb.Auth/Authenticate"),
    (Method::AuthStatus, "/etcdserverpb.Auth/AuthStatus"),
    (Method::Lock, "/v3lockpb.Lock/Lock"),
    (Method::Unlock, "/v3lockpb.Lock/Unlock"),
    (Method::Campaign, "/v3electionpb.Election/Campaign"),
    (Method::Proclaim, "/v3electionpb.Election/Proclaim"),
    (Method::Leader, "/v3electionpb.Election/Leader"),
    (Method::Observe, "/v3electionpb.Election/Observe"),
    (Method::Resign, "/v3electionpb.Election/Resign"),
    (Method::HealthCheck, "/grpc.health.v1.Health/Check"),
    (Method::HealthWatch, "/grpc.health.v1.Health/Watch"),
];

impl Method {
    pub(super) fn at(path: &str) -> Option<Self> {
        METHODS.iter().find(|(_, own)| *own == path).map(|(method, _)| *method)
    }

    pub(super) fn path(self) -> &'static str {
        METHODS[self as usize].1
    }

    pub(super) fn name(self) -> &'static str {
        self.path().rsplit('/').next().unwrap_or_default()
    }

    pub(super) fn is_stream(self) -> bool {
        matches!(self, Self::Watch | Self::KeepAlive | Self::Observe | Self::Snapshot | Self::HealthWatch)
    }

    /// Returns whether its client decides how long it takes.
    pub(super) fn waits(self) -> bool {
        self.is_stream() || matches!(self, Self::Lock | Self::Campaign)
    }
}
