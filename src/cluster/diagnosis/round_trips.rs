//! The round trips between zones. Each node times its exchanges of clocks, which it makes once a second with
//! the coordinators and the members of its groups, so nothing more is sent until somebody asks.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::join_all;
use quoring_api::{error::Error, format::ClusterVersion, ids::NodeId};
use quoring_core::coordinator::zones;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use super::{latest::Latest, survey::REPORT_CALL_TIMEOUT};
use crate::cluster::{
    peer::{ConnectionClass, Peer},
    router::Router,
    rpc::{
        EncodedCall, decode_reply,
        monitoring::{MicrosByPeer, ReadRoundTrips},
    },
};

/// The most pairs of zones in a response: all pairs of 32 zones fit.
const MAX_ZONE_PAIRS: usize = 1_000;

/// The distances between the zones.
#[derive(Debug, Default, Serialize, JsonSchema)]
#[schemars(rename = "ZoneRoundTrips", transform = quoring_api::schema::open)]
pub(crate) struct RoundTrips {
    /// The pairs of zones whose nodes have answered each other in the last seconds, ordered by their names.
    round_trips: Vec<RoundTrip>,
}

/// The distance from one zone to another.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "ZoneRoundTrip", transform = quoring_api::schema::open)]
struct RoundTrip {
    /// The zone whose nodes have measured.
    from: String,
    /// The zone whose nodes have answered.
    to: String,
    /// The shortest of their latest round trips, in milliseconds.
    ms: f64,
}

/// Collects the round trips at this node.
pub(crate) struct Rangefinder {
    router: Router,
    latest: Latest<RoundTrips>,
}

impl Rangefinder {
    pub(crate) fn new(router: Router) -> Self {
        Self { router, latest: Latest::default() }
    }

    /// Returns the present round trips, within [`REPORT_CALL_TIMEOUT`].
    pub(crate) async fn round_trips(&self) -> Result<Arc<RoundTrips>, Error> {
        self.latest.get(&self.router, || collect(self.router.clone())).await
    }
}

async fn collect(router: Router) -> RoundTrips {
    let Some(map) = router.map() else { return RoundTrips::default() };
    let call = EncodedCall::new(&ReadRoundTrips);
    let deadline = Instant::now() + REPORT_CALL_TIMEOUT;
    let ask = async |node: NodeId| {
        let peer = Peer::Node(node);
        let reply =
            timeout_at(deadline, router.call_encoded(&peer, ConnectionClass::Control, &call, deadline));
        Some((node, decode_reply::<ReadRoundTrips>(&reply.await.ok()?.ok()?).ok()?))
    };
    let zones = zones::of_nodes(&map, map.options());
    // While older nodes may run, only this node's own measurements are read.
    let knows_call = |node: &NodeId| map.settings.version >= ClusterVersion::ZONES || *node == router.me();
    let answers = join_all(zones.keys().copied().filter(knows_call).map(&ask)).await;
    by_zone(&zones, &answers.into_iter().flatten().collect())
}

/// Takes the shortest round trip of each pair of zones, because a busy node only ever adds to the distance.
fn by_zone(zones: &BTreeMap<NodeId, String>, answers: &BTreeMap<NodeId, MicrosByPeer>) -> RoundTrips {
    let mut shortest = BTreeMap::new();
    for (node, peers) in answers {
        for (peer, micros) in peers {
            if let Some(pair) = zones.get(node).zip(zones.get(peer)).filter(|(from, to)| from != to) {
                let known = shortest.entry(pair).or_insert(*micros);
                *known = (*known).min(*micros);
            }
        }
    }
    let round_trips = shortest.into_iter().take(MAX_ZONE_PAIRS).map(|((from, to), micros)| RoundTrip {
        from: from.clone(),
        to: to.clone(),
        ms: (micros as f64 / 100.0).round() / 10.0,
    });
    RoundTrips { round_trips: round_trips.collect() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn by_node<T>(values: impl IntoIterator<Item = (u64, T)>) -> BTreeMap<NodeId, T> {
        values.into_iter().map(|(node, value)| (NodeId(node), value)).collect()
    }

    #[test]
    fn each_pair_of_zones_has_its_shortest_round_trip() {
        // Node 3 has not answered, and node 5 has no zone.
        let zones = by_node((1..).zip(["east", "east", "west", "far"].map(str::to_owned)));
        let answers = by_node([
            (1, by_node([(2, 200), (3, 95_000), (4, 70_000), (5, 300)])),
            (2, by_node([(3, 30_440), (4, 80_000)])),
            (4, by_node([(3, 100_060)])),
        ]);
        let expected = json!([
            { "from": "east", "to": "far", "ms": 70.0 },
            { "from": "east", "to": "west", "ms": 30.4 },
            { "from": "far", "to": "west", "ms": 100.1 },
        ]);
        assert_eq!(json!(by_zone(&zones, &answers).round_trips), expected);
    }

    #[test]
    fn a_zone_for_each_node_fills_no_more_than_the_bound() {
        let zones = by_node((0..40).map(|node| (node, node.to_string())));
        let answers = by_node((0..40).map(|node| (node, by_node((0..40).map(|peer| (peer, 1))))));
        assert_eq!(by_zone(&zones, &answers).round_trips.len(), MAX_ZONE_PAIRS);
    }
}
