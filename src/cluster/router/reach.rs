//! Whether this node can reach anything that commits. Clients that know several nodes choose by it, and no
//! safety depends on it.

use quoring_api::ids::NodeId;
use quoring_core::ring::map::IndexedMap;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Reach {
    /// It hears a majority of some group.
    #[default]
    Majority,
    /// It hears none, because other processes have ended. No other node would serve its clients better.
    Minority,
    /// It hears none, and the silent nodes may well be serving.
    CutOff,
}

impl Reach {
    pub(crate) fn judge(
        map: &IndexedMap,
        me: NodeId,
        hears: &dyn Fn(NodeId) -> bool,
        is_down: &dyn Fn(NodeId) -> bool,
    ) -> Self {
        // Only a node with replicas keeps asking workers. Any other node goes by the coordinators too.
        let has_replicas = map.shards_of(me).next().is_some();
        let coordinators: Vec<_> = map.coordinators.keys().copied().filter(|_| !has_replicas).collect();
        let has_majority = |counts: &dyn Fn(NodeId) -> bool| {
            let mut groups =
                [&coordinators[..]].into_iter().chain(map.arcs().map(|(_, it)| &it.replicas[..]));
            groups.any(|group| 2 * group.iter().filter(|node| counts(**node)).count() > group.len())
        };
        if has_majority(&|node| hears(node) && !is_down(node)) {
            Self::Majority
        } else if has_majority(&|node| !hears(node) && !is_down(node)) {
            Self::CutOff
        } else {
            Self::Minority
        }
    }

    /// Returns why the node cannot serve, if so.
    pub(crate) fn fault(self) -> Option<&'static str> {
        match self {
            Self::Majority => None,
            Self::Minority => Some("too few nodes are running for a majority"),
            Self::CutOff => {
                Some("this node is cut off from every majority; check its network, and use another node")
            }
        }
    }
}
