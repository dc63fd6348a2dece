//! The core's half of [`quoring_api::released`], and the released forms of the coordinators' functions.

use quoring_api::{
    bodies::{
        status::{Cluster, Pending, Warning},
        verification::Report,
        versions::Versions,
    },
    command::Timestamp,
    error::Error,
    format::ClusterVersion,
    ids::Epoch,
    released,
};

use super::{
    command::Command,
    observed::Observed,
    plan::{Policy, Step, next_steps},
    recovery::steps::Force,
    scaling::Heats,
    settings,
    state::State,
    status,
    verification::{report::report, runs::Verification},
};
use crate::{config::WithOptions, ring::map::ClusterMap};

#[deprecated(since = "0.3.0", note = "use next_steps")]
pub fn steps(map: &ClusterMap, policy: &Policy, observed: &Observed) -> Vec<Step> {
    next_steps(map, policy, observed, &Heats::default(), &Default::default())
}

/// Returns the next steps, which move no replica for its full disk.
#[deprecated(since = "0.3.0", note = "use next_steps")]
pub fn steps_under_load(map: &ClusterMap, policy: &Policy, observed: &Observed, heats: &Heats) -> Vec<Step> {
    next_steps(map, policy, observed, heats, &Default::default())
}

impl State {
    #[deprecated(since = "0.3.0", note = "use first_forked_entry")]
    pub fn find_fork(
        self,
        entries: Vec<(u64, Timestamp, Vec<Command>)>,
        own_from: u64,
        known: &ClusterMap,
    ) -> Option<u64> {
        let known = WithOptions::new(known, self.options.clone());
        self.first_forked_entry(entries, own_from, known, |state, command, at| drop(state.apply(command, at)))
    }
}

impl Force {
    #[deprecated(since = "0.3.0", note = "use surveyed")]
    pub fn surveyed_epoch(&self) -> Option<Epoch> {
        Some(self.surveyed()?.value)
    }
}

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
