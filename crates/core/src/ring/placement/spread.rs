//! How many replicas of one shard each zone should hold.
//!
//! - No zone holds more than the cap: the lowest level at which the zones can hold all copies. Five copies in
//!   three zones thus lie 2 + 2 + 1, and survive the loss of any zone. As 3 + 1 + 1 they would not.
//! - Each zone holds one if there are enough copies. Otherwise the zones of `home_zones` come first.
//! - Of only two zones, the home holds a majority. No placement survives the loss of either zone, and this
//!   one leaves the home whole when the link is cut. A worker without a zone then counts as part of the
//!   other site. As a third zone, it would move every majority out of the home.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::ids::NodeId;

use crate::ring::{map::ClusterMap, zones::zone_of};

/// A zone's workers, and the bounds of the replicas that it holds of one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Zone {
    pub(super) workers: usize,
    pub(super) least: usize,
    pub(super) most: usize,
}

/// The bounds of all zones. A worker is an index into the list that the bounds were made for.
pub(crate) struct Spread {
    pub(super) zones: Vec<Zone>,
    /// The zone of each worker. A worker without a zone shares none, unless there are two sites.
    pub(super) zone_of: Vec<usize>,
    /// The sum of the zones' lower bounds.
    required: usize,
}

/// The zones that a shard's next replica may go to, the best first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// Those below their lower bound.
    Lacking,
    /// Those below their upper bound.
    Room,
    Any,
}

impl Spread {
    pub(crate) fn new(map: &ClusterMap, nodes: &[NodeId], home: &[String]) -> Self {
        let mut named: BTreeMap<&str, usize> = BTreeMap::new();
        let mut sizes = Vec::new();
        let mut of_worker = Vec::with_capacity(nodes.len());
        let other_site = other_site(map, nodes, home);
        for node in nodes {
            let name = zone_of(map, *node).or(other_site);
            let zone = name.map_or(sizes.len(), |name| *named.entry(name).or_insert(sizes.len()));
            sizes.resize(sizes.len().max(zone + 1), 0);
            sizes[zone] += 1;
            of_worker.push(zone);
        }
        let home: Vec<usize> = home.iter().filter_map(|name| named.remove(name.as_str())).collect();
        let zones = bounds(&sizes, nodes.len().min(map.settings.replication as usize), &home);
        Self { required: zones.iter().map(|zone| zone.least).sum(), zones, zone_of: of_worker }
    }

    /// Returns a worker's zone, and how many of the replicas are in it.
    fn share_of(&self, replicas: &[usize], worker: usize) -> (Zone, usize) {
        let zone = self.zone_of[worker];
        (self.zones[zone], replicas.iter().filter(|other| self.zone_of[**other] == zone).count())
    }

    /// Returns whether a worker may get a replica for this need.
    pub(super) fn suits(&self, replicas: &[usize], worker: usize, need: Need) -> bool {
        let (zone, held) = self.share_of(replicas, worker);
        !replicas.contains(&worker)
            && match need {
                Need::Lacking => held < zone.least,
                Need::Room => held < zone.most,
                Need::Any => true,
            }
    }

    /// Returns whether the zone of a replica holds more than its upper bound.
    pub(super) fn is_excess(&self, replicas: &[usize], worker: usize) -> bool {
        let (zone, held) = self.share_of(replicas, worker);
        held > zone.most
    }

    /// Returns whether the zone of a replica holds more than its lower bound.
    pub(super) fn is_spare(&self, replicas: &[usize], worker: usize) -> bool {
        let (zone, held) = self.share_of(replicas, worker);
        held > zone.least
    }

    /// Returns whether a zone holds less than its lower bound.
    pub(super) fn lacks(&self, replicas: &[usize]) -> bool {
        let counts = |place: &usize| {
            let (zone, earlier) = self.share_of(&replicas[..*place], replicas[*place]);
            earlier < zone.least
        };
        (0..replicas.len()).filter(counts).count() < self.required
    }

    /// Returns whether every zone is within its bounds.
    pub(crate) fn is_kept(&self, replicas: &[usize]) -> bool {
        !self.lacks(replicas) && !replicas.iter().any(|worker| self.is_excess(replicas, *worker))
    }

    /// Returns whether `taker` may replace the replica of `giver` without making the spread worse.
    pub(super) fn may_replace(&self, replicas: &[usize], giver: usize, taker: usize) -> bool {
        let stays = self.zone_of[giver] == self.zone_of[taker];
        let need = if stays || self.is_excess(replicas, giver) { Need::Any } else { Need::Room };
        self.suits(replicas, taker, need) && (stays || self.is_spare(replicas, giver))
    }
}

/// Returns the bounds of zones with these numbers of workers. `home` has distinct indices of zones.
pub(super) fn bounds(sizes: &[usize], copies: usize, home: &[usize]) -> Vec<Zone> {
    let holds_all = |cap: &usize| sizes.iter().map(|size| size.min(cap)).sum::<usize>() >= copies;
    let cap = (1..copies).find(holds_all).unwrap_or(copies);
    let least = usize::from(sizes.len() <= copies);
    let mut zones: Vec<Zone> =
        sizes.iter().map(|&workers| Zone { workers, least, most: workers.min(cap) }).collect();
    if let ([_, _], &[first, ..]) = (sizes, home) {
        let majority = sizes[first].min(copies / 2 + 1);
        zones[first] = Zone { least: majority, most: zones[first].most.max(majority), ..zones[first] };
        zones[1 - first].least = usize::from(majority < copies);
    } else {
        home.iter().take(copies).for_each(|zone| zones[*zone].least = 1);
    }
    zones
}

/// Returns the zone beside the home, if the workers name no third one. Its name is empty if they name only
/// the home.
fn other_site<'m>(map: &'m ClusterMap, nodes: &[NodeId], home: &[String]) -> Option<&'m str> {
    let mut zones: BTreeSet<&str> = nodes.iter().filter_map(|node| zone_of(map, *node)).collect();
    let has_home = home.iter().any(|name| zones.remove(name.as_str()));
    (has_home && zones.len() < 2).then(|| zones.pop_first().unwrap_or_default())
}
