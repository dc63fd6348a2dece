//! Bugs that a simulation puts back into its nodes, to show that it finds them. Only a
//! [`super::headless::HeadlessNode`] can have one.

use crate::cluster::replica::injected::ShardBug;

/// An injected bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A copy counts as whole if its node has noticed no damage, and a replaced state is deleted at once.
    TrustsUnreadCopies,
    /// Every node with a copy counts as a voter.
    CountsLearners,
    /// A new leader changes the members by its own map, without asking the coordinators, as `dc6ca39` does.
    FollowsOldMaps,
    /// A second process with a member's store is taken for that member.
    AdmitsClones,
    /// The home commits a transaction that it has settled as aborted.
    NoRefusalMark,
    /// A commit record is forgotten before the intents are resolved.
    ForgetsEarly,
    /// A linearizable read does not wait for intents.
    ReadsPassIntents,
    /// A reader sees the cells of a locked row expire.
    LockedRowsExpire,
    /// The child of a split gets its parent's subscriptions, but none of its changes.
    GapAtSplit,
    /// The target of a merge gets the subscriptions of its sources, but none of their changes.
    GapAtMerge,
    /// A snapshot replays only the changes after its list.
    GapAtSnapshot,
}

impl Bug {
    /// Returns the bug as the replicas and the router know it, if it is theirs.
    pub(super) fn of_shards(self) -> Option<ShardBug> {
        match self {
            Bug::NoRefusalMark => Some(ShardBug::NoRefusalMark),
            Bug::ForgetsEarly => Some(ShardBug::ForgetsEarly),
            Bug::ReadsPassIntents => Some(ShardBug::ReadsPassIntents),
            Bug::LockedRowsExpire => Some(ShardBug::LockedRowsExpire),
            Bug::GapAtSplit => Some(ShardBug::GapAtSplit),
            Bug::GapAtMerge => Some(ShardBug::GapAtMerge),
            Bug::GapAtSnapshot => Some(ShardBug::GapAtSnapshot),
            Bug::TrustsUnreadCopies | Bug::CountsLearners | Bug::FollowsOldMaps | Bug::AdmitsClones => None,
        }
    }
}
