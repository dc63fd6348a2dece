//! The kinds of faults, and the sets of them that plans draw from.

use super::disk::Crash;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Crash(Crash),
    CrashMany(Crash),
    Stop,
    Pause,
    Isolate,
    /// Isolates the leader of some shard.
    IsolateLeader,
    PauseLeader,
    CutLink,
    /// What one node sends to the leader of some shard arrives only after its transactions are settled.
    MuteToLeader,
    Partition,
    /// The kinds of [`super::regions::RegionCut`].
    CutRegion,
    CutRegionPair,
    CutRegionOneWay,
    SlowLink,
    Reset,
    Refuse,
    SlowDisk,
    /// A worker answers all the time, but takes entries more slowly than they are written.
    SlowFollower,
    /// A worker's disk has no room for a while.
    SmallDisk,
    /// The same until its replicas may be replaced, and in some cases without its reserve.
    FullDisk,
    CompactLogs,
    /// Changes of the cluster.
    SplitShard,
    Drain,
    Join,
    /// `home_zones` gets some of the regions, or none, in any order.
    ChangeHome,
    /// A member is away while another one is removed, wiped, and admitted again where only the first one
    /// reaches it.
    MoveAwayAndBack,
    /// Blocks one group of one node in applying, receiving or installing a snapshot, or flushing.
    Stall,
    /// A crash, and a restart before any node has noticed.
    QuickRestart,
    /// A worker is removed for good, whatever it holds, and restarts on an empty directory.
    RemoveWorker,
    /// A coordinator is removed, and restarts on an empty directory.
    RemoveCoordinator,
    /// A node, worker or coordinator, returns with an empty directory.
    LoseDirectory,
    /// One wall clock is wrong for a while, by seconds or by days.
    SkewClock,
    /// A leader's wall clock is far ahead for two seconds.
    SkewLeaderClock,
    /// A machine freezes with all its clocks, and its wall clock is set right some time later.
    Suspend,
    /// Once in a run a node returns with a part of its state corrupted.
    CorruptState,
}

/// Faults of machines, disks and network.
pub(crate) const FAULTS: [Fault; 18] = [
    Fault::Crash(Crash::Killed),
    Fault::Crash(Crash::Killed),
    Fault::Crash(Crash::Unpowered),
    Fault::Crash(Crash::Unpowered),
    Fault::CrashMany(Crash::Killed),
    Fault::CrashMany(Crash::Unpowered),
    Fault::Stop,
    Fault::Pause,
    Fault::Isolate,
    Fault::IsolateLeader,
    Fault::PauseLeader,
    Fault::CutLink,
    Fault::Partition,
    Fault::SlowLink,
    Fault::Reset,
    Fault::Refuse,
    Fault::SlowDisk,
    Fault::CompactLogs,
];

/// [`FAULTS`], and changes of the cluster meanwhile.
pub(crate) fn with_changes() -> Vec<Fault> {
    let changes = [
        Fault::SplitShard,
        Fault::SplitShard,
        Fault::Drain,
        Fault::Drain,
        Fault::MoveAwayAndBack,
        Fault::Join,
    ];
    [&FAULTS[..], &changes[..]].concat()
}

/// Changes of shard members and of the cluster's nodes, and nodes that are lost.
pub(crate) fn with_members() -> Vec<Fault> {
    let members = [
        Fault::RemoveWorker,
        Fault::RemoveWorker,
        Fault::RemoveCoordinator,
        Fault::LoseDirectory,
        Fault::LoseDirectory,
        Fault::LoseDirectory,
        Fault::Stall,
        Fault::QuickRestart,
    ];
    [&with_changes()[..], &members[..]].concat()
}

/// [`FAULTS`], and wrong clocks, and a disk that does not return what was written.
pub(crate) fn with_skew_and_corruption() -> Vec<Fault> {
    let decay = [
        Fault::SkewClock,
        Fault::SkewClock,
        Fault::SkewClock,
        Fault::SkewLeaderClock,
        Fault::SkewLeaderClock,
        Fault::Suspend,
        Fault::Suspend,
        Fault::CorruptState,
        Fault::CorruptState,
        Fault::CorruptState,
    ];
    [&FAULTS[..], &decay[..]].concat()
}

/// Blocked work inside nodes while shards split and move, and nodes that restart at once.
pub(crate) const STALLS: [Fault; 16] = [
    Fault::Stall,
    Fault::Stall,
    Fault::Stall,
    Fault::Stall,
    Fault::Stall,
    Fault::Stall,
    Fault::QuickRestart,
    Fault::QuickRestart,
    Fault::CrashMany(Crash::Unpowered),
    Fault::IsolateLeader,
    Fault::PauseLeader,
    Fault::Partition,
    Fault::CompactLogs,
    Fault::SplitShard,
    Fault::Drain,
    Fault::MoveAwayAndBack,
];

/// Faults that leave every node up, so that repairs get far.
pub(crate) const GENTLE: [Fault; 4] = [Fault::Reset, Fault::SlowLink, Fault::SlowDisk, Fault::CompactLogs];

/// Cuts between regions, and changes of the home.
pub(crate) const OF_REGIONS: [Fault; 4] =
    [Fault::CutRegion, Fault::CutRegionPair, Fault::CutRegionOneWay, Fault::ChangeHome];

/// Followers that fall behind the purges of their leaders, on disks that run out of room.
pub(crate) const SCARCITY: [Fault; 10] = [
    Fault::SlowFollower,
    Fault::SlowFollower,
    Fault::SlowFollower,
    Fault::SmallDisk,
    Fault::CompactLogs,
    Fault::CompactLogs,
    Fault::CompactLogs,
    Fault::QuickRestart,
    Fault::PauseLeader,
    Fault::SplitShard,
];
