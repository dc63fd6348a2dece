//! Notices that the addresses which this node was given lead to another cluster. A directory belongs to its
//! first cluster whatever the arguments say, so the node would serve other data than its operator means.
//!
//! The node is then not ready. It goes on serving, so that its data can be exported. One stranger among the
//! peers of a sound cluster makes only the stranger unready.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::future::join_all;
use quoring_api::ids::ClusterId;
use tokio::time::sleep;

use super::dns;
use crate::{
    cluster::peer::{ConnectionClass, Peer},
    node::{not_ready::NotReady, roles::Roles},
    runtime::distance::FIRST_CALL_TIMEOUT,
};

/// Interval between checks.
const FOREIGN_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Time limit for the answer at an address.
const FOREIGN_PROBE_TIMEOUT: Duration = FIRST_CALL_TIMEOUT;

/// The check, with what it remembers.
#[derive(Default)]
pub(in crate::node) struct ForeignCheck {
    /// Whether this node has found its cluster at an address of the arguments, or elsewhere while none of
    /// them led to another. A stale one is harmless then.
    is_confirmed: bool,
    /// Whether this node is one of the coordinators in its map.
    is_coordinator: bool,
}

/// Another node at an address of the arguments, or at that of a coordinator in the map.
struct Answer {
    addr: String,
    is_argument: bool,
    cluster: ClusterId,
}

impl ForeignCheck {
    /// Repeats the check as long as the node runs.
    pub(in crate::node) async fn run(mut self, roles: Arc<Roles>) {
        while !roles.node.is_stopping() && roles.node.links.rolled_back_from().is_none() {
            sleep(FOREIGN_CHECK_INTERVAL).await;
            self.once(&roles).await;
        }
    }

    /// Asks the addresses, and records the result.
    pub(in crate::node) async fn once(&mut self, roles: &Roles) {
        let Some(own) = roles.node.member().and_then(|member| member.cluster) else { return };
        self.is_coordinator = roles.node.is_listed_coordinator();
        let found = self.judge(own, &self.ask(roles, own).await);
        let mut known = roles.node.foreign.lock();
        if let (None, Some(why)) = (&*known, &found) {
            tracing::error!("{why}");
        }
        *known = found;
    }

    fn judge(&mut self, own: ClusterId, answers: &[Answer]) -> Option<NotReady> {
        let (ours, foreign): (Vec<_>, Vec<_>) = answers.iter().partition(|answer| answer.cluster == own);
        let named = foreign.iter().find(|answer| answer.is_argument);
        self.is_confirmed |= ours.iter().any(|answer| answer.is_argument || named.is_none());
        // A coordinator beside one stranger may only be waiting for a third one to restart.
        let is_outnumbered = foreign.len() > ours.len().max(self.is_coordinator.into());
        let Answer { addr, cluster, .. } =
            named.filter(|_| !self.is_confirmed).or(foreign.first().filter(|_| is_outnumbered))?;
        Some(NotReady::Foreign { addr: addr.clone(), theirs: *cluster, own })
    }

    async fn ask(&self, roles: &Roles, own: ClusterId) -> Vec<Answer> {
        let node = &roles.node;
        let addr = |peer| if let Peer::Addr(addr) = peer { Some(addr) } else { None };
        let seeds: BTreeSet<String> = roles.seeds().into_iter().filter_map(addr).collect();
        let coordinators = node.router.map().map(|map| map.coordinators.clone()).unwrap_or_default();
        let mut addrs: BTreeSet<String> = coordinators.into_values().map(|known| known.addr).collect();
        addrs.extend(seeds.iter().cloned());
        addrs.remove(&node.advertise.to_string());
        let mut places: Vec<_> = addrs.into_iter().map(|at| (at.clone(), seeds.contains(&at), at)).collect();
        if let Some(peers) = roles.dns.as_ref().filter(|_| !self.is_confirmed) {
            let found = dns::resolve(&peers.name).await.into_iter().flatten();
            places.extend(found.map(|at| (at.to_string(), true, peers.name.to_string())));
        }
        let (directory, me) = (node.links.directory(), node.links.identity().store);
        let is_connected = |addr: &str| {
            directory
                .iter()
                .any(|(id, (at, _))| at == addr && node.links.is_connected(*id, ConnectionClass::Main))
        };
        let ask = |(addr, is_argument, name): (String, bool, String)| async move {
            if is_connected(&addr) {
                return Some(Answer { addr, is_argument, cluster: own });
            }
            let there = node.links.probe(&addr, &name, FOREIGN_PROBE_TIMEOUT).await;
            Some(Answer { addr, is_argument, cluster: there.filter(|there| there.store != me)?.cluster? })
        };
        join_all(places.into_iter().map(ask)).await.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const OWN: u128 = 1;

    /// Each answer is a cluster, and whether its address is among the arguments.
    fn is_ready(check: &mut ForeignCheck, answers: &[(u128, bool)]) -> bool {
        let id = |cluster| ClusterId(Uuid::from_u128(cluster));
        let answer =
            |&(cluster, is_argument)| Answer { addr: "h:1".into(), is_argument, cluster: id(cluster) };
        check.judge(id(OWN), &answers.iter().map(answer).collect::<Vec<_>>()).is_none()
    }

    #[test]
    fn only_the_stranger_is_not_ready() {
        let fresh = ForeignCheck::default;
        assert!(is_ready(&mut fresh(), &[]));
        assert!(!is_ready(&mut fresh(), &[(2, true), (3, true)]), "three that each ran alone");
        assert!(!is_ready(&mut fresh(), &[(2, true), (OWN, false)]), "--join names another cluster");
        assert!(is_ready(&mut fresh(), &[(2, true), (OWN, true)]), "two of three");
        assert!(!is_ready(&mut fresh(), &[(2, true), (2, true), (OWN, true)]), "two of four");
    }

    #[test]
    fn an_address_that_another_cluster_takes_over_counts_only_once_the_own_is_gone() {
        let mut check = ForeignCheck::default();
        assert!(is_ready(&mut check, &[(OWN, false)]));
        assert!(is_ready(&mut check, &[(2, true), (OWN, false)]));
        check.is_coordinator = true;
        assert!(is_ready(&mut check, &[(2, true)]));
        assert!(!is_ready(&mut check, &[(2, true), (2, false)]));
    }
}
