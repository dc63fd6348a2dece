//! The core's half of [`quoring_api::released`].

use quoring_api::{
    bodies::{
        status::{Cluster, Pending, Warning},
        verification::Report,
        versions::Versions,
    },
    command::Timestamp,
    error::Error,
    format::ClusterVersion,
    released,
};

use super::{
    command::Command,
    observed::Observed,
    settings, status,
    verification::{report::report, runs::Verification},
};
use crate::ring::map::ClusterMap;

impl released::Warnings<ClusterMap> for Cluster {
    fn warnings(cluster: &Cluster, map: &ClusterMap) -> Vec<Warning> {
        status::warnings(cluster, map)
    }
}

impl released::PendingOf<ClusterMap, Observed> for Pending {
    fn pending(map: &ClusterMap, observed: &Observed) -> Pending {
        settings::pending(map, observed)
    }
}

impl released::ReportOf<Verification, ClusterMap> for Report {
    fn report(verification: &Verification, map: &ClusterMap, show: fn(Timestamp) -> String) -> Report {
        report(verification, map, show)
    }
}

impl released::Raise<Command> for Versions {
    fn raise(versions: &Versions, to: Option<ClusterVersion>) -> Result<(ClusterVersion, Command), Error> {
        settings::version::raise(versions, to)
    }
}

#[cfg(feature = "openraft")]
impl From<openraft::LogId<openraft::impls::leader_id_adv::LeaderId<u64, u64>>>
    for super::recovery::survey::EntryId
{
    fn from(id: openraft::LogId<openraft::impls::leader_id_adv::LeaderId<u64, u64>>) -> Self {
        Self {
            term: id.leader_id.term,
            leader: quoring_api::ids::NodeId(id.leader_id.node_id),
            index: id.index,
        }
    }
}

/// These calls compile only if the types are inferred, and if an `Arc` is dereferenced.
#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::ring::map::sample;

    #[test]
    fn a_released_call_needs_no_annotation() {
        let (map, observed) = (Arc::new(sample::map()), Observed::default());
        assert_eq!(Pending::of(&map, &observed), settings::pending(&map, &observed));
        let _ = |versions: &Versions| versions.raise(None).is_ok();
    }
}
