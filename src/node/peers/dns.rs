//! `--peers dns:NAME:PORT`: finds the other nodes by the addresses of one name.
//!
//! DNS may be late, partial, and different for each node, so it only says where to ask. The nodes there
//! introduce themselves by the addresses that they advertise. If one is in a cluster, a new node joins that.
//!
//! Otherwise only *candidates* bootstrap: nodes with `--bootstrap-expect N`. A candidate waits until it has
//! met exactly N candidates, and takes them as its `--peers`. There are only N, so every candidate gets the
//! same list or none, whatever DNS shows. Even among 2N - 1 candidates, any two lists share a store, which
//! promises itself only once ([`crate::node::coordinator::bootstrap`]).

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::join_all;
use quoring_core::config::{Address, DnsPeers};
use raft_store::random;
use rand::seq::SliceRandom as _;
use tokio::{
    net::lookup_host,
    time::{Instant, sleep},
};

use crate::{
    cluster::{
        peer::Peer,
        rpc::node::{Introduce, Introduction},
    },
    node::{identity, not_ready::NotReady, roles::Roles, state::Node},
    runtime::distance::FIRST_CALL_TIMEOUT,
};

/// Addresses of the name that one survey asks; of more, it takes a random sample.
const MAX_DNS_ADDRESSES: usize = 256;

/// Time limit for the answers to one survey.
const INTRODUCTION_TIMEOUT: Duration = FIRST_CALL_TIMEOUT;

/// Interval between surveys of a node that has no cluster yet.
const DNS_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Interval between surveys of a member that misses a coordinator.
const DNS_REFRESH_INTERVAL: Duration = Duration::from_secs(3);

/// The next step of a node that has no cluster yet.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Bootstrap with these coordinators, this one among them.
    Bootstrap(Vec<Address>),
    /// Join the cluster of these nodes.
    Join(Vec<Address>),
    /// Wait, for this reason.
    Wait(String),
}

/// Returns this node's answer to a survey.
pub(in crate::node) fn introduce(roles: &Roles) -> Introduction {
    Introduction {
        addr: roles.node.advertise.to_string(),
        cluster: roles.node.member().and_then(|member| member.cluster),
        bootstrap_expect: roles.dns.as_ref().and_then(|dns| dns.bootstrap_expect),
    }
}

/// Waits until the node knows how to begin, and tells its roles. A member of a cluster does not wait for DNS.
pub(in crate::node) async fn find_peers(roles: &Roles) -> anyhow::Result<()> {
    let (Some(dns), Some(coordinator)) = (&roles.dns, &roles.coordinator) else { return Ok(()) };
    let node = &roles.node;
    if node.has_joined() && node.router.map().is_some() {
        coordinator.set_peers(Vec::new());
        return Ok(());
    }
    // The group of the promise may have begun, and counts on this store.
    let promised = identity::promise(node.host.store())?.map(|promise| addresses(&promise.peers));
    let peers = match promised.filter(|peers| peers.contains(&node.advertise)) {
        Some(peers) => peers,
        None => loop {
            let (answers, failure) = survey(node, &dns.name).await;
            match next_step(&introduce(roles), &answers) {
                Step::Bootstrap(peers) => break peers,
                Step::Join(members) => {
                    if let Some(worker) = &roles.worker {
                        worker.set_seeds(members);
                    }
                    break Vec::new();
                }
                Step::Wait(why) => {
                    let failure = failure.map(|failure| format!(" ({failure})")).unwrap_or_default();
                    let why = format!("looking for nodes at dns:{}: {why}{failure}", dns.name);
                    coordinator.readiness.set(Some(NotReady::Bootstrapping(why)));
                }
            }
            sleep(DNS_RETRY_INTERVAL).await;
        },
    };
    coordinator.readiness.set(None);
    coordinator.set_peers(peers);
    node.router.set_seeds(roles.seeds());
    Ok(())
}

/// Makes the members behind the name this node's seeds, among which [`super::discovery`] looks for
/// coordinators that have moved. Returns when the next survey is due.
pub(super) async fn refresh_seeds(node: Arc<Node>, dns: DnsPeers) {
    let (answers, _) = survey(&node, &dns.name).await;
    let cluster = node.router.map().map(|map| map.cluster);
    let members = answers.into_iter().filter(|answer| answer.cluster == cluster);
    let seeds: Vec<_> = members.map(|member| Peer::Addr(member.addr)).collect();
    if !seeds.is_empty() {
        node.router.set_seeds(seeds);
    }
    sleep(DNS_REFRESH_INTERVAL).await;
}

/// Returns the addresses of a name, or a sample of them.
pub(super) async fn resolve(name: &Address) -> std::io::Result<Vec<SocketAddr>> {
    let mut found: Vec<SocketAddr> = lookup_host(name.as_str()).await?.collect();
    random::with(|rng| found.shuffle(rng));
    found.truncate(MAX_DNS_ADDRESSES);
    Ok(found)
}

