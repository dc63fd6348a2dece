//! The parameters that the table of routes lists: their names, and what a write that ignores one gets wrong.

/// A parameter in the URL or in a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Param {
    Addr,
    After,
    AfterName,
    All,
    At,
    Birth,
    Check,
    Column,
    Confirm,
    Consistency,
    Contender,
    Count,
    Cursor,
    Delimiter,
    DryRun,
    EventKind,
    ExpiresAt,
    Forget,
    From,
    Grace,
    Id,
    IfMatch,
    IfNoneMatch,
    Key,
    KeyValues,
    LastEventId,
    Lease,
    LeaseTtl,
    Limit,
    LockToken,
    Max,
    MaxStale,
    Member,
    Min,
    NewTtl,
    Op,
    Order,
    Port,
    Prefix,
    Prepare,
    Progress,
    IdempotencyKey,
    Reverse,
    Row,
    Slot,
    Start,
    To,
    Ttl,
    Values,
    Version,
    Wait,
    WatchedKey,
    WatchedRow,
}

/// What a parameter asks of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// It says which cells are meant.
    Bound,
    /// It narrows a list, and so would narrow a deletion. On any other write it says nothing.
    Page,
    Condition,
    /// It gives a value, to be written or to be compared.
    Value,
    /// It makes a lock's token a condition.
    Fence,
    /// It says how the body changes the value.
    Update,
    Ttl,
    Lease,
    /// It makes a retry safe.
    Retry,
    /// It says what an operation on the cluster does.
    Detail,
    /// It shapes only the response, or the wait for it.
    Harmless,
}

impl Param {
    pub(crate) fn name(self) -> &'static str {
        self.row().0
    }

    pub(crate) fn meaning(self) -> Meaning {
        self.row().1
    }

    pub(crate) fn is_header(self) -> bool {
        matches!(
            self,
            Self::IfMatch
                | Self::IfNoneMatch
                | Self::LastEventId
                | Self::IdempotencyKey
                | Self::Birth
                | Self::Slot
        )
    }

    fn row(self) -> (&'static str, Meaning) {
        use Meaning::*;
        match self {
            Self::Addr | Self::Member => ("addr", Detail),
            Self::After | Self::AfterName => ("after", Page),
            Self::All => ("all", Page),
            Self::At => ("at", Detail),
            Self::Birth => ("Quoring-Birth", Harmless),
            Self::Check => ("check", Harmless),
            Self::Column => ("column", Bound),
            Self::Confirm => ("confirm", Detail),
            Self::Consistency => ("consistency", Harmless),
            Self::Count => ("count", Page),
            Self::Cursor => ("cursor", Page),
            Self::Delimiter => ("delimiter", Page),
            Self::DryRun => ("dry_run", Detail),
            Self::EventKind => ("kind", Harmless),
            Self::ExpiresAt => ("expires_at", Ttl),
            Self::Forget => ("forget", Detail),
            Self::From => ("from", Bound),
            Self::Grace => ("grace", Detail),
            Self::Id => ("id", Detail),
            Self::IdempotencyKey => ("Idempotency-Key", Retry),
            Self::IfMatch => ("If-Match", Condition),
            Self::IfNoneMatch => ("If-None-Match", Condition),
            // Gateways take an API key by this name, so only a deletion refuses it.
            Self::Key | Self::WatchedKey => ("key", Page),
            Self::KeyValues | Self::Values => ("values", Harmless),
            Self::LastEventId => ("Last-Event-ID", Harmless),
            Self::Lease | Self::Contender => ("lease", Lease),
            Self::Limit => ("limit", Page),
            Self::LockToken => ("token", Fence),
            Self::Max => ("max", Update),
            Self::MaxStale => ("max_stale", Harmless),
            Self::Min => ("min", Update),
            Self::Op => ("op", Update),
            Self::Order => ("order", Harmless),
            Self::Port => ("port", Detail),
            Self::Prefix => ("prefix", Bound),
            Self::Prepare => ("prepare", Harmless),
            Self::Progress => ("progress", Harmless),
            Self::Reverse => ("reverse", Harmless),
            Self::Row | Self::WatchedRow => ("row", Bound),
            // A write that ignores its slot still has its own key.
            Self::Slot => ("Quoring-Slot", Harmless),
            Self::Start => ("start", Page),
            Self::To => ("to", Bound),
            Self::Ttl | Self::NewTtl | Self::LeaseTtl => ("ttl", Ttl),
            Self::Version => ("version", Detail),
            Self::Wait => ("wait", Harmless),
        }
    }
}
