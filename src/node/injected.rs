//! Bugs that a simulation puts back into its nodes, to show that it finds them. Only a
//! [`super::headless::HeadlessNode`] can have one.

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
}
