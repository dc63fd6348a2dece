//! The finding about silent zones, which only the coordinators' leader can make.

use quoring_api::bodies::diagnosis::Finding;
use quoring_core::coordinator::silent_zones::awaited;

use crate::{
    cluster::diagnosis::zones::silent,
    node::{coordinator::group::with_observed, roles::Roles},
};

pub(super) fn findings(roles: &Roles) -> Vec<Finding> {
    let (Some(coordinator), Some(map)) = (&roles.coordinator, roles.node.router.map()) else {
        return Vec::new();
    };
    let has_ended = |worker| roles.node.links.has_ended(worker);
    let now = roles.node.host.clock().now();
    with_observed(coordinator, |_, observed| silent::findings(&map, &awaited(&map, observed, has_ended), now))
        .unwrap_or_default()
}
