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
}

/// The path of each method, in the order of the variants.
pub(super) const METHODS: [(Method, &str); 15] = [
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
        matches!(self, Self::Watch | Self::KeepAlive)
    }
}