/// Returns the answers of the other nodes behind a name, and one of the failures.
async fn survey(node: &Node, name: &Address) -> (Vec<Introduction>, Option<String>) {
    // The resolver has its own time limit. A shorter one would leave its blocked threads behind.
    let found = match resolve(name).await {
        Ok(found) => found,
        Err(error) => return (Vec::new(), Some(error.to_string())),
    };
    let deadline = Instant::now() + INTRODUCTION_TIMEOUT;
    let ask = |at| node.router.call_resolved(name.as_str(), at, &Introduce, deadline);
    let answers = join_all(found.into_iter().map(ask)).await;
    // The same one each time: every new reason is logged.
    let failure = answers.iter().filter_map(|answer| answer.as_ref().err()).map(ToString::to_string).min();
    let others = answers.into_iter().flatten().filter(|answer| answer.addr != node.advertise.as_str());
    (others.collect(), failure)
}

fn next_step(own: &Introduction, others: &[Introduction]) -> Step {
    let members = || others.iter().filter(|node| node.cluster.is_some());
    if let Some(first) = members().next() {
        if members().any(|member| member.cluster != first.cluster) {
            return Step::Wait("they belong to different clusters; give each cluster its own name".into());
        }
        return Step::Join(addresses(members().map(|member| &member.addr)));
    }
    let Some(expected) = own.bootstrap_expect.filter(|_| own.cluster.is_none()) else {
        return Step::Wait("none is in a cluster yet; a new one needs nodes with --bootstrap-expect".into());
    };
    let candidates = || others.iter().chain([own]).filter(|node| node.bootstrap_expect.is_some());
    if candidates().any(|node| node.bootstrap_expect != own.bootstrap_expect) {
        return Step::Wait("their --bootstrap-expect differ; start them with the same count".into());
    }
    let peers = addresses(candidates().map(|node| &node.addr));
    let (found, expected) = (peers.len(), usize::from(expected));
    if found == expected {
        Step::Bootstrap(peers)
    } else if found < expected {
        Step::Wait(format!("found {found} of the {expected} that bootstrap the cluster"))
    } else {
        Step::Wait(format!("{found} have --bootstrap-expect {expected}; give it to exactly {expected}"))
    }
}

/// Returns each address once: a node answers for each of its IP addresses.
fn addresses<'a>(texts: impl IntoIterator<Item = &'a String>) -> Vec<Address> {
    let unique: BTreeSet<Address> = texts.into_iter().filter_map(|text| text.parse().ok()).collect();
    unique.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quoring_api::ids::ClusterId;

    fn node(number: usize, bootstrap_expect: Option<u8>) -> Introduction {
        Introduction { addr: format!("n{number}:1"), cluster: None, bootstrap_expect }
    }

    /// Returns the lists that any of seven nodes takes, with any part of them in DNS, each twice.
    fn lists(candidates: usize) -> BTreeSet<Vec<Address>> {
        let nodes: Vec<_> = (0..7).map(|number| node(number, (number < candidates).then_some(3))).collect();
        let mut lists = BTreeSet::new();
        for view in 0..1_u32 << 7 {
            let shown = (0..7).chain(0..7).filter(|number| view & (1 << number) != 0);
            let shown: Vec<_> = shown.map(|number: usize| nodes[number].clone()).collect();
            for own in &nodes {
                if let Step::Bootstrap(list) = next_step(own, &shown) {
                    assert!(list.contains(&own.addr.parse().unwrap()));
                    lists.insert(list);
                }
            }
        }
        lists
    }

    #[test]
    fn no_view_of_dns_gives_disjoint_lists() {
        assert_eq!((lists(2).len(), lists(3).len()), (0, 1));
        let all_overlap = |lists: BTreeSet<Vec<Address>>| {
            lists.iter().all(|one| lists.iter().all(|other| one.iter().any(|peer| other.contains(peer))))
        };
        assert!(all_overlap(lists(5)));
        assert!(!all_overlap(lists(6)), "this is why there is --ordinal");
    }

    #[test]
    fn a_running_cluster_is_joined_and_a_doubt_is_reported() {
        let member = |number, id| {
            let cluster = Some(ClusterId(uuid::Uuid::from_u128(id)));
            Introduction { cluster, ..node(number, None) }
        };
        let step = |others: &[Introduction]| next_step(&node(0, Some(2)), others);
        assert_eq!(step(&[node(1, Some(2)), member(2, 1)]), Step::Join(vec!["n2:1".parse().unwrap()]));
        for (others, reason) in [
            ([member(1, 1), member(2, 2)], "different clusters"),
            ([node(1, Some(3)), node(2, None)], "the same count"),
            ([node(1, Some(2)), node(2, Some(2))], "exactly 2"),
        ] {
            assert!(matches!(step(&others), Step::Wait(why) if why.contains(reason)), "{reason}");
        }
    }
}
