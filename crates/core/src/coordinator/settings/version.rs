//! Raises of the cluster version. It never falls: a node's map, however old, names a version that is safe to
//! use.

use std::collections::BTreeSet;

#[doc(hidden)]
pub use quoring_api::bodies::versions::{NodeVersions, Versions};
use quoring_api::{error::Error, format::ClusterVersion, ids::NodeId};

use crate::coordinator::{
    command::{Command, Reply},
    state::{Changed, Refusal, State, bootstrapped, bump_epoch, refuse},
};

/// Returns the version to raise to, by default the newest that a member supports, and the command for it.
pub fn raise(versions: &Versions, to: Option<ClusterVersion>) -> Result<(ClusterVersion, Command), Error> {
    let newest = versions.nodes.iter().filter_map(|node| node.supports).map(|range| range.max).max();
    let to = to.or(newest).unwrap_or(versions.version);
    let supported_by = if to > versions.version { versions.supporters(to)? } else { BTreeSet::new() };
    Ok((to, Command::RaiseVersion { to, supported_by }))
}

impl State {
    pub(in crate::coordinator) fn raise_version(
        &mut self,
        to: ClusterVersion,
        supported_by: &BTreeSet<NodeId>,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let map = bootstrapped(&mut self.map)?;
        let active = map.settings.version;
        if to < active {
            return refuse(format!("the cluster is at version {active}, and its version is never lowered"));
        }
        if to > active {
            if !map.members().keys().all(|member| supported_by.contains(member)) {
                return refuse("a node has joined meanwhile; try again");
            }
            map.settings.version = to;
            bump_epoch(map, changed);
        }
        Ok(Reply::Done { epoch: map.epoch })
    }
}

#[cfg(test)]
mod tests {
    use quoring_api::format::VersionRange;

    use super::*;
    use crate::ring::map::sample;

    #[test]
    fn the_version_rises_only_with_every_member() {
        // The sample is at version 2, and has the nodes 1 and 2.
        let raise = |to, newest: &[Option<u32>]| {
            let node = |(node, max): (u64, &Option<u32>)| NodeVersions {
                node: NodeId(node),
                addr: format!("h:{node}"),
                supports: max.map(|max| VersionRange { min: ClusterVersion(1), max: ClusterVersion(max) }),
            };
            let versions =
                Versions { version: ClusterVersion(2), nodes: (1..).zip(newest).map(node).collect() };
            let (mut state, to) =
                (State { map: Some(sample::map()), ..State::default() }, ClusterVersion(to));
            match state.raise_version(
                to,
                &versions.supporters(to).map_err(|error| error.to_string())?,
                &mut Changed::default(),
            ) {
                Err(Refusal::Refused(why)) => Err(why),
                _ => Ok(state.map().unwrap().settings.version.0),
            }
        };
        assert_eq!(raise(3, &[Some(4), Some(3)]), Ok(3));
        assert!(raise(3, &[Some(3), Some(2)]).unwrap_err().starts_with("h:2 supports versions 1 to 2"));
        assert!(raise(3, &[None, Some(3)]).unwrap_err().starts_with("h:1 does not answer"));
        assert!(raise(3, &[Some(3)]).unwrap_err().contains("joined meanwhile"));
        assert!(raise(1, &[Some(3), Some(3)]).unwrap_err().contains("never lowered"));
    }
}
